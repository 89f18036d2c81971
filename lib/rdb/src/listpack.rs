//! Reads listpacks, the packed encoding of Redis 7.0 and later. Also defines the element type of all packed encodings.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | total length, little endian |
//! | 2 | number of elements, or 65,535 if there are that many or more |
//! | … | elements: each has an encoding, data, and a *backward length* |
//! | 1 | 0xff |
//!
//! The backward length is the size of the element's encoding and data. It is stored so that it can be read from right to left.
//!
//! This module cross-checks all redundant fields: the forward and backward lengths, and the count. A server that loads a listpack checks
//! only the total length and the last byte. This module reports a wrong total length or a wrong last byte as `Fault::Broken`. A server
//! accepts any other mismatch, so this module reports such a mismatch only as [`Fault::Inconsistent`].

use crate::digest::FieldHasher;
use crate::error::Fault;
use crate::number::score;

/// An element of a packed encoding.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Item<'a> {
    Bytes(&'a [u8]),
    Number(i64),
}

impl Item<'_> {
    /// Passes the element to `to` as a string. The decimal text of a number is the string that the server has encoded.
    pub(crate) fn with_bytes<T>(self, to: impl FnOnce(&[u8]) -> T) -> T {
        match self {
            Item::Bytes(bytes) => to(bytes),
            Item::Number(n) => to(itoa::Buffer::new().format(n).as_bytes()),
        }
    }

    /// Hashes the element as a string.
    pub(crate) fn write_to(self, hasher: &mut FieldHasher) {
        self.with_bytes(|bytes| hasher.str(bytes));
    }

    /// Returns the element as an integer, for fields that must be integers.
    pub(crate) fn number(self) -> Option<i64> {
        match self {
            Item::Number(n) => Some(n),
            Item::Bytes(bytes) => std::str::from_utf8(bytes).ok()?.parse().ok(),
        }
    }

    /// Returns the element as a sorted set's score.
    #[expect(clippy::cast_precision_loss, reason = "as servers do")]
    pub(crate) fn score(self) -> Option<f64> {
        match self {
            Item::Number(n) => Some(n as f64),
            Item::Bytes(bytes) => score(bytes),
        }
    }
}

/// An iterator over the elements of any packed encoding.
pub(crate) trait Items<'a>: Iterator<Item = Result<Item<'a>, Fault>> {}

impl<'a, I: Iterator<Item = Result<Item<'a>, Fault>>> Items<'a> for I {}

/// Takes `N` bytes off the front.
pub(crate) fn take<'a, const N: usize>(bytes: &mut &'a [u8]) -> Option<&'a [u8; N]> {
    let (front, rest) = bytes.split_first_chunk()?;
    *bytes = rest;
    Some(front)
}

/// Decodes a signed 24-bit integer in little endian.
pub(crate) fn int24([a, b, c]: [u8; 3]) -> i64 {
    i64::from(i32::from_le_bytes([0, a, b, c]) >> 8)
}

const TRUNCATED: Fault = Fault::Inconsistent("a listpack's element extends beyond the listpack");

/// An iterator over the elements of a listpack.
pub(crate) struct Listpack<'a> {
    rest: &'a [u8],
    /// The number of remaining elements, if the header gives a count.
    left: Option<u16>,
}

impl<'a> Listpack<'a> {
    /// Checks the header and the end of the listpack in `bytes`.
    pub(crate) fn open(bytes: &'a [u8]) -> Result<Self, Fault> {
        let mut rest = bytes;
        let head = take::<4>(&mut rest).zip(take::<2>(&mut rest));
        let (total, count) = head.ok_or(Fault::Broken("a listpack is too short"))?;
        if u32::from_le_bytes(*total) as usize != bytes.len() {
            return Err(Fault::Broken("a listpack's length does not match its header"));
        }
        if !rest.ends_with(&[0xff]) {
            return Err(Fault::Broken("a listpack has no end marker"));
        }
        let count = u16::from_le_bytes(*count);
        let left = (count < u16::MAX).then_some(count);
        Ok(Listpack { rest, left })
    }

