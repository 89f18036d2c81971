//! Clients that cache what they read: who is to hear of a write before its answer leaves.
//!
//! A server sends invalidations (`CLIENT TRACKING`) with the answer of the write that causes them, so a plain one leaves no
//! moment in which the writer knows of its write and a reader's cache does not. Behind the proxy the two come over different
//! connections, and are read, held and written by different tasks:
//!
//! ```text
//!  writer  SET k 2 ──▶ +OK ─▶ fence ─▶ committed ─▶ leaves
//!  reader              invalidate k ─▶ read when its task has a turn, behind answers that wait for fences of their own
//! ```
//!
//! So each fence begins a *round*. Promises that what the fence is for leaves only when every caching client has been *heard*
//! since: it has read what had come for it by then, and has been written all invalidations of that, or does not take
//! them. Costs nothing while nobody caches, and else a moment beside the commit.
//!
//! An invalidation itself waits for no fence: it shows no value, and one that turns out to be untimely costs a read. But it
//! keeps its place behind earlier answers, or an old value would be cached for good. Two writers that cache may wait for each
//! other's answers thus. So a client counts as heard, too, if nothing but an answer that waits for this very round keeps its
//! invalidations; both leave then.
//!
//! Most clients *rest*: their task has read everything, and waits. The runtime wakes such a task when bytes come, and that ends the
//! rest. So a round asks only the clients that don't rest, and idle clients cost nothing.
//!
//! Must not know a connection or an answer.

use futures_util::task::AtomicWaker;
use redoubt_env::planted;
use std::collections::BTreeMap;
use std::pin::pin;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Wake, Waker};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long the network is listened to before clients are asked: a timer is over only once what had come by then can be read.
const LISTENS: Duration = Duration::from_millis(1);
/// The server takes about that long to write to this many clients. While clients keep waking, the wait is repeated once for each
/// such group.
const CLIENTS_PER_LISTEN: usize = 200;

/// A number of rounds; 0 before the first.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Round(u64);

/// All caching clients of a session.
#[derive(Debug, Default)]
pub(super) struct Caches {
    state: Mutex<State>,
    /// The last round in which everybody was heard.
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
    /// The clients that don't rest, by id, each with the last round in which it was heard.
    active: BTreeMap<u64, (Round, Arc<Member>)>,
    /// How often a resting client was woken.
    wakes: u64,
    next_id: u64,
}

#[derive(Debug)]
struct Member {
    id: u64,
    caches: Arc<Caches>,
    /// Whether it was woken since its turn began.
    is_woken: AtomicBool,
    /// Whether the client is gone. Changes under the lock of the state.
    is_gone: AtomicBool,
    task: AtomicWaker,
}

impl Wake for Member {
    fn wake(self: Arc<Self>) {
        // Before the lock: `Cache::rest` either sees this, or has finished.
        self.is_woken.store(true, Ordering::SeqCst);
        let mut state = self.caches.lock();
        if !self.is_gone.load(Ordering::SeqCst) && !state.active.contains_key(&self.id) {
            // It rested when the last round was asked about, so nothing had come for it.
            let heard = state.asked;
            state.active.insert(self.id, (heard, Arc::clone(&self)));
            state.wakes += 1;
        }
        drop(state);
        self.task.wake();
    }
}

impl Caches {
    /// One more client caches.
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

    /// Whether nobody caches. Who begins to does so before the server is told: a write that was answered before that concerns no cache.
    pub(super) fn is_empty(&self) -> bool {
        self.count.load(Ordering::SeqCst) == 0
    }

    /// Begins a round. One that has been heard already when nobody caches.
    pub(super) fn begin(&self) -> Round {
        if self.is_empty() || planted::on("caches_hear_when_they_may") {
            return Round(0);
        }
        let mut state = self.lock();
        state.begun.0 += 1;
        self.changed.notify_one();
        state.begun
    }

    /// The last round in which everybody was heard; the receiver tells of changes.
    pub(super) fn heard(&self) -> watch::Receiver<Round> {
        self.heard.subscribe()
    }

    /// Announces the rounds in which everybody was heard. Returns the last round that was begun, if clients must still be asked about it.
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
                        // What was heard meanwhile is told at once.
                        () = self.changed.notified() => drop(self.step()),
                    }
                }
                if self.lock().wakes == wakes {
                    break;
                }
            }
            // Those that have begun since have not listened for long enough.
            self.ask(round);
        }
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// One client that caches, until it is dropped.
#[derive(Debug)]
pub struct Cache {
    member: Arc<Member>,
}

impl Cache {
    /// Has `waker` woken when the client is asked about a round. Returns the last one that it is asked about: what can be read
    /// from now on has come before it, or soon after.
    pub fn asked(&self, waker: &Waker) -> Round {
        self.member.task.register(waker);
        self.begin_turn()
    }

    /// Returns the waker for the client's connections. It ends the client's rest, and then wakes `task`.
    pub(crate) fn waker(&self, task: &Waker) -> Waker {
        self.member.task.register(task);
        Waker::from(Arc::clone(&self.member))
    }

    /// The client's task is about to read. Returns the last round that the client is asked about.
    pub(crate) fn begin_turn(&self) -> Round {
        self.member.is_woken.store(false, Ordering::SeqCst);
        self.member.caches.lock().asked
    }

    /// Since it was asked about `round`, everything that had come for the client was read, and no invalidation of that is kept
    /// back but by an answer that waits for that round, or by the client itself.
    pub fn heard(&self, round: Round) {
        self.report(round, false);
    }

    /// As [`Cache::heard`], for a client that has no invalidation left and waits with [`Cache::waker`]. It counts as heard in every
    /// round until it is woken.
    pub(crate) fn rest(&self, round: Round) {
        self.report(round, true);
    }

    fn report(&self, round: Round, may_rest: bool) {
        let Member { id, caches, .. } = &*self.member;
        let mut state = caches.lock();
        let asked = state.asked;
        // A turn that something else has caused can find an invalidation too.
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
