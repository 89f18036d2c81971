//! Runs an append stream: finds the leader, sends it the window's entries and handles its responses.

use super::stream::AppendStream;
use super::window::{AppendResponse, AppendStart, Appended, OutgoingEntry, StreamEnd, Window};
use crate::appeal::APPEAL_AFTER;
use crate::client::Client;
use crate::error::{AppendError, ClientError};
use crate::fault::NodeFault;
use crate::health::{NodeSearch, SearchStep, SearchTarget};
use crate::reason::Reason;
use crate::refusal::{NodeError, Refusal, RefusalScope};
use bytes::Bytes;
use redoubt_env::blocking::lock;
use redoubt_env::{planted, simulation};
use redoubt_proto::v1::{self, append_response};
use redoubt_types::limits::{APPEND_SILENCE_MAX, RPC_DEADLINE};
use redoubt_types::{BootTime, Offset, WallTime};
use std::collections::VecDeque;
use std::convert::Infallible;
use std::future::poll_fn;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Mutex};
use std::task::Poll;
use std::time::Duration;

/// The longest silence that a slow node gets.
const SLOW_SILENCE_MAX: Duration = APPEND_SILENCE_MAX.saturating_mul(4);

/// An entry that the writer has pushed.
#[derive(Debug)]
pub(super) struct PushedEntry {
    pub(super) payload: Bytes,
    pub(super) captured: WallTime,
}

/// The queues between an appender and its task. They need no wakers, because the appender polls the task itself: see [`super::driver`].
#[derive(Debug, Default)]
pub(super) struct Queues {
    pub(super) pushed: VecDeque<PushedEntry>,
    pub(super) responses: VecDeque<Result<Appended, AppendError>>,
}

impl<E: Into<NodeError>> From<E> for StreamEnd {
    fn from(error: E) -> Self {
        match error.into() {
            NodeError::Refused(refused) => StreamEnd::Resend(refused),
            NodeError::Fault(fault) => StreamEnd::Fault(fault),
        }
    }
}

/// The task that sends one appender's entries to the leader.
pub(super) struct AppendTask {
    client: Client,
    start: AppendStart,
    /// The request that is reused for every entry, so that its strings are allocated only once.
    request: v1::AppendRequest,
    window: Window,
    queues: Arc<Mutex<Queues>>,
    search: NodeSearch,
    /// The node of the last stream, and how long it may be silent. Entries that are sent again would only slow a slow disk further.
    patience: (usize, Duration),
}

impl Drop for AppendTask {
    fn drop(&mut self) {
        self.set_stalled(false);
    }
}

impl AppendTask {
    pub(super) fn new(client: Client, start: AppendStart, queues: Arc<Mutex<Queues>>) -> Self {
        AppendTask {
            request: v1::AppendRequest {
                journal: client.inner.journal.clone(),
                entry: Some(v1::Entry {
                    epoch: start.epoch.get(),
                    replid: start.replid.to_string(),
                    ..v1::Entry::default()
                }),
                ..v1::AppendRequest::default()
            },
            client,
            start,
            window: Window::new(start.start, start.chain),
            queues,
            search: NodeSearch::new(SearchTarget::Leader),
            patience: (usize::MAX, APPEND_SILENCE_MAX),
        }
    }

