//! The program `redoubt-proxy`. It reads the arguments, sets up logs and signals, and calls [`redoubt_proxy::run`].

use redoubt_client::{ClientConfig, RecoveryWatch};
use redoubt_config::{Service, StopSignals};
use redoubt_env::{Env, raise_open_files};
use redoubt_proxy::config::Config;
use std::process::ExitCode;
use tokio::sync::oneshot;

fn main() -> ExitCode {
    redoubt_config::record_commit!();
    let (mut config, source) = match Config::from_process() {
        Ok(parsed) => parsed,
        Err(exit) => return exit,
    };
    let (service, _log) = (Service::start(source), redoubt_config::LogGuard);
    match raise_open_files() {
        Ok(files) => fit_to_open_files(&mut config, files),
        Err(error) => {
            tracing::warn!(%error, "can't raise the limit of open files: the proxy may accept fewer clients")
        }
    }
    // `run` starts the other threads, each with a runtime of its own.
    match redoubt_config::block_on(run(config, service)) {
        Ok(()) => ExitCode::SUCCESS,
        Err(error) => {
            tracing::error!("{error}");
            ExitCode::FAILURE
        }
    }
}

async fn run(mut config: Config, service: Service) -> Result<(), Box<dyn std::error::Error>> {
    let env = Env::real().with_limited_cleanups();
    let (reloads, _reloading) = service.reload_at_hangup(&env)?;
    let tls = &config.cluster_tls;
    let env = tls.reloadable_towards_nodes(&env, &reloads);
    let env =
        env.map_err(|error| format!("can't set up TLS for connections to the journal nodes: {error}"))?;
    let mut stop_signal = Box::pin(wait_for_stop_signal());
    let nodes = ClientConfig {
        endpoints: config.endpoints.clone(),
        journal: config.journal.clone(),
        cluster: config.cluster,
    };
    let watch = tokio::select! {
        biased;
        () = &mut stop_signal => return Ok(()),
        begun = RecoveryWatch::begin(&env, nodes, Some(&config.aside_dir)) => begun,
    };
    config.cluster = watch.cluster();
    let (fail, mut failure) = oneshot::channel();
    let stop = async move {
        tokio::select! {
            biased;
            () = stop_signal => {}
            recovery = watch.wait_for_successor() => {
                tracing::warn!("{recovery}: the proxy shuts down");
                let _ = fail.send("the proxy has stopped: start it again, so that it chooses its cluster");
            }
        }
    };
    let proxy = redoubt_proxy::run(config, env.clone(), Box::pin(stop), reloads);
    // Every commit wakes this future. Waking a task is free, but waking the future of `block_on` costs a system call.
    // The panic hook has reported a panic already. Pass it on for its exit code.
    let ended = env.spawn(proxy).await;
    ended.unwrap_or_else(|| std::panic::resume_unwind(Box::new(())))?;
    failure.try_recv().map_or(Ok(()), |why| Err(why.into()))
}

/// Lowers the client limits to fit the limit of open files.
fn fit_to_open_files(config: &mut Config, files: Option<u64>) {
    config.own_max = config.own_that_fit(files);
    let clients_max = config.clients_that_fit(files);
    if clients_max < config.clients_max {
        let asked = config.clients_max;
        tracing::warn!(
            ?files,
            asked,
            clients_max,
            "there are too few open files for --clients-max, so the proxy accepts fewer clients: raise `ulimit -Hn`, or \
             systemd's LimitNOFILE"
        );
        config.clients_max = clients_max;
    }
}

/// Waits for SIGTERM or SIGINT.
async fn wait_for_stop_signal() {
    let Ok(signals) = StopSignals::listen() else {
        tracing::warn!("can't handle SIGTERM and SIGINT: they will end the proxy without a clean shutdown");
        return std::future::pending().await;
    };
    signals.wait().await;
    tracing::info!("received a stop signal: the proxy shuts down");
}
