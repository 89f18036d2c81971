//! Checks the health of each component, and explains why one is unhealthy.
//!
//! It queries all components concurrently, so a component that hangs delays no other.

use super::layout::{ComponentSpec, endpoints, shard_proxies};
use crate::args::ComponentKind;
use crate::connect::call_server;
use futures_util::future::join_all;
use redoubt_client::{Client, ClientError, Description, Reason};
use redoubt_env::Env;
use redoubt_resp::info::{ReplicationInfo, Role, parse_replication, parse_server};
use redoubt_resp::reply::Value;
use redoubt_resp_client::Server;
use redoubt_types::{JournalName, Offset, RegionRole, RunId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The time limit for one query to a component.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);
/// The time limit for the journal to report its confirmed tail.
const DESCRIBE_WAIT: Duration = Duration::from_secs(2);

/// The state of a healthy component, or the reason that it is unhealthy.
pub(crate) type Health = Result<String, String>;

/// Queries the components of a cluster for their health.
#[derive(Clone)]
pub(crate) struct HealthChecker {
    env: Env,
    pub(super) parts: Vec<ComponentSpec>,
    /// The client of the `default` journal.
    pub(super) client: Client,
    /// The journal clients: one for each master's journal, and one for `default`, in each region.
    pub(super) journals: BTreeMap<(u16, JournalName), Client>,
}

/// The state that a redis-server reports.
struct ServerInfo {
    run_id: RunId,
    replication: ReplicationInfo,
}

impl HealthChecker {
    pub(crate) fn new(env: &Env, parts: &[ComponentSpec]) -> Self {
        let nodes = [0, 1].map(|region| crate::connect::plain_client(env, &endpoints(parts, region)));
        let client = nodes[0].clone();
        let mut journals = BTreeMap::from([((0, JournalName::default()), client.clone())]);
        for part in parts {
            let entry = journals.entry((part.region, part.journal.clone()));
            entry.or_insert_with(|| nodes[usize::from(part.region)].of_journal(&part.journal));
        }
        HealthChecker {
            env: env.clone(),
            parts: parts.to_vec(),
            client,
            journals,
        }
    }

    /// Returns the named journals that the cluster needs.
    pub(crate) fn named_journals(&self) -> Vec<JournalName> {
        let named = self
            .journals
            .keys()
            .filter(|(region, name)| *region == 0 && !name.is_default());
        named.map(|(_, name)| name.clone()).collect()
    }

    /// Returns each region's client of `default`.
    pub(super) fn regions(&self) -> impl Iterator<Item = &Client> {
        self.journals
            .values()
            .filter(|client| client.journal().is_default())
    }

    pub(crate) fn is_sharded(&self) -> bool {
        shard_proxies(&self.parts).next().is_some()
    }

    /// Returns the health of every component, in order.
    pub(crate) async fn check_all(&self) -> Vec<Health> {
        let described = self.journals.iter().map(|(key, client)| async move {
            let answer = client.describe_with_region(DESCRIBE_WAIT).await;
            let answer = answer.map(|(journal, region)| (journal, region.unwrap_or_default().own.role));
            (key, answer.map_err(|e| e.to_string()))
        });
        let journals = BTreeMap::from_iter(join_all(described).await);
        let parts = self.parts.iter();
        join_all(
            parts.map(|part| self.check_component(part, &journals[&(part.region, part.journal.clone())])),
        )
        .await
    }

