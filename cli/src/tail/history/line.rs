//! Formats one command of a key's history. This module is pure.

use crate::output::Output;
use crate::tail::printer::{Arg, CommandView, write_args};
use crate::timestamp;
use redoubt_types::{Epoch, JournalName, Offset, Txid, WallTime};
use serde::Serialize;

/// A command that names a wanted key, or that changes a whole database.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Line {
    pub(super) txid: Txid,
    pub(super) offset: Offset,
    pub(super) captured: WallTime,
    pub(super) epoch: Epoch,
    pub(super) db: u32,
    /// The bytes to show of the name and of each argument, with the full length.
    pub(super) args: Vec<(Vec<u8>, usize)>,
    pub(super) is_shortened: bool,
    /// The wanted keys that the command concerns.
    pub(super) keys: Vec<Vec<u8>>,
    pub(super) reach: Reach,
}

/// The part of the data that a command can change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reach {
    /// The keys that it names.
    Keys,
    /// The selected database.
    Database,
    /// Any database.
    Databases,
}

/// A line in the JSON output.
#[derive(Debug, Serialize)]
struct LineView<'a> {
    #[serde(skip_serializing_if = "Option::is_none")]
    shard: Option<&'a str>,
    #[serde(flatten)]
    command: CommandView<'a>,
    keys: Vec<Arg<'a>>,
}

impl Line {
    fn arg(&self, index: usize) -> &[u8] {
        self.args.get(index).map_or(&[], |(arg, _)| arg)
    }

    /// Returns the database into which a `MOVE` or a `COPY` puts a wanted key, if the command names one.
    pub(super) fn destination_db(&self) -> Option<u32> {
        let is = |index: usize, word: &[u8]| self.arg(index).eq_ignore_ascii_case(word);
        let index = match () {
            () if is(0, b"MOVE") => 2,
            () if is(0, b"COPY") && self.keys.iter().any(|key| key == self.arg(2)) => {
                (3..self.args.len()).rfind(|index| is(*index, b"DB"))? + 1
            }
            () => return None,
        };
        str::from_utf8(self.arg(index)).ok()?.parse().ok()
    }

    /// Returns the database in which the command overwrites or removes the wanted keys.
    pub(super) fn key_db(&self) -> u32 {
        let is_copy = self.arg(0).eq_ignore_ascii_case(b"COPY");
        self.destination_db().filter(|_| is_copy).unwrap_or(self.db)
    }

    /// Returns the text, with its line feed.
    pub(super) fn format(&self, shard: Option<&JournalName>, output: Output) -> String {
        let time = timestamp::format(self.captured);
        if output == Output::Json {
            let command = CommandView {
                txid: self.txid.get(),
                offset: self.offset.get(),
                time,
                epoch: self.epoch.get(),
                db: self.db,
                args: self.args.iter().map(|(arg, _)| Arg::from_bytes(arg)).collect(),
                cut_off: self.is_shortened,
            };
            let view = LineView {
                shard: shard.map(JournalName::as_str),
                command,
                keys: self.keys.iter().map(|key| Arg::from_bytes(key)).collect(),
            };
            return serde_json::to_string(&view).unwrap_or_default() + "\n";
        }
        let shard = shard.map_or(String::new(), |shard| format!("{shard} "));
        let mut text = format!("{shard}{} {} {time}", self.txid, self.offset);
        if self.db != 0 && self.reach != Reach::Databases {
            text.push_str(&format!(" db={}", self.db));
        }
        write_args(
            self.args.iter().map(|(arg, length)| (&arg[..], *length)),
            &mut text,
        );
        if self.is_shortened {
            text.push_str(" ... (shortened; names");
            write_args(self.keys.iter().map(|key| (&key[..], key.len())), &mut text);
            text.push(')');
        }
        text + "\n"
    }
}
