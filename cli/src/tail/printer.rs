//! Turns the journal's entries into lines. Each line shows one command, with the txid of its transaction, its offset and its capture time.
//!
//! This module does no I/O. It joins the fragments of a large transaction, but buffers at most [`JOIN_BYTES_MAX`] of an incomplete command.
//! If a command is larger, the module prints only its beginning, and skips the rest of that transaction.

use super::cursor::Cursor;
use crate::output::Output;
use crate::quote::quote;
use crate::timestamp;
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::{Buf, BytesMut};
use redoubt_client::TailedEntry;
use redoubt_resp::stream::{Command, StreamError, commands};
use redoubt_types::{Offset, Txid};
use serde::Serialize;

/// The maximum number of buffered bytes of an incomplete command.
const JOIN_BYTES_MAX: usize = 16 * 1024 * 1024;
/// How many bytes of each argument are shown when a command is truncated.
pub(super) const CUT_ARGUMENT_BYTES: usize = 64;
/// How many arguments are shown when a command is truncated.
pub(super) const CUT_ARGUMENTS: usize = 16;

/// The journal contains bytes that are not a replication stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("the journal's data at offset {at} is not a valid replication stream: {why}")]
pub(crate) struct Malformed {
    pub(super) at: Offset,
    pub(super) why: StreamError,
}

/// How the printer treats the next bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum StreamState {
    /// Skip them until an entry begins a transaction, because no command boundary is known.
    Unaligned,
    /// Print them.
    Aligned,
    /// Skip them until the truncated transaction ends.
    CutOff,
}

/// A command in the JSON output.
#[derive(Debug, Serialize)]
pub(super) struct CommandView<'a> {
    /// The txid of its transaction.
    pub(super) txid: u64,
    pub(super) offset: u64,
    /// When it was captured, in UTC.
    pub(super) time: String,
    /// The writer's epoch.
    pub(super) epoch: u64,
    /// The database that was selected.
    pub(super) db: u32,
    /// Its name and arguments.
    pub(super) args: Vec<Arg<'a>>,
    /// Whether it was too large to show whole. `args` then has only the beginnings of the first arguments.
    pub(super) cut_off: bool,
}

/// An argument: a string if it is valid UTF-8, and base64 otherwise.
#[derive(Debug, Serialize)]
#[serde(untagged)]
pub(super) enum Arg<'a> {
    Text(&'a str),
    Bytes { base64: String },
}

impl<'a> Arg<'a> {
    pub(super) fn from_bytes(bytes: &'a [u8]) -> Self {
        match std::str::from_utf8(bytes) {
            Ok(text) => Arg::Text(text),
            Err(_) => Arg::Bytes {
                base64: STANDARD.encode(bytes),
            },
        }
    }
}

/// Formats the commands of consecutive entries.
#[derive(Debug)]
pub(crate) struct Printer {
    output: Output,
    /// Commands before this offset are not printed.
    from: Offset,
    state: StreamState,
    /// The buffered beginning of an incomplete command.
    joined: BytesMut,
    joined_at: Offset,
    cursor: Cursor,
    join_bytes_max: usize,
    has_printed: bool,
    note: Option<String>,
}

impl Printer {
    /// Prints the commands that begin at `from` or later.
    pub(crate) fn new(from: Offset, output: Output) -> Self {
        Printer {
            output,
            from,
            state: StreamState::Unaligned,
            joined: BytesMut::new(),
            joined_at: Offset::ZERO,
            cursor: Cursor::FIRST,
            join_bytes_max: JOIN_BYTES_MAX,
            has_printed: false,
            note: None,
        }
    }

    /// Prints JSON, and cuts no command off.
    pub(crate) fn lossless(from: Offset) -> Self {
        Printer {
            join_bytes_max: usize::MAX,
            ..Printer::new(from, Output::Json)
        }
    }

    /// Takes the pending message for the user, if there is one.
    pub(crate) fn take_note(&mut self) -> Option<String> {
        self.note.take()
    }

    /// Returns the lines for the commands that end in `entry`.
    ///
    /// # Errors
    /// When the bytes are not a replication stream.
    pub(crate) fn format_entry(&mut self, entry: &TailedEntry) -> Result<String, Malformed> {
        self.format_where(entry, |_, _, _| true)
    }

