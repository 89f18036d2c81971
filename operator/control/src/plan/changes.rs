//! Compares an instance with its declaration, for the command `plan`. This module is pure, and no task depends on it.
//!
//! The old settings are those that the sites hold. The record can't supply them, because it takes over a declaration before any site does.

#[cfg(test)]
mod tests;
mod values;

use super::placement::place;
use crate::declaration::{Counts, Declaration, Instance};
use crate::observed::{ObservedInstance, ObservedSite};
use crate::record::Record;
use redoubt_workload::{Kind, Options, Server, Settings};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// One setting that differs. The values hold no secret, and `None` means that the setting is absent.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(crate) struct Change {
    pub(crate) setting: String,
    pub(crate) old: Option<String>,
    pub(crate) new: Option<String>,
}

/// How the clients notice the changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Interruption {
    Handover,
    /// The master restarts, and no replica can take over.
    Restart,
}

#[derive(Debug, Default)]
pub(crate) struct Changes {
    pub(crate) list: Vec<Change>,
    pub(crate) interruption: Option<Interruption>,
}

/// Returns the changes of one instance. `earlier` is the record's instance before [`Record::update_from`].
pub(crate) fn changes(
    declaration: &Declaration,
    earlier: &Instance,
    record: &Record,
    observed: &ObservedInstance,
) -> Changes {
    let mut changes = Changes::default();
    let instance = &record.instance;
    if record.is_deleting() {
        return changes;
    }
    changes.compare("master's cluster", Some(&earlier.home), Some(&instance.home));
    changes.compare_counts("containers", &earlier.containers, &instance.containers);
    changes.compare_counts("read replicas", &earlier.read_replicas, &instance.read_replicas);
    for site in observed.sites.values() {
        if let Some(deployed) = site.deployed().filter(|deployed| !deployed.removing) {
            let counts = Counts::of(&deployed.workload);
            let wanted = instance.workload(counts, &observed.endpoints).kind;
            changes.compare_options(site.options.as_ref(), &instance.site_options(counts));
            changes.compare_kinds(&deployed.workload.kind, &wanted);
        }
    }
    changes.interruption = interruption(declaration, record, observed);
    changes
}

fn interruption(
    declaration: &Declaration,
    record: &Record,
    observed: &ObservedInstance,
) -> Option<Interruption> {
    let (instance, master) = (&record.instance, record.serving_master(observed)?);
    declaration.of(instance)?;
    let site = declaration.sites.get(&master.site);
    let is_away = site.is_none_or(|site| site.cluster != instance.home);
    let placed = place(declaration, record, observed);
    let moves = placed
        .get(master.site.as_str())
        .is_none_or(|counts| counts.containers == 0)
        || is_away && declaration.delays.failback_after < Duration::MAX;
    let deployed = observed.sites.get(&master.site).and_then(ObservedSite::deployed);
    let wanted = instance.workload(Counts::ONE_CONTAINER, &observed.endpoints).kind;
    let restarts = master.report.outdated
        || deployed.is_some_and(|deployed| needs_restart(&deployed.workload.kind, &wanted));
    if moves || restarts && instance.container_count() > 1 {
        return Some(Interruption::Handover);
    }
    restarts.then_some(Interruption::Restart)
}

/// Whether a container must restart to get from `old` to `new`. A server reads neither the virtual IPs nor the journal's nodes. But the
/// first virtual IP, and the first IPv6 one, change the address on which the container listens.
fn needs_restart(old: &Kind, new: &Kind) -> bool {
    let read_at_start = |server: &Server| {
        let has_ipv6 = server.addresses.iter().any(|address| address.ip.is_ipv6());
        let listener = (server.addresses.is_empty(), has_ipv6);
        // The options of the read replicas don't affect the other containers of their site.
        let options = server.parse_options().map(|mut options| {
            (options.read_replicas, options.read_port) = (None, None);
            options
        });
        (server.directives(), options, server.secret.clone(), listener)
    };
    match (old, new) {
        (Kind::Cell(old), Kind::Cell(new)) => {
            read_at_start(&old.server) != read_at_start(&new.server)
                || (&old.proxy, &old.replay) != (&new.proxy, &new.replay)
                || old.server.endpoints != new.server.endpoints
        }
        (Kind::Plain(old), Kind::Plain(new)) => read_at_start(old) != read_at_start(new),
        _ => false,
    }
}

impl Changes {
    fn compare_counts(&mut self, what: &str, old: &BTreeMap<String, u32>, new: &BTreeMap<String, u32>) {
        for (cluster, old, new) in pairs(old, new) {
            let [old, new] = [old, new].map(|count| count.unwrap_or(&0).to_string());
            self.compare(&format!("{what} in {cluster}"), Some(&old), Some(&new));
        }
    }

