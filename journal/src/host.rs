//! This module hosts the journals of one process. The [catalog](crate::catalog) lists them.
//!
//! Each journal has a [`CopyHandle`], which requests look up. Each journal also has a task that opens, repairs and closes this node's copy
//! (`lifecycle`). The module `copies` starts and ends those tasks according to the catalog, and `heartbeats` sends the heartbeats of the
//! journals' Raft groups. The leader of the journal `default` also gives new journals their first voters (`poll_copies`), and makes sure
//! that all journals have the same voters (`sync_members`).
//!
//! A *named* journal is any journal other than `default`. An existing named journal keeps serving while `default` is unavailable. Only
//! creation, deletion, quotas and membership changes need `default`.
//!
//! Each journal is confined to one thread, because the code of a copy relies on running without a second thread (see the README). A request
//! moves to that thread with [`CopyHandle::enter`]. Other code reaches a copy with [`CopyHandle::call`], or many copies with `jobs`. The
//! host's own loops run on thread 0, as `default` does.

mod allowance;
pub(crate) mod appeals;
pub(crate) mod copies;
mod copy_dirs;
mod copy_handle;
pub(crate) mod heartbeats;
mod jobs;
pub(crate) mod lifecycle;
pub(crate) mod links;
pub(crate) mod listing;
pub(crate) mod other_cluster;
pub(crate) mod place_leaders;
mod placeholder;
pub(crate) mod placement;
pub(crate) mod poll_copies;
mod questions;
mod reverted;
mod stalls;
pub(crate) mod survey;
pub(crate) mod sync_members;
mod thread_loads;

pub(crate) use copy_handle::{CopyHandle, CopyState};

use crate::budget::Budget;
use crate::catalog::{Catalog, DEFAULT_NUMBER};
use crate::config::NodeConfig;
use crate::mirror::remote::Remote;
use crate::raft::Peers;
use crate::space::budget::DiskNeeds;
use jobs::LateJobs;
use other_cluster::OtherCluster;
use questions::Questions;
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_types::warning::Warning;
use redoubt_types::{ClusterId, JournalName};
use stalls::Stalls;
use std::collections::BTreeMap;
use std::sync::atomic::AtomicBool;
use std::sync::{Arc, Mutex};
use survey::Surveys;
use thread_loads::ThreadLoads;
use tokio::sync::{Semaphore, watch};

/// The maximum number of directories that are opened at once. Each takes a thread, and memory for one editlog.
const OPENING_MAX: usize = 8;

/// The state that the journals of one process share.
pub(super) struct Host {
    pub(super) env: Env,
    pub(super) config: NodeConfig,
    pub(super) default: Arc<CopyHandle>,
    /// The latest catalog from the copy of `default`.
    pub(super) catalog: watch::Sender<Arc<Catalog>>,
    pub(super) surveys: Surveys,
    pub(super) disk_needs: DiskNeeds,
    /// The memory budget that all readers share.
    pub(super) budget: Budget,
    pub(super) peers: Peers,
    pub(super) remote: Remote,
    pub(super) questions: Questions,
    pub(super) other_cluster: OtherCluster,
    /// The warning about a link between two voters that does not pass large packets.
    pub(super) broken_link: Mutex<Option<Warning>>,
    /// The id that a new journal gives this node while it is away. It is known before the catalog lists a journal.
    placeholder: Mutex<Option<redoubt_types::NodeId>>,
    appeals: Mutex<appeals::ReceivedAppeals>,
    is_stopping: AtomicBool,
    is_reverted: watch::Sender<bool>,
    stalls: Mutex<Stalls>,
    /// The index is the thread's number.
    late_jobs: Vec<Mutex<LateJobs>>,
    opening: Semaphore,
    named: Mutex<NamedCopies>,
}

struct NamedCopies {
    by_number: BTreeMap<u64, Arc<CopyHandle>>,
    by_name: BTreeMap<String, u64>,
    by_cluster: BTreeMap<String, u64>,
    loads: ThreadLoads,
}