    pub(super) async fn run(mut self) {
        let error = loop {
            poll_fn(|_| {
                self.take_pushed_entries();
                match self.window.is_empty() {
                    true => Poll::Pending,
                    false => Poll::Ready(()),
                }
            })
            .await;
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
                        break AppendError::Refused { reason, message };
                    }
                }
                StreamEnd::CheckQuorum(refused) => {
                    if let Some(error) = self.check_with_quorum(refused).await {
                        break error;
                    }
                }
                StreamEnd::Final(error) => break error,
            }
        };
        lock(&self.queues).responses.push_back(Err(error));
    }

    fn take_pushed_entries(&mut self) {
        for pushed in lock(&self.queues).pushed.drain(..) {
            self.window.push(pushed.payload, pushed.captured);
        }
    }

    fn record_refusal(&self, node: usize, refused: &Refusal) {
        let nodes = &self.client.inner.nodes;
        let (endpoint, offset) = (nodes.endpoint(node), self.window.committed().get());
        let (reason, message) = (refused.reason, refused.message.as_str());
        tracing::debug!(node = endpoint, offset, %reason, message, "a journal node refused an append: sending it again");
        match refused.scope() {
            RefusalScope::Temporary if reason == Reason::NotLeader => {
                nodes.record_not_leader(node, refused.leader.as_deref())
            }
            RefusalScope::Temporary | RefusalScope::Everywhere => nodes.health().record_response(node),
            RefusalScope::ThisNode | RefusalScope::ThisNodeTemporary => {
                nodes.record_failure(node, &NodeFault::new(message.to_owned()))
            }
        }
    }

    /// Returns the final error if the quorum's state proves that the refusal is permanent.
    async fn check_with_quorum(&self, refused: Refusal) -> Option<AppendError> {
        match self.client.describe(RPC_DEADLINE).await {
            Ok(found) if found.writer.epoch > Some(self.start.epoch) => {
                let epoch = found.writer.epoch.map_or(0, |epoch| epoch.get());
                let message = format!("{}; the epoch is {epoch} now", refused.message);
                Some(AppendError::Fenced(message))
            }
            Ok(found) if self.window.is_retry_useless(&found.position) => {
                let (end, chain) = (found.position.pending_end, found.position.pending_chain);
                let message = format!(
                    "{}; a retry can't succeed: the journal ends at offset {end} (checksum {chain}), and the writer's data does not continue from there",
                    refused.message
                );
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
        client.ensure_cluster_known(node, RPC_DEADLINE).await?;
        self.request.cluster_id = inner.cluster_id();
        let mut stream = AppendStream::new(inner, node)?;
        self.window.on_stream_opened();
        let mut last_response_at = inner.env.now();
        let mut is_leader_recorded = false;
        // A coarse periodic timer is enough, and saves one timer per entry.
        let mut tick = inner.env.timer(APPEND_SILENCE_MAX / 4);
        poll_fn(|cx| {
            loop {
                self.take_pushed_entries();
                if stream.poll_ready(cx).is_ready() {
                    self.queue_ready_entries(&mut stream);
                }
                // Check for silence only after all responses that have arrived are handled.
                let Poll::Ready(response) = stream.poll_response(cx) else {
                    while tick.as_mut().poll(cx).is_ready() {
                        self.check_silence(node, last_response_at)?;
                        tick = inner.env.timer(APPEND_SILENCE_MAX / 4);
                    }
                    return Poll::Pending;
                };
                let waiting_since = self
                    .window
                    .waiting_since()
                    .map(|since| since.max(last_response_at));
                last_response_at = inner.env.now();
                self.handle_response(response?)?;
                self.set_patience(
                    node,
                    3 * waiting_since.map_or(Duration::ZERO, |since| last_response_at.since(since)),
                );
                if !is_leader_recorded {
                    is_leader_recorded = true;
                    inner.nodes.record_leader(node);
                    self.search = NodeSearch::new(SearchTarget::Leader);
                }
            }
        })
        .await
    }

    fn set_patience(&mut self, node: usize, time: Duration) {
        self.patience = (node, time.clamp(APPEND_SILENCE_MAX, SLOW_SILENCE_MAX));
    }

    fn check_silence(&mut self, node: usize, last_response_at: BootTime) -> Result<(), StreamEnd> {
        let now = self.client.inner.env.now();
        let Some(since) = self.window.waiting_since() else {
            return Ok(());
        };
        let (waited, silence) = (now.since(since), now.since(since.max(last_response_at)));
        if silence > APPEAL_AFTER {
            self.set_stalled(true);
        }
        let patience = if self.patience.0 == node {
            self.patience.1
        } else {
            APPEND_SILENCE_MAX
        };
        if silence <= patience {
            return Ok(());
        }
        self.set_patience(node, 2 * patience);
        Err(StreamEnd::fault(format!(
            "the node has not answered appends for {waited:?}"
        )))
    }

    fn set_stalled(&self, is_stalled: bool) {
        self.client
            .inner
            .are_appends_stalled
            .store(is_stalled, Ordering::Relaxed);
    }

    /// Passes all entries that are ready to the stream.
    fn queue_ready_entries(&mut self, stream: &mut AppendStream) {
        while self.window.has_unsent()
            && let Some(next) = self.window.next_to_send(self.client.inner.env.now())
        {
            self.fill_request(next);
            stream.queue(&self.request);
            // Don't keep the payload in memory after its response.
            self.request.entry.get_or_insert_default().payload = Bytes::new();
        }
    }

    fn fill_request(&mut self, next: OutgoingEntry) {
        self.request.request_id = next.id;
        let entry = self.request.entry.get_or_insert_default();
        entry.start = next.start.get();
        entry.chain = next.chain.get();
        entry.payload = next.payload;
        entry.payload_crc = next.crc;
        entry.captured_wall_ms = next.captured.ms();
    }

    /// Handles one response. If the response says that an entry is committed, queues it for the writer.
    fn handle_response(&mut self, response: v1::AppendResponse) -> Result<(), StreamEnd> {
        if planted::held("answers_are_lost") || simulation::injects("the answer to an append is lost") {
            return Err(StreamEnd::fault("the node's answer to an append was lost"));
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
            None => return Err(StreamEnd::fault("the node's answer to an append is empty")),
        };
        let mut appended = self.window.on_response(response)?;
        self.set_stalled(false);
        if planted::on("h14_sent_at_of_answer") {
            appended.sent_at = self.client.inner.env.now();
        }
        lock(&self.queues).responses.push_back(Ok(appended));
        Ok(())
    }
}