    fn step(&mut self) -> Result<Option<Item<'a>>, Fault> {
        if let [0xff] = self.rest {
            // `take` clears the count, so a wrong count is reported only once. Every later call returns `Ok(None)`.
            return match self.left.take() {
                None | Some(0) => Ok(None),
                Some(_) => Err(Fault::Inconsistent(
                    "a listpack has fewer elements than its header says",
                )),
            };
        }
        if let Some(left) = &mut self.left {
            let too_many = Fault::Inconsistent("a listpack has more elements than its header says");
            *left = left.checked_sub(1).ok_or(too_many)?;
        }
        let begin = self.rest.len();
        let item = element(&mut self.rest)?;
        if !check_back_length(begin - self.rest.len(), &mut self.rest) {
            return Err(Fault::Inconsistent(
                "a listpack's element has a wrong backward length",
            ));
        }
        Ok(Some(item))
    }
}

/// Reads an element's encoding and data, but not its backward length.
fn element<'a>(rest: &mut &'a [u8]) -> Result<Item<'a>, Fault> {
    const UNKNOWN: Fault = Fault::Inconsistent("a listpack's element has an unknown encoding");
    let &[first] = take::<1>(rest).ok_or(TRUNCATED)?;
    let string = |rest: &mut &'a [u8], bytes: usize| rest.split_off(..bytes).map(Item::Bytes);
    let item = match first {
        0..0x80 => Some(Item::Number(i64::from(first))),
        0x80..0xc0 => string(rest, usize::from(first & 0x3f)),
        0xc0..0xe0 => take::<1>(rest).map(|[low]| {
            let bits = u16::from(first & 0x1f) << 8 | u16::from(*low);
            Item::Number(i64::from((bits << 3).cast_signed() >> 3))
        }),
        0xe0..0xf0 => {
            take(rest).and_then(|&[low]| string(rest, usize::from(first & 0x0f) << 8 | usize::from(low)))
        }
        0xf0 => take(rest).and_then(|bytes| string(rest, u32::from_le_bytes(*bytes) as usize)),
        0xf1 => take(rest).map(|n| Item::Number(i16::from_le_bytes(*n).into())),
        0xf2 => take(rest).map(|n| Item::Number(int24(*n))),
        0xf3 => take(rest).map(|n| Item::Number(i32::from_le_bytes(*n).into())),
        0xf4 => take(rest).map(|n| Item::Number(i64::from_le_bytes(*n))),
        _ => return Err(UNKNOWN),
    };
    item.ok_or(TRUNCATED)
}

/// Consumes an element's backward length, and returns whether it equals `bytes`.
fn check_back_length(bytes: usize, rest: &mut &[u8]) -> bool {
    let size = match bytes {
        0..=127 => 1,
        128..16_383 => 2,
        16_383..2_097_151 => 3,
        2_097_151..268_435_455 => 4,
        _ => 5,
    };
    let Some(found) = rest.split_off(..size) else {
        return false;
    };
    found.iter().enumerate().all(|(i, byte)| {
        let septet = (bytes as u64 >> (7 * (size - 1 - i)) & 0x7f) as u8;
        *byte == if i == 0 { septet } else { septet | 0x80 }
    })
}

