//! Performs the steps of a takeover that differ for a server in cluster mode.

use crate::cell::server_state::{LastWriter, ServerState};
use crate::cell::shard::adopted::AdoptedServer;
use crate::cell::shard::bus::Mode;
use crate::cell::shard::nodes::Nodes;
use crate::cell::shard::server::{
    ClusterServer, DEADLINE, NODE_TIMEOUT_MS_MIN, connect, on_ranges, refusal, refused, words,
};
use crate::cell::shard::session::Prepared;
use crate::cell::shard::{Failure, ShardCell, tasks};
use crate::session::Session;
use crate::session::upstream::{Upstream, fetch_command_table};
use crate::takeover::Event;
use crate::takeover::actions::{Save, journal_error_event};
use redoubt_env::net::is_loopback;
use redoubt_env::{Task, planted};
use redoubt_resp::command_table::CommandTable;
use redoubt_shards::Slots;
use redoubt_types::{BootTime, Epoch, Offset, RunId};
use std::sync::Arc;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_millis(5);
/// Valkey first connects to a node when a tenth of the timeout has passed since 1970.
const VALKEY_NODE_TIMEOUT_MS_MAX: u64 = 50 * NODE_TIMEOUT_MS_MIN;
/// With a lower limit, a few packets make the server close its link to the stand-in.
const LINK_BUFFER_BYTES_MIN: u64 = 16 * 1024;
/// Without `cluster-port`, the bus listens this far above `port`.
const BUS_PORT_OFFSET: u16 = 10_000;
pub(crate) const START_AGAIN: &str =
    "Stop the server, delete its nodes.conf and its RDB file, and start it again.";
/// How often a standby's server is checked for settings that would fail its takeover.
const CHECK_EVERY: Duration = Duration::from_secs(3);

/// The shard's part of a cell's takeover.
pub(crate) struct ShardTakeover {
    cell: Arc<ShardCell>,
    upstream: Upstream,
    /// The server process that has passed the checks.
    checked: Option<RunId>,
    /// When the checks of that process are repeated.
    check_at: BootTime,
    /// The state from the last check, if the server was a master.
    master: Option<ServerState>,
    /// The adopted server process that has lost its slots.
    retired: Option<RunId>,
    /// The last epoch that was granted.
    pub(crate) epoch: Option<Epoch>,
    prepared: Option<Prepared>,
    /// Set if the next session serves an adopted server.
    pub(crate) adopted: Option<AdoptedServer>,
}

impl From<Failure> for Event {
    fn from(failure: Failure) -> Event {
        match failure {
            Failure::Journal(error) => journal_error_event(error),
            // This event makes the cell wait for an administrator, in every phase.
            refusal if refusal.is_refusal() => Event::JournalGone(refusal.to_string()),
            other => Event::Failed(other.to_string()),
        }
    }
}

impl ShardTakeover {
    pub(crate) fn new(cell: Arc<ShardCell>, upstream: Upstream) -> Self {
        ShardTakeover {
            cell,
            upstream,
            checked: None,
            check_at: BootTime::default(),
            master: None,
            retired: None,
            epoch: None,
            prepared: None,
            adopted: None,
        }
    }

