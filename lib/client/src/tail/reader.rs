//! Runs a tail: opens a stream to a node and verifies every message. The tail switches to another node when the current node can't be
//! trusted or does not respond.

use super::leader_watch::LeaderWatch;
use super::messages::Messages;
use super::problems::{NodeProblem, Problems};
use super::stall_check::{Progress, StallAction, StallCheck};
use super::verify::{MarkOutcome, ReceivedEntry, Rejected, TailEvent, Verified, Verifier};
use crate::client::Client;
use crate::error::{ClientError, TailError};
use crate::health::{Health, NodeSearch, SearchStep, SearchTarget};
use crate::lineages::KnownLineage;
use crate::reason::Reason;
use crate::refusal::{NodeError, Refusal, RefusalScope};
use futures_util::future::{BoxFuture, OptionFuture};
use redoubt_proto::v1::{self, tail_response};
use redoubt_proto::{InvalidField, cluster_id, epoch, lineage_step_from, replid};
use redoubt_types::limits::{RPC_DEADLINE, TAIL_MARK_EVERY, TAIL_SILENCE_MAX};
use redoubt_types::{Chain, Db, Offset, Txid, WallTime};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Semaphore, mpsc};
use tonic::Status;

/// How long a stream that has delivered something may be silent. A standby that read from a lost zone then has the journal's last bytes
/// before the lease ends. A new stream gets [`TAIL_SILENCE_MAX`], so that a slow node still makes progress.
const USEFUL_SILENCE_MAX: Duration = TAIL_MARK_EVERY.saturating_mul(2);

/// A message from the task to the consumer. An error is the last message.
pub(super) type TailItem = Result<Verified, TailError>;

/// Why the stream from one node ended.
enum StreamEnd {
    Node(NodeError),
    /// The node sent data that must not be delivered.
    Rejected(Rejected),
    /// The tail was opened without `follow`, and has reached the journal's confirmed end.
    Done,
    /// The tail follows the leader, and this other node leads.
    LeaderMoved(usize),
    /// The node sends nothing new, although a quorum has confirmed this later tail.
    CutOff(Offset),
    /// The consumer is gone.
    Dropped,
}

impl StreamEnd {
    fn fault(why: impl Into<String>) -> Self {
        StreamEnd::Node(NodeError::fault(why))
    }
}

impl<E: Into<NodeError>> From<E> for StreamEnd {
    fn from(error: E) -> Self {
        StreamEnd::Node(error.into())
    }
}

impl From<Rejected> for StreamEnd {
    fn from(rejected: Rejected) -> Self {
        StreamEnd::Rejected(rejected)
    }
}

/// The task that reads and verifies one tail.
pub(super) struct TailTask {
    client: Client,
    follow: bool,
    verifier: Verifier,
    items: mpsc::Sender<TailItem>,
    prefetch_space: Arc<Semaphore>,
    /// This task records the nodes' health separately from the client. A node with a damaged copy is useless for this tail, but may still
    /// be a good leader for the client's other requests.
    health: Health,
    search: NodeSearch,
    problems: Problems,
    /// The last leader that is not among the endpoints. It has one more slot in `health` and `problems`, because all configured nodes may be
    /// former members.
    unlisted_leader: Option<usize>,
    /// Whether the current stream has delivered a useful message.
    was_useful: bool,
    /// Whether a warning was logged and no stream has been useful since.
    warned: bool,
}

impl TailTask {
    pub(super) fn new(
        client: Client,
        first: usize,
        from: Offset,
        follow: bool,
        items: mpsc::Sender<TailItem>,
        space: Arc<Semaphore>,
    ) -> Self {
        let nodes = client.inner.nodes.len();
        TailTask {
            follow,
            verifier: Verifier::new(from),
            items,
            prefetch_space: space,
            health: Health::new(nodes, first),
            search: NodeSearch::new(SearchTarget::Any),
            problems: Problems::new(nodes, from),
            unlisted_leader: None,
            was_useful: false,
            warned: false,
            client,
        }
    }

