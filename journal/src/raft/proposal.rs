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

/// A proposal on its way; resolves when it was applied on this node.
pub struct Proposed(pub(super) oneshot::Receiver<ClientWriteResult<TypeConfig>>);

impl Proposed {
    /// Waits for the verdict.
    ///
    /// # Errors
    /// When the entry may or may not be applied elsewhere.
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
    /// Proposes a command. Proposals made one after the other reach the log in that order, or not at all.
    ///
    /// # Errors
    /// When this node may not propose; nothing was proposed then.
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

    /// Proposes a command that is decided by `decide` from the state that it will be proposed against, and
    /// waits for its verdict.
    ///
    /// # Errors
    /// `Ok(Err(_))` is `decide`'s own refusal; `Err(_)` as for [`Node::propose`] and [`Proposed::verdict`].
    pub async fn propose_if<R>(
        &self,
        decide: impl FnOnce(&JournalState) -> Result<Command, R>,
    ) -> Result<Result<Verdict, R>, ProposeError> {
        // Before the decision, so that nothing waits between it and the proposal.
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
