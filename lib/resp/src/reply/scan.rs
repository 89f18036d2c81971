//! Finds the boundaries of replies.

use super::{FrameEnd, ReplyError};
use crate::number::{Digits, parse_complete_header};
use redoubt_types::limits::{REPLY_BULK_BYTES_MAX, REPLY_DEPTH_MAX, REPLY_ELEMENTS_MAX, RESP_DEPTH_MAX};

/// The scanner's position within a frame.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Phase {
    /// Before a value's type byte.
    #[default]
    Start,
    /// Within a line whose content is ignored. It may have any length, because it is not stored.
    Line,
    /// After the CR of such a line.
    LineLf,
    /// Within the length of a string or an aggregate. The `u8` is the value's type byte.
    Length(u8, Digits),
    /// After the minus sign of such a length.
    Minus,
    /// After the `-1` of a null.
    NullCr,
    /// After the CR of a length.
    LengthLf(u8, u64),
    /// Within a string, with this many bytes (at least 1) left.
    Body(u64),
    /// After a string's last byte.
    BodyCr,
    /// An error was returned.
    Poisoned,
}

/// An aggregate whose elements are not complete.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Level {
    left: u64,
    /// Whether this is an attribute, which precedes a value and does not count as one.
    attribute: bool,
}

/// A resumable scanner of a server's replies. After an error it is poisoned: every further call returns [`ReplyError::Poisoned`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplyScanner {
    phase: Phase,
    /// Open aggregates, the outermost first.
    levels: Vec<Level>,
    /// Whether the low depth limit applies.
    is_shallow: bool,
    /// Whether the next top-level frame has begun with attributes.
    has_attributes: bool,
    /// Type of the top-level frame in progress.
    kind: u8,
}

impl ReplyScanner {
    /// Creates a scanner for the start of a connection.
    pub fn new() -> Self {
        ReplyScanner::default()
    }

    /// Creates a scanner with a low depth limit, for frames that a recursive decoder reads afterwards.
    pub fn shallow() -> Self {
        ReplyScanner {
            is_shallow: true,
            ..ReplyScanner::default()
        }
    }

    /// Whether the input so far ends at a frame boundary.
    pub fn at_boundary(&self) -> bool {
        self.phase == Phase::Start && self.levels.is_empty() && !self.has_attributes
    }

    /// Scans `bytes`, which follow those of the last call, and reports the end of every top-level frame in order. Takes time linear in
    /// `bytes`.
    ///
    /// # Errors
    /// When the bytes are not valid replies. The scanner is then poisoned.
    pub fn scan(&mut self, bytes: &[u8], mut on_frame: impl FnMut(FrameEnd)) -> Result<(), ReplyError> {
        let mut pos = 0;
        while let Some(FrameEnd { end, kind }) = self.next_frame(&bytes[pos..])? {
            pos += end;
            on_frame(FrameEnd { end: pos, kind });
        }
        Ok(())
    }

    /// Scans `bytes` until the first frame ends. If no frame ends in `bytes`, it scans all of them and returns `None`.
    ///
    /// # Errors
    /// In the same cases as [`ReplyScanner::scan`].
    pub fn next_frame(&mut self, bytes: &[u8]) -> Result<Option<FrameEnd>, ReplyError> {
        if self.phase == Phase::Poisoned {
            return Err(ReplyError::Poisoned);
        }
        let mut pos = 0;
        while pos < bytes.len() {
            let (used, value_ended) = self.step(&bytes[pos..]).inspect_err(|_| self.poison())?;
            pos += used;
            if value_ended && self.end_value() {
                let kind = self.kind;
                return Ok(Some(FrameEnd { end: pos, kind }));
            }
        }
        Ok(None)
    }

    /// Poisons the scanner after an error.
    pub(super) fn poison(&mut self) {
        self.phase = Phase::Poisoned;
    }

    /// Consumes at least one byte of the non-empty `bytes`. Returns the number consumed, and whether a value ended.
    #[inline(always)]
    fn step(&mut self, bytes: &[u8]) -> Result<(usize, bool), ReplyError> {
        match self.phase {
            Phase::Start => self.step_start(bytes),
            Phase::Line => Ok(self.step_line(bytes, 0)),
            Phase::Body(left) => {
                let available = usize::try_from(left).unwrap_or(usize::MAX).min(bytes.len());
                self.begin_body(left - available as u64);
                Ok((available, false))
            }
            _ => self.step_byte(bytes[0]).map(|ended| (1, ended)),
        }
    }

