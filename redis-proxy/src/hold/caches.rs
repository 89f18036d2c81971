//! Delivers a write's invalidations to caching clients before the writer gets its reply.
//!
//! A server sends invalidations (`CLIENT TRACKING`) together with the reply to the write that causes them. So with a plain server, the
//! writer never learns of its write before a reader's cache does. Behind the proxy the two use different connections, and different tasks
//! read, hold and write them:
//!
//! ```text
//!  writer  SET k 2 ──▶ +OK ─▶ barrier ─▶ committed ─▶ leaves
//!  reader              invalidate k ─▶ read when its task has a turn, behind replies that wait for their own barriers
//! ```
//!
//! So each barrier begins a *round*, and its replies leave only when every caching client has *heard* that round. A client has heard it
//! when the proxy has read all that the server had sent for the client by then, and has written all invalidations among that, unless the
//! client does not read. This costs nothing while no client caches, and otherwise a short wait in parallel with the commit.
//!
//! An invalidation itself waits for no barrier. It shows no value, and a premature one costs only a read. But it keeps its place behind
//! earlier replies, or an old value would be cached for good. Two writers that both cache could thus wait for each other's replies. So a
//! client has also heard a round if its invalidations wait only behind a reply that waits for this same round. Both then leave.
//!
//! Most clients *rest*: their task has read everything, and waits. The runtime wakes such a task when bytes arrive, and that ends the rest.
//! So a round asks only the clients that don't rest, and idle clients cost nothing.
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

/// The wait before clients are asked about a round. A timer fires only after the runtime has polled the network, so all earlier bytes can
/// then be read.
const LISTENS: Duration = Duration::from_millis(1);
/// The server needs about `LISTENS` to write to this many clients. While clients keep waking, the wait is repeated once for each such
/// group.
const CLIENTS_PER_LISTEN: usize = 200;

/// The number of a round. It is 0 before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round(u64);

/// All caching clients of a session.
#[derive(Debug, Default)]
pub(super) struct Caches {
    state: Mutex<State>,
    /// The last round that all clients have heard.
    heard: watch::Sender<Round>,
    /// The number of caching clients.
    count: AtomicUsize,
    changed: Notify,
}

#[derive(Debug, Default)]
struct State {
    /// The last round that was begun.
    begun: Round,
    /// The last round that clients are asked about.
    asked: Round,
    /// The clients that don't rest, by id, each with the last round that it has heard.
    active: BTreeMap<u64, (Round, Arc<Member>)>,
    /// How many times a resting client was woken.
    wakes: u64,
    next_id: u64,
}

#[derive(Debug)]
struct Member {
    id: u64,
    caches: Arc<Caches>,
    /// Whether the client was woken since its turn began.
    is_woken: AtomicBool,
    /// Whether the client is gone. It changes only under the state's lock.
    is_gone: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Member {
    fn wake(self: Arc<Self>) {
        // Set this before taking the lock, so that `Cache::rest` either sees it or has finished.
        self.is_woken.store(true, Ordering::SeqCst);
        let mut state = self.caches.lock();
        if !self.is_gone.load(Ordering::SeqCst) && !state.active.contains_key(&self.id) {
            // The client rested when the last round was asked about, so nothing had arrived for it.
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

    /// Whether no client caches. A client joins before the server gets its command, so a write that was answered earlier concerns no cache.
    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Begins a round. If no client caches, it returns a round that was already heard.
    pub(super) fn begin(&self) -> Round {
        if self.is_empty() || planted::on("caches_hear_when_they_may") {
            return Round(0);
        }
        let mut state = self.lock();
        state.begun.0 += 1;
        self.changed.notify_one();
        state.begun
    }

    /// Subscribes to the last round that all clients have heard.
    pub(super) fn heard(&self) -> watch::Receiver<Round> {
        self.heard.subscribe()
    }

    /// Publishes the last round that all clients have heard. Returns the last round that was begun, if clients must still be asked about
    /// it.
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
        // Not under the lock: this may wake a caching client.
        self.heard
            .send_if_modified(|told| heard > *told && std::mem::replace(told, heard) != heard);
        unasked
    }

    /// Asks the clients that don't rest about all rounds up to `round`.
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
                        // Publish at once any round that was heard meanwhile.
                        () = self.changed.notified() => drop(self.step()),
                    }
                }
                if self.lock().wakes == wakes {
                    break;
                }
            }
            // Rounds that began later have not waited long enough.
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
    /// Registers `waker` for when the client is asked about a round. Returns the last round that it is asked about. Bytes that can be read
    /// from now on arrived before that round, or soon after.
    pub fn asked(&self, waker: &Waker) -> Round {
        self.member.task.register(waker);
        self.begin_turn()
    }

    /// Returns the waker for the client's connections. It ends the client's rest, and then wakes `task`.
    pub(crate) fn waker(&self, task: &Waker) -> Waker {
        self.member.task.register(task);
        Waker::from(Arc::clone(&self.member))
    }

    /// Records that the client's task is about to read. Returns the last round that the client is asked about.
    pub(crate) fn begin_turn(&self) -> Round {
        self.member.is_woken.store(false, Ordering::SeqCst);
        self.member.caches.lock().asked
    }

    /// Reports that the client has heard `round`. All its bytes were read since it was asked. Any remaining invalidation waits only for the
    /// client itself, or behind a reply that waits for that round.
    pub fn heard(&self, round: Round) {
        self.report(round, false);
    }

    /// Like [`Cache::heard`], for a client that has no invalidation left and waits with [`Cache::waker`]. It counts as having heard every
    /// round until it is woken.
    pub(crate) fn rest(&self, round: Round) {
        self.report(round, true);
    }

    fn report(&self, round: Round, may_rest: bool) {
        let Member { id, caches, .. } = &*self.member;
        let mut state = caches.lock();
        let asked = state.asked;
        // A turn that had another cause can find an invalidation too.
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
