//! Finds where each client command ends, and extracts the command's *head*. The head holds the first arguments, which are enough to decide
//! how to handle the command.
//!
//! The scanner finds boundaries exactly where Redis does (multibulk and inline commands, empty lines, `*0`, `*-1`). It is stricter than
//! Redis about the CR LF after a bulk string and the LF of a header. It refuses ambiguous input, so the proxy and the server never read a
//! request differently.
//!
//! Heads and bodies do not depend on how the input is split into reads. The scanner buffers at most [`REQUEST_HOLD_BYTES_MAX`] plus one
//! line, and streams larger commands. It looks up each command's name once, but scans all commands alike.

mod inline;

pub use crate::command_table::facts::Name;
pub(crate) use inline::split_args as split_line;

use crate::command_table::facts::{Facts, look_up};
use crate::number::{parse_complete_header, parse_signed, parse_unsigned};
use bytes::{Buf, Bytes, BytesMut};
use redoubt_types::limits::{
    BULK_BYTES_MAX, LINE_BYTES_MAX, REQUEST_HEAD_ARG_BYTES_MAX, REQUEST_HEAD_ARGS_MAX,
    REQUEST_HOLD_BYTES_MAX, RESP_ELEMENTS_MAX,
};
use std::ops::Range;

/// A protocol error in a client's input. The texts are Redis' own: reply `-ERR <text>` and close the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum RequestError {
    /// The number of arguments is not a plain number, or exceeds [`RESP_ELEMENTS_MAX`].
    #[error("Protocol error: invalid multibulk length")]
    InvalidMultibulkLength,
    /// An argument's length is not a plain number, exceeds [`BULK_BYTES_MAX`], or does not match the argument.
    #[error("Protocol error: invalid bulk length")]
    InvalidBulkLength,
    /// An argument does not begin with `$`.
    #[error("Protocol error: expected '$', got '{}'", .0.escape_ascii())]
    ExpectedDollar(u8),
    /// The line with the number of arguments is too long.
    #[error("Protocol error: too big mbulk count string")]
    TooBigCount,
    /// The line with an argument's length is too long.
    #[error("Protocol error: too big bulk count string")]
    TooBigBulkCount,
    /// An inline command is too long.
    #[error("Protocol error: too big inline request")]
    TooBigInline,
    /// The quotes of an inline command don't match.
    #[error("Protocol error: unbalanced quotes in request")]
    UnbalancedQuotes,
}

/// Returns the name of the command at the start of `bytes`, and the bytes after that command. It allocates nothing.
///
/// Returns `None` unless the command is a whole, well-formed array. The [`RequestScanner`] reads all other input.
#[inline]
pub fn skip_command(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (count, header) = parse_complete_header(b'*', bytes)?;
    let (name, rest) = split_argument(&bytes[header..])?;
    let rest = (0..count.checked_sub(1)?).try_fold(rest, |rest, _| Some(split_argument(rest)?.1))?;
    Some((name, rest))
}

/// Returns the argument at the start of `bytes`, and the bytes after it.
#[inline]
fn split_argument(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (len, header) = parse_complete_header(b'$', bytes)?;
    let (argument, rest) = bytes[header..].split_at_checked(usize::try_from(len).ok()?)?;
    Some((argument, rest.strip_prefix(b"\r\n")?))
}

/// The part of a command that is known before it is forwarded.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RequestHead {
    /// The name and the first arguments, in their original case. There are at most [`REQUEST_HEAD_ARGS_MAX`], each truncated to
    /// [`REQUEST_HEAD_ARG_BYTES_MAX`]. Only arguments that end within the first [`REQUEST_HOLD_BYTES_MAX`] of the command are included, so
    /// there may be fewer than [`RequestHead::arg_count`] suggests: see [`RequestHead::is_partial`].
    pub args: Vec<Bytes>,
    /// The number of arguments including the name, so at least 1.
    pub arg_count: usize,
    /// The command that the first of `args` names, in any letter case.
    pub command: Name,
    facts: Facts,
}

