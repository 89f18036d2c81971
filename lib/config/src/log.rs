//! Starts a service's log, and defines its levels.

mod queue;

use clap::ValueEnum;
use queue::Queue;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use tracing_subscriber::filter::Targets;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

/// The flag and key that set the level.
pub(crate) const LOG_LEVEL: &str = "log-level";

/// Set once a service has started its log.
static QUEUE: OnceLock<Arc<Queue>> = OnceLock::new();

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, ValueEnum)]
pub(crate) enum Level {
    Error,
    Warn,
    #[default]
    Info,
    Debug,
    Trace,
}

impl Level {
    pub(crate) fn flag() -> clap::Arg {
        clap::Arg::new(LOG_LEVEL)
            .long(LOG_LEVEL)
            .value_name("LEVEL")
            .value_parser(clap::value_parser!(Level))
            .default_value(Level::default().name())
            .ignore_case(true)
            .help_heading("Logging")
            .help("How much a service logs: error, warn, info, debug or trace. SIGHUP applies a change in the file. RUST_LOG overrides the file")
    }

    pub(crate) fn name(self) -> &'static str {
        match self {
            Level::Error => "error",
            Level::Warn => "warn",
            Level::Info => "info",
            Level::Debug => "debug",
            Level::Trace => "trace",
        }
    }

    /// Returns the level as a filter. Two kinds of message are logged at every level: the result of a SIGHUP, and a node's admin actions.
    /// The filter never enables `debug` or `trace` for libraries, because they log raw traffic at those levels.
    pub(crate) fn directives(self) -> String {
        match self {
            Level::Error | Level::Warn => format!(
                "{},openraft=error,redoubt_config=info,redoubt_journal::audit=info",
                self.name()
            ),
            _ => format!("info,openraft=error,redoubt={}", self.name()),
        }
    }
}

/// Returns the filter in `RUST_LOG`, if that is set and valid.
pub(crate) fn rust_log() -> Option<String> {
    let directives = std::env::var("RUST_LOG").ok();
    directives.filter(|text| !text.is_empty() && text.parse::<Targets>().is_ok())
}

/// Starts logging to standard error. The returned handle can change the filter.
pub(crate) fn start(directives: &str) -> reload::Handle<Targets, Registry> {
    let started = Queue::start(io::stderr()).map(|queue| QUEUE.get_or_init(|| queue));
    std::panic::set_hook(Box::new(report_panic));
    let (filter, handle) = reload::Layer::new(directives.parse().unwrap_or_default());
    let lines = fmt::layer()
        .with_writer(|| LineWriter)
        .with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry().with(filter).with(lines).init();
    if let Err(error) = started {
        tracing::warn!(%error, "can't start the log's thread, so a blocked log will stop this service: raise its limit of threads");
    }
    handle
}

/// Writes whole lines to standard error. In a service they pass the log's queue, so a blocked log does not stop the caller.
pub fn write_to_log(lines: &[u8]) {
    match QUEUE.get() {
        Some(queue) => queue.push(lines),
        // If standard error is closed, the failure can't be reported.
        None => drop(io::stderr().write_all(lines)),
    }
}

/// Waits up to a second for the log's last lines when it is dropped. A service's `main` holds one.
pub struct LogGuard;

impl Drop for LogGuard {
    fn drop(&mut self) {
        flush();
    }
}

fn flush() {
    if let Some(queue) = QUEUE.get() {
        queue.flush();
    }
}

/// Replaces the standard panic hook, which writes to standard error itself. It waits for its lines, because an abort may follow.
fn report_panic(panic: &PanicHookInfo<'_>) {
    let (thread, backtrace) = (std::thread::current(), Backtrace::capture());
    let mut text = format!("thread '{}' {panic}\n", thread.name().unwrap_or("<unnamed>"));
    if backtrace.status() == BacktraceStatus::Captured {
        text += &format!("stack backtrace:\n{backtrace}");
    }
    write_to_log(text.as_bytes());
    flush();
}

/// Receives each event of `tracing` in one call.
struct LineWriter;

impl Write for LineWriter {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        write_to_log(line);
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
