//! The program `redoubt-replay`. It parses the flags, sets up logging and signal handling, and calls [`redoubt_replay::start`].

mod flags;

use clap::Parser;
use flags::archive::ArchiveFlags;
use flags::client_mode::ClientModeFlags;
use flags::compact::CompactionFlags;
use flags::tls::TlsFlags;
use redoubt_client::{ClientConfig, RecoveryWatch, parse_listed_address, refuse_url};
use redoubt_config::{Program, Service, StopSignals};
use redoubt_env::{Env, ServiceState, raise_open_files};
use redoubt_metrics::MetricsPort;
use redoubt_replay::{Access, Config, ReplicaLogin, start};
use redoubt_security::limits::{CONNECTION_RATE_MAX, PortOptions};
use redoubt_security::{ClusterTls, PortRoles, Reloads};
use redoubt_types::{ClusterId, JournalName};
use std::path::PathBuf;
use std::process::ExitCode;

/// Replays the journal into stock redis-servers, as their master, or (--into) as an ordinary client.
#[derive(Debug, Parser)]
#[command(name = "redoubt-replay", version)]
struct Flags {
    /// Address for replicas, which they name in `replicaof`. `none` allows only TLS.
    #[arg(long, value_name = "HOST:PORT|none", default_value = "127.0.0.1:7301", value_parser = refuse_url)]
    listen: String,
    /// File with the password that replicas must send (`masterauth`), on the plain port and the TLS port.
    #[arg(long, value_name = "FILE")]
    listen_password_file: Option<PathBuf>,
    /// Feed replicas without a password, although the port is beyond loopback or the servers demand a login. Anyone who reaches the
    /// port can then read all data.
    #[arg(long)]
    allow_no_login: bool,
    /// The journal's nodes, host:port each, separated by commas.
    #[arg(
        long,
        env = "REDOUBT_ENDPOINTS",
        value_delimiter = ',',
        value_parser = parse_listed_address,
        required_unless_present_any = ["let_go", "from_archive"]
    )]
    endpoints: Vec<String>,
    /// The name that `redoubt status` shows, one for each replay of a journal. [default: replay-1, and in client mode
    /// into-HOST:PORT]
    #[arg(long)]
    name: Option<String>,
    /// The journal's name.
    #[arg(long, default_value = "default", value_parser = JournalName::parse)]
    journal: JournalName,
    /// The ID of the cluster that the nodes must belong to, 32 hexadecimal digits. Any cluster is accepted by default.
    #[arg(long)]
    cluster: Option<ClusterId>,
    /// Feed replicas from the journal's leader, and move with it. They then get each write up to 12 ms sooner than from another node, so
    /// a standby's reads wait less. The leader sends the stream once more for each replica.
    #[arg(long)]
    follow_leader: bool,
    /// Directory in which a replica's dataset is saved before a full sync, if it may hold acknowledged writes that the journal
    /// lacks. [default: --compact-dir if that is set, or else the working directory]
    #[arg(long, value_name = "DIRECTORY", env = "REDOUBT_ASIDE_DIR")]
    aside_dir: Option<PathBuf>,
    /// Address that serves GET /metrics in the Prometheus text format.
    #[arg(long, value_name = "HOST:PORT", value_parser = refuse_url, env = "REDOUBT_METRICS")]
    metrics: Option<String>,
    /// File with one line: the token that GET /metrics requires (Authorization: Bearer TOKEN).
    #[arg(long, value_name = "FILE")]
    metrics_token_file: Option<PathBuf>,
    /// Maximum new connections per second from one host, on each port.
    #[arg(long, value_name = "N", default_value_t = CONNECTION_RATE_MAX, value_parser = clap::value_parser!(u32).range(1..))]
    connection_rate_max: u32,
    #[command(flatten)]
    replica_tls: TlsFlags,
    #[command(flatten)]
    compaction: CompactionFlags,
    #[command(flatten)]
    archiving: ArchiveFlags,
    #[command(flatten)]
    into: ClientModeFlags,
    #[command(flatten)]
    tls: ClusterTls,
}

