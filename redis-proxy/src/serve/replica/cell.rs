//! Holds the state that all clients of a replica share.

use super::commands::{Commands, Query};
use super::freshness::Freshness;
use super::rounds::Rounds;
use crate::cell::CellStatus;
use crate::cell::serving_cell::WriterLocation;
use crate::cell::settings::apply::{ApplyStatus, applied_on};
use crate::cell::shard::ShardCell;
use crate::serve::accept::client_limit::ClientLimit;
use crate::serve::accept::own_port::OwnPort;
use crate::serve::accept::thread_state::Options;
use crate::serve::own_server::connect_as_proxy;
use crate::serve::refused_logins::RefusedLogins;
use crate::serve::relay;
use crate::session::context::CellContext;
use crate::session::upstream::{Control, fetch_command_table};
use crate::session::watched::wait_until;
use redoubt_env::planted;
use redoubt_resp::compatibility::is_tested;
use redoubt_resp::reply::Value;
use redoubt_types::RunId;
use redoubt_types::limits::{PROVE_DEADLINE, RPC_DEADLINE};
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;
use tokio::sync::{Semaphore, watch};

/// How long a read or a login waits for the server to catch up. The master answers it after that.
pub(super) const CATCH_UP_MAX: Duration = Duration::from_millis(250);
/// How long a new client without a login waits for the newest users, if its reads may be old.
const ANONYMOUS_WAIT: Duration = Duration::from_millis(500);

/// The commands of a server.
pub(super) struct ServerCommands {
    /// The process of this cell's server. `None` if the table is the master's.
    pub(super) run_id: Option<RunId>,
    pub(super) commands: Commands,
    /// Whether `MEMORY USAGE` is known to find a key that the server hides (H34).
    pub(super) reveals_hidden_keys: bool,
}

/// The state that all clients of a replica share.
pub(crate) struct ReplicaCell {
    pub(super) context: Arc<CellContext>,
    pub(super) status: CellStatus,
    pub(super) shard: Option<Arc<ShardCell>>,
    pub(super) options: Options,
    pub(super) client_limit: ClientLimit,
    pub(super) refused_logins: RefusedLogins,
    /// Limits the clients' connections to the server and to the master.
    pub(super) link_permits: Arc<Semaphore>,
    pub(super) rounds: Arc<Rounds>,
    /// Set if the reads may be old. No rounds run then.
    pub(super) freshness: Option<Freshness>,
    /// Leads to this cell's session. Only a stale-reads port serves while its cell is the master.
    pub(super) own_port: Option<OwnPort>,
    pub(super) server_commands: watch::Sender<Option<Arc<ServerCommands>>>,
    pub(super) reads_here: AtomicU64,
    pub(super) reads_at_master: AtomicU64,
}

impl ReplicaCell {
    /// The clients may have `links_max` connections to the server and the master together.
    pub(crate) fn new(
        (context, status): (Arc<CellContext>, CellStatus),
        shard: Option<Arc<ShardCell>>,
        options: Options,
        client_limit: ClientLimit,
        links_max: usize,
    ) -> Self {
        ReplicaCell {
            refused_logins: RefusedLogins::new(&context.env),
            context,
            status,
            shard,
            options,
            client_limit,
            link_permits: Arc::new(Semaphore::new(links_max.min(Semaphore::MAX_PERMITS))),
            rounds: Arc::default(),
            freshness: None,
            own_port: None,
            server_commands: watch::Sender::new(None),
            reads_here: AtomicU64::new(0),
            reads_at_master: AtomicU64::new(0),
        }
    }

    /// Makes the cell serve the stale-reads port, whose reads are current only with `--stale-reads-max-ms 0`.
    pub(crate) fn with_stale_reads_port(self, own_port: OwnPort) -> Self {
        let (age_max, now) = (self.context.config.stale_reads_max(), self.context.env.now());
        ReplicaCell {
            freshness: (!age_max.is_zero()).then(|| Freshness::new(age_max, now)),
            own_port: Some(own_port),
            ..self
        }
    }

    /// Returns how many reads this cell has answered, how many the master has answered, and the number of rounds.
    pub(crate) fn counts(&self) -> [u64; 3] {
        let [here, at_master] =
            [&self.reads_here, &self.reads_at_master].map(|count| count.load(Ordering::Relaxed));
        [here, at_master, self.rounds.begun()]
    }

    /// Waits until it is clear that this cell is not about to serve as the master.
    pub(crate) async fn wait_until_standby(&self) {
        let is_standby = |location: &WriterLocation| {
            self.status.is_read_replica
                || location.is_journal_gone()
                || location.other_serving_cell().is_some()
        };
        wait_until(&mut self.status.writer_location.clone(), is_standby).await;
    }

    /// Whether this cell's own session answers all commands.
    pub(super) fn is_master(&self) -> bool {
        self.own_port.is_some() && self.status.serving.borrow().is_some()
    }

    /// Returns the bound of the reads' age, if the standby's server answers them within one.
    pub(super) fn old_reads(&self) -> Option<&Freshness> {
        self.freshness.as_ref().filter(|_| !self.is_master())
    }

    /// Whether this cell belongs to a shard whose journal does not exist.
    pub(super) fn is_removed(&self) -> bool {
        self.shard.is_some() && self.status.writer_location.borrow().is_journal_gone()
    }

    /// Returns the query's slot if it belongs to another shard.
    pub(super) fn foreign_slot(&self, query: &Query) -> Option<u16> {
        query
            .slot
            .filter(|slot| self.shard.as_ref().is_some_and(|shard| !shard.lists_slot(*slot)))
    }

