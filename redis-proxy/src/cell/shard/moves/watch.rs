//! Connects a move to the captured stream, whose effects [`TouchedKeys`] reads.

use super::touched::Changes;
use super::{Mover, TouchedKeys};
use crate::cell::shard::server::ClusterServer;
use crate::cell::shard::{Failure, ShardSession};
use crate::session::Session;
use redoubt_shards::Slots;
use redoubt_types::Offset;
use std::sync::Arc;

/// Notes flushes and changed keys, until it is dropped.
pub(super) struct KeyWatch {
    pub(super) session: Arc<Session>,
    shard: Arc<ShardSession>,
}

impl Mover {
    /// Begins to note flushes, and the keys of `slots` that change from now on.
    pub(super) async fn watch_keys(
        &self,
        server: &mut ClusterServer,
        slots: Slots,
    ) -> Result<KeyWatch, Failure> {
        let watch = KeyWatch {
            session: Arc::clone(&self.session),
            shard: Arc::clone(&self.shard),
        };
        *self.shard.touched() = Some(TouchedKeys::new(slots, self.shard.keyed_commands.clone()));
        let [start] = server.numbers(["master_repl_offset"]).await?;
        if let Some(touched) = &mut *self.shard.touched() {
            touched.start_at(Offset::new(start));
        }
        Ok(watch)
    }
}

impl KeyWatch {
    /// Returns the changes that the server has executed since the last call, once they are committed. The guard notes each write that the
    /// result may lack.
    pub(super) async fn committed_changes(&self) -> Result<Changes, Failure> {
        self.session.commit_barrier().await;
        let frozen = self.shard.cell.routes.borrow().frozen.clone();
        self.shard.guard(|guard| guard.begin_last_round(frozen));
        let changes = self.shard.touched().as_mut().and_then(TouchedKeys::take);
        self.check_not_flushed().map(|()| changes.unwrap_or_default())
    }

    pub(super) fn check_not_flushed(&self) -> Result<(), Failure> {
        match self.shard.touched().as_mut().is_none_or(TouchedKeys::was_flushed) {
            true => Err(Failure::Interrupted(format!(
                "a client flushed {}",
                self.shard.cell.journal()
            ))),
            false => Ok(()),
        }
    }
}

impl Drop for KeyWatch {
    fn drop(&mut self) {
        *self.shard.touched() = None;
    }
}
