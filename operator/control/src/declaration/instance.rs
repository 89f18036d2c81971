//! Parses and checks one table `[instances.NAME]` of the declaration.

use super::{Counts, DeclaredServer, Instance};
use bytesize::ByteSize;
use redoubt_config::size_shown;
use redoubt_types::{JournalName, Quota};
use redoubt_workload::{Address, Cell, Options, Server, Settings, Version, check_name};
use serde::{Deserialize, Deserializer, Serialize};
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::path::PathBuf;

/// The maximum number of containers and read replicas of an instance. A journal's leader tracks at most 64 cells. The limit is half of that, because an
/// instance has twice as many cells as usual while its containers move.
const CONTAINERS_MAX: u32 = 32;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct Rule {
    master: String,
    #[serde(default)]
    replicas: Vec<String>,
    #[serde(default)]
    spread: Spread,
}

#[derive(Clone, Copy, Default, Deserialize)]
#[serde(rename_all = "kebab-case")]
enum Spread {
    /// Round robin, beginning with the master's cluster.
    #[default]
    Even,
    /// Each replica cluster gets one container, and the master's cluster gets the rest.
    NearMaster,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "kebab-case", deny_unknown_fields)]
pub(super) struct InstanceTable {
    rule: Option<String>,
    containers: Option<u32>,
    read_replicas: u32,
    read_port: Option<u16>,
    shards: Option<u32>,
    port: Option<u16>,
    addresses: Vec<String>,
    journal: Option<bool>,
    secret: Option<String>,
    second_secret: Option<String>,
    allow_no_password: bool,
    allow_readable_passwords: bool,
    tls_secret: Option<String>,
    tls_client_certificates: bool,
    sentinel_port: Option<u16>,
    version: Option<String>,
    upgrade_from: Option<String>,
    archive: Option<String>,
    archive_keep: Option<String>,
    restore: Option<RestoreSource>,
    disk_quota: Option<String>,
    rate_quota: Option<String>,
    config: Vec<String>,
    proxy: toml::Table,
    replay: toml::Table,
    #[serde(deserialize_with = "text_or_date")]
    restart: Option<String>,
    mirror: bool,
    pause: bool,
    delete: bool,
}

/// The key `restore`. It names either an RDB file, or a moment of a journal.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct RestoreSource {
    pub(crate) base: Option<PathBuf>,
    pub(crate) journal: Option<String>,
    /// The archive that holds the journal. Without it, the nodes hold the journal.
    pub(crate) archive: Option<String>,
    pub(crate) cluster: Option<String>,
    #[serde(deserialize_with = "text_or_date")]
    pub(crate) time: Option<String>,
    pub(crate) txid: Option<u64>,
}

/// Accepts a date, a time or a number without quotes too.
fn text_or_date<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Option<String>, D::Error> {
    let text = |value| match value {
        toml::Value::String(text) => Ok(text),
        toml::Value::Datetime(date) => Ok(date.to_string()),
        toml::Value::Integer(number) => Ok(number.to_string()),
        _ => Err(serde::de::Error::custom("expected a string or a date")),
    };
    Option::deserialize(deserializer)?.map(text).transpose()
}

/// A declared quota.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "kebab-case")]
pub(crate) enum Limit {
    Unlimited,
    Bytes(u64),
}

impl Limit {
    pub(crate) fn bytes(self) -> Option<u64> {
        match self {
            Limit::Unlimited => None,
            Limit::Bytes(bytes) => Some(bytes),
        }
    }
}

