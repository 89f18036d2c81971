//! Takes a node out of service while it repairs corruption on its disk.
//!
//! Nothing may write to a directory during its repair. So when a running node finds corruption, the node shuts down cleanly, runs the same
//! repair as at startup, and rejoins the cluster. The node shuts down only if the other nodes form a quorum without it. Until then it keeps
//! running, and reads of the corrupt data return an error. A leader hands over its leadership first.
//!
//! Two nodes may find corruption at the same time. So each node waits a random time and then checks which other nodes respond. A node under
//! repair does not respond, so the second node normally sees that the first has left. If both nodes leave anyway, the quorum returns once
//! they are repaired, because a repair needs no leader.

use crate::election::leader_transfer::LeaderTransfer;
use crate::raft::consensus::Consensus;
use crate::raft::types::has_joint_majority;
use crate::storage::{Rot, Storage};
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use redoubt_env::Env;
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

/// The pause between two checks of the other nodes.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Decides when this node closes its copy of a journal to repair damage on the disk.
pub(crate) struct RepairTrigger {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) transfer: Arc<LeaderTransfer>,
    pub(crate) storage: Storage,
}

impl RepairTrigger {
    /// Waits until damage is found on this node's disk, and the other nodes can form a quorum without this node.
    pub(crate) async fn must_step_aside(&self) -> Rot {
        let mut found = self.storage.rot();
        let Ok(Some(rot)) = found.wait_for(Option::is_some).await.map(|rot| rot.clone()) else {
            // The storage has closed, which is reported elsewhere.
            return std::future::pending().await;
        };
        loop {
            let jitter_ms = self.env.random_nonzero() % CHECK_INTERVAL.as_millis() as u64;
            self.env.sleep(Duration::from_millis(jitter_ms)).await;
            match self.check_quorum_without_self().await {
                Ok(()) => break,
                Err(why) => tracing::error!(
                    path = %rot.path.display(),
                    "a file is damaged, and the repair waits until the other nodes have a quorum without this node: {why}"
                ),
            }
            self.env.sleep(CHECK_INTERVAL).await;
        }
        self.transfer.hand_over().await;
        rot
    }

    /// Checks that a quorum of voters responds, not counting this node.
    async fn check_quorum_without_self(&self) -> Result<(), String> {
        let raft = self.consensus.raft().map_err(|e| e.to_string())?;
        let membership = raft.metrics().borrow_watched().membership_config.clone();
        let me = self.consensus.identity().node.get();
        let others = membership.nodes().filter(|(id, _)| **id != me);
        let requests = others
            .map(|(id, peer)| async move { self.consensus.check_responds(*id, peer).await.map(|()| *id) });
        let responses = join_all(requests).await;
        let responding: BTreeSet<u64> = responses.iter().flatten().copied().collect();
        let configs = membership.membership().get_joint_config();
        if has_joint_majority(configs, |id| responding.contains(&id)) {
            Ok(())
        } else {
            let (count, all) = (responding.len(), responses.len());
            let why: Vec<String> = responses.into_iter().filter_map(Result::err).collect();
            Err(format!(
                "only {count} of {all} other nodes answer: {}",
                why.join(" ")
            ))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_dispensable_only_if_the_rest_is_a_majority_of_all() {
        let set = |ids: &[u64]| ids.iter().copied().collect::<BTreeSet<u64>>();
        let is_majority = |responding: &BTreeSet<u64>, voters: &BTreeSet<u64>| {
            has_joint_majority(std::slice::from_ref(voters), |id| responding.contains(&id))
        };
        assert!(is_majority(&set(&[2, 3]), &set(&[1, 2, 3])));
        assert!(!is_majority(&set(&[3]), &set(&[1, 2, 3])), "one of three");
        assert!(!is_majority(&set(&[]), &set(&[1])), "the only one");
        assert!(!is_majority(&set(&[2, 9]), &set(&[1, 2, 3])), "9 has no vote");
        assert!(!is_majority(&set(&[2, 3]), &set(&[1, 2, 3, 4])), "two of four");
    }
}
