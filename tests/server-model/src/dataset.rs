//! Holds the keys of all databases. The submodules implement the commands that touch only keys.

pub(crate) mod hashes;
pub(crate) mod keys;
mod keyspace;
pub(crate) mod lists;
pub(crate) mod strings;

pub(crate) use keyspace::{Changes, Expiry, Keyspace};

use crate::engine::table::{self, Handler};
use crate::wire::{Args, Requests, integer, is, text};
use bytes::Bytes;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Value {
    String(Bytes),
    List(VecDeque<Bytes>),
    Hash(BTreeMap<Bytes, Bytes>),
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Entry {
    pub(crate) value: Value,
    pub(crate) expires_at_ms: Option<i64>,
}

/// The keys of all databases, with their values and expiry times. It includes expired keys that the master has not deleted yet.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Dataset {
    /// An empty database has no entry, so that equal data compares equal.
    databases: BTreeMap<u32, BTreeMap<Bytes, Entry>>,
    /// The keys that expire, the earliest first.
    expiries: BTreeSet<(i64, u32, Bytes)>,
}

impl Dataset {
    /// Loads an RDB. Also returns its `repl-stream-db`, or 0 if it has none.
    ///
    /// # Errors
    /// When the RDB is damaged, or holds a type that the model lacks.
    pub fn from_rdb(rdb: &[u8]) -> Result<(Dataset, u32), String> {
        let (dataset, summary) = crate::rdb::load(rdb)?;
        Ok((dataset, summary.stream_db.map_or(0, |db| db.get())))
    }

    /// Returns the RDB of a server that is at `offset` of the stream `replid`, and has the database `db` selected there.
    pub fn to_rdb(&self, replid: redoubt_types::ReplId, offset: u64, db: u32) -> Vec<u8> {
        crate::rdb::write(self, Some(crate::rdb::StreamPosition { replid, offset, db }), 0)
    }

    /// Applies a replication stream as a replica does. `db` holds the selected database, and each `SELECT` updates it.
    ///
    /// # Errors
    /// When the stream ends inside a command or a transaction, or one of its commands fails.
    pub fn apply_stream(&mut self, db: &mut u32, stream: &[u8]) -> Result<(), String> {
        self.apply_stream_except(db, stream, |_| false)
    }

    /// Works like [`Dataset::apply_stream`], but leaves out each command whose first argument `is_left_out`.
    ///
    /// # Errors
    /// As for that function.
    pub fn apply_stream_except(
        &mut self,
        db: &mut u32,
        stream: &[u8],
        is_left_out: fn(&[u8]) -> bool,
    ) -> Result<(), String> {
        let mut requests = Requests::default();
        requests.input.extend_from_slice(stream);
        let mut queued: Option<Vec<Args>> = None;
        while let Some(args) = requests.next().map_err(|error| error.to_string())? {
            if args.get(1).is_some_and(|first| is_left_out(first)) {
                continue;
            }
            if is(&args[0], "exec") {
                let commands = queued.take().ok_or("the stream has an EXEC without MULTI")?;
                commands.iter().try_for_each(|args| self.apply(db, args))?;
            } else if let Some(queued) = &mut queued {
                queued.push(args);
            } else if is(&args[0], "multi") {
                queued = Some(Vec::new());
            } else {
                self.apply(db, &args)?;
            }
        }
        match (requests.is_empty(), queued) {
            (true, None) => Ok(()),
            (true, Some(_)) => Err("the stream ends inside a transaction".to_owned()),
            (false, _) => Err("the stream ends inside a command".to_owned()),
        }
    }

    fn apply(&mut self, db: &mut u32, args: &[Bytes]) -> Result<(), String> {
        let command = table::find(args)?;
        match (command.handler, command.name) {
            (Handler::Data(run), name) => {
                let mut keyspace = Keyspace {
                    data: self,
                    db: *db,
                    now_ms: 0,
                    expiry: Expiry::Ignore,
                    changes: &mut Changes::default(),
                };
                run(&mut keyspace, args).map_err(|error| format!("the stream's {name} fails: {error}"))?;
            }
            (_, "select") => *db = u32::try_from(integer(&args[1])?).map_err(|error| error.to_string())?,
            (_, "ping" | "publish" | "replconf" | "function|restore") => {}
            (_, name) => return Err(format!("the stream has a stray {name}")),
        }
        Ok(())
    }