    fn compare_kinds(&mut self, old: &Kind, new: &Kind) {
        match (old, new) {
            (Kind::Cell(old), Kind::Cell(new)) => {
                self.compare_servers(&old.server, &new.server);
                self.compare_flags("proxy", &old.proxy, &new.proxy);
                self.compare_flags("replay", &old.replay, &new.replay);
            }
            (Kind::Plain(old), Kind::Plain(new)) => self.compare_servers(old, new),
            _ => {}
        }
    }

    fn compare_options(&mut self, old: Option<&Options>, new: &Options) {
        let Some(old) = old else {
            return self.add(
                "options",
                Some("invalid".to_owned()),
                Some("as declared".to_owned()),
            );
        };
        let [old, new] = [old, new].map(|options| {
            BTreeMap::from_iter(options.entries().map(|(key, value)| (key.to_owned(), value)))
        });
        for (key, old, new) in pairs(&old, &new) {
            self.compare(key, old, new);
        }
    }

    fn compare_servers(&mut self, old: &Server, new: &Server) {
        let [old_config, new_config] = [old, new].map(Server::directives);
        let [old_lines, new_lines] = [&old_config, &new_config].map(|config| by_directive(config));
        for (directive, old, new) in pairs(&old_lines, &new_lines).filter(|(_, old, new)| old != new) {
            let [old, new] = [old, new].map(|lines| Some(values::of_directive(directive, lines?)));
            self.add(&format!("config {directive}"), old, new);
        }
        if old_lines == new_lines && old_config != new_config {
            let [old, new] =
                [&old_config, &new_config].map(|config| list(config.iter().map(|line| split(line).0)));
            self.add("order or spelling of config", old, new);
        }
        // This is the secret's name, not its password.
        self.compare("secret", old.secret.as_ref(), new.secret.as_ref());
        let [old_ips, new_ips] = [old, new].map(|server| {
            let addresses = server.addresses.iter();
            list(addresses.map(|address| format!("{}/{}", address.ip, address.prefix)))
        });
        self.compare("addresses", old_ips.as_ref(), new_ips.as_ref());
        let [old, new] = [old, new].map(|server| list(server.endpoints.iter().cloned()));
        self.compare("journal nodes", old.as_ref(), new.as_ref());
    }

    fn compare_flags(&mut self, program: &str, old: &Settings, new: &Settings) {
        for (flag, old, new) in pairs(old, new).filter(|(_, old, new)| old != new) {
            let [old, new] = [old, new].map(|value| Some(values::of_flag(flag, value?)));
            self.add(&format!("{program} {flag}"), old, new);
        }
    }

    fn compare(&mut self, setting: &str, old: Option<&String>, new: Option<&String>) {
        if old != new {
            self.add(setting, old.cloned(), new.cloned());
        }
    }

    /// Adds a change, unless another site has the same one.
    fn add(&mut self, setting: &str, old: Option<String>, new: Option<String>) {
        let setting = setting.to_owned();
        let change = Change { setting, old, new };
        if !self.list.contains(&change) {
            self.list.push(change);
        }
    }
}

/// Returns each key of the two maps, with its old and its new value.
fn pairs<'a, V>(
    old: &'a BTreeMap<String, V>,
    new: &'a BTreeMap<String, V>,
) -> impl Iterator<Item = (&'a String, Option<&'a V>, Option<&'a V>)> {
    let keys = BTreeSet::from_iter(old.keys().chain(new.keys()));
    keys.into_iter().map(|key| (key, old.get(key), new.get(key)))
}

/// Returns the arguments of each directive, with one entry for each of its lines.
fn by_directive(config: &[String]) -> BTreeMap<String, Vec<&str>> {
    let mut directives = BTreeMap::<_, Vec<_>>::new();
    for (directive, arguments) in config.iter().map(|line| split(line)) {
        directives.entry(directive).or_default().push(arguments);
    }
    directives
}

/// Splits a line of redis.conf into its directive and its arguments. The directive ends at the first character that no directive has, so
/// the password in a line such as `requirepass=word` counts as an argument.
fn split(line: &str) -> (String, &str) {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || matches!(c, '-' | '_' | '.' | '#');
    let line = line.trim();
    let (directive, arguments) = line.split_at(line.find(|c| !is_in_name(c)).unwrap_or(line.len()));
    (directive.to_ascii_lowercase(), arguments.trim_start())
}

fn list(items: impl Iterator<Item = String>) -> Option<String> {
    Some(Vec::from_iter(items).join(", ")).filter(|text| !text.is_empty())
}
