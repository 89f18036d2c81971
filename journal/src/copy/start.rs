//! Builds this node's copy of a journal from the opened data directory, and starts the copy's tasks.

use super::JournalCopy;
use crate::base::commit::BaseChecker;
use crate::base::fetch::BaseFetcher;
use crate::catalog::DEFAULT_NUMBER;
use crate::compaction::CompactionThresholds;
use crate::compaction::history::HistoryFetcher;
use crate::compaction::leader::Compaction;
use crate::compaction::trim::{TrimHold, Trimmer, roll_by_age};
use crate::config::{CopyConfig, NodeConfig, NodeError};
use crate::copy::open::OpenDirectory;
use crate::election::heartbeat::Heartbeats;
use crate::election::leader_transfer::LeaderTransfer;
use crate::members::MemberChanges;
use crate::members::addresses::AddressKeeper;
use crate::proposal::Proposer;
use crate::raft::address_table::Addresses;
use crate::raft::checkpoint::{Checkpoint, original_cluster_id};
use crate::raft::consensus::Consensus;
use crate::raft::disk_state::Conditions;
use crate::raft::index_pages::Pages;
use crate::raft::read_index::QuorumReads;
use crate::raft::restraint::Restraint;
use crate::raft::state_machine::{JournalState, StateMachine};
use crate::raft::transport::connections::Peers;
use crate::raft::types::log_id_from_disk;
use crate::repair::go_offline::RepairTrigger;
use crate::space::budget::DiskSpace;
use crate::space::quota::QuotaMeter;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_env::simulation::{self, Fact};
use std::sync::{Arc, Mutex};
use tokio::sync::watch;

impl JournalCopy {
    /// Opens the data directory, and starts Raft if the node belongs to a cluster.
    ///
    /// # Errors
    /// When the directory is locked, has an unknown format, or has damage in data that is known to be durable.
    pub async fn open(env: Env, config: NodeConfig) -> Result<Arc<JournalCopy>, NodeError> {
        let setup = CopyConfig::for_default_journal(env, config);
        let directory = setup.open_directory()?;
        JournalCopy::start(setup, directory).await
    }

    /// The part of [`JournalCopy::open`] that does not block.
    pub(crate) async fn start(
        setup: CopyConfig,
        directory: OpenDirectory,
    ) -> Result<Arc<JournalCopy>, NodeError> {
        let (env, every) = (&setup.env, setup.config.checkpoint_every);
        let (storage, recovered) = (&directory.storage, &directory.recovered);
        let committed = recovered.committed.as_ref().map(log_id_from_disk);
        let decode = |bytes| Checkpoint::decode(bytes).ok_or(NodeError::Beginning);
        let beginning = recovered.beginning.as_deref().map(decode).transpose()?;
        let began_as = original_cluster_id(beginning.as_ref(), storage).await;
        let checkpoint = began_as.and_then(|c| Checkpoint::newest(storage, committed, c));
        if checkpoint.is_some() {
            simulation::reached("a node restarts from a checkpoint");
        }
        if let Some(journal) = began_as {
            let end_of =
                |checkpoint: &Option<Checkpoint>| checkpoint.as_ref().map_or(0, |it| it.applied.index + 1);
            simulation::observe(|| Fact::Starts {
                journal,
                committed_end: committed.map_or(0, |id| id.index + 1).max(end_of(&beginning)),
                applied_end: end_of(&checkpoint),
            });
        }
        let state = JournalState::from_checkpoint(checkpoint.or_else(|| beginning.clone()), every, env);
        let machine = StateMachine::new(env.clone(), storage.clone(), state, beginning);
        roll_by_age(storage, setup.config.retention).await;
        let copy = Arc::new(JournalCopy::assemble(setup, directory, machine));
        let (env, weak) = (&copy.env, || Arc::downgrade(&copy));
        let tasks = vec![
            env.spawn(JournalCopy::watch_disk_condition(weak())),
            env.spawn(JournalCopy::maintain_bases(weak())),
            env.spawn(JournalCopy::scrub_bases(weak())),
            env.spawn(JournalCopy::watch_free_space(weak())),
            env.spawn(JournalCopy::track_addresses(weak())),
        ];
        *lock(&copy.upkeep_tasks) = tasks;
        let seed = copy.identity().cluster.clone();
        // Raft's start can be the first to read a damaged record. The copy then reports its failure like a running copy, and gets repaired.
        if let Some(seed) = seed
            && let Err(error) = copy.start_raft(&seed).await
            && !copy.can_be_repaired()
        {
            return Err(error);
        }
        Ok(copy)
    }

