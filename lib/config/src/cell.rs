//! Describes a cell: the server's lines, and the settings that tie the proxy and the replay to that server. This module is pure.
//!
//! `redoubt dev`, `redoubt setup`, the agent and the operator's Pods print this description, and add their own names, paths and client
//! ports. A test compares the chart, the compose file and the manual with it.
//!
//! The operator restarts a cell whose rendering changes. So a new line or setting needs a field that the operator leaves off, and the order
//! must stay.

use std::fmt::Display;

/// The server sends its data at once, instead of waiting for further replicas.
pub const SYNC_AT_ONCE: &str = "repl-diskless-sync-delay 0";
/// A replica exits if it can't apply a command, instead of skipping that command (H17).
pub const STOP_AT_ERROR: &str = "propagation-error-behavior panic-on-replicas";
/// After such an exit, a server tests its memory. That takes long, and may hang, so that no service manager restarts the server.
const EXIT_AT_ONCE: &str = "crash-memcheck-enabled no";

/// A cell's addresses, secrets and role. A field that is `None` or empty gives no line or setting.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Cell {
    /// The address on which the server listens.
    pub server_bind: Option<String>,
    /// The server's port.
    pub server_port: u32,
    /// The host and the port at which the server reaches the replay.
    pub replica_of: (String, u32),
    /// The address that the server announces to the replay, which connects to it to check a new base.
    pub server_announce: Option<String>,
    /// Whether the server gets [`STOP_AT_ERROR`].
    pub stops_at_error: bool,
    /// The ports of the proxy's and the server's cluster bus, if the cell serves a shard. Both are on the replay's host (S1).
    pub shard_buses: Option<(u32, u32)>,
    /// The address on which the replay listens.
    pub replay_listen: String,
    /// The replay's directory for compaction.
    pub compact_dir: Option<String>,
    /// The program of the replay's scratch servers.
    pub server_program: Option<String>,
    /// The paths of the server's modules. The scratch servers need them too.
    pub modules: Vec<String>,
    /// The address at which the proxy reaches its server.
    pub upstream: String,
    /// The address that the proxy gives its server in `REPLICAOF`.
    pub replay: String,
    /// The address at which others reach the proxy.
    pub advertise: Option<String>,
    /// The address of the proxy's metrics.
    pub metrics: Option<String>,
    /// The proxy's directory for writes that the journal never had.
    pub aside_dir: Option<String>,
    /// The address on which the proxy listens for other cells.
    pub peer_listen: Option<String>,
    /// The file with the server's password. The server also needs [`password_lines`].
    pub password_file: Option<String>,
    /// The user with that password, unless it is `default`.
    pub user: Option<String>,
}

/// A program's keys and their values, in order. Only `redis-module` may be repeated.
pub type Settings = Vec<(&'static str, String)>;

/// The configuration of a cell's three programs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Description {
    /// The server's lines that a user may override. They come before the user's lines.
    pub server_defaults: Vec<String>,
    /// The server's lines that the cell relies on. They come after the user's lines.
    pub server: Vec<String>,
    /// The replay's settings.
    pub replay: Settings,
    /// The proxy's settings.
    pub proxy: Settings,
}

impl Cell {
    /// Creates a cell whose programs reach each other at the IPv4 address or name `host`.
    pub fn new(host: impl Display, server_port: u32, replay_port: u32) -> Cell {
        Cell {
            server_bind: Some(host.to_string()),
            server_port,
            replica_of: (host.to_string(), replay_port),
            stops_at_error: true,
            replay_listen: format!("{host}:{replay_port}"),
            upstream: format!("{host}:{server_port}"),
            replay: format!("{host}:{replay_port}"),
            ..Cell::default()
        }
    }

    /// Returns the configuration of the cell's programs.
    pub fn describe(&self) -> Description {
        let mut server = vec![format!("port {}", self.server_port)];
        server.extend(self.server_bind.iter().map(|ip| format!("bind {ip}")));
        server.extend(self.replication_lines());
        let announce = self.server_announce.iter();
        server.extend(announce.map(|ip| format!("replica-announce-ip {ip}")));
        // The journal replaces the append-only file.
        server.push("appendonly no".to_owned());
        server.extend(self.stops_at_error.then(|| STOP_AT_ERROR.to_owned()));
        let mut server_defaults =
            Vec::from([SYNC_AT_ONCE, "repl-diskless-load on-empty-db"].map(str::to_owned));
        server_defaults.extend(self.stops_at_error.then(|| EXIT_AT_ONCE.to_owned()));

        let mut replay = present([
            ("listen", Some(&self.replay_listen)),
            ("compact-dir", self.compact_dir.as_ref()),
            ("redis-server", self.server_program.as_ref()),
            ("replica-password-file", self.password_file.as_ref()),
            ("listen-password-file", self.password_file.as_ref()),
            ("replica-user", self.user.as_ref()),
        ]);
        replay.extend(self.modules.iter().map(|path| ("redis-module", path.clone())));

        let host = &self.replica_of.0;
        let shard_bus = self.shard_buses.map(|(port, _)| format!("{host}:{port}"));
        let proxy = present([
            ("advertise", self.advertise.as_ref()),
            ("upstream", Some(&self.upstream)),
            ("replay", Some(&self.replay)),
            ("metrics", self.metrics.as_ref()),
            ("aside-dir", self.aside_dir.as_ref()),
            ("upstream-password-file", self.password_file.as_ref()),
            ("upstream-user", self.user.as_ref()),
            ("peer-listen", self.peer_listen.as_ref()),
            ("shard-bus", shard_bus.as_ref()),
        ]);
        Description {
            server_defaults,
            server,
            replay,
            proxy,
        }
    }

    /// Returns the lines with which the server starts as a replica of its replay. A server in cluster mode refuses `replicaof`, so its proxy
    /// makes it a replica.
    pub(crate) fn replication_lines(&self) -> Vec<String> {
        match (self.shard_buses, &self.replica_of) {
            (Some((_, port)), _) => shard_lines(port),
            (None, (host, port)) => vec![format!("replicaof {host} {port}")],
        }
    }
}

fn present<const N: usize>(settings: [(&'static str, Option<&String>); N]) -> Settings {
    let settings = settings.into_iter();
    Vec::from_iter(settings.filter_map(|(key, value)| Some((key, value?.clone()))))
}

/// Returns the lines that a shard's server has instead of `replicaof`.
pub fn shard_lines(bus_port: impl Display) -> Vec<String> {
    vec![
        "cluster-enabled yes".to_owned(),
        format!("cluster-port {bus_port}"),
        // Ten years, so that the stand-in never times out (S2).
        "cluster-node-timeout 315360000000".to_owned(),
        "cluster-replica-no-failover yes".to_owned(),
        "cluster-require-full-coverage no".to_owned(),
    ]
}

/// Returns the lines with which a server demands a password, and sends it to its replay. The caller quotes the password.
pub fn password_lines(quoted: &str) -> [String; 2] {
    [format!("requirepass {quoted}"), format!("masterauth {quoted}")]
}
