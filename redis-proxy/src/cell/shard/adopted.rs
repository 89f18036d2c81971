//! Looks after an adopted server, which stays a member of its stock cluster until its handover.
//!
//! That cluster can still move a slot. Suppose that `redis-cli --cluster reshard` moves slot 5 from the master of shard A to that of B.
//! A's journal then holds a `DEL` for each key, and B's journal holds the keys. A new cell of A would serve the slot without them (S21).
//!
//! So A disowns a slot as soon as it begins to leave, and no cell serves it until an administrator assigns it. Meanwhile no adopted
//! server is handed over, because only those servers can finish or undo the migration.

use super::nodes::Nodes;
use super::server::{ClusterServer, words};
use super::server::{NODE_TIMEOUT_MS_MIN, connect};
use super::{Failure, ShardCell};
use crate::session::upstream::Upstream;
use crate::session::upstream::remedy;
use redoubt_env::planted;
use redoubt_shards::{Change, SlotMap, SlotRecord};
use redoubt_types::warning::Topic;
use redoubt_types::{Epoch, RunId};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// The pause between two comparisons of the slots.
const COMPARE_EVERY: Duration = Duration::from_millis(200);
/// How long the last comparison of a session may delay the next cell.
const LAST_COMPARISON_MAX: Duration = Duration::from_secs(1);

/// An adopted server in one epoch.
pub(crate) struct AdoptedServer {
    pub(crate) cell: Arc<ShardCell>,
    pub(crate) upstream: Upstream,
    pub(crate) run_id: RunId,
    pub(crate) epoch: Epoch,
    pub(crate) connection: Option<ClusterServer>,
}

impl AdoptedServer {
    /// Makes the server ready for a session.
    pub(crate) async fn prepare(&mut self, server: &mut ClusterServer) -> Result<(), Failure> {
        let nodes = server.nodes().await?;
        let deleted = &(&self.cell.record().slots - &nodes.own_slots) - &nodes.other_slots;
        if !deleted.is_empty() {
            return Err(Failure::Refused(format!(
                "the adopted server lacks the slots {:.200}: start a new cell, or add them with CLUSTER ADDSLOTS",
                deleted.to_string()
            )));
        }
        // A stock master stops serving when it misses the owner of any slot, or half of all masters.
        let independence =
            format!("CONFIG SET cluster-require-full-coverage no cluster-node-timeout {NODE_TIMEOUT_MS_MIN}");
        server.call_all(&[words(independence)]).await?;
        self.compare().await.map(drop)
    }

    /// Compares the slots until a handover of this epoch is requested and allowed. Publishes the reason against one in `refusal`.
    pub(crate) async fn wait_for_handover(
        &mut self,
        mut requests: watch::Receiver<Option<Epoch>>,
        refusal: &watch::Sender<String>,
    ) {
        let mut retry = self.cell.env.retry();
        loop {
            let is_requested = *requests.borrow_and_update() == Some(self.epoch);
            match self.compare().await.inspect(|_| retry.succeeded()) {
                Ok(why) if why == *refusal.borrow() => {}
                Ok(why) => {
                    if !why.is_empty() {
                        tracing::error!("this cell refuses a handover: {why}");
                    }
                    refusal.send_replace(why);
                }
                // The last result stays, so a server that has stopped answering can still be replaced.
                Err(error) => {
                    let failed =
                        "can't compare the adopted server's slots with the shard's slots in the journal";
                    let warning = remedy::warning(Topic::Retry, failed, &error, &self.upstream);
                    retry.failed(self.cell.env.now(), warning);
                }
            }
            if is_requested && refusal.borrow().is_empty() {
                return;
            }
            drop(self.cell.env.timeout(COMPARE_EVERY, requests.changed()).await);
        }
    }

    /// Compares the slots behind the session's last captured byte. The caller MUST NOT have released the lease yet.
    pub(crate) async fn finish(mut self) {
        let env = self.cell.env.clone();
        drop(env.timeout(LAST_COMPARISON_MAX, self.compare()).await);
    }

    /// Disowns the slots that leave the server. Returns the reason against a handover, or an empty string.
    async fn compare(&mut self) -> Result<String, Failure> {
        if planted::on("s21_resharded_slot_is_served") {
            return Ok(String::new());
        }
        let mut server = match self.connection.take() {
            Some(server) => server,
            None => connect(&self.cell.env, &self.upstream, self.run_id).await?,
        };
        // A slot that is assigned during the call must not be judged by the server's older answer.
        let (before, nodes) = (self.cell.record().slots, server.nodes().await?);
        self.connection = Some(server);
        let leaving = &before & &(&nodes.other_slots | &nodes.migrating);
        let disown = |record: &SlotRecord| {
            let slots = &record.slots & &leaving;
            (!slots.is_empty()).then_some(Change::Disown(slots))
        };
        self.cell.commit(self.epoch, disown).await?;
        let record = self.cell.record();
        Ok(refusal(&nodes, &record, self.cell.routes.borrow().map()).unwrap_or_default())
    }
}

/// Returns the reason against a handover, with the next step of its remedy.
fn refusal(nodes: &Nodes, record: &SlotRecord, map: &SlotMap) -> Option<String> {
    let faults = [
        (
            &nodes.migrating | &nodes.importing,
            "is moving",
            "wait until that migration ends, or run `redis-cli --cluster fix`",
        ),
        (
            map.unowned(),
            "has moved",
            "use `redoubt shards assign` to give them to the shard whose adopted server has their keys",
        ),
        (
            &nodes.own_slots - &record.slots,
            "has reassigned to this server",
            "if that shard still claims them after a while, copy their keys to it, and send CLUSTER DELSLOTS to this server",
        ),
    ];
    let (slots, fault, remedy) = faults.into_iter().find(|(slots, ..)| !slots.is_empty())?;
    // A journal node refuses a report with a long text.
    let slots = slots.to_string();
    Some(format!(
        "the adopted cluster {fault} the slots {slots:.200}: {remedy}"
    ))
}