    pub(super) async fn run(mut self, mut leader_watch: Option<LeaderWatch>) {
        loop {
            self.learn_leader();
            let node = match self.search.next(&self.health, self.client.inner.env.now()) {
                SearchStep::Node(slot) => self.node_in(slot),
                SearchStep::Pause(pause) => {
                    self.client.inner.env.sleep(pause).await;
                    continue;
                }
            };
            self.was_useful = false;
            let Err(stream_end) = self.run_stream(node, leader_watch.as_mut()).await;
            // The events verified before the fault are still valid.
            if self.deliver_events().await.is_err() {
                return;
            }
            let last = match stream_end {
                StreamEnd::Done => Some(Ok(Verified::Event(TailEvent::End))),
                StreamEnd::Dropped => return,
                StreamEnd::LeaderMoved(leader) => {
                    let endpoint = self.client.inner.nodes.endpoint(leader);
                    tracing::info!(node = endpoint, "the journal reader moves to the leader");
                    self.continue_at(leader);
                    None
                }
                StreamEnd::CutOff(tail) => {
                    let why =
                        format!("the node seems cut off from the others, which have reached offset {tail}");
                    self.leave_node(node, &why);
                    self.record_problem(node, NodeProblem::Behind);
                    // Several nodes may be cut off or removed, and each would cost the same wait. The leader has the confirmed tail.
                    if let Some(leader) = self.learn_leader().filter(|it| *it != node) {
                        self.continue_at(leader);
                    }
                    self.problems.trimmed_error(self.client.inner.env.now()).map(Err)
                }
                StreamEnd::Node(NodeError::Fault(fault)) => {
                    self.leave_node(node, &fault.text);
                    self.record_problem(node, NodeProblem::Silent);
                    self.problems.trimmed_error(self.client.inner.env.now()).map(Err)
                }
                StreamEnd::Rejected(rejected) => self.on_rejected(node, rejected).map(Err),
                StreamEnd::Node(NodeError::Refused(refused)) => self.on_refused(node, refused).await.map(Err),
            };
            if let Some(last) = last {
                // The send fails only when the consumer is gone.
                let _ = self.items.send(last).await;
                return;
            }
        }
    }

    /// Returns the client's presumed leader, after giving it a slot if it has none.
    fn learn_leader(&mut self) -> Option<usize> {
        let leader = self.client.inner.nodes.health().leader()?;
        let slot = self.slot_of(leader);
        if self.node_in(slot) != leader || slot == self.problems.of_nodes.len() {
            if self.unlisted_leader.replace(leader).is_none() {
                self.health.add_node();
            }
            self.problems.of_nodes.truncate(slot);
            self.problems.of_nodes.push(None);
        }
        Some(leader)
    }

    fn slot_of(&self, node: usize) -> usize {
        node.min(self.client.inner.nodes.len())
    }

    fn node_in(&self, slot: usize) -> usize {
        self.unlisted_leader
            .filter(|leader| self.slot_of(*leader) == slot)
            .unwrap_or(slot)
    }

    /// Makes `leader` the next node that the tail asks.
    fn continue_at(&mut self, leader: usize) {
        self.health.set_leader(self.slot_of(leader));
        self.search = NodeSearch::new(SearchTarget::Leader);
    }

    /// Backs off from the node, so that the tail continues on another.
    fn leave_node(&mut self, node: usize, why: &str) {
        let endpoint = self.client.inner.nodes.endpoint(node);
        let offset = self.verifier.position().get();
        if self.was_useful || !self.warned {
            tracing::warn!(
                node = endpoint,
                offset,
                reason = why,
                "the journal reader switches to another node"
            );
            self.warned = true;
        } else {
            tracing::debug!(
                node = endpoint,
                offset,
                reason = why,
                "can't continue reading the journal from a node"
            );
        }
        self.health
            .record_failure(self.slot_of(node), self.client.inner.env.now());
    }

    fn on_rejected(&mut self, node: usize, rejected: Rejected) -> Option<TailError> {
        match rejected {
            Rejected::Misbehaved(why) => self.leave_node(node, &why),
            Rejected::Damaged(why) => return self.on_damaged(node, why),
            Rejected::Forked(difference) => {
                return Some(TailError::Forked {
                    node: self.client.inner.nodes.endpoint(node).to_owned(),
                    at: self.verifier.position(),
                    chain: self.verifier.chain(),
                    what: difference,
                });
            }
        }
        None
    }

    fn on_damaged(&mut self, node: usize, why: String) -> Option<TailError> {
        self.leave_node(node, &why);
        self.record_problem(node, NodeProblem::Damaged(why));
        let mut all = Vec::new();
        for (slot, problem) in self.problems.of_nodes.iter().enumerate() {
            let Some(NodeProblem::Damaged(why)) = problem else {
                return None;
            };
            all.push(format!(
                "{}: {why}",
                self.client.inner.nodes.endpoint(self.node_in(slot))
            ));
        }
        Some(TailError::DamagedEverywhere(all.join("; ")))
    }

    fn record_problem(&mut self, node: usize, problem: NodeProblem) {
        let (position, now) = (self.verifier.position(), self.client.inner.env.now());
        self.problems.record(self.slot_of(node), problem, position, now);
    }