pub(super) fn instance(
    name: &str,
    table: InstanceTable,
    rules: &BTreeMap<String, Rule>,
) -> Result<Instance, String> {
    check_name(name)?;
    table.secret.as_deref().map(check_name).transpose()?;
    let journal = table.journal.unwrap_or(true);
    if name == redoubt_store::JOURNAL {
        return Err("the operator's own journal has this name: choose another name".to_owned());
    }
    if name == "default" && journal && table.delete && table.shards.is_none() {
        return Err("the journal named `default` can't be deleted".to_owned());
    }
    if !(journal || table.proxy.is_empty() && table.replay.is_empty()) {
        return Err(
            "an instance with journal = false has no proxy or replay: remove `proxy` and `replay`".to_owned(),
        );
    }
    if let Some(key) = key_that_needs_a_journal(&table).filter(|_| !journal) {
        return Err(format!("{key} needs a journal"));
    }
    if table.mirror && table.restore.is_some() {
        return Err("a mirror gets its data from its source: remove `restore`".to_owned());
    }
    if let Some(source) = &table.restore {
        check_restore(name, source).map_err(|why| format!("restore: {why}"))?;
    }
    // These two keys have no default. Otherwise a truncated file could shrink an instance to the default values.
    let rule = table.rule.as_ref().ok_or("the setting `rule` is missing")?;
    let count = table.containers.ok_or("the setting `containers` is missing")?;
    let rule = rules
        .get(rule)
        .ok_or(format!("the declaration has no table [rules.{rule}]"))?;
    if !(1..=CONTAINERS_MAX).contains(&count) {
        return Err(format!(
            "`containers` must be 1 to {CONTAINERS_MAX}; to remove the instance, set `delete = true`"
        ));
    }
    check_read_replicas(&table, count)?;
    let mut read_replicas = spread(rule, table.read_replicas)?;
    read_replicas.retain(|_, count| *count > 0);
    let port = table.port.unwrap_or(6379);
    if port == 0 || port.checked_add(Cell::PORTS).is_none() {
        return Err(format!("port must be 1 to {}", u16::MAX - Cell::PORTS));
    }
    let addresses = table.addresses.iter().map(|text| {
        address(text).ok_or(format!(
            "{text:?} is not an address with a prefix length, such as 10.0.0.100/24"
        ))
    });
    let server = DeclaredServer {
        port,
        directives: table.config.clone(),
        secret: table.secret.clone(),
        addresses: addresses.collect::<Result<_, _>>()?,
        options: options(&table)?,
    };
    if Server::from(server.clone()).directives() != table.config {
        return Err("no line of `config` can begin with redoubt-, which is a reserved prefix".to_owned());
    }
    let (mut proxy, mut replay) = (settings(&table.proxy)?, settings(&table.replay)?);
    add_flags(name, &table, &server.options, [&mut proxy, &mut replay])?;
    let explain = |why: String| format!("upgrade-from: {why}");
    let upgrade_from = table.upgrade_from.as_deref().map(str::parse::<Version>);
    let upgrade_from = upgrade_from.transpose().map_err(explain)?;
    let instance = Instance {
        name: name.to_owned(),
        home: rule.master.clone(),
        containers: spread(rule, count)?,
        read_replicas,
        read_port: table.read_port,
        journal,
        server,
        proxy,
        replay,
        pause: table.pause,
        mirror: table.mirror,
        allow_no_password: table.allow_no_password,
        allow_readable_passwords: table.allow_readable_passwords,
        upgrade_from: upgrade_from.map(|version| version.to_string()),
        disk_quota: limit("disk-quota", table.disk_quota.as_deref(), Quota::DISK_BYTES_MIN)?,
        rate_quota: limit(
            "rate-quota",
            table.rate_quota.as_deref(),
            Quota::BYTES_PER_SECOND_MIN,
        )?,
        restore: table.restore,
        delete: table.delete,
        shards: table.shards,
    };
    check_read_port(&instance).map(|()| instance)
}

/// Checks that the read replicas' port for reads is none of their other ports.
fn check_read_port(instance: &Instance) -> Result<(), String> {
    let (first, options) = (
        instance.server.port,
        instance.site_options(Counts::ONE_READ_REPLICA),
    );
    let is_taken =
        |port: &u16| (first..first + Cell::PORTS).contains(port) || options.sentinel_port == Some(*port);
    match options.stale_reads_port(first).filter(is_taken) {
        Some(port) if !instance.read_replicas.is_empty() => Err(format!(
            "its read replicas can't serve reads on port {port}, which its cells use: set `read-port` to a free port"
        )),
        _ => Ok(()),
    }
}

