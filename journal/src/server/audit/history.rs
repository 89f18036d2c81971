//! Decides which admin actions a node keeps in memory. It uses no clock and does no I/O.

use redoubt_env::net::host_of;
use redoubt_types::{BootTime, WallTime};
use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

/// The maximum number of entries in each of the two lists: changes and reads.
const ENTRIES_MAX: usize = 1000;
/// A request counts as a repetition if it arrives within this time after an equal request. Clients repeat requests to poll a change of
/// members, to retry a refused handover, and to resume a read.
const REPETITION_WITHIN: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    Change,
    /// A change to the catalog of journals. It concerns another journal, but the log of the journal `default` records it.
    Catalog,
    Read,
}

/// The node's response to a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Done,
    Started,
    Refused(String),
    /// The request may have taken effect.
    Unknown(String),
}

impl fmt::Display for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Outcome::Done => f.write_str("done"),
            Outcome::Started => f.write_str("started"),
            Outcome::Refused(why) => write!(f, "refused: {why}"),
            Outcome::Unknown(why) => write!(f, "unknown: {why}"),
        }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Entry {
    /// The entry's sequence number, which [`History::add`] assigns.
    pub(super) number: u64,
    pub(super) at: WallTime,
    pub(super) since_boot: BootTime,
    pub(super) caller: Option<String>,
    pub(super) address: String,
    pub(super) journal: String,
    pub(super) kind: Kind,
    pub(super) action: String,
    pub(super) outcome: Outcome,
}

impl Entry {
    fn request(&self) -> (Option<&str>, &str, &str, &str) {
        let host = host_of(&self.address);
        (self.caller.as_deref(), host, &self.journal, &self.action)
    }
}

/// The latest entries, oldest first. Reads have their own list, so that many reads can't evict a change.
#[derive(Default)]
pub(super) struct History {
    changes: VecDeque<Entry>,
    reads: VecDeque<Entry>,
    last_number: u64,
}

impl History {
    /// Adds `entry`, and returns whether it was added. The entry is skipped if it repeats a recent request that is not done yet, and its
    /// outcome is the same as before.
    pub(super) fn add(&mut self, entry: &Entry) -> bool {
        let list = match entry.kind {
            Kind::Read => &mut self.reads,
            Kind::Change | Kind::Catalog => &mut self.changes,
        };
        let is_repetition = list
            .iter()
            .rev()
            .take_while(|earlier| entry.since_boot.since(earlier.since_boot) < REPETITION_WITHIN)
            .filter(|earlier| earlier.request() == entry.request())
            .take_while(|earlier| earlier.outcome != Outcome::Done)
            .any(|earlier| earlier.outcome == entry.outcome);
        if is_repetition {
            return false;
        }
        if list.len() == ENTRIES_MAX {
            list.pop_front();
        }
        self.last_number += 1;
        list.push_back(Entry {
            number: self.last_number,
            ..entry.clone()
        });
        true
    }

    /// The entries with a higher number than `seen`, in order.
    pub(super) fn after(&self, seen: u64) -> Vec<&Entry> {
        let all = self.changes.iter().chain(&self.reads);
        let mut later: Vec<_> = all.filter(|entry| entry.number > seen).collect();
        later.sort_by_key(|entry| entry.number);
        later
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn entry(second: u64, caller: &str, address: &str, outcome: Outcome) -> Entry {
        Entry {
            number: 0,
            at: WallTime::from_ms(0),
            since_boot: BootTime::new(Duration::from_secs(second)),
            caller: Some(caller.to_owned()),
            address: address.to_owned(),
            journal: "default".to_owned(),
            kind: Kind::Change,
            action: "remove the member journal-3".to_owned(),
            outcome,
        }
    }

    #[test]
    fn only_a_repetition_of_an_unfinished_request_is_omitted() {
        use Outcome::{Done, Refused, Started};
        let rows = [
            ("the first request", 0, "ann", "h:1", Started, true),
            ("a poll", 1, "ann", "h:1", Started, false),
            ("a new connection", 2, "ann", "h:2", Started, false),
            ("another host", 3, "ann", "g:1", Started, true),
            ("another caller", 4, "bob", "h:1", Started, true),
            ("a refusal", 5, "ann", "h:1", Refused("no".to_owned()), true),
            ("a minute later", 60, "ann", "h:1", Started, true),
            ("the end", 61, "ann", "h:1", Done, true),
            ("the same change again", 62, "ann", "h:1", Done, true),
            ("a new start", 63, "ann", "h:1", Started, true),
        ];
        let mut history = History::default();
        for (name, second, caller, address, outcome, is_added) in rows {
            assert_eq!(
                history.add(&entry(second, caller, address, outcome)),
                is_added,
                "{name}"
            );
        }
    }

    #[test]
    fn reads_are_bounded_and_push_no_change_out() {
        let mut history = History::default();
        history.add(&entry(0, "ann", "h:1", Outcome::Done));
        for reader in 0..ENTRIES_MAX + 5 {
            history.add(&Entry {
                kind: Kind::Read,
                ..entry(0, &reader.to_string(), "h:1", Outcome::Started)
            });
        }
        let numbers = |seen| Vec::from_iter(history.after(seen).iter().map(|entry| entry.number));
        assert_eq!(numbers(0).len(), ENTRIES_MAX + 1);
        assert_eq!(numbers(0)[..2], [1, 7]);
        assert_eq!(numbers(1005), [1006]);
    }
}
