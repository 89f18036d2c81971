//! Holds back Raft's requests and pre-votes. A restraint only delays messages, as a network could, so no guarantee depends on it.
//!
//! | situation | restraint |
//! |---|---|
//! | the leader can't commit (`election/silence.rs`) | it opens no stream, so its followers elect another node |
//! | this node fell silent for that reason a short while ago | it stands for election after the others |
//! | syncs are slow | the node neither sends nor grants a pre-vote until an election or the leader's sync has had time to finish |
//!
//! The last rule is needed because openraft's timers are fixed, and its core waits while it saves a vote. With syncs of 0.6 s, a vote takes
//! 1.2 s. Each election would time out before its winner has sent a heartbeat.

use super::address_table::Addresses;
use crate::storage::Storage;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, planted};
use redoubt_types::BootTime;
use redoubt_types::limits::SYNC_TIME_MAX;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::watch;

/// A leader may be silent for this many syncs: it saves its vote, ends an editlog or trims its log, and waits for earlier writes.
const PATIENCE_SYNCS: u32 = 8;
pub(crate) const PATIENCE_MAX: Duration = SYNC_TIME_MAX.saturating_mul(PATIENCE_SYNCS);
/// A leader that fell silent stands after the others for this long.
const PENALTY_LASTS: Duration = Duration::from_secs(60);
/// Such a node waits this long for another leader. The other nodes have all stood by then.
const PENALTY_WAIT: Duration = Duration::from_secs(3);

/// The restraint of one copy of a journal. Clones share it.
#[derive(Clone)]
pub(crate) struct Restraint {
    env: Env,
    storage: Storage,
    addresses: Addresses,
    is_silent: watch::Sender<bool>,
    history: Arc<Mutex<History>>,
}

#[derive(Default)]
struct History {
    /// The term of the last vote that this process has begun to save.
    term: u64,
    is_saving_vote: bool,
    voted_at: Option<BootTime>,
    silent_at: Option<BootTime>,
}

impl Restraint {
    pub(crate) fn new(env: Env, storage: Storage, addresses: Addresses) -> Self {
        Restraint {
            env,
            storage,
            addresses,
            is_silent: watch::Sender::new(false),
            history: Arc::default(),
        }
    }

    /// Returns the time that slow syncs add to a timeout. On a healthy disk, it is far below the election timeout.
    pub(crate) fn patience(&self) -> Duration {
        match planted::on("timeouts_ignore_slow_syncs") {
            true => Duration::ZERO,
            false => PATIENCE_MAX.min(self.storage.usual_sync_time() * PATIENCE_SYNCS),
        }
    }

    /// Runs `save`, which saves a vote of `term`.
    pub(crate) async fn while_saving_vote<T>(&self, term: u64, save: impl Future<Output = T>) -> T {
        {
            let mut history = lock(&self.history);
            (history.term, history.is_saving_vote) = (term, true);
        }
        let saved = save.await;
        let mut history = lock(&self.history);
        (history.voted_at, history.is_saving_vote) = (Some(self.env.now()), false);
        saved
    }

    /// Returns the term of this node's vote. A leader has voted in this process.
    pub(crate) fn term(&self) -> u64 {
        lock(&self.history).term
    }

    /// Whether this node has heard a leader or voted within `time`.
    fn has_heard_within(&self, time: Duration) -> bool {
        let contact = lock(&self.addresses).leader_contact_at();
        let history = lock(&self.history);
        let last = contact.max(history.voted_at);
        history.is_saving_vote || last.is_some_and(|at| self.env.now().since(at) < time)
    }

    /// Whether this node should deny a pre-vote, because a leader or a candidate may only be waiting for its disk.
    pub(crate) fn awaits_leader(&self) -> bool {
        self.has_heard_within(self.patience())
    }

    /// Whether this node may ask for pre-votes.
    pub(crate) fn may_stand(&self) -> bool {
        let silent_at = lock(&self.history).silent_at;
        let has_penalty = silent_at.is_some_and(|at| self.env.now().since(at) < PENALTY_LASTS);
        !self.has_heard_within(self.patience() + PENALTY_WAIT * u32::from(has_penalty))
    }

    pub(crate) fn is_silent(&self) -> bool {
        *self.is_silent.borrow()
    }

    /// Returns whether the silence has begun with this call.
    pub(crate) fn set_silent(&self, is_silent: bool) -> bool {
        if is_silent {
            lock(&self.history).silent_at = Some(self.env.now());
        }
        let change = |was_silent: &mut bool| std::mem::replace(was_silent, is_silent) != is_silent;
        self.is_silent.send_if_modified(change) && is_silent
    }

    /// Waits until this node may send as the leader.
    pub(crate) async fn end_of_silence(&self) {
        drop(self.is_silent.subscribe().wait_for(|is_silent| !is_silent).await);
    }
}
