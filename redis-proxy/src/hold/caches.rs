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
const LISTENS: Duration = Duration::from_millis(1);
/// The server needs about `LISTENS` to write to this many clients. While clients keep waking, the wait is repeated, at most once for every
/// this many caching clients.
const CLIENTS_PER_LISTEN: usize = 200;

/// The number of a round of invalidations. Each barrier begins a new round, and 0 means that none has begun.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round(u64);

/// All caching clients of a session.
#[derive(Debug, Default)]
pub(super) struct Caches {
    state: Mutex<State>,
    /// The last round that all clients have confirmed.
    heard: watch::Sender<Round>,
    /// The number of caching clients.
    count: AtomicUsize,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The last round that was begun.
    begun: Round,
    /// The last round that clients were asked to confirm.
    asked: Round,
    /// The clients that are not idle, by id, each with the last round that it has confirmed.
    active: BTreeMap<u64, (Round, Arc<Member>)>,
    /// How many times an idle client was woken.
    wakes: u64,
    next_id: u64,
}

#[derive(Debug)]
struct Member {
    id: u64,
    caches: Arc<Caches>,
    /// Whether the client was woken since its task last began to read.
    is_woken: AtomicBool,
    /// Whether the client is gone. It changes only under the state's lock.
    is_gone: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Member {
    fn wake(self: Arc<Self>) {
        // Set the flag before taking the lock. A concurrent `Cache::rest` then either sees the flag or finishes before we get the lock.
        self.is_woken.store(true, Ordering::SeqCst);
        let mut state = self.caches.lock();
        if !self.is_gone.load(Ordering::SeqCst) && !state.active.contains_key(&self.id) {
            // The client was idle when the last confirmation was requested, so nothing had arrived for it and that round counts as
            // confirmed.
            let heard = state.asked;
            state.active.insert(self.id, (heard, Arc::clone(&self)));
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
        let member = Arc::new(Member {
            id: state.next_id,
            caches: Arc::clone(self),
            is_woken: AtomicBool::new(true),
            is_gone: AtomicBool::new(false),
            task: AtomicWaker::new(),
        });
        state.next_id += 1;
        let heard = state.begun;
        state.active.insert(member.id, (heard, Arc::clone(&member)));
        self.count.fetch_add(1, Ordering::SeqCst);
        Cache { member }
    }

    /// Whether no client caches. A client joins before the server gets its tracking command, so an earlier write can't affect its cache.
    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Begins a round. If no client caches, returns a round that is already confirmed.
    pub(super) fn begin(&self) -> Round {
        if self.is_empty() || planted::on("caches_hear_when_they_may") {
            return Round(0);
        }
        let mut state = self.lock();
        state.begun.0 += 1;
        self.changed.notify_one();
        state.begun
    }

    /// Subscribes to the last round that all clients have confirmed.
    pub(super) fn heard(&self) -> watch::Receiver<Round> {
        self.heard.subscribe()
    }

    /// Publishes the last round that all clients have confirmed. Returns the newest round, if clients were not yet asked to confirm it.
    fn step(&self) -> Option<Round> {
        let state = self.lock();
        let of_resting = if self.is_empty() { state.begun } else { state.asked };
        let heard = state
            .active
            .values()
            .map(|(heard, _)| *heard)
            .fold(of_resting, Round::min);
        let unasked = (state.begun > of_resting).then_some(state.begun);
        drop(state);
        // Publish after releasing the lock, because publishing may wake a caching client, whose waker takes the lock.
        self.heard
            .send_if_modified(|told| heard > *told && std::mem::replace(told, heard) != heard);
        unasked
    }

    /// Asks the active clients to confirm all rounds up to `round`.
    fn ask(&self, round: Round) {
        let mut state = self.lock();
        state.asked = round;
        state.active.values().for_each(|(_, member)| member.task.wake());
    }

    /// Runs the rounds for as long as it is polled.
    pub(super) async fn run<F: Future<Output = ()>>(&self, sleep: impl Fn(Duration) -> F) {
        loop {
            let Some(round) = self.step() else {
                self.changed.notified().await;
                continue;
            };
            for _ in 0..=self.count.load(Ordering::SeqCst) / CLIENTS_PER_LISTEN {
                let wakes = self.lock().wakes;
                let mut listened = pin!(sleep(LISTENS));
                loop {
                    tokio::select! {
                        biased;
                        () = &mut listened => break,
                        // Publish at once any round that is confirmed during the wait.
                        () = self.changed.notified() => drop(self.step()),
                    }
                }
                if self.lock().wakes == wakes {
                    break;
                }
            }
            // Ask only about `round`. Later rounds have not waited long enough.
            self.ask(round);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// A guard that counts one caching client until it is dropped.
#[derive(Debug)]
pub struct Cache {
    member: Arc<Member>,
}

impl Cache {
    /// Registers `waker` for the next request to confirm a round. Returns the last round that the client was asked to confirm. Bytes that
    /// can be read from now on arrived before that round, or soon after.
    pub fn asked(&self, waker: &Waker) -> Round {
        self.member.task.register(waker);
        self.begin_turn()
    }

    /// Returns the waker for the client's connections. The waker marks the client as active, and then wakes `task`.
    pub(crate) fn waker(&self, task: &Waker) -> Waker {
        self.member.task.register(task);
        Waker::from(Arc::clone(&self.member))
    }

    /// Records that the client's task is about to read. Returns the last round that the client was asked to confirm.
    pub(crate) fn begin_turn(&self) -> Round {
        self.member.is_woken.store(false, Ordering::SeqCst);
        self.member.caches.lock().asked
    }

    /// Confirms `round`. The caller has read all the client's bytes since the confirmation was requested. Any remaining invalidation waits
    /// only for the client to read, or is queued behind a reply that waits for `round`.
    pub fn heard(&self, round: Round) {
        self.report(round, false);
    }

    /// Like [`Cache::heard`], for a client that has no invalidation left and waits with [`Cache::waker`]. The client becomes idle, and
    /// counts as confirming every round until it is woken.
    pub(crate) fn rest(&self, round: Round) {
        self.report(round, true);
    }

    fn report(&self, round: Round, may_rest: bool) {
        let Member { id, caches, .. } = &*self.member;
        let mut state = caches.lock();
        let asked = state.asked;
        // The client may be idle here: a task that was woken for another reason can find an invalidation too.
        let (heard, _) = state
            .active
            .entry(*id)
            .or_insert_with(|| (asked, Arc::clone(&self.member)));
        let was_awaited = *heard < asked;
        *heard = round.max(*heard);
        if may_rest && !self.member.is_woken.load(Ordering::SeqCst) {
            state.active.remove(id);
        }
        if was_awaited {
            caches.changed.notify_one();
        }
    }
}

impl Drop for Cache {
    fn drop(&mut self) {
        let caches = &self.member.caches;
        let mut state = caches.lock();
        self.member.is_gone.store(true, Ordering::SeqCst);
        state.active.remove(&self.member.id);
        caches.count.fetch_sub(1, Ordering::SeqCst);
        caches.changed.notify_one();
    }
}

#[cfg(test)]
mod tests;
