//! Lets a cell without a standby compact a full journal, although its uncommitted writes have overrun the backlog.
//!
//! A compaction compares its base with the master, and reads the master's uncommitted writes from the backlog for that. Backpressure keeps
//! ordinary writes within the backlog, but one large write can exceed it. The journal then can't commit that write without a compaction,
//! and the compaction can't read it.
//!
//! So the cell ends its session. No client has a reply to the uncommitted writes. The replay feeds the server again, and the compaction
//! compares with that replica. The cell takes over only when the journal has space, because another large write would block it again.

use crate::cell::service::standbys::fit_standbys;
use crate::session::context::CellContext;
use crate::session::{EndReason, Session};
use redoubt_client::NodeStatus;
use redoubt_env::blocking::lock;
use redoubt_types::Offset;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::with_remedy;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two checks. An overrun is checked only if the journal's tail has not moved for this long.
const CHECK_EVERY: Duration = Duration::from_secs(1);

/// The task that watches for such an overrun.
pub(crate) struct FullJournal {
    pub(crate) context: Arc<CellContext>,
    pub(crate) serving: watch::Receiver<Option<Arc<Session>>>,
    /// Why the cell must not take over yet.
    pub(crate) refusal: watch::Sender<Option<String>>,
}

impl FullJournal {
    /// Runs for ever. `offsets` returns the journal's tail and the server's offset, as they were last seen.
    pub(crate) async fn run(self, offsets: impl Fn() -> (Option<Offset>, Offset)) {
        let (env, mut last_tail) = (&self.context.env, None);
        loop {
            env.sleep(CHECK_EVERY).await;
            let (tail, offset) = offsets();
            let is_stalled = std::mem::replace(&mut last_tail, tail) == tail;
            let Some(session) = self.serving.borrow().clone() else {
                continue;
            };
            let backlog = *lock(&session.services.backlog);
            let uncommitted = tail.and_then(|tail| offset.since(tail)).unwrap_or(0);
            // An adopted master may have acknowledged those writes to its direct clients.
            if is_stalled
                && uncommitted > backlog.held
                && !backlog.is_adopted
                && self.blocks_compaction().await
            {
                self.refusal.send_replace(Some(with_remedy(
                    "the journal is full, so the server stays a replica until a compaction has freed space",
                    "Wait for that compaction. Or raise the journal's quota, or free space on the nodes' disks.",
                )));
                session.end(EndReason::CaptureLost(
                    "the journal is full, and its compaction can't read the uncommitted writes from the server's backlog".to_owned(),
                ));
                drop(session);
                while self.is_full(&self.statuses().await).await {
                    env.sleep(CHECK_EVERY / 4).await;
                }
                self.refusal.send_replace(None);
            }
        }
    }

    /// Whether the journal is full, a compaction has failed, and no standby can be compared with.
    async fn blocks_compaction(&self) -> bool {
        let statuses = self.statuses().await;
        let mut compactions = statuses.iter().filter_map(|status| status.compaction.as_ref());
        compactions.any(|compaction| compaction.failures > 0)
            && self.is_full(&statuses).await
            // The demotion would drop a write that only the master has (H36).
            && (self.context.client.findings(RPC_DEADLINE).await).is_ok_and(|it| !it.is_master_unique)
            && fit_standbys(&self.context)
                .await
                .is_some_and(|(_, standbys)| standbys.is_empty())
    }

    async fn statuses(&self) -> Vec<NodeStatus> {
        let statuses = self.context.client.status().await;
        statuses.into_iter().flat_map(|(_, status)| status).collect()
    }

    /// Whether the journal has used its quota, or too few of the nodes that answer have space for data.
    async fn is_full(&self, statuses: &[NodeStatus]) -> bool {
        let is_short = |status: &&NodeStatus| matches!(status.disk.condition.as_str(), "low" | "full");
        let short = statuses.iter().filter(is_short).count();
        let members = statuses.iter().map(|status| status.members.len()).max();
        if short > 0 && statuses.len() - short <= members.unwrap_or(0) / 2 {
            return true;
        }
        let space = self.context.client.space(RPC_DEADLINE).await;
        space.is_ok_and(|space| space.quota.is_some_and(|quota| space.used >= quota))
    }
}