    /// Works like [`Printer::format_entry`], for the whole commands that `is_wanted` accepts.
    pub(crate) fn format_where(
        &mut self,
        entry: &TailedEntry,
        mut is_wanted: impl FnMut(Txid, Offset, &Command<'_>) -> bool,
    ) -> Result<String, Malformed> {
        if self.state == StreamState::CutOff {
            // Skip every fragment of the truncated transaction. An entry that completes a transaction (`groups > 0`) is the last fragment.
            // That fragment contains no other transaction, so all of it is skipped too.
            if entry.groups > 0 {
                self.state = StreamState::Unaligned;
            }
            return Ok(String::new());
        }
        if self.state == StreamState::Unaligned {
            let Some(cursor) = Cursor::at(entry) else {
                return Ok(String::new());
            };
            self.begin(entry, cursor);
        }
        self.joined.extend_from_slice(&entry.bytes);
        let mut lines = String::new();
        let joined = std::mem::take(&mut self.joined);
        let mut whole = commands(&joined);
        let mut at = self.joined_at;
        for command in whole.by_ref() {
            let command = command.map_err(|why| Malformed { at, why })?;
            if at >= self.from && is_wanted(self.cursor.txid, at, &command) {
                self.has_printed = true;
                let args = command.args.iter().map(|arg| (*arg, arg.len()));
                self.write_line(at, entry, args, false, &mut lines);
            }
            at = at.advance(command.raw.len() as u64);
            self.cursor.pass(command.args.iter().copied());
        }
        let rest = whole.rest().len();
        self.joined_at = at;
        self.joined = joined;
        self.joined.advance(self.joined.len() - rest);
        if rest > self.join_bytes_max {
            self.cut_off(entry, &mut lines);
        }
        Ok(lines)
    }

    fn begin(&mut self, entry: &TailedEntry, cursor: Cursor) {
        self.state = StreamState::Aligned;
        self.joined_at = entry.start;
        self.cursor = cursor;
        if entry.start > self.from && !self.has_printed {
            self.note = Some(format!(
                "# offset {} lies within a large transaction; the next transaction begins at {}",
                self.from, entry.start
            ));
        }
    }

    /// Appends the line of the command at `at`. Each of `args` has the bytes to show, and its full length.
    fn write_line<'a>(
        &self,
        at: Offset,
        entry: &TailedEntry,
        args: impl IntoIterator<Item = (&'a [u8], usize)>,
        cut_off: bool,
        lines: &mut String,
    ) {
        let time = timestamp::format(entry.captured);
        match self.output {
            Output::Table => {
                lines.push_str(&format!("{} {at} {time}", self.cursor.txid));
                write_args(args, lines);
                if cut_off {
                    lines.push_str(" ... (cut off; the rest of this transaction is not shown)");
                }
            }
            Output::Json => {
                let view = CommandView {
                    txid: self.cursor.txid.get(),
                    offset: at.get(),
                    time,
                    epoch: entry.epoch.get(),
                    db: self.cursor.db,
                    args: args.into_iter().map(|(arg, _)| Arg::from_bytes(arg)).collect(),
                    cut_off,
                };
                lines.push_str(&serde_json::to_string(&view).unwrap_or_default());
            }
        }
        lines.push('\n');
    }

    fn cut_off(&mut self, entry: &TailedEntry, lines: &mut String) {
        if self.joined_at >= self.from {
            self.has_printed = true;
            self.write_line(self.joined_at, entry, leading_args(&self.joined), true, lines);
        }
        self.joined = BytesMut::new();
        self.state = StreamState::CutOff;
    }
}

/// Appends each argument in quotes, after a space. Each of `args` has the bytes to show, and its full length.
pub(super) fn write_args<'a>(args: impl IntoIterator<Item = (&'a [u8], usize)>, line: &mut String) {
    for (shown, length) in args {
        line.push(' ');
        quote(shown, line);
        if length > shown.len() {
            line.push_str(&format!("... ({length} bytes)"));
        }
    }
}

/// Returns the available arguments of an incomplete command. Each is shortened for display, and paired with its full length.
fn leading_args(mut bytes: &[u8]) -> Vec<(&[u8], usize)> {
    let mut args = Vec::new();
    // Skip the number of arguments.
    if take_header(&mut bytes).is_none() {
        return args;
    }
    while args.len() < CUT_ARGUMENTS
        && let Some(length) = take_header(&mut bytes)
    {
        let available = length.min(bytes.len());
        args.push((&bytes[..available.min(CUT_ARGUMENT_BYTES)], length));
        bytes = bytes.get(available + 2..).unwrap_or_default();
    }
    args
}

/// Parses the number in a `*N` or `$N` line, and advances `bytes` past the line.
fn take_header(bytes: &mut &[u8]) -> Option<usize> {
    let end = bytes.windows(2).take(32).position(|w| w == b"\r\n")?;
    let number = std::str::from_utf8(bytes.get(1..end)?).ok()?.parse().ok()?;
    *bytes = &bytes[end + 2..];
    Some(number)
}

#[cfg(test)]
pub(super) mod tests;
