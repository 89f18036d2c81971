//! Implements the commands on lists.

use super::{Keyspace, Value};
use crate::wire::{Outcome, Reply, integer, wrong_arity};
use bytes::Bytes;

pub(crate) fn rpush(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let elements = args[2..].iter().cloned();
    let length = match keys.list(&args[1])? {
        Some(list) => {
            list.extend(elements);
            list.len()
        }
        None => {
            keys.insert(&args[1], Value::List(elements.collect()), None);
            args.len() - 2
        }
    };
    keys.changed(args);
    Ok(Reply::count(length))
}

pub(crate) fn lpop(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    match args {
        [_, _] => Ok(Reply::bulk_or_null(
            pop(keys, args, 1)?.and_then(|mut one| one.pop()),
        )),
        [_, _, count] => {
            let count = integer(count).ok().and_then(|n| usize::try_from(n).ok());
            let count = count.ok_or("ERR value is out of range, must be positive")?;
            Ok(pop(keys, args, count)?.map_or(Reply::NullArray, Reply::bulks))
        }
        _ => Err(wrong_arity("lpop")),
    }
}

/// Pops one element for `BLPOP`, and returns that command's reply. The stream gets an `LPOP`.
pub(crate) fn pop_for_blpop(keys: &mut Keyspace<'_>, key: &Bytes) -> Result<Option<Reply>, String> {
    let popped = pop(keys, &["LPOP".into(), key.clone()], 1)?;
    Ok(popped.map(|one| Reply::bulks([key.clone()].into_iter().chain(one))))
}

fn pop(keys: &mut Keyspace<'_>, args: &[Bytes], count: usize) -> Result<Option<Vec<Bytes>>, String> {
    let Some(list) = keys.list(&args[1])? else {
        return Ok(None);
    };
    let popped = list.drain(..count.min(list.len())).collect();
    if list.is_empty() {
        keys.remove(&args[1]);
    }
    if count > 0 {
        keys.changed(args);
    }
    Ok(Some(popped))
}

pub(crate) fn llen(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    Ok(Reply::count(keys.list(&args[1])?.map_or(0, |list| list.len())))
}

pub(crate) fn lindex(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let Some(list) = keys.list(&args[1])? else {
        return Ok(Reply::Null);
    };
    let index = usize::try_from(from_front(integer(&args[2])?, list.len())).ok();
    Ok(Reply::bulk_or_null(index.and_then(|at| list.get(at).cloned())))
}

pub(crate) fn lrange(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let (first, last) = (integer(&args[2])?, integer(&args[3])?);
    let Some(list) = keys.list(&args[1])? else {
        return Ok(Reply::bulks([]));
    };
    let start = from_front(first, list.len()).max(0) as usize;
    let end = from_front(last, list.len()).saturating_add(1).max(0) as usize;
    Ok(Reply::bulks(list.iter().take(end).skip(start).cloned()))
}

/// A negative index counts from the list's end.
fn from_front(index: i64, length: usize) -> i64 {
    if index < 0 { index + length as i64 } else { index }
}
