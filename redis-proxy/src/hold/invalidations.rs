//! Delivers a write's invalidations to caching clients before the writer gets its reply.
//!
//! A server sends invalidations (`CLIENT TRACKING`) together with the reply to the write that causes them. So with a plain server, the
//! writer never learns of its write before a reader's cache does. Behind the proxy, writer and reader use different connections, and
//! different tasks read, hold and write their replies:
//!
//! ```text
//!  writer  SET k 2 ──▶ +OK ─▶ barrier ─▶ committed ─▶ leaves
//!  reader              invalidate k ─▶ read when its task next runs, behind replies that wait for their own barriers
//! ```
//!
//! So each barrier begins a *round*, and the barrier's replies leave only when every caching client has *confirmed* that round. A client
//! confirms a round after two steps. First, the proxy reads everything that the server had sent for the client when the round began.
//! Second, it writes the invalidations among those bytes to the client, unless the client does not read. Rounds cost nothing while no
//! client caches. Otherwise they cost a short wait, in parallel with the commit.
//!
//! An invalidation itself waits for no barrier. It shows no value, and if it comes too early it costs only an extra read. But it must stay
//! behind earlier replies, or the client would cache an old value for ever. Two writers that both cache could thus wait for each other's
//! replies. So a client also confirms a round if its invalidations are only queued behind a reply that waits for this same round. The reply
//! and the invalidations then leave together.
//!
//! Most clients are *idle*: their task has read everything, and waits. When bytes arrive, the runtime wakes the task, and the client is
//! active again. A round asks only the active clients to confirm, so idle clients cost nothing.
//!
//! This module must not know a connection or a reply.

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
/// The server needs about `SETTLE_TIME` to write to this many clients. While clients keep waking, the wait is repeated, at most once for
/// every this many caching clients.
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

    /// Whether no client caches. A client joins before the server gets its tracking command, so an earlier write can't affect its cache.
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

    /// Publishes the last round that all clients have confirmed. Returns the newest round, if clients were not yet asked to confirm it.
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

    /// Runs the rounds for as long as it is polled.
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
            // Ask only about `round`. Later rounds have not waited long enough.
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
    /// Registers `waker` for the next request to confirm a round. Returns the last round that the client was asked to confirm. Bytes that
    /// can be read from now on arrived before that round, or soon after.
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

    /// Confirms `round`. The caller has read all the client's bytes since the confirmation was requested. Any remaining invalidation waits
    /// only for the client to read, or is queued behind a reply that waits for `round`.
    pub fn confirm_round(&self, round: Round) {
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
        // The client may be idle here: a task that was woken for another reason can find an invalidation too.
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
