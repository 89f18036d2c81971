//! Keeps the names that earlier releases exported. New code must not use them.
//!
//! A module `in_x` holds the old names of the module `x`, which exports them again.
#![allow(missing_docs, deprecated, reason = "each alias points to the documented item")]

/// Returns an RDB without keys or functions.
#[deprecated(note = "use redoubt_rdb::empty_rdb")]
pub fn empty_rdb() -> &'static [u8] {
    redoubt_rdb::empty_rdb()
}

/// Continues the checksum `crc` over `bytes`. This is Redis' CRC-64 (Jones: polynomial 0xad93d23594c935a9, reflected, initial value and
/// final xor 0). It works bit by bit, so use it only for small inputs.
#[deprecated(note = "use Crc64Redis of the crate crc-fast")]
pub const fn crc64(mut crc: u64, bytes: &[u8]) -> u64 {
    /// The polynomial with its bits reversed.
    const POLY: u64 = 0xad93_d235_94c9_35a9_u64.reverse_bits();
    let mut i = 0;
    while i < bytes.len() {
        crc ^= bytes[i] as u64;
        let mut bit = 0;
        while bit < 8 {
            crc = if crc & 1 == 1 { (crc >> 1) ^ POLY } else { crc >> 1 };
            bit += 1;
        }
        i += 1;
    }
    crc
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_crc_is_the_one_that_redis_publishes() {
        // From the test at the end of Redis' crc64.c.
        assert_eq!(crc64(0, b"123456789"), 0xe9c6_d914_c4b8_d9ca);
        assert_eq!(crc64(crc64(0, b"1234"), b"56789"), 0xe9c6_d914_c4b8_d9ca);
    }
}
#[deprecated = "use `compatibility`"]
pub mod fitness {
    pub use crate::compatibility::ServerCapabilities as Fitness;
}

pub(crate) mod in_info {
    #[deprecated]
    pub use crate::info::{BarrierReply as FenceAnswer, classify_barrier_reply as fence_of};
}

pub(crate) mod in_stream {
    #[deprecated]
    pub use crate::stream::TransactionEnd as GroupEnd;
}
