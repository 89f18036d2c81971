//! Defines the targets of `cargo fuzz` (`tests/fuzz/`). They pass arbitrary bytes to every parser of network input.
//!
//! Each target splits its bytes into pieces. The first bytes of the fuzz input set the sizes of the pieces. The parser must return the same
//! result for the pieces as for the unsplit bytes. A simple reference parser must return that result too. A bug in the tested code makes
//! the target panic or hang.

mod psync;
mod reply;
pub(crate) mod request;
mod stream;
#[path = "../../../tests/fuzz/target.rs"]
pub mod target;

use std::fmt::Debug;
use target::Target;

/// All fuzz targets of this crate.
pub const TARGETS: [Target; 4] = [
    Target {
        name: "request",
        run: request::run,
        seeds: request::seeds,
    },
    Target {
        name: "reply",
        run: reply::run,
        seeds: reply::seeds,
    },
    Target {
        name: "stream",
        run: stream::run,
        seeds: stream::seeds,
    },
    Target {
        name: "psync",
        run: psync::run,
        seeds: psync::seeds,
    },
];

/// Runs the target `name`.
///
/// # Panics
/// When no target has that name, or the target finds a bug.
pub fn run(name: &str, bytes: &[u8]) {
    target::run(&TARGETS, name, bytes);
}

/// The number of leading input bytes that specify how the rest is split.
pub(crate) const SPLIT_HEADER_BYTES: usize = 4;
/// In a fuzz input, this byte starts a three-byte code that expands to a run of equal bytes. The second byte of the code is a count, and
/// the third byte is the value to repeat.
const RUN_ESCAPE: u8 = 0xf5;
/// The count after [`RUN_ESCAPE`] is multiplied by this number. For example, a count of 3 gives a run of 1,500 bytes. A high count gives
/// more than 64 KB, which exceeds the parsers' limits.
const RUN_UNIT_BYTES: usize = 500;
/// The maximum size of an expanded input: a few times the buffer limit for a command.
const BYTES_MAX: usize = 300_000;

/// A fuzz input: bytes, and how they are split.
pub struct SplitInput {
    /// The expanded bytes.
    pub bytes: Vec<u8>,
    lengths: [usize; SPLIT_HEADER_BYTES],
}

impl SplitInput {
    /// Decodes an input. A small input can expand to a large one, because the fuzzer is faster with small inputs.
    pub fn decode(input: &[u8]) -> Option<Self> {
        let (split_bytes, mut rest) = input.split_first_chunk::<SPLIT_HEADER_BYTES>()?;
        let mut bytes = Vec::new();
        while let [first, tail @ ..] = rest
            && bytes.len() < BYTES_MAX
        {
            rest = match tail {
                [count, byte, remainder @ ..] if *first == RUN_ESCAPE => {
                    bytes.resize(bytes.len() + usize::from(*count) * RUN_UNIT_BYTES, *byte);
                    remainder
                }
                _ => {
                    bytes.push(*first);
                    tail
                }
            };
        }
        let mut lengths = split_bytes.map(|n| usize::from(n) + 1);
        // The four piece lengths are used in turn. Make the last one grow with the input, because a large input in only one-byte pieces
        // would be slow to parse, and would find nothing new.
        lengths[SPLIT_HEADER_BYTES - 1] *= 1 + bytes.len() / 500;
        Some(SplitInput { bytes, lengths })
    }

    /// Returns the bytes in pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let mut rest = self.bytes.as_slice();
        let mut lengths = self.lengths.iter().cycle();
        std::iter::from_fn(move || {
            let n = (*lengths.next()?).min(rest.len());
            let (piece, remainder) = rest.split_at(n);
            rest = remainder;
            (n > 0).then_some(piece)
        })
    }
}

/// Asserts that `parse` returns the same for the pieces as for the unsplit bytes. Returns that result.
fn parse_both_ways<'a, T: PartialEq + Debug>(split: &'a SplitInput, parse: impl Fn(Vec<&'a [u8]>) -> T) -> T {
    let whole = parse(vec![split.bytes.as_slice()]);
    assert_eq!(parse(split.pieces().collect()), whole, "the cutting is seen");
    whole
}

/// Returns a fuzz input that holds `bytes` and splits them into pieces of different sizes.
fn seed(bytes: impl AsRef<[u8]>) -> Vec<u8> {
    [&[0, 6, 2, 40], bytes.as_ref()].concat()
}

/// Parses a header's number as strictly as servers do: digits without a leading zero. Returns `None` for any other text.
fn plain_number(text: &[u8]) -> Option<u64> {
    let plain = text.iter().all(u8::is_ascii_digit) && (text.len() < 2 || text[0] != b'0');
    if !plain || text.len() > 10 {
        return None;
    }
    std::str::from_utf8(text).ok()?.parse().ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_target_accepts_its_seed_corpus() {
        target::take_seeds(&TARGETS);
    }

    #[test]
    fn request_survives_mutated_inputs() {
        target::mutate_corpus(&TARGETS, "request", 5_000);
    }

    #[test]
    fn reply_survives_mutated_inputs() {
        target::mutate_corpus(&TARGETS, "reply", 5_000);
    }

    #[test]
    fn stream_survives_mutated_inputs() {
        target::mutate_corpus(&TARGETS, "stream", 5_000);
    }

    #[test]
    fn psync_survives_mutated_inputs() {
        target::mutate_corpus(&TARGETS, "psync", 5_000);
    }

    #[test]
    fn the_pieces_add_up_to_the_expanded_bytes() {
        let split = SplitInput::decode(&[0, 6, 2, 40, b'a', RUN_ESCAPE, 3, b'b', b'c', RUN_ESCAPE]).unwrap();
        assert_eq!(split.bytes.len(), 1 + 3 * RUN_UNIT_BYTES + 2);
        assert_eq!(split.pieces().collect::<Vec<_>>().concat(), split.bytes);
        assert!(split.pieces().count() > 4);
    }
}
