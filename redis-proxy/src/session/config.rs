//! Parses the proxy's configuration. `redoubt_types::limits` has every default, with its reason.

mod announced;
mod open_files;

use crate::session::upstream::{DEFAULT_USER, Login, Upstream};
use clap::Parser;
use clap::builder::TypedValueParser;
use redoubt_client::{parse_address, parse_listed_address, refuse_url};
use redoubt_config::{Program, Source, bytes, milliseconds};
use redoubt_env::Env;
use redoubt_env::net::tls::{ClientFiles, Identity, ServerFiles, TlsNet, TlsServer};
use redoubt_env::net::{Net, UNIX, is_local};
use redoubt_security::Reloads;
use redoubt_security::limits::CLIENT_CONNECTION_RATE_MAX;
use redoubt_security::{ClientRole, ClusterTls};
use redoubt_types::limits::{
    LEASE, LEASE_MARGIN, LEASE_RENEW_EVERY, RELEASE_DEADLINE, REPLY_BYTES_MAX, UNCOMMITTED_BYTES_MAX,
};
use redoubt_types::{ClusterId, HostPort, JournalName, Zone};
use std::fmt;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::ExitCode;
use std::sync::Arc;
use std::time::Duration;

/// The upper limit for the default number of threads. Eight threads are enough to saturate a master. The threads' own connections to the
/// server also fit into the gap between the default of --clients-max and the server's `maxclients`.
const DEFAULT_THREADS_MAX: usize = 8;
/// With this default, one client can keep a command of 8 MiB.
const KEPT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// A RESP endpoint in front of one redis-server: every reply waits until the journal has committed what it
/// depends on.
#[derive(Clone, Debug, Parser)]
#[command(name = "redoubt-proxy", version)]
pub struct Config {
    /// Address for clients. `none` allows only TLS.
    #[arg(long, value_name = "HOST:PORT|none", default_value = "127.0.0.1:7000", value_parser = refuse_url, env = "REDOUBT_LISTEN")]
    pub listen: String,

    /// Address for clients that use TLS.
    #[arg(long, value_name = "HOST:PORT", requires_all = ["tls_cert", "tls_key"], value_parser = refuse_url, env = "REDOUBT_TLS_LISTEN")]
    pub tls_listen: Option<String>,

    /// PEM file with the certificate chain for --tls-listen.
    #[arg(long, requires = "tls_listen", env = "REDOUBT_TLS_CERT")]
    pub tls_cert: Option<PathBuf>,

    /// PEM file with the private key of --tls-cert.
    #[arg(long, requires = "tls_listen", env = "REDOUBT_TLS_KEY")]
    pub tls_key: Option<PathBuf>,

    /// PEM file with the CA that must have signed a client's certificate. Without it, clients need no certificate.
    #[arg(long, requires = "tls_listen", env = "REDOUBT_TLS_CLIENT_CA")]
    pub tls_client_ca: Option<PathBuf>,

    /// Whether a client's certificate needs the role `writer`, or `reader` for Sentinel and stale reads. One that has no role, and that
    /// --cluster-ca did not sign, never does.
    #[arg(long, value_enum, default_value = "required")]
    pub tls_client_role: ClientRole,

    /// Require a PROXY protocol header, version 1 or 2, on each client connection. Only the load balancer should be able to reach
    /// the port.
    #[arg(long, env = "REDOUBT_PROXY_PROTOCOL")]
    pub proxy_protocol: bool,

    /// This cell's redis-server, host:port or unix:PATH.
    /// Start it with `replicaof` set to the cell's replay, so that it serves nothing before it has caught
    /// up with the journal.
    #[arg(long, value_name = "HOST:PORT|unix:PATH", default_value = "127.0.0.1:7201", value_parser = parse_upstream, env = "REDOUBT_UPSTREAM")]
    pub upstream: String,

    /// Use TLS on every connection to the server.
    #[arg(long, requires = "upstream_ca", env = "REDOUBT_UPSTREAM_TLS")]
    pub upstream_tls: bool,

    /// PEM file with the CA that must have signed the server's certificate.
    #[arg(long, requires = "upstream_tls", env = "REDOUBT_UPSTREAM_CA")]
    pub upstream_ca: Option<PathBuf>,

