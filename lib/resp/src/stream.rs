//! Finds where the commands and transactions of the replication stream end, and tracks the selected database.
//!
//! A *transaction* is one top-level command, or one MULTI … EXEC. The result does not depend on how the input is split. Scanning takes
//! linear time and constant memory, because the scanner skips payloads. A master sends only arrays of bulk strings, so anything else is an
//! error. This module does no I/O, and does not deal with journal offsets or entries.

mod commands;

pub use commands::{Command, Commands, commands, encode_command, encode_start, encoded};

use crate::number::{Digits, parse_complete_header, parse_unsigned};
use redoubt_types::Db;
use redoubt_types::limits::{BULK_BYTES_MAX, RESP_ELEMENTS_MAX};

/// The reason that bytes are not a master's replication stream. Every error is final, because no later boundary can be trusted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum StreamError {
    /// A command does not begin with `*`.
    #[error("the replication stream is damaged: a command begins with {} instead of '*'", quote_byte(*.0))]
    NotAnArray(u8),
    /// An argument does not begin with `$`.
    #[error("the replication stream is damaged: an argument begins with {} instead of '$'", quote_byte(*.0))]
    NotABulk(u8),
    /// The number of arguments is missing, not a plain decimal, or 0.
    #[error("the replication stream is damaged: a command has a malformed number of arguments")]
    BadCount,
    /// The number of arguments is above [`RESP_ELEMENTS_MAX`].
    #[error("a command in the replication stream has {0} arguments, above the limit of {RESP_ELEMENTS_MAX}")]
    TooManyElements(u64),
    /// The length of an argument is missing or not a plain decimal.
    #[error("the replication stream is damaged: an argument has a malformed length")]
    BadLength,
    /// The length of an argument is above [`BULK_BYTES_MAX`].
    #[error("an argument in the replication stream has {0} bytes, above the limit of {BULK_BYTES_MAX}")]
    BulkTooLong(u64),
    /// An argument is not followed by CR LF.
    #[error("the replication stream is damaged: an argument does not end where its length says")]
    BadTrailer,
    /// MULTI inside MULTI.
    #[error("the replication stream has a MULTI inside another MULTI")]
    NestedMulti,
    /// EXEC without MULTI.
    #[error("the replication stream has an EXEC without a MULTI")]
    ExecWithoutMulti,
    /// DISCARD, which a master never propagates.
    #[error("the replication stream has a DISCARD, which a master never sends")]
    Discard,
    /// MULTI, EXEC or SELECT has a wrong number of arguments, so a replica would not execute it.
    #[error("the replication stream has a MULTI, EXEC or SELECT with a wrong number of arguments")]
    BadArity,
    /// SELECT's argument is not a database number.
    #[error("the replication stream has a SELECT with an invalid database number")]
    BadSelect,
    /// The scanner was used after an error.
    #[error("an earlier part of the replication stream was malformed")]
    Poisoned,
}

fn quote_byte(byte: u8) -> String {
    format!("'{}'", byte.escape_ascii())
}

/// The end of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct TransactionEnd {
    /// The index after the transaction's last byte in the slice given to [`StreamScanner::scan`].
    pub end: usize,
    /// The database that is selected after it.
    pub db: Db,
}

/// The number of bytes that the scanner keeps of an argument. The command names that matter have up to 7 bytes, and a database number has
/// up to 10 digits. The scanner keeps one more byte, so that the first bytes of a longer argument can't be mistaken for such a name or
/// number.
const ARG_PREFIX_BYTES_MAX: usize = 11;
/// Redis counts its databases in an `int`.
const DB_MAX: u64 = i32::MAX as u64;

/// The scanner's position within a command.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Before a command's first byte.
    #[default]
    Start,
    /// Within the digits after `*`.
    Count(Digits),
    /// After the CR of the count.
    CountLf(u64),
    /// Before an argument's first byte.
    Bulk,
    /// Within the digits after `$`.
    Length(Digits),
    /// After the CR of the length.
    LengthLf(u64),
    /// Within an argument, with this many bytes (at least 1) left.
    Body(u64),
    /// After an argument's last byte.
    BodyCr,
    /// After the CR that follows an argument.
    BodyLf,
    /// An error was returned.
    Poisoned,
}

/// The kind of the current command, as far as it is known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum CommandKind {
    /// Its first argument is not complete.
    #[default]
    Unnamed,
    Plain,
    Multi,
    Exec,
    /// SELECT. The database is `None` until the argument has been read.
    Select(Option<Db>),
}

/// The beginning of a command's name or of SELECT's argument, kept while the argument is split across calls.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct ArgPrefix {
    bytes: [u8; ARG_PREFIX_BYTES_MAX],
    len: u8,
}