    /// Checks each new server process. A server in cluster mode can't start with `replicaof`, so this step also demotes a new master (S3).
    pub(crate) async fn check(&mut self, state: &ServerState) -> Result<(), Event> {
        let run_id = state.server.run_id;
        self.master = state.is_master().then(|| state.clone());
        if self.retired == Some(run_id) {
            let remedy = format!(
                "If you adopted this server, stop its cell after `redoubt failover` of every shard. Otherwise: {START_AGAIN}"
            );
            let cause = "the server belongs to a Redis Cluster that Redoubt does not manage, so it can't be a standby";
            return Err(refused(cause, &remedy).into());
        }
        let now = self.cell.env.now();
        if self.checked == Some(run_id) && state.replication.link_up && now >= self.check_at {
            self.checked = None;
            let (mut server, nodes) = self.inspect(run_id).await?;
            if !nodes.is_stock() {
                self.check_isolation(&mut server, &nodes).await?;
            }
            (self.checked, self.check_at) = (Some(run_id), now.plus(CHECK_EVERY));
        }
        if self.checked == Some(run_id) || state.unsupported().is_some() {
            return Ok(());
        }
        if state.is_master() && state.server.loading {
            // A master shows its earlier replid only after the load. Until then it looks new, and its data would not be saved.
            return Err(Event::Failed("the server is loading its data".to_owned()));
        }
        let record = self.cell.read_own_record().await?;
        let (mut server, nodes) = self.inspect(run_id).await?;
        if !nodes.is_stock() {
            self.check_isolation(&mut server, &nodes).await?;
            if record.is_loading && !planted::on("s18_loading_shard_is_served") {
                let cause = "the shard waits for its keys from a restore or an adoption";
                let remedy = "Let `redoubt shards restore` or `redoubt shards adopt` finish, or repeat it.";
                return Err(refused(cause, remedy).into());
            }
            // A master that was promoted may hold the only copy of some writes, so the takeover decides about it.
            let is_new = state.is_master() && state.replication.replid2.is_none();
            if is_new && !(nodes.stand_in.is_some() && planted::on("s03_restarted_master_stays")) {
                self.make_replica(&mut server, nodes).await?;
                return Err(Event::Done);
            }
        }
        self.checked = Some(run_id);
        Ok(())
    }

    /// Handles the masters that the takeover would only refuse. Returns the server if the caller must save its data and demote it.
    pub(crate) async fn compare(&mut self, last_writer: &LastWriter) -> Result<Option<(RunId, Save)>, Event> {
        let (Some(state), Some(session)) = (self.master.take(), &last_writer.session) else {
            return Ok(None);
        };
        let (run_id, is_known) = (state.server.run_id, state.is_known(last_writer));
        let can_be_fed = state.not_to_be_fed(Some(session)).is_none();
        // An adopted server writes under the journal's first replid. Any other master has had the stand-in.
        if session.run_id == run_id
            && last_writer.lineage.len() > 1
            && self.inspect(run_id).await?.1.stand_in.is_none()
        {
            let cause = "a script or a direct client has removed the proxy from the server's CLUSTER NODES, so the server can't serve";
            return Err(refused(cause, START_AGAIN).into());
        }
        if session.run_id == run_id || (is_known && can_be_fed) {
            return Ok(None);
        }
        let (mut server, nodes) = self.inspect(run_id).await?;
        match (nodes.is_stock(), is_known) {
            // The successor runs a later version (H17). The demotion of an adopted server feeds nothing, and only takes its slots (S17).
            (true, true) => Ok(Some((run_id, Save::IfPossible))),
            (false, false) => {
                // Each restart from its own RDB file gives a master a new replid. A restarted process has not been fed yet.
                // `CONFIG RESETSTAT` also clears this counter. That loses no data, because the caller saves the data first.
                let has_restarted =
                    nodes.stand_in.is_some() && server.numbers(["total_net_repl_input_bytes"]).await? == [0];
                if can_be_fed && has_restarted && !planted::on("s03_restarted_master_stays") {
                    return Ok(Some((run_id, Save::Required)));
                }
                let why = format!(
                    "the server's data is not from this journal, which knows none of its replids. The server is {state}"
                );
                Err(refused(&why, &format!("Save its data if you need it. {START_AGAIN}")).into())
            }
            _ => Ok(None),
        }
    }

    /// Makes the server a replica of the replay.
    pub(crate) async fn demote(&mut self, run_id: RunId) -> Result<(), Failure> {
        let (mut server, nodes) = self.inspect(run_id).await?;
        if !nodes.is_stock() {
            return self.make_replica(&mut server, nodes).await;
        }
        if !planted::on("s17_adopted_server_keeps_its_slots") {
            server
                .call_all(on_ranges("DELSLOTSRANGE", &nodes.own_slots).as_slice())
                .await?;
        }
        self.retired = Some(run_id);
        Ok(())
    }

    /// Commits `Begin`. Returns its epoch and its secret.
    pub(crate) async fn begin(&mut self) -> Result<(Epoch, String), Failure> {
        (self.prepared, self.adopted) = (None, None);
        let epoch = self
            .epoch
            .ok_or_else(|| Failure::Interrupted("this cell can't take over without the lease".to_owned()))?;
        Ok((epoch, self.cell.begin(epoch).await?))
    }