    /// PEM file with a client certificate, if the server requires one.
    #[arg(long, requires_all = ["upstream_tls", "upstream_key"], env = "REDOUBT_UPSTREAM_CERT")]
    pub upstream_cert: Option<PathBuf>,

    /// PEM file with the private key of --upstream-cert.
    #[arg(long, requires = "upstream_cert", env = "REDOUBT_UPSTREAM_KEY")]
    pub upstream_key: Option<PathBuf>,

    /// The name that the server's certificate must have. The default is the host of --upstream.
    #[arg(long, requires = "upstream_tls", env = "REDOUBT_UPSTREAM_SERVER_NAME")]
    pub upstream_server_name: Option<String>,

    /// The user for the proxy's own connections to the server. docs/run/operations.md lists the permissions it needs. Clients
    /// authenticate separately.
    #[arg(long, default_value = DEFAULT_USER, env = "REDOUBT_UPSTREAM_USER")]
    pub upstream_user: String,

    /// File with one line: the password of --upstream-user. The variable REDOUBT_UPSTREAM_PASSWORD can hold the password instead.
    /// With neither, the proxy does not authenticate.
    #[arg(long, env = "REDOUBT_UPSTREAM_PASSWORD_FILE")]
    pub upstream_password_file: Option<PathBuf>,

    /// That password, if it is not in a file. It has no flag, because all users of the machine can see a program's arguments.
    #[arg(skip)]
    pub upstream_password: Option<Password>,

    /// The journal's nodes, `host:port`, separated by commas. List all of them, because any node may be the leader.
    #[arg(long, value_delimiter = ',', required = true, value_parser = parse_listed_address, env = "REDOUBT_ENDPOINTS")]
    pub endpoints: Vec<String>,

    /// Address of this cell's replay, as the server reaches it. The proxy names it in REPLICAOF when it demotes the server.
    #[arg(long, value_name = "HOST:PORT", default_value = "127.0.0.1:7301", value_parser = refuse_url, env = "REDOUBT_REPLAY")]
    pub replay: String,

    /// The address that other cells and Sentinel clients use for this cell. It must not be a load balancer. The default is --listen,
    /// unless that is a wildcard address.
    #[arg(long, value_name = "HOST:PORT", value_parser = parse_address, env = "REDOUBT_ADVERTISE")]
    pub advertise: Option<String>,

    /// Where other cells pass their clients on to this one, over TLS with the cluster's certificates. All cells must use the same port,
    /// each on the host that it advertises. Without it, cells pass clients on to each other's plain port.
    #[arg(long, value_name = "HOST:PORT", requires = "cluster_ca", value_parser = parse_address)]
    pub peer_listen: Option<String>,

    /// Without --peer-listen, let the cells pass TLS clients on to each other in plain text.
    #[arg(long)]
    pub allow_plaintext: bool,

    /// The cell's name, shown by `redoubt status`.
    #[arg(long, default_value = "cell-1", value_parser = parse_name, env = "REDOUBT_NAME")]
    pub name: String,