impl ArgPrefix {
    fn extend(&mut self, bytes: &[u8]) {
        for byte in bytes {
            if let Some(slot) = self.bytes.get_mut(usize::from(self.len)) {
                *slot = *byte;
                self.len += 1;
            }
        }
    }

    fn as_slice(&self) -> &[u8] {
        &self.bytes[..usize::from(self.len)]
    }
}

/// A resumable scanner of the replication stream.
///
/// Two scanners are equal if they have seen the same bytes from the same start, even if the bytes were split differently.
///
/// After an error the scanner is poisoned: every further call returns [`StreamError::Poisoned`], and [`StreamScanner::at_boundary`] is
/// false. The transactions reported before the error remain valid.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct StreamScanner {
    phase: Phase,
    /// The number of unfinished arguments of the current command.
    args_left: u64,
    kind: CommandKind,
    /// The beginning of the current argument, if the scanner needs it and it is split across calls.
    arg_prefix: ArgPrefix,
    in_multi: bool,
    /// The database after the last complete transaction.
    db: Db,
    /// The database after the last complete command, which may be inside an open MULTI.
    pending_db: Db,
}

impl StreamScanner {
    /// Creates a scanner at a transaction boundary where `db` is selected.
    pub fn with_db(db: Db) -> Self {
        StreamScanner {
            db,
            pending_db: db,
            ..StreamScanner::default()
        }
    }

    /// Whether the input so far ends at a transaction boundary.
    pub fn at_boundary(&self) -> bool {
        self.phase == Phase::Start && !self.in_multi
    }

    /// Returns the database that was selected when the last whole transaction ended.
    pub fn db(&self) -> Db {
        self.db
    }

    /// Scans `bytes`, which follow those of the last call, and reports the end of every transaction in order. Takes time linear in `bytes`,
    /// and skips payloads.
    ///
    /// # Errors
    /// When the bytes are not a replication stream. The scanner is then poisoned.
    pub fn scan(
        &mut self,
        bytes: &[u8],
        mut on_transaction: impl FnMut(TransactionEnd),
    ) -> Result<(), StreamError> {
        if self.phase == Phase::Poisoned {
            return Err(StreamError::Poisoned);
        }
        let mut pos = 0;
        while pos < bytes.len() {
            let stepped = self.step(&bytes[pos..]);
            let (used, command_ended) = stepped.inspect_err(|_| self.phase = Phase::Poisoned)?;
            pos += used;
            if command_ended && !self.in_multi {
                self.db = self.pending_db;
                let db = self.db;
                on_transaction(TransactionEnd { end: pos, db });
            }
        }
        Ok(())
    }

    /// Consumes at least one byte of the non-empty `bytes`. Returns the number consumed, and whether a command ended.
    #[inline(always)]
    fn step(&mut self, bytes: &[u8]) -> Result<(usize, bool), StreamError> {
        match self.phase {
            Phase::Start => {
                if let Some((count, used)) = parse_complete_header(b'*', bytes) {
                    self.begin_command(count)?;
                    return Ok((used, false));
                }
                if bytes[0] != b'*' {
                    return Err(StreamError::NotAnArray(bytes[0]));
                }
                self.phase = Phase::Count(Digits::default());
                Ok((1, false))
            }
            Phase::Bulk => self.step_bulk(bytes),
            Phase::Body(left) => {
                let available = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                if self.needs_argument() {
                    self.arg_prefix.extend(&bytes[..available]);
                }
                self.begin_body(left - available as u64);
                Ok((available, false))
            }
            _ => self.step_byte(bytes[0]).map(|ended| (1, ended)),
        }
    }

    /// Scans an argument from its `$`. Usually the whole argument is already in `bytes`, and this one step consumes it.
    #[inline(always)]
    fn step_bulk(&mut self, bytes: &[u8]) -> Result<(usize, bool), StreamError> {
        if let Some((length, header)) = parse_complete_header(b'$', bytes) {
            check_length(length)?;
            let end = header + length as usize;
            if let Some(trailer) = bytes.get(end..end + 2) {
                if trailer != b"\r\n" {
                    return Err(StreamError::BadTrailer);
                }
                return Ok((end + 2, self.end_argument(&bytes[header..end])?));
            }
            self.begin_body(length);
            return Ok((header, false));
        }
        if bytes[0] != b'$' {
            return Err(StreamError::NotABulk(bytes[0]));
        }
        self.phase = Phase::Length(Digits::default());
        Ok((1, false))
    }

