//! Hold: every reply waits here until it may leave.
//!
//! The shell around the [`gate`]: a lock, a watermark that clients read without it, and the wakers of those
//! that wait. Promises that a client is woken when its ticket is released, and only then. Must not know what
//! a reply looks like, nor who its client is.
//!
//! Three parties meet here: clients take tickets ([`Waiter`]), the fence task gives batches their fence point
//! ([`Hold::next_batch`], [`Hold::fenced`]), and the append side tells what is committed and how long the
//! lease lasts ([`Hold::on_appended`], [`Hold::on_renewed`]).
//!
//! What else an answer waits for is that clients who cache have heard of it (`caches`).
//!
//! What need not wait for a commit at all is told by [`CleanReads`]. While a script keeps the server busy there are no fences:
//! [`Hold::server_is_busy`] tells so, and whoever keeps replies may then let go those that [`Expected`] finds to reveal
//! nothing.

mod caches;
mod clean;
mod expected;
mod gate;
mod horizon;
pub mod keyed;
mod outbox;
mod touched;
mod waiter;

pub use caches::{Cache, Round};
pub use clean::CleanReads;
pub use expected::{Answered, Asked, Expected, ServerCommands, is_certain_refusal, runs_script};
pub use gate::{BatchId, FenceWentBack, Gate, Released, Ticket};
pub use horizon::Horizon;
#[cfg(test)]
pub(crate) use outbox::tests::Early;
pub use outbox::{EarlyRelease, Invalidates, Outbox, ReplyKind};
pub use touched::{ReadKeys, Touched};
pub use waiter::Waiter;

use caches::Caches;
use futures_util::task::AtomicWaker;
use redoubt_env::Env;
use redoubt_types::limits::STALL_AFTER;
use redoubt_types::{BootTime, Offset};
use std::collections::{BTreeSet, VecDeque};
use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// What is known of whether a script keeps the server busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ServerIs {
    /// It has answered a moment ago.
    Free,
    /// It has refused to.
    Busy,
    /// It may have become busy since it was last asked.
    Unasked,
}

/// What a server says that a script keeps busy.
#[derive(Clone, Debug)]
pub struct Busy {
    /// Its words.
    pub says: Arc<str>,
    /// When it was last asked. It may be free again by now: nobody is refused on this word for what they sent later.
    pub asked_at: BootTime,
}

/// One session's hold, cheap to clone.
#[derive(Clone)]
pub struct Hold {
    shared: Arc<Shared>,
}

struct Shared {
    env: Env,
    state: Mutex<State>,
    /// Copy of the gate's `released_end`, so that a client that is woken takes no lock.
    released_end: AtomicU64,
    /// Told when the open batch gets its first reply.
    joined: Notify,
    /// Copy of the gate's horizon, for whoever keeps batches of its own.
    horizon: watch::Sender<Horizon>,
    /// When the newest fence was received on which replies depend.
    fenced_at: watch::Sender<BootTime>,
    /// What the server says of a script that keeps it busy, if its last answer to a question of ours was that.
    busy: watch::Sender<Option<Busy>>,
    /// How often it was found free. Changed only within a change of `busy`.
    times_free: AtomicU64,
    /// When it last was, nanoseconds of the boot-time clock.
    free_at: AtomicU64,
    /// Clients that are to hear of writes before their answers leave.
    caches: Arc<Caches>,
    /// The end of the batches of which those have heard.
    told_end: AtomicU64,
    /// The clients that have sent a change of the server's functions, and have not got its reply.
    function_changes: AtomicU64,
}

struct State {
    gate: Gate,
    /// Who waits for which batch, oldest first; a client once per batch at most.
    waiting: VecDeque<(BatchId, Vec<Arc<AtomicWaker>>)>,
    /// Who waits for a batch that is released, until caching clients have heard of it.
    waiting_untold: VecDeque<(BatchId, Vec<Arc<AtomicWaker>>)>,
}

impl Hold {
    /// The hold of a session that begins when `committed` is committed and the lease lasts until
    /// `lease_until` (its margin taken off).
    pub fn new(committed: Offset, lease_until: BootTime, env: Env) -> Self {
        Hold::before(Horizon::new(committed, lease_until), env)
    }