impl Host {
    pub(super) fn new(env: Env, config: NodeConfig, remote: Remote) -> Arc<Host> {
        Arc::new(Host {
            peers: Peers::new(env.clone()),
            default: CopyHandle::new(&env, JournalName::default(), DEFAULT_NUMBER, 0),
            catalog: watch::Sender::default(),
            surveys: Surveys::default(),
            questions: Questions::default(),
            other_cluster: OtherCluster::default(),
            disk_needs: DiskNeeds::default(),
            budget: Budget::new(config.limits.reader_memory_bytes),
            broken_link: Mutex::default(),
            placeholder: Mutex::default(),
            appeals: Mutex::default(),
            is_stopping: AtomicBool::new(false),
            is_reverted: watch::Sender::new(reverted::has_mark(&env, &config.dir)),
            stalls: Mutex::default(),
            late_jobs: (0..env.threads()).map(|_| Mutex::default()).collect(),
            opening: Semaphore::new(OPENING_MAX),
            named: Mutex::new(NamedCopies {
                by_number: BTreeMap::new(),
                by_name: BTreeMap::new(),
                by_cluster: BTreeMap::new(),
                loads: ThreadLoads::new(env.threads()),
            }),
            env,
            config,
            remote,
        })
    }

    /// The named journals, in order of creation.
    pub(super) fn named(&self) -> Vec<Arc<CopyHandle>> {
        lock(&self.named).by_number.values().cloned().collect()
    }

    /// The journal `default`, and then the named journals.
    pub(super) fn all(&self) -> Vec<Arc<CopyHandle>> {
        [vec![self.default.clone()], self.named()].concat()
    }

    /// The threads that should take new connections. Thread 0 is always among them, and any other only while it is not stalled.
    pub(super) fn threads_for_connections(&self) -> Vec<usize> {
        let mut threads = lock(&self.named).loads.for_connections();
        let (now, stalls) = (self.env.now(), lock(&self.stalls));
        threads.retain(|thread| *thread == 0 || !stalls.is_stalled(*thread, now));
        threads
    }

    /// The named journal with this number.
    pub(super) fn copy_by_number(&self, number: u64) -> Option<Arc<CopyHandle>> {
        lock(&self.named).by_number.get(&number).cloned()
    }

    /// Like `copy_by_number`, but also finds `default`.
    pub(super) fn handle(&self, number: u64) -> Option<Arc<CopyHandle>> {
        match number {
            DEFAULT_NUMBER => Some(self.default.clone()),
            number => self.copy_by_number(number),
        }
    }

    /// Returns the handle that serves requests for `name`. An unknown name goes to `default`, which refuses the request.
    pub(super) fn copy_by_name(&self, name: &str) -> Arc<CopyHandle> {
        let number = lock(&self.named).by_name.get(name).copied();
        self.copy_or_default(number)
    }

    /// Like `copy_by_name`, for a peer's request, which names a cluster id.
    pub(super) fn copy_by_cluster(&self, cluster: &str) -> Arc<CopyHandle> {
        let number = lock(&self.named).by_cluster.get(cluster).copied();
        self.copy_or_default(number)
    }

    fn copy_or_default(&self, number: Option<u64>) -> Arc<CopyHandle> {
        let named = number.and_then(|number| self.copy_by_number(number));
        named.unwrap_or_else(|| self.default.clone())
    }

    /// Gives a named journal its handle and its thread.
    fn add(&self, name: JournalName, number: u64) {
        let mut handles = lock(&self.named);
        let handle = CopyHandle::new(&self.env, name, number, handles.loads.add(number));
        handles.by_number.insert(number, handle.clone());
        // If two journals have the same name, the one with the lower number is a deleted journal. So the name refers to the higher number.
        let newest = handles.by_name.entry(handle.name.to_string()).or_default();
        *newest = handle.number.max(*newest);
    }

    /// Routes peers' requests for `cluster` to `handle`.
    fn route(&self, cluster: ClusterId, handle: &CopyHandle) {
        lock(&self.named)
            .by_cluster
            .insert(cluster.to_string(), handle.number);
    }

    fn remove(&self, number: u64) {
        let mut handles = lock(&self.named);
        if let Some(handle) = handles.by_number.remove(&number) {
            handles.loads.remove(number, handle.thread);
        }
        handles.by_name.retain(|_, other| *other != number);
        handles.by_cluster.retain(|_, other| *other != number);
    }
}
