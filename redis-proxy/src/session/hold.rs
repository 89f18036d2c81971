//! Holds every reply until it may be sent to its client.
//!
//! Replies wait in batches. For each batch, the proxy sends a *barrier*: an `INFO replication` command that returns the server's offset.
//! The [`gate`] decides when a batch is released. One of its conditions is that the journal has committed that barrier offset.
//!
//! This module wraps the gate in a lock. It adds counters of released batches, which clients read without the lock. It also keeps the
//! wakers of waiting clients. A client is woken when its ticket is released or the server becomes busy, and not at every commit. This
//! module must not depend on the content of a reply, or on which client gets the reply.
//!
//! The module has three kinds of users:
//!
//! - Clients take a ticket for each reply ([`Waiter`]). The ticket names the reply's batch.
//! - The barrier task gives batches their barrier offset ([`Hold::next_batch`], [`Hold::on_barrier_reply`]).
//! - The task that appends to the journal reports commits and renewals of the lease ([`Hold::on_appended`], [`Hold::on_renewed`]).
//!
//! A write's reply also waits until the clients that use client-side caching have received the invalidations for that write ([`Cache`]).
//! [`CleanReads`] decides which reads need no commit.
//!
//! While a script keeps the server busy, barriers fail, and [`Hold::server_is_busy`] records that. A reply may then be sent without a
//! barrier if it reveals nothing about the data. [`RequestKind::classify`] identifies such replies.

mod busy;
pub mod clean_reads;
mod early_release;
mod gate;
mod invalidations;
mod outbox;
mod release_point;
mod timing;
mod waiter;

pub use busy::{Busy, BusyState};
pub use clean_reads::CleanReads;
pub use clean_reads::dirty_keys::{DirtyKeys, ReadKeys};
pub(crate) use early_release::kills_script;
pub use early_release::{ReplyClass, RequestKind, ServerCommands, is_certain_refusal, runs_script};
pub use gate::{BarrierWentBack, BatchId, Gate, Released, Ticket};
pub use invalidations::{Cache, Round};
#[cfg(test)]
pub(crate) use outbox::tests::FakeSession;
pub use outbox::{EarlyRelease, Invalidates, Outbox, ReplyKind};
pub use release_point::ReleasePoint;
pub(crate) use timing::HoldTimer;
pub use waiter::Waiter;

use busy::BusyTracker;
use futures_util::task::AtomicWaker;
use invalidations::Caches;
use redoubt_env::Env;
use redoubt_types::{BootTime, Histogram, Offset};
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// Holds the replies of one session. It is cheap to clone.
#[derive(Clone)]
pub struct Hold {
    shared: Arc<SharedHold>,
}

struct SharedHold {
    env: Env,
    state: Mutex<HoldState>,
    /// A copy of the gate's `released_end`, so that a woken client takes no lock.
    released_end: AtomicU64,
    /// Copies of the gate's values for clean reads.
    reads_end: AtomicU64,
    committed: AtomicU64,
    /// Notified when the open batch gets its first reply.
    joined: Notify,
    /// A copy of the gate's release point, for the gates of shared connections.
    release_point: watch::Sender<ReleasePoint>,
    /// When the server last answered a barrier that client replies depend on.
    barrier_replied_at: watch::Sender<BootTime>,
    busy: BusyTracker,
    /// The caching clients, which must get a write's invalidations before its reply leaves.
    caches: Arc<Caches>,
    /// The number of batches for which all caching clients have confirmed the round of invalidations.
    invalidated_end: AtomicU64,
    /// The number of clients that have sent a command that changes the server's functions, and have not yet got the reply.
    function_changes: AtomicU64,
    /// The number of batches whose release proves that the departed clients' changes of the functions are committed.
    departed_changes_end: AtomicU64,
}

/// The clients that wait for each batch, oldest batch first. A client appears at most once per batch.
type WaitingClients = VecDeque<(BatchId, Vec<Arc<AtomicWaker>>)>;

struct HoldState {
    gate: Gate,
    timer: HoldTimer,
    waiting: WaitingClients,
    /// The clients in `waiting` whose reads may turn out to be clean.
    reading: WaitingClients,
    /// The clients whose batch waits only for the caching clients. Such a batch is committed, and the proxy knows that it was still the
    /// only writer after the batch's barrier.
    waiting_for_caches: WaitingClients,
}