impl<'a> Iterator for Listpack<'a> {
    type Item = Result<Item<'a>, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

/// Encodes a listpack as a server does, for tests.
#[cfg(any(test, fuzzing))]
pub(crate) fn write(items: &[Item<'_>]) -> Vec<u8> {
    let mut body = Vec::new();
    for item in items {
        let begin = body.len();
        match *item {
            Item::Bytes(bytes) => {
                match bytes.len() {
                    n @ 0..64 => body.push(0x80 | n as u8),
                    n @ 64..4096 => body.extend_from_slice(&[0xe0 | (n >> 8) as u8, n as u8]),
                    n => {
                        body.push(0xf0);
                        body.extend_from_slice(&(n as u32).to_le_bytes());
                    }
                }
                body.extend_from_slice(bytes);
            }
            Item::Number(n) => match n {
                0..128 => body.push(n as u8),
                -4096..4096 => body.extend_from_slice(&[0xc0 | ((n >> 8) as u8 & 0x1f), n as u8]),
                -0x8000..0x8000 => body.extend([0xf1].into_iter().chain(n.to_le_bytes()).take(3)),
                -0x80_0000..0x80_0000 => body.extend([0xf2].into_iter().chain(n.to_le_bytes()).take(4)),
                -0x8000_0000..0x8000_0000 => body.extend([0xf3].into_iter().chain(n.to_le_bytes()).take(5)),
                n => body.extend([0xf4].into_iter().chain(n.to_le_bytes())),
            },
        }
        let bytes = body.len() - begin;
        let size = 1 + [127, 16_382, 2_097_150, 268_435_454].partition_point(|max| bytes > *max);
        for i in (0..size).rev() {
            let septet = (bytes >> (7 * i) & 0x7f) as u8;
            body.push(if i + 1 == size { septet } else { septet | 0x80 });
        }
    }
    let mut out = ((body.len() + 7) as u32).to_le_bytes().to_vec();
    out.extend_from_slice(&u16::try_from(items.len()).unwrap_or(u16::MAX).to_le_bytes());
    out.extend_from_slice(&body);
    out.push(0xff);
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(bytes: &[u8]) -> Result<Vec<Item<'_>>, Fault> {
        Listpack::open(bytes)?.collect()
    }

    fn number() -> impl Strategy<Value = i64> {
        (any::<i64>(), 0u32..64).prop_map(|(n, shift)| n >> shift)
    }

    #[test]
    fn a_listpack_of_a_server_is_read() {
        // DUMP of RPUSH l a 1 4095 -4096 100000 on Redis 7.4.
        let bytes = b"\x1a\0\0\0\x05\0\x81a\x02\x01\x01\xcf\xff\x02\xd0\0\x02\xf2\xa0\x86\x01\x04\xff";
        let mut bytes = bytes.to_vec();
        bytes[0] = bytes.len() as u8;
        let mut want = vec![Item::Bytes(b"a")];
        want.extend([1, 4095, -4096, 100_000].map(Item::Number));
        assert_eq!(read(&bytes).unwrap(), want);
        assert_eq!(write(&want), bytes);
    }

    #[test]
    fn redundant_fields_must_agree() {
        let good = write(&[Item::Bytes(b"abc"), Item::Number(1)]);
        assert!(read(&good).is_ok());
        let places = [0, 4, 6, 10, good.len() - 1].into_iter();
        for (at, what) in places.zip(["length", "count", "element", "backwards", "end"]) {
            for change in [1, 0xff] {
                let mut bad = good.clone();
                bad[at] ^= change;
                assert!(read(&bad).is_err(), "{what}");
            }
        }
    }

    #[test]
    fn backward_lengths_are_read_at_their_size_limits() {
        for bytes in [
            125, 126, 127, 128, 16_379, 16_380, 16_381, 16_382, 16_383, 2_097_145, 2_097_146, 2_097_147,
        ] {
            let long = vec![b'x'; bytes];
            assert_eq!(read(&write(&[Item::Bytes(&long)])).unwrap(), [Item::Bytes(&long)]);
        }
    }

    #[test]
    fn more_elements_than_the_header_can_count_are_read() {
        let items = vec![Item::Number(5); 70_000];
        assert_eq!(read(&write(&items)).unwrap().len(), 70_000);
    }

    proptest! {
        #[test]
        fn elements_survive_a_round_trip(strings: Vec<Vec<u8>>, numbers in proptest::collection::vec(number(), 0..40)) {
            let items: Vec<_> = strings.iter().map(|s| Item::Bytes(s)).chain(numbers.into_iter().map(Item::Number)).collect();
            let bytes = write(&items);
            prop_assert_eq!(read(&bytes).unwrap(), items);
        }

        #[test]
        fn reading_any_bytes_terminates(mut bytes: Vec<u8>, has_true_length: bool) {
            if has_true_length && bytes.len() >= 4 {
                let total = (bytes.len() as u32).to_le_bytes();
                bytes[..4].copy_from_slice(&total);
            }
            let _ = read(&bytes);
        }
    }
}