    /// Directory for an RDB copy of a former master that holds writes the journal lacks. The server loses those writes when it
    /// becomes a replica.
    #[arg(
        long,
        value_name = "DIRECTORY",
        default_value = ".",
        env = "REDOUBT_ASIDE_DIR"
    )]
    pub aside_dir: PathBuf,

    /// Address that serves GET /metrics in the Prometheus text format, and the health checks.
    #[arg(long, value_name = "HOST:PORT", value_parser = refuse_url, env = "REDOUBT_METRICS")]
    pub metrics: Option<String>,

    /// File with one line: the token that GET /metrics requires (Authorization: Bearer TOKEN). Health checks need no token.
    #[arg(long, value_name = "FILE")]
    pub metrics_token_file: Option<PathBuf>,

    /// Address for clients that find their master through Sentinel. They are directed to the serving cell.
    #[arg(long, value_name = "HOST:PORT", value_parser = refuse_url, env = "REDOUBT_SENTINEL")]
    pub sentinel: Option<String>,

    /// Address for Sentinel clients that use TLS, with the certificates of --tls-listen. These clients get the TLS ports.
    #[arg(long, value_name = "HOST:PORT", requires = "tls_listen", value_parser = parse_address)]
    pub sentinel_tls_listen: Option<String>,

    /// The master's name for Sentinel clients.
    #[arg(
        long,
        value_name = "NAME",
        default_value = "mymaster",
        value_parser = parse_name,
        env = "REDOUBT_SENTINEL_MASTER"
    )]
    pub sentinel_master: String,

    /// Address for reads from this cell's server while it is a replica. Replies may be out of date by up to --stale-reads-max-ms.
    #[arg(long, value_name = "HOST:PORT", value_parser = refuse_url, env = "REDOUBT_STALE_READS")]
    pub stale_reads: Option<String>,

    /// Address for stale reads over TLS, with the certificates of --tls-listen.
    #[arg(long, value_name = "HOST:PORT", requires = "tls_listen", value_parser = parse_address)]
    pub stale_reads_tls_listen: Option<String>,

    /// Refuse a stale read if the server may be further behind than this: 50 ms to a minute. With 0, every read shows all writes that were
    /// acknowledged before it (docs/setup/reads.md).
    #[arg(long, value_name = "MS", default_value_t = 1000, value_parser = milliseconds(clap::value_parser!(u64).range(..=60_000).try_map(check_age)), env = "REDOUBT_STALE_READS_MAX_MS")]
    pub stale_reads_max_ms: u64,

    /// The journal's name.
    #[arg(long, default_value_t = JournalName::default(), value_parser = JournalName::parse)]
    pub journal: JournalName,

    /// The ID of the cluster that the nodes must belong to, 32 hexadecimal digits. Any cluster is accepted by default.
    #[arg(long)]
    pub cluster: Option<ClusterId>,

    /// How long the lease lasts after a renewal. A shorter lease makes failover faster. If the proxy or a node pauses for longer
    /// than the lease, replies wait for the next renewal.
    #[arg(long, default_value_t = LEASE.as_millis() as u64, value_parser = milliseconds(clap::value_parser!(u64).range(1000..=60_000)))]
    pub lease_ms: u64,

    /// How the proxy proves that a reply is current: lease or quorum. A lease relies on this machine's clock, which some hypervisors
    /// stop while the machine is paused (docs/reference/leases.md).
    #[arg(long, value_enum, default_value = "lease", env = "REDOUBT_READS")]
    pub reads: Reads,

    /// Close a connection whose reply has been held this long. Keep it above an election plus a lease, so that losing one node
    /// closes no connection.
    #[arg(long, default_value_t = RELEASE_DEADLINE.as_millis() as u64, value_parser = milliseconds(clap::value_parser!(u64).range(1000..)))]
    pub release_deadline_ms: u64,

    /// Kill a script that keeps the server busy this long (SCRIPT KILL, FUNCTION KILL). By default that is left to clients. A script
    /// that has written is never killed.
    #[arg(long, value_name = "MS", value_parser = milliseconds(clap::value_parser!(u64).range(100..)), env = "REDOUBT_END_SCRIPTS_AFTER_MS")]
    pub end_scripts_after_ms: Option<u64>,

    /// Stop reading from clients while this many captured bytes are uncommitted. The proxy uses a quarter of the server's replication
    /// backlog instead, if that is less.
    #[arg(long, default_value_t = UNCOMMITTED_BYTES_MAX, value_parser = bytes(clap::value_parser!(u64).range(65_536..=1_073_741_824)))]
    pub uncommitted_bytes_max: u64,

    /// Maximum number of client connections. Keep it a little below the server's `maxclients`, since each client may need its own
    /// connection to the server. The proxy lowers it to fit the limit of open files (`ulimit -Hn`).
    #[arg(long, default_value_t = 9_900)]
    pub clients_max: usize,

    /// Memory for the unread replies of all clients. Beyond it, the proxy closes the client that has the most.
    #[arg(long, default_value_t = REPLY_BYTES_MAX as u64, value_parser = bytes(clap::value_parser!(u64).range(1_048_576..)))]
    pub reply_bytes_max: u64,

    /// Threads that serve clients. The default is the number of cores, up to 8.
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=64))]
    pub threads: Option<u32>,

    /// How many clients a thread gets before the next thread is used. When all have this many, new clients are spread evenly.
    #[arg(long, value_name = "N", default_value_t = 64, value_parser = clap::value_parser!(u32).range(1..))]
    pub clients_per_thread: u32,

    /// Maximum new connections per second from one host, on each port.
    #[arg(long, value_name = "N", default_value_t = CLIENT_CONNECTION_RATE_MAX, value_parser = clap::value_parser!(u32).range(1..))]
    pub connection_rate_max: u32,

    /// Let clients share a connection to the server while their commands allow it. This lowers the server's load. docs/reference/semantics.md
    /// lists the visible effects.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    pub shared_upstream: bool,

    /// Answer a read on a shared connection without waiting for a commit, if no uncommitted write can have touched its keys. With
    /// false, every read waits as a write does.
    #[arg(long, default_value_t = true, action = clap::ArgAction::Set)]
    pub clean_reads: bool,

    /// The cell's zone. While the cell serves, the journal's leader moves to a node in this zone.
    #[arg(long, value_name = "NAME", value_parser = Zone::parse)]
    pub zone: Option<Zone>,

    /// Serve a shard (docs/setup/shards.md), and listen at this loopback address for the cluster bus of the cell's server.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_bus)]
    pub shard_bus: Option<SocketAddr>,

    /// How the standby of a shard treats its clients.
    #[arg(long, value_enum, default_value = "replica")]
    pub shard_standby: ShardStandby,

    /// Whether this cell may become the master.
    #[arg(long, value_enum, default_value = "auto")]
    pub takeover: TakeoverPolicy,

    /// Never begin an unused journal from an empty server. The cell waits until `redoubt adopt` has filled the journal, and a proxy has
    /// served the adopted server.
    #[arg(long)]
    pub wait_for_adoption: bool,

    /// Let this cell take over although its server needs no login, and the last master demanded one.
    #[arg(long)]
    pub allow_no_login: bool,

    /// Clients reach the master at a virtual IP (docs/automate/virtual-ip.md). After a handover, this cell forwards no client until that
    /// address has moved.
    #[arg(long)]
    pub has_virtual_ip: bool,

    /// Forward this subcommand of a newer server, such as `acl|setrole`, although a failover may undo its change. Separate several by commas.
    #[arg(long, value_name = "COMMAND|SUBCOMMAND", value_delimiter = ',', value_parser = parse_subcommand)]
    pub allow_subcommand: Vec<String>,

    /// Which clients keep their connections when the master changes (docs/setup/clients.md).
    #[arg(long, value_enum, default_value = "auto")]
    pub keep_clients: KeepClients,

    /// Memory for the unanswered commands of kept clients, beyond 16 KiB each. One client gets an eighth. A client with more is closed if
    /// its master changes at that moment.
    #[arg(long, default_value_t = KEPT_BYTES_MAX, value_parser = bytes(clap::value_parser!(u64)))]
    pub kept_bytes_max: u64,

    /// The memory limit of the server's container or service. The server's backlog then stays within 1/16 of that size.
    #[arg(long, value_name = "SIZE", value_parser = bytes(clap::value_parser!(u64).range(1..)))]
    pub server_memory: Option<u64>,

    /// Run without a server, beside an application, and forward its clients to the serving cell (docs/setup/front.md).
    #[arg(long)]
    pub front: bool,

    /// For a front: the port of the cells' --peer-listen. The front then forwards its clients over TLS.
    #[arg(long, value_name = "PORT", requires = "cluster_ca", value_parser = clap::value_parser!(u16).range(1..))]
    pub peer_port: Option<u16>,

    /// The files for mutual TLS between the proxy and Redoubt's other programs, such as the journal nodes.
    #[command(flatten)]
    pub cluster_tls: ClusterTls,

    /// The maximum number of dedicated connections for clients that began on a shared connection. The proxy computes this number from the
    /// limit of open files.
    #[arg(skip = usize::MAX)]
    pub own_max: usize,
}