impl Hold {
    /// Creates the hold of a session that begins at the offset `committed`. `lease_until` is the end of the lease, with the safety margin
    /// already subtracted.
    pub fn new(committed: Offset, lease_until: BootTime, env: Env) -> Self {
        Hold::before(ReleasePoint::new(committed, lease_until), env)
    }

    /// Creates the hold of a session that begins with this release point.
    pub fn before(release_point: ReleasePoint, env: Env) -> Self {
        Hold::timed(release_point, env, Arc::new(Histogram::of_latencies()))
    }

    /// Works like [`Hold::before`], and records in `durations` how long each batch is held.
    pub(crate) fn timed(release_point: ReleasePoint, env: Env, durations: Arc<Histogram>) -> Self {
        let state = HoldState {
            gate: Gate::before(release_point),
            timer: HoldTimer::new(durations),
            waiting: VecDeque::new(),
            reading: VecDeque::new(),
            waiting_for_caches: VecDeque::new(),
        };
        Hold {
            shared: Arc::new(SharedHold {
                busy: BusyTracker::new(env.clone()),
                env,
                state: Mutex::new(state),
                released_end: AtomicU64::new(0),
                reads_end: AtomicU64::new(0),
                committed: AtomicU64::new(0),
                joined: Notify::new(),
                release_point: watch::Sender::new(release_point),
                barrier_replied_at: watch::Sender::default(),
                caches: Arc::default(),
                invalidated_end: AtomicU64::new(0),
                function_changes: AtomicU64::new(0),
                departed_changes_end: AtomicU64::new(0),
            }),
        }
    }

    /// Returns a timer for the gate of a shared connection.
    pub(crate) fn new_timer(&self) -> HoldTimer {
        self.lock().timer.for_other_gate()
    }

    /// Returns the longest time for which any gate has recently held a batch.
    pub(crate) fn longest_hold(&self, now: BootTime) -> Duration {
        self.lock().timer.longest.get(now)
    }

    /// Returns a new client's handle on the hold. One task at a time may wait on it.
    pub fn waiter(&self) -> Waiter {
        Waiter::new(self.clone())
    }

    /// Waits until the open batch has a reply and no other batch waits for its barrier. Then seals the open batch, so that no further reply
    /// can join it. The barrier task MUST send the barrier only after the batch is sealed: see [`gate`]. Cancel-safe.
    pub async fn next_batch(&self) -> BatchId {
        loop {
            let joined = self.shared.joined.notified();
            if let Some(batch) = self.lock().gate.seal() {
                return batch;
            }
            joined.await;
        }
    }

    /// Requests a barrier although no reply waits for one.
    pub(crate) fn request_barrier(&self) {
        self.lock().gate.join();
        self.shared.joined.notify_one();
    }

    /// Gives the sealed batch its barrier offset. Call it right after receiving the barrier's reply, because it reads the clock.
    ///
    /// # Errors
    /// When the offset is below an earlier one. The session must then end.
    pub(crate) fn on_barrier_reply(
        &self,
        batch: BatchId,
        barrier_offset: Offset,
    ) -> Result<(), BarrierWentBack> {
        let at = self.shared.env.now();
        let round = self.begin_round();
        let mut is_awaited = false;
        let result = self.change_state(|state| {
            is_awaited = !state.waiting.is_empty();
            // The proxy also sends barriers for which no client waits.
            let mut newest_first = state.waiting.iter().rev();
            if newest_first.any(|(waited_for, _)| *waited_for == batch) {
                state.timer.start(batch, at);
            }
            state.gate.on_barrier_reply(batch, barrier_offset, at, round)
        });
        // A barrier that no reply waits for must not cost a quorum round.
        if is_awaited {
            self.note_barrier_reply(at);
        }
        result
    }

    /// Records that replies depend on a barrier that was answered at `at`. Shared connections call this directly, and
    /// [`Hold::on_barrier_reply`] calls it for dedicated connections.
    pub(crate) fn note_barrier_reply(&self, at: BootTime) {
        self.shared.barrier_replied_at.send_if_modified(|newest| {
            let is_newer = *newest < at;
            *newest = at.max(*newest);
            is_newer
        });
    }