    /// The hold of a session that begins with this horizon.
    pub fn before(horizon: Horizon, env: Env) -> Self {
        let state = State {
            gate: Gate::before(horizon),
            waiting: VecDeque::new(),
            waiting_untold: VecDeque::new(),
        };
        Hold {
            shared: Arc::new(Shared {
                env,
                state: Mutex::new(state),
                released_end: AtomicU64::new(0),
                joined: Notify::new(),
                horizon: watch::Sender::new(horizon),
                fenced_at: watch::Sender::default(),
                busy: watch::Sender::new(None),
                times_free: AtomicU64::new(0),
                free_at: AtomicU64::new(0),
                caches: Arc::default(),
                told_end: AtomicU64::new(0),
                function_changes: AtomicU64::new(0),
            }),
        }
    }

    /// A client's access to the hold. One task may wait on it at a time.
    pub fn waiter(&self) -> Waiter {
        Waiter::of(self.clone())
    }

    /// Waits until something joined the open batch and no other batch waits for its fence, and seals it. For
    /// the fence task, which MUST send the fence only now: see [`gate`]. Cancel-safe.
    pub async fn next_batch(&self) -> BatchId {
        loop {
            let joined = self.shared.joined.notified();
            if let Some(batch) = self.lock().gate.seal() {
                return batch;
            }
            joined.await;
        }
    }

    /// Has a fence asked although nobody's replies wait for one.
    pub fn ask_for_fence(&self) {
        self.lock().gate.join();
        self.shared.joined.notify_one();
    }

    /// Gives the sealed batch its fence point. The fence's answer has just been received: the clock is read
    /// here, after that.
    ///
    /// # Errors
    /// When the point is below an earlier one: the session must end.
    pub fn fenced(&self, batch: BatchId, point: Offset) -> Result<(), FenceWentBack> {
        let at = self.shared.env.now();
        let round = self.begin_round();
        let fenced = self.change(|gate| gate.fenced(batch, point, at, round));
        self.note_fence(at);
        fenced
    }

    /// Replies depend on a fence that was received at `at`. For whoever keeps batches of its own; [`Hold::fenced`] does it by itself.
    pub fn note_fence(&self, at: BootTime) {
        self.shared.fenced_at.send_if_modified(|newest| {
            let is_newer = *newest < at;
            *newest = at.max(*newest);
            is_newer
        });
    }

    /// Waits until replies depend on a fence of which it is not known whether it is of the present. Cancel-safe.
    pub async fn wants_round(&self) {
        let horizon = self.horizon();
        let mut fenced_at = self.shared.fenced_at.subscribe();
        // The sender is ours: it can't be gone.
        let _ = fenced_at.wait_for(|at| !horizon.borrow().is_present(*at)).await;
    }

    /// A fence was answered: clients that cache are to hear of what it is for before that leaves.
    pub fn begin_round(&self) -> Round {
        self.shared.caches.begin()
    }

    /// The last round in which all of those were heard; the receiver tells of changes.
    pub fn heard(&self) -> watch::Receiver<Round> {
        self.shared.caches.heard()
    }

    /// A client begins to cache what it reads, until what is returned is dropped.
    pub fn cache(&self) -> Cache {
        self.shared.caches.join()
    }

    /// A client is about to send a command that changes the server's functions.
    pub(crate) fn begin_function_change(&self) {
        self.shared.function_changes.fetch_add(1, Ordering::SeqCst);
    }

    /// That client has got its replies. A client that leaves earlier stays counted, since its change may be executed at any time.
    pub(crate) fn end_function_change(&self) {
        self.shared.function_changes.fetch_sub(1, Ordering::SeqCst);
    }

    /// Lets clients that cache hear of writes, for as long as it is polled.
    pub async fn tell_caches(&self) {
        let (caches, env) = (&self.shared.caches, &self.shared.env);
        let mut heard = caches.heard();
        let telling = async {
            while heard.changed().await.is_ok() {
                let round = *heard.borrow();
                self.change(|gate| gate.heard(round));
            }
        };
        tokio::join!(caches.run(|d| env.sleep_on_all_threads(d)), telling);
    }

