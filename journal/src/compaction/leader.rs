//! Does the leader's part in compaction: it chooses the replay that makes the next base, and commits that base.

use super::ages::Ages;
use super::due::{History, Length, WriteMeter};
use super::notes::Notes;
use super::{CompactionSchedule, CompactionState, CompactionThresholds, Offer, Retention};
use crate::admission::AdmissionOutcome;
use crate::base::commit::{BaseChecker, BaseCommand};
use crate::proposal::Proposer;
use crate::raft::ProposeError;
use crate::raft::consensus::Consensus;
use crate::raft::types::has_joint_majority;
use crate::space::budget::DiskSpace;
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted, simulation};
use redoubt_types::limits::COMPACTION_OFFER_EVERY;
use redoubt_types::{Base, BootTime};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::watch;

/// The leader's part in compaction: it chooses the replay that makes the next base, and commits that base.
pub(crate) struct Compaction {
    pub(crate) env: Env,
    pub(crate) thresholds: CompactionThresholds,
    pub(crate) retention: Retention,
    pub(crate) ages: Arc<Mutex<Ages>>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) checker: Arc<BaseChecker>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) compacts_by_cost: bool,
    pub(crate) schedule: Mutex<CompactionSchedule>,
    pub(crate) pace: Mutex<Pace>,
    /// Notified when somebody requests a compaction.
    pub(crate) requests: watch::Sender<()>,
    pub(crate) notes: Notes,
}

/// Whether a replay takes *routine* compactions: those that are due by cost or by age.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Routine {
    Takes,
    /// The replay rests. It takes only a compaction by cost, and only after the load has ended.
    Rests,
    /// No cell serves, or the journal has no server at all to compare a base with.
    Never,
}

/// The leader's observations that space out the compactions.
#[derive(Default)]
pub(crate) struct Pace {
    writes: WriteMeter,
    /// When this node last committed a base.
    committed_at: Option<BootTime>,
}

