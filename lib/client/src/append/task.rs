//! Runs an append stream: finds the leader, sends it the window's entries and handles its responses.

use super::window::{AppendResponse, AppendStart, Appended, OutgoingEntry, ResponseOutcome, Window};
use crate::client::{Client, ClientShared, NodeResponse};
use crate::error::{AppendError, ClientError};
use crate::health::{NodeSearch, SearchStep, SearchTarget};
use crate::nodes::NodeFault;
use crate::reason::Reason;
use crate::refusal::{Refusal, RefusalScope};
use bytes::Bytes;
use redoubt_env::planted;
use redoubt_proto::v1::{self, append_response};
use redoubt_types::limits::{APPEND_SILENCE_MAX, APPEND_WINDOW_ENTRIES, RPC_DEADLINE};
use redoubt_types::{BootTime, Offset, WallTime};
use std::convert::Infallible;
use std::sync::Arc;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Status;

/// An entry that the writer has pushed.
#[derive(Debug)]
pub(super) struct PushedEntry {
    pub(super) payload: Bytes,
    pub(super) captured: WallTime,
}

/// Why the stream to one node ended.
enum StreamEnd {
    /// The node failed, or broke the protocol.
    Fault(NodeFault),
    /// The node refused. All unanswered entries must be sent again.
    Resend(Refusal),
    /// The node refused an entry, and the refusal may be permanent. To find out, the task must ask a quorum for the journal's position.
    CheckQuorum(Refusal),
    /// The append stream ends permanently.
    Final(AppendError),
    /// The writer has dropped its appender.
    Dropped,
}

impl StreamEnd {
    fn fault(why: impl Into<String>) -> Self {
        StreamEnd::Fault(NodeFault(why.into()))
    }
}

impl From<NodeFault> for StreamEnd {
    fn from(fault: NodeFault) -> Self {
        StreamEnd::Fault(fault)
    }
}

/// The task that sends one appender's entries to the leader.
pub(super) struct AppendTask {
    client: Client,
    start: AppendStart,
    /// Every request carries the cluster id and the replid, so both are formatted in advance.
    cluster_id: String,
    replid: String,
    window: Window,
    pushed: mpsc::Receiver<PushedEntry>,
    response_sender: mpsc::Sender<Result<Appended, AppendError>>,
    search: NodeSearch,
}

impl AppendTask {
    pub(super) fn new(
        inner: Arc<ClientShared>,
        start: AppendStart,
        pushed: mpsc::Receiver<PushedEntry>,
        response_sender: mpsc::Sender<Result<Appended, AppendError>>,
    ) -> Self {
        let search = inner.nodes.new_search(SearchTarget::Leader);
        AppendTask {
            cluster_id: inner.cluster_id(),
            replid: start.replid.to_string(),
            client: Client {
                inner,
                read_ahead: crate::tail::ReadAhead::LARGE,
            },
            start,
            window: Window::new(start.start, start.chain),
            pushed,
            response_sender,
            search,
        }
    }

    pub(super) async fn run(mut self) {
        loop {
            if self.window.is_empty() {
                match self.pushed.recv().await {
                    Some(pushed) => self.window.push(pushed.payload, pushed.captured),
                    None => return,
                }
            }
            let node = match self.client.inner.nodes.next_step(&mut self.search) {
                SearchStep::Node(node) => node,
                SearchStep::Pause(pause) => {
                    self.client.inner.env.sleep(pause).await;
                    continue;
                }
            };
            let Err(stream_end) = self.run_stream(node).await;
            match stream_end {
                StreamEnd::Fault(fault) => self.client.inner.nodes.record_failure(node, &fault),
                StreamEnd::Resend(refused) => {
                    self.record_refusal(node, &refused);
                    // A single node may lack the journal for a while. Ask the other nodes whether the journal was deleted or replaced.
                    if refused.scope() == RefusalScope::ThisNode
                        && let Err(ClientError::Refused { reason, message }) =
                            self.client.describe(RPC_DEADLINE).await
                    {
                        return self.finish(AppendError::Refused { reason, message }).await;
                    }
                }
                StreamEnd::CheckQuorum(refused) => {
                    if let Some(error) = self.check_with_quorum(refused).await {
                        return self.finish(error).await;
                    }
                }
                StreamEnd::Final(error) => return self.finish(error).await,
                StreamEnd::Dropped => return,
            }
        }
    }

    async fn finish(self, error: AppendError) {
        // This fails only if the writer is gone, and then nobody needs the error.
        let _ = self.response_sender.send(Err(error)).await;
    }

    fn record_refusal(&self, node: usize, refused: &Refusal) {
        let nodes = &self.client.inner.nodes;
        let (endpoint, offset) = (nodes.endpoint(node), self.window.committed().get());
        let (reason, message) = (refused.reason, refused.message.as_str());
        tracing::debug!(node = endpoint, offset, %reason, message, "an append was refused and is repeated");
        match refused.scope() {
            RefusalScope::Temporary if reason == Reason::NotLeader => {
                nodes.record_not_leader(node, refused.leader.as_deref())
            }
            RefusalScope::Temporary | RefusalScope::Everywhere => nodes.health().record_response(node),
            RefusalScope::ThisNode | RefusalScope::ThisNodeTemporary => {
                nodes.record_failure(node, &NodeFault(message.to_owned()))
            }
        }
    }