    /// An append was answered: everything before `end` is committed. `sent_at` is when the attempt that was
    /// answered was handed to the network; `lease` is the duration in force and `margin` what its holder
    /// takes off.
    ///
    /// Only a new commit renews the lease and is a round; a `duplicate`, the success of a retry, proves that
    /// its bytes are committed and nothing more (H14).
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

    /// A renewal of the lease that was sent at `sent_at` succeeded.
    pub fn on_renewed(&self, sent_at: BootTime, lease: Duration, margin: Duration) {
        self.change(|gate| {
            gate.lease(sent_at.plus(lease.saturating_sub(margin)));
            gate.round(sent_at);
        });
    }

    /// A quorum that was asked at `sent_at` or later said that this epoch is the writer's.
    pub fn on_confirmed(&self, sent_at: BootTime) {
        self.change(|gate| gate.round(sent_at));
    }

    /// What the journal has committed, as far as the hold was told.
    pub fn committed(&self) -> Offset {
        self.lock().gate.committed_end()
    }

    /// How many clients wait for a commit, for monitoring.
    pub(crate) fn waiting(&self) -> u64 {
        let state = self.lock();
        let wakers = state.waiting.iter().flat_map(|(_, wakers)| wakers);
        // One that waits for several batches is one.
        wakers.map(Arc::as_ptr).collect::<BTreeSet<_>>().len() as u64
    }

    /// What fence points are compared with, for whoever keeps batches of its own; the receiver tells of changes.
    pub fn horizon(&self) -> watch::Receiver<Horizon> {
        self.shared.horizon.subscribe()
    }

    /// The server has answered a question of the proxy's own. MUST be told before any fence that it gives so: whoever sees an answer
    /// that had to wait for one is not refused afterwards on the word of an older one.
    ///
    /// An answer from before a script began can't be told from one that waited for its end, so either clears "busy". Commands then wait
    /// for the next refusal instead of getting this one.
    pub fn server_is_free(&self) {
        let now = self.shared.env.now().since_boot().as_nanos() as u64;
        self.shared.free_at.store(now, Ordering::Relaxed);
        self.shared.busy.send_if_modified(|told| {
            self.shared.times_free.fetch_add(1, Ordering::Relaxed);
            told.take().is_some()
        });
    }

    /// The server answers no questions any more: nobody is refused on the word of an earlier answer.
    pub fn server_is_silent(&self) {
        self.shared.busy.send_if_modified(|told| told.take().is_some());
    }

    /// When the server last answered a question of the proxy's own, on any connection.
    pub(crate) fn free_at(&self) -> BootTime {
        BootTime::new(Duration::from_nanos(self.shared.free_at.load(Ordering::Relaxed)))
    }

    /// What is known at `now` of whether a script keeps the server busy.
    pub fn server_is(&self, now: BootTime) -> ServerIs {
        match () {
            () if self.is_busy() => ServerIs::Busy,
            () if now.since(self.free_at()) < STALL_AFTER => ServerIs::Free,
            () => ServerIs::Unasked,
        }
    }

    /// How often it has, to be looked up before the server is asked.
    pub fn times_free(&self) -> u64 {
        self.shared.times_free.load(Ordering::Relaxed)
    }

    /// The server has answered a question of the proxy's own with this error, since a script keeps it busy. It was asked at `asked_at`, when
    /// it had been found free `times_free` times: an answer that was overtaken by a better one says nothing.
    pub fn server_is_busy(&self, says: &str, times_free: u64, asked_at: BootTime) {
        let mut begins = false;
        self.shared.busy.send_if_modified(|told| {
            if self.times_free() != times_free {
                return false;
            }
            begins = told.is_none();
            *told = Some(Busy {
                says: says.into(),
                asked_at: told.as_ref().map_or(asked_at, |busy| busy.asked_at.max(asked_at)),
            });
            true
        });
        if begins {
            // Somebody has to find out when that is over.
            self.ask_for_fence();
            let state = self.lock();
            for waker in state.waiting.iter().flat_map(|(_, wakers)| wakers) {
                waker.wake();
            }
        }
    }

    /// What the server says while a script keeps it busy; the receiver tells whenever it has said so again.
    pub fn busy(&self) -> watch::Receiver<Option<Busy>> {
        self.shared.busy.subscribe()
    }

