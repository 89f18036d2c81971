//! Finds the changed keys that the journal has written too. Their values can't show that: a key that was created and deleted again looks
//! unchanged, and a merge would bring it back.
//!
//! | the fork is | a conflict is a changed key that |
//! |---|---|
//! | proven, or named at a master's start | the journal has written since |
//! | named elsewhere, so the real fork may be earlier | the journal has ever written. After a trim, that may be any key of the fork |
//!
//! Every argument of a command counts as a key. That can only add a conflict, and needs no table of commands.

use super::changes::{Changes, KeyId};
use super::fork::Evidence;
use crate::config::JOURNAL_SILENCE_MAX;
use crate::restore::point::{MomentError, RestorePoint, oldest_position};
use crate::source::{HistoryError, next_entry};
use bytes::{Buf, BytesMut};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_resp::stream::{Command, commands};
use redoubt_types::{Db, Offset};
use std::collections::{BTreeMap, BTreeSet};

/// Returns those keys of `changes` that must be conflicts.
pub(super) async fn find(
    env: &Env,
    journal: &Client,
    (fork, evidence): (&RestorePoint, Evidence),
    changes: &Changes,
) -> Result<BTreeSet<KeyId>, MomentError> {
    let from = match evidence {
        Evidence::Named => oldest_position(journal).await?,
        Evidence::Replids | Evidence::NamedStart => fork.position,
    };
    let mut scan = Scan::new(from.db, changes.written.keys().chain(changes.deleted.keys()));
    if evidence == Evidence::Named && from.at > Offset::ZERO {
        let replaced = changes.written.iter().filter(|(_, at_fork)| at_fork.is_some());
        let of_fork = replaced.map(|(id, _)| id).chain(changes.deleted.keys());
        scan.touched.extend(of_fork.cloned());
    }
    // The journal has grown while the datasets were built.
    let tail = journal.describe(JOURNAL_SILENCE_MAX).await?.position.tail;
    scan.read(env, journal, from.at, tail).await?;
    Ok(scan.touched)
}

/// Follows a stream, and moves each key that it names from `untouched` to `touched`.
struct Scan {
    db: Db,
    untouched: BTreeMap<Db, BTreeSet<Vec<u8>>>,
    touched: BTreeSet<KeyId>,
}

impl Scan {
    fn new<'a>(db: Db, keys: impl Iterator<Item = &'a KeyId>) -> Scan {
        let mut untouched = BTreeMap::<Db, BTreeSet<Vec<u8>>>::new();
        for (db, name) in keys {
            untouched.entry(*db).or_default().insert(name.clone());
        }
        let touched = BTreeSet::new();
        Scan {
            db,
            untouched,
            touched,
        }
    }

    async fn read(
        &mut self,
        env: &Env,
        journal: &Client,
        mut at: Offset,
        tail: Offset,
    ) -> Result<(), HistoryError> {
        let (mut tailer, mut unread) = (journal.tail(at, true), BytesMut::new());
        while at < tail && self.untouched.values().any(|names| !names.is_empty()) {
            let entry = next_entry(env, &mut tailer, tail).await?;
            at = at.advance(entry.bytes.len() as u64);
            unread.extend_from_slice(&entry.bytes);
            let mut consumed = 0;
            for command in commands(&unread) {
                let command = command?;
                self.apply(&command);
                consumed += command.raw.len();
            }
            unread.advance(consumed);
        }
        Ok(())
    }

    fn apply(&mut self, command: &Command<'_>) {
        let args = command.args.get(1..).unwrap_or_default();
        if command.is("SELECT") {
            let number = args
                .first()
                .and_then(|it| std::str::from_utf8(it).ok()?.parse().ok());
            self.db = number.map_or(self.db, Db::new);
        } else if command.is("FLUSHALL") || command.is("SWAPDB") || command.is("FLUSHDB") {
            let cleared = self.untouched.iter_mut();
            for (db, names) in cleared.filter(|(db, _)| **db == self.db || !command.is("FLUSHDB")) {
                self.touched
                    .extend(std::mem::take(names).into_iter().map(|name| (*db, name)));
            }
        } else if let Some(names) = self.untouched.get_mut(&self.db) {
            let named = args.iter().filter_map(|name| names.take(*name));
            self.touched.extend(named.map(|name| (self.db, name)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_touches_the_keys_that_it_names_or_clears_in_its_database() {
        let key = |db, name: &str| (Db::new(db), name.as_bytes().to_vec());
        let keys = [key(0, "a"), key(0, "b"), key(1, "a"), key(2, "a")];
        let mut scan = Scan::new(Db::new(0), keys.iter());
        for (line, expected) in [
            ("DEL x a", 1),
            ("SELECT 1", 1),
            ("SET b 1", 1),
            ("FLUSHDB", 2),
            ("FLUSHALL", 4),
        ] {
            let args = line.split(' ').map(str::as_bytes).collect();
            scan.apply(&Command { raw: &[], args });
            assert_eq!(scan.touched.len(), expected, "{line}");
        }
    }
}
