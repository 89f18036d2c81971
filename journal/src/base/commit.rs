//! Checks a base (an RDB snapshot of the dataset) against this node's log, and commits it as the journal's base. A node *vouches* for a
//! base if it holds the RDB and its log confirms the base's manifest.

use crate::admission::{AdmissionOutcome, Adopt, Command, NewBase, Seek};
use crate::base::{BaseStore, CompactionSchedule, Offer};
use crate::raft::config::{NodeConfig, ProposeError};
use crate::raft::consensus::Consensus;
use crate::raft::index_pages::Pages;
use crate::raft::proposal::Proposer;
use crate::raft::state_machine::StateMachine;
use crate::raft::types::has_joint_majority;
use crate::space::budget::DiskSpace;
use crate::storage::{ReadError, Storage};
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted};
use redoubt_resp::stream::StreamScanner;
use redoubt_types::{Base, Chain, Db, Offset};
use std::collections::BTreeSet;
use std::sync::{Arc, Mutex, MutexGuard};

/// The reason why this node can't vouch for a base.
#[derive(Debug, thiserror::Error)]
pub enum BaseCheckError {
    /// This node doesn't hold the RDB.
    #[error("this node does not hold the base")]
    NotHeld,
    /// This node's tail has not reached the base's offset.
    #[error("this node has not reached the base's offset: its tail is {tail}")]
    NotThere {
        /// Its tail.
        tail: Offset,
    },
    /// The log no longer reaches back to the base's offset.
    #[error("this node can't check the base: its log is trimmed up to offset {beginning}")]
    Trimmed {
        /// The offset at which the log begins.
        beginning: Offset,
    },
    /// The manifest contradicts the stream.
    #[error("{0}")]
    Lies(String),
    /// The log can't be read at the base's offset.
    #[error("this node's log can't be read at the base's offset: {0}")]
    Unreadable(#[from] ReadError),
}

/// A command that makes a base the journal's base.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum BaseCommand {
    /// The base replaces the current one, or is the first base of a journal that began empty.
    New(NewBase),
    /// The journal begins with the base.
    Adopt(Adopt),
}

impl From<BaseCommand> for Command {
    fn from(command: BaseCommand) -> Self {
        match command {
            BaseCommand::New(new) => Command::Base(new),
            BaseCommand::Adopt(adopt) => Command::Adopt(adopt),
        }
    }
}

/// The stream's state at an offset between two transactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct StreamPosition {
    /// The chain (the stream's running checksum) at the offset.
    pub chain: Chain,
    /// The number of transactions before the offset.
    pub groups: u64,
    /// The database selected there.
    pub db: Db,
}

/// Checks bases against this node's log.
pub(crate) struct BaseChecker {
    pub(crate) machine: StateMachine,
    pub(crate) storage: Storage,
    pub(crate) pages: Arc<Pages>,
    pub(crate) bases: BaseStore,
}

impl BaseChecker {
    /// Returns the stream's state at `at`, according to this node's log.
    ///
    /// # Errors
    /// When the log does not cover `at` or can't be read, or `at` lies inside a transaction.
    pub(crate) async fn stream_position_at(&self, at: Offset) -> Result<StreamPosition, BaseCheckError> {
        let (position, beginning) = {
            let state = self.machine.state();
            (state.admission.position(), state.beginning())
        };
        if at > position.tail {
            return Err(BaseCheckError::NotThere { tail: position.tail });
        }
        if at == position.tail {
            return Ok(StreamPosition {
                chain: position.tail_chain,
                groups: position.groups,
                db: position.db,
            });
        }
        if at < beginning {
            return Err(BaseCheckError::Trimmed { beginning });
        }
        let found = self.pages.read(Seek::Offset(at), 1).await?;
        let index = *found
            .first()
            .ok_or(BaseCheckError::NotThere { tail: position.tail })?;
        let log_index = index.log_index;
        let records = self.storage.read(log_index, log_index + 1, u64::MAX).await?;
        let contradiction = |detail: &str| BaseCheckError::Lies(format!("at offset {at}, {detail}"));
        let record = records.into_iter().next();
        let record = record.ok_or(ReadError::NotFound { index: log_index })?;
        let Ok(Command::Append(entry)) = Command::decode(&record.payload) else {
            return Err(contradiction(
                "this node's log index points to an entry without Redis commands (damage or a bug)",
            ));
        };
        let before = at
            .since(entry.start)
            .and_then(|n| entry.payload.get(..n as usize));
        let before =
            before.ok_or_else(|| contradiction("this node's log index is wrong (damage or a bug)"))?;
        // Count the transactions that ended before this entry. A transaction that began earlier and continues in this entry is not counted.
        let mut transactions = index.first_txid.get() - 1;
        let mut scanner = StreamScanner::with_db(index.db);
        if !index.at_group_start
            || scanner.scan(before, |_| transactions += 1).is_err()
            || !scanner.at_boundary()
        {
            return Err(contradiction(
                "the base's offset is inside a transaction, so it is invalid",
            ));
        }
        Ok(StreamPosition {
            chain: entry.chain.extend(before),
            groups: transactions,
            db: scanner.db(),
        })
    }