/// The proof that no other cell has written anything that a reply should show.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Reads {
    /// Ask a quorum of the journal after the server has replied. This needs no clock, and costs a round trip.
    Quorum,
    /// Trust the lease, by this machine's clock. This costs nothing, but the clock must keep running while the machine is paused.
    Lease,
}

/// Which clients keep their connections when the master changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum KeepClients {
    /// All clients. A cell with a Sentinel port or a virtual IP keeps only those that connect while it is a standby.
    Auto,
    /// All clients. Use this only if none of them follows the master through Sentinel or a virtual IP.
    All,
    /// No client.
    None,
}

/// How the standby of a shard treats its clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum ShardStandby {
    /// Answer as a stock replica does: redirect writes, and serve current reads after READONLY.
    Replica,
    /// Pass every command on to the master, for clients that don't follow MOVED.
    Forward,
}

/// Whether a cell may become the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum TakeoverPolicy {
    /// Take over when no other cell serves.
    Auto,
    /// Be a read replica, which counts as no standby.
    Never,
}

/// The bus has no authentication, and the server remembers its port.
fn parse_bus(text: &str) -> Result<SocketAddr, &'static str> {
    let address = text.parse::<SocketAddr>().ok();
    let address = address.filter(|address| address.ip().is_loopback() && address.port() != 0);
    address.ok_or("expected a loopback address with a fixed port, such as 127.0.0.1:7401")
}

