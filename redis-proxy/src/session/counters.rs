//! Holds the values of a session that only monitoring uses.

use redoubt_env::blocking::lock;
use redoubt_types::BootTime;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, Weak};

/// The counters of one session.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    values: Mutex<Values>,
    dedicated: Arc<DedicatedCounts>,
}

/// The number of dedicated connections for each reason.
type DedicatedCounts = [AtomicUsize; DedicatedReason::ALL.len()];

/// Why a client does not share a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum DedicatedReason {
    /// The client has no state, but has not sent enough plain commands with small replies since it needed the connection.
    RecentCommand,
    Blocked,
    Transaction,
    Subscription,
    Tracking,
    ClientCommand,
    OtherState,
    /// No shared connection has the client's login and database.
    Login,
    SharingOff,
}

impl DedicatedReason {
    /// Each reason, with its label in the metrics.
    const ALL: [(Self, &str); 9] = [
        (Self::RecentCommand, "recent_command"),
        (Self::Blocked, "blocked"),
        (Self::Transaction, "transaction"),
        (Self::Subscription, "subscription"),
        (Self::Tracking, "tracking"),
        (Self::ClientCommand, "client_command"),
        (Self::OtherState, "other_state"),
        (Self::Login, "login"),
        (Self::SharingOff, "sharing_off"),
    ];
}

/// Counts one dedicated connection, until it is dropped.
pub(crate) struct DedicatedCount {
    counts: Arc<DedicatedCounts>,
    reason: Option<DedicatedReason>,
}

impl DedicatedCount {
    pub(crate) fn set(&mut self, reason: DedicatedReason) {
        if self.reason != Some(reason) {
            self.clear();
            self.counts[reason as usize].fetch_add(1, Ordering::Relaxed);
            self.reason = Some(reason);
        }
    }

    fn clear(&mut self) {
        if let Some(reason) = self.reason.take() {
            self.counts[reason as usize].fetch_sub(1, Ordering::Relaxed);
        }
    }
}

impl Drop for DedicatedCount {
    fn drop(&mut self) {
        self.clear();
    }
}

#[derive(Debug, Default)]
struct Values {
    last_commit: Option<BootTime>,
    /// For each worker, the bytes of replies that it has not sent to its clients yet. A counter ends with its worker.
    unsent_bytes: Vec<Weak<AtomicUsize>>,
}

impl Counters {
    pub(crate) fn count_dedicated(&self) -> DedicatedCount {
        let counts = Arc::clone(&self.dedicated);
        DedicatedCount { counts, reason: None }
    }

    /// Returns each reason's label, with the number of dedicated connections that it causes.
    pub(crate) fn dedicated(&self) -> impl Iterator<Item = (&'static str, u64)> {
        let count = |reason| self.dedicated[reason as usize].load(Ordering::Relaxed) as u64;
        DedicatedReason::ALL
            .map(|(reason, label)| (label, count(reason)))
            .into_iter()
    }

    pub(super) fn record_commit(&self, now: BootTime) {
        lock(&self.values).last_commit = Some(now);
    }

    pub(crate) fn last_commit(&self) -> Option<BootTime> {
        lock(&self.values).last_commit
    }

    /// Returns a new worker's counter of the reply bytes that it has not sent to its clients yet.
    pub(crate) fn register_unsent_bytes(&self) -> Arc<AtomicUsize> {
        let (workers, counter) = (&mut lock(&self.values).unsent_bytes, Arc::default());
        workers.retain(|owed| owed.strong_count() > 0);
        workers.push(Arc::downgrade(&counter));
        counter
    }

    /// Returns the bytes of replies that shared clients have not received yet.
    pub(crate) fn unsent_bytes(&self) -> u64 {
        let values = lock(&self.values);
        let counters = values.unsent_bytes.iter().filter_map(Weak::upgrade);
        counters.map(|owed| owed.load(Ordering::Relaxed) as u64).sum()
    }
}
