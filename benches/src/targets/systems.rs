//! Starts and stops the systems that the benchmarks compare.

use super::logins::{self, Access};
use super::twemproxy::Twemproxy;
use crate::cpu::processes_of;
use crate::load::{Target, add_user, fill};
use redoubt_client::Client;
use redoubt_tests::{DevCluster, Options, Server, ensure, eventually, info_field, stock_server};
use std::net::SocketAddr;
use std::path::Path;
use std::time::Duration;

/// Returns how many keys to use for values of `bytes` bytes. The number is small enough that all systems together hold less than 2 GB.
const fn keys(bytes: usize) -> u64 {
    if bytes <= 1024 { 100_000 } else { 10_000 }
}

/// The name under which a system's list of processes shows this process, the load generator.
pub(crate) const GENERATOR: &str = "load";
/// The names of the nodes' processes after [`System::name_nodes_by_role`].
pub(super) const LEADER: &str = "journal-leader";
pub(super) const FOLLOWER: &str = "journal-follower";
/// The newest Valkey that `make versions` fetches.
const VALKEY: &str = "valkey-9.1.2";
/// How long replicas may take to come online.
const FOLLOW_MAX: Duration = Duration::from_secs(30);
/// The flags of a server that syncs each write before it replies. AOF rewrites are off, because they would slow it down.
const FSYNC_ALWAYS_FLAGS: [&str; 6] = [
    "--appendonly",
    "yes",
    "--appendfsync",
    "always",
    "--auto-aof-rewrite-percentage",
    "0",
];

/// The compared systems, in the order of the report.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub(crate) enum Kind {
    /// A server without persistence.
    Stock,
    /// A server with `appendfsync always`.
    Always,
    /// Valkey with two replicas, all with `appendfsync always`, and a `WAITAOF 1 1` behind each write or pipeline.
    Wait,
    /// twemproxy in front of a server without persistence.
    Twemproxy,
    /// Redoubt; each client has a connection to the server.
    Dedicated,
    /// Redoubt; clients share a connection to the server.
    Shared,
    /// The same with `--reads lease`.
    Lease,
    /// The same with `--reads quorum`.
    Quorum,
    /// Redoubt, for the comparison of logins.
    #[value(skip)]
    Access(Access),
    /// A proxy that the user runs at this address.
    #[value(skip)]
    Other(SocketAddr),
    /// Like `Shared`, with the programs in this directory.
    #[value(skip)]
    OtherBuild(&'static Path),
}

impl Kind {
    /// Returns the system's name for a table.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Kind::Stock => "stock",
            Kind::Always => "stock, always",
            Kind::Wait => "Valkey, WAITAOF 1 1",
            Kind::Twemproxy => "twemproxy",
            Kind::Dedicated => "redoubt, dedicated",
            Kind::Shared => "redoubt, shared",
            Kind::Lease => "redoubt, --reads lease",
            Kind::Quorum => "redoubt, --reads quorum",
            Kind::Access(_) => "redoubt",
            Kind::Other(_) => "another proxy",
            Kind::OtherBuild(_) => "another build",
        }
    }

    /// Whether the system serves reads like a stock server, so that its reads need no measurement of their own.
    pub(crate) fn reads_as_stock(self) -> bool {
        matches!(self, Kind::Always | Kind::Wait)
    }
}

/// The handles that keep a system running.
enum Handles {
    Servers(Vec<Server>),
    Proxied(Server, Twemproxy),
    Cluster(DevCluster),
    Access(Box<logins::Cluster>),
    External,
}

/// A running system.
pub(crate) struct System {
    pub(crate) kind: Kind,
    /// The target for a load, without its number of keys.
    target: Target,
    /// The name and id of each process.
    processes: Vec<(String, u32)>,
    handles: Handles,
    /// The size of the values that the system currently holds.
    filled: Option<usize>,
}

impl System {
    /// Starts a system. Its clients greet it and log in as an ACL user. The exceptions are twemproxy, which takes neither, and another's proxy.
    pub(crate) async fn start(kind: Kind) -> System {
        System::start_in(kind, Vec::new()).await
    }

