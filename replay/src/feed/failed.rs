//! Describes the commands of the journal that have failed on a server (H36). This module is pure.

use redoubt_rdb::KeyName;
use redoubt_resp::command_table::{Fact, Facts};
use redoubt_types::{Db, Offset};
use std::collections::BTreeSet;
use std::fmt;
use std::ops::Range;

/// The most commands, and the most keys, that a report lists.
const LISTED_MAX: usize = 1000;
/// The most keys of one command that a sentence names.
const NAMED_KEYS_MAX: usize = 3;

/// A command of the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct StreamCommand {
    /// The offset at which its transaction begins.
    pub(crate) at: Offset,
    /// Its name in lower case, as the server's statistics have it.
    pub(super) name: String,
    /// Whether the server has the command.
    pub(super) is_known: bool,
    pub(super) db: Db,
    /// Its keys, and whether it may change each.
    pub(super) keys: Vec<(Vec<u8>, bool)>,
}

impl StreamCommand {
    /// Whether a failure of the command shows a lack of a module, a name or a database.
    pub(super) fn shows_lack(&self) -> bool {
        !self.is_known || self.name == "select"
    }
}

impl fmt::Display for StreamCommand {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // An unknown name may be the secret name of a renamed command, but every reader of the journal sees that name.
        write!(
            f,
            "{} at offset {}",
            self.name.to_uppercase().escape_debug(),
            self.at
        )?;
        for (i, (key, _)) in self.keys.iter().take(NAMED_KEYS_MAX).enumerate() {
            let before = if i == 0 { " with the key" } else { " and" };
            write!(f, "{before} {}", KeyName::new(self.db, key))?;
        }
        match self.keys.len().saturating_sub(NAMED_KEYS_MAX) {
            0 => Ok(()),
            more => write!(f, " and {more} more keys"),
        }
    }
}

/// A base that a server has loaded without the keys that it refuses.
#[derive(Clone, Debug)]
pub(super) struct CutBase {
    /// The offset up to which the server was fed.
    pub(super) goal: Offset,
    cause: String,
    /// A line for each loss.
    lines: Vec<String>,
}

/// The failed commands, and the keys that may have another value than on the master.
#[derive(Clone, Debug, Default)]
pub(crate) struct FailedCommands {
    commands: Vec<StreamCommand>,
    suspects: BTreeSet<(Db, Vec<u8>)>,
    /// No command before this offset has failed.
    pub(crate) from: Offset,
    /// Whether further commands have failed, or further keys are suspect.
    pub(super) is_partial: bool,
    pub(super) bad_base: Option<CutBase>,
}

impl FailedCommands {
    pub(super) fn new(from: Offset) -> Self {
        FailedCommands {
            from,
            ..FailedCommands::default()
        }
    }

    pub(super) fn is_empty(&self) -> bool {
        self.commands.is_empty()
    }

    /// Returns a failed command that shows a lack of a module, a name or a database. The journal is not at fault then.
    pub(crate) fn lacking(&self) -> Option<&StreamCommand> {
        self.commands.iter().find(|command| command.shows_lack())
    }

    /// Adds a failed command.
    pub(super) fn add(&mut self, command: &StreamCommand) {
        if self.commands.is_empty() {
            self.from = command.at;
        }
        for (key, _) in &command.keys {
            self.suspect(command.db, key);
        }
        match self.commands.len() < LISTED_MAX || command.shows_lack() {
            true => self.commands.push(command.clone()),
            false => self.is_partial = true,
        }
    }

    /// Adds the losses of the base from which a server was fed the `stream`.
    pub(crate) fn add_bad_base(&mut self, stream: Range<Offset>, cause: String, lines: Vec<String>) {
        let goal = stream.end;
        (self.from, self.bad_base) = (stream.start, Some(CutBase { goal, cause, lines }));
    }

    /// Follows a later command. If it names a suspect key, the keys that it writes are suspect too.
    pub(super) fn follow(&mut self, command: &StreamCommand) {
        let is_suspect = |(key, _): &(Vec<u8>, bool)| self.suspects.contains(&(command.db, key.clone()));
        if command.keys.len() > 1
            && !Facts::of_name(&command.name).has(Fact::IndependentKeys)
            && command.keys.iter().any(is_suspect)
        {
            let written = command.keys.iter().filter(|(_, is_written)| *is_written);
            written.for_each(|(key, _)| self.suspect(command.db, key));
        }
    }

    fn suspect(&mut self, db: Db, key: &[u8]) {
        match self.suspects.len() < LISTED_MAX {
            true => drop(self.suspects.insert((db, key.to_vec()))),
            false => self.is_partial = true,
        }
    }

    /// Returns a line for each failed command, and for each suspect key.
    pub(crate) fn lines(&self) -> Vec<String> {
        let commands = self.commands.iter().map(|command| format!("failed: {command}"));
        let keys = self.suspects.iter();
        let keys = keys.map(|(db, key)| format!("suspect: key {}", KeyName::new(*db, key)));
        let rest = format!(
            "these lists may be incomplete: `redoubt tail` prints the writes from offset {} on",
            self.from
        );
        let lost = self.bad_base.iter().flat_map(|it| it.lines.clone());
        Vec::from_iter(
            lost.chain(commands)
                .chain(keys)
                .chain(self.is_partial.then_some(rest)),
        )
    }
}

impl fmt::Display for FailedCommands {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if let Some(bad) = &self.bad_base {
            return f.write_str(&bad.cause);
        }
        match self.commands.first() {
            Some(first) => write!(f, "the command {first}")?,
            None => write!(f, "a command after offset {}", self.from)?,
        }
        f.write_str(" fails on a server that replays the journal, although that server has the command")?;
        match self.commands.len() {
            ..=1 => Ok(()),
            count => write!(f, ", and {} later commands fail too", count - 1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A key in upper case is only read.
    fn command(at: u64, name: &str, keys: &[&str]) -> StreamCommand {
        let key = |key: &&str| (key.to_lowercase().into_bytes(), **key == key.to_lowercase());
        StreamCommand {
            at: Offset::new(at),
            name: name.to_owned(),
            is_known: true,
            db: Db::new(0),
            keys: keys.iter().map(key).collect(),
        }
    }

    #[test]
    fn a_key_that_a_later_command_derives_from_a_suspect_key_is_suspect() {
        let mut failed = FailedCommands::new(Offset::ZERO);
        failed.add(&command(7, "rename", &["k", "x"]));
        failed.follow(&command(8, "bitop", &["sum", "X", "SOURCE"]));
        failed.follow(&command(9, "copy", &["SUM", "twin"]));
        failed.follow(&command(10, "del", &["x", "unrelated"]));
        failed.follow(&command(11, "rename", &["a", "b"]));
        let suspects = Vec::from_iter(
            failed
                .suspects
                .iter()
                .map(|(_, key)| key.escape_ascii().to_string()),
        );
        assert_eq!(suspects, ["k", "sum", "twin", "x"]);
        assert_eq!(
            failed.lines()[0],
            "failed: RENAME at offset 7 with the key \"k\" of database 0 and \"x\" of database 0"
        );
        assert_eq!((failed.lacking(), failed.from.get()), (None, 7));
    }
}
