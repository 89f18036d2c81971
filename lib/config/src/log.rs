//! Starts a service's log, and defines its levels.

mod pace;
mod queue;

use clap::ValueEnum;
use pace::Pace;
use queue::Queue;
use redoubt_env::blocking::lock;
use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::BTreeMap;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher, Hash};
use std::io::{self, IsTerminal, Write};
use std::panic::PanicHookInfo;
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Instant;
use tracing::Metadata;
use tracing_subscriber::filter::Targets;
use tracing_subscriber::fmt::MakeWriter;
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{Registry, fmt, reload};

/// The flag and key that set the level.
pub(crate) const LOG_LEVEL: &str = "log-level";

/// The targets that every level logs, and that no limit thins: the result of a SIGHUP, and a node's admin actions.
const ALWAYS_LOGGED: [&str; 2] = ["redoubt_config", "redoubt_journal::audit"];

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

    /// Returns the level as a filter. It never enables `debug` or `trace` for libraries, because they log raw traffic at those levels.
    pub(crate) fn directives(self) -> String {
        match self {
            Level::Error | Level::Warn => {
                let always = ALWAYS_LOGGED.map(|target| format!("{target}=info")).join(",");
                format!("{},openraft=error,{always}", self.name())
            }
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
        .with_writer(PacedLines::new(write_to_log))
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

/// Passes lines to `output`, at the [`Pace`] of the statement that logs them.
struct PacedLines {
    output: fn(&[u8]),
    began: Instant,
    /// The key is the hash of the statement.
    statements: Mutex<BTreeMap<u64, Pace>>,
}

impl PacedLines {
    #[expect(
        clippy::disallowed_methods,
        reason = "the log starts before any `Env`, and a simulation has its own log"
    )]
    fn new(output: fn(&[u8])) -> Self {
        PacedLines {
            output,
            began: Instant::now(),
            statements: Mutex::default(),
        }
    }

    /// Works like [`Pace::admit`].
    fn admit(&self, statement: u64, line: &[u8]) -> Option<u64> {
        // The first word is the time.
        let hash = hash_of(line.splitn(2, |byte| *byte == b' ').last());
        let mut statements = lock(&self.statements);
        statements
            .entry(statement)
            .or_default()
            .admit(hash, self.began.elapsed())
    }
}

fn hash_of(value: impl Hash) -> u64 {
    BuildHasherDefault::<DefaultHasher>::new().hash_one(value)
}

impl<'a> MakeWriter<'a> for PacedLines {
    type Writer = LineWriter<'a>;

    fn make_writer(&'a self) -> LineWriter<'a> {
        LineWriter {
            lines: self,
            statement: None,
        }
    }

    fn make_writer_for(&'a self, event: &Metadata<'_>) -> LineWriter<'a> {
        // A user who asks for `debug` or `trace` gets all those lines.
        let is_paced = *event.level() <= tracing::Level::INFO
            && !ALWAYS_LOGGED
                .iter()
                .any(|target| event.target().starts_with(target));
        LineWriter {
            lines: self,
            statement: is_paced.then(|| hash_of(event.callsite())),
        }
    }
}

/// Receives one event of `tracing` in one call.
struct LineWriter<'a> {
    lines: &'a PacedLines,
    /// `None` if the event has no limit.
    statement: Option<u64>,
}

impl Write for LineWriter<'_> {
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        match self.statement.map_or(Some(0), |it| self.lines.admit(it, line)) {
            None => {}
            Some(0) => (self.lines.output)(line),
            Some(count) => {
                let field = format!(" similar_lines_left_out={count}\n");
                (self.lines.output)(&[line.trim_ascii_end(), field.as_bytes()].concat());
            }
        }
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::pace::EQUAL_LINES;
    use super::*;

    #[test]
    fn a_lasting_fault_is_thinned_but_audit_and_debug_lines_are_not() {
        static LOG: Mutex<Vec<u8>> = Mutex::new(Vec::new());
        let lines = PacedLines::new(|line| lock(&LOG).extend(line));
        let began = lines.began;
        let log = tracing_subscriber::registry().with(fmt::layer().with_writer(lines));
        tracing::subscriber::with_default(log, || {
            for attempt in 0..=100 {
                let cause = if attempt < 100 {
                    "no descriptor"
                } else {
                    "no memory"
                };
                tracing::warn!(target: "redoubt_proxy", "{cause}");
                tracing::debug!(target: "redoubt_proxy", "a detail");
                tracing::info!(target: "redoubt_journal::audit", "admin action");
            }
        });
        let log = String::from_utf8(lock(&LOG).clone()).unwrap();
        let count = |text| log.matches(text).count() as u64;
        assert_eq!(
            [count("a detail"), count("admin action"), count("no memory")],
            [101, 101, 1]
        );
        let gained = began.elapsed().as_secs() / EQUAL_LINES.every.as_secs();
        assert!(
            count("no descriptor") <= u64::from(EQUAL_LINES.burst) + gained,
            "{log}"
        );
        let left_out = log
            .lines()
            .filter_map(|line| line.split_once("left_out=")?.1.parse::<u64>().ok());
        assert_eq!(count("no descriptor") + left_out.sum::<u64>(), 100);
    }
}
