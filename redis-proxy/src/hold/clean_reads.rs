//! Lets a read leave without waiting for a commit if no uncommitted effect has touched its keys. Such a read is *clean*.
//!
//! This module wraps the index [`DirtyKeys`] in a lock, and lets tasks wait until the stream is indexed up to an offset. Capture feeds the
//! index, and the tasks that hold replies query it.
//!
//! **Why a clean read may leave at once.** The read was executed before its barrier, so every effect that it can have seen ends at or
//! before the barrier offset. Once the stream is captured up to that offset, all of those effects are indexed. If all effects that may have
//! touched its keys are committed, the read shows only durable data, even if the other effects are lost. The rule that keeps any reply from
//! being stale applies to the read too (H14).
//!
//! In the order of all commands, the read counts as executed at the offset that is committed when its reply leaves. Every write that was
//! acknowledged before the read was sent lies before that offset. No effect between that offset and the read's real execution touches its
//! keys, so the read has the same result at both points. This also holds for several keys at once. A read never overtakes its client's
//! earlier write, because replies leave in order.
//!
//! Each condition has a test that fails without it: `h21_…` in `hold`, `forward/shared` and `redis-proxy/tests`.

pub mod command_keys;
pub(crate) mod dirty_keys;

use command_keys::KeyedCommands;
use dirty_keys::{DirtyKeys, ReadKeys};
use redoubt_types::Offset;
use std::fmt;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::watch;

/// One session's index.
pub struct CleanReads {
    dirty_keys: Mutex<DirtyKeys>,
    /// The server's command table, which is read when the session begins. Until then every effect counts as touching all keys.
    command_table: OnceLock<KeyedCommands>,
    indexed: watch::Sender<Offset>,
}

impl CleanReads {
    /// Creates the index of a session that begins with everything before `start` committed.
    pub fn new(start: Offset) -> Self {
        CleanReads {
            dirty_keys: Mutex::new(DirtyKeys::new(start)),
            command_table: OnceLock::new(),
            indexed: watch::Sender::new(start),
        }
    }

    /// Sets the server's command table. The table does not change within a session, so the first one stays.
    pub fn set_keyed(&self, keyed: KeyedCommands) {
        let _ = self.command_table.set(keyed);
    }

    /// Returns the server's command table, once it is known.
    pub fn command_table(&self) -> Option<&KeyedCommands> {
        self.command_table.get()
    }

    /// Indexes transactions. `feed` gets a callback, and calls it with each transaction's bytes (if available) and end offset.
    pub fn index<T>(&self, feed: impl FnOnce(&mut dyn FnMut(Option<&[u8]>, Offset)) -> T) -> T {
        let mut dirty_keys = self.lock();
        let result =
            feed(&mut |bytes, end| dirty_keys.index_transaction(bytes, end, self.command_table.get()));
        let indexed = dirty_keys.indexed();
        drop(dirty_keys);
        self.indexed
            .send_if_modified(|published| std::mem::replace(published, indexed) != indexed);
        result
    }

    /// Subscribes to the end of the indexed stream.
    pub fn indexed(&self) -> watch::Receiver<Offset> {
        self.indexed.subscribe()
    }

    /// Whether no indexed effect beyond `committed` may have touched these keys.
    pub fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool {
        self.lock().are_clean(keys, committed)
    }

    fn lock(&self) -> MutexGuard<'_, DirtyKeys> {
        // After a panic the index is still valid. It only covers less of the stream.
        self.dirty_keys.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl fmt::Debug for CleanReads {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("CleanReads")
            .field("indexed", &*self.indexed.borrow())
            .finish_non_exhaustive()
    }
}
