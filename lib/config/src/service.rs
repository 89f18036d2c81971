//! Starts a service's logging and runtime, reloads the service's settings and credential files on SIGHUP, and receives its stop signals.
//!
//! Each file is reloaded separately. If a file is invalid, its old content stays in effect, and the other files are still reloaded.

use crate::log::{self, LOG_LEVEL};
use crate::{Program, Source};
use redoubt_env::{Env, Task};
use redoubt_security::Reloads;
use std::error::Error;
use std::io;
use std::path::Path;
use std::sync::mpsc;
use tokio::signal::unix::{Signal, SignalKind, signal};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::{Registry, reload};

/// A running service's settings and log.
pub struct Service {
    source: Source,
    filter: reload::Handle<Targets, Registry>,
}

impl Service {
    /// Starts the log. Call it once per process, and hold a [`LogGuard`](crate::LogGuard) until the process ends.
    pub fn start(source: Source) -> Service {
        let directives = source.fixed_filter.clone();
        let filter = log::start(&directives.unwrap_or_else(|| source.level(&source.file).directives()));
        tracing::info!(
            "{} {} starts",
            source.program.binary(),
            redoubt_types::version::full()
        );
        Service { source, filter }
    }

    /// Handles SIGHUP until the task is dropped. The service registers its credentials in the returned list.
    ///
    /// # Errors
    /// When the operating system refuses the signal handler or a thread.
    pub fn reload_at_hangup(self, env: &Env) -> io::Result<(Reloads, Task<()>)> {
        let mut hangups = signal(SignalKind::hangup())?;
        let (request, requests) = mpsc::sync_channel(1);
        let reloads = Reloads::default();
        let registered = reloads.clone();
        // Reload on a separate thread, so that a hanging disk can't stop the service's only runtime thread.
        env.spawn_thread("reload", move || {
            for () in requests {
                self.reload(&registered);
            }
        })?;
        let task = env.spawn(async move {
            while hangups.recv().await.is_some() {
                // If a reload is still queued, it also handles this signal.
                let _ = request.try_send(());
            }
        });
        Ok((reloads, task))
    }

    fn reload(&self, reloads: &Reloads) {
        for (name, result) in reloads.run() {
            match result {
                Ok(()) => tracing::info!("SIGHUP: {name} were read again"),
                Err(error) => {
                    tracing::error!(%error, "SIGHUP: {name} can't be read again, so the previous values stay in use")
                }
            }
        }
        match (&self.source.path, self.source.program) {
            (Some(path), _) => self.reload_file(path),
            (None, _) if !reloads.is_empty() => {}
            (None, Program::Node) => {
                tracing::info!("SIGHUP is ignored: this node has no configuration file or certificates")
            }
            (None, _) => tracing::info!("SIGHUP is ignored: this program has no configuration file"),
        }
    }

    fn reload_file(&self, path: &Path) {
        let file = match crate::read_file(path, &self.source.command, self.source.program) {
            Ok(file) => file,
            Err(problems) => {
                tracing::error!(
                    "SIGHUP: the configuration file can't be used, so the settings stay as they are: {}",
                    problems.join("; ")
                );
                return;
            }
        };
        let changed = self.source.changed_keys(&file).into_iter();
        let (reloadable_keys, restart_keys): (Vec<_>, Vec<_>) = changed.partition(|key| key == LOG_LEVEL);
        if self.source.fixed_filter.is_none() {
            let level = self.source.level(&file);
            match self
                .filter
                .reload(level.directives().parse::<Targets>().unwrap_or_default())
            {
                Ok(()) => tracing::info!("SIGHUP: log-level is {}", level.name()),
                Err(error) => tracing::error!(%error, "SIGHUP: log-level can't be changed"),
            }
        } else if !reloadable_keys.is_empty() {
            tracing::warn!(
                "SIGHUP: a flag or environment variable overrides log-level, so it stays as it is"
            );
        }
        let path = path.display();
        if restart_keys.is_empty() {
            tracing::info!("SIGHUP: {path} was read again; no setting needs a restart");
        } else {
            let keys = restart_keys.join(", ");
            tracing::warn!("SIGHUP: {path} was read again; these settings need a restart: {keys}");
        }
    }
}

/// Runs a program's `work` on a new async runtime of this thread.
///
/// # Errors
/// When the runtime can't start, or `work` fails.
pub fn block_on<T>(work: impl Future<Output = Result<T, Box<dyn Error>>>) -> Result<T, Box<dyn Error>> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime = runtime.map_err(|error| format!("can't start the async runtime: {error}"))?;
    runtime.block_on(work)
}

/// The signals that stop a service: SIGTERM and SIGINT.
pub struct StopSignals {
    terminate: Signal,
    interrupt: Signal,
}

impl StopSignals {
    /// Installs the handlers. From then on, these signals no longer terminate the process.
    ///
    /// # Errors
    /// When the operating system refuses a signal handler.
    pub fn listen() -> io::Result<StopSignals> {
        Ok(StopSignals {
            terminate: signal(SignalKind::terminate())?,
            interrupt: signal(SignalKind::interrupt())?,
        })
    }

    /// Waits for a signal, and returns its name.
    pub async fn wait(mut self) -> &'static str {
        tokio::select! {
            biased;
            _ = self.terminate.recv() => "SIGTERM",
            _ = self.interrupt.recv() => "SIGINT",
        }
    }
}