    /// Returns the server's process and commands, if the last inspection has found a replica whose data can be used.
    pub(super) fn fit_server(&self) -> Option<(RunId, Arc<ServerCommands>)> {
        let (seen, known) = (
            self.status.server.borrow(),
            self.server_commands.borrow().clone()?,
        );
        let run_id = known.run_id.filter(|_| known.run_id == seen.run_id)?;
        (seen.is_fed && seen.unfit.is_empty()).then_some((run_id, known))
    }

    /// Returns [`Applied::round`](crate::cell::settings::apply::Applied::round) of the process `run_id`.
    pub(super) fn settings_round(&self, run_id: RunId) -> Option<u64> {
        applied_on(&self.status.settings.borrow(), run_id).map(|applied| applied.round)
    }

    /// Waits a moment for the process `run_id` to get this revision of the users and parameters, and returns whether it has.
    pub(super) async fn has_settings(&self, run_id: RunId, revision: u64) -> bool {
        let is_current =
            |status: &ApplyStatus| applied_on(status, run_id).is_some_and(|it| it.revision >= revision);
        if is_current(&self.status.settings.borrow()) {
            return true;
        }
        let mut statuses = self.status.settings.clone();
        let applied = async { statuses.wait_for(is_current).await.is_ok() };
        // The master may not answer in place of a port whose reads may be old.
        let wait = self.freshness.as_ref().map_or(CATCH_UP_MAX, |_| RPC_DEADLINE);
        self.context.env.timeout(wait, applied).await.unwrap_or(false)
    }

    /// Whether the process `run_id` has every change of a user that was acknowledged before this call (H32).
    pub(super) async fn has_current_settings(&self, run_id: RunId) -> bool {
        if planted::on("h32_standby_accepts_old_logins") {
            return true;
        }
        let revision = match self.freshness {
            // A mirror confirms no tail, but answers this request.
            Some(_) => self.context.client.settings_revision(RPC_DEADLINE).await.ok(),
            None => self.rounds.next().await.map(|tail| tail.settings_revision),
        };
        match revision {
            Some(revision) => self.has_settings(run_id, revision).await,
            None => false,
        }
    }

    /// Whether a client that has not logged in may get a link to the process `run_id`. Reads that may be old go on without a quorum.
    pub(super) async fn admits_anonymous(&self, run_id: RunId) -> bool {
        let is_current = self.has_current_settings(run_id);
        if self.freshness.is_none() {
            return is_current.await;
        }
        matches!(
            self.context.env.timeout(ANONYMOUS_WAIT, is_current).await,
            Ok(true)
        ) || self.settings_round(run_id).is_some()
    }

    /// Whether it is certain that the journal keeps no changes of users and parameters. Each server then has its own.
    pub(super) async fn has_settings_off(&self) -> bool {
        let Some((run_id, _)) = self.fit_server() else {
            return false;
        };
        self.has_current_settings(run_id).await
            && applied_on(&self.status.settings.borrow(), run_id).is_some_and(|it| !it.is_on)
    }

    /// Reads the commands of each process of the server, for ever. Until the server has answered once, the master's commands serve.
    /// The cell's report names the cause of a failure.
    pub(super) async fn follow_commands(self: Arc<Self>) {
        let mut observations = self.status.server.clone();
        while observations.changed().await.is_ok() {
            let run_id = observations.borrow_and_update().run_id;
            let known = self.server_commands.borrow().as_ref().map(|known| known.run_id);
            let mut fetched = None;
            if run_id.is_some() && known != Some(run_id) {
                fetched = self.fetch_own_commands().await.ok();
            }
            if fetched.is_none() && known.is_none() {
                fetched = self.fetch_masters_commands().await.ok();
            }
            if let Some(commands) = fetched {
                self.server_commands.send_replace(Some(Arc::new(commands)));
            }
        }
    }

    async fn fetch_own_commands(&self) -> io::Result<ServerCommands> {
        let (mut control, server) = connect_as_proxy(&self.context).await?;
        let reconnect = Control::connect(&self.context.env, &self.context.upstream, PROVE_DEADLINE);
        Ok(ServerCommands {
            run_id: Some(server.run_id),
            commands: self.parse_commands(&fetch_command_table(&mut control, reconnect).await?)?,
            // No document promises this behaviour.
            reveals_hidden_keys: is_tested(&server),
        })
    }

    async fn fetch_masters_commands(&self) -> io::Result<ServerCommands> {
        let (env, location) = (&self.context.env, &self.status.writer_location);
        let connect = || async {
            let master = location.borrow().other_serving_cell();
            let master = master.ok_or(io::ErrorKind::NotConnected)?;
            let connecting = relay::connect_to_cell(env, &self.options, location, ("", false), &master);
            let relay::CellLink { conn, .. } = env
                .timeout(PROVE_DEADLINE, connecting)
                .await
                .map_err(io::Error::other)??;
            Ok::<_, io::Error>(Control::over(env, conn).with_login_of(&self.context.upstream))
        };
        let reply = fetch_command_table(&mut connect().await?, connect()).await?;
        Ok(ServerCommands {
            run_id: None,
            commands: self.parse_commands(&reply)?,
            reveals_hidden_keys: false,
        })
    }

    fn parse_commands(&self, reply: &Value) -> io::Result<Commands> {
        match reply.as_error() {
            Some(error) => Err(io::Error::other(error.to_owned())),
            None => Ok(Commands::of(reply, self.shard.is_some())),
        }
    }
}