    async fn check_component(
        &self,
        part: &ComponentSpec,
        journal: &Result<(Description, RegionRole), String>,
    ) -> Health {
        let (env, address) = (&self.env, part.address());
        let is_its_replay = |p: &&ComponentSpec| p.kind == ComponentKind::Replay && p.cell == part.cell;
        let replay_port = self.parts.iter().find(is_its_replay).map(|replay| replay.port);
        let role = journal.as_ref().map_or(RegionRole::Source, |(_, role)| *role);
        match part.kind {
            ComponentKind::Proxy if role != RegionRole::Source => {
                match self.call(&address, &["PING"]).await {
                    Err(why) if !why.contains("READONLY") => Err(why),
                    _ if role == RegionRole::Joining => {
                        Err("its journal still gets the source's base".to_owned())
                    }
                    _ => Ok(format!(
                        "its journal's role is {role}; stale reads at {}",
                        part.stale_reads_address()
                    )),
                }
            }
            ComponentKind::Master if part.is_read_replica || role != RegionRole::Source => {
                replica_health(&self.server(part).await?, replay_port)
            }
            ComponentKind::Journal => {
                let response = env
                    .timeout(
                        QUERY_TIMEOUT,
                        self.journals[&(part.region, part.journal.clone())].describe_node(&address, true),
                    )
                    .await;
                let description = response.map_err(|e| e.to_string())?.map_err(|e| e.to_string())?;
                journal_node_health(&description, &address)
            }
            ComponentKind::Master => {
                let (server, (journal, _)) =
                    (self.server(part).await?, journal.as_ref().map_err(Clone::clone)?);
                let is_standby = part.has_other_cells(&self.parts)
                    && journal.writer.serves()
                    && journal.writer.session.as_ref().map(|s| s.run_id) != Some(server.run_id);
                match is_standby {
                    true => replica_health(&server, replay_port),
                    false => master_health(&server, journal),
                }
            }
            ComponentKind::Replica => replica_health(&self.server(part).await?, replay_port),
            ComponentKind::Proxy if self.is_sharded() => self.shard_proxy_health(part).await,
            ComponentKind::Proxy if part.is_read_replica => {
                let reads = part.stale_reads_address();
                self.call(&reads, &["EXISTS", "greeting"]).await?;
                Ok(format!("answers reads at {reads}"))
            }
            ComponentKind::Front if role != RegionRole::Source => {
                Ok(format!("waits, because its journal's role is {role}"))
            }
            ComponentKind::Proxy | ComponentKind::Front => {
                let pong = self.call(&part.address(), &["PING"]).await?;
                match pong.as_str() {
                    Some("PONG") => Ok("answers PING".to_owned()),
                    _ => Err(format!("answers PING with {pong:?}")),
                }
            }
            ComponentKind::Replay => {
                let connected = Server::connect(env, &address, QUERY_TIMEOUT).await;
                connected.map_err(|e| format!("{address}: {e}"))?;
                Ok("accepts connections".to_owned())
            }
        }
    }

    async fn call(&self, address: &str, command: &[&str]) -> Result<Value, String> {
        let reply = call_server(&self.env, address, command, QUERY_TIMEOUT).await;
        reply.map_err(|e| format!("{address}: {e}"))
    }

    /// A cluster client may ask any proxy for the addresses of all others.
    async fn shard_proxy_health(&self, part: &ComponentSpec) -> Health {
        let nodes = self.call(&part.address(), &["CLUSTER", "NODES"]).await?;
        let is_up = |line: &&str| {
            line.split(' ')
                .nth(2)
                .is_some_and(|flags| !flags.contains("fail"))
        };
        let count = nodes.as_str().unwrap_or_default().lines().filter(is_up).count();
        match shard_proxies(&self.parts).count() {
            all if count < all => Err(format!("lists only {count} of {all} cells in CLUSTER NODES")),
            _ => Ok(format!("answers for shard {}", part.journal)),
        }
    }

    async fn server(&self, part: &ComponentSpec) -> Result<ServerInfo, String> {
        let info = self.call(&part.address(), &["INFO"]).await?;
        let text = info
            .as_bytes()
            .ok_or("answers INFO with a reply that is not text")?;
        let replication = parse_replication(text).map_err(|e| e.to_string())?;
        let server = parse_server(text).map_err(|e| e.to_string())?;
        if server.loading {
            return Err("is loading its data".to_owned());
        }
        Ok(ServerInfo {
            run_id: server.run_id,
            replication,
        })
    }