    /// Waits until there is a reason to ask a quorum to confirm the epoch. Cancel-safe.
    ///
    /// Before the proxy releases the replies that depend on a barrier, it needs proof that it was still the only writer after the server
    /// answered that barrier. This function returns when the proxy lacks that proof for the newest such barrier.
    pub(crate) async fn wants_round(&self) {
        let release_point = self.release_point();
        let mut barrier_replied_at = self.shared.barrier_replied_at.subscribe();
        // This can't fail, because `self` holds the sender.
        let _ = barrier_replied_at
            .wait_for(|at| !release_point.borrow().is_present(*at))
            .await;
    }

    /// Begins a round of invalidations, after a barrier was answered. The replies that depend on the barrier wait until all caching clients
    /// confirm the round.
    pub(crate) fn begin_round(&self) -> Round {
        self.shared.caches.begin_round()
    }

    /// Subscribes to the last round that all caching clients have confirmed.
    pub(crate) fn confirmed_round(&self) -> watch::Receiver<Round> {
        self.shared.caches.confirmed_round()
    }

    /// Registers a caching client until the returned guard is dropped.
    pub fn cache(&self) -> Cache {
        self.shared.caches.join()
    }

    /// Records that a client is about to send a command that changes the server's functions.
    pub(crate) fn begin_function_change(&self) {
        self.shared.function_changes.fetch_add(1, Ordering::SeqCst);
    }

    /// Records that a client that changed the functions has got its replies.
    pub(crate) fn end_function_change(&self) {
        self.shared.function_changes.fetch_sub(1, Ordering::SeqCst);
    }

    /// Records that a client that changed the functions has left without its replies. Its change counts as uncommitted until the next
    /// barrier is committed. The server MUST have closed the client's connection, or it could execute the change after that barrier.
    pub(crate) fn end_function_change_at_next_barrier(&self) {
        let end = self.lock().gate.join().batch().get() + 1;
        self.shared.joined.notify_one();
        // This comes before the count falls, so that no other thread finds the change in neither place.
        self.shared.departed_changes_end.fetch_max(end, Ordering::SeqCst);
        self.end_function_change();
    }

    /// Runs the rounds of invalidations for the caching clients. The rounds continue while the caller polls this future.
    pub(crate) async fn run_invalidation_rounds(&self) {
        let (caches, env) = (&self.shared.caches, &self.shared.env);
        let mut confirmed = caches.confirmed_round();
        let forward_rounds = async {
            while confirmed.changed().await.is_ok() {
                let round = *confirmed.borrow();
                self.change(|gate| gate.confirmed_round(round));
            }
        };
        tokio::join!(caches.run(|d| env.sleep_on_all_threads(d)), forward_rounds);
    }

    /// Records an append's response: everything before `end` is committed. `sent_at` is when the successful attempt was handed to the
    /// network. `lease` is the lease's duration, and the writer subtracts `margin` from it for safety.
    ///
    /// Only a new commit renews the lease and counts as a quorum round. A `duplicate` is the response to a retry of bytes that the journal
    /// already has. It proves only that those bytes are committed (H14).
    pub fn on_appended(
        &self,
        end: Offset,
        sent_at: BootTime,
        duplicate: bool,
        lease: Duration,
        margin: Duration,
    ) {
        self.change(|gate| {
            gate.committed(end);
            if !duplicate {
                gate.lease(sent_at.plus(lease.saturating_sub(margin)));
                gate.round(sent_at);
            }
        });
    }

    /// Records a successful renewal of the lease that was sent at `sent_at`.
    pub fn on_renewed(&self, sent_at: BootTime, lease: Duration, margin: Duration) {
        self.change(|gate| {
            gate.lease(sent_at.plus(lease.saturating_sub(margin)));
            gate.round(sent_at);
        });
    }

    /// Records that a quorum confirmed that this epoch is still the newest. The quorum was asked at `sent_at` or later.
    pub(crate) fn on_confirmed(&self, sent_at: BootTime) {
        self.change(|gate| gate.round(sent_at));
    }

    /// Records that the keys of all effects before `end` are indexed.
    pub(crate) fn on_indexed(&self, end: Offset) {
        self.change(|gate| gate.indexed(end));
    }

    /// Returns the committed end, as far as the hold knows.
    pub fn committed(&self) -> Offset {
        self.lock().gate.committed_end()
    }

    /// Returns how many clients wait for a commit, for monitoring.
    pub(crate) fn waiting(&self) -> u64 {
        let state = self.lock();
        let wakers = state.waiting.iter().flat_map(|(_, wakers)| wakers);
        // A client that waits for several batches counts once.
        wakers.map(Arc::as_ptr).collect::<BTreeSet<_>>().len() as u64
    }

