//! RDB files that hold only strings. Pure.
//!
//! | bytes | meaning |
//! |---|---|
//! | `REDIS0009` | a version that every supported server loads |
//! | `FE 00` | database 0 |
//! | `00`, key, value | one for each key; a string is `80`, its length (4 bytes, big-endian) and its bytes |
//! | `FF`, 8 bytes | the end, and the CRC-64 of all bytes before the CRC (little-endian) |
//!
//! The decoder also reads Redis's other string encodings, because a replay can compact this journal like any other.

use crate::Entries;
use bytes::{Buf, BufMut};
use crc_fast::{CrcAlgorithm, checksum};
use redoubt_rdb::{Item, RdbReader};
use redoubt_types::Db;

const HEADER: &[u8] = b"REDIS0009\xfe\x00";
const TYPE_STRING: u8 = 0;
const END: u8 = 0xff;
const LENGTH_32: u8 = 0x80;
const INT_8: u8 = 0xc0;
const INT_16: u8 = 0xc1;
const INT_32: u8 = 0xc2;
const LZF: u8 = 0xc3;

pub(crate) fn encode<'a>(entries: impl Iterator<Item = (&'a String, &'a String)>) -> Vec<u8> {
    let mut file = HEADER.to_vec();
    for (key, value) in entries {
        file.put_u8(TYPE_STRING);
        for text in [key, value] {
            file.put_u8(LENGTH_32);
            file.put_u32(text.len() as u32);
            file.put_slice(text.as_bytes());
        }
    }
    file.put_u8(END);
    file.put_u64_le(checksum(CrcAlgorithm::Crc64Redis, &file));
    file
}

/// Decodes an RDB file. Returns `None` unless the file is complete, and all its keys are UTF-8 strings in database 0 without an expiry.
pub(crate) fn decode(file: &[u8]) -> Option<Entries> {
    let (mut reader, mut entries) = (RdbReader::new(), Vec::new());
    reader.feed_items(file, |item| entries.push(entry(item))).ok()?;
    reader.finish().ok()?;
    entries.into_iter().collect()
}

fn entry(item: Item<'_>) -> Option<(String, String)> {
    let item = match item {
        Item::Key(item) if item.db == Db::default() && item.expires_at_ms.is_none() => item,
        _ => return None,
    };
    let value = string(item.dump().strip_prefix(&[TYPE_STRING])?)?;
    Some((
        String::from_utf8(item.key.to_vec()).ok()?,
        String::from_utf8(value).ok()?,
    ))
}

fn string(mut input: &[u8]) -> Option<Vec<u8>> {
    let (encoding, mut rest) = input.split_first()?;
    Some(match *encoding {
        INT_8 => rest.try_get_i8().ok()?.to_string().into(),
        INT_16 => rest.try_get_i16_le().ok()?.to_string().into(),
        INT_32 => rest.try_get_i32_le().ok()?.to_string().into(),
        LZF => {
            let (compressed, plain) = (length(&mut rest)?, length(&mut rest)?);
            decompress(rest.get(..compressed)?).filter(|bytes| bytes.len() == plain)?
        }
        _ => {
            let length = length(&mut input)?;
            input.get(..length)?.to_vec()
        }
    })
}

fn byte(input: &mut &[u8]) -> Option<usize> {
    input.try_get_u8().ok().map(usize::from)
}

fn length(input: &mut &[u8]) -> Option<usize> {
    match input.try_get_u8().ok()? {
        short @ ..0x40 => Some(short.into()),
        high @ 0x40..LENGTH_32 => Some((usize::from(high & 0x3f) << 8) | byte(input)?),
        LENGTH_32 => input.try_get_u32().ok()?.try_into().ok(),
        _ => None,
    }
}

/// In LZF, a control byte announces either literal bytes or a copy of earlier output.
fn decompress(mut input: &[u8]) -> Option<Vec<u8>> {
    let mut out = Vec::new();
    while let Some(control) = byte(&mut input) {
        let count = match control >> 5 {
            0 => {
                let (literal, rest) = input.split_at_checked(control + 1)?;
                out.extend_from_slice(literal);
                input = rest;
                continue;
            }
            7 => 9 + byte(&mut input)?,
            short => 2 + short,
        };
        let distance = ((control & 0x1f) << 8) + byte(&mut input)? + 1;
        for _ in 0..count {
            out.push(out[out.len().checked_sub(distance)?]);
        }
    }
    Some(out)
}
