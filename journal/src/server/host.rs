//! The journals of one process.
//!
//! Each has a [`Slot`], which requests look up, and a task that opens, repairs and closes its copy (`life.rs`). `roster.rs` starts and
//! ends those tasks as the catalog says, and `beats.rs` sends their heartbeats. The leader of `default` also gives new journals their
//! first voters, and keeps the voters of all journals the same (`survey.rs`, `align.rs`).
//!
//! A named journal that exists serves without `default`: only creation, deletion, quotas and changes of members go through that.

pub(super) mod align;
pub(super) mod beats;
pub(super) mod life;
pub(super) mod roster;
mod slot;
pub(super) mod survey;

pub(super) use slot::{CopyState, OpenCopy, Slot};

use super::audit::AuditLog;
use crate::budget::Budget;
use crate::catalog::{Catalog, DEFAULT_NUMBER};
use crate::raft::{DiskNeeds, NodeConfig, Peers};
use crate::segment::Options;
use redoubt_env::Env;
use redoubt_types::{ClusterId, JournalName};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use survey::Surveys;
use tokio::sync::{Semaphore, watch};

/// Directories that are opened at once. Each takes a thread, and memory for one editlog.
const OPENING_MAX: usize = 8;

/// What the journals of one process share.
pub(super) struct Host {
    pub(super) env: Env,
    pub(super) config: NodeConfig,
    /// How named journals store.
    pub(super) named_storage: Options,
    pub(super) default: Arc<Slot>,
    /// As the copy of `default` last had it.
    pub(super) catalog: watch::Sender<Arc<Catalog>>,
    pub(super) surveys: Surveys,
    pub(super) disk_needs: DiskNeeds,
    /// The memory of all readers.
    pub(super) budget: Budget,
    pub(super) audit: AuditLog,
    peers: Peers,
    opening: Semaphore,
    named: Mutex<NamedSlots>,
}

#[derive(Default)]
struct NamedSlots {
    by_number: BTreeMap<u64, Arc<Slot>>,
    by_name: BTreeMap<String, u64>,
    by_cluster: BTreeMap<String, u64>,
}

impl Host {
    pub(super) fn new(env: Env, config: NodeConfig, named_storage: Options) -> Arc<Host> {
        Arc::new(Host {
            peers: Peers::new(env.clone()),
            default: Slot::new(JournalName::default(), DEFAULT_NUMBER),
            catalog: watch::Sender::default(),
            surveys: Surveys::default(),
            disk_needs: DiskNeeds::default(),
            budget: Budget::new(config.limits.reader_memory_bytes()),
            audit: AuditLog::new(&env),
            opening: Semaphore::new(OPENING_MAX),
            named: Mutex::default(),
            env,
            config,
            named_storage,
        })
    }

    /// The named journals, in order of creation.
    pub(super) fn named(&self) -> Vec<Arc<Slot>> {
        self.slots().by_number.values().cloned().collect()
    }

    /// The named journal of that number.
    pub(super) fn numbered(&self, number: u64) -> Option<Arc<Slot>> {
        self.slots().by_number.get(&number).cloned()
    }

    /// The journal that answers requests for `name`. If there is none of that name, `default` refuses them.
    pub(super) fn called(&self, name: &str) -> Arc<Slot> {
        let number = self.slots().by_name.get(name).copied();
        self.or_default(number)
    }

    /// The same for a peer's request, which names a cluster.
    pub(super) fn of_cluster(&self, cluster: &str) -> Arc<Slot> {
        let number = self.slots().by_cluster.get(cluster).copied();
        self.or_default(number)
    }

    fn or_default(&self, number: Option<u64>) -> Arc<Slot> {
        number
            .and_then(|number| self.numbered(number))
            .unwrap_or_else(|| self.default.clone())
    }

    fn add(&self, slot: &Arc<Slot>) {
        let mut slots = self.slots();
        slots.by_number.insert(slot.number, slot.clone());
        // Of two journals of one name, the earlier one is deleted.
        let newest = slots.by_name.entry(slot.name.to_string()).or_default();
        *newest = slot.number.max(*newest);
    }

    /// Routes peers' requests for `cluster` to `slot`.
    fn route(&self, cluster: ClusterId, slot: &Slot) {
        self.slots().by_cluster.insert(cluster.to_string(), slot.number);
    }

    fn remove(&self, number: u64) {
        let mut slots = self.slots();
        slots.by_number.remove(&number);
        slots.by_name.retain(|_, of| *of != number);
        slots.by_cluster.retain(|_, of| *of != number);
    }

    fn slots(&self) -> MutexGuard<'_, NamedSlots> {
        self.named.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
