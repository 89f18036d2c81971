//! Finds the commands of some keys in a journal's entries. This module is pure.
//!
//! Entries may be cut at any byte. The scanner keeps only the beginning of a large command, but it examines every argument. So it also
//! finds a key that follows a value of any size.

use super::line::{Line, Reach};
use super::positions::is_key;
use crate::tail::cursor::Cursor;
use crate::tail::printer::{CUT_ARGUMENT_BYTES, CUT_ARGUMENTS, Malformed};
use redoubt_client::TailedEntry;
use redoubt_resp::stream::StreamScanner;
use redoubt_types::Offset;
use std::mem::take;

/// The least bytes that the stream adds to an argument: `$0`, and two line ends.
const ARGUMENT_OVERHEAD_BYTES: usize = 6;

/// The command that is being read.
#[derive(Debug, Default)]
struct PartialCommand {
    /// The arguments to show, each with its full length.
    args: Vec<(Vec<u8>, usize)>,
    /// The wanted keys among the arguments so far.
    keys: Vec<Vec<u8>>,
    /// The size of the arguments that have begun.
    bytes: usize,
    /// The number of arguments, or 0 until it is known.
    count: usize,
    /// The index, beginning and length of the current argument.
    index: usize,
    current: Vec<u8>,
    length: usize,
    follows_store: bool,
}

/// Scans consecutive entries.
#[derive(Debug)]
pub(super) struct Scanner {
    keys: Vec<Vec<u8>>,
    /// A larger command is shortened.
    whole_bytes_max: usize,
    /// The bytes that are kept of each argument of a shortened command. They suffice to recognize every wanted key.
    kept_bytes: usize,
    /// Refuses malformed bytes, so that the code here can trust them. It is `None` until an entry begins a transaction.
    checker: Option<StreamScanner>,
    /// The digits of the current `*N` or `$N` line.
    number: usize,
    /// The unread bytes of the current argument, with its line end.
    body_left: usize,
    command: PartialCommand,
    /// The offset, txid and database of that command.
    offset: Offset,
    cursor: Cursor,
}

impl Scanner {
    pub(super) fn new(keys: &[Vec<u8>], whole_bytes_max: usize) -> Self {
        Scanner {
            keys: keys.to_vec(),
            whole_bytes_max,
            kept_bytes: keys.iter().map(Vec::len).fold(CUT_ARGUMENT_BYTES, usize::max),
            checker: None,
            number: 0,
            body_left: 0,
            command: PartialCommand::default(),
            offset: Offset::ZERO,
            cursor: Cursor::FIRST,
        }
    }

    /// Returns the wanted commands that end in `entry`.
    ///
    /// # Errors
    /// When the bytes are not a replication stream.
    pub(super) fn scan(&mut self, entry: &TailedEntry) -> Result<Vec<Line>, Malformed> {
        let mut lines = Vec::new();
        if self.checker.is_none() {
            let Some(cursor) = Cursor::at(entry) else {
                return Ok(lines);
            };
            (self.offset, self.cursor) = (entry.start, cursor);
        }
        let checked = self.checker.get_or_insert_default().scan(&entry.bytes, |_| {});
        checked.map_err(|why| Malformed { at: entry.start, why })?;
        let mut rest = &entry.bytes[..];
        while let Some((&byte, after_byte)) = rest.split_first() {
            if self.body_left == 0 {
                self.read_header(byte);
                rest = after_byte;
                continue;
            }
            let (part, after_part) = rest.split_at(self.body_left.min(rest.len()));
            self.read_body(part);
            rest = after_part;
            if self.body_left == 0 && self.end_argument() {
                lines.extend(self.end_command(entry));
                self.offset = entry.start.advance((entry.bytes.len() - rest.len()) as u64);
            }
        }
        Ok(lines)
    }

    fn read_header(&mut self, byte: u8) {
        match byte {
            b'0'..=b'9' => {
                self.number = self
                    .number
                    .saturating_mul(10)
                    .saturating_add(usize::from(byte - b'0'))
            }
            b'\n' if self.command.count == 0 => self.command.count = take(&mut self.number),
            b'\n' => {
                self.command.length = take(&mut self.number);
                self.command.bytes += self.command.length + ARGUMENT_OVERHEAD_BYTES;
                self.body_left = self.command.length + 2;
            }
            _ => {}
        }
    }

    fn read_body(&mut self, part: &[u8]) {
        let command = &mut self.command;
        let wanted = match command.bytes <= self.whole_bytes_max {
            true => command.length,
            false => command.length.min(self.kept_bytes),
        };
        let missing = wanted - command.current.len();
        command
            .current
            .extend_from_slice(&part[..missing.min(part.len())]);
        self.body_left -= part.len();
    }

