//! Tracks the users and parameters that clients may have changed since the last commit. This module does no I/O and reads no clock.
//!
//! A name is recorded for either of two reasons:
//!
//! - **The server has accepted a command for it.** The value may be unchanged here, and still differ on a standby.
//! - **It is watched, and its value has changed.** Another client can see a change before the proxy has read the command's reply.
//!
//! The proxy can't always see a command's reply: the connection may close, or its replies can't be proven. If the command closes
//! connections, or changes a user whose earlier rules are unknown, no value shows its effect. It then counts as accepted once the server's
//! count of such commands changes. A client without the right to those commands can't change that count.
//!
//! A refused command changes no value. At most, it makes the proxy record a change that an admin has made directly on the server.

use super::names::{Change, EVENTS, unlisted_events};
use super::passwords::LostPasswords;
use super::server::Values;
use redoubt_types::{BootTime, Setting, SettingName, SettingsEdit, SettingsTable};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

/// How long a closed connection's names stay watched. The server may still execute the commands that it has received.
const WATCH_AFTER_CLOSE: Duration = Duration::from_secs(5);
/// How long a command without a known reply may still close connections.
const DOUBT_FOR: Duration = Duration::from_secs(30);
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
    Changes(Vec<Change>),
    /// The unanswered `MULTI` before a transaction's first change.
    BeginsTransaction,
    /// The change is queued in a transaction. If the server has refused `MULTI`, it executes the change at once.
    Queues(Vec<Change>),
    /// The change is queued, and the server has accepted `MULTI`. So nothing changes before `EXEC`.
    OnlyQueues(Vec<Change>),
    /// `EXEC`, or another command that ends a transaction.
    EndsTransaction {
        executes: bool,
    },
}

fn names_in(changes: &[Change]) -> impl Iterator<Item = &SettingName> {
    changes.iter().filter_map(|change| match change {
        Change::Value(name) => Some(name),
        _ => None,
    })
}

/// Returns the memory that a change needs while it is in flight.
fn bytes_of(change: &Change) -> usize {
    let (Change::Value(SettingName::User(bytes) | SettingName::Parameter(bytes))
    | Change::Closes(bytes)
    | Change::ResetsChannels(bytes, _)
    | Change::DropsPasswords(bytes)
    | Change::UnlistedEvents(bytes)) = change;
    NAME_OVERHEAD + bytes.len()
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
    /// The users whose connections the server has closed: since the last check began, and before.
    closed: BTreeSet<Vec<u8>>,
    checking_closed: BTreeSet<Vec<u8>>,
    /// The users that commands without a known reply may have closed, and until when each counts. The next check sets that time.
    maybe_closed: BTreeMap<Vec<u8>, Option<BootTime>>,
    /// The server's last count of executed commands.
    executed: u64,
    /// The classes of events that the server has, but may not list.
    unlisted_events: Vec<u8>,
    lost_passwords: LostPasswords,
    /// The users that may have `nopass`, or be deleted, although `known` does not show it yet.
    dropping_passwords: BTreeSet<SettingName>,
}

impl Changes {
    /// `known` are the values of a server that has all of `kept`.
    pub(super) fn new(known: Values, kept: &SettingsTable, executed: u64) -> Self {
        let events = SettingName::Parameter(EVENTS.into());
        let kept_events = kept.get(&events).and_then(|entry| entry.value.as_deref());
        let mut changes = Changes {
            known,
            executed,
            unlisted_events: unlisted_events(kept_events.unwrap_or_default()),
            ..Changes::default()
        };
        if let Some(listed) = changes.known.get_mut(&events) {
            *listed = whole_value(&events, listed, &changes.unlisted_events);
        }
        changes
    }

    /// Adds the users that the proxy had no right to read until now.
    pub(super) fn learn(&mut self, users: Values) {
        for (name, rules) in users {
            self.known.entry(name).or_insert(rules);
        }
    }