    async fn on_refused(&mut self, node: usize, refused: Refusal) -> Option<TailError> {
        let why = format!("{} ({})", refused.message, refused.reason);
        match (refused.reason, refused.position) {
            (Reason::Damaged, _) => return self.on_damaged(node, why),
            (Reason::BeyondEnd, Some(position)) => return Some(TailError::BeyondEnd { tail: position.tail }),
            (Reason::BeyondEnd | Reason::BeforeBeginning, _) => {
                return self.on_out_of_range(node, &why).await;
            }
            _ => {}
        }
        match refused.scope() {
            RefusalScope::Temporary | RefusalScope::ThisNodeTemporary => {
                self.leave_node(node, &why);
                self.record_problem(node, NodeProblem::Silent);
                let trimmed = self.problems.trimmed_error(self.client.inner.env.now());
                if trimmed.is_none() && self.problems.of_nodes.iter().all(Option::is_some) {
                    // The client learns the leader from the answers.
                    let _may_lack_a_quorum = self.client.describe(RPC_DEADLINE).await;
                }
                return trimmed;
            }
            RefusalScope::ThisNode => {
                self.leave_node(node, &why);
                self.record_problem(node, NodeProblem::Foreign);
                // Ask the nodes again, because earlier refusals may be out of date: a node that lacked the journal may have it by now.
                let described = self.client.describe(RPC_DEADLINE).await;
                if !matches!(described, Err(ClientError::Refused { .. })) {
                    return None;
                }
            }
            RefusalScope::Everywhere => {}
        }
        Some(TailError::Refused {
            reason: refused.reason,
            message: refused.message,
        })
    }

    /// Handles a refusal which says that the position is out of range, but does not say which range the node holds.
    async fn on_out_of_range(&mut self, node: usize, why: &str) -> Option<TailError> {
        let position = self.verifier.position();
        match self.client.describe_at(node, true, RPC_DEADLINE).await {
            Ok(d) if d.confirmed && position > d.position.tail => {
                let tail = d.position.tail;
                return Some(TailError::BeyondEnd { tail });
            }
            Ok(d) if position < d.beginning => {
                self.leave_node(node, why);
                let problem = NodeProblem::Trimmed {
                    beginning: d.beginning,
                    is_confirmed: d.confirmed,
                };
                self.record_problem(node, problem);
                return self.problems.trimmed_error(self.client.inner.env.now());
            }
            // The node has the position by now, or gave no clear response.
            Ok(_) | Err(_) => self.leave_node(node, why),
        }
        None
    }

    fn progress(&self) -> Progress {
        Progress {
            offset: self.verifier.position(),
            replids: self.verifier.replids(),
        }
    }

    fn silence_max(&self) -> Duration {
        match self.was_useful {
            true => USEFUL_SILENCE_MAX,
            false => TAIL_SILENCE_MAX,
        }
    }

    /// Runs one stream from `node` until it ends.
    async fn run_stream(
        &mut self,
        node: usize,
        leader_watch: Option<&mut LeaderWatch>,
    ) -> Result<Infallible, StreamEnd> {
        let client = self.client.clone();
        let inner = &client.inner;
        client.ensure_cluster_known(node, RPC_DEADLINE).await?;
        let request = v1::TailRequest {
            start: None,
            cluster_id: inner.cluster_id(),
            journal: inner.journal.clone(),
            from: self.verifier.position().get(),
            follow: self.follow,
        };
        let known = inner.known_lineage(node);
        let mut messages = Messages::open(&client, node, &request, &known).await?;
        self.verifier.on_stream_opened();
        let mut last_useful_at = inner.env.now();
        let mut stall_check = StallCheck::new(self.progress(), last_useful_at);
        let mut quorum_query: Option<BoxFuture<'_, Option<Progress>>> = None;
        let mut other_leader = std::pin::pin!(async move {
            match leader_watch {
                Some(watch) => watch.other_leader(node).await,
                None => std::future::pending().await,
            }
        });
        loop {
            // A coarse periodic timer is enough, and saves one timer per message.
            let silent_at = last_useful_at.plus(self.silence_max());
            let pause = silent_at.since(inner.env.now()).min(TAIL_SILENCE_MAX / 4);
            let mut tick = std::pin::pin!(inner.env.sleep(pause));
            loop {
                tokio::select! {
                    biased;
                    message = messages.next() => {
                        let is_useful = self.verify_message((node, &known), message).await?;
                        self.deliver_events().await?;
                        // Read the clock after `deliver_events`, so that a slow consumer does not count as a silent node.
                        if is_useful {
                            last_useful_at = inner.env.now();
                        }
                    }
                    tail = OptionFuture::from(quorum_query.as_mut()), if quorum_query.is_some() => {
                        quorum_query = None;
                        if let Some(tail) = tail.flatten() {
                            stall_check.record_confirmed_tail(tail, inner.env.now());
                        }
                    }
                    leader = &mut other_leader => return Err(StreamEnd::LeaderMoved(leader)),
                    () = &mut tick => break,
                }
            }
            let now = inner.env.now();
            let silence = now.since(last_useful_at);
            if silence >= self.silence_max() {
                let why = format!("the node sent no data for {silence:?}");
                return Err(StreamEnd::fault(why));
            }
            match stall_check.check(self.progress(), now) {
                StallAction::Nothing => {}
                StallAction::AskQuorum => {
                    let client = &client;
                    quorum_query = Some(Box::pin(async {
                        let journal = client.describe(RPC_DEADLINE).await.ok()?;
                        Some(Progress {
                            offset: journal.position.tail,
                            replids: journal.lineage.steps().count(),
                        })
                    }));
                }
                StallAction::CutOff(tail) => return Err(StreamEnd::CutOff(tail)),
            }
        }
    }