fn parse_subcommand(text: &str) -> Result<String, &'static str> {
    let is_word = |word: &str| {
        !word.is_empty()
            && word
                .bytes()
                .all(|b| b.is_ascii_alphanumeric() || b"-_".contains(&b))
    };
    let is_checked = |command: &str| {
        ["acl", "cluster", "config", "function", "module"]
            .iter()
            .any(|it| it.eq_ignore_ascii_case(command))
    };
    match text.split_once('|') {
        Some((command, subcommand)) if is_checked(command) && is_word(subcommand) => Ok(text.to_owned()),
        _ => Err("expected acl, cluster, config, function or module with a subcommand, as in 'acl|setrole'"),
    }
}

/// Refuses an address that contains a password, because the address appears in the log and in `redoubt status`.
fn parse_upstream(text: &str) -> Result<String, String> {
    let address = refuse_url(text)?;
    if address.contains('@') && !address.starts_with(UNIX) {
        return Err("the address must not contain a user or password; use --upstream-user and --upstream-password-file".to_owned());
    }
    Ok(address)
}

/// The proxy can't poll the journal often enough for a lower bound than 50 ms.
fn check_age(ms: u64) -> Result<u64, &'static str> {
    match ms {
        1..50 => Err("use 0 for current reads, or at least 50 ms"),
        _ => Ok(ms),
    }
}

/// Refuses a name that contains control characters. Names are printed on terminals. The journal also uses a control character to separate a
/// cell's name from its address.
fn parse_name(text: &str) -> Result<String, &'static str> {
    match text.contains(char::is_control) {
        true => Err("a name must not contain control characters"),
        false => Ok(text.to_owned()),
    }
}

/// A password that `Debug` does not show.
#[derive(Clone)]
pub struct Password(pub String);

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password")
    }
}

impl Config {
    /// Reads the arguments, the environment and the configuration file.
    ///
    /// # Errors
    /// When the process should exit without running. The error is the exit code.
    pub fn from_process() -> Result<(Self, Source), ExitCode> {
        let (mut config, source): (Self, _) = redoubt_config::arguments(Program::Proxy)?;
        let password = std::env::var("REDOUBT_UPSTREAM_PASSWORD");
        config.upstream_password = password.ok().filter(|p| !p.is_empty()).map(Password);
        Ok((config, source))
    }

    /// Whether this cell never becomes the master.
    pub(crate) fn is_read_replica(&self) -> bool {
        self.takeover == TakeoverPolicy::Never
    }

    /// Whether clients may connect without TLS.
    pub(crate) fn listens_plainly(&self) -> bool {
        self.listen != "none"
    }

    /// Refuses a cell whose TLS clients would cross the network in plain text, unless the administrator allows that.
    pub(crate) fn check_forwarding(&self) -> Result<(), String> {
        let has_tls_clients = self.tls_listen.is_some() || self.stale_reads_tls_listen.is_some();
        let forwards_plainly =
            self.listens_plainly() && !is_local(&self.listen) && self.peer_listen.is_none();
        match has_tls_clients && forwards_plainly && !self.allow_plaintext {
            true => Err(format!(
                "the cells would pass TLS clients and their passwords on to {} in plain text: give every cell the cluster's \
                 certificates and --peer-listen (docs/setup/security.md#between-cells), or pass --allow-plaintext",
                self.listen
            )),
            false => Ok(()),
        }
    }

    /// Whether the other cells can reach `address`. A loopback address counts as reachable only if all journal nodes are on this machine
    /// too.
    fn is_reachable(&self, address: &str) -> bool {
        !is_local(address) || self.endpoints.iter().all(|node| is_local(node))
    }

