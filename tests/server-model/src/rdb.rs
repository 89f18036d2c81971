//! Writes and loads RDB files. `redoubt-rdb` checks a file and finds its keys, and `values` decodes the values.
//!
//! The model writes lists and hashes in their plain encodings, which every server loads.

mod values;

use crate::dataset::{Dataset, Entry, Value};
use crc_fast::{CrcAlgorithm, checksum};
use redoubt_rdb::{Item, RdbReader, Summary};
use redoubt_types::ReplId;

const TYPE_STRING: u8 = 0;
const TYPE_LIST: u8 = 1;
const TYPE_HASH: u8 = 4;
const AUX: u8 = 0xfa;
const EXPIRE_TIME_MS: u8 = 0xfc;
const SELECT_DB: u8 = 0xfe;
const EOF: u8 = 0xff;
const VERSION: u16 = 10;

/// The version of Redis that the model reports.
pub(crate) const REDIS_VERSION: &str = "7.0.15";

/// The place of a dataset in a replication stream.
pub(crate) struct StreamPosition {
    pub(crate) replid: ReplId,
    pub(crate) offset: u64,
    pub(crate) db: u32,
}

pub(crate) fn write(data: &Dataset, position: Option<StreamPosition>, now_s: i64) -> Vec<u8> {
    let mut out = format!("REDIS{VERSION:04}").into_bytes();
    let mut aux = |name: &str, value: &str| {
        out.push(AUX);
        put_string(name.as_bytes(), &mut out);
        put_string(value.as_bytes(), &mut out);
    };
    aux("redis-ver", REDIS_VERSION);
    aux("redis-bits", "64");
    aux("ctime", &now_s.to_string());
    if let Some(position) = position {
        aux("repl-stream-db", &position.db.to_string());
        aux("repl-id", position.replid.as_str());
        aux("repl-offset", &position.offset.to_string());
    }
    aux("aof-base", "0");
    for (db, keys) in data.databases() {
        out.push(SELECT_DB);
        put_length(db as usize, &mut out);
        for (key, entry) in keys {
            put_entry(key, entry, &mut out);
        }
    }
    out.push(EOF);
    with_checksum(out)
}

/// Returns the reply to `FUNCTION DUMP` of a server without functions.
pub(crate) fn empty_function_dump() -> Vec<u8> {
    with_checksum(VERSION.to_le_bytes().to_vec())
}

/// Returns the reply to `DUMP`.
pub(crate) fn dump(value: &Value) -> Vec<u8> {
    let mut out = Vec::new();
    put_value(None, value, &mut out);
    out.extend(VERSION.to_le_bytes());
    with_checksum(out)
}

/// Decodes the reply to `DUMP`.
pub(crate) fn restore(dump: &[u8]) -> Option<Value> {
    let (body, sum) = dump.split_last_chunk()?;
    (checksum(CrcAlgorithm::Crc64Redis, body) == u64::from_le_bytes(*sum)).then(|| values::decode(body))?
}

pub(crate) fn load(rdb: &[u8]) -> Result<(Dataset, Summary), String> {
    let (mut reader, mut data, mut is_modelled) = (RdbReader::new(), Dataset::default(), true);
    let fed = reader.feed_items(rdb, |item| {
        if let Item::Key(key) = item
            && let Some(value) = values::decode(&key.dump())
        {
            let expires_at_ms = key.expires_at_ms;
            data.insert(
                key.db.get(),
                key.key.to_vec().into(),
                Entry { value, expires_at_ms },
            );
        } else {
            is_modelled = false;
        }
    });
    let summary = fed
        .and_then(|()| reader.finish())
        .map_err(|error| error.to_string())?;
    match is_modelled {
        true => Ok((data, summary)),
        false => Err("the RDB holds a type or an encoding that the model lacks".to_owned()),
    }
}

fn with_checksum(mut bytes: Vec<u8>) -> Vec<u8> {
    bytes.extend(checksum(CrcAlgorithm::Crc64Redis, &bytes).to_le_bytes());
    bytes
}

fn put_entry(key: &[u8], entry: &Entry, out: &mut Vec<u8>) {
    if let Some(at) = entry.expires_at_ms {
        out.push(EXPIRE_TIME_MS);
        out.extend(at.to_le_bytes());
    }
    put_value(Some(key), &entry.value, out);
}

fn put_value(key: Option<&[u8]>, value: &Value, out: &mut Vec<u8>) {
    out.push(match value {
        Value::String(_) => TYPE_STRING,
        Value::List(_) => TYPE_LIST,
        Value::Hash(_) => TYPE_HASH,
    });
    if let Some(key) = key {
        put_string(key, out);
    }
    match value {
        Value::String(string) => put_string(string, out),
        Value::List(list) => {
            put_length(list.len(), out);
            list.iter().for_each(|element| put_string(element, out));
        }
        Value::Hash(hash) => {
            put_length(hash.len(), out);
            for (field, value) in hash {
                put_string(field, out);
                put_string(value, out);
            }
        }
    }
}

fn put_string(bytes: &[u8], out: &mut Vec<u8>) {
    put_length(bytes.len(), out);
    out.extend_from_slice(bytes);
}

fn put_length(length: usize, out: &mut Vec<u8>) {
    if length < 64 {
        out.push(length as u8);
    } else {
        out.push(0x80);
        out.extend((length as u32).to_be_bytes());
    }
}
