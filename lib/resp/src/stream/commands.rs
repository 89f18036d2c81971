//! Parses whole commands with their arguments, for callers that read the content (the replay's client mode, the CLI, tests).

use super::{StreamError, StreamScanner, check_length};
use crate::number::parse_complete_header;
use bytes::{BufMut, Bytes, BytesMut};
use redoubt_types::limits::RESP_ELEMENTS_MAX;

/// One command of the stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Command<'a> {
    /// Its bytes, from `*` to the last LF.
    pub raw: &'a [u8],
    /// Its name and arguments; at least one.
    pub args: Vec<&'a [u8]>,
}

impl<'a> Command<'a> {
    /// Returns the command's name in its original case.
    pub fn name(&self) -> &'a [u8] {
        self.args.first().copied().unwrap_or_default()
    }

    /// Whether this is the command `name`. The comparison is case-insensitive.
    pub fn is(&self, name: &str) -> bool {
        self.name().eq_ignore_ascii_case(name.as_bytes())
    }
}

/// An iterator over the whole commands of a slice. It ends before an incomplete command, or after the first error.
#[derive(Clone, Debug)]
pub struct Commands<'a> {
    rest: &'a [u8],
    failed: bool,
}

/// Iterates over the whole commands of `bytes`, which must begin at a command's first byte. MULTI, EXEC and the commands between them are
/// separate items.
pub fn commands(bytes: &[u8]) -> Commands<'_> {
    Commands {
        rest: bytes,
        failed: false,
    }
}

impl<'a> Commands<'a> {
    /// Returns the unconsumed bytes. If any bytes remain after the iteration, they begin with an incomplete or malformed command.
    pub fn rest(&self) -> &'a [u8] {
        self.rest
    }
}

impl<'a> Iterator for Commands<'a> {
    type Item = Result<Command<'a>, StreamError>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.failed {
            return None;
        }
        if let Some(command) = whole_command(self.rest) {
            self.rest = &self.rest[command.raw.len()..];
            return Some(Ok(command));
        }
        // The command is incomplete or malformed. The scanner decides which, and produces the error.
        let first_only = StreamScanner::default().scan(self.rest, |_| {});
        let error = first_only.err()?;
        self.failed = true;
        Some(Err(error))
    }
}

/// Returns the command at the start of `bytes`, if it is complete and well-formed.
fn whole_command(bytes: &[u8]) -> Option<Command<'_>> {
    let (count, mut pos) = parse_complete_header(b'*', bytes)?;
    if count == 0 || count > RESP_ELEMENTS_MAX {
        return None;
    }
    // The count is untrusted. An argument takes at least 6 bytes, so the input's length bounds the allocation.
    let mut args = Vec::with_capacity((count as usize).min(bytes.len() / 6 + 1));
    for _ in 0..count {
        let (length, header) = parse_complete_header(b'$', &bytes[pos..])?;
        check_length(length).ok()?;
        let start = pos + header;
        let end = start + length as usize;
        if bytes.get(end..end + 2)? != b"\r\n" {
            return None;
        }
        args.push(&bytes[start..end]);
        pos = end + 2;
    }
    Some(Command {
        raw: &bytes[..pos],
        args,
    })
}

/// Appends a command to `out`, as an array of bulk strings.
pub fn encode_command(args: &[&[u8]], out: &mut BytesMut) {
    encode_start(args, 0, out);
}

/// Appends the first `args` of a command that has `more` arguments behind them.
pub fn encode_start(args: &[&[u8]], more: usize, out: &mut BytesMut) {
    put_header(b'*', args.len() + more, out);
    for arg in args {
        out.reserve(arg.len() + 16);
        put_header(b'$', arg.len(), out);
        out.put_slice(arg);
        out.put_slice(b"\r\n");
    }
}

/// Returns a command as an array of bulk strings.
pub fn encoded(args: &[&[u8]]) -> Bytes {
    let mut command = BytesMut::new();
    encode_command(args, &mut command);
    command.freeze()
}

fn put_header(kind: u8, mut n: usize, out: &mut BytesMut) {
    let mut digits = [0u8; 20];
    let mut at = digits.len();
    loop {
        at -= 1;
        digits[at] = b'0' + (n % 10) as u8;
        n /= 10;
        if n == 0 {
            break;
        }
    }
    out.put_u8(kind);
    out.put_slice(&digits[at..]);
    out.put_slice(b"\r\n");
}
