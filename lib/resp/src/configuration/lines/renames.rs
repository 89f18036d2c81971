//! Holds the commands that a server has renamed or disabled.

use std::collections::BTreeMap;

/// The commands that Redoubt sends to a cell's server.
const SENT: &str = "AUTH CLIENT CONFIG INFO PING PSYNC REPLCONF REPLICAOF RESET";
/// The commands that a master writes into its stream under their stock names, such as `DEL` for an expired key.
const PROPAGATED: &str = "DEL EXEC HDEL HPEXPIREAT HSET HSETEX LMOVE LPOP MULTI PERSIST PEXPIREAT RPOP RPOPLPUSH SELECT SET SREM UNLINK \
                          XCLAIM XGROUP ZADD ZPOPMAX ZPOPMIN";
/// The commands of applications that the proxy must recognize. A server may disable them.
const RECOGNIZED: &str = "ACL DISCARD EVAL EVAL_RO FUNCTION HELLO HGETEX HPERSIST MIGRATE MONITOR PSUBSCRIBE PUNSUBSCRIBE QUIT SCRIPT \
                          SSUBSCRIBE SUBSCRIBE SUNSUBSCRIBE UNSUBSCRIBE WAIT WAITAOF XADD";
/// Begins the entry among a cell's reported settings.
pub(super) const REPORTED: &str = "rename-command=";
/// The most bytes of names in that entry. A node refuses a report with a long entry.
const REPORTED_BYTES_MAX: usize = 900;
/// Stands for the commands that don't fit into the entry.
pub(super) const OTHERS: &str = "…";

/// The name by which a server knows a command, instead of the stock name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum NewName {
    /// No client can run the command.
    Disabled,
    /// The command has this name.
    Known(String),
    /// The command has a name that Redoubt was not given.
    Unknown,
}

impl NewName {
    /// Returns the last argument of the `rename-command` line.
    pub fn argument(&self) -> Option<&str> {
        match self {
            NewName::Disabled => Some(""),
            NewName::Known(name) => Some(name),
            NewName::Unknown => None,
        }
    }

    pub(super) fn redacted_line(&self, command: &str) -> String {
        redacted_line(command, *self == NewName::Disabled)
    }
}

pub(super) fn redacted_line(command: &str, is_disabled: bool) -> String {
    let name = if is_disabled { "\"\"" } else { "NEW-NAME" };
    format!("rename-command {command} {name}")
}

/// The renamed and the disabled commands, by their stock names in upper case.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Renames(BTreeMap<String, NewName>);

impl Renames {
    /// Adds a line of a configuration. `command` may be the name that an earlier line has given.
    pub fn add(&mut self, command: &str, name: NewName) {
        let stock = self.stock_name(command).unwrap_or(command).to_owned();
        self.insert(&stock, name);
    }

    /// Sets the name of the command whose stock name is `command`.
    pub fn insert(&mut self, command: &str, name: NewName) {
        let command = command.to_ascii_uppercase();
        match name
            .argument()
            .is_some_and(|name| name.eq_ignore_ascii_case(&command))
        {
            true => self.0.remove(&command),
            false => self.0.insert(command, name),
        };
    }

    fn stock_name(&self, new_name: &str) -> Option<&str> {
        let mut known = self.known();
        Some(known.find(|(_, name)| name.eq_ignore_ascii_case(new_name))?.0)
    }

    /// Returns each command with its name, in an order that a server accepts: a name must be free before another command takes it.
    pub fn iter(&self) -> impl Iterator<Item = (&str, &NewName)> {
        let takes_stock_name = |name: &NewName| {
            name.argument()
                .is_some_and(|name| self.0.contains_key(&name.to_ascii_uppercase()))
        };
        let mut all = Vec::from_iter(self.0.iter().map(|(command, name)| (command.as_str(), name)));
        all.sort_by_key(|(_, name)| takes_stock_name(name));
        all.into_iter()
    }

    /// Returns each renamed command whose new name is known, with that name.
    pub fn known(&self) -> impl Iterator<Item = (&str, &str)> {
        self.iter()
            .filter_map(|(command, name)| Some((command, name.argument().filter(|name| !name.is_empty())?)))
    }

    /// Returns the renamed commands whose new names are unknown.
    pub fn unknown(&self) -> Vec<&str> {
        let unknown = self.iter().filter(|(_, name)| **name == NewName::Unknown);
        unknown.map(|(command, _)| command).collect()
    }

    pub(super) fn unusable(&self) -> Option<String> {
        self.iter().find_map(|(command, name)| {
            let is_in = |list: &str| list.split(' ').any(|listed| listed == command);
            let is_disabled = *name == NewName::Disabled;
            let why = match () {
                () if is_in(SENT) => "Redoubt sends that command to the server",
                () if is_in(PROPAGATED) => "a master sends that command to its replicas under its stock name",
                () if is_in(RECOGNIZED) && !is_disabled => "the proxy must recognize that command",
                () => return None,
            };
            let change = if is_disabled { "disables" } else { "renames" };
            Some(format!("a `rename-command` line {change} {command}, but {why}"))
        })
    }

    /// Returns the entry for a cell's report, such as `rename-command=FLUSHDB:3fa0 KEYS`. A renamed command has a short checksum of its
    /// new name, or `?`.
    pub fn report(&self) -> Option<String> {
        let mut words = self.0.iter().map(|(command, name)| match name {
            NewName::Disabled => command.clone(),
            NewName::Known(name) => format!("{command}:{}", checksum(name)),
            NewName::Unknown => format!("{command}:?"),
        });
        let mut text = words.next()?;
        while let Some(word) = words.next() {
            text += &match text.len() + word.len() < REPORTED_BYTES_MAX {
                true => format!(" {word}"),
                false => format!(
                    " {OTHERS}:{}",
                    checksum(&(word + &String::from_iter(words.by_ref())))
                ),
            };
        }
        Some(format!("{REPORTED}{text}"))
    }

    /// Whether a reported setting is the entry of [`Renames::report`].
    pub fn is_report(setting: &str) -> bool {
        setting.starts_with(REPORTED)
    }
}

/// Returns 16 bits of the FNV-1a hash of a name in lower case. They tell names apart, and are too few to reveal one.
fn checksum(name: &str) -> String {
    let step = |hash: u32, byte: u8| (hash ^ u32::from(byte.to_ascii_lowercase())).wrapping_mul(0x0100_0193);
    let hash = name.bytes().fold(0x811c_9dc5, step);
    format!("{:04x}", (hash >> 16) ^ (hash & 0xffff))
}