impl RequestHead {
    /// Looks up the command whose `arg_count` arguments begin with `args`.
    pub fn new(args: Vec<Bytes>, arg_count: usize) -> Self {
        let arg = |i| args.get(i).map_or(&[][..], |arg: &Bytes| arg);
        let (command, facts) = look_up(arg(0), arg(1));
        RequestHead {
            args,
            arg_count,
            command,
            facts,
        }
    }

    /// Parses all arguments of a command that arrived in one piece, without truncating any. Returns `None` if `bytes` is not a whole
    /// command.
    pub fn whole(bytes: &Bytes) -> Option<Self> {
        Self::first(bytes, usize::MAX)
    }

    /// Works like [`RequestHead::whole`], but reads only the first `args_max` arguments of an array.
    pub fn first(bytes: &Bytes, args_max: usize) -> Option<Self> {
        let (head, _) = Self::leading(bytes, args_max)?;
        (head.args.len() >= head.arg_count.min(args_max)).then_some(head)
    }

    /// Works like [`RequestHead::first`], but stops at an argument that is incomplete. Also returns the position of the remaining bytes.
    pub fn leading(bytes: &Bytes, args_max: usize) -> Option<(Self, usize)> {
        let (arg_count, args, end) = if bytes.first() == Some(&b'*') {
            let (count, mut at) = parse_complete_header(b'*', bytes)?;
            let (count, mut args) = (usize::try_from(count).ok()?, Vec::new());
            while args.len() < count.min(args_max)
                && let Some((argument, rest)) = split_argument(&bytes[at..])
            {
                at = bytes.len() - rest.len();
                args.push(bytes.slice(at - 2 - argument.len()..at - 2));
            }
            (count, args, at)
        } else {
            let line = bytes.strip_suffix(b"\n")?;
            let args = inline::split_args(line.strip_suffix(b"\r").unwrap_or(line))?;
            (
                args.len(),
                args.into_iter().map(Bytes::from).collect(),
                bytes.len(),
            )
        };
        (arg_count > 0).then(|| (RequestHead::new(args, arg_count), end))
    }

    /// Whether the head lacks arguments because they lie too far into a large command. A caller that needs them for a decision should
    /// refuse the command.
    pub fn is_partial(&self) -> bool {
        self.args.len() < self.arg_count.min(REQUEST_HEAD_ARGS_MAX)
    }

    /// Returns the command's name in its original case. The result is empty if the name is longer than [`REQUEST_HOLD_BYTES_MAX`]. No real
    /// command has such a long name.
    pub fn name(&self) -> &[u8] {
        self.arg(0)
    }

    /// Returns argument `i` (0 is the name) as the head stores it, so possibly truncated. Returns an empty slice if the head lacks the
    /// argument.
    pub fn arg(&self, i: usize) -> &[u8] {
        self.args.get(i).map_or(&[], |arg| arg)
    }

    /// Whether argument `i` (0 is the name) equals `word`. The comparison is case-insensitive.
    pub fn is(&self, i: usize, word: &str) -> bool {
        let arg = self.args.get(i);
        arg.is_some_and(|arg| arg.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Whether this is the `command` with the subcommand `word`.
    pub fn is_subcommand(&self, command: Name, word: &str) -> bool {
        self.command == command && self.is(1, word)
    }

    /// Returns the command's facts.
    pub fn facts(&self) -> Facts {
        self.facts
    }
}

/// A command arrives as one `Head` and then one or more `Body`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RequestEvent {
    /// A command begins.
    Head(RequestHead),
    /// The next bytes of the command, exactly as received.
    Body {
        /// The bytes; never empty.
        bytes: Bytes,
        /// Whether the command ends with these bytes. A command of up to [`REQUEST_HOLD_BYTES_MAX`] comes in one piece.
        last: bool,
    },
}

/// A resumable scanner of a client's bytes.
#[derive(Debug, Default)]
pub struct RequestScanner {
    phase: Phase,
    /// The piece of the body that the next call returns, after a call has returned the head.
    pending: Option<(Bytes, bool)>,
    /// The index of the next header in the input. It lies beyond the input while an argument is incomplete.
    next_at: usize,
    /// Whether the two bytes before `next_at` still have to be checked. They must be the CR LF that ends an argument.
    trailer_due: bool,
    args_left: u64,
    arg_count: usize,
    /// The positions of the head's arguments, relative to the command's first byte.
    spans: [Range<usize>; REQUEST_HEAD_ARGS_MAX],
    span_count: usize,
    /// The index up to which the input is known to contain no line end.
    searched_end: usize,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// The input begins at a command's first byte.
    #[default]
    Start,
    /// The input begins at the first byte of a multibulk command whose count was read.
    Holding,
    /// The head was returned; the input begins within the command.
    Streaming,
    Failed(RequestError),
}

impl RequestScanner {
    /// Creates a scanner for the start of a connection.
    pub fn new() -> Self {
        RequestScanner::default()
    }

