//! The program `redoubt-replay`: flags, log and signals around [`redoubt_replay::run`].

mod archiving;
mod folding;
mod into;
mod secure;

use archiving::Archiving;
use clap::Parser;
use folding::Folding;
use into::Into;
use redoubt_client::{parse_listed_address, refuse_url};
use redoubt_config::{Program, Source};
use redoubt_env::{Env, ServiceState};
use redoubt_metrics::Place;
use redoubt_replay::{Config, run};
use redoubt_security::ClusterTls;
use redoubt_types::{ClusterId, JournalName};
use secure::Secure;
use std::io::{self, IsTerminal};
use std::path::PathBuf;
use std::pin::pin;
use std::process::ExitCode;
use tokio::signal::unix::{SignalKind, signal};
use tracing_subscriber::EnvFilter;

/// Replays the journal into stock redis-servers, as their master, or (--into) as an ordinary client.
#[derive(Debug, Parser)]
#[command(name = "redoubt-replay", version)]
struct Flags {
    /// Address for replicas, which they name in `replicaof`. `none` allows only TLS.
    #[arg(long, default_value = "127.0.0.1:7301", value_parser = refuse_url)]
    listen: String,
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
    /// Address that serves GET /metrics in the Prometheus text format.
    #[arg(long, value_name = "HOST:PORT", value_parser = refuse_url, env = "REDOUBT_METRICS")]
    metrics: Option<String>,
    /// File with one line: the token that GET /metrics requires (Authorization: Bearer TOKEN).
    #[arg(long, value_name = "FILE", requires = "metrics")]
    metrics_token_file: Option<PathBuf>,
    #[command(flatten)]
    secure: Secure,
    #[command(flatten)]
    folding: Folding,
    #[command(flatten)]
    archiving: Archiving,
    #[command(flatten)]
    into: Into,
    #[command(flatten)]
    tls: ClusterTls,
}

fn main() -> ExitCode {
    let (flags, source) = match redoubt_config::arguments::<Flags>(Program::Replay) {
        Ok(given) => given,
        Err(exit) => return exit,
    };
    let filter = EnvFilter::try_from_default_env().unwrap_or_else(|_| EnvFilter::new("info"));
    tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal())
        .init();
    let runtime = match tokio::runtime::Builder::new_current_thread().enable_all().build() {
        Ok(runtime) => runtime,
        Err(e) => {
            tracing::error!("can't start: {e}");
            return ExitCode::FAILURE;
        }
    };
    match runtime.block_on(until_signal(flags, source)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(e) => {
            tracing::error!("{e}");
            ExitCode::FAILURE
        }
    }
}

/// Runs until SIGTERM or SIGINT; links end by being dropped, and their replicas go on where they were.
async fn until_signal(flags: Flags, source: Source) -> Result<(), Box<dyn std::error::Error>> {
    let mut term = signal(SignalKind::terminate())?;
    let mut interrupt = signal(SignalKind::interrupt())?;
    let mut hangup = signal(SignalKind::hangup())?;
    let env = Env::real();
    let mut work = pin!(work(flags, env.clone()));
    loop {
        tokio::select! {
            biased;
            _ = term.recv() => tracing::info!("stopping at SIGTERM"),
            _ = interrupt.recv() => tracing::info!("stopping at SIGINT"),
            Some(()) = hangup.recv() => {
                let said = source.at_hangup();
                let said = said.unwrap_or_else(|| "replay reads its files at its start only".to_owned());
                tracing::info!("SIGHUP is ignored: {said}");
                continue;
            }
            ended = &mut work => return ended,
        }
        env.tell_service_manager(ServiceState::Stopping);
        return Ok(());
    }
}

/// What the flags ask for.
async fn work(flags: Flags, env: Env) -> Result<(), Box<dyn std::error::Error>> {
    let env = flags.tls.towards_nodes(&env)?;
    let target = flags.into.target();
    let own_name = target
        .as_ref()
        .map_or("replay-1".to_owned(), |t| format!("into-{}", t.address()));
    let towards_replicas = flags.secure.towards_replicas();
    let mut config = Config {
        listen: flags.listen,
        tls: flags.secure.files(),
        endpoints: flags.endpoints,
        journal: flags.journal,
        cluster: flags.cluster,
        name: flags.name.unwrap_or(own_name),
        metrics: flags.metrics.map(|address| Place {
            address,
            token_file: flags.metrics_token_file,
        }),
        fold: flags.folding.config(&env, towards_replicas)?,
    };
    let env = flags.archiving.source(&mut config, env).await?;
    let _archiving = flags.archiving.start(&config, &env)?;
    match target {
        Some(target) => flags.into.run(target, config, env).await,
        None => Ok(run(config, env).await?),
    }
}
