//! Makes the master's slots and keys follow the shard's record.
//!
//! One task does all such work, one step at a time. It takes each step from the committed records, so any master continues a move where its
//! predecessor stopped. Only the copying has state in memory, and a new epoch drops that move.
//!
//! | message from the source | the target's action | answer |
//! |---|---|---|
//! | `OFFER [ALL]` | | `OK` and its free memory, or all its limits |
//! | `ACCEPT source id slots` | Checks that the slots are empty, and commits Accept | `OK` |
//! | `FUNCTIONS dump` | Loads the functions | `OK` |
//! | `CLEAR slots` | Empties the slots | `OK` |
//! | `KEYS [key expiry dump]…` | Stores the keys. An empty dump deletes its key | `OK`, once all copies so far are committed and intact |
//! | `GIVEN` | Reads the source's record | It closes the link |
//!
//! The target may answer `REFUSED why` or `INTERRUPTED why` instead.

mod copier;
mod keys;
mod measure;
mod questions;
mod room;
mod source;
mod target;
mod touched;
mod watch;

pub(super) use questions::relay_questions;
pub(super) use touched::TouchedKeys;

use super::nodes::Nodes;
use super::server::ClusterServer;
use super::session::Job;
use super::{Failure, ShardCell, ShardSession};
use crate::session::upstream::{Control, ProveError, Proven, prove, prove_open};
use crate::session::{EndReason, Session};
use bytes::Bytes;
use redoubt_client::WriterError;
use redoubt_env::planted;
use redoubt_security::PacedLog;
use redoubt_shards::{Change, SlotRecord, Slots};
use redoubt_types::warning::{Topic, Warning, split_remedy};
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Mutex, mpsc};

/// The time limit for one pipeline.
const SERVER_DEADLINE: Duration = Duration::from_secs(60);
/// The pause before a step that waits for another shard, or has failed, is repeated.
const RETRY_PAUSE: Duration = Duration::from_millis(200);
/// The interval between two checks of the server's slots, which a script can change.
const CHECK_EVERY: Duration = Duration::from_secs(1);
const ADOPTED: &str = "an adopted master can't move slots: run `redoubt failover` for each shard first";

/// The task that performs a session's moves.
pub(super) struct Mover {
    session: Arc<Session>,
    shard: Arc<ShardSession>,
    cell: Arc<ShardCell>,
    /// The server's own and importing slots, unless a change has failed.
    server_slots: Option<(Slots, Slots)>,
    /// The last outgoing move that this session has tried, with the change that drops it.
    tried: Option<(u64, Change)>,
    /// The connection for all steps that must not fail when clients fill the server's `maxclients`. The mutex only makes the mover `Sync`.
    server: Mutex<Option<ClusterServer>>,
    /// The large keys of the slots that have made a move too slow.
    hot_keys: BTreeSet<Bytes>,
    /// For some large keys, the size of the dump over the memory.
    dump_shares: BTreeMap<Bytes, f64>,
}

impl Mover {
    pub(super) fn new(session: Arc<Session>, shard: Arc<ShardSession>, server_slots: (Slots, Slots)) -> Self {
        let cell = Arc::clone(&shard.cell);
        Mover {
            session,
            shard,
            cell,
            server_slots: Some(server_slots),
            tried: None,
            server: Mutex::new(None),
            hot_keys: BTreeSet::new(),
            dump_shares: BTreeMap::new(),
        }
    }

    /// Runs until the session must end.
    pub(super) async fn run(mut self, control: Control, mut jobs: mpsc::Receiver<Job>) -> EndReason {
        let (mut changes, env) = (self.cell.routes.subscribe(), self.cell.env.clone());
        let (log, mut job, mut check_at) = (PacedLog::new(&env), None, env.now().plus(CHECK_EVERY));
        let mut retry = env.retry();
        let proven = prove_open(&self.session, &env, control).await;
        *self.server.get_mut() = self.set_up(proven).await.ok();
        loop {
            changes.mark_unchanged();
            if env.now() >= check_at {
                if let Err(reason) = self.check_slots(&log).await {
                    return reason;
                }
                check_at = env.now().plus(CHECK_EVERY);
            }
            match self.step(job.take()).await {
                Ok(()) => retry.succeeded(),
                Err(Failure::Journal(WriterError::Fenced(why))) => return EndReason::Fenced(why),
                Err(failure @ Failure::Server(_)) => return EndReason::ServerChanged(failure.to_string()),
                Err(failure) => {
                    log.warn(format!(
                        "can't assign the shard's slots to the server yet: {failure}"
                    ));
                    // The verdict names an absent quorum or shard by itself.
                    match failure.is_refusal() {
                        true => retry.failed(env.now(), self.warning(&failure.to_string())),
                        false => retry.succeeded(),
                    }
                    env.sleep(RETRY_PAUSE).await;
                    continue;
                }
            }
            tokio::select! {
                biased;
                Some(next) = jobs.recv() => job = Some(next),
                _ = changes.changed() => {}
                () = env.sleep(RETRY_PAUSE), if self.cell.record().is_moving() => {}
                () = env.sleep_until(check_at) => {}
            }
        }
    }

    /// Describes a refusal that keeps the slots from following their record.
    fn warning(&self, why: &str) -> Warning {
        let topic = match self.server_slots {
            Some(_) => Topic::Retry,
            None => Topic::Refusals,
        };
        let (cause, remedy) = split_remedy(why);
        let cause = format!("can't assign the shard's slots to the server: {cause}");
        let remedy = remedy.unwrap_or("Run `redoubt failover`, and restart the former master's server.");
        Warning::new(topic, cause, remedy)
    }