    /// Whether the server has the user, or may get it from a forwarded command.
    pub(super) fn has_user(&self, name: &SettingName) -> bool {
        self.known.contains_key(name)
            || self.in_flight.contains_key(name)
            || self.accepted.contains(name)
            || self.checking.contains_key(name)
    }

    /// Returns the hashes of the passwords that a user has, or has just lost. Returns none for a user that may have `nopass` or be deleted.
    pub(super) fn removable_passwords(&self, user: &[u8], now: BootTime) -> BTreeSet<Vec<u8>> {
        let name = SettingName::User(user.into());
        match self.known.get(&name) {
            Some(listing) if !self.dropping_passwords.contains(&name) => {
                self.lost_passwords.removable(user, listing, now)
            }
            _ => BTreeSet::new(),
        }
    }

    /// Notes the passwords that a committed `edit` removes. Call it before [`Changes::end_check`].
    pub(super) fn note_lost_passwords(&mut self, edit: &SettingsEdit, now: BootTime) {
        for entry in edit.entries.iter().filter(|entry| entry.name.is_user()) {
            if let Some(before) = self.known.get(&entry.name) {
                self.lost_passwords
                    .on_change(entry.name.as_bytes(), before, entry.value.as_deref(), now);
            }
        }
    }

    /// Returns the server's value from before its uncommitted changes, if the proxy has read one.
    pub(super) fn committed_value(&self, name: &SettingName) -> Option<Vec<u8>> {
        let value = self.known.get(name)?;
        (!name.is_user() || !value.is_empty()).then(|| value.clone())
    }

    /// Returns about how many names wait for their commit.
    pub(super) fn uncommitted(&self) -> usize {
        self.in_flight
            .len()
            .max(self.accepted.len() + self.checking.len())
    }

    /// Returns the watched users whose earlier rules are unknown.
    fn unread(&self) -> impl Iterator<Item = &SettingName> {
        let watched = self.in_flight.keys().chain(self.lingering.keys());
        watched.filter(|name| name.is_user() && self.known.get(name).is_some_and(Vec::is_empty))
    }

    /// Whether the next check needs [`Changes::on_count`] first.
    pub(super) fn needs_count(&self) -> bool {
        !self.maybe_closed.is_empty() || self.unread().next().is_some()
    }

    /// Takes the server's count of the commands that have changed a user or closed connections.
    pub(super) fn on_count(&mut self, executed: u64) {
        if std::mem::replace(&mut self.executed, executed) != executed {
            let unread = Vec::from_iter(self.unread().cloned());
            self.accepted.extend(unread);
            self.closed
                .extend(std::mem::take(&mut self.maybe_closed).into_keys());
        }
    }

    /// Notes a change whose reply the proxy will not see.
    fn doubt(&mut self, change: &Change) {
        if let Change::Closes(user) = change
            && self.maybe_closed.len() < UNCOUNTED_MAX
        {
            self.maybe_closed.insert(user.clone(), None);
        }
    }

    /// Replaces a reset of channels by a closing, if the user loses a channel. A standby may get only the user's later rules, which could
    /// have the channel again.
    fn resolve(&self, change: Change) -> Option<Change> {
        let Change::ResetsChannels(user, kept) = change else {
            return Some(change);
        };
        let listing = self.known.get(&SettingName::User(user.clone()))?;
        let mut rules = listing.split(|b| b" ()".contains(b));
        let is_lost =
            |rule: &[u8]| rule.starts_with(b"&") && kept.iter().all(|kept| kept != rule && kept != b"&*");
        rules.any(is_lost).then_some(Change::Closes(user))
    }

    /// Notes that the server has executed `changes`.
    fn accept(&mut self, changes: &[Change]) {
        for change in changes {
            match change.clone() {
                Change::Value(name) => drop(self.accepted.insert(name)),
                Change::Closes(user) => drop(self.closed.insert(user)),
                Change::ResetsChannels(..) | Change::DropsPasswords(_) => {}
                Change::UnlistedEvents(classes) => self.unlisted_events = classes,
            }
        }
    }

