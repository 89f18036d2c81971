//! Gives one command its view of one database. The view expires keys, and records the command's effects.

use super::{Dataset, Entry, Value};
use crate::wire::Args;
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};

const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";

/// How a command treats an expired key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Expiry {
    /// A master deletes the key, and tells its replicas.
    Delete,
    /// A replica or a paused master treats the key as missing, but keeps it.
    Hide,
    /// A replica treats the key as present while it applies its master's stream.
    Ignore,
}

/// The changes that a command, a transaction or a script has made so far.
#[derive(Debug, Default)]
pub(crate) struct Changes {
    /// The commands for the replication stream, each with its database.
    pub(crate) effects: Vec<(u32, Args)>,
    /// The changed keys, for `WATCH` and `BLPOP`.
    pub(crate) touched: Vec<(u32, Bytes)>,
}

pub(crate) struct Keyspace<'a> {
    pub(crate) data: &'a mut Dataset,
    pub(crate) db: u32,
    pub(crate) now_ms: i64,
    pub(crate) expiry: Expiry,
    pub(crate) changes: &'a mut Changes,
}

impl Keyspace<'_> {
    /// Whether the key exists for this command. On a master, this deletes the key if it has expired.
    pub(crate) fn exists(&mut self, key: &Bytes) -> bool {
        if self.expiry == Expiry::Ignore || !self.data.is_expired(self.db, key, self.now_ms) {
            return self.data.get(self.db, key).is_some();
        }
        if self.expiry == Expiry::Delete {
            self.remove(key);
            self.propagate(&["DEL".into(), key.clone()]);
        }
        false
    }

    pub(crate) fn entry(&mut self, key: &Bytes) -> Option<&Entry> {
        self.exists(key).then(|| self.data.get(self.db, key))?
    }

    fn value(&mut self, key: &Bytes) -> Option<&mut Value> {
        self.exists(key).then(|| self.data.value_mut(self.db, key))?
    }

    pub(super) fn string(&mut self, key: &Bytes) -> Result<Option<&mut Bytes>, String> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::String(string)) => Ok(Some(string)),
            Some(_) => Err(WRONG_TYPE.to_owned()),
        }
    }

    pub(super) fn list(&mut self, key: &Bytes) -> Result<Option<&mut VecDeque<Bytes>>, String> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::List(list)) => Ok(Some(list)),
            Some(_) => Err(WRONG_TYPE.to_owned()),
        }
    }

    pub(super) fn hash(&mut self, key: &Bytes) -> Result<Option<&mut BTreeMap<Bytes, Bytes>>, String> {
        match self.value(key) {
            None => Ok(None),
            Some(Value::Hash(hash)) => Ok(Some(hash)),
            Some(_) => Err(WRONG_TYPE.to_owned()),
        }
    }

    pub(crate) fn insert(&mut self, key: &Bytes, value: Value, expires_at_ms: Option<i64>) {
        self.data
            .insert(self.db, key.clone(), Entry { value, expires_at_ms });
        self.touch(key);
    }

    pub(super) fn remove(&mut self, key: &Bytes) -> Option<Entry> {
        self.touch(key);
        self.data.remove(self.db, key)
    }

    pub(super) fn touch(&mut self, key: &Bytes) {
        self.changes.touched.push((self.db, key.clone()));
    }

    pub(super) fn propagate(&mut self, args: &[Bytes]) {
        self.changes.effects.push((self.db, args.to_vec()));
    }

    /// Records that the command `args` has changed its first key. Adds the command to the stream as it is.
    pub(super) fn changed(&mut self, args: &[Bytes]) {
        self.touch(&args[1]);
        self.propagate(args);
    }
}