    /// Creates the copy's components, such as the proposer and the trimmer. Each component refers only to components that were created
    /// before it.
    fn assemble(setup: CopyConfig, directory: OpenDirectory, machine: StateMachine) -> JournalCopy {
        let (env, config, named) = (setup.env, Arc::new(setup.config), setup.named);
        let (storage, bases) = (directory.storage, directory.bases);
        let restarted_at = (!bases.held().borrow().is_empty()).then(|| env.now());
        let every = config.checkpoint_every;
        let pages = Arc::new(Pages::new(env.clone(), storage.clone(), machine.clone(), every));
        let peers = named
            .as_ref()
            .map_or_else(|| Peers::new(env.clone()), |named| named.peers.clone());
        let journal = named.as_ref().map(|named| named.name.clone()).unwrap_or_default();
        let addresses = Addresses::default();
        let consensus = Arc::new(Consensus {
            env: env.clone(),
            machine: machine.clone(),
            number: named.as_ref().map_or(DEFAULT_NUMBER, |named| named.number),
            process_nonce: env.random_nonzero(),
            identity: Mutex::new(directory.recovered.identity.clone()),
            restraint: Restraint::new(env.clone(), storage.clone(), addresses.clone()),
            addresses,
            conditions: Conditions::default(),
            followers: Arc::default(),
            peers,
            link: Mutex::default(),
            raft: watch::Sender::new(None),
        });
        let quota = QuotaMeter {
            env: env.clone(),
            machine: machine.clone(),
            storage: storage.clone(),
            bases: bases.clone(),
            usage: Mutex::default(),
        };
        let space = Arc::new(DiskSpace {
            env: env.clone(),
            editlog_bytes: config.storage.editlog_bytes.into(),
            compact_at_bytes: match config.compact_after.bytes {
                // Compaction by cost has no fixed threshold. It is due long before this one, unless the base is large too.
                u64::MAX => CompactionThresholds::default().bytes,
                bytes => bytes,
            },
            consensus: consensus.clone(),
            storage: storage.clone(),
            bases: bases.clone(),
            quota,
            disk_needs: setup.disk_needs,
            budget: Mutex::default(),
        });
        let heartbeats = Arc::new(Heartbeats {
            env: env.clone(),
            consensus: consensus.clone(),
            space: space.clone(),
            storage: storage.clone(),
            is_named: named.is_some(),
            state: Mutex::default(),
            quiet: watch::Sender::new(false),
        });
        let proposer = Arc::new(Proposer {
            env: env.clone(),
            consensus: consensus.clone(),
            space: space.clone(),
            heartbeats: heartbeats.clone(),
        });
        let transfer = Arc::new(LeaderTransfer {
            env: env.clone(),
            consensus: consensus.clone(),
            space: space.clone(),
            heartbeats: heartbeats.clone(),
        });
        let checker = Arc::new(BaseChecker {
            storage: storage.clone(),
            pages: pages.clone(),
            bases: bases.clone(),
            machine,
            confirmed: Mutex::default(),
        });
        let ages = Arc::default();
        JournalCopy {
            appends: Default::default(),
            reads: QuorumReads {
                env: env.clone(),
                consensus: consensus.clone(),
                storage: storage.clone(),
            },
            member_changes: MemberChanges {
                env: env.clone(),
                consensus: consensus.clone(),
                checker: checker.clone(),
                proposer: proposer.clone(),
                transfer: transfer.clone(),
            },
            addresses: AddressKeeper {
                env: env.clone(),
                config: config.clone(),
                consensus: consensus.clone(),
                proposer: proposer.clone(),
                ends: watch::Sender::new(None),
            },
            compaction: Compaction {
                env: env.clone(),
                thresholds: config.compact_after,
                retention: config.retention,
                ages: Arc::clone(&ages),
                consensus: consensus.clone(),
                checker: checker.clone(),
                proposer: proposer.clone(),
                space: space.clone(),
                compacts_by_cost: config.compacts_by_cost,
                schedule: Mutex::default(),
                pace: Mutex::default(),
                requests: watch::Sender::default(),
                notes: Default::default(),
            },
            fetcher: BaseFetcher {
                env: env.clone(),
                consensus: consensus.clone(),
                bases: bases.clone(),
                journal: journal.clone(),
                archive: config.archive.clone(),
            },
            history: HistoryFetcher {
                env: env.clone(),
                consensus: consensus.clone(),
                space: space.clone(),
                bases: bases.clone(),
                journal: journal.clone(),
                retention: config.retention,
                ages: Arc::clone(&ages),
                progress: Mutex::default(),
            },
            trimmer: Trimmer {
                env: env.clone(),
                consensus: consensus.clone(),
                checker: checker.clone(),
                storage: storage.clone(),
                pages: pages.clone(),
                bases: bases.clone(),
                space: space.clone(),
                retention: config.retention,
                ages: Arc::clone(&ages),
                first_kept: Mutex::default(),
                hold: Mutex::new(TrimHold::new(restarted_at)),
            },
            repair: RepairTrigger {
                env: env.clone(),
                consensus: consensus.clone(),
                transfer: transfer.clone(),
                storage: storage.clone(),
            },
            recovered: directory.recovered,
            bootstrapping: tokio::sync::Mutex::new(()),
            start_interrupted: watch::Sender::new(false),
            genesis: Mutex::new(None),
            upkeep_tasks: Mutex::default(),
            env,
            config,
            journal,
            storage,
            pages,
            bases,
            consensus,
            space,
            heartbeats,
            proposer,
            transfer,
            checker,
        }
    }
}