fn check_read_replicas(table: &InstanceTable, containers: u32) -> Result<(), String> {
    if table.read_replicas > CONTAINERS_MAX - containers {
        return Err(format!(
            "`containers` and `read-replicas` together can be at most {CONTAINERS_MAX}"
        ));
    }
    if table.proxy.contains_key("takeover") {
        return Err("proxy.takeover would apply to all cells: set `read-replicas` instead".to_owned());
    }
    match table.read_port {
        Some(0) => Err("`read-port` must be 1 to 65535".to_owned()),
        Some(_) if table.shards.is_some() => Err(
            "an instance with shards can't have `read-port`, because its client ports serve the reads"
                .to_owned(),
        ),
        _ => Ok(()),
    }
}

/// Divides `count` among the clusters of the rule.
fn spread(rule: &Rule, count: u32) -> Result<BTreeMap<String, u32>, String> {
    let clusters: Vec<_> = [&rule.master].into_iter().chain(&rule.replicas).collect();
    if BTreeSet::from_iter(&clusters).len() < clusters.len() {
        return Err("its placement rule names a cluster twice".to_owned());
    }
    let mut counts: BTreeMap<_, _> = clusters.iter().map(|name| ((*name).clone(), 0)).collect();
    for n in 0..count as usize {
        let cluster = match rule.spread {
            Spread::Even => clusters[n % clusters.len()],
            Spread::NearMaster => clusters.get(n).copied().unwrap_or(&rule.master),
        };
        *counts.entry(cluster.clone()).or_default() += 1;
    }
    Ok(counts)
}

fn address(text: &str) -> Option<Address> {
    let (ip, prefix) = text.split_once('/')?;
    let (ip, prefix): (IpAddr, u8) = (ip.parse().ok()?, prefix.parse().ok()?);
    let bits = if ip.is_ipv4() { 32 } else { 128 };
    ((1..=bits).contains(&prefix) && !ip.is_unspecified() && !ip.is_multicast())
        .then_some(Address { ip, prefix })
}

fn settings(table: &toml::Table) -> Result<Settings, String> {
    let setting = |(key, value)| match value {
        toml::Value::String(text) => Ok((key, text)),
        toml::Value::Integer(number) => Ok((key, number.to_string())),
        toml::Value::Boolean(switch) => Ok((key, switch.to_string())),
        _ => Err(format!("{key} must be a string, a whole number, true or false")),
    };
    table.clone().into_iter().map(setting).collect()
}

/// Returns a key of the table that only an instance with a journal can have.
fn key_that_needs_a_journal(table: &InstanceTable) -> Option<&'static str> {
    let keys = [
        ("shards", table.shards.is_some()),
        ("read-replicas", table.read_replicas > 0),
        ("read-port", table.read_port.is_some()),
        ("tls-secret", table.tls_secret.is_some()),
        ("sentinel-port", table.sentinel_port.is_some()),
        ("archive", table.archive.is_some()),
        ("restore", table.restore.is_some()),
        ("mirror", table.mirror),
        ("disk-quota", table.disk_quota.is_some()),
        ("rate-quota", table.rate_quota.is_some()),
    ];
    keys.into_iter().find_map(|(key, is_set)| is_set.then_some(key))
}

