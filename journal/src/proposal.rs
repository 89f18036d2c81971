//! Proposes commands, and waits for their outcomes.

use super::election::heartbeat::Heartbeats;
use crate::admission::{AdmissionOutcome, AppendEntry, Command, LogEntry, SettingsChange};
use crate::raft::ProposeError;
use crate::raft::consensus::{Consensus, Raft, not_leader_error};
use crate::raft::state_machine::JournalState;
use crate::raft::types::{EncodedCommand, Peer, StoredMembership, TypeConfig};
use crate::space::budget::DiskSpace;
use bytes::Bytes;
use openraft::errors::ClientWriteError;
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use openraft::{ChangeMembers, Membership, Precondition};
use redoubt_env::blocking::lock;
use redoubt_env::{Env, simulation};
use redoubt_types::Histogram;
use redoubt_types::limits::RPC_DEADLINE;
use std::future::poll_fn;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll};
use tokio::sync::oneshot;

/// A pending proposal. It resolves when this node has applied the entry.
pub struct PendingProposal(pub(crate) oneshot::Receiver<ClientWriteResult<TypeConfig>>);

impl PendingProposal {
    async fn submit(raft: &Raft, command: EncodedCommand) -> Result<Self, ProposeError> {
        let (responder, outcome) = ProgressResponder::complete_only();
        let enqueued = raft.client_write_ff(command, Some(responder)).await;
        enqueued.map_err(|fatal| ProposeError::NotReady(fatal.to_string()))?;
        Ok(PendingProposal(outcome))
    }

    /// Waits for the outcome.
    ///
    /// # Errors
    /// When this node lost track of the proposal, for example because it lost the leadership. The entry may still be applied elsewhere.
    pub async fn verdict(mut self) -> Result<AdmissionOutcome, ProposeError> {
        poll_fn(|cx| self.poll_verdict(cx)).await
    }

    pub(crate) fn poll_verdict(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<Result<AdmissionOutcome, ProposeError>> {
        Pin::new(&mut self.0).poll(cx).map(|result| match result {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(ClientWriteError::ForwardToLeader(f))) => Err(not_leader_error(&f)),
            Ok(Err(e)) => Err(ProposeError::NotReady(e.to_string())),
            Err(_) => Err(ProposeError::NotReady(
                "Raft stopped processing the request, so its outcome is unknown".into(),
            )),
        })
    }
}

/// Describes the appends that this node has committed as the leader.
pub(crate) struct AppendHistograms {
    /// The time from reading an append to its response.
    pub(crate) durations: Histogram,
    pub(crate) longest: redoubt_types::RecentPeak,
    pub(crate) sizes: Histogram,
}

impl Default for AppendHistograms {
    fn default() -> Self {
        AppendHistograms {
            durations: Histogram::of_latencies(),
            longest: Default::default(),
            sizes: Histogram::of_sizes(),
        }
    }
}

/// Proposes commands and membership changes, if this node leads and the disks have space.
pub(crate) struct Proposer {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) heartbeats: Arc<Heartbeats>,
}

impl Proposer {
    /// Proposes a command. Successive proposals reach the log in order, or not at all.
    ///
    /// # Errors
    /// When this node may not propose. Nothing was proposed in that case.
    pub(crate) async fn propose(&self, command: &Command) -> Result<PendingProposal, ProposeError> {
        if matches!(command, Command::Append(_)) {
            self.space.quota.throttle().await;
        }
        simulation::delay_at("a proposal is delayed").await;
        self.heartbeats.wake().await;
        self.enqueue(command).await
    }

    /// Proposes an append of the source, like [`Proposer::propose`].
    pub(crate) async fn propose_mirrored(
        &self,
        revision: u64,
        append: AppendEntry,
    ) -> Result<PendingProposal, ProposeError> {
        self.space.quota.throttle().await;
        self.heartbeats.wake().await;
        self.enqueue_as(&Command::Append(append), |append| {
            LogEntry::encode_mirrored(revision, append)
        })
        .await
    }

    async fn enqueue(&self, command: &Command) -> Result<PendingProposal, ProposeError> {
        let state = || self.consensus.state();
        if matches!(
            command,
            Command::Append(_) | Command::Acquire(_) | Command::Renew { .. }
        ) && state().admission.region().partner.is_some()
        {
            self.consensus.leading()?;
            let checked = lock(&self.consensus.link).check_write(&state().admission, self.env.now());
            checked.map_err(|why| ProposeError::NotReady(why.to_owned()))?;
        }
        self.enqueue_as(command, Command::encode).await
    }

    async fn enqueue_as(
        &self,
        command: &Command,
        encode: impl FnOnce(&Command) -> Bytes,
    ) -> Result<PendingProposal, ProposeError> {
        let (raft, term) = self.consensus.leading()?;
        self.space.admits_command(command, &raft, term)?;
        if let Command::Append(entry) = command {
            let bytes = entry.payload.len() as u64;
            self.space.quota.usage().record_append(bytes, self.env.now());
        }
        PendingProposal::submit(&raft, EncodedCommand(encode(command))).await
    }

