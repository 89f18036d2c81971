//! Decompresses LZF as a stream. Servers use it for strings of more than 20 bytes (`rdbcompression yes`).
//!
//! A control byte N below 32 is followed by N + 1 literal bytes. Any other control byte starts a copy of earlier output, from up to 8 KiB
//! back. The copy's length is the control byte's top three bits plus 2. If those bits are 7, the next byte is added to the length too. The
//! copy's distance minus 1 is a 13-bit number. Its high five bits are the control byte's low five bits, and its low eight bits are the byte
//! that follows the length.
//!
//! The decoder buffers only that window of 8 KiB and one portion of output.

use super::Sink;
use crate::error::Fault;

/// The maximum distance of a copy.
const WINDOW_BYTES: usize = 1 << 13;
/// Output is passed to the sink once it exceeds this size.
const PORTION_BYTES: usize = 8 * WINDOW_BYTES;

enum LzfState {
    Control,
    Literals(usize),
    ExtraLength(usize),
    Distance { bytes: usize, high: usize },
}

/// The state of one string's decompression.
pub(crate) struct Lzf {
    packed_left: u64,
    plain_left: u64,
    state: LzfState,
    /// Recent output. The sink has received the bytes before `delivered`, which stay here as the window for copies.
    plain: Vec<u8>,
    delivered: usize,
}

impl Lzf {
    /// Starts a string of `packed` compressed bytes that expands to `plain` bytes.
    pub(crate) fn new(packed: u64, plain: u64) -> Lzf {
        Lzf {
            packed_left: packed,
            plain_left: plain,
            state: LzfState::Control,
            plain: Vec::new(),
            delivered: 0,
        }
    }

    /// Returns the number of compressed bytes that are still expected.
    pub(crate) fn packed_left(&self) -> u64 {
        self.packed_left
    }

    /// Decompresses the next bytes, at most [`packed_left`](Self::packed_left).
    pub(crate) fn unpack(&mut self, mut packed: &[u8], sink: &mut impl Sink) -> Result<(), Fault> {
        self.packed_left -= packed.len() as u64;
        while let Some((&byte, mut rest)) = packed.split_first() {
            self.state = match self.state {
                LzfState::Control if byte < 32 => LzfState::Literals(usize::from(byte) + 1),
                LzfState::Control => match (usize::from(byte >> 5) + 2, usize::from(byte & 31) << 8) {
                    (9, high) => LzfState::ExtraLength(high),
                    (bytes, high) => LzfState::Distance { bytes, high },
                },
                LzfState::ExtraLength(high) => LzfState::Distance {
                    bytes: usize::from(byte) + 9,
                    high,
                },
                LzfState::Distance { bytes, high } => {
                    self.copy(bytes, (high | usize::from(byte)) + 1)?;
                    LzfState::Control
                }
                LzfState::Literals(left) => {
                    let piece = &packed[..left.min(packed.len())];
                    self.count_output(piece.len())?;
                    self.plain.extend_from_slice(piece);
                    rest = &packed[piece.len()..];
                    match left - piece.len() {
                        0 => LzfState::Control,
                        left => LzfState::Literals(left),
                    }
                }
            };
            packed = rest;
            self.flush_to_sink(PORTION_BYTES, sink);
        }
        self.flush_to_sink(0, sink);
        Ok(())
    }

    /// Checks that the string ends here.
    pub(crate) fn end(&self) -> Result<(), Fault> {
        if self.plain_left > 0 || !matches!(self.state, LzfState::Control) {
            return Err(Fault::Broken(
                "a compressed string is shorter than its header says",
            ));
        }
        Ok(())
    }

    fn count_output(&mut self, bytes: usize) -> Result<(), Fault> {
        let left = self.plain_left.checked_sub(bytes as u64);
        self.plain_left = left.ok_or(Fault::Broken(
            "a compressed string is longer than its header says",
        ))?;
        Ok(())
    }

