//! Watches the journal's current writer and the history of its writers, through any node.

use crate::client::Client;
use crate::convert;
use crate::error::ClientError;
use crate::fault::NodeFault;
use crate::health::{Health, NodeSearch, SearchStep, SearchTarget};
use crate::printable::printable;
use crate::refusal::{NodeError, Refusal, RefusalScope};
use crate::types::{JournalEvent, Writer};
use redoubt_proto::v1;
use redoubt_types::limits::{RPC_DEADLINE, TAIL_MARK_EVERY, TAIL_SILENCE_MAX};
use std::time::Duration;
use tonic::Streaming;

/// How often to poll while the stream is silent.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// A stream sends the writer at least every [`TAIL_MARK_EVERY`]. After this time without a writer, the watch also polls.
const HEARTBEAT_OVERDUE: Duration = TAIL_MARK_EVERY.saturating_add(POLL_INTERVAL);
/// The longest pause between two searches for a node. It is short, because a cell can't forward clients while it does not know the writer.
const PAUSE_MAX: Duration = Duration::from_millis(50);
/// How often a watch checks whether the leader has changed.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(200);

/// Follows the journal's writer. It retries for ever while no node responds.
pub struct WriterWatch {
    client: Client,
    health: Health,
    search: NodeSearch,
    stream: Option<(usize, Streaming<v1::WatchWriterResponse>)>,
}

impl Client {
    /// Follows the journal's writer.
    pub fn watch_writer(&self) -> WriterWatch {
        let nodes = self.inner.nodes.len();
        WriterWatch {
            health: Health::new(nodes, self.inner.node_for_tail()),
            search: NodeSearch::new(SearchTarget::Leader),
            stream: None,
            client: self.clone(),
        }
    }

    /// Streams the journal's events about writers and bases from one node, starting after event number `after`. If `follow` is true, also
    /// streams future events. Calls `on_event` for each event, and stops when `on_event` returns `false`.
    ///
    /// # Errors
    /// When no node can serve the events, or the serving node fails. To resume without duplicates, call again with the last event's number.
    pub async fn events(
        &self,
        mut after: u64,
        follow: bool,
        mut on_event: impl FnMut(JournalEvent) -> bool,
    ) -> Result<(), ClientError> {
        let (inner, nodes) = (&self.inner, &self.inner.nodes);
        let mut search = NodeSearch::new(SearchTarget::Any);
        let mut why = "no journal node could be asked".to_owned();
        let mut refusal = None;
        loop {
            let node = match nodes.next_step(&mut search) {
                SearchStep::Node(node) => node,
                SearchStep::Pause(_) => return Err(refusal.unwrap_or(ClientError::Unavailable(why))),
            };
            let request = v1::WatchEventsRequest {
                cluster_id: inner.cluster_id(),
                journal: inner.journal.clone(),
                behind: after,
                follow,
            };
            let opened = async {
                let mut journal = nodes.journal(node)?;
                nodes.call(RPC_DEADLINE, journal.watch_events(request)).await
            };
            let mut events: Streaming<_> = match opened.await.map_err(NodeError::from) {
                Ok(events) => events,
                Err(NodeError::Refused(refused)) => return Err(refused.into()),
                Err(NodeError::Fault(fault)) => {
                    why = format!("{}: {}", nodes.endpoint(node), fault.text);
                    nodes.record_failure(node, &fault);
                    continue;
                }
            };
            loop {
                use v1::watch_events_response::Event;
                let message = events.message().await;
                let Some(message) = message.map_err(NodeFault::from)? else {
                    nodes.health().record_response(node);
                    return Ok(());
                };
                match message.event {
                    Some(Event::Happened(event)) => {
                        after = event.number;
                        if !on_event(convert::event(event)) {
                            return Ok(());
                        }
                    }
                    Some(Event::Refused(refused)) => {
                        let refused = Refusal::from_wire(&refused);
                        match refused.scope() {
                            RefusalScope::Everywhere => return Err(refused.into()),
                            // A node that was removed from the cluster refuses because it finds no quorum, so try the other nodes. If all
                            // nodes refuse, return this temporary refusal, so that the caller retries.
                            RefusalScope::Temporary => refusal = Some(refused.into()),
                            RefusalScope::ThisNode | RefusalScope::ThisNodeTemporary => {
                                refusal = refusal.or(Some(refused.into()));
                            }
                        }
                        break;
                    }
                    None => {}
                }
            }
        }
    }
}

