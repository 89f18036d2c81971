//! Words the notes that end a key's history: how far the search reached, and how to restore the key. This module is pure.

use super::line::{Line, Reach};
use super::reader::Origin;
use crate::args::Tail;
use crate::quote::shell_word;
use crate::{output, timestamp};
use redoubt_security::redact;
use redoubt_types::WallTime;
use std::collections::BTreeSet;

/// The facts about the printed lines that the notes need.
#[derive(Debug, Default)]
pub(super) struct Summary {
    last: Option<(Origin, Line)>,
    /// The databases in which a command has named a key.
    dbs: BTreeSet<u32>,
}

impl Summary {
    pub(super) fn add(&mut self, origin: &Origin, line: Line) {
        match line.reach {
            Reach::Keys => self
                .dbs
                .extend([line.key_db()].into_iter().chain(line.destination_db())),
            // This flush has not touched the key.
            Reach::Database if !self.dbs.is_empty() && !self.dbs.contains(&line.db) => return,
            _ => {}
        }
        self.last = Some((origin.clone(), line));
    }

    /// Returns a note if no command has named a key. `first` is the time from which the journals were read.
    pub(super) fn nothing_found(&self, args: &Tail, first: Option<WallTime>) -> Option<String> {
        if !self.dbs.is_empty() {
            return None;
        }
        let keys = if args.keys.len() == 1 {
            "this key"
        } else {
            "these keys"
        };
        let time = |word: &str, at: Option<WallTime>| {
            at.map_or(String::new(), |at| format!(" {word} {}", timestamp::format(at)))
        };
        let window = args.window;
        let (since, until) = (
            time("since", first.max(window.since)),
            time("until", window.until),
        );
        let advice = match &args.source.archive {
            _ if window.from.is_some() || window.since > first => "Start earlier to see older writes",
            Some(_) => "The archive has no older writes",
            None => "The nodes have no older writes: if there is an archive, add --archive URL",
        };
        Some(format!("# no command names {keys}{since}{until}. {advice}"))
    }

    /// Returns the command that undoes the last printed line.
    pub(super) fn restore_hint(&self, args: &Tail) -> Option<String> {
        let (origin, line) = self.last.as_ref()?;
        let before = Some(line.txid.get() - 1).filter(|before| *before > 0)?;
        let mut command = "redoubt restore".to_owned();
        if let Some(url) = &args.source.archive {
            command.push_str(&format!(" --archive {}", shell_word(redact(url).as_bytes())));
            // An archive may have several journals of this name.
            if origin.is_shard || args.source.cluster.is_some() {
                command.push_str(&format!(" --cluster {}", origin.cluster));
            }
        }
        if let Some(name) = output::name_of(&origin.journal) {
            command.push_str(&format!(" --journal {name}"));
        }
        command.push_str(&format!(" --to-txid {before}"));
        for key in &line.keys {
            let separator = if key.starts_with(b"-") { '=' } else { ' ' };
            command.push_str(&format!(" --only-key{separator}{}", shell_word(key)));
        }
        // Keys of the same name in other databases must stay as they are.
        let dbs = match line.reach {
            Reach::Databases => &self.dbs,
            _ => &BTreeSet::from([line.key_db()]),
        };
        command.extend(dbs.iter().map(|db| format!(" --only-db {db}")));
        Some(format!(
            "# to go back to just before transaction {}: {command} --replace {}",
            line.txid,
            crate::setup::target_flags(&origin.journal)
        ))
    }
}