    /// Proposes the next revision of the settings, and waits for its outcome.
    pub(crate) async fn propose_settings(
        &self,
        change: &SettingsChange,
    ) -> Result<AdmissionOutcome, ProposeError> {
        self.heartbeats.wake().await;
        let (raft, term) = self.consensus.leading()?;
        // Clients must not use up the reserve. An admin's change may be needed before any cell can serve, and so may the first revision.
        match change.epoch.is_some() && change.revision() > 1 {
            true => self.space.admits_data(&raft, term)?,
            false => self.space.admits_control_entry(&raft)?,
        }
        let proposed = PendingProposal::submit(&raft, EncodedCommand(change.encode())).await?;
        self.await_outcome(proposed).await
    }

    /// Proposes an encoded change of the slot record or the region record, and waits for its outcome.
    pub(crate) async fn propose_control(&self, entry: Bytes) -> Result<AdmissionOutcome, ProposeError> {
        self.heartbeats.wake().await;
        let (raft, _) = self.consensus.leading()?;
        self.space.admits_control_entry(&raft)?;
        let proposed = PendingProposal::submit(&raft, EncodedCommand(entry)).await?;
        self.await_outcome(proposed).await
    }

    async fn await_outcome(&self, proposed: PendingProposal) -> Result<AdmissionOutcome, ProposeError> {
        if simulation::injects("a proposal's outcome is lost") {
            return Err(ProposeError::NotReady(
                "the proposal's outcome is unknown".to_owned(),
            ));
        }
        let outcome = self.env.timeout(RPC_DEADLINE, proposed.verdict()).await;
        outcome.map_err(|e| ProposeError::NotReady(e.to_string()))?
    }

    /// Proposes the command that `decide` derives from the current state, and waits for its outcome.
    ///
    /// # Errors
    /// `Ok(Err(_))` holds the error that `decide` returned. `Err(_)` has the same meaning as in [`Proposer::propose`] and
    /// [`PendingProposal::verdict`].
    pub(crate) async fn propose_if<R>(
        &self,
        decide: impl FnOnce(&JournalState) -> Result<Command, R>,
    ) -> Result<Result<AdmissionOutcome, R>, ProposeError> {
        // Waking an idle Raft group can take time. Do it before the decision, so that the proposal follows the decision without a wait.
        // No entry is applied between the two, because the state machine runs on this thread too.
        self.heartbeats.wake().await;
        self.consensus.leading()?;
        let command = match decide(&self.consensus.state()) {
            Ok(command) => command,
            Err(refused) => return Ok(Err(refused)),
        };
        let proposed = self.enqueue(&command).await?;
        self.await_outcome(proposed).await.map(Ok)
    }

    /// Changes the membership if it still equals `seen`. With `retain`, removed voters stay as learners.
    pub(crate) async fn write_members(
        &self,
        raft: &Raft,
        seen: &StoredMembership,
        change: impl Into<ChangeMembers<u64, Peer>>,
        retain: bool,
    ) -> Result<(), ProposeError> {
        self.heartbeats.wake().await;
        self.consensus.leading()?;
        check_is_member(seen.membership(), self.consensus.identity().node.get())?;
        let if_seen: [Precondition<TypeConfig>; 1] = [Precondition::LastMembershipLogId {
            last_membership_log_id: *seen.log_id(),
        }];
        let changed = raft.change_membership_if(change, retain, if_seen);
        let changed = self.env.timeout(RPC_DEADLINE, changed).await;
        let changed = changed.map_err(|e| ProposeError::NotReady(e.to_string()))?;
        changed
            .map(drop)
            .map_err(|e| ProposeError::NotReady(e.to_string()))
    }
}

/// A node that is elected between the two halves of its own removal finishes that change, and leads for a moment longer. openraft does not
/// allow that leader to change the members again.
fn check_is_member(membership: &Membership<u64, Peer>, leader: u64) -> Result<(), ProposeError> {
    match membership.get_node(&leader) {
        Some(_) => Ok(()),
        None => Err(ProposeError::NotReady(
            "the leader was removed from the cluster, and is about to step down".to_owned(),
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn a_leader_may_finish_its_own_removal_but_makes_no_later_change() {
        let (old, new) = (BTreeSet::from([1, 2, 3]), BTreeSet::from([1, 3]));
        let joint = Membership::new_with_defaults(vec![old, new.clone()], []);
        let finished = Membership::new_with_defaults(vec![new], []);
        assert!(check_is_member(&joint, 2).is_ok() && check_is_member(&finished, 1).is_ok());
        assert!(matches!(
            check_is_member(&finished, 2),
            Err(ProposeError::NotReady(_))
        ));
    }
}