fn main() -> ExitCode {
    redoubt_config::record_commit!();
    let (flags, source) = match redoubt_config::arguments::<Flags>(Program::Replay) {
        Ok(parsed) => parsed,
        Err(exit) => return exit,
    };
    let (service, _log) = (Service::start(source), redoubt_config::LogGuard);
    // The replay needs two sockets for each replica, and more for peers that are not admitted yet.
    if let Err(error) = raise_open_files() {
        tracing::warn!(%error, "can't raise the limit of open files: the replay may accept fewer replicas");
    }
    match redoubt_config::block_on(run_until_signal(flags, service)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            tracing::error!("{e}");
            ExitCode::FAILURE
        }
    }
}

/// Runs until SIGTERM or SIGINT. The connections to the replicas are then closed. Each replica can later resume from its own offset.
async fn run_until_signal(flags: Flags, service: Service) -> Result<(), Box<dyn std::error::Error>> {
    let signals = StopSignals::listen()?;
    let env = Env::real().with_limited_cleanups();
    let (reloads, _reloading) = service.reload_at_hangup(&env)?;
    tokio::select! {
        biased;
        signal = signals.wait() => tracing::info!("stopping at {signal}"),
        ended = run_mode(flags, env.clone(), reloads) => return ended,
    }
    env.notify_service_manager(ServiceState::Stopping);
    Ok(())
}

/// Runs the mode that the flags select.
async fn run_mode(flags: Flags, env: Env, reloads: Reloads) -> Result<(), Box<dyn std::error::Error>> {
    let env = flags.tls.reloadable_towards_nodes(&env, &reloads)?;
    let ports = PortOptions {
        connection_rate_max: flags.connection_rate_max,
        reloads,
    };
    let target = flags.into.target();
    let default_name = target
        .as_ref()
        .map_or("replay-1".to_owned(), |t| format!("into-{}", t.address()));
    let client_files = flags.replica_tls.client_files();
    let scratch = flags.compaction.scratch();
    let aside_dir = flags.aside_dir.or(flags.compaction.compact_dir.clone());
    let mut config = Config {
        listen: flags.listen,
        access: Access {
            password_file: flags.listen_password_file,
            allows_no_login: flags.allow_no_login,
            roles: PortRoles::new(&env, &flags.tls, flags.replica_tls.tls_client_role)?,
        },
        tls: flags.replica_tls.server_files(),
        endpoints: flags.endpoints,
        journal: flags.journal,
        cluster: flags.cluster,
        name: flags.name.unwrap_or(default_name),
        metrics: flags.metrics.map(|address| MetricsPort {
            address,
            token_file: flags.metrics_token_file,
            ports: ports.clone(),
        }),
        ports,
        checker: Some(scratch.clone()),
        follow_leader: flags.follow_leader,
        aside_dir: Some(aside_dir.unwrap_or_else(|| PathBuf::from("."))),
        replica_login: ReplicaLogin {
            user: flags.compaction.replica_user.clone(),
            password_file: flags.compaction.replica_password_file.clone(),
            tls: client_files.clone(),
        },
        compaction: flags.compaction.config(&env, client_files)?,
    };
    if target.is_none() {
        redoubt_replay::refuse_open_port(&config)?;
    }
    let env = flags.archiving.source(&mut config, env).await?;
    let mut watch = None;
    // A target of client mode holds a position in one cluster, so it can't follow a recovery.
    if target.is_none() && !flags.archiving.is_source() {
        let nodes = ClientConfig {
            endpoints: config.endpoints.clone(),
            journal: config.journal.clone(),
            cluster: config.cluster,
        };
        let begun = RecoveryWatch::begin(&env, nodes, config.aside_dir.as_deref()).await;
        config.cluster = watch.insert(begun).cluster();
    }
    let _archiving = flags.archiving.start(&config, scratch, &env)?;
    if let Some(target) = target {
        return flags.into.run(target, config, env).await;
    }
    tokio::select! {
        biased;
        Some(recovery) = async { Some(watch.as_ref()?.wait_for_successor().await) } => {
            Err(format!("{recovery}: start the replay again, so that it chooses its cluster").into())
        }
        ended = start(config, env) => Ok(ended?),
    }
}
