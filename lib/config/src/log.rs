//! Starts a service's log, and defines its levels.

use clap::ValueEnum;
use std::io::{self, IsTerminal};
use tracing_subscriber::layer::SubscriberExt;
use tracing_subscriber::util::SubscriberInitExt;
use tracing_subscriber::{EnvFilter, Registry, fmt, reload};

/// The flag and key that set the level.
pub(crate) const LOG_LEVEL: &str = "log-level";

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
    let directives = std::env::var(EnvFilter::DEFAULT_ENV).ok();
    directives.filter(|text| !text.is_empty() && EnvFilter::try_new(text).is_ok())
}

/// Starts logging to standard error. The returned handle can change the filter.
pub(crate) fn start(directives: &str) -> reload::Handle<EnvFilter, Registry> {
    let (filter, handle) = reload::Layer::new(EnvFilter::new(directives));
    let lines = fmt::layer()
        .with_writer(io::stderr)
        .with_ansi(io::stderr().is_terminal());
    tracing_subscriber::registry().with(filter).with(lines).init();
    handle
}
