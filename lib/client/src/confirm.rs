//! Confirms the journal's tail in one round trip, by asking the leader and a majority at once. [`quorum`] judges their answers.
//!
//! One call is a *round*. It takes these steps until it has a tail, and answers to earlier steps still count:
//!
//! 1. It asks only the nodes that decided the previous round. Once a second it skips this step, to find the fastest nodes again.
//! 2. It asks all nodes.
//! 3. It *delegates*: it asks each node to get a quorum's confirmation itself. Any node that reaches the leader can do that. This step
//!    repeats with growing pauses.
//!
//! A node has at most one request in flight. A request outlives its round, but its answer then counts for nothing.

mod quorum;

pub use quorum::ConfirmedTail;

use crate::client::{Client, ClientShared};
use crate::error::WriterError;
use crate::fault::NodeFault;
use crate::printable::printable;
use crate::refusal::{NodeError, NodeFailures, Refusal};
use futures_util::future::BoxFuture;
use futures_util::stream::{FuturesUnordered, StreamExt};
use quorum::{Answer, Claim};
use redoubt_env::backoff;
use redoubt_proto::{InvalidField, cluster_id, replid, v1};
use redoubt_types::limits::{ROUND_PAUSE_MAX, ROUND_PAUSE_MIN, RPC_DEADLINE};
use redoubt_types::{BootTime, Offset};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

/// How often a round asks all nodes, even though fewer nodes answer promptly.
const ASK_ALL_EVERY: Duration = Duration::from_secs(1);
/// A step waits twice as long as the previous round took, up to this limit, plus the step's margin.
const PATIENCE_MAX: Duration = Duration::from_millis(200);
/// The margin before a round asks all nodes. It is short, because that step costs little.
const PREVIOUS_NODES_MARGIN: Duration = Duration::from_millis(2);
/// The margin before a round delegates.
const ALL_NODES_MARGIN: Duration = Duration::from_millis(20);

type Reply = Result<v1::ConfirmTailResponse, NodeFault>;

/// Confirms the journal's tail again and again, at a low cost for each round.
pub struct TailConfirmer {
    inner: Arc<ClientShared>,
    requests: FuturesUnordered<BoxFuture<'static, (usize, Reply)>>,
    /// The nodes with a request in flight, and the number of the round that sent it.
    busy: BTreeMap<usize, u64>,
    round_number: u64,
    /// The outcome of the previous round, if it succeeded.
    previous: Option<Decision>,
    previous_took: Duration,
    ask_all_at: BootTime,
}

/// The outcome of a round that succeeded.
struct Decision {
    tail: ConfirmedTail,
    /// The node that gave the tail, and then the voters that confirmed it.
    nodes: Vec<usize>,
    is_delegated: bool,
}

enum Step {
    AskPrevious(Decision),
    AskAll,
    Delegate { repeats: u32 },
}

/// The state of one call.
struct Round {
    /// The nodes that the current step has yet to ask.
    unasked: BTreeSet<usize>,
    /// Whether the current step delegates.
    is_delegated: bool,
    answers: Vec<Answer>,
    failures: NodeFailures,
}

impl Client {
    /// Returns a confirmer of the journal's tail. Keep it for many calls, because it remembers which nodes answer first.
    pub fn tail_confirmer(&self) -> TailConfirmer {
        TailConfirmer {
            inner: self.inner.clone(),
            requests: FuturesUnordered::new(),
            busy: BTreeMap::new(),
            round_number: 0,
            previous: None,
            previous_took: Duration::ZERO,
            ask_all_at: BootTime::default(),
        }
    }
}

impl TailConfirmer {
    /// Returns a tail that covers everything that was acknowledged, or applied by any node, before the call. Cancel-safe.
    ///
    /// # Errors
    /// [`WriterError::Unavailable`] when no quorum confirms within `deadline`. [`WriterError::Refused`] when the nodes refuse permanently.
    /// A refusal does not wait for `deadline`.
    pub async fn confirm(&mut self, deadline: Duration) -> Result<ConfirmedTail, WriterError> {
        let inner = self.inner.clone();
        let (env, nodes) = (&inner.env, &inner.nodes);
        let began = env.now();
        self.round_number += 1;
        let mut round = Round {
            unasked: BTreeSet::new(),
            is_delegated: false,
            answers: Vec::new(),
            failures: NodeFailures::new(nodes.len()),
        };
        let mut step = match self.previous.take() {
            // Answers can be combined only if all come from one known cluster (H26).
            _ if inner.cluster.get().is_none() => Step::Delegate { repeats: 0 },
            Some(previous) if began < self.ask_all_at => Step::AskPrevious(previous),
            _ => Step::AskAll,
        };
        let mut elapsed = Duration::ZERO;
        while elapsed < deadline {
            let is_last_step = matches!(step, Step::Delegate { .. });
            let (wait, next) = self.begin_step(step, &mut round);
            let collect = self.collect(&mut round, is_last_step);
            let decision = env.timeout(wait.min(deadline - elapsed), collect).await;
            (step, elapsed) = (next, env.now().since(began));
            if let Some(decision) = decision.unwrap_or(Ok(None))? {
                let tail = decision.tail;
                (self.previous, self.previous_took) = (Some(decision), elapsed);
                return Ok(tail);
            }
        }
        for node in self.busy.keys() {
            let why = "the node did not answer, or found no quorum, before the deadline";
            round.failures.record_transient(*node, why.to_owned());
        }
        Err(WriterError::Unavailable(round.failures.summary(nodes)))
    }

