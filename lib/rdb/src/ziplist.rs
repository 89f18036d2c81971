//! Reads ziplists, the packed encoding before Redis 7.0. Only old files contain them.
//!
//! | bytes | field |
//! |---|---|
//! | 4 | total length, little endian |
//! | 4 | position of the last element |
//! | 2 | number of elements, or 65,535 if there are that many or more |
//! | … | elements: length of the previous element, encoding, data |
//! | 1 | 0xff |

use crate::error::Fault;
use crate::listpack::{Item, int24, take};

/// An iterator over the elements of a ziplist.
pub(crate) struct Ziplist<'a> {
    rest: &'a [u8],
    bytes: usize,
    /// The position of the last element, according to the header.
    tail: usize,
    /// The position of the previous element.
    previous_at: usize,
    left: Option<u16>,
    ended: bool,
}

/// Bytes before the first element.
const HEAD_BYTES: usize = 10;

impl<'a> Ziplist<'a> {
    /// Checks the header of the ziplist in `bytes`.
    pub(crate) fn open(bytes: &'a [u8]) -> Result<Self, Fault> {
        let mut rest = bytes;
        let (Some(total), Some(tail), Some(count)) = (take(&mut rest), take(&mut rest), take(&mut rest))
        else {
            return Err(Fault::Broken("a ziplist is too short"));
        };
        if u32::from_le_bytes(*total) as usize != bytes.len() {
            return Err(Fault::Broken("a ziplist's length does not match its header"));
        }
        let count = u16::from_le_bytes(*count);
        Ok(Ziplist {
            rest,
            bytes: bytes.len(),
            tail: u32::from_le_bytes(*tail) as usize,
            previous_at: HEAD_BYTES,
            left: (count < u16::MAX).then_some(count),
            ended: false,
        })
    }

    fn step(&mut self) -> Result<Option<Item<'a>>, Fault> {
        const TRUNCATED: Fault = Fault::Broken("a ziplist's element extends beyond the ziplist");
        if self.ended {
            return Ok(None);
        }
        if let [0xff] = self.rest {
            self.ended = true;
            if self.tail != self.previous_at {
                return Err(Fault::Broken(
                    "a ziplist's last element is not where its header says",
                ));
            }
            return match self.left {
                None | Some(0) => Ok(None),
                Some(_) => Err(Fault::Broken("a ziplist has fewer elements than its header says")),
            };
        }
        if let Some(left) = &mut self.left {
            let too_many = Fault::Broken("a ziplist has more elements than its header says");
            *left = left.checked_sub(1).ok_or(too_many)?;
        }
        let begin = self.bytes - self.rest.len();
        let previous_len = match take::<1>(&mut self.rest).ok_or(TRUNCATED)? {
            [0xfe] => u32::from_le_bytes(*take(&mut self.rest).ok_or(TRUNCATED)?) as usize,
            [0xff] => return Err(Fault::Broken("a ziplist's end marker comes too early")),
            [n] => usize::from(*n),
        };
        if previous_len != begin - self.previous_at {
            return Err(Fault::Broken("a ziplist's element has a wrong backward length"));
        }
        self.previous_at = begin;
        element(&mut self.rest)?.ok_or(TRUNCATED).map(Some)
    }
}

/// Reads an element, starting at its encoding. Returns `None` if it is truncated.
fn element<'a>(rest: &mut &'a [u8]) -> Result<Option<Item<'a>>, Fault> {
    let Some(&[first]) = take::<1>(rest) else {
        return Ok(None);
    };
    let string = |rest: &mut &'a [u8], bytes: usize| rest.split_off(..bytes).map(Item::Bytes);
    Ok(match first {
        0..0x40 => string(rest, usize::from(first)),
        0x40..0x80 => {
            take(rest).and_then(|&[low]| string(rest, usize::from(first & 0x3f) << 8 | usize::from(low)))
        }
        0x80 => take(rest).and_then(|bytes| string(rest, u32::from_be_bytes(*bytes) as usize)),
        0xc0 => take(rest).map(|n| Item::Number(i16::from_le_bytes(*n).into())),
        0xd0 => take(rest).map(|n| Item::Number(i32::from_le_bytes(*n).into())),
        0xe0 => take(rest).map(|n| Item::Number(i64::from_le_bytes(*n))),
        0xf0 => take(rest).map(|n| Item::Number(int24(*n))),
        0xfe => take(rest).map(|n| Item::Number(i8::from_le_bytes(*n).into())),
        0xf1..=0xfd => Some(Item::Number(i64::from(first - 0xf1))),
        _ => return Err(Fault::Broken("a ziplist's element has an unknown encoding")),
    })
}