/// Waits until the client hears of a new leader that is not `node`.
async fn wait_for_other_leader(client: &Client, node: usize) {
    let inner = &client.inner;
    let before = inner.nodes.configured_leader();
    let is_new_leader = |leader| leader != node && Some(leader) != before;
    while !inner.nodes.configured_leader().is_some_and(is_new_leader) {
        inner.env.sleep(LEADER_CHECK_INTERVAL).await;
    }
}

/// Waits for `delay`, and then asks for the writer until a quorum confirms an answer.
async fn poll_writer(client: &Client, mut delay: Duration) -> Writer {
    loop {
        client.inner.env.sleep(delay).await;
        match client.describe(RPC_DEADLINE).await {
            Ok(described) => return described.writer,
            Err(ClientError::Unavailable(_)) => delay = PAUSE_MAX,
            Err(_) => delay = POLL_INTERVAL,
        }
    }
}

impl WriterWatch {
    /// Returns the writer whenever it changes, and about once a second as a heartbeat. Cancel-safe.
    pub async fn next(&mut self) -> Writer {
        // The search for a stream may wait at a silent endpoint, and it knows only the configured nodes. A poll profits from the client's
        // other requests, which find the leader anywhere.
        let client = self.client.clone();
        let writer = tokio::select! {
            biased;
            writer = self.next_from_stream() => return writer,
            writer = poll_writer(&client, HEARTBEAT_OVERDUE) => writer,
        };
        if let Some((node, _)) = self.stream.take() {
            self.health.record_failure(node, client.inner.env.now());
        }
        self.search = NodeSearch::new(SearchTarget::Leader);
        writer
    }

    async fn next_from_stream(&mut self) -> Writer {
        loop {
            if self.stream.is_none() {
                self.open().await;
            }
            let Some((node, stream)) = &mut self.stream else {
                continue;
            };
            let node = *node;
            let message = tokio::select! {
                biased;
                message = self.client.inner.env.timeout(TAIL_SILENCE_MAX, stream.message()) => message,
                // A hung leader sends nothing, so it can't report that it was replaced. Leave its stream as soon as the client knows of
                // another leader.
                () = wait_for_other_leader(&self.client, node) => {
                    self.stream = None;
                    continue;
                }
            };
            let why = match message {
                Ok(Ok(Some(v1::WatchWriterResponse { event: Some(event) }))) => match event {
                    v1::watch_writer_response::Event::Writer(writer) => match convert::writer(&writer) {
                        Ok(writer) => {
                            self.health.record_response(node);
                            self.search = NodeSearch::new(SearchTarget::Leader);
                            return writer;
                        }
                        Err(why) => why.to_string(),
                    },
                    v1::watch_writer_response::Event::Refused(refused) => printable(&refused.message),
                },
                Ok(Ok(_)) => "the node stopped reporting which proxy is the writer".to_owned(),
                Ok(Err(status)) => NodeFault::from(status).text,
                Err(elapsed) => elapsed.to_string(),
            };
            let endpoint = self.client.inner.nodes.endpoint(node);
            tracing::debug!(
                node = endpoint,
                why,
                "switching to another node to watch which proxy is the writer"
            );
            self.health.record_failure(node, self.client.inner.env.now());
            self.stream = None;
        }
    }

    async fn open(&mut self) {
        let inner = &self.client.inner;
        // During an election all nodes refuse, so this watch backs off from them. That backoff lasts until long after the election. The
        // client's other requests find the new leader sooner, so use the leader that those requests found.
        if let Some(leader) = inner.nodes.configured_leader() {
            self.health.set_leader(leader);
        }
        let node = match self.search.next(&self.health, inner.env.now()) {
            SearchStep::Node(node) => node,
            SearchStep::Pause(pause) => return inner.env.sleep(pause.min(PAUSE_MAX)).await,
        };
        // Learn the cluster id first. A request without it could follow the writer of another cluster (H26).
        let known = self.client.ensure_cluster_known(node, RPC_DEADLINE).await;
        if known.is_err() {
            self.health.record_failure(node, inner.env.now());
            return;
        }
        let request = v1::WatchWriterRequest {
            cluster_id: match redoubt_env::planted::on("h26_watch_names_no_cluster") {
                true => String::new(),
                false => inner.cluster_id(),
            },
            journal: inner.journal.clone(),
        };
        let Ok(mut journal) = inner.nodes.journal(node) else {
            return;
        };
        let opening = journal.watch_writer(request);
        match inner.env.timeout(RPC_DEADLINE, opening).await {
            Ok(Ok(stream)) => self.stream = Some((node, stream.into_inner())),
            _ => drop(self.health.record_failure(node, inner.env.now())),
        }
    }
}
