//! Reads the format's primitives: fixed-size fields, lengths and strings. The input may be split at any byte.
//!
//! A call that needs more input returns [`Fault::Incomplete`]. It has then consumed all its input, and the next call continues as if there
//! were no split. A string is buffered, up to [`HELD_BYTES_MAX`], only if the caller needs it in one piece. That applies to key names,
//! packed encodings and aux fields. Other strings are passed on in pieces. The lexer never takes the size of an allocation from a length
//! that the file declares.

mod lzf;

use crate::digest::FieldHasher;
use crate::error::Fault;
use lzf::Lzf;

/// The maximum size of a string that is buffered whole. Servers limit a listpack to 1 GiB, and a key to 512 MB by default.
const HELD_BYTES_MAX: u64 = 1 << 30;
/// The buffer capacity that is kept for the next string or value.
pub(crate) const KEPT_BYTES_MAX: usize = 1 << 20;

/// The result of a parsing step. It is [`Fault::Incomplete`] while the step needs more input.
pub(crate) type Parsed<T> = Result<T, Fault>;

/// Checks that `bytes` bytes may be buffered whole.
pub(crate) fn check_held_bytes(bytes: u64) -> Result<(), Fault> {
    let bytes_max = HELD_BYTES_MAX;
    if bytes > bytes_max {
        return Err(Fault::TooLarge { bytes, bytes_max });
    }
    Ok(())
}

/// The available input, and the position in it.
pub(crate) struct Input<'a> {
    bytes: &'a [u8],
    at: usize,
}

impl<'a> Input<'a> {
    pub(crate) fn new(bytes: &'a [u8]) -> Self {
        Input { bytes, at: 0 }
    }

    /// Returns the number of consumed bytes.
    pub(crate) fn consumed(&self) -> usize {
        self.at
    }

    /// Returns the unconsumed bytes.
    pub(crate) fn rest(&self) -> &'a [u8] {
        &self.bytes[self.at..]
    }

    /// Takes up to `n` bytes.
    pub(crate) fn take_up_to(&mut self, n: u64) -> &'a [u8] {
        let rest = self.rest();
        let n = usize::try_from(n).map_or(rest.len(), |n| n.min(rest.len()));
        self.at += n;
        &rest[..n]
    }
}

/// Receives a string in pieces.
pub(crate) trait Sink {
    /// Receives the string's length, before its bytes.
    fn begin(&mut self, bytes: u64) -> Result<(), Fault>;
    /// Receives the next bytes.
    fn piece(&mut self, bytes: &[u8]);
}

impl Sink for FieldHasher {
    fn begin(&mut self, bytes: u64) -> Result<(), Fault> {
        self.number(bytes);
        Ok(())
    }

    fn piece(&mut self, bytes: &[u8]) {
        self.raw(bytes);
    }
}

/// A function receives each piece of the string.
impl<F: FnMut(&[u8])> Sink for F {
    fn begin(&mut self, _: u64) -> Result<(), Fault> {
        Ok(())
    }

    fn piece(&mut self, bytes: &[u8]) {
        self(bytes);
    }
}

impl Sink for Vec<u8> {
    fn begin(&mut self, bytes: u64) -> Result<(), Fault> {
        check_held_bytes(bytes)?;
        self.clear();
        self.shrink_to(KEPT_BYTES_MAX);
        Ok(())
    }

    fn piece(&mut self, bytes: &[u8]) {
        self.extend_from_slice(bytes);
    }
}

/// A length, or the special encoding of a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Length {
    Plain(u64),
    Encoded(u8),
}

/// The reader's position within a string.
#[derive(Default)]
enum StringState {
    #[default]
    Head,
    Number(usize),
    PackedLength,
    PlainLength(u64),
    Packed(Box<Lzf>),
    Raw(u64),
}

/// Reads primitives. The caller must finish one primitive before it starts the next.
#[derive(Default)]
pub(crate) struct Lexer {
    field_buffer: [u8; 16],
    filled: usize,
    string_state: StringState,
    held: Vec<u8>,
}

impl Lexer {
    /// Reads `n` bytes, at most 16, into the front of an array. The rest of the array is meaningless.
    fn gather(&mut self, n: usize, input: &mut Input<'_>) -> Parsed<[u8; 16]> {
        let piece = input.take_up_to((n - self.filled) as u64);
        self.field_buffer[self.filled..self.filled + piece.len()].copy_from_slice(piece);
        self.filled += piece.len();
        if self.filled < n {
            return Err(Fault::Incomplete);
        }
        self.filled = 0;
        Ok(self.field_buffer)
    }

    /// Reads `N` bytes, at most 16.
    pub(crate) fn fixed<const N: usize>(&mut self, input: &mut Input<'_>) -> Parsed<[u8; N]> {
        let all = self.gather(N, input)?;
        Ok(std::array::from_fn(|i| all[i]))
    }

    pub(crate) fn byte(&mut self, input: &mut Input<'_>) -> Parsed<u8> {
        self.fixed::<1>(input).map(|[byte]| byte)
    }

