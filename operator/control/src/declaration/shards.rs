//! Checks an instance with the key `shards`, and derives one ordinary instance for each of its shards.

use super::{Declaration, Instance};
use redoubt_shards::split_shard_name;
use redoubt_types::JournalName;
use redoubt_types::limits::JOURNALS_MAX;
use redoubt_workload::check_name;
use std::collections::BTreeMap;

pub(crate) const SHARDS_KEY_IS_FIXED: &str =
    "the setting `shards` can't be added to an instance, or removed from it";
/// The operator needs one journal itself.
const SHARDS_MAX: u32 = JOURNALS_MAX as u32 - 1;
const REFUSED_PROXY_FLAGS: [&str; 5] = [
    "sentinel",
    "sentinel-tls-listen",
    "stale-reads",
    "stale-reads-tls-listen",
    "shard-bus",
];
/// The directives of cluster mode that don't affect which slots a server serves, or how it reaches its proxy.
const ALLOWED_DIRECTIVES: [&str; 2] = ["cluster-slot-stats-enabled", "cluster-link-sendbuf-limit"];

/// Returns the dataset and the number, if a shard could have this name.
pub(crate) fn split_name(name: &str) -> Option<(&str, u32)> {
    let journal = JournalName::parse(name).ok()?;
    split_shard_name(&journal).map(|(dataset, number)| (&name[..dataset.len()], number))
}

impl Instance {
    /// Returns the instance that runs one shard. The shards take consecutive ranges of ports.
    pub(crate) fn shard(&self, number: u32) -> Instance {
        let mut shard = self.clone();
        (shard.name, shard.shards) = (format!("{}-{number}", self.name), None);
        // A shard's journal is paired before it gets a record.
        shard.mirror = false;
        // A shard that was not declared may have any number. Every site refuses a cell on the last port.
        shard.server.port = self.port_after(number - 1).unwrap_or(u16::MAX);
        shard
    }

    /// Returns the dataset and the number, if this instance runs one shard.
    pub(crate) fn as_shard(&self) -> Option<(&str, u32)> {
        split_name(&self.name).filter(|_| self.shards.is_none() && self.server.options.shard)
    }

    fn port_after(&self, shards: u32) -> Option<u16> {
        let taken = u16::try_from(shards)
            .ok()?
            .checked_mul(self.server.options.cell_ports())?;
        self.server.port.checked_add(taken)
    }
}

impl Declaration {
    /// Returns the declaration of a recorded instance. A shard beyond the declared number has one too, because it serves until it is empty.
    pub(crate) fn of(&self, recorded: &Instance) -> Option<Instance> {
        match recorded.as_shard() {
            Some((dataset, number)) => Some(self.instances.get(dataset)?.shard(number)),
            None => self.instances.get(&recorded.name).cloned(),
        }
    }

    /// Returns the instance of this name, if it has the key `shards`.
    pub(crate) fn dataset(&self, name: &str) -> Option<&Instance> {
        self.instances
            .get(name)
            .filter(|instance| instance.shards.is_some())
    }
}

/// Checks the key `shards`, and that no shard can have the instance's name. `earlier` has the instances whose names sort before this one.
pub(super) fn check(instance: &Instance, earlier: &BTreeMap<String, Instance>) -> Result<(), String> {
    if let Some((dataset, _)) = split_name(&instance.name)
        && earlier.get(dataset).is_some_and(|other| other.shards.is_some())
    {
        return Err(format!("its name is reserved for a shard of {dataset}"));
    }
    let Some(count) = instance.shards else {
        return Ok(());
    };
    if !(1..=SHARDS_MAX).contains(&count) {
        return Err(format!(
            "`shards` must be 1 to {SHARDS_MAX}; to remove the instance, set `delete = true`"
        ));
    }
    check_name(&instance.shard(count).name)
        .map_err(|why| format!("the name is too long for its last shard: {why}"))?;
    if instance.port_after(count).is_none() {
        let ports = instance.server.options.cell_ports();
        return Err(format!(
            "the first port is too high for {count} shards with {ports} ports each"
        ));
    }
    conflicting_key(instance).map_or(Ok(()), |key| {
        Err(format!("an instance with shards can't have {key}"))
    })
}

fn conflicting_key(instance: &Instance) -> Option<String> {
    let server = &instance.server;
    if !server.addresses.is_empty() {
        return Some("`addresses`, because cluster clients find the masters themselves".to_owned());
    }
    if server.options.sentinel_port.is_some() {
        return Some("sentinel-port, because cluster clients find the masters themselves".to_owned());
    }
    if instance.restore.is_some() {
        return Some(
            "restore settings: run `redoubt shards restore` first, and then declare the new dataset"
                .to_owned(),
        );
    }
    let is_set = |flag: &&str| instance.proxy.contains_key(*flag);
    if let Some(flag) = REFUSED_PROXY_FLAGS.into_iter().find(is_set) {
        return Some(format!("proxy.{flag}"));
    }
    let is_refused = |name: &String| {
        name == "tls-cluster" || name.starts_with("cluster-") && !ALLOWED_DIRECTIVES.contains(&name.as_str())
    };
    let names = server
        .directives
        .iter()
        .filter_map(|line| line.split_whitespace().next());
    let refused = names.map(str::to_ascii_lowercase).find(is_refused)?;
    Some(format!(
        "{refused} in `config`, because the operator sets up cluster mode"
    ))
}
