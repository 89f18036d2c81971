//! Lets the proxy send a read's reply without waiting for a commit, if no uncommitted effect has touched the read's keys. Such a read is
//! *clean*. An *effect* is a change that the server has written to its replication stream.
//!
//! This module wraps the index [`DirtyKeys`] in a lock, and lets tasks wait until the stream is indexed up to an offset. Capture feeds the
//! index, and the tasks that hold replies query it.
//!
//! **Why the reply to a clean read may be sent at once.** After the read, the proxy sends a barrier, which asks for the server's
//! replication offset. So every effect that the read can have seen ends at or before that offset. Once the stream is captured up to that
//! offset, all of those effects are indexed. If all effects that may have touched the read's keys are committed, the read shows only
//! durable data, even if the other effects are lost. Like every reply, this reply must also pass the lease check that prevents stale
//! replies (H14).
//!
//! **Where a clean read stands in the order of all commands.** Let C be the committed offset at the time when the reply is sent. The read
//! counts as executed at C. If a write was acknowledged before the client sent the read, that write lies before C. No effect between C and
//! the read's real execution touches the read's keys, so the read has the same result at both points. This also holds for a read of several
//! keys. A read never overtakes an earlier write of the same client, because replies are sent in order.
//!
//! Each of these conditions has a test that fails if the condition is removed: see `h21_…` in `hold`, `forward/shared` and
//! `redis-proxy/tests`.

pub(crate) mod dirty_keys;

use crate::protocol::command_keys::KeyedCommands;
use dirty_keys::{DirtyKeys, ReadKeys};
use redoubt_types::Offset;
use std::fmt;
use std::sync::{Mutex, MutexGuard, OnceLock, PoisonError};
use tokio::sync::watch;

/// One session's index.
pub struct CleanReads {
    dirty_keys: Mutex<DirtyKeys>,
    /// The server's command table, which is read when the session begins. Until the table is known, every effect counts as touching all
    /// keys.
    command_table: OnceLock<KeyedCommands>,
    indexed: watch::Sender<Offset>,
}

impl CleanReads {
    /// Creates the index of a new session. All bytes before `start` are already committed.
    pub fn new(start: Offset) -> Self {
        CleanReads {
            dirty_keys: Mutex::new(DirtyKeys::new(start)),
            command_table: OnceLock::new(),
            indexed: watch::Sender::new(start),
        }
    }

    /// Sets the server's command table. The table does not change within a session, so later calls have no effect.
    pub(crate) fn set_keyed(&self, keyed: KeyedCommands) {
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

    /// Returns a receiver for the offset up to which the stream is indexed.
    pub(crate) fn indexed(&self) -> watch::Receiver<Offset> {
        self.indexed.subscribe()
    }

    /// Returns the offset up to which the stream is indexed.
    pub(crate) fn indexed_end(&self) -> Offset {
        *self.indexed.borrow()
    }

    /// Whether these keys are clean. They are not clean if any indexed effect beyond `committed` may have touched them.
    pub(crate) fn are_clean(&self, keys: &ReadKeys, committed: Offset) -> bool {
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