    fn copy(&mut self, bytes: usize, distance: usize) -> Result<(), Fault> {
        self.count_output(bytes)?;
        let begin = self.plain.len().checked_sub(distance);
        let begin = begin.ok_or(Fault::Broken(
            "a compressed string refers to data before its start",
        ))?;
        // A copy may be longer than its distance, and then it repeats its own output. For example, after `ab`, a copy of 6 bytes from
        // distance 2 appends `ababab`.
        let mut left = bytes;
        while left > 0 {
            let portion = left.min(self.plain.len() - begin);
            self.plain.extend_from_within(begin..begin + portion);
            left -= portion;
        }
        Ok(())
    }

    /// Passes the pending output to `sink` if it exceeds `bytes`, and discards output that has left the window.
    fn flush_to_sink(&mut self, bytes: usize, sink: &mut impl Sink) {
        if self.plain.len() - self.delivered > bytes {
            sink.piece(&self.plain[self.delivered..]);
            if self.plain.len() > PORTION_BYTES {
                self.plain.drain(..self.plain.len() - WINDOW_BYTES);
            }
            self.delivered = self.plain.len();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn unpack(packed: &[u8], plain: u64, cut: usize) -> Result<Vec<u8>, Fault> {
        let (mut lzf, mut out) = (Lzf::new(packed.len() as u64, plain), Vec::new());
        for piece in packed.chunks(cut.max(1)) {
            lzf.unpack(piece, &mut out)?;
        }
        lzf.end().map(|()| out)
    }

    /// A simple reference decoder.
    fn reference_output(packed: &[u8]) -> Option<Vec<u8>> {
        let (mut at, mut out) = (0, Vec::new());
        while at < packed.len() {
            let control = usize::from(packed[at]);
            at += 1;
            if control < 32 {
                out.extend_from_slice(packed.get(at..at + control + 1)?);
                at += control + 1;
                continue;
            }
            let mut bytes = (control >> 5) + 2;
            if bytes == 9 {
                bytes += usize::from(*packed.get(at)?);
                at += 1;
            }
            let distance = ((control & 31) << 8 | usize::from(*packed.get(at)?)) + 1;
            at += 1;
            for _ in 0..bytes {
                out.push(*out.get(out.len().checked_sub(distance)?)?);
            }
        }
        Some(out)
    }

    #[test]
    fn literals_and_overlapping_copies_are_unpacked() {
        assert_eq!(unpack(b"\x01ab\x80\x01\x00c", 9, 1).unwrap(), b"ababababc");
        assert_eq!(unpack(b"\x00x\xe0\x0a\x00", 20, 2).unwrap(), b"x".repeat(20));
        assert!(unpack(b"\x00x\xe0\x0a\x01", 20, 5).is_err(), "before the begin");
        assert!(unpack(b"\x00x", 2, 5).is_err(), "too short");
        assert!(unpack(b"\x01xy", 1, 5).is_err(), "too long");
        assert!(unpack(b"\x05xy", 2, 5).is_err(), "cut");
    }

    #[test]
    fn a_long_string_is_unpacked_in_bounded_memory() {
        let mut packed = b"\x1f0123456789abcdefghijklmnopqrstuv".to_vec();
        for i in 0..10_000u32 {
            packed.extend_from_slice(&[0xe0 | (i % 2) as u8, 0xff, 0x1f]);
        }
        // A copy can't reach before the start, so the first copies use short distances.
        for i in 0..4 {
            packed[33 + 3 * i] = 0xe0;
        }
        let plain = reference_output(&packed).unwrap();
        let (mut lzf, mut out) = (Lzf::new(packed.len() as u64, plain.len() as u64), Vec::new());
        lzf.unpack(&packed, &mut out).unwrap();
        let capacity = lzf.plain.capacity();
        assert!(capacity < 3 * PORTION_BYTES, "{capacity}");
        assert!(out == plain && plain.len() > 2_000_000);
    }

    proptest! {
        #[test]
        fn any_bytes_unpack_as_with_the_reference_decoder(packed in proptest::collection::vec(prop_oneof![0u8..4, any::<u8>()], 0..200), cut in 1usize..20) {
            let reference_output = reference_output(&packed);
            let plain = reference_output.as_ref().map_or(u64::MAX, |p| p.len() as u64);
            prop_assert_eq!(unpack(&packed, plain, cut).ok(), reference_output);
        }
    }
}