    /// Whether the scanner is between commands: the last event ended a command, and no part of the next command was returned yet.
    pub fn at_boundary(&self) -> bool {
        matches!(self.phase, Phase::Start | Phase::Holding) && self.pending.is_none()
    }

    /// Whether the head that was just returned belongs to a complete multibulk command. The next event is then its only
    /// [`RequestEvent::Body`].
    pub fn holds_whole_multibulk(&self) -> bool {
        matches!(&self.pending, Some((bytes, true)) if bytes.first() == Some(&b'*'))
    }

    /// Whether the head that was just returned belongs to a complete command, which may be an inline one.
    pub fn holds_whole_command(&self) -> bool {
        matches!(&self.pending, Some((_, true)))
    }

    /// Returns all arguments of the command whose head was just returned, as [`RequestHead::whole`] does, if the command is complete.
    pub fn whole_head(&self) -> Option<RequestHead> {
        match &self.pending {
            Some((bytes, true)) => RequestHead::whole(bytes),
            _ => None,
        }
    }

    /// Takes the next event from the front of `input`, or returns `None` if it needs more bytes. The caller must leave the remaining input
    /// unchanged, and only append to it. Commands without arguments (`*0`, `*-1`, empty lines) get no reply from a server, and are skipped.
    ///
    /// # Errors
    /// When the bytes are not a command. All earlier commands were returned, and every further call returns the same error. The error may
    /// occur in the middle of a command whose head was returned.
    pub fn next(&mut self, input: &mut BytesMut) -> Result<Option<RequestEvent>, RequestError> {
        if let Some((bytes, last)) = self.pending.take() {
            return Ok(Some(RequestEvent::Body { bytes, last }));
        }
        let result = match self.phase {
            Phase::Failed(e) => return Err(e),
            Phase::Start | Phase::Holding => self.next_head(input),
            Phase::Streaming => self.next_piece(input),
        };
        result.inspect_err(|e| self.phase = Phase::Failed(*e))
    }

    fn next_head(&mut self, input: &mut BytesMut) -> Result<Option<RequestEvent>, RequestError> {
        while self.phase == Phase::Start {
            let Some(&first) = input.first() else {
                return Ok(None);
            };
            if first != b'*' {
                match self.parse_inline(input)? {
                    InlineOutcome::Incomplete => return Ok(None),
                    InlineOutcome::Empty => {}
                    InlineOutcome::Head(head) => return Ok(Some(RequestEvent::Head(head))),
                }
            } else if !self.begin_multibulk(input)? {
                return Ok(None);
            }
        }
        // Ignore bytes beyond the window, so that the result does not depend on how the input is split into reads.
        let window = &input[..input.len().min(REQUEST_HOLD_BYTES_MAX)];
        let complete = self.walk(window)?;
        // An argument's length precedes its bytes, so the scanner knows early that an argument won't fit in the buffer. In that case return
        // the head at once, so that the caller can forward the command. If the server refuses that length, it can then do so without
        // waiting for the argument's bytes.
        let exceeds_buffer = self.next_at > REQUEST_HOLD_BYTES_MAX;
        if !complete && !exceeds_buffer && window.len() < REQUEST_HOLD_BYTES_MAX {
            return Ok(None);
        }
        // If an argument doesn't fit in the buffer, it is the last argument that `walk` reached. The head omits this argument, even if a
        // part of it has arrived.
        let last_arg_has_span = self.arg_count as u64 - self.args_left <= REQUEST_HEAD_ARGS_MAX as u64;
        let head_arg_count = self.span_count - usize::from(exceeds_buffer && last_arg_has_span);
        let piece = self.walked_len(window.len());
        // The piece may lack an argument's final CR LF, but it contains the bytes of all arguments of the head.
        let bytes = input.split_to(piece).freeze();
        let spans = &self.spans[..head_arg_count];
        let args = spans.iter().map(|span| bytes.slice(span.clone())).collect();
        self.record_consumed(piece);
        self.phase = if complete { Phase::Start } else { Phase::Streaming };
        self.pending = Some((bytes, complete));
        Ok(Some(RequestEvent::Head(RequestHead::new(args, self.arg_count))))
    }