    /// Returns the address to which other cells forward clients. `bound_address` is the address on which this proxy actually listens.
    pub(crate) fn reached_at(&self, bound_address: &str) -> Option<String> {
        let default_address = || {
            let listen = match self.listens_plainly() {
                true => &self.listen,
                // Other cells can't forward clients to the TLS port for clients. They use only the host of this address, together with the
                // port of --peer-listen.
                false => self.peer_listen.as_ref().and(self.tls_listen.as_ref())?,
            };
            // Use the port that was bound, because the configured port may be 0. Use the configured host, because it may be a name.
            let (host, port) = (
                HostPort::parse(listen)?.host(),
                HostPort::parse(bound_address)?.port(),
            );
            (!is_wildcard(host) && self.is_reachable(listen)).then(|| HostPort::new(host, port).to_string())
        };
        self.advertise.clone().or_else(default_address)
    }

    /// Returns the TLS server for clients, or `None` if there is no TLS port.
    ///
    /// # Errors
    /// When the TLS files can't be loaded, or clients have no port at all.
    pub fn tls(&self, env: &Env) -> Result<Option<TlsServer>, String> {
        let (Some(_), Some(cert), Some(key)) = (&self.tls_listen, &self.tls_cert, &self.tls_key) else {
            return match self.listens_plainly() {
                true => Ok(None),
                false => Err("--listen none needs --tls-listen, or clients have no port".to_owned()),
            };
        };
        let files = ServerFiles {
            identity: identity(cert, key),
            client_ca: self.tls_client_ca.clone(),
        };
        let server = TlsServer::new(Arc::clone(env.files()), files).map_err(|e| e.to_string())?;
        Ok(Some(server))
    }

    /// Returns the TLS network for connections to the server, or `None` without --upstream-tls.
    ///
    /// # Errors
    /// When the TLS files can't be loaded, or a unix socket has no server name.
    pub(crate) fn upstream_net(&self, env: &Env) -> Result<Option<TlsNet>, String> {
        let Some(ca) = self.upstream_ca.clone().filter(|_| self.upstream_tls) else {
            return Ok(None);
        };
        if self.upstream.starts_with(UNIX) && self.upstream_server_name.is_none() {
            return Err("--upstream-tls over a unix socket needs --upstream-server-name".to_owned());
        }
        let cert_and_key = self.upstream_cert.as_ref().zip(self.upstream_key.as_ref());
        let files = ClientFiles {
            ca,
            identity: cert_and_key.map(|(cert, key)| identity(cert, key)),
        };
        let (base_net, name) = (Arc::clone(env.net()), self.upstream_server_name.clone());
        let net = TlsNet::new(base_net, Arc::clone(env.files()), files, name).map_err(|e| e.to_string())?;
        Ok(Some(net))
    }

    /// Works like [`Config::upstream`], and makes SIGHUP read its certificates and its password again.
    pub(crate) fn reloaded_upstream(&self, env: &Env, reloads: &Reloads) -> Result<Upstream, String> {
        let net = self.upstream_net(env)?;
        let upstream = self.upstream(env, net.clone())?;
        if let Some(net) = net {
            reloads.add_certificates(
                "the certificates for connections to the server",
                net.certificates(),
            );
        }
        if let Some(login) = upstream.login().filter(|_| self.upstream_password_file.is_some()) {
            let (login, env) = (login.clone(), env.clone());
            reloads.add("the contents of --upstream-password-file", move || {
                login.read_again(&env)
            });
        }
        Ok(upstream)
    }

    /// Returns the server's address and credentials. Connections use `tls` if it is given.
    ///
    /// # Errors
    /// When the password file can't be read, or the user needs a password and has none.
    pub fn upstream(&self, env: &Env, tls: Option<TlsNet>) -> Result<Upstream, String> {
        let user = self.upstream_user.clone();
        let login = match (&self.upstream_password_file, &self.upstream_password) {
            (Some(file), _) => Some(
                Login::from_file(env, user, file)
                    .map_err(|e| format!("--upstream-password-file {}: {e}", file.display()))?,
            ),
            (None, Some(Password(password))) => Some(Login::new(user, password.clone())),
            (None, None) if user != DEFAULT_USER => {
                return Err(format!(
                    "--upstream-user {user} needs a password: set --upstream-password-file"
                ));
            }
            (None, None) => None,
        };
        let net = tls.map(|tls| Arc::new(tls) as Arc<dyn Net>);
        Ok(Upstream::new(self.upstream.clone(), login, net))
    }

