//! Adds the settings that [`Config`] can't gain, because callers build that type with a literal.

use super::{Config, Password};
use clap::Parser;
use redoubt_config::{Program, Source, bytes};
use redoubt_types::Zone;
use std::net::SocketAddr;
use std::process::ExitCode;

/// With this default, one client can keep a command of 8 MiB.
const KEPT_BYTES_MAX: u64 = 64 * 1024 * 1024;

/// A RESP endpoint in front of one redis-server: every reply waits until the journal has committed what it depends on.
#[derive(Clone, Debug, Parser)]
#[command(name = "redoubt-proxy", version)]
#[non_exhaustive]
pub struct Arguments {
    /// The other settings.
    #[command(flatten)]
    pub config: Config,

    /// The cell's zone. While the cell serves, the journal's leader moves to a node in this zone.
    #[arg(long, value_name = "NAME", value_parser = Zone::parse, help_heading = None)]
    pub zone: Option<Zone>,

    /// Serve a shard (docs/setup/shards.md), and listen at this loopback address for the cluster bus of the cell's server.
    #[arg(long, value_name = "IP:PORT", value_parser = parse_bus, help_heading = None)]
    pub shard_bus: Option<SocketAddr>,

    /// How the standby of a shard treats its clients.
    #[arg(long, value_enum, default_value = "replica", help_heading = None)]
    pub shard_standby: ShardStandby,

    /// Whether this cell may become the master.
    #[arg(long, value_enum, default_value = "auto", help_heading = None)]
    pub takeover: TakeoverPolicy,

    /// Never begin an unused journal from an empty server. The cell waits until `redoubt adopt` has filled the journal, and a proxy has
    /// served the adopted server.
    #[arg(long, help_heading = None)]
    pub wait_for_adoption: bool,

    /// Clients reach the master at a virtual IP (docs/automate/virtual-ip.md). After a handover, this cell forwards no client until that
    /// address has moved.
    #[arg(long, help_heading = None)]
    pub has_virtual_ip: bool,

    /// Forward this subcommand of a newer server, such as `acl|setrole`, although a failover may undo its change. Separate several by commas.
    #[arg(long, value_name = "COMMAND|SUBCOMMAND", value_delimiter = ',', value_parser = parse_subcommand, help_heading = None)]
    pub allow_subcommand: Vec<String>,

    /// Which clients keep their connections when the master changes (docs/setup/clients.md).
    #[arg(long, value_enum, default_value = "auto", help_heading = None)]
    pub keep_clients: KeepClients,

    /// Memory for the unanswered commands of kept clients, beyond 16 KiB each. One client gets an eighth. A client with more is closed if
    /// its master changes at that moment.
    #[arg(long, default_value_t = KEPT_BYTES_MAX, value_parser = bytes(clap::value_parser!(u64)), help_heading = None)]
    pub kept_bytes_max: u64,

    /// The memory limit of the server's container or service. The server's backlog then stays within 1/16 of that size.
    #[arg(long, value_name = "SIZE", value_parser = bytes(clap::value_parser!(u64).range(1..)), help_heading = None)]
    pub server_memory: Option<u64>,

    /// Run without a server, beside an application, and forward its clients to the serving cell (docs/setup/front.md).
    #[arg(long, help_heading = None)]
    pub front: bool,

    /// For a front: the port of the cells' --peer-listen. The front then forwards its clients over TLS.
    #[arg(long, value_name = "PORT", requires = "cluster_ca", value_parser = clap::value_parser!(u16).range(1..), help_heading = None)]
    pub peer_port: Option<u16>,
}

/// Which clients keep their connections when the master changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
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
#[non_exhaustive]
pub enum ShardStandby {
    /// Answer as a stock replica does: redirect writes, and serve current reads after READONLY.
    Replica,
    /// Pass every command on to the master, for clients that don't follow MOVED.
    Forward,
}

/// Whether a cell may become the master.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
#[non_exhaustive]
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

impl Arguments {
    /// Creates arguments in which all other settings have their defaults.
    pub fn new(config: Config) -> Self {
        Arguments {
            config,
            zone: None,
            shard_bus: None,
            shard_standby: ShardStandby::Replica,
            takeover: TakeoverPolicy::Auto,
            wait_for_adoption: false,
            has_virtual_ip: false,
            allow_subcommand: Vec::new(),
            keep_clients: KeepClients::Auto,
            kept_bytes_max: KEPT_BYTES_MAX,
            server_memory: None,
            front: false,
            peer_port: None,
        }
    }

    /// Reads the arguments, the environment and the configuration file.
    ///
    /// # Errors
    /// When the process should exit without running. The error is the exit code.
    pub fn from_process() -> Result<(Self, Source), ExitCode> {
        let (mut arguments, source): (Self, _) = redoubt_config::arguments(Program::Proxy)?;
        let password = std::env::var("REDOUBT_UPSTREAM_PASSWORD");
        arguments.config.upstream_password = password.ok().filter(|p| !p.is_empty()).map(Password);
        Ok((arguments, source))
    }
}