    /// Gives the master the slots of the record (S4). The server must not be paused, because Valkey then delays `CLUSTER SETSLOT`.
    pub(crate) async fn prepare(
        &mut self,
        run_id: RunId,
        (epoch, secret): (Epoch, String),
    ) -> Result<(), Failure> {
        let cell = Arc::clone(&self.cell);
        let slots = cell.routes.borrow().server_slots();
        let (mut own, mut importing) = slots.clone();
        let (mut server, nodes) = self.inspect(run_id).await?;
        let mut bus = None;
        if !nodes.is_stock() {
            // After a refusal, the next check must come before the next epoch, which another cell could use.
            self.checked = None;
            self.check_isolation(&mut server, &nodes).await?;
            self.checked = Some(run_id);
            close_clients(&mut server).await?;
            if planted::on("s04_serves_all_slots") {
                (own, importing) = (Slots::all(), Slots::default());
            }
            let before = server.nodes().await?;
            server.set_slots(&before, &own, &importing).await?;
            let port = bus_port(&mut server).await?;
            let conn = cell.stand_in.connect(&cell.env, port, 0).await;
            bus = Some((conn?, port));
            wait_until(&mut server, "connect to --shard-bus", |nodes| {
                nodes.is_stand_in_connected
            })
            .await?;
        } else {
            let mut adopted = AdoptedServer {
                cell: Arc::clone(&cell),
                upstream: self.upstream.clone(),
                run_id,
                epoch,
                connection: None,
            };
            adopted.prepare(&mut server).await?;
            self.adopted = Some(adopted);
        }
        let reconnect = async { Ok::<_, Failure>(connect(&cell.env, &self.upstream, run_id).await?.control) };
        let commands = fetch_command_table(&mut server.control, reconnect).await?;
        if let Some(error) = commands.as_error() {
            return Err(Failure::Refused(refusal("COMMAND", error)));
        }
        let facts = server.facts(nodes.own_id).await?;
        let [start] = server.numbers(["master_repl_offset"]).await?;
        cell.routes
            .send_modify(|routes| (routes.open, routes.server) = (own, facts));
        self.prepared = Some(Prepared {
            secret,
            bus,
            control: server.control,
            commands: CommandTable::from_reply(&commands),
            start: Offset::new(start),
            slots,
        });
        Ok(())
    }

    /// Starts the shard's tasks for a session that is about to serve.
    pub(crate) fn start(&mut self, session: &Arc<Session>) -> Option<Task<()>> {
        let prepared = self.prepared.take()?;
        Some(tasks::start(Arc::clone(&self.cell), session, prepared))
    }

    /// Connects to the process `run_id`, and reads its view of the cluster.
    async fn inspect(&mut self, run_id: RunId) -> Result<(ClusterServer, Nodes), Failure> {
        let mut server = connect(&self.cell.env, &self.upstream, run_id).await?;
        let nodes = server.nodes().await?;
        Ok((server, nodes))
    }

    /// Checks that only the proxy can change the server's view of the cluster (S1, S2).
    async fn check_isolation(&mut self, server: &mut ClusterServer, nodes: &Nodes) -> Result<(), Failure> {
        type Rule = (&'static str, &'static str, fn(&str) -> bool);
        let rules: [Rule; 8] = [
            ("bind", "127.0.0.1", |hosts| {
                hosts
                    .split(' ')
                    .all(|host| is_loopback(host.trim_start_matches('-')))
                    || planted::on("s01_bus_is_open")
            }),
            ("cluster-node-timeout", "315360000000", |ms| {
                ms.parse().is_ok_and(|ms: u64| ms >= NODE_TIMEOUT_MS_MIN) || planted::on("s02_any_timeout")
            }),
            ("cluster-replica-no-failover", "yes", |value| value == "yes"),
            ("cluster-require-full-coverage", "no", |value| value == "no"),
            ("cluster-allow-replica-migration", "yes", |value| value != "no"),
            ("cluster-link-sendbuf-limit", "0", |bytes| {
                !bytes
                    .parse()
                    .is_ok_and(|bytes| (1..LINK_BUFFER_BYTES_MIN).contains(&bytes))
            }),
            ("cluster-databases", "1", |value| matches!(value, "" | "1")),
            ("tls-cluster", "no", |value| value != "yes"),
        ];
        let mut missing = Vec::new();
        for (name, wanted, allows) in rules {
            if !allows(&server.parameter(name).await?) {
                missing.push(format!("`{name} {wanted}`"));
            }
        }
        let timeout = server.parameter("cluster-node-timeout").await?;
        let timeout_ms = timeout.parse().unwrap_or(0);
        if timeout_ms > VALKEY_NODE_TIMEOUT_MS_MAX && server.text("INFO").await?.contains("valkey_version:") {
            missing.push(format!("`cluster-node-timeout {NODE_TIMEOUT_MS_MIN}`"));
        }
        let address = self.cell.stand_in.address();
        let missing = missing.join(", ");
        Err(match &nodes.stand_in {
            _ if !missing.is_empty() => refused(
                &format!("a shard's server needs {missing} in its configuration"),
                &format!("Put {missing} into the server's configuration file, and restart the server."),
            ),
            _ if nodes.others > 0 => refused(
                "the server's CLUSTER NODES lists another server, which could claim its slots and so delete its keys",
                START_AGAIN,
            ),
            Some(known) if *known != address => refused(
                &format!(
                    "the server's nodes.conf lists the proxy at {known}, but --replay and --shard-bus give {address}"
                ),
                START_AGAIN,
            ),
            _ => return Ok(()),
        })
    }

