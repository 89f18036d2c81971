//! Decides which slots a standby may read from its own server.

use super::ShardCell;
use super::routes::Routes;
use redoubt_client::ConfirmedTail;
use redoubt_shards::Slots;
use std::time::Duration;

impl ShardCell {
    /// Whether the newest known record gives this shard the slot.
    pub(crate) fn lists_slot(&self, slot: u16) -> bool {
        let routes = self.routes.borrow();
        routes
            .map()
            .record(self.journal())
            .is_none_or(|record| record.slots.contains(slot))
    }

    /// Returns the slots that the shard served at `tail`. Waits up to `wait` for that revision of the record. Returns `None` if only the
    /// master can tell.
    pub(crate) async fn readable_slots(&self, tail: &ConfirmedTail, wait: Duration) -> Option<Slots> {
        let revision = |routes: &Routes| {
            routes
                .map()
                .record(self.journal())
                .map_or(0, |record| record.revision)
        };
        if revision(&self.routes.borrow()) < tail.shard_revision {
            let mut routes = self.routes.subscribe();
            let known = routes.wait_for(|routes| revision(routes) >= tail.shard_revision);
            drop(self.env.timeout(wait, known).await.ok()?);
        }
        let routes = self.routes.borrow();
        let record = routes.map().record(self.journal())?;
        // After a recovery, a master first compares the record with those of the other shards (S16).
        let is_compared = Some(record.master.as_ref()?.cluster) == self.client.cluster();
        // An adopted server writes under the first replid, and its stock cluster may move its slots (S21).
        let is_settled = is_compared && !record.is_loading && !tail.is_first_replid;
        (is_settled && record.revision == tail.shard_revision).then(|| routes.map().served_by(self.journal()))
    }
}
