//! Reads strings, and recognizes those that are HyperLogLogs.
//!
//! The digest of a HyperLogLog's logical content covers only its registers. It ignores the cached count, because PFCOUNT writes that into
//! the key even on a read-only replica. It also ignores whether the form is dense or sparse, which `hll-sparse-max-bytes` decides on each
//! server.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | `HYLL` |
//! | 1 | 0: dense, with 6 bits for every register; 1: sparse, with runs of equal registers |
//! | 3 | zero |
//! | 8 | the cached count |
//! | … | registers |

use super::digests::ValueDigests;
use super::tag;
use crate::digest::{Digest, FieldHasher};
use crate::error::Fault;
use crate::lexer::Sink;

const MAGIC: &[u8; 4] = b"HYLL";
const HEAD_BYTES: usize = 16;
const REGISTERS: usize = 16_384;
/// The size of the dense form, with 6 bits for every register.
const DENSE_BYTES: usize = HEAD_BYTES + REGISTERS * 6 / 8;
/// The maximum size. A run takes at most two bytes, and covers at least one register.
const BYTES_MAX: usize = HEAD_BYTES + 2 * REGISTERS;

/// Hashes a string, and also buffers it while it may be a HyperLogLog.
pub(crate) struct StringValue {
    hasher: FieldHasher,
    held: Option<Vec<u8>>,
}

impl StringValue {
    pub(super) fn new() -> StringValue {
        StringValue {
            hasher: FieldHasher::new(tag::STRING),
            held: None,
        }
    }

    /// Returns the digests of the complete string.
    pub(super) fn finish(&self) -> ValueDigests {
        let written = self.hasher.finish();
        let registers = self.held.as_deref().and_then(registers);
        ValueDigests::new(written, registers.or(Some(written)))
    }
}

impl Sink for StringValue {
    fn begin(&mut self, bytes: u64) -> Result<(), Fault> {
        let may_be_hll = (HEAD_BYTES as u64..=BYTES_MAX as u64).contains(&bytes);
        self.held = may_be_hll.then(Vec::new);
        self.hasher.begin(bytes)
    }

    fn piece(&mut self, bytes: &[u8]) {
        self.hasher.piece(bytes);
        if let Some(held) = &mut self.held {
            let rest_of_magic = MAGIC.get(held.len()..).unwrap_or_default();
            if rest_of_magic.iter().zip(bytes).all(|(want, byte)| want == byte) {
                held.extend_from_slice(bytes);
            } else {
                self.held = None;
            }
        }
    }
}

/// Returns the digest of a HyperLogLog's registers. Returns `None` if the string is no HyperLogLog, or if a server would call it corrupted.
fn registers(bytes: &[u8]) -> Option<Digest> {
    let (head, rest) = bytes.split_at_checked(HEAD_BYTES)?;
    let all = match (head.starts_with(MAGIC), head[4]) {
        (true, 0) if bytes.len() == DENSE_BYTES => dense(rest),
        (true, 1) => runs(rest)?,
        _ => return None,
    };
    let mut hasher = FieldHasher::new(tag::HLL);
    hasher.raw(&head[5..8]);
    hasher.raw(&all);
    Some(hasher.finish())
}

/// Decodes the dense form, which packs four registers into three bytes, lowest bits first.
fn dense(bytes: &[u8]) -> Vec<u8> {
    let four = |&[a, b, c]: &[u8; 3]| [a & 63, (a >> 6 | b << 2) & 63, (b >> 4 | c << 4) & 63, c >> 2];
    bytes.as_chunks::<3>().0.iter().flat_map(four).collect()
}

