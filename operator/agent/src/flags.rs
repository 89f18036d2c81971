//! Defines the agent's flags, and checks them against each other.

use crate::addresses::AddressFlags;
use crate::render::{Host, Role};
use clap::{Parser, ValueEnum};
use redoubt_client::refuse_url;
use redoubt_executor::ExecutorFlags;
use redoubt_security::ClusterTls;
use redoubt_security::limits::CONNECTION_RATE_MAX;
use redoubt_types::Zone;
use redoubt_workload::{Settings, check_name};
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Runs the operator's workloads on this host, and holds their virtual IPs.
#[derive(Debug, Parser)]
#[command(name = "redoubt-agent", version)]
pub(crate) struct Flags {
    // `command` is a positional argument, not a clap subcommand. With a subcommand, the configuration file would supply only that
    // subcommand's flags, so required top-level flags such as `--name` and `--dir` would be missing.
    /// Do this and exit, instead of running the agent.
    #[arg(value_enum)]
    pub(crate) command: Option<Command>,
    /// The host's name in the operator's declaration.
    #[arg(long, value_parser = |name: &str| check_name(name).map(|()| name.to_owned()))]
    pub(crate) name: String,
    /// Address for the operator.
    #[arg(long, value_name = "IP:PORT", default_value = "127.0.0.1:7500")]
    pub(crate) listen: SocketAddr,
    /// The host's address, on which its workloads listen. The default is the address of --listen.
    #[arg(long, value_name = "IP")]
    pub(crate) advertise: Option<IpAddr>,
    /// The host's zone. The agent passes it to the proxies and journal nodes that it starts.
    #[arg(long, value_name = "NAME", value_parser = Zone::parse)]
    pub(crate) zone: Option<Zone>,
    /// Without TLS, obey the operator and listen beyond loopback. Anyone who reaches the port can then run code as the agent's user. The
    /// agent's journal nodes and proxies get this flag too.
    #[arg(long)]
    pub(crate) allow_plaintext: bool,
    /// Directory for the agent's state, and for the data and logs of all workloads.
    #[arg(long, value_name = "DIR")]
    pub(crate) dir: PathBuf,
    /// Directory with one file for each secret. The file's only line is the password.
    #[arg(long, value_name = "DIR", default_value = "/etc/redoubt/secrets")]
    pub(crate) secrets_dir: PathBuf,
    /// How processes are started: process or systemd.
    #[arg(long, value_enum, default_value = "process")]
    pub(crate) runner: RunnerKind,
    /// How long a process may take to end after SIGTERM, before it is killed.
    #[arg(long, value_name = "TIME", default_value = "15s", value_parser = redoubt_config::duration)]
    pub(crate) stop_timeout: Duration,
    /// How long the agent waits for the operator to revive an ended proxy, server or replay.
    #[arg(long, value_name = "TIME", default_value = "10s", value_parser = redoubt_config::duration)]
    pub(crate) restart_after: Duration,
    /// Directory with the servers of declared versions, such as redis-7.4.1/bin/redis-server.
    #[arg(long, value_name = "DIR", default_value = "/opt/redoubt/servers")]
    pub(crate) servers_dir: PathBuf,
    /// The Redis or Valkey server program, for instances without a declared version.
    #[arg(long, value_name = "PATH", default_value = "redis-server")]
    pub(crate) redis_server: PathBuf,
    /// The etcd program.
    #[arg(long, value_name = "PATH", default_value = "etcd")]
    pub(crate) etcd: PathBuf,
    /// Address that serves GET /metrics in the Prometheus text format.
    #[arg(long, value_name = "HOST:PORT", value_parser = refuse_url, env = "REDOUBT_METRICS")]
    pub(crate) metrics: Option<String>,
    /// File with one line: the token that GET /metrics requires (Authorization: Bearer TOKEN).
    #[arg(long, value_name = "FILE")]
    pub(crate) metrics_token_file: Option<PathBuf>,
    /// Maximum new connections per second from one host, on each port.
    #[arg(long, value_name = "N", default_value_t = CONNECTION_RATE_MAX, value_parser = clap::value_parser!(u32).range(1..))]
    pub(crate) connection_rate_max: u32,
    #[command(flatten)]
    pub(crate) addresses: AddressFlags,
    #[command(flatten)]
    pub(crate) executor: ExecutorFlags,
    #[command(flatten)]
    pub(crate) tls: ClusterTls,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum Command {
    /// Remove the virtual IPs of an agent that has ended, except those that it left for maintenance.
    ReleaseAddresses,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub(crate) enum RunnerKind {
    /// The agent starts each process itself.
    Process,
    /// Each process is a systemd unit.
    Systemd,
}

impl Flags {
    /// Whether other machines can use the port without a certificate.
    pub(crate) fn is_open_to_all(&self) -> bool {
        self.tls.leaves_open(&self.listen.to_string())
    }

    /// Checks the flags against each other, and describes the host.
    pub(crate) fn host(&self) -> Result<Host, String> {
        let listen = self.listen.to_string();
        self.tls
            .check_port(&listen, self.allow_plaintext, "run code on this host")?;
        self.addresses.virtual_ips()?;
        let ip = self.advertise.unwrap_or(self.listen.ip());
        if ip.is_unspecified() {
            return Err(format!(
                "other hosts can't connect to the wildcard address {ip}: give this host's own address in --advertise"
            ));
        }
        let mut tls = Settings::new();
        for (flag, file) in [
            ("cluster-ca", &self.tls.cluster_ca),
            ("cluster-cert", &self.tls.cluster_cert),
            ("cluster-key", &self.tls.cluster_key),
        ] {
            if let Some(file) = file {
                tls.insert(flag.to_owned(), absolute(file)?);
            }
        }
        let programs = [
            (Role::Replay, redoubt_program("redoubt-replay")?),
            (Role::Server, program(&self.redis_server)?),
            (Role::Proxy, redoubt_program("redoubt-proxy")?),
            (Role::Node, redoubt_program("redoubt-journal")?),
            (Role::Etcd, program(&self.etcd)?),
        ];
        Ok(Host {
            name: self.name.clone(),
            ip,
            zone: self.zone.clone(),
            dir: absolute(&self.dir)?,
            secrets_dir: absolute(&self.secrets_dir)?,
            servers_dir: absolute(&self.servers_dir)?,
            programs: programs.into(),
            tls,
            leaves_addresses: self.addresses.leave_addresses,
        })
    }
}

/// Returns the path of a Redoubt program that is installed beside the agent. Otherwise returns the bare name, for a look-up on the PATH.
fn redoubt_program(name: &str) -> Result<String, String> {
    match std::env::current_exe().map(|agent| agent.with_file_name(name)) {
        Ok(sibling_path) if sibling_path.is_file() => absolute(&sibling_path),
        _ => Ok(name.to_owned()),
    }
}

/// Makes a program's path absolute. A bare name stays as it is, and is looked up on the PATH at each start.
fn program(path: &Path) -> Result<String, String> {
    match path.to_str() {
        Some(name) if !name.contains('/') => Ok(name.to_owned()),
        _ => absolute(path),
    }
}

/// Makes `path` absolute, because the workloads' processes don't share the agent's working directory. Refuses control characters and
/// invalid UTF-8, because the path is written into configuration and unit files.
fn absolute(path: &Path) -> Result<String, String> {
    let whole = std::path::absolute(path)
        .map_err(|error| format!("can't make the path {path:?} absolute: {error}"))?;
    match PathBuf::from_iter(whole.components()).to_str() {
        Some(text) if !text.contains(char::is_control) => Ok(text.to_owned()),
        _ => Err(format!(
            "the path {whole:?} must be UTF-8 without control characters"
        )),
    }
}
