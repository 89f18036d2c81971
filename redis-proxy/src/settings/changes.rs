//! Tracks the users and parameters that clients may have changed since the last commit. This module does no I/O and reads no clock.
//!
//! A name is recorded for either of two reasons:
//!
//! - **The server has accepted a command for it.** The value may be unchanged here, and still differ on a standby.
//! - **It is watched, and its value has changed.** Another client can see a change before the proxy has read the command's reply.
//!
//! A refused command changes no value. At most, it makes the proxy record a change that an admin has made directly on the server.

use super::server::Values;
use redoubt_types::{BootTime, Setting, SettingName};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How long a closed connection's names stay watched. The server may still execute the commands that it has received.
const WATCH_AFTER_CLOSE: Duration = Duration::from_secs(5);
/// The most memory for the watched names of one connection, and the memory that each name needs besides its bytes.
const WATCHED_BYTES_MAX: usize = 4 * 1024 * 1024;
const NAME_OVERHEAD: usize = 128;
/// The most names that one connection may keep watched for its whole life. Every barrier pays for them.
const UNCOUNTED_MAX: usize = 1024;

/// A forwarded command that may change settings.
#[derive(Debug)]
pub(crate) struct Forwarded {
    /// The number of its reply, or `None` if the connection's replies can't be counted.
    pub(crate) number: Option<u64>,
    pub(crate) step: Step,
}

#[derive(Debug)]
pub(crate) enum Step {
    Changes(Vec<SettingName>),
    /// The change is queued in a transaction.
    Queues(Vec<SettingName>),
    EndsTransaction,
}

/// The uncommitted changes of one session.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The server's values at the session's start, updated after each commit.
    known: Values,
    /// The number of commands in flight for each name.
    in_flight: BTreeMap<SettingName, usize>,
    /// These names are watched until a check begins at or after their time.
    lingering: BTreeMap<SettingName, BootTime>,
    /// The names that the server has accepted since the last check began.
    accepted: BTreeSet<SettingName>,
    /// The names of the running check, each with whether it must be recorded. A failed check leaves them to the next check.
    checking: BTreeMap<SettingName, bool>,
}

impl Changes {
    pub(super) fn new(known: Values) -> Self {
        Changes {
            known,
            ..Changes::default()
        }
    }

    /// Begins a check, and returns the names to read from the server.
    pub(super) fn begin_check(&mut self, now: BootTime) -> Vec<SettingName> {
        let watched = self.in_flight.keys().chain(self.lingering.keys());
        for name in watched.filter(|name| name.is_user() || self.known.contains_key(name)) {
            self.checking.entry(name.clone()).or_default();
        }
        self.lingering.retain(|_, until| now < *until);
        self.checking.extend(
            std::mem::take(&mut self.accepted)
                .into_iter()
                .map(|name| (name, true)),
        );
        self.checking.keys().cloned().collect()
    }

    /// Returns the entries to commit. A name that the proxy can't read appears only if it must be recorded, and then has no value.
    pub(super) fn compare(&mut self, users: Option<&Values>, parameters: Option<&Values>) -> Vec<Setting> {
        // Every server has a user. If none is known, the proxy had no right to read users until now.
        if let Some(users) = users.filter(|_| !self.known.keys().any(SettingName::is_user)) {
            self.known.extend(users.clone());
        }
        let mut entries = Vec::new();
        for (name, must_record) in &mut self.checking {
            let values = if name.is_user() { users } else { parameters };
            let (value, known) = (values.map(|values| values.get(name)), self.known.get(name));
            *must_record |= value.is_some_and(|value| value != known);
            let is_unknown_parameter = value == Some(None) && !name.is_user();
            if *must_record && !is_unknown_parameter {
                entries.push(Setting {
                    name: name.clone(),
                    value: value.flatten().cloned(),
                    is_created: known.is_none(),
                });
            }
        }
        entries
    }