    async fn make_replica(&mut self, server: &mut ClusterServer, nodes: Nodes) -> Result<(), Failure> {
        let stand_in = &self.cell.stand_in;
        if !nodes.is_master {
            return Ok(());
        }
        if nodes.stand_in.is_none() {
            stand_in.mode.send_replace(Mode::Meeting);
            // An earlier handshake would never time out.
            let forget = |id: &String| words(format!("CLUSTER FORGET {id}"));
            let mut commands = Vec::from_iter(nodes.handshakes.iter().map(forget));
            commands.push(words(format!(
                "CLUSTER MEET {} {} {}",
                stand_in.replay.ip(),
                stand_in.replay.port(),
                stand_in.bus_port
            )));
            server.call_all(&commands).await?;
            wait_until(server, "connect to --shard-bus", |nodes| nodes.stand_in.is_some()).await?;
        }
        stand_in.mode.send_replace(Mode::Silent);
        close_clients(server).await?;
        // Only a master that loses its last slot becomes a replica. A claim skips importing slots (S5).
        let before = server.nodes().await?;
        server
            .set_slots(&before, &Slots::all(), &Slots::default())
            .await?;
        let _bus = stand_in
            .connect(&self.cell.env, bus_port(server).await?, nodes.epoch_max + 1)
            .await?;
        wait_until(server, "become a replica", |nodes| !nodes.is_master).await?;
        // A handover or a promotion may have paused the server. If this call fails, the pause soon ends by itself.
        drop(server.call("CLIENT UNPAUSE").await);
        Ok(())
    }
}

/// Returns the port on which the server's bus listens. `CLUSTER NODES` shows `cluster-announce-bus-port` instead.
async fn bus_port(server: &mut ClusterServer) -> Result<u16, Failure> {
    let port = match server.parameter("cluster-port").await?.parse() {
        Ok(0) | Err(_) => {
            let port = server.parameter("port").await?.parse::<u16>().ok();
            port.and_then(|port| port.checked_add(BUS_PORT_OFFSET))
        }
        Ok(port) => Some(port),
    };
    let remedy = "Restart the server with `cluster-port PORT`.";
    port.ok_or_else(|| refused("the proxy can't work out the server's cluster bus port", remedy))
}

/// Closes the connections of earlier sessions. Their unread commands could otherwise change slots or keys later (S12).
async fn close_clients(server: &mut ClusterServer) -> Result<(), Failure> {
    let commands = ["CLIENT KILL TYPE normal", "CLIENT KILL TYPE pubsub"].map(words);
    server.call_all(&commands).await.map(drop)
}

async fn wait_until(
    server: &mut ClusterServer,
    action: &str,
    is_done: fn(&Nodes) -> bool,
) -> Result<(), Failure> {
    let until = server.env.now().plus(DEADLINE);
    while !is_done(&server.nodes().await?) {
        if server.env.now() > until {
            return Err(Failure::Interrupted(format!("the server did not {action}")));
        }
        server.env.sleep(POLL_EVERY).await;
    }
    Ok(())
}