    /// Reads a time in milliseconds.
    pub(crate) fn millis(&mut self, input: &mut Input<'_>) -> Parsed<i64> {
        self.fixed(input).map(i64::from_le_bytes)
    }

    fn length_or_encoding(&mut self, input: &mut Input<'_>) -> Parsed<Length> {
        let first = match (self.filled, input.rest().first()) {
            (0, None) => return Err(Fault::Incomplete),
            (0, Some(first)) => *first,
            _ => self.field_buffer[0],
        };
        let size = match (first >> 6, first) {
            (0 | 3, _) => 1,
            (1, _) => 2,
            (_, 0x80) => 5,
            (_, 0x81) => 9,
            _ => return Err(Fault::Broken("a length field has an unknown encoding")),
        };
        let all = self.gather(size, input)?;
        let n = match size {
            1 if first >> 6 == 3 => return Ok(Length::Encoded(first & 0x3f)),
            1 => u64::from(first),
            2 => u64::from(first & 0x3f) << 8 | u64::from(all[1]),
            5 => u64::from(u32::from_be_bytes([all[1], all[2], all[3], all[4]])),
            _ => u64::from_be_bytes([all[1], all[2], all[3], all[4], all[5], all[6], all[7], all[8]]),
        };
        Ok(Length::Plain(n))
    }

    /// Reads a length or a count.
    pub(crate) fn length(&mut self, input: &mut Input<'_>) -> Parsed<u64> {
        match self.length_or_encoding(input)? {
            Length::Plain(n) => Ok(n),
            Length::Encoded(_) => Err(Fault::Broken(
                "a length field holds a string encoding instead of a length",
            )),
        }
    }

    /// Passes a string to `sink` in pieces. Succeeds when the string has ended.
    pub(crate) fn string(&mut self, input: &mut Input<'_>, sink: &mut impl Sink) -> Parsed<()> {
        loop {
            match &mut self.string_state {
                StringState::Head => {
                    self.string_state = match self.length_or_encoding(input)? {
                        Length::Plain(bytes) => {
                            sink.begin(bytes)?;
                            StringState::Raw(bytes)
                        }
                        Length::Encoded(size @ 0..=2) => StringState::Number(1 << size),
                        Length::Encoded(3) => StringState::PackedLength,
                        Length::Encoded(_) => return Err(Fault::Broken("a string has an unknown encoding")),
                    };
                }
                StringState::Raw(left) => {
                    let piece = input.take_up_to(*left);
                    sink.piece(piece);
                    *left -= piece.len() as u64;
                    if *left > 0 {
                        return Err(Fault::Incomplete);
                    }
                    break;
                }
                StringState::Number(size) => {
                    let size = *size;
                    let all = self.gather(size, input)?;
                    let n = match size {
                        1 => i64::from(i8::from_le_bytes([all[0]])),
                        2 => i64::from(i16::from_le_bytes([all[0], all[1]])),
                        _ => i64::from(i32::from_le_bytes([all[0], all[1], all[2], all[3]])),
                    };
                    let mut digits = itoa::Buffer::new();
                    let text = digits.format(n);
                    sink.begin(text.len() as u64)?;
                    sink.piece(text.as_bytes());
                    break;
                }
                StringState::PackedLength => {
                    self.string_state = StringState::PlainLength(self.length(input)?)
                }
                StringState::PlainLength(packed) => {
                    let packed = *packed;
                    let plain = self.length(input)?;
                    sink.begin(plain)?;
                    self.string_state = StringState::Packed(Box::new(Lzf::new(packed, plain)));
                }
                StringState::Packed(lzf) => {
                    let piece = input.take_up_to(lzf.packed_left());
                    lzf.unpack(piece, sink)?;
                    if lzf.packed_left() > 0 {
                        return Err(Fault::Incomplete);
                    }
                    lzf.end()?;
                    break;
                }
            }
        }
        self.string_state = StringState::Head;
        Ok(())
    }

    /// Returns a whole string, once all of it has arrived.
    pub(crate) fn whole_string<'s, 'a: 's>(&'s mut self, input: &mut Input<'a>) -> Parsed<&'s [u8]> {
        if let Some(bytes) = self.borrow_short_string(input) {
            return Ok(bytes);
        }
        let mut held = std::mem::take(&mut self.held);
        let ended = self.string(input, &mut held);
        self.held = held;
        ended?;
        Ok(&self.held)
    }

    /// The fast path for the usual case: a short, plain string that is wholly in the input.
    fn borrow_short_string<'a>(&self, input: &mut Input<'a>) -> Option<&'a [u8]> {
        if self.filled > 0 || !matches!(self.string_state, StringState::Head) {
            return None;
        }
        let (skip, bytes) = match *input.rest() {
            [first, ..] if first < 0x40 => (1, usize::from(first)),
            [first, second, ..] if first < 0x80 => (2, usize::from(first & 0x3f) << 8 | usize::from(second)),
            _ => return None,
        };
        let found = input.rest().get(skip..skip + bytes)?;
        input.at += skip + bytes;
        Some(found)
    }
}