    #[inline(always)]
    fn step_start(&mut self, bytes: &[u8]) -> Result<(usize, bool), ReplyError> {
        let kind = bytes[0];
        if self.levels.is_empty() && kind != b'|' {
            self.kind = kind;
        }
        match kind {
            b'+' | b'-' | b':' | b'_' | b',' | b'#' | b'(' => Ok(self.step_line(bytes, 1)),
            b'$' | b'!' | b'=' | b'*' | b'~' | b'%' | b'>' | b'|' => {
                let Some((n, used)) = parse_complete_header(kind, bytes) else {
                    self.phase = Phase::Length(kind, Digits::default());
                    return Ok((1, false));
                };
                if matches!(kind, b'$' | b'!' | b'=') {
                    check_bulk(n)?;
                    let end = used + n as usize;
                    if bytes.get(end..end + 2) == Some(b"\r\n") {
                        return Ok((end + 2, true));
                    }
                }
                Ok((used, self.begin_value(kind, n)?))
            }
            _ => Err(ReplyError::UnknownType(kind)),
        }
    }

    /// Consumes the available part of a line, starting at index `from`.
    fn step_line(&mut self, bytes: &[u8], from: usize) -> (usize, bool) {
        let Some(cr) = bytes[from..].iter().position(|b| *b == b'\r').map(|at| from + at) else {
            self.phase = Phase::Line;
            return (bytes.len(), false);
        };
        if bytes.get(cr + 1) == Some(&b'\n') {
            self.phase = Phase::Start;
            return (cr + 2, true);
        }
        self.phase = Phase::LineLf;
        (cr + 1, false)
    }

    /// The slow path for split input, errors and nulls. Returns whether a value ended.
    #[inline(never)]
    fn step_byte(&mut self, byte: u8) -> Result<bool, ReplyError> {
        let expect = |want: u8, e| if byte == want { Ok(()) } else { Err(e) };
        match self.phase {
            Phase::Length(kind, digits) => {
                self.phase = match byte {
                    b'\r' => Phase::LengthLf(kind, digits.value().ok_or(ReplyError::BadLength)?),
                    // Only RESP2's nulls have a negative length.
                    b'-' if digits == Digits::default() && matches!(kind, b'$' | b'*') => Phase::Minus,
                    _ => Phase::Length(kind, digits.push(byte).ok_or(ReplyError::BadLength)?),
                };
            }
            Phase::Minus => {
                expect(b'1', ReplyError::BadLength)?;
                self.phase = Phase::NullCr;
            }
            Phase::NullCr => {
                expect(b'\r', ReplyError::BadLength)?;
                self.phase = Phase::LineLf;
            }
            Phase::LengthLf(kind, n) => {
                expect(b'\n', ReplyError::BadLength)?;
                return self.begin_value(kind, n);
            }
            Phase::BodyCr => {
                expect(b'\r', ReplyError::BadTrailer)?;
                self.phase = Phase::LineLf;
            }
            Phase::LineLf => {
                expect(b'\n', ReplyError::BadTrailer)?;
                self.phase = Phase::Start;
                return Ok(true);
            }
            // The other phases never come here.
            Phase::Start | Phase::Line | Phase::Body(_) | Phase::Poisoned => {
                return Err(ReplyError::Poisoned);
            }
        }
        Ok(false)
    }

    /// Starts a string or an aggregate after its header. Returns whether the value is already complete.
    fn begin_value(&mut self, kind: u8, n: u64) -> Result<bool, ReplyError> {
        if matches!(kind, b'$' | b'!' | b'=') {
            check_bulk(n)?;
            self.begin_body(n);
            return Ok(false);
        }
        if n > REPLY_ELEMENTS_MAX {
            return Err(ReplyError::TooManyElements(n));
        }
        self.phase = Phase::Start;
        let attribute = kind == b'|';
        let left = if matches!(kind, b'%' | b'|') { n * 2 } else { n };
        if attribute && self.levels.is_empty() {
            self.has_attributes = true;
        }
        if left == 0 {
            return Ok(!attribute);
        }
        let depth_max = match self.is_shallow {
            true => RESP_DEPTH_MAX,
            false => REPLY_DEPTH_MAX,
        };
        if self.levels.len() >= depth_max {
            return Err(ReplyError::TooDeep);
        }
        self.levels.push(Level { left, attribute });
        Ok(false)
    }

    fn begin_body(&mut self, left: u64) {
        self.phase = match left {
            0 => Phase::BodyCr,
            _ => Phase::Body(left),
        };
    }

    /// Counts a finished value, and closes the aggregates that it completes. Returns whether the top-level frame ended.
    #[inline(always)]
    fn end_value(&mut self) -> bool {
        while let Some(level) = self.levels.last_mut() {
            level.left -= 1;
            if level.left > 0 {
                return false;
            }
            let attribute = level.attribute;
            self.levels.pop();
            if attribute {
                return false;
            }
        }
        if self.levels.capacity() > RESP_DEPTH_MAX {
            // Release the memory of an unusually deep reply.
            self.levels = Vec::new();
        }
        self.has_attributes = false;
        true
    }
}

fn check_bulk(length: u64) -> Result<(), ReplyError> {
    if length > REPLY_BULK_BYTES_MAX {
        Err(ReplyError::BulkTooLong(length))
    } else {
        Ok(())
    }
}
