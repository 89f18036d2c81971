//! Implements the commands on keys of any type, on their expiry times, and on whole databases.

use super::{Expiry, Keyspace};
use crate::rdb;
use crate::wire::{OK, Outcome, Reply, SYNTAX, integer, is, lowercase};
use bytes::Bytes;

pub(crate) fn del(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let delete = |key: &&Bytes| keys.exists(key) && keys.remove(key).is_some();
    let deleted = args[1..].iter().filter(delete).count();
    if deleted > 0 {
        keys.propagate(args);
    }
    Ok(Reply::count(deleted))
}

pub(crate) fn exists(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(
        args[1..].iter().filter(|key| keys.exists(key)).count(),
    ))
}

pub(crate) fn dump(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::bulk_or_null(
        keys.entry(&args[1]).map(|entry| rdb::dump(&entry.value).into()),
    ))
}

/// Implements `MEMORY USAGE`. It sees an expired key, and does not delete it.
pub(crate) fn memory_usage(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    match &args[3..] {
        [] => {}
        [option, count] if is(option, "samples") && integer(count)? >= 0 => {}
        _ => return Err(SYNTAX.to_owned()),
    }
    let entry = keys.data.get(keys.db, &args[2]);
    Ok(entry.map_or(Reply::Null, |entry| Reply::count(rdb::dump(&entry.value).len())))
}

pub(crate) fn restore(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    if !matches!(&args[4..], [first, second] if is(first, "replace") && is(second, "absttl")) {
        return Err("ERR the model has only RESTORE with REPLACE ABSTTL".to_owned());
    }
    let (key, expires_at_ms) = (&args[1], Some(integer(&args[2])?).filter(|at| *at > 0));
    let value = rdb::restore(&args[3]).ok_or("ERR DUMP payload version or checksum are wrong")?;
    if keys.expiry == Expiry::Ignore || expires_at_ms.is_none_or(|at| at > keys.now_ms) {
        keys.insert(key, value, expires_at_ms);
        keys.propagate(args);
    } else if keys.remove(key).is_some() {
        keys.propagate(&["DEL".into(), key.clone()]);
    }
    Ok(OK)
}

pub(crate) fn rename(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let (from, to) = (&args[1], &args[2]);
    if !keys.exists(from) {
        return Err("ERR no such key".to_owned());
    }
    if from != to {
        // An expired target gets its own DEL in the stream.
        keys.exists(to);
        if let Some(entry) = keys.remove(from) {
            keys.insert(to, entry.value, entry.expires_at_ms);
        }
        keys.propagate(args);
    }
    Ok(OK)
}

/// Implements `PEXPIRE` and `PEXPIREAT`.
pub(crate) fn pexpire(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let [name, key, time] = args else {
        return Err("ERR the model has no options for this command".to_owned());
    };
    let base_ms = if is(name, "pexpire") { keys.now_ms } else { 0 };
    let invalid = || format!("ERR invalid expire time in '{}' command", lowercase(name));
    let at = integer(time)?.checked_add(base_ms).ok_or_else(invalid)?;
    if !keys.exists(key) {
        return Ok(Reply::Int(0));
    }
    if at <= keys.now_ms && keys.expiry == Expiry::Delete {
        keys.remove(key);
        keys.propagate(&["DEL".into(), key.clone()]);
    } else {
        set_expiry(keys, key, Some(at));
        keys.propagate(&["PEXPIREAT".into(), key.clone(), at.to_string().into()]);
    }
    Ok(Reply::Int(1))
}

pub(crate) fn persist(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let expires = keys
        .entry(&args[1])
        .is_some_and(|entry| entry.expires_at_ms.is_some());
    if expires {
        set_expiry(keys, &args[1], None);
        keys.propagate(args);
    }
    Ok(Reply::Int(expires.into()))
}

fn set_expiry(keys: &mut Keyspace<'_>, key: &Bytes, expires_at_ms: Option<i64>) {
    if let Some(entry) = keys.remove(key) {
        keys.insert(key, entry.value, expires_at_ms);
    }
}

/// Implements `PTTL` and `PEXPIRETIME`.
pub(crate) fn pttl(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let base_ms = if is(&args[0], "pttl") { keys.now_ms } else { 0 };
    Ok(Reply::Int(match keys.entry(&args[1]) {
        Some(entry) => entry.expires_at_ms.map_or(-1, |at| (at - base_ms).max(0)),
        None => -2,
    }))
}

pub(crate) fn dbsize(keys: &mut Keyspace<'_>, _: &[Bytes]) -> Outcome {
    Ok(Reply::count(
        keys.data.databases.get(&keys.db).map_or(0, |db| db.len()),
    ))
}

/// Implements `FLUSHALL` and `FLUSHDB`. They go to the stream even if they delete nothing.
pub(crate) fn flush(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    if args.len() > 2
        || args
            .get(1)
            .is_some_and(|mode| !is(mode, "sync") && !is(mode, "async"))
    {
        return Err(SYNTAX.to_owned());
    }
    for (db, key) in keys.data.keys() {
        if db == keys.db || is(&args[0], "flushall") {
            keys.data.remove(db, &key);
            keys.changes.touched.push((db, key));
        }
    }
    keys.propagate(args);
    Ok(OK)
}