    /// Returns the leader, if the last call succeeded with the leader's own answer.
    pub(crate) fn leader(&self) -> Option<usize> {
        let previous = self.previous.as_ref().filter(|previous| !previous.is_delegated)?;
        previous.nodes.first().copied()
    }

    /// Chooses the requests of `step`. Returns how long the step may take, and the step after it.
    fn begin_step(&mut self, step: Step, round: &mut Round) -> (Duration, Step) {
        let patience = self.previous_took.saturating_mul(2).min(PATIENCE_MAX);
        let all = 0..self.inner.nodes.known_count();
        match step {
            Step::AskPrevious(previous) => {
                (round.unasked, round.is_delegated) =
                    (BTreeSet::from_iter(previous.nodes), previous.is_delegated);
                (patience + PREVIOUS_NODES_MARGIN, Step::AskAll)
            }
            Step::AskAll => {
                self.ask_all_at = self.inner.env.now().plus(ASK_ALL_EVERY);
                let is_asked = |node: &usize| {
                    self.busy.get(node) == Some(&self.round_number)
                        || round.answers.iter().any(|answer| answer.node == *node)
                };
                let unasked = all.filter(|node| !is_asked(node)).collect();
                (round.unasked, round.is_delegated) = (unasked, false);
                (patience + ALL_NODES_MARGIN, Step::Delegate { repeats: 0 })
            }
            Step::Delegate { repeats } => {
                (round.unasked, round.is_delegated) = (all.collect(), true);
                let pause = backoff(ROUND_PAUSE_MIN, ROUND_PAUSE_MAX, repeats);
                (pause, Step::Delegate { repeats: repeats + 1 })
            }
        }
    }

    /// Sends the step's requests, and handles replies until they decide the round. Once the round has no request left, it returns `None`,
    /// except that the last step waits for ever. Cancel-safe.
    async fn collect(&mut self, round: &mut Round, is_last_step: bool) -> Result<Option<Decision>, Refusal> {
        loop {
            let is_delegated = round.is_delegated;
            round
                .unasked
                .retain(|node| !self.send_if_idle(*node, is_delegated));
            let is_waiting = self.busy.values().any(|number| *number == self.round_number);
            if !is_waiting && round.unasked.is_empty() && !is_last_step {
                return Ok(None);
            }
            let Some((node, reply)) = self.requests.next().await else {
                return std::future::pending().await;
            };
            // The node may have voted for another leader between an earlier round's request and this call (H33).
            if self.busy.remove(&node) != Some(self.round_number) {
                continue;
            }
            match round.record(&self.inner, node, reply) {
                Ok(None) => {}
                Ok(decision) => return Ok(decision),
                Err(error) => round.failures.record(&self.inner.nodes, node, error),
            }
            if let Some(refused) = round.failures.permanent_refusal() {
                return Err(refused);
            }
        }
    }

    /// Starts a request unless `node` has one in flight. Returns whether it did.
    fn send_if_idle(&mut self, node: usize, is_delegated: bool) -> bool {
        if self.busy.contains_key(&node) {
            return false;
        }
        self.busy.insert(node, self.round_number);
        let reply = ask(self.inner.clone(), node, is_delegated);
        self.requests.push(Box::pin(async move { (node, reply.await) }));
        true
    }
}

impl Round {
    /// Records the reply to a request of this round. Returns the decision if the reply completes it.
    fn record(
        &mut self,
        inner: &ClientShared,
        node: usize,
        reply: Reply,
    ) -> Result<Option<Decision>, NodeError> {
        let response = reply?;
        if let Some(leader) = &response.leader {
            inner.nodes.find_or_learn(&printable(leader));
        }
        Refusal::check(&response.refused)?;
        let cluster = cluster_id("cluster_id", &response.cluster_id)?;
        let is_confirmed = inner.learn_cluster(node, cluster, response.is_confirmed)?;
        let claim = response.position.map(decode_claim).transpose()?;
        if response.is_confirmed {
            return Ok(claim.filter(|_| is_confirmed).map(|claim| Decision {
                tail: claim.tail,
                nodes: vec![node],
                is_delegated: true,
            }));
        }
        self.answers.push(Answer {
            node,
            node_id: response.node_id,
            term: response.term,
            claim,
        });
        Ok(quorum::confirmed(&self.answers).map(|(tail, nodes)| Decision {
            tail,
            nodes,
            is_delegated: false,
        }))
    }
}

async fn ask(inner: Arc<ClientShared>, node: usize, is_delegated: bool) -> Reply {
    let request = v1::ConfirmTailRequest {
        cluster_id: inner.cluster_id(),
        journal: inner.journal.clone(),
        confirm: is_delegated,
    };
    let mut service = inner.nodes.reads(node)?;
    let rpc = service.confirm_tail(request);
    inner.nodes.call(RPC_DEADLINE, rpc).await
}

fn decode_claim(position: v1::LeaderPosition) -> Result<Claim, InvalidField> {
    let tail = ConfirmedTail {
        tail: Offset::new(position.tail),
        replid: replid("position.replid", &position.replid)?,
        is_first_replid: position.is_first_replid,
        settings_revision: position.settings_revision,
        shard_revision: position.shard_revision,
    };
    let voters = position.voters.into_iter();
    let voters = voters.map(|set| BTreeSet::from_iter(set.node_ids)).collect();
    Ok(Claim { tail, voters })
}

impl std::fmt::Debug for TailConfirmer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("TailConfirmer")
            .field("journal", &self.inner.journal)
            .finish_non_exhaustive()
    }
}
