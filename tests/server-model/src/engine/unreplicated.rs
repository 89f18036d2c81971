//! Runs the scripts whose stream does not reproduce the master's data, and the script with which Redoubt mends a key.

use super::{ClientId, Engine};
use crate::dataset::{Keyspace, Value, keys, strings};
use crate::wire::{Outcome, Reply};
use bytes::Bytes;

/// `EVAL UNREPLICATED_SCRIPT 1 key` creates the missing `key`, and replicates nothing. It does the same on every stock server.
///
/// `EVAL UNREPLICATED_SCRIPT 2 key other` also renames that key. That command fails on replicas.
///
/// The text does not name the command, so no proxy mends it.
pub const UNREPLICATED_SCRIPT: &str = "\
redis.call('BIT' .. 'FIELD', KEYS[1], 'OVERFLOW', 'FAIL', 'INCRBY', 'u8', 0, -1)
if KEYS[2] then redis.call('RENAME', KEYS[1], KEYS[2]) end
return 1";

/// The script that rewrites a key begins like this.
const REWRITE_SCRIPT_START: &[u8] = b"#!lua flags=allow-oom\nlocal value = redis.call('DUMP', KEYS[1])";

type Script = fn(&mut Keyspace<'_>, &[Bytes]) -> Outcome;

impl Engine {
    /// Runs `script` with the `keys`, if it is one of this module.
    pub(super) fn run_unreplicated(
        &mut self,
        id: ClientId,
        script: &Bytes,
        keys: &[Bytes],
    ) -> Option<Outcome> {
        let run: Script = match keys {
            [_] | [_, _] if script == UNREPLICATED_SCRIPT => create,
            [_] if script.starts_with(REWRITE_SCRIPT_START) => rewrite,
            _ => return None,
        };
        Some(match self.disk_refusal().or(self.write_refusal(id)) {
            Some(error) => Err(error.to_owned()),
            None => run(&mut self.keyspace(id), keys),
        })
    }
}

fn create(data: &mut Keyspace<'_>, keys: &[Bytes]) -> Outcome {
    if !data.exists(&keys[0]) {
        data.insert(&keys[0], Value::String(Bytes::from_static(&[0])), None);
    }
    if keys.len() == 2 {
        keys::rename(data, &[&["RENAME".into()], keys].concat())?;
    }
    Ok(Reply::Int(1))
}

fn rewrite(data: &mut Keyspace<'_>, keys: &[Bytes]) -> Outcome {
    let key = || keys[0].clone();
    let Some(entry) = data.entry(&key()) else {
        strings::set(data, &["SET".into(), key(), Bytes::new()])?;
        return keys::del(data, &["DEL".into(), key()]);
    };
    let (expiry, value) = (
        entry.expires_at_ms.unwrap_or(0).to_string(),
        crate::rdb::dump(&entry.value),
    );
    keys::restore(
        data,
        &[
            "RESTORE".into(),
            key(),
            expiry.into(),
            value.into(),
            "REPLACE".into(),
            "ABSTTL".into(),
        ],
    )
}
