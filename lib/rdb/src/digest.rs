//! Computes the digest, a 128-bit hash of a dataset's logical content.
//!
//! It is SipHash-2-4 with 128 bits of output and a fixed key. Every number is hashed in little endian, and every string is preceded by its
//! length, so the result depends on neither platform nor release. The hashes of unordered parts are added modulo 2^128. The digest detects
//! accidents and faults, but does not resist an attacker who chooses data that collides.

use siphasher::sip128::{Hasher128, SipHasher24};
use std::fmt;
use std::hash::Hasher;

/// The version of the digest algorithm. It must change whenever a code change gives some dataset a different digest. Digests of different
/// versions can't be compared.
pub const DIGEST_VERSION: u32 = 1;

const KEY: &[u8; 16] = b"redoubt-rdb-0001";

/// A 128-bit hash of the logical content of a dataset or a key.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Digest(u128);

impl Digest {
    /// The digest of an empty dataset.
    pub const EMPTY: Digest = Digest(0);

    /// Stands for the digest of a file that could not be parsed.
    pub const UNKNOWN: Digest = Digest(u128::MAX);

    /// Decodes a digest from its disk or wire form.
    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Digest(u128::from_be_bytes(bytes))
    }

    /// Encodes the digest for disk or wire.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.0.to_be_bytes()
    }

    /// Returns the digest as a base's manifest records it.
    pub const fn to_u128(self) -> u128 {
        self.0
    }

    /// Combines two digests. The order does not matter.
    #[must_use]
    pub const fn and(self, other: Digest) -> Digest {
        Digest(self.0.wrapping_add(other.0))
    }
}

impl fmt::Display for Digest {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

/// Hashes a sequence of fields.
#[derive(Clone)]
pub(crate) struct FieldHasher(SipHasher24);

impl FieldHasher {
    /// Starts a hash. `tag` identifies the kind of item that is hashed.
    pub(crate) fn new(tag: u8) -> FieldHasher {
        let mut hasher = SipHasher24::new_with_key(KEY);
        hasher.write(&[tag]);
        FieldHasher(hasher)
    }

    /// Hashes bytes of a string whose length was already hashed.
    pub(crate) fn raw(&mut self, bytes: &[u8]) {
        self.0.write(bytes);
    }

    pub(crate) fn byte(&mut self, byte: u8) {
        self.0.write(&[byte]);
    }

    pub(crate) fn number(&mut self, n: u64) {
        self.0.write(&n.to_le_bytes());
    }

    /// Hashes a string's length and bytes.
    pub(crate) fn str(&mut self, bytes: &[u8]) {
        self.number(bytes.len() as u64);
        self.raw(bytes);
    }

    /// Hashes an optional time in milliseconds.
    pub(crate) fn time(&mut self, time_ms: Option<i64>) {
        self.byte(u8::from(time_ms.is_some()));
        self.number(time_ms.unwrap_or(0).cast_unsigned());
    }

    pub(crate) fn digest(&mut self, digest: Digest) {
        self.0.write(&digest.0.to_le_bytes());
    }

    pub(crate) fn finish(&self) -> Digest {
        Digest(self.0.finish128().as_u128())
    }
}

/// The sum of the digests of unordered parts, and the number of those parts.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct UnorderedSum {
    pub(crate) sum: Digest,
    pub(crate) count: u64,
}

impl UnorderedSum {
    /// Adds a part.
    pub(crate) fn add(&mut self, part: Digest) {
        self.sum = self.sum.and(part);
        self.count += 1;
    }

    /// Writes the count and the sum into `hasher`, which hashes the value that consists of these parts.
    pub(crate) fn write_to(&self, hasher: &mut FieldHasher) {
        hasher.number(self.count);
        hasher.digest(self.sum);
    }
}
