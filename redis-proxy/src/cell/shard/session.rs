//! Holds the state that a shard's tasks share with capture and the clients, for one session.

use super::ShardCell;
use super::first_key::FirstKeys;
use super::guard::SlotGuard;
use super::link::Link;
use super::moves::TouchedKeys;
use super::unanswered::Unanswered;
use crate::protocol::command_keys::KeyedCommands;
use crate::session::services::BeforeAppend;
use crate::session::upstream::Control;
use crate::session::{EndReason, Session};
use bytes::Bytes;
use redoubt_env::blocking::lock;
use redoubt_env::net::{BoxFuture, Conn};
use redoubt_env::simulation;
use redoubt_resp::command_table::CommandTable;
use redoubt_shards::{Answer, Question, Slots};
use redoubt_types::Offset;
use std::any::Any;
use std::fmt;
use std::sync::{Arc, Mutex, MutexGuard};
use tokio::sync::{mpsc, oneshot, watch};

/// The result of the takeover.
pub(crate) struct Prepared {
    pub(crate) secret: String,
    /// A connection to the server's bus, and its port. An adopted server has none.
    pub(crate) bus: Option<(Box<dyn Conn>, u16)>,
    /// A connection that the server has accepted before any client's.
    pub(crate) control: Control,
    pub(crate) commands: CommandTable,
    /// The server's offset once it had the record's slots, and no client.
    pub(crate) start: Offset,
    /// The own and the importing slots that the server has got. The routes may have changed since.
    pub(crate) slots: (Slots, Slots),
}

/// Work that others ask of the mover.
pub(crate) enum Job {
    /// A source offers a move. The flag says whether it understands all limits of the target.
    Offer(Link, bool),
    Question(Question, oneshot::Sender<Result<Answer, String>>),
}

/// The shard's part of a session.
pub(crate) struct ShardSession {
    pub(crate) cell: Arc<ShardCell>,
    pub(crate) secret: String,
    /// Whether the server still belongs to its stock cluster.
    pub(super) is_adopted: bool,
    /// Takes the work that others ask of the mover.
    pub(crate) jobs: mpsc::Sender<Job>,
    pub(super) keyed_commands: KeyedCommands,
    pub(super) unanswered: Unanswered,
    guard: Mutex<SlotGuard>,
    /// Takes the messages that other shards have published.
    pub(crate) arrivals: mpsc::Sender<Bytes>,
    /// Set during a move.
    touched: Mutex<Option<TouchedKeys>>,
    /// Each caching client has a receiver.
    caches: Mutex<watch::Sender<()>>,
}

impl ShardSession {
    /// Creates the state of a session that begins with `prepared`.
    pub(super) fn new(
        cell: Arc<ShardCell>,
        prepared: &Prepared,
        jobs: mpsc::Sender<Job>,
        arrivals: mpsc::Sender<Bytes>,
    ) -> Self {
        let first_keys = FirstKeys(prepared.commands.clone());
        let owned = cell.routes.borrow().open.clone();
        ShardSession {
            cell,
            secret: prepared.secret.clone(),
            is_adopted: prepared.bus.is_none(),
            jobs,
            keyed_commands: KeyedCommands(prepared.commands.clone()),
            unanswered: Unanswered::new(first_keys.clone()),
            guard: Mutex::new(SlotGuard::new(first_keys, prepared.start, owned)),
            arrivals,
            touched: Mutex::default(),
            caches: Mutex::default(),
        }
    }

    pub(super) fn guard<T>(&self, action: impl FnOnce(&mut SlotGuard) -> T) -> T {
        action(&mut lock(&self.guard))
    }

    /// Returns the slots that the server must serve, and that no move is about to take.
    pub(crate) fn settled_slots(&self) -> Slots {
        let leaving = self.cell.record().outgoing.map(|outgoing| outgoing.slots);
        let routes = self.cell.routes.borrow();
        &(&routes.server_slots().0 - &routes.frozen) - &leaving.unwrap_or_default()
    }

    /// Returns the record of the session's unanswered commands.
    pub(crate) fn unanswered(&self) -> Unanswered {
        self.unanswered.clone()
    }

    pub(super) fn touched(&self) -> MutexGuard<'_, Option<TouchedKeys>> {
        lock(&self.touched)
    }

    /// Registers a caching client. Its connection must close when the future is ready, and must keep the guard until then.
    pub(crate) fn register_cache(&self) -> (BoxFuture<'static, ()>, watch::Receiver<()>) {
        let guard = lock(&self.caches).subscribe();
        let mut requests = guard.clone();
        (Box::pin(async move { drop(requests.changed().await) }), guard)
    }

    /// Closes the clients that cache now, and waits until they are gone (S13).
    pub(super) async fn close_caches(&self) {
        let caches = std::mem::take(&mut *lock(&self.caches));
        caches.send_replace(());
        caches.closed().await;
    }
}

impl Session {
    /// Returns the shard's part of this session, if the server belongs to a shard.
    pub(crate) fn shard(&self) -> Option<&ShardSession> {
        let attached: &dyn Any = &**self.services.before_append.get()?;
        attached.downcast_ref()
    }
}

impl BeforeAppend for ShardSession {
    /// Passes the bytes to the move, if there is one, and to the guard. Refuses a write to another shard's slot (S19).
    fn on_captured(&self, start: Offset, bytes: &[u8]) -> Result<(), EndReason> {
        // The move comes first. So a write that the guard has seen before the last round is among that round's keys.
        if let Some(touched) = &mut *self.touched() {
            touched.feed(start, bytes);
        }
        // A stock migration into an adopted server must reach the journal, because it deletes the other copy.
        if self.is_adopted {
            return Ok(());
        }
        self.guard(|guard| guard.feed(start, bytes)).map_err(|refusal| {
            simulation::reached("a write comes after its slot has moved");
            EndReason::BadStream(refusal.to_string())
        })
    }
}

impl fmt::Debug for ShardSession {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_tuple("ShardCell").field(self.cell.journal()).finish()
    }
}