    /// Begins a check, and returns the names to read from the server.
    pub(super) fn begin_check(&mut self, now: BootTime) -> Vec<SettingName> {
        let watched = self.in_flight.keys().chain(self.lingering.keys());
        for name in watched.filter(|name| name.is_user() || self.known.contains_key(name)) {
            self.checking.entry(name.clone()).or_default();
        }
        self.lingering.retain(|_, until| now < *until);
        for name in std::mem::take(&mut self.accepted) {
            self.checking.insert(name, true);
        }
        self.maybe_closed
            .retain(|_, until| now < *until.get_or_insert(now.plus(DOUBT_FOR)));
        self.checking_closed.append(&mut self.closed);
        self.checking.keys().cloned().collect()
    }

    /// Returns the edit to commit. A name that the proxy can't read appears only if it must be recorded, and then has no value.
    pub(super) fn compare(&mut self, users: Option<&Values>, parameters: Option<&Values>) -> SettingsEdit {
        let mut edit = SettingsEdit::default();
        for (name, must_record) in &mut self.checking {
            let values = if name.is_user() { users } else { parameters };
            let value =
                values.map(|values| Some(whole_value(name, values.get(name)?, &self.unlisted_events)));
            let known = self.known.get(name);
            let is_unread = name.is_user() && known.is_some_and(Vec::is_empty);
            let has_changed =
                |value: &Option<Vec<u8>>| value.as_ref() != known && (value.is_none() || !is_unread);
            *must_record |= value.as_ref().is_some_and(has_changed);
            let is_unknown_parameter = value == Some(None) && !name.is_user();
            if *must_record && !is_unknown_parameter {
                edit.entries.push(Setting {
                    name: name.clone(),
                    value: value.flatten(),
                    is_created: known.is_none(),
                });
            }
        }
        edit.closed_users = self.checking_closed.iter().cloned().collect();
        edit
    }

    /// Ends the check, after its edit was committed.
    pub(super) fn end_check(&mut self, edit: SettingsEdit) {
        self.checking.clear();
        self.checking_closed.clear();
        self.dropping_passwords.retain(|name| {
            self.in_flight.contains_key(name)
                || self.lingering.contains_key(name)
                || self.accepted.contains(name)
        });
        for entry in edit.entries {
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
            .filter(|entry| match &entry.value {
                Some(value) => !entry.name.is_user() || !value.is_empty(),
                None => entry.name.is_user() && knows_users,
            })
            .collect()
    }
}

/// Adds the part of a value that the server does not list.
fn whole_value(name: &SettingName, listed: &[u8], unlisted_events: &[u8]) -> Vec<u8> {
    let is_incomplete = !name.is_user() && name.as_bytes() == EVENTS && listed.contains(&b'A');
    let missing = unlisted_events
        .iter()
        .filter(|class| is_incomplete && !listed.contains(class));
    listed.iter().chain(missing).copied().collect()
}

/// The effect of a command in flight, if the server accepts it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Effect {
    Executes,
    BeginsTransaction,
    MayQueue,
}

/// The commands in flight of one connection.
#[derive(Debug, Default)]
pub(crate) struct ConnectionChanges {
    /// Each command's number, its changes, and its effect.
    unanswered: VecDeque<(u64, Vec<Change>, Effect)>,
    /// The changes of the open transaction. They are watched again from its `EXEC` on.
    queued: Vec<Change>,
    /// The names whose replies can't be recognised. They stay watched while the connection lasts.
    uncounted: BTreeSet<SettingName>,
    bytes: usize,
}