    /// Returns the next bytes of a command whose head was returned. Bytes that precede an error are returned before the error.
    fn next_piece(&mut self, input: &mut BytesMut) -> Result<Option<RequestEvent>, RequestError> {
        let (last, piece, error) = match self.walk(input) {
            Ok(last) => (last, self.walked_len(input.len()), None),
            Err(e) if self.trailer_due => (false, self.next_at - 2, Some(e)),
            Err(e) => (false, self.next_at, Some(e)),
        };
        if piece == 0 {
            return error.map_or(Ok(None), Err);
        }
        let bytes = input.split_to(piece).freeze();
        self.record_consumed(piece);
        if last {
            self.phase = Phase::Start;
        }
        Ok(Some(RequestEvent::Body { bytes, last }))
    }

    /// Returns how many of the first `len` bytes have been scanned by `walk`. An argument's CR and LF stay in the input until both have
    /// arrived, so that they are checked together.
    fn walked_len(&self, len: usize) -> usize {
        if self.next_at <= len {
            self.next_at
        } else {
            len.min(self.next_at - 2)
        }
    }

    fn record_consumed(&mut self, piece: usize) {
        self.next_at -= piece;
        self.searched_end = 0;
    }

    /// Reads the header of a multibulk command at the front of `input`. Returns false if it is incomplete.
    fn begin_multibulk(&mut self, input: &mut BytesMut) -> Result<bool, RequestError> {
        let (count, used) = match parse_complete_header(b'*', input) {
            Some((count, used)) => (i64::try_from(count).ok(), used),
            None => match self.line_end(input, 0).map_err(|_| RequestError::TooBigCount)? {
                None => return Ok(false),
                Some(cr) => (parse_signed(&input[1..cr]), cr + 2),
            },
        };
        if input[used - 1] != b'\n' {
            return Err(RequestError::InvalidMultibulkLength);
        }
        let count = count.ok_or(RequestError::InvalidMultibulkLength)?;
        self.searched_end = 0;
        if count <= 0 {
            input.advance(used);
            return Ok(true);
        }
        let count = count.unsigned_abs();
        if count > RESP_ELEMENTS_MAX {
            return Err(RequestError::InvalidMultibulkLength);
        }
        self.phase = Phase::Holding;
        self.next_at = used;
        self.trailer_due = false;
        self.args_left = count;
        self.arg_count = count as usize;
        self.span_count = 0;
        Ok(true)
    }

    /// Walks from header to header as far as `bytes` reach. Returns whether the command is complete.
    fn walk(&mut self, bytes: &[u8]) -> Result<bool, RequestError> {
        while self.next_at <= bytes.len() {
            if self.trailer_due {
                if bytes[self.next_at - 2..self.next_at] != *b"\r\n" {
                    return Err(RequestError::InvalidBulkLength);
                }
                self.trailer_due = false;
            }
            if self.args_left == 0 {
                return Ok(true);
            }
            let Some((len, header)) = self.bulk_header(bytes)? else {
                return Ok(false);
            };
            let start = self.next_at + header;
            if self.phase == Phase::Holding && self.span_count < REQUEST_HEAD_ARGS_MAX {
                self.spans[self.span_count] = start..start + len.min(REQUEST_HEAD_ARG_BYTES_MAX);
                self.span_count += 1;
            }
            self.next_at = start + len + 2;
            self.trailer_due = true;
            self.args_left -= 1;
            self.searched_end = 0;
        }
        Ok(false)
    }