    /// Whether a script keeps the server busy, as far as is known.
    pub fn is_busy(&self) -> bool {
        self.shared.busy.borrow().is_some()
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        // The gate is valid between any two statements of its own, so a panicked holder left it usable.
        self.shared.state.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Changes the gate and wakes those whose batches that released.
    fn change<T>(&self, f: impl FnOnce(&mut Gate) -> T) -> T {
        let mut released = Vec::new();
        let mut state = self.lock();
        let result = f(&mut state.gate);
        let Released { end, told_end, .. } = state.gate.released();
        while state
            .waiting_untold
            .front()
            .is_some_and(|(batch, _)| batch.get() < told_end)
        {
            released.extend(state.waiting_untold.pop_front());
        }
        while state.waiting.front().is_some_and(|(batch, _)| batch.get() < end) {
            released.extend(state.waiting.pop_front());
        }
        let untold = released.iter().filter(|(batch, _)| batch.get() >= told_end);
        state.waiting_untold.extend(untold.cloned());
        // Before the wakers, and under the lock so that two changes can't store in the wrong order.
        self.shared.released_end.store(end, Ordering::Release);
        self.shared.told_end.store(told_end, Ordering::Release);
        let horizon = state.gate.horizon();
        self.shared
            .horizon
            .send_if_modified(|told| std::mem::replace(told, horizon) != horizon);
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
        (
            Hold::new(Offset::new(committed), env.now().plus(LEASE), env.clone()),
            env,
        )
    }

    #[tokio::test]
    async fn a_ticket_is_released_when_its_batch_is_committed() {
        let (hold, env) = hold(0);
        let mut waiter = hold.waiter();
        let ticket = waiter.ticket();
        let batch = hold.next_batch().await;
        hold.fenced(batch, Offset::new(10)).unwrap();
        assert!(!waiter.is_released(ticket));
        let other = hold.clone();
        let task = env.spawn(async move { waiter.released(ticket).await });
        tokio::task::yield_now().await;
        assert!(!task.is_finished());
        other.on_appended(Offset::new(10), env.now(), false, LEASE, MARGIN);
        assert!(task.await.is_some());
    }

    #[tokio::test]
    async fn the_fence_task_is_woken_by_the_first_reply_of_a_batch() {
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
    async fn replies_that_join_while_a_fence_is_out_are_the_next_batch() {
        let (hold, _) = hold(0);
        let mut waiter = hold.waiter();
        let first = waiter.ticket();
        let batch = hold.next_batch().await;
        let second = waiter.ticket();
        hold.fenced(batch, Offset::ZERO).unwrap();
        assert!(waiter.is_released(first));
        assert!(!waiter.is_released(second));
        assert!(hold.next_batch().await > batch);
    }

    #[tokio::test]
    async fn h14_a_retrys_success_moves_what_is_committed_and_renews_nothing() {
        let env = Env::real();
        let hold = Hold::new(Offset::ZERO, BootTime::default(), env.clone());
        let mut waiter = hold.waiter();
        let ticket = waiter.ticket();
        let batch = hold.next_batch().await;
        hold.fenced(batch, Offset::new(10)).unwrap();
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
            hold.fenced(batch, Offset::new(n)).unwrap();
            goes.ticket();
        }
        let ticket = stays.ticket();
        let wakers: usize = hold.lock().waiting.iter().map(|(_, wakers)| wakers.len()).sum();
        assert_eq!(wakers, 100, "one per batch for the client that stays");
        let batch = hold.next_batch().await;
        hold.fenced(batch, Offset::new(100)).unwrap();
        hold.on_appended(Offset::new(100), hold.shared.env.now(), false, LEASE, MARGIN);
        assert!(stays.is_released(ticket));
        assert!(hold.lock().waiting.is_empty());
    }

    #[tokio::test]
    async fn a_fence_point_that_goes_back_is_told() {
        let (hold, _) = hold(100);
        let mut waiter = hold.waiter();
        waiter.ticket();
        let batch = hold.next_batch().await;
        hold.fenced(batch, Offset::new(50)).unwrap();
        waiter.ticket();
        let batch = hold.next_batch().await;
        assert!(hold.fenced(batch, Offset::new(49)).is_err());
    }
}
