//! Implements the commands on hashes. The model's `HGETALL` sorts the fields, although Redis promises no order.

use super::{Keyspace, Value};
use crate::wire::{Outcome, Reply, wrong_arity};
use bytes::Bytes;
use std::collections::BTreeMap;

pub(crate) fn hset(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    if !args.len().is_multiple_of(2) {
        return Err(wrong_arity("hset"));
    }
    let pairs = args[2..].chunks(2).map(|pair| (pair[0].clone(), pair[1].clone()));
    let added = match keys.hash(&args[1])? {
        Some(hash) => {
            let before = hash.len();
            hash.extend(pairs);
            hash.len() - before
        }
        None => {
            let hash: BTreeMap<_, _> = pairs.collect();
            let added = hash.len();
            keys.insert(&args[1], Value::Hash(hash), None);
            added
        }
    };
    keys.changed(args);
    Ok(Reply::count(added))
}

pub(crate) fn hget(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let value = keys.hash(&args[1])?.and_then(|hash| hash.get(&args[2]).cloned());
    Ok(Reply::bulk_or_null(value))
}

pub(crate) fn hdel(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let Some(hash) = keys.hash(&args[1])? else {
        return Ok(Reply::Int(0));
    };
    let removed = args[2..].iter().filter_map(|field| hash.remove(field)).count();
    if hash.is_empty() {
        keys.remove(&args[1]);
    }
    if removed > 0 {
        keys.changed(args);
    }
    Ok(Reply::count(removed))
}

pub(crate) fn hgetall(keys: &mut Keyspace<'_>, args: &[Bytes]) -> Outcome {
    let pairs = keys.hash(&args[1])?.into_iter().flat_map(|hash| hash.iter());
    Ok(Reply::bulks(
        pairs.flat_map(|(field, value)| [field.clone(), value.clone()]),
    ))
}