    /// Parses the header at `next_at`. Returns the argument's length and the header's length, or `None` if it is incomplete.
    #[inline(always)]
    fn bulk_header(&mut self, bytes: &[u8]) -> Result<Option<(usize, usize)>, RequestError> {
        let (len, header) = match parse_complete_header(b'$', &bytes[self.next_at..]) {
            Some(found) => found,
            None => match self.bulk_header_slow(bytes)? {
                Some(found) => found,
                None => return Ok(None),
            },
        };
        if len > BULK_BYTES_MAX {
            return Err(RequestError::InvalidBulkLength);
        }
        Ok(Some((len as usize, header)))
    }

    /// The slow path for an incomplete or malformed header. It checks in the same order as Redis, to return the same error.
    #[inline(never)]
    fn bulk_header_slow(&mut self, bytes: &[u8]) -> Result<Option<(u64, usize)>, RequestError> {
        let line_end = self.line_end(bytes, self.next_at);
        let Some(cr) = line_end.map_err(|_| RequestError::TooBigBulkCount)? else {
            return Ok(None);
        };
        let line = &bytes[self.next_at..cr];
        match line.first() {
            Some(b'$') => {}
            first => return Err(RequestError::ExpectedDollar(first.copied().unwrap_or(b'\r'))),
        }
        let len = parse_unsigned(&line[1..]).ok_or(RequestError::InvalidBulkLength)?;
        if bytes[cr + 1] != b'\n' {
            return Err(RequestError::InvalidBulkLength);
        }
        Ok(Some((len, cr + 2 - self.next_at)))
    }

    /// Returns the index of the CR that ends the line at `from`, once a byte follows that CR. Fails if the line exceeds [`LINE_BYTES_MAX`].
    /// It resumes the previous search, so a line that arrives slowly is searched only once.
    fn line_end(&mut self, bytes: &[u8], from: usize) -> Result<Option<usize>, ()> {
        let limit = from + LINE_BYTES_MAX;
        let until = bytes.len().min(limit);
        let begin = self.searched_end.clamp(from, until);
        match bytes[begin..until].iter().position(|b| *b == b'\r') {
            Some(at) if begin + at + 1 < bytes.len() => Ok(Some(begin + at)),
            Some(at) => {
                self.searched_end = begin + at;
                Ok(None)
            }
            None if bytes.len() > limit => Err(()),
            None => {
                self.searched_end = until;
                Ok(None)
            }
        }
    }

    /// Parses an inline command at the front of `input`.
    fn parse_inline(&mut self, input: &mut BytesMut) -> Result<InlineOutcome, RequestError> {
        let until = input.len().min(LINE_BYTES_MAX + 1);
        let begin = self.searched_end.min(until);
        let found = input[begin..until].iter().position(|b| *b == b'\n');
        let Some(lf) = found.map(|at| begin + at) else {
            if input.len() > LINE_BYTES_MAX {
                return Err(RequestError::TooBigInline);
            }
            self.searched_end = until;
            return Ok(InlineOutcome::Incomplete);
        };
        self.searched_end = 0;
        let line = input[..lf].strip_suffix(b"\r").unwrap_or(&input[..lf]);
        let args = inline::split_args(line).ok_or(RequestError::UnbalancedQuotes)?;
        if args.is_empty() {
            input.advance(lf + 1);
            return Ok(InlineOutcome::Empty);
        }
        let arg_count = args.len();
        let args = args
            .into_iter()
            .take(REQUEST_HEAD_ARGS_MAX)
            .map(|mut arg| {
                arg.truncate(REQUEST_HEAD_ARG_BYTES_MAX);
                Bytes::from(arg)
            })
            .collect();
        self.pending = Some((input.split_to(lf + 1).freeze(), true));
        Ok(InlineOutcome::Head(RequestHead::new(args, arg_count)))
    }
}

enum InlineOutcome {
    Incomplete,
    Empty,
    Head(RequestHead),
}

#[cfg(test)]
mod tests;
