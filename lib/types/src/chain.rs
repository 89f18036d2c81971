//! Computes the chain: a running checksum of the stream's bytes up to an offset.

use crc_fast::{CrcAlgorithm, Digest};
use std::fmt;

/// CRC-64/NVME of every byte of the stream from offset 0 up to some offset.
///
/// The chain does not depend on how the bytes were divided into entries, and it continues across replids and epochs. Two parties with equal
/// offsets and chains therefore hold the same history, unless the checksums collide by chance (probability 2^-64). The chain does not
/// protect against an attacker.
///
/// Parameters: polynomial 0xad93d23594c93659, reflected, initial value and final xor all ones (NVM Express base specification, 64-bit
/// guard).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub struct Chain(u64);

impl Chain {
    /// The chain of no bytes, at [`crate::Offset::ZERO`].
    pub const EMPTY: Chain = Chain(0);

    /// Returns the first chain of a journal that began with the data of a running server. This chain is the value at the offset of the
    /// journal's first base. The stream before that base is unknown, so the chain is computed from `checksum`, the checksum of the base's
    /// RDB file. Journals that began with different data therefore get different chains.
    #[must_use]
    pub fn behind_adopted(checksum: u64) -> Self {
        Chain::EMPTY.extend(&checksum.to_le_bytes())
    }

    /// Wraps a chain that was read from disk or wire.
    pub const fn from_u64(sum: u64) -> Self {
        Chain(sum)
    }

    /// Returns the chain in its disk and wire form.
    pub const fn get(self) -> u64 {
        self.0
    }

    /// Returns this chain extended by `bytes`.
    #[must_use]
    pub fn extend(self, bytes: &[u8]) -> Self {
        // A finished CRC is the CRC register with all bits inverted. Invert it again to continue the computation.
        let mut digest = Digest::new_with_init_state(CrcAlgorithm::Crc64Nvme, !self.0);
        digest.update(bytes);
        Chain(digest.finalize())
    }
}

impl fmt::Display for Chain {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

/// Returns the CRC-32 (IEEE) of one entry's payload. The writer computes it, and every stage up to replay checks it.
pub fn payload_crc(payload: &[u8]) -> u32 {
    crc32fast::hash(payload)
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    #[test]
    fn matches_the_published_check_value() {
        assert_eq!(Chain::EMPTY.extend(b"123456789").get(), 0xae8b_1486_0a79_9888);
        assert_eq!(Chain::EMPTY.extend(b""), Chain::EMPTY);
    }

    proptest! {
        #[test]
        fn does_not_depend_on_the_cuts(a in prop::collection::vec(any::<u8>(), 0..600), cut in 0usize..600) {
            let cut = cut.min(a.len());
            let whole = Chain::EMPTY.extend(&a);
            prop_assert_eq!(Chain::EMPTY.extend(&a[..cut]).extend(&a[cut..]), whole);
        }

        #[test]
        fn a_flipped_bit_changes_the_chain(mut a in prop::collection::vec(any::<u8>(), 1..600), at in any::<prop::sample::Index>(), bit in 0u8..8) {
            let before = Chain::EMPTY.extend(&a);
            let i = at.index(a.len());
            a[i] ^= 1 << bit;
            prop_assert_ne!(Chain::EMPTY.extend(&a), before);
        }
    }
}