    /// Starts a system, with further environment variables for Redoubt's programs.
    pub(crate) async fn start_in(kind: Kind, env: Vec<(&'static str, String)>) -> System {
        let stock = async |servers: Vec<Server>| {
            add_user(servers[0].port).await;
            let name = |i| match i {
                0 => "server".to_owned(),
                i => format!("replica-{i}"),
            };
            let processes = Vec::from_iter(servers.iter().enumerate().map(|(i, s)| (name(i), s.pid())));
            (
                Target::local(servers[0].port, 0).logged_in(),
                processes,
                Handles::Servers(servers),
            )
        };
        let (target, processes, handles) = match kind {
            Kind::Other(address) => (
                Target {
                    address,
                    ..Target::local(0, 0)
                },
                Vec::new(),
                Handles::External,
            ),
            Kind::Access(access) => {
                let (cluster, target) = logins::Cluster::start(access).await;
                (target, Vec::new(), Handles::Access(Box::new(cluster)))
            }
            Kind::Stock => stock(vec![Server::start(&[]).await]).await,
            Kind::Always => stock(vec![Server::start(&FSYNC_ALWAYS_FLAGS).await]).await,
            Kind::Wait => stock(start_with_replicas().await).await,
            Kind::Twemproxy => {
                let server = Server::start(&[]).await;
                let proxy = Twemproxy::start(server.port).await;
                let processes = vec![("server".into(), server.pid()), ("proxy".into(), proxy.pid())];
                (
                    Target::local(proxy.port, 0),
                    processes,
                    Handles::Proxied(server, proxy),
                )
            }
            Kind::Dedicated | Kind::Shared | Kind::Lease | Kind::Quorum | Kind::OtherBuild(_) => {
                let arg = match kind {
                    Kind::Dedicated => "--shared-upstream=false",
                    Kind::Lease => "--reads=lease",
                    Kind::Quorum => "--reads=quorum",
                    _ => "--shared-upstream=true",
                };
                let cluster = DevCluster::start(Options {
                    replicas: 0,
                    programs: match kind {
                        Kind::OtherBuild(dir) => Some(dir.to_owned()),
                        _ => None,
                    },
                    env,
                    args: vec![("proxy", arg.to_owned())],
                    ..Options::default()
                })
                .await;
                let processes = processes_of(&cluster).expect("the cluster is healthy");
                add_user(cluster.port("master-1")).await;
                let target = Target::local(cluster.port("proxy-1"), 0).logged_in();
                (target, processes, Handles::Cluster(cluster))
            }
        };
        System {
            kind,
            target: target.with_greeting(!matches!(kind, Kind::Twemproxy | Kind::Other(_))),
            processes,
            handles,
            filled: None,
        }
    }

    /// Returns the target for a load with values of `bytes` bytes. If the system does not hold values of that size yet, first writes such a
    /// value to every key.
    pub(crate) async fn target(&mut self, bytes: usize) -> Target {
        let target = self.target_without_keys(bytes);
        if self.filled != Some(bytes) {
            fill(target, bytes).await;
            self.filled = Some(bytes);
        }
        target
    }

    /// Returns the target for a load that reads no key.
    pub(super) fn target_without_keys(&self, bytes: usize) -> Target {
        Target {
            waits: self.kind == Kind::Wait,
            keys: keys(bytes),
            ..self.target
        }
    }

    /// Names each node's process [`LEADER`] or [`FOLLOWER`], by its present role.
    pub(super) async fn name_nodes_by_role(&mut self) {
        let Handles::Cluster(cluster) = &self.handles else {
            return;
        };
        let leader = cluster.leader().await;
        self.processes = processes_of(cluster).expect("the cluster is healthy");
        for (name, _) in &mut self.processes {
            if name.starts_with("journal") {
                *name = if *name == leader { LEADER } else { FOLLOWER }.to_owned();
            }
        }
    }

    /// Sets whether the clients of later loads greet the system.
    pub(crate) fn set_greeting(&mut self, greets: bool) {
        self.target.greets = greets;
    }

    /// Returns the system's processes and the load generator.
    pub(crate) fn processes(&self) -> Vec<(String, u32)> {
        let generator = (GENERATOR.to_owned(), std::process::id());
        self.processes.iter().cloned().chain([generator]).collect()
    }

    /// Returns a client of the system's journal, if it has one.
    pub(crate) fn journal(&self) -> Option<Client> {
        match &self.handles {
            Handles::Cluster(cluster) => Some(cluster.journal()),
            _ => None,
        }
    }

    pub(crate) async fn stop(self) {
        match self.handles {
            Handles::Servers(servers) => drop(servers),
            Handles::Proxied(server, proxy) => drop((proxy, server)),
            Handles::Cluster(mut cluster) => cluster.down().await,
            Handles::Access(cluster) => drop(cluster),
            Handles::External => {}
        }
    }
}

/// Starts a Valkey server and two replicas, and waits until both are online.
async fn start_with_replicas() -> Vec<Server> {
    let args = [&FSYNC_ALWAYS_FLAGS[..], &["--repl-diskless-sync-delay", "0"]].concat();
    let valkey = stock_server(VALKEY);
    let mut servers = vec![Server::start_program(&valkey, &args).await];
    let port = servers[0].port.to_string();
    for _ in 0..2 {
        let args = [&FSYNC_ALWAYS_FLAGS[..], &["--replicaof", "127.0.0.1", &port]].concat();
        servers.push(Server::start_program(&valkey, &args).await);
    }
    let conn = servers[0].connect().await;
    let following = || async {
        let mut conn = conn.clone();
        let count = info_field(&mut conn, "replication", "connected_slaves").await;
        let mut online = 0;
        for i in 0..count.parse().unwrap_or(0) {
            let replica = info_field(&mut conn, "replication", &format!("slave{i}")).await;
            online += u32::from(replica.contains("state=online"));
        }
        ensure(online == 2, format!("{online} do"))
    };
    eventually("two replicas follow", FOLLOW_MAX, following).await;
    servers
}