    /// Returns the elements of a list. The result is empty if the key is missing or has another type.
    pub fn list(&self, db: u32, key: &[u8]) -> Vec<Bytes> {
        match self.get(db, key).map(|entry| &entry.value) {
            Some(Value::List(list)) => list.iter().cloned().collect(),
            _ => Vec::new(),
        }
    }

    /// Returns all keys with their databases, in order.
    pub fn keys(&self) -> Vec<(u32, Bytes)> {
        let keys = self
            .databases()
            .map(|(db, keys)| keys.keys().map(move |key| (db, key.clone())));
        keys.flatten().collect()
    }

    /// Returns the dataset without the keys that `is_left_out`.
    #[must_use]
    pub fn without(mut self, is_left_out: fn(&[u8]) -> bool) -> Dataset {
        for (db, key) in self.keys().into_iter().filter(|(_, key)| is_left_out(key)) {
            self.remove(db, &key);
        }
        self
    }

    /// Describes the first key that differs between the two datasets.
    pub fn difference(&self, other: &Dataset) -> Option<String> {
        let keys = self.keys().into_iter().chain(other.keys());
        let differing = keys.filter(|(db, key)| self.get(*db, key) != other.get(*db, key));
        let (db, key) = differing.min()?;
        let (ours, theirs) = (self.get(db, &key), other.get(db, &key));
        let (key, ours_text, theirs_text) = (text(&key), describe(ours), describe(theirs));
        let detail = match (ours.map(|e| &e.value), theirs.map(|e| &e.value)) {
            (Some(Value::List(a)), Some(Value::List(b))) if a != b => {
                let equal = a.iter().zip(b).take_while(|(a, b)| a == b).count();
                format!("; they differ from index {equal} on")
            }
            _ => String::new(),
        };
        Some(format!(
            "key {key:.60} of database {db} is {ours_text} here, and {theirs_text} there{detail}"
        ))
    }

    pub(crate) fn databases(&self) -> impl Iterator<Item = (u32, &BTreeMap<Bytes, Entry>)> {
        self.databases.iter().map(|(db, keys)| (*db, keys))
    }

    pub(crate) fn get(&self, db: u32, key: &[u8]) -> Option<&Entry> {
        self.databases.get(&db)?.get(key)
    }

    fn value_mut(&mut self, db: u32, key: &[u8]) -> Option<&mut Value> {
        Some(&mut self.databases.get_mut(&db)?.get_mut(key)?.value)
    }

    pub(crate) fn insert(&mut self, db: u32, key: Bytes, entry: Entry) {
        self.remove(db, &key);
        if let Some(at) = entry.expires_at_ms {
            self.expiries.insert((at, db, key.clone()));
        }
        self.databases.entry(db).or_default().insert(key, entry);
    }

    pub(crate) fn remove(&mut self, db: u32, key: &[u8]) -> Option<Entry> {
        let keys = self.databases.get_mut(&db)?;
        let (key, entry) = keys.remove_entry(key)?;
        if keys.is_empty() {
            self.databases.remove(&db);
        }
        if let Some(at) = entry.expires_at_ms {
            self.expiries.remove(&(at, db, key));
        }
        Some(entry)
    }

    /// A key is still alive in the millisecond of its expiry time.
    pub(crate) fn is_expired(&self, db: u32, key: &[u8], now_ms: i64) -> bool {
        let expires_at_ms = self.get(db, key).and_then(|entry| entry.expires_at_ms);
        expires_at_ms.is_some_and(|at| now_ms > at)
    }

    pub(crate) fn first_expired(&self, now_ms: i64) -> Option<(u32, Bytes)> {
        let (at, db, key) = self.expiries.first()?;
        (now_ms > *at).then(|| (*db, key.clone()))
    }

    pub(crate) fn expiring_count(&self, db: u32) -> usize {
        self.expiries.iter().filter(|(_, of, _)| *of == db).count()
    }
}

fn describe(entry: Option<&Entry>) -> String {
    let Some(entry) = entry else {
        return "missing".to_owned();
    };
    let value = match &entry.value {
        Value::String(bytes) => format!("the string \"{:.30}\" of {} bytes", text(bytes), bytes.len()),
        Value::List(list) => format!("a list of {}", list.len()),
        Value::Hash(hash) => format!("a hash of {}", hash.len()),
    };
    match entry.expires_at_ms {
        Some(at) => format!("{value} that expires at {at}"),
        None => value,
    }
}