    /// Returns whether the command is complete.
    fn end_argument(&mut self) -> bool {
        let command = &mut self.command;
        let arg = take(&mut command.current);
        if arg.len() == command.length && self.keys.contains(&arg) && !command.keys.contains(&arg) {
            let earlier = Vec::from_iter(command.args.iter().take(3).map(|(arg, _)| &arg[..]));
            if is_key(&earlier, command.index, command.follows_store) {
                command.keys.push(arg.clone());
            }
        }
        command.follows_store = arg.eq_ignore_ascii_case(b"STORE") || arg.eq_ignore_ascii_case(b"STOREDIST");
        if command.bytes <= self.whole_bytes_max || command.index < CUT_ARGUMENTS {
            command.args.push((arg, command.length));
        }
        command.index += 1;
        command.index == command.count
    }

    fn end_command(&mut self, entry: &TailedEntry) -> Option<Line> {
        let mut command = take(&mut self.command);
        let Cursor { txid, db, .. } = self.cursor;
        self.cursor.pass(command.args.iter().map(|(arg, _)| &arg[..]));
        let is = |name: &[u8]| {
            command
                .args
                .first()
                .is_some_and(|(arg, _)| arg.eq_ignore_ascii_case(name))
        };
        let (reach, keys) = match () {
            () if is(b"FLUSHDB") => (Reach::Database, self.keys.clone()),
            () if is(b"FLUSHALL") || is(b"SWAPDB") => (Reach::Databases, self.keys.clone()),
            () if command.keys.is_empty() => return None,
            () => (Reach::Keys, command.keys.clone()),
        };
        let is_shortened = command.bytes > self.whole_bytes_max;
        if is_shortened {
            command.args.truncate(CUT_ARGUMENTS);
            for (arg, _) in &mut command.args {
                arg.truncate(CUT_ARGUMENT_BYTES);
            }
        }
        Some(Line {
            txid,
            offset: self.offset,
            captured: entry.captured,
            epoch: entry.epoch,
            db,
            args: command.args,
            is_shortened,
            keys,
            reach,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::output::Output;
    use crate::tail::printer::tests::{TIME, encoded, entry, fragments};

    fn history(keys: &[&str], entries: &[TailedEntry]) -> String {
        let keys = Vec::from_iter(keys.iter().map(|key| key.as_bytes().to_vec()));
        let mut scanner = Scanner::new(&keys, 1000);
        let lines = entries.iter().flat_map(|entry| scanner.scan(entry).unwrap());
        let text = String::from_iter(lines.map(|line| line.format(None, Output::Table)));
        text.replace(&format!(" {TIME}"), "").replace('"', "")
    }

    #[test]
    fn a_history_has_the_commands_of_exactly_that_key_and_the_flushes() {
        let bytes = encoded(&[
            &["SET", "k", ""],
            &["SET", "kk", "k"],
            &["MULTI"],
            &["SELECT", "3"],
            &["DEL", "k", "k"],
            &["FLUSHDB"],
            &["EXEC"],
            &["FLUSHALL"],
        ]);
        assert_eq!(
            history(&["k"], &[entry(0, bytes, 7, 4)]),
            "7 0 SET k \n9 92 db=3 DEL k k\n9 119 db=3 FLUSHDB\n10 150 FLUSHALL\n"
        );
    }

    #[test]
    fn keys_behind_a_large_value_are_found_however_the_entries_are_cut() {
        let (large, key) = ("v".repeat(5000), "v".repeat(100));
        let bytes = encoded(&[
            &["MULTI"],
            &["SET", &large, "its name only begins like the key"],
            &["MSET", "a", &large, &key, "1"],
            &["SORT", "l", "STORE", "k"],
            &["EXEC"],
        ]);
        let whole = history(&[&key, "k"], &[entry(0, bytes.clone(), 5, 1)]);
        let shown = "v".repeat(CUT_ARGUMENT_BYTES);
        let commands = Vec::from_iter(whole.lines().map(|line| line.splitn(3, ' ').last().unwrap()));
        let mset =
            format!("MSET a {shown}... (5000 bytes) {shown}... (100 bytes) 1 ... (shortened; names {key})");
        assert_eq!(commands, [mset.as_str(), "SORT l STORE k"]);
        for size in [1, 7, 64, 3000] {
            assert_eq!(history(&[&key, "k"], &fragments(&bytes, size)), whole, "{size}");
        }
        assert_eq!(
            history(&["k"], &fragments(&bytes, 64)[1..]),
            "",
            "no transaction begins"
        );
    }
}