    /// Verifies one message, and returns whether it was useful. Every valid message is useful, with one exception: a mark (the node's
    /// report of where its journal ends) which shows that the node is behind this reader.
    async fn verify_message(
        &mut self,
        (node, known): (usize, &KnownLineage),
        message: Result<Option<v1::TailResponse>, Status>,
    ) -> Result<bool, StreamEnd> {
        let Some(message) = message? else {
            if !self.follow && self.verifier.reached_tail() {
                return Err(StreamEnd::Done);
            }
            return Err(StreamEnd::fault("the node closed the read stream"));
        };
        match message.event {
            Some(tail_response::Event::Start(start)) => {
                let cluster = cluster_id("start.cluster_id", &start.cluster_id)?;
                let inner = &self.client.inner;
                inner.check_cluster(cluster).map_err(NodeError::Refused)?;
                let lineage = known.complete(&start.lineage)?;
                self.verifier.start(&lineage, Offset::new(start.tail))?;
                return Ok(true);
            }
            Some(tail_response::Event::Entry(entry)) => self.verifier.entry(decode_entry(entry)?)?,
            Some(tail_response::Event::Lineage(step)) => self.verifier.step(lineage_step_from(&step)?)?,
            Some(tail_response::Event::Mark(mark)) => {
                let chain = Chain::from_u64(mark.tail_chain);
                if self.verifier.mark(Offset::new(mark.tail), chain)? == MarkOutcome::Behind {
                    return Ok(false);
                }
            }
            Some(tail_response::Event::Refused(refused)) => return Err(NodeError::refused(&refused).into()),
            None => {
                return Err(StreamEnd::fault(
                    "the node sent the reader an empty or unknown message: its version may differ",
                ));
            }
        }
        if !self.was_useful {
            // A start message does not reset the backoff. Otherwise a node that starts every stream and then fails would be retried too
            // soon.
            self.was_useful = true;
            self.warned = false;
            self.health.record_response(self.slot_of(node));
            self.search = NodeSearch::new(SearchTarget::Any);
        }
        Ok(true)
    }

    /// Passes the verified events to the consumer, and waits for space if necessary.
    async fn deliver_events(&mut self) -> Result<(), StreamEnd> {
        while let Some(verified) = self.verifier.pop() {
            if let Verified::Event(event) = &verified {
                let space = self.client.read_ahead.queued_bytes(event) as u32;
                let permits = self.prefetch_space.acquire_many(space).await;
                permits.map_err(|_| StreamEnd::Dropped)?.forget();
            }
            let sent = self.items.send(Ok(verified)).await;
            sent.map_err(|_| StreamEnd::Dropped)?;
        }
        Ok(())
    }
}

fn decode_entry(tailed: v1::TailEntry) -> Result<ReceivedEntry, InvalidField> {
    let e = redoubt_proto::required("entry", tailed.entry)?;
    Ok(ReceivedEntry {
        start: Offset::new(e.start),
        chain: Chain::from_u64(e.chain),
        crc: e.payload_crc,
        epoch: epoch("entry.epoch", e.epoch)?,
        replid: replid("entry.replid", &e.replid)?,
        first_txid: Txid::new(tailed.first_txid)
            .ok_or_else(|| InvalidField::new("first_txid", "transaction number 0 is invalid"))?,
        transactions: tailed.groups,
        db: Db::new(tailed.db),
        at_transaction_start: tailed.at_group_start,
        captured: WallTime::from_ms(e.captured_wall_ms),
        payload: e.payload,
    })
}