    /// Waits until every replica has reached its journal's tail. Replicas that do not answer are skipped.
    pub(crate) async fn wait_for_replicas(&self) {
        for (name, client) in &self.journals {
            loop {
                match client.describe(DESCRIBE_WAIT).await {
                    Ok(journal) if self.all_reached(name, journal.position.tail).await => break,
                    Err(ClientError::Refused { reason, .. })
                        if reason == Reason::WrongCluster || client.why_gone(reason).is_some() =>
                    {
                        break;
                    }
                    _ => self.env.sleep(Duration::from_millis(50)).await,
                }
            }
        }
    }

    async fn all_reached(&self, (region, journal): &(u16, JournalName), tail: Offset) -> bool {
        let replicas = self.parts.iter().filter(|p| p.kind == ComponentKind::Replica);
        for part in replicas.filter(|p| (&p.region, &p.journal) == (region, journal)) {
            // A replica that does not answer was stopped or has died, so it will not catch up.
            let Ok(server) = self.server(part).await else {
                continue;
            };
            if server.replication.slave_repl_offset.is_none_or(|o| o < tail) {
                return false;
            }
        }
        true
    }

    /// Waits at most `wait` until every replay accepts connections.
    pub(crate) async fn wait_for_replays(&self, wait: Duration) {
        let until = self.env.now().plus(wait);
        for replay in self.parts.iter().filter(|p| p.kind == ComponentKind::Replay) {
            let connect = async || self.env.net().connect(&replay.address()).await;
            let _late = self
                .env
                .poll_until(until, Duration::from_millis(10), connect)
                .await;
        }
    }
}

fn journal_node_health(description: &Description, address: &str) -> Health {
    if !description.confirmed {
        return Err("no majority of the journal nodes confirms the journal's tail".to_owned());
    }
    let role = if description.leader.as_deref() == Some(address) {
        "leader"
    } else {
        "follower"
    };
    Ok(format!("{role}, tail {} confirmed", description.position.tail))
}

/// Checks the health of a master. The journal's session for the current epoch must have the server's `run_id`, which identifies the
/// server's process. The server's replid must also be the last replid in the journal's lineage. These checks fail for a server that was
/// promoted in an earlier epoch, or by a program other than the proxy.
fn master_health(server: &ServerInfo, journal: &Description) -> Health {
    if server.replication.role != Role::Master {
        let link = if server.replication.link_up {
            "is loading the journal from its replay"
        } else {
            "has no link to its replay"
        };
        return Err(format!("is not promoted yet ({link})"));
    }
    let writer = &journal.writer;
    let Some(epoch) = writer.epoch else {
        return Err("the journal has no writer yet".to_owned());
    };
    let Some(session) = writer.session.as_ref().filter(|s| s.epoch == epoch) else {
        return Err(format!(
            "the writer of epoch {epoch} has not registered its server yet"
        ));
    };
    if session.run_id != server.run_id {
        return Err(format!(
            "the serving proxy (epoch {epoch}) uses a different server process: the run_id differs"
        ));
    }
    let (replid, offset) = (server.replication.replid, server.replication.offset);
    if journal.lineage.last().replid != replid {
        return Err(format!("its replid {replid} is not the journal's newest replid"));
    }
    Ok(format!("master of epoch {epoch}, at offset {offset}"))
}

fn replica_health(server: &ServerInfo, replay_port: Option<u16>) -> Health {
    let replication = &server.replication;
    if replication.role != Role::Replica {
        return Err("is a master".to_owned());
    }
    if replication.master_port != replay_port {
        let port = replication
            .master_port
            .map_or_else(|| "no port".to_owned(), |p| format!("port {p}"));
        return Err(format!("replicates from {port} instead of its replay"));
    }
    if !replication.link_up {
        return Err("its replication link is down".to_owned());
    }
    Ok(format!("replication link up, at offset {}", replication.offset))
}