    /// Checks that this node holds `base`, and that the node's log agrees with the base's manifest (H19). Both must have the same chain,
    /// transaction count and selected database at the base's offset.
    ///
    /// # Errors
    /// When the base is not held, or the log doesn't confirm it.
    pub(crate) async fn vouch_for(&self, base: &Base) -> Result<(), BaseCheckError> {
        if !self.bases.holds(base) {
            return Err(BaseCheckError::NotHeld);
        }
        if planted::on("h19_any_base") {
            return Ok(());
        }
        let in_log = self.stream_position_at(base.at()).await?;
        let in_manifest = StreamPosition {
            chain: base.chain,
            groups: base.groups,
            db: base.db,
        };
        if in_log != in_manifest {
            return Err(BaseCheckError::Lies(format!(
                "the base does not match the journal: its metadata says {in_manifest:?} at offset {}, but the log has {in_log:?}",
                base.at()
            )));
        }
        Ok(())
    }

    /// Checks only that this node holds `base`, which is the first base of a journal that adopts a running server's dataset. Unlike
    /// [`BaseChecker::vouch_for`], this function can't compare the base with the log, because no log covers the history before such a base.
    ///
    /// # Errors
    /// When this node does not hold the base.
    pub(crate) fn vouch_for_first(&self, base: &Base) -> Result<(), BaseCheckError> {
        self.bases
            .holds(base)
            .then_some(())
            .ok_or(BaseCheckError::NotHeld)
    }

    /// Returns the bases that this node holds and that its log confirms, oldest first, up to the journal's current base. The node may also
    /// hold a base that never became current, because that base lost a race with another base or was refused as wrong. Only the log can
    /// show which bases are valid.
    pub(crate) async fn bases_vouched_for(&self) -> Vec<Base> {
        let checked = self.check_bases().await.into_iter();
        checked
            .filter_map(|(base, checked)| checked.is_ok().then_some(base))
            .collect()
    }

    /// Checks this node's bases against the log, except those that are newer than the journal's current base. Returns each checked base
    /// with its result, oldest first.
    pub(crate) async fn check_bases(&self) -> Vec<(Base, Result<(), BaseCheckError>)> {
        let last = self.machine.state().admission.base().map(|base| base.at());
        let held = self.bases.held().borrow().clone();
        let mut checked = Vec::new();
        for base in held {
            if Some(base.at()) <= last {
                let vouched = self.vouch_for(&base).await;
                checked.push((base, vouched));
            }
        }
        checked
    }
}

/// The leader's part in compaction: it chooses the replay that makes the next base, and commits that base.
pub(crate) struct Compaction {
    pub(crate) env: Env,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) checker: Arc<BaseChecker>,
    pub(crate) proposer: Arc<Proposer>,
    pub(crate) space: Arc<DiskSpace>,
    pub(crate) storage: Storage,
    pub(crate) schedule: Mutex<CompactionSchedule>,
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
        let raft = self.consensus.raft()?;
        let voters = || -> Vec<BTreeSet<u64>> {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().get_joint_config().clone()
        };
        let (configs, peers) = (voters(), self.consensus.members());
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
        let if_voters_unchanged = || match voters() == configs {
            true => Ok(command.into()),
            false => Err("the cluster's members changed while the base was checked; try again".to_owned()),
        };
        self.proposer.propose_if(|_| if_voters_unchanged()).await
    }

    /// Records a replay's offer to compact, and returns whether the compaction is assigned to that replay.
    ///
    /// # Errors
    /// When this node does not lead.
    pub(crate) fn hear_offer(&self, offer: Offer) -> Result<bool, ProposeError> {
        self.consensus.leading()?;
        let (bytes, editlogs) = self.space.since_base();
        // The log is stored in files called editlogs. The variable `editlogs` is an estimate: the size of the stream after the base,
        // divided by the size of one file. The estimate leaves out lease renewals, which take space in the files but are not part of the
        // stream. So also check how many files the storage really has.
        let would_free_editlogs = editlogs > 0 || self.storage.starts().len() > 2;
        let due = self.config.fold_after.is_due(bytes, editlogs)
            || (would_free_editlogs && self.space.should_compact_for_space(bytes));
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
        self.consensus.leading()?;
        let any = self.space.since_base().0 > 0;
        if any {
            self.schedule().want();
        }
        Ok(any)
    }
}