impl<'a> Iterator for Ziplist<'a> {
    type Item = Result<Item<'a>, Fault>;

    fn next(&mut self) -> Option<Self::Item> {
        self.step().transpose()
    }
}

/// Encodes a ziplist as a server does, for tests.
#[cfg(any(test, fuzzing))]
pub(crate) fn write(items: &[Item<'_>]) -> Vec<u8> {
    let (mut out, mut previous_len, mut tail) = (vec![0; HEAD_BYTES], 0, HEAD_BYTES);
    for item in items {
        tail = out.len();
        if previous_len < 254 {
            out.push(previous_len as u8);
        } else {
            out.push(0xfe);
            out.extend_from_slice(&(previous_len as u32).to_le_bytes());
        }
        match *item {
            Item::Bytes(bytes) => {
                match bytes.len() {
                    n @ 0..64 => out.push(n as u8),
                    n @ 64..16_384 => out.extend_from_slice(&[0x40 | (n >> 8) as u8, n as u8]),
                    n => {
                        out.push(0x80);
                        out.extend_from_slice(&(n as u32).to_be_bytes());
                    }
                }
                out.extend_from_slice(bytes);
            }
            Item::Number(n) => match n {
                0..13 => out.push(0xf1 + n as u8),
                -0x80..0x80 => out.extend([0xfe, n as u8]),
                -0x8000..0x8000 => out.extend([0xc0].into_iter().chain(n.to_le_bytes()).take(3)),
                -0x80_0000..0x80_0000 => out.extend([0xf0].into_iter().chain(n.to_le_bytes()).take(4)),
                -0x8000_0000..0x8000_0000 => out.extend([0xd0].into_iter().chain(n.to_le_bytes()).take(5)),
                n => out.extend([0xe0].into_iter().chain(n.to_le_bytes())),
            },
        }
        previous_len = out.len() - tail;
    }
    out.push(0xff);
    let total = (out.len() as u32).to_le_bytes();
    out[..4].copy_from_slice(&total);
    out[4..8].copy_from_slice(&(tail as u32).to_le_bytes());
    out[8..10].copy_from_slice(&u16::try_from(items.len()).unwrap_or(u16::MAX).to_le_bytes());
    out
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    fn read(bytes: &[u8]) -> Result<Vec<Item<'_>>, Fault> {
        Ziplist::open(bytes)?.collect()
    }

    #[test]
    fn the_documented_example_is_read() {
        // The example from the top of `ziplist.c`: "2" and "5".
        let bytes = b"\x0f\0\0\0\x0c\0\0\0\x02\0\0\xf3\x02\xf6\xff";
        assert_eq!(read(bytes).unwrap(), [Item::Number(2), Item::Number(5)]);
        assert_eq!(write(&[Item::Number(2), Item::Number(5)]), bytes);
    }

    #[test]
    fn redundant_fields_must_agree() {
        let good = write(&[Item::Bytes(b"abc"), Item::Number(1)]);
        assert!(read(&good).is_ok());
        for at in [0, 4, 8, 10, 11, 15, good.len() - 1] {
            let mut bad = good.clone();
            bad[at] ^= 1;
            assert!(read(&bad).is_err(), "byte {at}");
        }
    }

    proptest! {
        #[test]
        fn elements_survive_a_round_trip(strings: Vec<Vec<u8>>, numbers: Vec<i64>, shift in 0u32..64) {
            let long = vec![b'x'; 20_000];
            let items: Vec<_> = strings.iter().map(|s| Item::Bytes(s)).chain([Item::Bytes(&long), Item::Bytes(&long[..300])])
                .chain(numbers.into_iter().map(|n| Item::Number(n >> shift))).collect();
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