    /// Ends the check, after its entries were committed.
    pub(super) fn end_check(&mut self, entries: Vec<Setting>) {
        self.checking.clear();
        for entry in entries {
            match entry.value {
                Some(value) => self.known.insert(entry.name, value),
                None => self.known.remove(&entry.name),
            };
        }
    }

    /// Returns the entries that undo all uncommitted changes.
    pub(super) fn undo(&mut self) -> Vec<Setting> {
        let knows_users = self.known.keys().any(SettingName::is_user);
        let names = self.begin_check(BootTime::default()).into_iter();
        let entries = names.map(|name| Setting {
            value: self.known.get(&name).cloned(),
            name,
            is_created: false,
        });
        entries
            .filter(|entry| entry.value.is_some() || (entry.name.is_user() && knows_users))
            .collect()
    }
}

/// The commands in flight of one connection.
#[derive(Debug, Default)]
pub(crate) struct ConnectionChanges {
    unanswered: VecDeque<(u64, Step)>,
    /// The names that wait for the end of a transaction.
    queued: Vec<SettingName>,
    /// The names whose replies can't be recognised. They stay watched while the connection lasts.
    uncounted: BTreeSet<SettingName>,
    bytes: usize,
}

impl ConnectionChanges {
    /// Watches a command's names. Call it before the server can receive the command.
    pub(crate) fn on_forward(&mut self, changes: &mut Changes, command: Forwarded) {
        if let Step::Changes(names) | Step::Queues(names) = &command.step {
            for name in names {
                if command.number.is_some() || self.uncounted.insert(name.clone()) {
                    self.bytes += NAME_OVERHEAD + name.as_bytes().len();
                    *changes.in_flight.entry(name.clone()).or_default() += 1;
                }
            }
        }
        self.unanswered
            .extend(command.number.map(|number| (number, command.step)));
    }

    /// Whether the client has too many changes in flight, and must be closed.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.bytes > WATCHED_BYTES_MAX || self.uncounted.len() > UNCOUNTED_MAX
    }

    pub(crate) fn on_reply(&mut self, changes: &mut Changes, number: u64, is_error: bool) {
        let awaited = self
            .unanswered
            .front()
            .map(|(awaited, _)| *awaited)
            .filter(|awaited| *awaited == number);
        let Some((_, step)) = awaited.and_then(|_| self.unanswered.pop_front()) else {
            return;
        };
        match step {
            Step::Changes(names) | Step::Queues(names) if is_error => self.finish(changes, names, None),
            Step::Changes(names) => {
                changes.accepted.extend(names.clone());
                self.finish(changes, names, None);
            }
            // The server queues a command only for a client that has the right to it.
            Step::Queues(names) => {
                changes.accepted.extend(names.clone());
                self.queued.extend(names);
            }
            Step::EndsTransaction => {
                let names = std::mem::take(&mut self.queued);
                self.finish(changes, names, Some(BootTime::default()));
            }
        }
    }

    pub(crate) fn on_close(&mut self, changes: &mut Changes, now: BootTime) {
        let mut names = std::mem::take(&mut self.queued);
        names.extend(std::mem::take(&mut self.uncounted));
        for (_, step) in self.unanswered.drain(..) {
            if let Step::Changes(more) | Step::Queues(more) = step {
                names.extend(more);
            }
        }
        self.finish(changes, names, Some(now.plus(WATCH_AFTER_CLOSE)));
    }

    fn finish(&mut self, changes: &mut Changes, names: Vec<SettingName>, watch_until: Option<BootTime>) {
        for name in names {
            self.bytes -= NAME_OVERHEAD + name.as_bytes().len();
            match changes.in_flight.get_mut(&name) {
                Some(count @ 2..) => *count -= 1,
                _ => drop(changes.in_flight.remove(&name)),
            }
            if let Some(until) = watch_until {
                let latest = changes.lingering.entry(name).or_default();
                *latest = until.max(*latest);
            }
        }
    }
}

#[cfg(test)]
mod tests;