fn options(table: &InstanceTable) -> Result<Options, String> {
    let mut options = Options {
        shard: table.shards.is_some(),
        tls_client_certificates: table.tls_client_certificates,
        ..Default::default()
    };
    for (key, value) in [
        ("version", table.version.clone()),
        ("restart", table.restart.clone()),
        ("second-secret", table.second_secret.clone()),
        ("tls-secret", table.tls_secret.clone()),
        ("sentinel-port", table.sentinel_port.map(|port| port.to_string())),
    ] {
        value.map_or(Ok(()), |value| options.set(key, &value))?;
    }
    if table.second_secret.is_some() && table.secret.is_none() {
        return Err("`second-secret` needs the setting `secret`".to_owned());
    }
    if table.tls_client_certificates && table.tls_secret.is_none() {
        return Err("`tls-client-certificates` needs the setting `tls-secret`".to_owned());
    }
    if table.archive_keep.is_some() && table.archive.is_none() {
        return Err("`archive-keep` needs the setting `archive`".to_owned());
    }
    let defines_default_user = |line: &String| {
        let line = line.to_ascii_lowercase();
        matches!(
            Vec::from_iter(line.split_whitespace())[..],
            ["aclfile", ..] | ["user", "default", ..]
        )
    };
    if table.second_secret.is_some() && table.config.iter().any(defines_default_user) {
        return Err(
            "`second-secret` defines the default user, so `config` can have neither `user default` nor an aclfile"
                .to_owned(),
        );
    }
    Ok(options)
}

/// Adds the flags that keys of the instance stand for, and refuses flags that a site derives from keys.
fn add_flags(
    name: &str,
    table: &InstanceTable,
    options: &Options,
    [proxy, replay]: [&mut Settings; 2],
) -> Result<(), String> {
    let twice = |flag: &str, program: &str| {
        format!("`{flag}` already follows from an instance setting: remove it from the table {program}")
    };
    for (flag, value) in [("archive", &table.archive), ("archive-keep", &table.archive_keep)] {
        if let Some(value) = value
            && replay.insert(flag.to_owned(), value.clone()).is_some()
        {
            return Err(twice(flag, "replay"));
        }
    }
    if let Some(keep) = &table.archive_keep {
        redoubt_config::duration(keep).map_err(|why| format!("archive-keep: {why}"))?;
    }
    let mut derived = options.listener_flags(0, |_| String::new(), "").into_iter();
    if let Some((flag, _)) = derived.find(|(flag, _)| *flag != "listen" && proxy.contains_key(*flag)) {
        return Err(twice(flag, "proxy"));
    }
    if options.sentinel_port.is_some() {
        proxy
            .entry("sentinel-master".to_owned())
            .or_insert_with(|| name.to_owned());
    }
    Ok(())
}

fn limit(key: &str, text: Option<&str>, min: u64) -> Result<Option<Limit>, String> {
    match text.map(|text| (text, text.parse::<ByteSize>())) {
        None => Ok(None),
        Some(("none", _)) => Ok(Some(Limit::Unlimited)),
        Some((_, Ok(ByteSize(bytes)))) if bytes >= min => Ok(Some(Limit::Bytes(bytes))),
        Some(_) => Err(format!(
            "{key} must be a size of at least {}, or \"none\"",
            size_shown(min)
        )),
    }
}

fn check_restore(name: &str, source: &RestoreSource) -> Result<(), String> {
    if let Some(time) = &source.time
        && !(time.ends_with('Z') && humantime::parse_rfc3339(time).is_ok())
    {
        return Err(format!(
            "{time:?} is not a UTC time; write it like 2026-11-24T10:32:10Z"
        ));
    }
    let only_base = RestoreSource {
        base: source.base.clone(),
        ..RestoreSource::default()
    };
    match (&source.base, &source.journal) {
        (Some(_), _) if *source != only_base => {
            Err("`base` can't be combined with other settings".to_owned())
        }
        (Some(_), _) => Ok(()),
        (None, None) => Err("set either `base` (an RDB file) or `journal`".to_owned()),
        (None, Some(journal)) if journal == name && source.archive.is_none() => {
            Err("an instance can't be restored from its own journal: declare a new instance".to_owned())
        }
        (None, Some(_)) if source.time.is_some() && source.txid.is_some() => {
            Err("set either `time` or `txid`, but not both".to_owned())
        }
        (None, Some(journal)) => JournalName::parse(journal)
            .map(drop)
            .map_err(|error| error.to_string()),
    }
}