impl ConnectionChanges {
    /// Watches a command's names. Call it before the server can receive the command.
    pub(crate) fn on_forward(&mut self, changes: &mut Changes, command: Forwarded) {
        let (all, effect) = match command.step {
            Step::Changes(all) => (all, Effect::Executes),
            Step::BeginsTransaction => (Vec::new(), Effect::BeginsTransaction),
            Step::Queues(all) => {
                self.bytes += all.iter().map(bytes_of).sum::<usize>();
                self.queued.extend(all.clone());
                (all, Effect::MayQueue)
            }
            Step::OnlyQueues(all) => {
                self.bytes += all.iter().map(bytes_of).sum::<usize>();
                self.queued.extend(all);
                return;
            }
            Step::EndsTransaction { executes } => {
                let all = std::mem::take(&mut self.queued);
                self.bytes -= all.iter().map(bytes_of).sum::<usize>();
                (if executes { all } else { Vec::new() }, Effect::Executes)
            }
        };
        let all = Vec::from_iter(all.into_iter().filter_map(|change| changes.resolve(change)));
        for change in &all {
            if let Change::DropsPasswords(user) = change {
                changes.dropping_passwords.insert(SettingName::User(user.clone()));
            }
            let name = names_in(std::slice::from_ref(change)).next();
            if command.number.is_some() || name.is_some_and(|name| self.uncounted.insert(name.clone())) {
                self.bytes += bytes_of(change);
                if let Some(name) = name {
                    *changes.in_flight.entry(name.clone()).or_default() += 1;
                }
            } else if effect == Effect::Executes {
                changes.doubt(change);
            }
        }
        self.unanswered
            .extend(command.number.map(|number| (number, all, effect)));
    }

    /// Whether the client has too many changes in flight, and must be closed.
    pub(crate) fn is_overloaded(&self) -> bool {
        self.bytes > WATCHED_BYTES_MAX || self.uncounted.len() > UNCOUNTED_MAX
    }

    pub(crate) fn on_reply(&mut self, changes: &mut Changes, number: u64, is_error: bool) {
        let awaited = self.unanswered.front().filter(|(awaited, ..)| *awaited == number);
        let Some((_, all, effect)) = awaited.is_some().then(|| self.unanswered.pop_front()).flatten() else {
            return;
        };
        match (is_error, effect) {
            (true, _) => {}
            // The server may have refused `MULTI`, and then has executed the command.
            (false, Effect::MayQueue) => changes.accepted.extend(names_in(&all).cloned()),
            (false, Effect::Executes) => changes.accept(&all),
            // The next changes are only queued, so no barrier needs to read them before `EXEC`.
            (false, Effect::BeginsTransaction) => {
                while matches!(self.unanswered.front(), Some((_, _, Effect::MayQueue))) {
                    if let Some((_, queued, _)) = self.unanswered.pop_front() {
                        self.finish(changes, queued, None);
                    }
                }
            }
        }
        self.finish(changes, all, None);
    }

    /// Works like [`ConnectionChanges::on_reply`], for a reply that may belong to another command (H37). The command may still run, so its
    /// names stay watched. It closes a user's connections only if the server's count says so.
    pub(crate) fn on_unproven_reply(
        &mut self,
        changes: &mut Changes,
        number: u64,
        is_error: bool,
        now: BootTime,
    ) {
        let executes =
            |(awaited, _, effect): &mut (u64, _, _)| *awaited == number && *effect == Effect::Executes;
        let Some((_, all, _)) = self.unanswered.pop_front_if(executes) else {
            return self.on_reply(changes, number, is_error);
        };
        for change in &all {
            match change {
                Change::Closes(_) => changes.doubt(change),
                _ if is_error => {}
                _ => changes.accept(std::slice::from_ref(change)),
            }
        }
        self.finish(changes, all, Some(now.plus(WATCH_AFTER_CLOSE)));
    }

    pub(crate) fn on_close(&mut self, changes: &mut Changes, now: BootTime) {
        let mut all = Vec::from_iter(std::mem::take(&mut self.uncounted).into_iter().map(Change::Value));
        all.extend(self.unanswered.drain(..).flat_map(|(_, more, _)| more));
        all.iter().for_each(|change| changes.doubt(change));
        self.finish(changes, all, Some(now.plus(WATCH_AFTER_CLOSE)));
    }

    fn finish(&mut self, changes: &mut Changes, all: Vec<Change>, watch_until: Option<BootTime>) {
        for change in all {
            self.bytes -= bytes_of(&change);
            let Change::Value(name) = change else { continue };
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
