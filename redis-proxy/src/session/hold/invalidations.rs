//! Delivers a write's invalidations to caching clients before the writer gets its reply.
//!
//! A server sends invalidations (`CLIENT TRACKING`) together with the reply to the write that causes them. So without the proxy, the writer
//! never gets its reply before the reader's cache gets the invalidation. Behind the proxy, a reply waits for a *barrier*: the proxy asks
//! the server for its offset, and holds the reply until the journal has committed that offset. Writer and reader use different connections,
//! and different tasks read, hold and write their replies. The writer's reply could therefore overtake the invalidation:
//!
//! ```text
//!  writer  SET k 2 ──▶ +OK ─▶ barrier ─▶ committed ─▶ leaves
//!  reader              invalidate k ─▶ read when its task next runs, behind replies that wait for their own barriers
//! ```
//!
//! To prevent this, each barrier begins a *round*. The replies that wait for the barrier are sent only when every caching client has
//! *confirmed* that round. The proxy's task for a client confirms the round after two steps. First, the task reads everything that the
//! server had sent for the client when the round began. Second, it writes the invalidations among those bytes to the client. If the client
//! is not reading its socket, the task confirms without waiting for that write. Rounds cost nothing while no client caches. Otherwise they
//! cost a short wait, in parallel with the commit.
//!
//! An invalidation itself waits for no barrier. It reveals no value, and if it comes too early it costs only an extra read. But it must not
//! overtake earlier replies to the same client, or the client would cache an old value for ever.
//!
//! That rule could cause a deadlock between two writers that both cache: each writer's reply would wait for an invalidation that is queued
//! behind the other writer's reply. To avoid the deadlock, there is one more exception. Suppose that a client's next reply waits for a
//! round. The client may then confirm that round without first sending the invalidations that are queued behind the reply. The reply and
//! those invalidations are later sent together.
//!
//! Most clients are *idle*: their task has read everything, and waits. When bytes arrive, the runtime wakes the task, and the client is
//! active again. A round asks only the active clients to confirm, so idle clients cost nothing.
//!
//! This module does no I/O and parses no replies.

use futures_util::task::AtomicWaker;
use redoubt_env::planted;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Wake, Waker};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// The wait before clients are asked to confirm a round. A timer fires only after the runtime has polled the network, so all bytes that
/// arrived before the wait can then be read.
const SETTLE_TIME: Duration = Duration::from_millis(1);
/// The number of clients to which the server can write in about `SETTLE_TIME`. If a client wakes during the wait, the wait is repeated. The
/// number of repeats is at most the number of caching clients divided by this constant. For example, 600 caching clients allow 3 repeats.
const CLIENTS_PER_SETTLE_TIME: usize = 200;

/// The number of a round of invalidations. Each barrier begins a new round, and 0 means that none has begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round(u64);

/// All caching clients of a session.
#[derive(Debug, Default)]
pub(super) struct Caches {
    state: Mutex<RoundState>,
    /// The last round that all clients have confirmed.
    confirmed_round: watch::Sender<Round>,
    /// The number of caching clients.
    count: AtomicUsize,
    changed: Notify,
}

#[derive(Debug, Default)]
struct RoundState {
    /// The last round that was begun.
    latest_round: Round,
    /// The last round that clients were asked to confirm.
    requested_round: Round,
    /// The clients that are not idle, by id, each with the last round that it has confirmed.
    active: BTreeMap<u64, (Round, Arc<CachingClient>)>,
    /// How many times an idle client was woken.
    wakes: u64,
    next_id: u64,
}

#[derive(Debug)]
struct CachingClient {
    id: u64,
    caches: Arc<Caches>,
    /// Whether the client was woken since its task last began to read.
    is_woken: AtomicBool,
    /// Whether the client is gone. It changes only under the state's lock.
    is_gone: AtomicBool,
    task: AtomicWaker,
}

impl Wake for CachingClient {
    fn wake(self: Arc<Self>) {
        // Set the flag before taking the lock. A concurrent `Cache::confirm_and_go_idle` then either sees the flag or finishes before we
        // get the lock.
        self.is_woken.store(true, Ordering::SeqCst);
        let mut state = self.caches.lock();
        if !self.is_gone.load(Ordering::SeqCst) && !state.active.contains_key(&self.id) {
            // The client was idle when the last confirmation was requested, so nothing had arrived for it and that round counts as
            // confirmed.
            let confirmed = state.requested_round;
            state.active.insert(self.id, (confirmed, Arc::clone(&self)));
            state.wakes += 1;
        }
        drop(state);
        self.task.wake();
    }
}

impl Caches {
    /// Adds a caching client.
    pub(super) fn join(self: &Arc<Self>) -> Cache {
        let mut state = self.lock();
        let client = Arc::new(CachingClient {
            id: state.next_id,
            caches: Arc::clone(self),
            is_woken: AtomicBool::new(true),
            is_gone: AtomicBool::new(false),
            task: AtomicWaker::new(),
        });
        state.next_id += 1;
        let confirmed = state.latest_round;
        state.active.insert(client.id, (confirmed, Arc::clone(&client)));
        self.count.fetch_add(1, Ordering::SeqCst);
        Cache { client }
    }