    /// Makes the next step correct the server's slots, if anything but the mover has changed them.
    ///
    /// # Errors
    /// When the server knows other nodes than the stand-in (S1). The next takeover refuses it.
    async fn check_slots(&mut self, log: &PacedLog) -> Result<(), EndReason> {
        let Some((own, importing)) = self.server_slots.clone().filter(|_| !self.shard.is_adopted) else {
            return Ok(());
        };
        match self.server().await {
            Ok((_, nodes)) if nodes.others > 0 || nodes.stand_in.is_none() => {
                let why = "a script or a direct client has added a node to the server's CLUSTER NODES, or removed the proxy from it";
                return Err(EndReason::ServerChanged(why.to_owned()));
            }
            Ok((_, nodes)) if !nodes.has_exactly(&own, &importing) => {
                log.warn("a script or a direct client has changed the server's slots, so the proxy sets them again".to_owned());
                self.server_slots = None;
            }
            _ => {}
        }
        Ok(())
    }

    async fn step(&mut self, mut job: Option<Job>) -> Result<(), Failure> {
        self.cell.disown_superseded(self.session.epoch).await?;
        if let Some(outgoing) = self.record()?.open_move() {
            job = None;
            self.decide(outgoing).await?;
        }
        let mut offer = None;
        match job {
            Some(Job::Offer(link, wants_all_limits)) => {
                self.receive(offer.insert(link), wants_all_limits).await?
            }
            Some(Job::Question(question, asker)) => match self.answer(question).await {
                Err(failure @ Failure::Server(_)) => return Err(failure),
                answer => drop(asker.send(answer.map_err(|failure| failure.to_string()))),
            },
            None => {}
        }
        self.settle_incoming().await?;
        self.follow_record().await?;
        // The source waits for this, before it sends its clients here.
        self.close_link(offer);
        self.settle_given().await
    }

    /// Returns the record, unless a later master has changed it. This session must not act on that master's moves.
    fn record(&self) -> Result<SlotRecord, Failure> {
        let record = self.cell.record();
        if record.master.as_ref().map(|master| master.epoch) == Some(self.session.epoch) {
            return Ok(record);
        }
        let why = "the journal shows that a newer master has taken over this shard";
        Err(WriterError::Fenced(why.to_owned()).into())
    }

    /// Commits `change`, unless the record no longer `needs` it.
    async fn commit(&self, change: Change, needs: impl Fn(&SlotRecord) -> bool) -> Result<(), Failure> {
        self.cell
            .commit(self.session.epoch, |record| needs(record).then(|| change.clone()))
            .await?;
        self.record().map(drop)
    }

    async fn connect(&self) -> Result<ClusterServer, Failure> {
        self.set_up(prove(&self.session, &self.cell.env).await).await
    }

    /// Returns the lasting connection once it has answered, with the server's view of the cluster.
    async fn server(&mut self) -> Result<(&mut ClusterServer, Nodes), Failure> {
        if let Some(mut server) = self.server.get_mut().take()
            && let Ok(nodes) = server.nodes().await
        {
            return Ok((self.server.get_mut().insert(server), nodes));
        }
        let mut server = self.connect().await?;
        let nodes = server.nodes().await;
        let nodes = nodes.map_err(|failure| Failure::Interrupted(failure.to_string()))?;
        Ok((self.server.get_mut().insert(server), nodes))
    }

    async fn set_up(&self, proven: Result<Proven, ProveError>) -> Result<ClusterServer, Failure> {
        let proven = proven.map_err(|e| Failure::Interrupted(e.to_string()))?;
        let mut server = ClusterServer {
            env: self.cell.env.clone(),
            control: proven.control.without_reply_limit(),
            deadline: SERVER_DEADLINE,
            has_clients: true,
        };
        // Large keys make this connection the first that `maxmemory-clients` closes. The proxy's user may lack the right to prevent that.
        match server.call("CLIENT NO-EVICT on").await {
            Ok(_) | Err(Failure::ErrorReply(_)) => Ok(server),
            Err(failure) => Err(Failure::Interrupted(failure.to_string())),
        }
    }

    /// Gives the server the slots of the record. This ends a freeze, so the frozen move MUST be decided (S10).
    async fn follow_record(&mut self) -> Result<(), Failure> {
        let slots = self.cell.routes.borrow().server_slots();
        if self.server_slots.as_ref() != Some(&slots) {
            self.shard.guard(|guard| guard.set_owned(slots.0.clone()));
        }
        self.set_slots(slots).await
    }

    async fn set_slots(&mut self, slots: (Slots, Slots)) -> Result<(), Failure> {
        // The stock cluster sets an adopted server's slots, and `adopted.rs` compares them with the record.
        if self.shard.is_adopted || self.server_slots.as_ref() == Some(&slots) {
            return Ok(());
        }
        let (cell, (own, importing)) = (Arc::clone(&self.cell), &slots);
        self.server_slots = None;
        let (server, before) = self.server().await?;
        // A `MOVED` must wait from before the server loses the slot, until the server has it.
        cell.routes.send_modify(|routes| routes.open = &routes.open & own);
        server.set_slots(&before, own, importing).await?;
        cell.routes.send_modify(|routes| routes.open = own.clone());
        self.server_slots = Some(slots);
        Ok(())
    }

    /// Waits while a test or the simulator holds the move at this step.
    async fn pause_at(&self, step: &str) {
        redoubt_env::simulation::delay_at("a step of a move is delayed").await;
        if planted::held(step) {
            tracing::warn!("held at {step}");
        }
        while planted::held(step) {
            self.cell.env.sleep(Duration::from_millis(5)).await;
        }
    }
}