    /// Returns the final error if the quorum's state proves that the refusal is permanent.
    async fn check_with_quorum(&self, refused: Refusal) -> Option<AppendError> {
        match self.client.describe(RPC_DEADLINE).await {
            Ok(found) if found.writer.epoch > Some(self.start.epoch) => {
                let message = format!("{}; the epoch is {:?} now", refused.message, found.writer.epoch);
                Some(AppendError::Fenced(message))
            }
            Ok(found) if self.window.is_retry_useless(&found.position) => {
                let (end, chain) = (found.position.pending_end, found.position.pending_chain);
                let message = format!("{}; a quorum stands at {end} with chain {chain}", refused.message);
                Some(AppendError::Refused {
                    reason: refused.reason,
                    message,
                })
            }
            Err(ClientError::Refused { reason, message }) => Some(AppendError::Refused { reason, message }),
            Ok(_) | Err(_) => None,
        }
    }

    /// Runs one stream to `node` until it ends.
    async fn run_stream(&mut self, node: usize) -> Result<Infallible, StreamEnd> {
        let client = self.client.clone();
        let inner = &client.inner;
        if let NodeResponse::Refused(refused) = client.ensure_cluster_known(node, RPC_DEADLINE).await? {
            return Err(StreamEnd::Resend(refused));
        }
        self.cluster_id = inner.cluster_id();
        let mut journal = inner.nodes.journal(node)?;
        // The channel has space for as many entries as the window can hold, so a send never finds the channel full.
        let (requests, request_receiver) = mpsc::channel(APPEND_WINDOW_ENTRIES);
        self.window.on_stream_opened();
        // Queue entries before awaiting the call: a node may not respond at all until it has the first entry.
        self.send_ready_entries(&requests)?;
        let opening = journal.append(ReceiverStream::new(request_receiver));
        let mut responses = inner.nodes.call(RPC_DEADLINE, opening).await?;
        let mut last_response_at = inner.env.now();
        let mut is_leader_recorded = false;
        loop {
            // A coarse periodic timer is enough, and saves one timer per entry.
            let mut tick = std::pin::pin!(inner.env.sleep(APPEND_SILENCE_MAX / 4));
            loop {
                tokio::select! {
                    biased;
                    response = responses.message() => {
                        last_response_at = inner.env.now();
                        self.handle_response(response).await?;
                        if !is_leader_recorded {
                            is_leader_recorded = true;
                            inner.nodes.record_leader(node);
                            self.search = inner.nodes.new_search(SearchTarget::Leader);
                        }
                        self.send_ready_entries(&requests)?;
                    }
                    pushed = self.pushed.recv() => {
                        let pushed = pushed.ok_or(StreamEnd::Dropped)?;
                        self.window.push(pushed.payload, pushed.captured);
                        while let Ok(pushed) = self.pushed.try_recv() {
                            self.window.push(pushed.payload, pushed.captured);
                        }
                        self.send_ready_entries(&requests)?;
                    }
                    () = &mut tick => break,
                }
            }
            self.check_silence(last_response_at)?;
        }
    }

    fn check_silence(&self, last_response_at: BootTime) -> Result<(), StreamEnd> {
        let now = self.client.inner.env.now();
        match self.window.waiting_since() {
            Some(since) if now.since(since.max(last_response_at)) > APPEND_SILENCE_MAX => {
                let waited = now.since(since);
                Err(StreamEnd::fault(format!("appends are unanswered for {waited:?}")))
            }
            _ => Ok(()),
        }
    }

    /// Passes all entries that are ready to the stream.
    fn send_ready_entries(&mut self, requests: &mpsc::Sender<v1::AppendRequest>) -> Result<(), StreamEnd> {
        while let Some(next) = self.window.next_to_send(self.client.inner.env.now()) {
            let sent = requests.try_send(self.request(next));
            sent.map_err(|_| StreamEnd::fault("the append stream broke"))?;
        }
        Ok(())
    }

    fn request(&self, next: OutgoingEntry) -> v1::AppendRequest {
        v1::AppendRequest {
            request_id: next.id,
            cluster_id: self.cluster_id.clone(),
            journal: self.client.inner.journal.clone(),
            entry: Some(v1::Entry {
                epoch: self.start.epoch.get(),
                replid: self.replid.clone(),
                start: next.start.get(),
                chain: next.chain.get(),
                payload: next.payload,
                payload_crc: next.crc,
                captured_wall_ms: next.captured.ms(),
            }),
        }
    }

    /// Handles one response. If the response says that an entry is committed, notifies the writer.
    async fn handle_response(
        &mut self,
        response: Result<Option<v1::AppendResponse>, Status>,
    ) -> Result<(), StreamEnd> {
        let response = response.map_err(NodeFault::from)?;
        let response = response.ok_or_else(|| NodeFault("the node closed the append stream".to_owned()))?;
        if planted::held("answers_are_lost") {
            return Err(StreamEnd::fault("the answer was lost"));
        }
        let id = response.request_id;
        let response = match response.outcome {
            Some(append_response::Outcome::Admitted(a)) => AppendResponse::Admitted {
                id,
                end: Offset::new(a.end),
                tail: Offset::new(a.tail),
                duplicate: a.duplicate,
            },
            Some(append_response::Outcome::Refused(r)) => AppendResponse::Refused {
                id,
                refused: Refusal::from_wire(&r),
            },
            None => return Err(StreamEnd::fault("its answer to Append is empty")),
        };
        match self.window.on_response(response) {
            ResponseOutcome::Appended(mut appended) => {
                if planted::on("h14_sent_at_of_answer") {
                    appended.sent_at = self.client.inner.env.now();
                }
                let sent = self.response_sender.send(Ok(appended)).await;
                sent.map_err(|_| StreamEnd::Dropped)
            }
            ResponseOutcome::Resend(refused) => Err(StreamEnd::Resend(refused)),
            ResponseOutcome::CheckQuorum(refused) => Err(StreamEnd::CheckQuorum(refused)),
            ResponseOutcome::Final(error) => Err(StreamEnd::Final(error)),
            ResponseOutcome::ProtocolViolation(why) => Err(StreamEnd::fault(why)),
        }
    }
}
