//! Implements the commands on strings.

use super::{Keyspace, Value};
use crate::wire::{OK, Outcome, Reply, SYNTAX, integer, lowercase};
use bytes::Bytes;

pub(crate) fn get(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::bulk_or_null(keys.string(&args[1])?.cloned()))
}

/// A key of another type counts as missing.
pub(crate) fn mget(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let values = args[1..]
        .iter()
        .map(|key| Reply::bulk_or_null(keys.string(key).ok().flatten().cloned()));
    Ok(Reply::Array(values.collect()))
}

pub(crate) fn strlen(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(keys.string(&args[1])?.map_or(0, |s| s.len())))
}

pub(crate) fn set(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let (key, value) = (&args[1], &args[2]);
    let (mut must_exist, mut expiry) = (None, None);
    let mut options = args[3..].iter();
    while let Some(option) = options.next() {
        let option = lowercase(option);
        match option.as_str() {
            "nx" if must_exist != Some(true) => must_exist = Some(false),
            "xx" if must_exist != Some(false) => must_exist = Some(true),
            "ex" | "px" | "exat" | "pxat" if expiry.is_none() => {
                expiry = Some((option, options.next().ok_or(SYNTAX)?));
            }
            _ => return Err(SYNTAX.to_owned()),
        }
    }
    let expires_at_ms = expiry.map(|(option, time)| expiry_time(&option, time, keys.now_ms));
    let expires_at_ms = expires_at_ms.transpose()?;
    let exists = keys.exists(key);
    if must_exist.is_some_and(|must_exist| must_exist != exists) {
        return Ok(Reply::Null);
    }
    keys.insert(key, Value::String(value.clone()), expires_at_ms);
    match expires_at_ms.map(|at| at.to_string().into()) {
        Some(at) => keys.propagate(&["SET".into(), key.clone(), value.clone(), "PXAT".into(), at]),
        None => keys.propagate(args),
    }
    Ok(OK)
}

fn expiry_time(option: &str, time: &[u8], now_ms: i64) -> Result<i64, String> {
    let unit_ms = if option.starts_with('p') { 1 } else { 1000 };
    let base_ms = if option.ends_with("at") { 0 } else { now_ms };
    let ms = integer(time)?.checked_mul(unit_ms).filter(|ms| *ms > 0);
    let at = ms.and_then(|ms| ms.checked_add(base_ms));
    at.ok_or_else(|| "ERR invalid expire time in 'set' command".to_owned())
}

pub(crate) fn incr(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let old = keys.string(&args[1])?.map_or(Ok(0), |string| integer(string))?;
    let new = old
        .checked_add(1)
        .ok_or("ERR increment or decrement would overflow")?;
    overwrite(keys, args, new.to_string().into())?;
    Ok(Reply::Int(new))
}

pub(crate) fn append(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let old = keys.string(&args[1])?.cloned().unwrap_or_default();
    let new = [&old[..], &args[2][..]].concat();
    let length = new.len();
    overwrite(keys, args, new.into())?;
    Ok(Reply::count(length))
}

pub(crate) fn setrange(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let start = usize::try_from(integer(&args[2])?).map_err(|_| "ERR offset is out of range")?;
    let mut string = keys.string(&args[1])?.map(|old| old.to_vec()).unwrap_or_default();
    if !args[3].is_empty() {
        let end = start + args[3].len();
        string.resize(string.len().max(end), 0);
        string[start..end].copy_from_slice(&args[3]);
        overwrite(keys, args, string.clone().into())?;
    }
    Ok(Reply::count(string.len()))
}

/// Sets the value of the command's key, and keeps its expiry time.
fn overwrite(keys: &mut Keyspace<'_>, args: &[Bytes], new: Bytes) -> Result<(), String> {
    match keys.string(&args[1])? {
        Some(string) => *string = new,
        None => keys.insert(&args[1], Value::String(new), None),
    }
    keys.changed(args);
    Ok(())
}
