//! Makes the master's slots and keys follow the shard's record.
//!
//! One task does all such work, one step at a time. It takes each step from the committed records, so any master continues a move where its
//! predecessor stopped. Only the copying has state in memory, and a new epoch drops that move.
//!
//! | message from the source | the target's action | answer |
//! |---|---|---|
//! | `OFFER` | | `OK` and its free memory |
//! | `ACCEPT source id slots` | Commits Accept, and empties the slots | `OK` |
//! | `FUNCTIONS dump` | Loads the functions | `OK` |
//! | `CLEAR slots` | Empties the slots | `OK` |
//! | `KEYS [key expiry dump]…` | Stores the keys. An empty dump deletes its key | `OK`, once all copies so far are committed and intact |
//! | `GIVEN` | Reads the source's record | It closes the link |
//!
//! The target may answer `REFUSED why` or `INTERRUPTED why` instead.

mod keys;
mod source;
mod target;
mod touched;

pub(super) use touched::TouchedKeys;

use super::link::Link;
use super::server::ClusterServer;
use super::{Failure, ShardCell, ShardSession};
use crate::hold::clean_reads::command_keys::KeyedCommands;
use crate::session::{EndReason, Session};
use crate::upstream::prove;
use redoubt_client::WriterError;
use redoubt_env::planted;
use redoubt_security::PacedLog;
use redoubt_shards::{Change, SlotRecord, Slots};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::mpsc;

/// The time limit for one pipeline. The server may need long for a huge key.
const SERVER_DEADLINE: Duration = Duration::from_secs(60);
/// The pause before a step that waits for another shard, or has failed, is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
const ADOPTED: &str = "the master is still the adopted server: run `redoubt failover` for each shard first";

/// The task that performs a session's moves.
pub(super) struct Mover {
    session: Arc<Session>,
    shard: Arc<ShardSession>,
    cell: Arc<ShardCell>,
    /// The server's own and importing slots, unless a change has failed.
    server_slots: Option<(Slots, Slots)>,
    /// The last outgoing move that this session has tried, with the change that drops it.
    tried: Option<(u64, Change)>,
    command_table: Option<Arc<KeyedCommands>>,
}

impl Mover {
    pub(super) fn new(session: Arc<Session>, shard: Arc<ShardSession>) -> Self {
        let cell = Arc::clone(&shard.cell);
        let server_slots = Some(cell.routes.borrow().server_slots());
        Mover {
            session,
            shard,
            cell,
            server_slots,
            tried: None,
            command_table: None,
        }
    }

    /// Runs until the session must end.
    pub(super) async fn run(mut self, mut offers: mpsc::Receiver<Link>) -> EndReason {
        let (mut changes, env) = (self.cell.routes.subscribe(), self.cell.env.clone());
        let (log, mut offer) = (PacedLog::new(&env), None);
        loop {
            changes.mark_unchanged();
            match self.step(offer.take()).await {
                Ok(()) => {}
                Err(Failure::Journal(WriterError::Fenced(why))) => return EndReason::Fenced(why),
                Err(failure @ Failure::Server(_)) => return EndReason::ServerChanged(failure.to_string()),
                Err(failure) => {
                    log.warn(format!("the slots can't follow their record yet: {failure}"));
                    env.sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            tokio::select! {
                biased;
                Some(link) = offers.recv() => offer = Some(link),
                _ = changes.changed() => {}
                () = env.sleep(RETRY_PAUSE), if self.cell.record().is_moving() => {}
            }
        }
    }

    async fn step(&mut self, mut offer: Option<Link>) -> Result<(), Failure> {
        self.cell.disown_superseded(self.session.epoch).await?;
        if let Some(outgoing) = self.record()?.open_move() {
            offer = None;
            self.decide(outgoing).await?;
        }
        if let Some(link) = &mut offer {
            self.receive(link).await?;
        }
        self.settle_incoming().await?;
        self.follow_record().await?;
        // The source waits for this, before it sends its clients here.
        self.close_link(offer);
        self.settle_given().await
    }

    /// Returns the record, unless a later master has changed it. This session must not act on that master's moves.
    fn record(&self) -> Result<SlotRecord, Failure> {
        let is_own = |record: &SlotRecord| {
            record
                .master
                .as_ref()
                .is_some_and(|master| master.epoch == self.session.epoch)
        };
        Ok(Some(self.cell.record())
            .filter(is_own)
            .ok_or_else(|| WriterError::Fenced("the slot record names a later master".to_owned()))?)
    }

    /// Commits `change`, unless the record no longer `needs` it.
    async fn commit(&self, change: Change, needs: impl Fn(&SlotRecord) -> bool) -> Result<(), Failure> {
        self.cell
            .commit(self.session.epoch, |record| needs(record).then(|| change.clone()))
            .await?;
        self.record().map(drop)
    }

    async fn connect(&self) -> Result<ClusterServer, Failure> {
        let env = self.cell.env.clone();
        let proven = prove(&self.session, &env)
            .await
            .map_err(|e| Failure::Interrupted(e.to_string()))?;
        let mut server = ClusterServer {
            env,
            control: proven.control.without_reply_limit(),
            deadline: SERVER_DEADLINE,
            has_clients: true,
        };
        // Large keys make this connection the first that `maxmemory-clients` closes. The proxy's user may lack the right to prevent that.
        match server.call("CLIENT NO-EVICT on").await {
            Ok(_) | Err(Failure::Refused(_)) => Ok(server),
            Err(failure) => Err(Failure::Interrupted(failure.to_string())),
        }
    }

    /// Gives the server the slots of the record. This ends a freeze, so the frozen move MUST be decided (S10).
    async fn follow_record(&mut self) -> Result<(), Failure> {
        let slots = self.cell.routes.borrow().server_slots();
        self.set_slots(slots).await
    }

    async fn set_slots(&mut self, slots: (Slots, Slots)) -> Result<(), Failure> {
        if self.server_slots.as_ref() == Some(&slots) {
            return Ok(());
        }
        if self.shard.is_adopted {
            // The stock cluster sets this server's slots, and `adopted.rs` compares them with the record.
            return Ok(());
        }
        let (mut server, (own, importing)) = (self.connect().await?, &slots);
        self.server_slots = None;
        // A `MOVED` must wait from before the server loses the slot, until the server has it.
        self.cell
            .routes
            .send_modify(|routes| routes.open = &routes.open & own);
        server.set_slots(own, importing).await?;
        self.cell.routes.send_modify(|routes| routes.open = own.clone());
        self.server_slots = Some(slots);
        Ok(())
    }

    /// Waits while a test holds the move at this step.
    async fn pause_at(&self, step: &str) {
        if planted::held(step) {
            tracing::warn!("held at {step}");
        }
        while planted::held(step) {
            self.cell.env.sleep(Duration::from_millis(5)).await;
        }
    }
}