    /// Whether no client caches. A client is added before the server gets the client's tracking command. So a write that ran before the
    /// client was added can't affect that client's cache.
    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Begins a round. If no client caches, returns a round that is already confirmed.
    pub(super) fn begin_round(&self) -> Round {
        if self.is_empty() || planted::on("caches_hear_when_they_may") {
            return Round(0);
        }
        let mut state = self.lock();
        state.latest_round.0 += 1;
        self.changed.notify_one();
        state.latest_round
    }

    /// Subscribes to the last round that all clients have confirmed.
    pub(super) fn confirmed_round(&self) -> watch::Receiver<Round> {
        self.confirmed_round.subscribe()
    }

    /// Publishes the last round that all clients have confirmed. Returns the newest round if the clients have not yet been asked to confirm
    /// it, and `None` otherwise.
    fn publish_progress(&self) -> Option<Round> {
        let state = self.lock();
        let confirmed_by_idle = if self.is_empty() {
            state.latest_round
        } else {
            state.requested_round
        };
        let confirmed = state
            .active
            .values()
            .map(|(confirmed, _)| *confirmed)
            .fold(confirmed_by_idle, Round::min);
        let unrequested = (state.latest_round > confirmed_by_idle).then_some(state.latest_round);
        drop(state);
        // Publish after releasing the lock, because publishing may wake a caching client, whose waker takes the lock.
        self.confirmed_round.send_if_modified(|published| {
            confirmed > *published && std::mem::replace(published, confirmed) != confirmed
        });
        unrequested
    }

    /// Asks the active clients to confirm all rounds up to `round`.
    fn request_confirmation(&self, round: Round) {
        let mut state = self.lock();
        state.requested_round = round;
        state.active.values().for_each(|(_, client)| client.task.wake());
    }

    /// Drives the rounds: waits for each new round, and asks the clients to confirm it. This future never completes.
    pub(super) async fn run<F: Future<Output = ()>>(&self, sleep: impl Fn(Duration) -> F) {
        loop {
            let Some(round) = self.publish_progress() else {
                self.changed.notified().await;
                continue;
            };
            for _ in 0..=self.count.load(Ordering::SeqCst) / CLIENTS_PER_SETTLE_TIME {
                let wakes = self.lock().wakes;
                let mut settled = pin!(sleep(SETTLE_TIME));
                loop {
                    tokio::select! {
                        biased;
                        () = &mut settled => break,
                        // Publish at once any round that is confirmed during the wait.
                        () = self.changed.notified() => drop(self.publish_progress()),
                    }
                }
                if self.lock().wakes == wakes {
                    break;
                }
            }
            // Ask the clients to confirm only `round`. A later round began during or after the wait, so its bytes may not have arrived yet.
            self.request_confirmation(round);
        }
    }

    fn lock(&self) -> MutexGuard<'_, RoundState> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that counts one caching client until it is dropped.
#[derive(Debug)]
pub struct Cache {
    client: Arc<CachingClient>,
}

impl Cache {
    /// Registers `waker`, to be woken at the next request to confirm a round. Returns the last round that the client was asked to confirm.
    ///
    /// Call this method first, and then read from the server. Only a read after this call is certain to find all bytes that the server sent
    /// before the returned round began.
    pub fn asked(&self, waker: &Waker) -> Round {
        self.client.task.register(waker);
        self.begin_reading()
    }

    /// Returns the waker for the client's connections. The waker marks the client as active, and then wakes `task`.
    pub(crate) fn waker(&self, task: &Waker) -> Waker {
        self.client.task.register(task);
        Waker::from(Arc::clone(&self.client))
    }

    /// Records that the client's task is about to read. Returns the last round that the client was asked to confirm.
    pub(crate) fn begin_reading(&self) -> Round {
        self.client.is_woken.store(false, Ordering::SeqCst);
        self.client.caches.lock().requested_round
    }

    /// Confirms `round`. Call this only if both conditions hold:
    ///
    /// - Since the confirmation was requested, the caller has read all bytes that the server had sent for the client.
    /// - Each invalidation that is still unsent either waits only for the client to read its socket, or is queued behind a reply that waits
    ///   for `round`.
    pub(crate) fn confirm_round(&self, round: Round) {
        self.report(round, false);
    }

    /// Like [`Cache::confirm_round`], for a client that has no invalidation left and waits with [`Cache::waker`]. The client becomes idle,
    /// and counts as confirming every round until it is woken.
    pub(crate) fn confirm_and_go_idle(&self, round: Round) {
        self.report(round, true);
    }

    fn report(&self, round: Round, may_go_idle: bool) {
        let CachingClient { id, caches, .. } = &*self.client;
        let mut state = caches.lock();
        let requested = state.requested_round;
        // The client may still be recorded as idle here, because its task can be woken for another reason and then find an invalidation.
        let (confirmed, _) = state
            .active
            .entry(*id)
            .or_insert_with(|| (requested, Arc::clone(&self.client)));
        let was_awaited = *confirmed < requested;
        *confirmed = round.max(*confirmed);
        if may_go_idle && !self.client.is_woken.load(Ordering::SeqCst) {
            state.active.remove(id);
        }
        if was_awaited {
            caches.changed.notify_one();
        }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        let caches = &self.client.caches;
        let mut state = caches.lock();
        self.client.is_gone.store(true, Ordering::SeqCst);
        state.active.remove(&self.client.id);
        caches.count.fetch_sub(1, Ordering::SeqCst);
        caches.changed.notify_one();
    }
}

#[cfg(test)]
mod tests;
