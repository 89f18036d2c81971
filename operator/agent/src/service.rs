//! Starts and stops the agent. The workloads keep running when the agent stops.

use crate::addresses::Addresses;
use crate::directory::Directory;
use crate::flags::{Command, Flags, RunnerKind};
use crate::render::Host;
use crate::runner::{Runner, Systemd, launcher};
use crate::workloads::Workloads;
use crate::{metrics, port, watchdog};
use redoubt_config::{Program, Service, StopSignals};
use redoubt_env::{Env, ServiceState, raise_open_files};
use redoubt_executor::Executor;
use redoubt_metrics::MetricsPort;
use redoubt_security::limits::PortOptions;
use std::error::Error;
use std::process::ExitCode;
use std::sync::Arc;

/// Runs the program `redoubt-agent` with this process's arguments.
pub fn main() -> ExitCode {
    if let Some(exit) = launcher::run_if_launcher() {
        return exit;
    }
    let (flags, source) = match redoubt_config::arguments::<Flags>(Program::Agent) {
        Ok(arguments) => arguments,
        Err(exit) => return exit,
    };
    let (service, _log) = (Service::start(source), redoubt_config::LogGuard);
    if flags.command == Some(Command::ReleaseAddresses) {
        let release = async { Ok(Addresses::release(&Env::real(), &flags.dir).await?) };
        return exit_code(block_on(release));
    }
    let host = match flags.host() {
        Ok(host) => host,
        Err(why) => {
            tracing::error!("{why}");
            return ExitCode::from(2);
        }
    };
    // The workloads inherit the limit.
    if let Err(error) = raise_open_files() {
        tracing::warn!(%error, "can't raise the limit of open files, so servers may take fewer clients");
    }
    exit_code(block_on(run(flags, host, service)))
}

fn exit_code(outcome: Result<(), Box<dyn Error>>) -> ExitCode {
    match outcome {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

fn block_on(work: impl Future<Output = Result<(), Box<dyn Error>>>) -> Result<(), Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread()
        .enable_all()
        .build()?;
    let result = runtime.block_on(work);
    // Don't wait for pending disk operations. They may hang, and interrupting them is always safe.
    runtime.shutdown_background();
    result
}

async fn run(flags: Flags, host: Host, service: Service) -> Result<(), Box<dyn Error>> {
    let signals = StopSignals::listen()?;
    let env = Env::real();
    let (reloads, _reloading) = service.reload_at_hangup(&env)?;
    let ports = PortOptions {
        connection_rate_max: flags.connection_rate_max,
        reloads,
    };
    let executor = Executor::new(&env, &flags.executor)?;
    let systemd = match flags.runner {
        RunnerKind::Process => None,
        RunnerKind::Systemd => Some(Systemd::new(&executor, &host.name, flags.stop_timeout)?),
    };
    let directory = Directory::open(&env, &host.dir).await?;
    let listener = port::listen(&env, flags.listen, &flags.tls, &ports).await?;
    let runner = Runner {
        env: env.clone(),
        directory,
        systemd,
        stop_timeout: flags.stop_timeout,
        allows_plaintext: flags.allow_plaintext,
    };
    let workloads = Arc::new(Workloads::open(host, runner, flags.restart_after).await?);
    let node_env = flags.tls.reloadable_towards_nodes(&env, &ports.reloads)?;
    let addresses = Addresses::start(&node_env, &flags.name, &flags.dir, &flags.addresses)?;

    let is_open_to_all = flags.is_open_to_all();
    let _metrics = match &flags.metrics {
        None => None,
        Some(address) => {
            let place = MetricsPort {
                address: address.clone(),
                token_file: flags.metrics_token_file.clone(),
                ports: ports.clone(),
            };
            let (workloads, executor) = (Arc::clone(&workloads), executor.clone());
            let address_metrics = addresses.keeper.metrics();
            let page = move || {
                let mut page = metrics::page(&workloads, is_open_to_all);
                executor.add_metrics(&mut page);
                address_metrics.add_to(&mut page);
                std::future::ready(page)
            };
            let serving = redoubt_metrics::serve(&env, place, page).await;
            Some(serving.map_err(|error| format!("can't listen at {address}: {error}"))?)
        }
    };
    if is_open_to_all {
        tracing::warn!("the agent's port has no TLS: anyone who reaches it can run code on this host");
    }
    let count = workloads.watch_current().borrow().len();
    // An agent without workloads may only hold virtual IPs, and then needs no operator.
    if count > 0 && !flags.tls.is_set() && !flags.allow_plaintext {
        tracing::warn!("{}", port::NEEDS_TLS);
    }
    tracing::info!(name = flags.name, address = %flags.listen, workloads = count, "listening");
    let _watchdog = watchdog::start(&env)?;
    env.notify_service_manager(ServiceState::Ready);
    tokio::select! {
        biased;
        signal = signals.wait() => tracing::info!("the agent stops on {signal}; its workloads keep running"),
        () = addresses.follow(workloads.watch_current()) => {}
        served = port::serve(&env, listener, &flags, &workloads, addresses.keeper.metrics(), &ports) => served?,
    }
    env.notify_service_manager(ServiceState::Stopping);
    addresses.keeper.stop().await;
    Ok(())
}