    /// The slow path for split input and errors, one byte at a time. Returns whether a command ended.
    #[inline(never)]
    fn step_byte(&mut self, byte: u8) -> Result<bool, StreamError> {
        let expect = |want: u8, e| if byte == want { Ok(()) } else { Err(e) };
        match self.phase {
            Phase::Count(digits) => {
                self.phase = match byte {
                    b'\r' => Phase::CountLf(digits.value().ok_or(StreamError::BadCount)?),
                    _ => Phase::Count(digits.push(byte).ok_or(StreamError::BadCount)?),
                };
            }
            Phase::CountLf(count) => {
                expect(b'\n', StreamError::BadCount)?;
                self.begin_command(count)?;
            }
            Phase::Length(digits) => {
                self.phase = match byte {
                    b'\r' => Phase::LengthLf(digits.value().ok_or(StreamError::BadLength)?),
                    _ => Phase::Length(digits.push(byte).ok_or(StreamError::BadLength)?),
                };
            }
            Phase::LengthLf(length) => {
                expect(b'\n', StreamError::BadLength)?;
                check_length(length)?;
                self.begin_body(length);
            }
            Phase::BodyCr => {
                expect(b'\r', StreamError::BadTrailer)?;
                self.phase = Phase::BodyLf;
            }
            Phase::BodyLf => {
                expect(b'\n', StreamError::BadTrailer)?;
                let arg_prefix = std::mem::take(&mut self.arg_prefix);
                return self.end_argument(arg_prefix.as_slice());
            }
            // The other phases never come here.
            Phase::Start | Phase::Bulk | Phase::Body(_) | Phase::Poisoned => {
                return Err(StreamError::Poisoned);
            }
        }
        Ok(false)
    }

    fn begin_command(&mut self, count: u64) -> Result<(), StreamError> {
        if count == 0 {
            return Err(StreamError::BadCount);
        }
        if count > RESP_ELEMENTS_MAX {
            return Err(StreamError::TooManyElements(count));
        }
        self.args_left = count;
        self.phase = Phase::Bulk;
        Ok(())
    }

    fn begin_body(&mut self, length: u64) {
        self.phase = match length {
            0 => Phase::BodyCr,
            _ => Phase::Body(length),
        };
    }

    /// Whether the argument in progress is a command's name or SELECT's database.
    fn needs_argument(&self) -> bool {
        matches!(self.kind, CommandKind::Unnamed | CommandKind::Select(None))
    }

    /// Records a complete argument. If the scanner needs its content, `arg` holds at least the first `ARG_PREFIX_BYTES_MAX` bytes. Returns
    /// whether the command is complete.
    #[inline(always)]
    fn end_argument(&mut self, arg: &[u8]) -> Result<bool, StreamError> {
        self.args_left -= 1;
        match self.kind {
            CommandKind::Plain => {}
            CommandKind::Unnamed => self.kind = classify_command(arg, self.args_left)?,
            CommandKind::Select(_) => {
                let db = parse_unsigned(arg)
                    .filter(|n| *n <= DB_MAX)
                    .ok_or(StreamError::BadSelect)?;
                self.kind = CommandKind::Select(Some(Db::new(db as u32)));
            }
            CommandKind::Multi | CommandKind::Exec => return Err(StreamError::BadArity),
        }
        if self.args_left > 0 {
            self.phase = Phase::Bulk;
            return Ok(false);
        }
        self.phase = Phase::Start;
        match std::mem::take(&mut self.kind) {
            CommandKind::Multi if self.in_multi => return Err(StreamError::NestedMulti),
            CommandKind::Multi => self.in_multi = true,
            CommandKind::Exec if !self.in_multi => return Err(StreamError::ExecWithoutMulti),
            CommandKind::Exec => self.in_multi = false,
            CommandKind::Select(db) => self.pending_db = db.ok_or(StreamError::BadSelect)?,
            CommandKind::Plain | CommandKind::Unnamed => {}
        }
        Ok(true)
    }
}

fn check_length(length: u64) -> Result<(), StreamError> {
    if length > BULK_BYTES_MAX {
        Err(StreamError::BulkTooLong(length))
    } else {
        Ok(())
    }
}

/// Classifies a command by its name and by the number of arguments after the name. The name is not case-sensitive.
#[inline(always)]
fn classify_command(name: &[u8], args: u64) -> Result<CommandKind, StreamError> {
    // Only names of 4 to 7 bytes can match. Most other commands are ruled out quickly, by their length or their first letter.
    let (kind, want) = match name.len() {
        4 if name.eq_ignore_ascii_case(b"exec") => (CommandKind::Exec, 0),
        5 if name.eq_ignore_ascii_case(b"multi") => (CommandKind::Multi, 0),
        6 if name.eq_ignore_ascii_case(b"select") => (CommandKind::Select(None), 1),
        7 if name.eq_ignore_ascii_case(b"discard") => return Err(StreamError::Discard),
        _ => return Ok(CommandKind::Plain),
    };
    if args == want {
        Ok(kind)
    } else {
        Err(StreamError::BadArity)
    }
}

#[cfg(test)]
mod tests;
