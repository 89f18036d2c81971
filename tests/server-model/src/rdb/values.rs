//! Decodes the strings, lists and hashes that the model or Redis 7.0 has written. Every function returns `None` for other input.

use super::{TYPE_HASH, TYPE_LIST, TYPE_STRING};
use crate::dataset::Value;
use bytes::Bytes;

const TYPE_HASH_LISTPACK: u8 = 16;
const TYPE_QUICKLIST: u8 = 18;
/// A node of a quicklist that holds one large element instead of a listpack.
const PLAIN_NODE: usize = 1;

/// Decodes a value in the format of `DUMP`.
pub(super) fn decode(dump: &[u8]) -> Option<Value> {
    let mut input = Input(dump);
    let hash = |items: Vec<Bytes>| {
        let pairs = items
            .as_chunks::<2>()
            .0
            .iter()
            .map(|pair| (pair[0].clone(), pair[1].clone()));
        Value::Hash(pairs.collect())
    };
    Some(match input.byte()? {
        TYPE_STRING => Value::String(input.string()?),
        TYPE_LIST => Value::List(input.strings(1)?.into()),
        TYPE_HASH => hash(input.strings(2)?),
        TYPE_HASH_LISTPACK => hash(listpack(&input.string()?)?),
        TYPE_QUICKLIST => {
            let mut list = Vec::new();
            for _ in 0..input.length()? {
                match input.length()? {
                    PLAIN_NODE => list.push(input.string()?),
                    _ => list.extend(listpack(&input.string()?)?),
                }
            }
            Value::List(list.into())
        }
        _ => return None,
    })
}

struct Input<'a>(&'a [u8]);

impl<'a> Input<'a> {
    fn take(&mut self, count: usize) -> Option<&'a [u8]> {
        self.0.split_off(..count)
    }

    fn byte(&mut self) -> Option<u8> {
        Some(self.take(1)?[0])
    }

    fn bytes(&mut self, count: usize) -> Option<Bytes> {
        self.take(count).map(Bytes::copy_from_slice)
    }

    /// Reads a signed little-endian integer of `width` bytes, and returns it as text.
    fn integer(&mut self, width: usize) -> Option<Bytes> {
        let mut bytes = [0; 8];
        bytes[8 - width..].copy_from_slice(self.take(width)?);
        Some((i64::from_le_bytes(bytes) >> (64 - 8 * width)).to_string().into())
    }

    /// Reads one byte, and returns the 16-bit number that has `high` as its high byte and the new byte as its low byte.
    fn with_low_byte(&mut self, high: u8) -> Option<usize> {
        Some(usize::from(high) << 8 | usize::from(self.byte()?))
    }

    fn length(&mut self) -> Option<usize> {
        match self.byte()? {
            first @ ..0x40 => Some(first.into()),
            first @ 0x40..0x80 => self.with_low_byte(first & 0x3f),
            0x80 => Some(u32::from_be_bytes(self.take(4)?.try_into().ok()?) as usize),
            _ => None,
        }
    }

    fn string(&mut self) -> Option<Bytes> {
        if *self.0.first()? < 0xc0 {
            let length = self.length()?;
            return self.bytes(length);
        }
        match self.byte()? & 0x3f {
            power @ 0..=2 => self.integer(1 << power),
            _ => {
                let (compressed, _whole) = (self.length()?, self.length()?);
                decompress(Input(self.take(compressed)?))
            }
        }
    }

    /// Reads a count, and then `each` strings for each counted item.
    fn strings(&mut self, each: usize) -> Option<Vec<Bytes>> {
        (0..self.length()? * each).map(|_| self.string()).collect()
    }
}

/// Decompresses LZF, which is a sequence of literal runs and references to earlier output.
fn decompress(mut input: Input<'_>) -> Option<Bytes> {
    let mut out = Vec::new();
    while let Some(control) = input.byte() {
        let mut length = usize::from(control >> 5);
        if length == 0 {
            out.extend_from_slice(input.take(usize::from(control) + 1)?);
            continue;
        }
        if length == 7 {
            length += usize::from(input.byte()?);
        }
        let start = out.len().checked_sub(input.with_low_byte(control & 0x1f)? + 1)?;
        for at in start..start + length + 2 {
            out.push(out[at]);
        }
    }
    Some(out.into())
}

fn listpack(bytes: &[u8]) -> Option<Vec<Bytes>> {
    const HEADER_BYTES: usize = 6;
    let (mut input, mut items) = (Input(bytes.get(HEADER_BYTES..)?), Vec::new());
    loop {
        let before = input.0.len();
        items.push(match input.byte()? {
            small @ ..0x80 => small.to_string().into(),
            first @ 0x80..0xc0 => input.bytes(usize::from(first & 0x3f))?,
            first @ 0xc0..0xe0 => {
                let thirteen_bits = input.with_low_byte(first & 0x1f)? as i16;
                (thirteen_bits << 3 >> 3).to_string().into()
            }
            first @ 0xe0..0xf0 => {
                let length = input.with_low_byte(first & 0x0f)?;
                input.bytes(length)?
            }
            0xf0 => {
                let length = u32::from_le_bytes(input.take(4)?.try_into().ok()?);
                input.bytes(length as usize)?
            }
            first @ 0xf1..=0xf3 => input.integer(usize::from(first - 0xf1) + 2)?,
            0xf4 => input.integer(8)?,
            0xff => return Some(items),
            _ => return None,
        });
        // Each element ends with its own length, in one to five bytes.
        let length = before - input.0.len();
        let bounds = [128, 16_383, 2_097_151, 268_435_455];
        input.take(1 + bounds.iter().filter(|bound| length >= **bound).count())?;
    }
}
