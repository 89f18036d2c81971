//! Hosts the journals of one process.
//!
//! Each journal has a [`CopyHandle`], which requests look up, and a task that opens, repairs and closes this node's copy of it (`lifecycle.rs`).
//! `copies.rs` starts and ends those tasks according to the catalog, and `heartbeats.rs` sends the heartbeats of their Raft groups. The leader
//! of the journal `default` also gives new journals their first voters, and keeps the voters of all journals the same (`poll_copies.rs`,
//! `sync_members.rs`).
//!
//! An existing named journal serves without `default`. Only creation, deletion, quotas and membership changes need `default`.

pub mod catalog;
pub(crate) mod copies;
mod copy_handle;
pub(crate) mod heartbeats;
pub(crate) mod lifecycle;
pub(crate) mod poll_copies;
pub(crate) mod sync_members;

pub(crate) use copy_handle::{CopyHandle, CopyState, OpenCopy};

use super::server::audit::AuditLog;
use crate::budget::Budget;
use crate::host::catalog::{Catalog, DEFAULT_NUMBER};
use crate::raft::{NodeConfig, Peers};
use crate::space::budget::DiskNeeds;
use crate::storage::Options;
use poll_copies::Surveys;
use redoubt_env::Env;
use redoubt_types::{ClusterId, JournalName};
use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use tokio::sync::{Semaphore, watch};

/// The maximum number of directories that are opened at once. Each takes a thread, and memory for one editlog.
const OPENING_MAX: usize = 8;

/// The state that the journals of one process share.
pub(super) struct Host {
    pub(super) env: Env,
    pub(super) config: NodeConfig,
    /// The storage options of named journals.
    pub(super) named_storage: Options,
    pub(super) default: Arc<CopyHandle>,
    /// The latest catalog from the copy of `default`.
    pub(super) catalog: watch::Sender<Arc<Catalog>>,
    pub(super) surveys: Surveys,
    pub(super) disk_needs: DiskNeeds,
    /// The memory budget that all readers share.
    pub(super) budget: Budget,
    pub(super) audit: AuditLog,
    peers: Peers,
    opening: Semaphore,
    named: Mutex<NamedSlots>,
}

#[derive(Default)]
struct NamedSlots {
    by_number: BTreeMap<u64, Arc<CopyHandle>>,
    by_name: BTreeMap<String, u64>,
    by_cluster: BTreeMap<String, u64>,
}

impl Host {
    pub(super) fn new(env: Env, config: NodeConfig, named_storage: Options) -> Arc<Host> {
        Arc::new(Host {
            peers: Peers::new(env.clone()),
            default: CopyHandle::new(JournalName::default(), DEFAULT_NUMBER),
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
    pub(super) fn named(&self) -> Vec<Arc<CopyHandle>> {
        self.slots().by_number.values().cloned().collect()
    }

    /// The named journal with this number.
    pub(super) fn slot_by_number(&self, number: u64) -> Option<Arc<CopyHandle>> {
        self.slots().by_number.get(&number).cloned()
    }

    /// Returns the slot that serves requests for `name`. An unknown name goes to `default`, which refuses the request.
    pub(super) fn slot_by_name(&self, name: &str) -> Arc<CopyHandle> {
        let number = self.slots().by_name.get(name).copied();
        self.slot_or_default(number)
    }

    /// Like `slot_by_name`, for a peer's request, which names a cluster id.
    pub(super) fn slot_by_cluster(&self, cluster: &str) -> Arc<CopyHandle> {
        let number = self.slots().by_cluster.get(cluster).copied();
        self.slot_or_default(number)
    }

    fn slot_or_default(&self, number: Option<u64>) -> Arc<CopyHandle> {
        number
            .and_then(|number| self.slot_by_number(number))
            .unwrap_or_else(|| self.default.clone())
    }

    fn add(&self, slot: &Arc<CopyHandle>) {
        let mut slots = self.slots();
        slots.by_number.insert(slot.number, slot.clone());
        // If two journals have the same name, the one with the lower number was deleted.
        let newest = slots.by_name.entry(slot.name.to_string()).or_default();
        *newest = slot.number.max(*newest);
    }

    /// Routes peers' requests for `cluster` to `slot`.
    fn route(&self, cluster: ClusterId, slot: &CopyHandle) {
        self.slots().by_cluster.insert(cluster.to_string(), slot.number);
    }

    fn remove(&self, number: u64) {
        let mut slots = self.slots();
        slots.by_number.remove(&number);
        slots.by_name.retain(|_, slot_number| *slot_number != number);
        slots.by_cluster.retain(|_, slot_number| *slot_number != number);
    }

    fn slots(&self) -> MutexGuard<'_, NamedSlots> {
        self.named.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