    /// Whether a reply on a dedicated connection is held.
    pub(crate) fn has_waiting(&self) -> bool {
        !self.lock().waiting.is_empty()
    }

    /// Subscribes to the release point, for the gates of shared connections.
    pub fn release_point(&self) -> watch::Receiver<ReleasePoint> {
        self.shared.release_point.subscribe()
    }

    /// Returns the record of whether a script keeps the server busy.
    pub fn busy_tracker(&self) -> &BusyTracker {
        &self.shared.busy
    }

    /// Records that the server refused one of the proxy's own commands with `error`, because a script keeps the server busy. The command
    /// was sent at `asked_at`, and `times_free` is the count of `BusyTracker` at that moment. The refusal is ignored if the server
    /// was found free since then.
    pub(crate) fn server_is_busy(&self, error: &str, times_free: u64, asked_at: BootTime) {
        if self.shared.busy.on_refused(error, times_free, asked_at) {
            // Keep sending barriers, to detect when the script ends.
            self.request_barrier();
            let state = self.lock();
            for waker in state.waiting.iter().flat_map(|(_, wakers)| wakers) {
                waker.wake();
            }
        }
    }

    /// Whether a script keeps the server busy, as far as the proxy knows.
    pub fn is_busy(&self) -> bool {
        self.shared.busy.is_busy()
    }

    fn lock(&self) -> MutexGuard<'_, HoldState> {
        // The gate is valid between any two of its statements, so it is still usable after a panic.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the gate, and wakes the clients whose batches are now released.
    fn change<T>(&self, f: impl FnOnce(&mut Gate) -> T) -> T {
        self.change_state(|state| f(&mut state.gate))
    }

    fn change_state<T>(&self, f: impl FnOnce(&mut HoldState) -> T) -> T {
        let mut released = Vec::new();
        let mut state = self.lock();
        let result = f(&mut state);
        let progress = state.gate.released();
        state
            .timer
            .finish(progress, || self.shared.env.now_for_monitoring());
        let Released {
            end,
            invalidated_end,
            reads_end,
            committed,
        } = progress;
        let is_invalidated = |(batch, _): &(BatchId, _)| batch.get() < invalidated_end;
        while state.waiting_for_caches.front().is_some_and(is_invalidated) {
            released.extend(state.waiting_for_caches.pop_front());
        }
        while state.waiting.front().is_some_and(|(batch, _)| batch.get() < end) {
            released.extend(state.waiting.pop_front());
        }
        let not_invalidated = released.iter().filter(|waiters| !is_invalidated(waiters));
        state.waiting_for_caches.extend(not_invalidated.cloned());
        while state
            .reading
            .front()
            .is_some_and(|(batch, _)| batch.get() < reads_end)
        {
            released.extend(state.reading.pop_front());
        }
        // Store before waking, and under the lock, so that two changes can't store in the wrong order.
        self.shared.released_end.store(end, Ordering::Release);
        self.shared.committed.store(committed.get(), Ordering::Release);
        self.shared.reads_end.store(reads_end, Ordering::Release);
        self.shared
            .invalidated_end
            .store(invalidated_end, Ordering::Release);
        let release_point = state.gate.release_point();
        self.shared
            .release_point
            .send_if_modified(|published| std::mem::replace(published, release_point) != release_point);
        drop(state);
        for waker in released.iter().flat_map(|(_, wakers)| wakers) {
            waker.wake();
        }
        result
    }
}

impl fmt::Debug for Hold {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("Hold").field(&self.lock().gate).finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LEASE: Duration = Duration::from_secs(3);
    const MARGIN: Duration = Duration::from_millis(300);

    fn hold(committed: u64) -> (Hold, Env) {
        let env = Env::real();
        let hold = Hold::new(Offset::new(committed), env.now().plus(LEASE), env.clone());
        (hold, env)
    }

    #[tokio::test]
    async fn a_ticket_is_released_when_its_batch_is_committed() {
        let (hold, env) = hold(0);
        let mut waiter = hold.waiter();
        let ticket = waiter.ticket();
        let batch = hold.next_batch().await;
        hold.on_barrier_reply(batch, Offset::new(10)).unwrap();
        assert!(!waiter.is_released(ticket));
        let other = hold.clone();
        let task = env.spawn(async move { waiter.released(ticket).await });
        tokio::task::yield_now().await;
        assert!(!task.is_finished());
        other.on_appended(Offset::new(10), env.now(), false, LEASE, MARGIN);
        assert!(task.await.is_some());
    }

