//! Keeps the routes current for the whole life of the proxy.
//!
//! The loops here report no failures, because the cell's reports name the same causes.

use super::{DEADLINE, RETRY_PAUSE};
use crate::cell::shard::ShardCell;
use crate::cell::shard::view::{REFRESH_WAIT_MAX, Refreshes};
use crate::session::watched::wait_until;
use futures_util::future::join_all;
use redoubt_client::{ClientError, Freshness, LiveShard};
use redoubt_shards::SlotMap;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, JournalName};
use std::collections::BTreeMap;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

/// How often the proxy asks whether a journal without a leader still exists.
const CHECK_EVERY: Duration = Duration::from_secs(1);

impl ShardCell {
    /// Keeps the routes current, for ever.
    pub(crate) async fn follow_map(&self) {
        let follow = async {
            while self.client.cluster().is_none() {
                self.check_journal().await;
                if self.client.cluster().is_none() {
                    self.env.sleep(RETRY_PAUSE).await;
                }
            }
            let has_leader = AtomicBool::new(true);
            tokio::join!(self.follow_nodes(&has_leader), self.notice_deletion(&has_leader));
        };
        tokio::join!(follow, self.serve_refreshes());
    }

    async fn follow_nodes(&self, has_leader: &AtomicBool) {
        let mut deletions = Deletions::default();
        let on_answer = |map: Option<SlotMap>, live: Vec<LiveShard>| {
            let now = self.env.now();
            has_leader.store(map.is_some(), Ordering::Relaxed);
            self.routes.send_if_modified(|routes| {
                let mut has_changed = false;
                if let Some(map) = &map {
                    let deleted = deletions.find(routes.map(), map, now);
                    has_changed = routes.merge(map, &deleted) | std::mem::take(&mut routes.is_gone);
                }
                routes.update_health(&live, now);
                has_changed
            });
        };
        self.client.follow_shards(on_answer).await;
    }

    async fn notice_deletion(&self, has_leader: &AtomicBool) {
        loop {
            self.env.sleep(CHECK_EVERY).await;
            if !has_leader.load(Ordering::Relaxed) {
                self.check_journal().await;
            }
        }
    }

    /// Notes whether the shard's journal exists. The answer also tells the client its cluster.
    async fn check_journal(&self) {
        let is_gone = match self.client.describe(RPC_DEADLINE).await {
            Ok(_) => false,
            Err(ClientError::Refused { reason, .. }) if self.client.why_gone(reason).is_some() => true,
            Err(_) => return,
        };
        self.routes
            .send_if_modified(|routes| std::mem::replace(&mut routes.is_gone, is_gone) != is_gone);
    }

    /// Fetches the confirmed records of the unsettled shards whenever a client asks for them, for ever.
    async fn serve_refreshes(&self) {
        let mut refreshes = self.refreshes.subscribe();
        loop {
            wait_until(&mut refreshes, Refreshes::is_due).await;
            self.refreshes.send_modify(Refreshes::begin);
            let journals = Vec::from_iter(self.routes.borrow().unsettled());
            let mut fetches = Vec::new();
            for journal in &journals {
                fetches.push(self.fetch(Freshness::Confirmed(journal)));
            }
            let is_stuck = self
                .env
                .timeout(REFRESH_WAIT_MAX, join_all(fetches))
                .await
                .is_err();
            let stuck_at = is_stuck.then(|| self.routes.borrow().map().revisions());
            self.refreshes.send_modify(|refreshes| {
                refreshes.stuck_at = stuck_at;
                refreshes.end();
            });
        }
    }
}

/// For each known shard, the time from which its absence from a followed map shows that it is deleted.
#[derive(Default)]
struct Deletions(BTreeMap<JournalName, BootTime>);

impl Deletions {
    /// Returns the deleted shards of `known`.
    fn find(&mut self, known: &SlotMap, followed: &SlotMap, now: BootTime) -> Vec<JournalName> {
        let (before, mut deleted) = (std::mem::take(&mut self.0), Vec::new());
        let listed = followed.shards.iter().map(|shard| &shard.journal);
        for journal in listed.chain(&followed.unavailable) {
            self.0.insert(journal.clone(), now);
        }
        for shard in &known.shards {
            // A shard that only a fetch has shown may be newer than `followed`.
            let from = before.get(&shard.journal).copied().unwrap_or(now.plus(DEADLINE));
            if self.0.contains_key(&shard.journal) {
                continue;
            }
            if now >= from {
                deleted.push(shard.journal.clone());
            } else {
                self.0.insert(shard.journal.clone(), from);
            }
        }
        deleted
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cell::shard::routes::health::tests::at;
    use crate::cell::shard::routes::tests::two_shards;

    #[test]
    fn a_followed_shard_is_deleted_at_once_and_a_fetched_one_later() {
        let both = two_shards().map().clone();
        let (mut first, mut deletions) = (both.clone(), Deletions::default());
        let second = vec![first.shards.remove(1).journal];
        let mut unavailable = first.clone();
        unavailable.unavailable = second.clone();
        assert!(deletions.find(&first, &both, at(0)).is_empty());
        assert!(deletions.find(&both, &unavailable, at(1)).is_empty());
        assert_eq!(deletions.find(&both, &first, at(2)), second);
        // A late answer to a fetch has brought the shard back.
        assert!(deletions.find(&both, &first, at(3)).is_empty());
        assert!(deletions.find(&both, &first, at(12)).is_empty());
        assert_eq!(deletions.find(&both, &first, at(13)), second);
    }
}