    /// Returns how long the lease lasts after a renewal.
    pub fn lease(&self) -> Duration {
        Duration::from_millis(self.lease_ms)
    }

    /// Returns the safety margin that the writer subtracts from its lease, because clocks run at different rates. It is a tenth of the
    /// lease.
    pub(crate) fn lease_margin(&self) -> Duration {
        scale_to_lease(LEASE_MARGIN, self.lease())
    }

    /// Returns the time between renewals. It is a quarter of the lease, so that two renewals in a row may be lost.
    pub(crate) fn lease_renew_every(&self) -> Duration {
        scale_to_lease(LEASE_RENEW_EVERY, self.lease())
    }

    /// Returns the number of threads that serve clients. Threads that could never get a client are not counted.
    pub fn threads(&self) -> usize {
        let cores = || std::thread::available_parallelism().map_or(1, usize::from);
        let wanted = self
            .threads
            .map_or_else(|| cores().min(DEFAULT_THREADS_MAX), |n| n as usize);
        wanted
            .min(self.clients_max.div_ceil(self.clients_per_thread as usize))
            .max(1)
    }

    /// Returns how far out of date the reply to a stale read may be.
    pub(crate) fn stale_reads_max(&self) -> Duration {
        Duration::from_millis(self.stale_reads_max_ms)
    }

    /// Returns how long a reply is held before its connection is closed.
    pub fn release_deadline(&self) -> Duration {
        Duration::from_millis(self.release_deadline_ms)
    }
}

/// Whether a host stands for all interfaces.
fn is_wildcard(host: &str) -> bool {
    host.is_empty() || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_unspecified())
}

fn identity(cert: &Path, key: &Path) -> Identity {
    Identity {
        cert: cert.to_owned(),
        key: key.to_owned(),
    }
}

/// Scales `default_value` by the ratio of `lease` to the default lease.
fn scale_to_lease(default_value: Duration, lease: Duration) -> Duration {
    lease.mul_f64(default_value.as_secs_f64() / LEASE.as_secs_f64())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn defaults_are_those_of_the_limits() {
        let c = Config::try_parse_from(["redoubt-proxy", "--endpoints", "a:1,b:2,c:3"]).unwrap();
        assert_eq!(c.endpoints, ["a:1", "b:2", "c:3"]);
        assert_eq!(
            (c.lease(), c.lease_margin(), c.lease_renew_every()),
            (LEASE, LEASE_MARGIN, LEASE_RENEW_EVERY)
        );
        assert_eq!(c.release_deadline(), RELEASE_DEADLINE);
        assert!(
            Config::try_parse_from(["redoubt-proxy"]).is_err(),
            "without a journal there is nothing to do"
        );
        let bad = ["redoubt-proxy", "--endpoints", "a:1", "--lease-ms", "3"];
        assert!(Config::try_parse_from(bad).is_err());
    }

    #[test]
    fn tls_clients_cross_the_network_in_plain_text_only_by_consent() {
        let tls = "--tls-listen=10.0.0.1:2 --tls-cert=c --tls-key=k";
        let peers = "--peer-listen=10.0.0.1:3 --cluster-ca=a --cluster-cert=c --cluster-key=k";
        for (flags, is_refused) in [
            (format!("--listen=10.0.0.1:1 {tls}"), true),
            (format!("--listen=0.0.0.0:1 {tls}"), true),
            (format!("--listen=10.0.0.1:1 {tls} --allow-plaintext"), false),
            (format!("--listen=10.0.0.1:1 {tls} {peers}"), false),
            (format!("--listen=127.0.0.1:1 {tls}"), false),
            (format!("--listen=none {tls}"), false),
            ("--listen=10.0.0.1:1".to_owned(), false),
        ] {
            let config = Config::parse_from(format!("redoubt-proxy --endpoints=a:1 {flags}").split(' '));
            assert_eq!(config.check_forwarding().is_err(), is_refused, "{flags}");
        }
    }

    #[test]
    fn names_and_addresses_have_no_control_characters() {
        for flag in [
            "--name=a\nb",
            "--name=\x1b[2J",
            "--sentinel-master=a\r",
            "--advertise=a\n:1",
        ] {
            assert!(
                Config::try_parse_from(["redoubt-proxy", "--endpoints=a:1", flag]).is_err(),
                "{flag:?}"
            );
        }
    }
}