impl Compaction {
    /// The leader's schedule of compactions.
    pub(crate) fn schedule(&self) -> MutexGuard<'_, CompactionSchedule> {
        let (term, base_at) = {
            let state = self.consensus.state();
            (state.applied_term(), state.admission.base().map(Base::at))
        };
        let mut schedule = lock(&self.schedule);
        schedule.observe(term, base_at);
        schedule
    }

    /// Makes a base the journal's base, if a majority of the voters vouch for it.
    ///
    /// The leader asks the voters before it proposes the entry. After the entry is applied, a node that holds the base may trim its log. A
    /// lagging node can then no longer get the trimmed entries, and must fetch the base instead. The check ensures that a majority of the
    /// voters can supply the base. The test `h19_…` fails without this check.
    ///
    /// # Errors
    /// `Ok(Err(_))` says why the base is not vouched for. `Err(_)` has the same meaning as in [`Proposer::propose_if`].
    pub(crate) async fn commit_base(
        &self,
        command: BaseCommand,
    ) -> Result<Result<AdmissionOutcome, String>, ProposeError> {
        let (base, adopts) = match &command {
            BaseCommand::New(new) => (&new.base, false),
            BaseCommand::Adopt(adopt) => (&adopt.base, true),
        };
        let configs = match self.ask_voters(base, adopts).await? {
            Ok(configs) => configs,
            Err(why) => return Ok(Err(why)),
        };
        simulation::delay_at("a checked base is proposed late").await;
        let if_voters_unchanged = || match self.voters() == Ok(configs) {
            true => Ok(command.into()),
            false => Err("the cluster's members changed while the base was checked; try again".to_owned()),
        };
        let outcome = self.proposer.propose_if(|_| if_voters_unchanged()).await;
        if matches!(outcome, Ok(Ok(AdmissionOutcome::Done))) {
            lock(&self.pace).committed_at = Some(self.env.now());
        }
        outcome
    }

    pub(crate) fn voters(&self) -> Result<Vec<BTreeSet<u64>>, ProposeError> {
        let metrics = self.consensus.raft()?.metrics();
        let metrics = metrics.borrow_watched();
        Ok(metrics.membership_config.membership().get_joint_config().clone())
    }

    /// Returns the voters, if a majority of them vouch for `base`. With `adopts`, the stream will begin at that base.
    pub(crate) async fn ask_voters(
        &self,
        base: &Base,
        adopts: bool,
    ) -> Result<Result<Vec<BTreeSet<u64>>, String>, ProposeError> {
        let (configs, peers) = (self.voters()?, self.consensus.members());
        let me = self.consensus.identity().node;
        let others = peers.iter().filter(|(id, _)| *id != me);
        let requests = others.map(|(id, peer)| async move {
            let vouched = self
                .consensus
                .ask_peer_to_verify_base(*id, &peer.address, base, adopts);
            (id.get(), vouched.await)
        });
        let mut responses: Vec<(u64, Result<(), String>)> = join_all(requests).await;
        let own_result = match adopts {
            true => self.checker.vouch_for_first(base),
            false => self.checker.vouch_for(base).await,
        };
        responses.push((me.get(), own_result.map_err(|e| e.to_string())));
        let vouch = |id: u64| responses.iter().any(|(node_id, a)| *node_id == id && a.is_ok());
        if !has_joint_majority(&configs, vouch) && !planted::on("h19_base_of_one") {
            let why: Vec<_> = responses
                .into_iter()
                .filter_map(|(id, a)| Some(format!("node {id:016x}: {}", a.err()?)))
                .collect();
            let text = format!(
                "no majority of the nodes holds base {}: {}",
                base.name,
                why.join("; ")
            );
            return Ok(Err(text));
        }
        Ok(Ok(configs))
    }

    /// Works like [`Compaction::hear_offer`], but lets an idle replay wait until its next offer is due. A requested compaction then starts
    /// at once.
    pub(crate) async fn answer_offer(
        &self,
        mut offer: Offer,
        routine: Routine,
    ) -> Result<bool, ProposeError> {
        let mut requests = self.requests.subscribe();
        let is_chosen = self.hear_offer(offer.clone(), routine)?;
        let waits = !is_chosen && offer.state == CompactionState::Idle;
        if waits
            && self
                .env
                .timeout(COMPACTION_OFFER_EVERY, requests.changed())
                .await
                .is_ok()
        {
            offer.differing.clear();
            return self.hear_offer(offer, routine);
        }
        Ok(is_chosen)
    }

    /// Whether the stream's cost or age calls for a compaction.
    fn is_routinely_due(&self, routine: Routine) -> bool {
        let (now, retention) = (self.env.now(), self.retention);
        let held = self.checker.bases.held().borrow().clone();
        let beginning = self.consensus.machine.stream_beginning();
        let beginning = beginning.map(|b| Length::new(b.admission_state.tail, b.admission_state.groups));
        let (state, mut pace) = (self.consensus.state(), lock(&self.pace));
        let (base, position) = (state.admission.base(), state.admission.position());
        let ages = lock(&self.ages);
        let previous = held.iter().rfind(|held| Some(held.at()) < base.map(Base::at));
        let first_event = state.admission.events().behind(0).next();
        let history = History {
            tail: Length::new(position.tail, position.groups),
            base,
            previous_base: previous,
            beginning: beginning.unwrap_or(Length::new(state.admission.begins().0, 0)),
            age: first_event.map(|event| ages.at(state.admission.begins().0.advance(1), event.at)),
        };
        // A base follows its last write by the length of a compaction, so it may seem old at once.
        let is_base_new = pace
            .committed_at
            .is_some_and(|at| now.since(at) < retention.effective_age() / 4);
        let is_calm = pace.writes.is_calm(history.tail, now);
        let by_cost = self.compacts_by_cost && history.is_due_by_cost(is_calm);
        match routine {
            Routine::Takes => {
                by_cost || (!is_base_new && history.is_due_by_age(retention, |base| ages.of(base)))
            }
            Routine::Rests => by_cost && is_calm,
            Routine::Never => false,
        }
    }

    /// Whether a disk or the quota is short of space, and a compaction would free some.
    pub(crate) fn needs_space(&self) -> bool {
        let (bytes, editlogs) = self.space.since_base();
        // The log is stored in files called editlogs. The variable `editlogs` is an estimate: the size of the stream after the base,
        // divided by the size of one file. The estimate leaves out lease renewals, which take space in the files but are not part of the
        // stream. So also check how many files the storage really has.
        let would_free_editlogs = editlogs > 0 || self.space.storage.starts().len() > 2;
        would_free_editlogs && self.space.should_compact_for_space(bytes)
    }

    /// Records a replay's offer to compact, and returns whether the compaction is assigned to that replay.
    ///
    /// # Errors
    /// When this node does not lead.
    pub(crate) fn hear_offer(&self, offer: Offer, routine: Routine) -> Result<bool, ProposeError> {
        self.consensus.leading_with_quorum()?;
        let (bytes, editlogs) = self.space.since_base();
        let due =
            self.is_routinely_due(routine) || self.thresholds.is_due(bytes, editlogs) || self.needs_space();
        let mut schedule = self.schedule();
        if bytes == 0 {
            schedule.cancel_request();
        }
        Ok(schedule.hear(offer, due, self.env.now()))
    }

    /// Requests a compaction now. Returns `false` if there is nothing to compact.
    ///
    /// # Errors
    /// When this node does not lead.
    pub(crate) fn request_compaction(&self) -> Result<bool, ProposeError> {
        self.consensus.leading_with_quorum()?;
        let any = self.space.since_base().0 > 0;
        if any {
            self.schedule().want();
            self.requests.send_replace(());
        }
        Ok(any)
    }
}
