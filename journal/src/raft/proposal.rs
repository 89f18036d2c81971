//! Proposes commands, and waits for their verdicts.

use super::config::ProposeError;
use super::machine::JournalState;
use super::node::Node;
use super::types::{Data, TypeConfig};
use crate::append::{Command, Verdict};
use openraft::errors::{ClientWriteError, ForwardToLeader};
use openraft::impls::ProgressResponder;
use openraft::raft::ClientWriteResult;
use redoubt_types::limits::RPC_DEADLINE;
use tokio::sync::oneshot;

/// A pending proposal. It resolves when this node has applied the entry.
pub struct Proposed(pub(super) oneshot::Receiver<ClientWriteResult<TypeConfig>>);

impl Proposed {
    /// Waits for the verdict.
    ///
    /// # Errors
    /// When this node lost the proposal, for example with its leadership. The entry may still be applied elsewhere.
    pub async fn verdict(self) -> Result<Verdict, ProposeError> {
        match self.0.await {
            Ok(Ok(response)) => Ok(response.data),
            Ok(Err(ClientWriteError::ForwardToLeader(f))) => Err(forward(&f)),
            Ok(Err(e)) => Err(ProposeError::NotReady(e.to_string())),
            Err(_) => Err(ProposeError::NotReady("Raft dropped the proposal".into())),
        }
    }
}

impl Node {
    /// Proposes a command. Successive proposals reach the log in order, or not at all.
    ///
    /// # Errors
    /// When this node may not propose. Nothing was proposed in that case.
    pub async fn propose(&self, command: &Command) -> Result<Proposed, ProposeError> {
        if matches!(command, Command::Append(_)) {
            self.throttle().await;
        }
        self.wake().await;
        self.enqueue(command).await
    }

    async fn enqueue(&self, command: &Command) -> Result<Proposed, ProposeError> {
        let (raft, term) = self.leading()?;
        self.admits_command(command, &raft, term)?;
        if let Command::Append(entry) = command {
            self.usage().add(entry.payload.len() as u64, self.env().now());
        }
        let (responder, verdict) = ProgressResponder::complete_only();
        let enqueued = raft
            .client_write_ff(Data(command.encode()), Some(responder))
            .await;
        enqueued.map_err(|fatal| ProposeError::NotReady(fatal.to_string()))?;
        Ok(Proposed(verdict))
    }

    /// Proposes the command that `decide` derives from the current state, and waits for its verdict.
    ///
    /// # Errors
    /// `Ok(Err(_))` is the refusal of `decide`. `Err(_)` is as for [`Node::propose`] and [`Proposed::verdict`].
    pub async fn propose_if<R>(
        &self,
        decide: impl FnOnce(&JournalState) -> Result<Command, R>,
    ) -> Result<Result<Verdict, R>, ProposeError> {
        // Wake the group first, so that no wait comes between the decision and the proposal.
        self.wake().await;
        self.leading()?;
        let command = match decide(&self.state()) {
            Ok(command) => command,
            Err(refused) => return Ok(Err(refused)),
        };
        let proposed = self.enqueue(&command).await?;
        let verdict = self.env().timeout(RPC_DEADLINE, proposed.verdict()).await;
        verdict
            .map_err(|e| ProposeError::NotReady(e.to_string()))?
            .map(Ok)
    }
}

pub(super) fn forward(f: &ForwardToLeader<TypeConfig>) -> ProposeError {
    match &f.leader_node {
        Some(peer) => ProposeError::NotLeader {
            leader: Some(peer.address.clone()),
        },
        None => ProposeError::NotReady(f.to_string()),
    }
}