    #[tokio::test]
    async fn h21_a_reader_is_woken_once_its_batch_is_indexed() {
        let (hold, env) = hold(0);
        let mut waiter = hold.waiter();
        let ticket = waiter.join(true);
        let batch = hold.next_batch().await;
        hold.on_barrier_reply(batch, Offset::new(10)).unwrap();
        let task = env.spawn(std::future::poll_fn(move |cx| {
            waiter.register(cx.waker());
            match waiter.progress().clean_reads(ticket) {
                true => std::task::Poll::Ready(waiter.is_released(ticket)),
                false => std::task::Poll::Pending,
            }
        }));
        hold.on_indexed(Offset::new(9));
        tokio::task::yield_now().await;
        assert!(!task.is_finished());
        hold.on_indexed(Offset::new(10));
        assert_eq!(task.await, Some(false));
    }

    #[tokio::test]
    async fn the_barrier_task_is_woken_by_the_first_reply_of_a_batch() {
        let (hold, env) = hold(0);
        let sealing = hold.clone();
        let task = env.spawn(async move { sealing.next_batch().await });
        tokio::task::yield_now().await;
        assert!(!task.is_finished());
        let mut waiter = hold.waiter();
        let ticket = waiter.ticket();
        assert_eq!(task.await, Some(ticket.batch()));
    }

    #[tokio::test]
    async fn replies_that_join_during_a_barrier_form_the_next_batch() {
        let (hold, _) = hold(0);
        let mut waiter = hold.waiter();
        let first = waiter.ticket();
        let batch = hold.next_batch().await;
        let second = waiter.ticket();
        hold.on_barrier_reply(batch, Offset::ZERO).unwrap();
        assert!(waiter.is_released(first));
        assert!(!waiter.is_released(second));
        assert!(hold.next_batch().await > batch);
    }

    #[tokio::test]
    async fn h14_a_successful_retry_commits_but_renews_no_lease() {
        let env = Env::real();
        let hold = Hold::new(Offset::ZERO, BootTime::default(), env.clone());
        let mut waiter = hold.waiter();
        let ticket = waiter.ticket();
        let batch = hold.next_batch().await;
        hold.on_barrier_reply(batch, Offset::new(10)).unwrap();
        hold.on_appended(Offset::new(10), env.now(), true, LEASE, MARGIN);
        assert_eq!(hold.committed(), Offset::new(10));
        assert!(!waiter.is_released(ticket));
        hold.on_renewed(env.now(), LEASE, MARGIN);
        assert!(waiter.is_released(ticket));
    }

    #[tokio::test]
    async fn clients_that_come_and_go_leave_nothing_behind() {
        let (hold, _) = hold(0);
        let mut stays = hold.waiter();
        for n in 1..100 {
            stays.ticket();
            let mut goes = hold.waiter();
            goes.ticket();
            let batch = hold.next_batch().await;
            hold.on_barrier_reply(batch, Offset::new(n)).unwrap();
            goes.join(true);
        }
        assert!(hold.lock().reading.is_empty());
        let ticket = stays.ticket();
        let wakers: usize = hold.lock().waiting.iter().map(|(_, wakers)| wakers.len()).sum();
        assert_eq!(wakers, 100, "one per batch for the client that stays");
        let batch = hold.next_batch().await;
        hold.on_barrier_reply(batch, Offset::new(100)).unwrap();
        hold.on_appended(Offset::new(100), hold.shared.env.now(), false, LEASE, MARGIN);
        assert!(stays.is_released(ticket));
        assert!(hold.lock().waiting.is_empty());
    }

    #[tokio::test]
    async fn a_barrier_offset_that_goes_back_is_reported() {
        let (hold, _) = hold(100);
        let mut waiter = hold.waiter();
        waiter.ticket();
        let batch = hold.next_batch().await;
        hold.on_barrier_reply(batch, Offset::new(50)).unwrap();
        waiter.ticket();
        let batch = hold.next_batch().await;
        assert!(hold.on_barrier_reply(batch, Offset::new(49)).is_err());
    }
}
