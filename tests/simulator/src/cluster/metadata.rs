//! Replaces sled, in which a node keeps its checkpoints and the summaries of its editlogs.
//!
//! A store stays with its disk, so a node restarts from it. Like sled, a store may lose its last changes when its process ends without a
//! flush, or all its content. A value that was removed then comes back.

use super::{Shared, leak};
use crate::machine::process::{self, Pid};
use crate::machine::{self, clock, memory};
use redoubt_journal::storage::{KeyValue, Metadata};
use std::any::Any;
use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// sled flushes this often by itself.
const FLUSH_EVERY: Duration = Duration::from_millis(500);

/// The stores, by their disk's number and their directory.
static STORES: Shared<BTreeMap<(u64, PathBuf), &Shared<Store>>> = Shared::new(BTreeMap::new());

#[derive(Default)]
struct Store {
    values: BTreeMap<Vec<u8>, Vec<u8>>,
    /// The changes that are not flushed, oldest first: each with its time, its key and the key's earlier value.
    unflushed: VecDeque<(Duration, Vec<u8>, Option<Vec<u8>>)>,
    user: Option<Pid>,
}

impl Store {
    fn set(&mut self, key: &[u8], value: Option<Vec<u8>>) -> Option<Vec<u8>> {
        match value {
            Some(value) => self.values.insert(key.to_vec(), value),
            None => self.values.remove(key),
        }
    }

    fn forget_flushed(&mut self, now: Duration) {
        self.unflushed.retain(|(at, ..)| *at + FLUSH_EVERY > now);
    }

    fn crash(&mut self, at: Duration) {
        self.forget_flushed(at);
        let (kept, is_lost) = process::draw("metadata", |random| {
            (random.below(self.unflushed.len() + 1), random.one_in(16))
        });
        for (_, key, earlier) in std::mem::take(&mut self.unflushed).into_iter().skip(kept).rev() {
            machine::count("a metadata store loses a change");
            self.set(&key, earlier);
        }
        self.values.retain(|_, _| !is_lost);
    }
}

/// Opens the store at `dir` on the running process's disk.
pub(crate) fn open(dir: &Path) -> Box<dyn Any> {
    let key = (process::current_disk().number, dir.to_owned());
    let shared = *STORES
        .lock()
        .entry(key)
        .or_insert_with(|| leak(Shared::default()));
    let mut store = shared.lock();
    if let Some(ended) = store.user.replace(process::current()).and_then(process::ended_at) {
        memory::charge_to(None, || store.crash(ended));
    }
    Box::new(Arc::new(Handle(shared)) as Arc<dyn Metadata>)
}

struct Handle(&'static Shared<Store>);

impl Handle {
    fn change(&self, key: &[u8], value: Option<&[u8]>) -> io::Result<()> {
        memory::charge_to(None, || {
            let (mut store, now) = (self.0.lock(), clock::now());
            store.forget_flushed(now);
            let earlier = store.set(key, value.map(<[u8]>::to_vec));
            store.unflushed.push_back((now, key.to_vec(), earlier));
        });
        Ok(())
    }
}

impl Metadata for Handle {
    fn get(&self, key: &[u8]) -> io::Result<Option<Vec<u8>>> {
        Ok(self.0.lock().values.get(key).cloned())
    }

    fn put(&self, key: &[u8], value: &[u8]) -> io::Result<()> {
        self.change(key, Some(value))
    }

    fn remove(&self, key: &[u8]) -> io::Result<()> {
        self.change(key, None)
    }

    fn last_between(&self, from: &[u8], to: &[u8]) -> io::Result<Option<KeyValue>> {
        let store = self.0.lock();
        let last = store.values.range(..=to.to_vec()).next_back();
        Ok(last
            .filter(|(key, _)| &key[..] >= from)
            .map(|(key, value)| (key.clone(), value.clone())))
    }

    fn flush(&self) -> io::Result<()> {
        self.0.lock().unflushed.clear();
        Ok(())
    }

    fn needs_revival(&self) -> bool {
        false
    }
}