/// Decodes the sparse form. `00nnnnnn` and `01nnnnnn nnnnnnnn` mean n + 1 zeros, and `1vvvvvnn` means n + 1 registers of value v + 1.
fn runs(mut bytes: &[u8]) -> Option<Vec<u8>> {
    let mut all = Vec::with_capacity(REGISTERS);
    while let Some(first) = bytes.split_off_first() {
        let (value, count) = match first >> 6 {
            0 => (0, usize::from(*first)),
            1 => {
                let second = bytes.split_off_first()?;
                (0, usize::from(first & 63) << 8 | usize::from(*second))
            }
            _ => ((first >> 2 & 31) + 1, usize::from(first & 3)),
        };
        if all.len() + count + 1 > REGISTERS {
            return None;
        }
        all.resize(all.len() + count + 1, value);
    }
    (all.len() == REGISTERS).then_some(all)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    /// Encodes the registers `all` in the dense form, with a cached count.
    fn encode_dense(all: &[u8], cached: u64) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &[0; 4], &cached.to_le_bytes()].concat();
        for four in all.as_chunks::<4>().0 {
            let bits = four.iter().rev().fold(0_u32, |bits, r| bits << 6 | u32::from(*r));
            bytes.extend_from_slice(&bits.to_le_bytes()[..3]);
        }
        bytes
    }

    /// Encodes the registers `all` in the sparse form, with runs no longer than `run_max`.
    fn encode_sparse(all: &[u8], cached: u64, run_max: usize) -> Vec<u8> {
        let mut bytes = [&MAGIC[..], &[1, 0, 0, 0], &cached.to_le_bytes()].concat();
        let mut rest = all;
        while let Some(&value) = rest.first() {
            let same = rest.iter().take_while(|r| **r == value).count().min(run_max);
            let n = match value {
                0 => same.min(16_384),
                _ => same.min(4),
            };
            match value {
                0 if n <= 64 => bytes.push((n - 1) as u8),
                0 => bytes.extend_from_slice(&[0x40 | ((n - 1) >> 8) as u8, (n - 1) as u8]),
                _ => bytes.push(0x80 | (value - 1) << 2 | (n - 1) as u8),
            }
            rest = &rest[n..];
        }
        bytes
    }

    fn meaning(bytes: &[u8], cut: usize) -> Digest {
        let mut text = StringValue::new();
        text.begin(bytes.len() as u64).unwrap();
        bytes.chunks(cut).for_each(|piece| text.piece(piece));
        text.finish().meaning.unwrap()
    }

    proptest! {
        #[test]
        fn only_the_registers_affect_the_meaning(
            some in proptest::collection::btree_map(0..REGISTERS, 1_u8..=32, 1..60),
            cached: u64, run_max in 1..300_usize, cut in 1..40_usize,
        ) {
            let mut all = vec![0; REGISTERS];
            for (at, value) in &some {
                all[*at] = *value;
            }
            let (dense, runs) = (encode_dense(&all, 0), encode_sparse(&all, cached, run_max));
            prop_assert_eq!(dense.len(), DENSE_BYTES);
            prop_assert_eq!(meaning(&dense, cut), meaning(&runs, cut + 7));
            all[*some.first_key_value().unwrap().0] ^= 63;
            prop_assert_ne!(meaning(&dense, 100), meaning(&encode_dense(&all, 0), 100));
        }
    }

    #[test]
    fn any_other_string_is_hashed_by_its_bytes() {
        let zeros = encode_sparse(&[0; REGISTERS], 0, REGISTERS);
        assert!(registers(&zeros).is_some());
        let one_less = encode_sparse(&[0; REGISTERS - 1], 0, REGISTERS);
        let one_more = encode_sparse(&[0; REGISTERS + 1], 0, REGISTERS);
        let unknown = [&b"HYLL\x02"[..], &zeros[5..]].concat();
        let other = b"HYLM 1234567890123";
        for bytes in [&one_less[..], &one_more, &unknown, &zeros[..16], other] {
            let mut text = StringValue::new();
            text.begin(bytes.len() as u64).unwrap();
            text.piece(bytes);
            let found = text.finish();
            assert_eq!(found, found.written.into(), "{}", bytes.escape_ascii());
        }
    }
}
