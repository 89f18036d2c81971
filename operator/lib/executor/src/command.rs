//! Defines the description of a command, and the ways in which a command fails.

use std::time::Duration;

/// How much a command matters. More weight starts sooner, gets more time and tries, and is logged at a higher level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, clap::ValueEnum)]
pub enum Weight {
    /// Observations.
    Low,
    /// Creating, changing and deleting.
    Normal,
    /// Restarts, and changes of members.
    High,
    /// Failovers.
    Critical,
}

impl Weight {
    /// All weights, the lowest first.
    pub const ALL: [Weight; 4] = [Weight::Low, Weight::Normal, Weight::High, Weight::Critical];

    /// The name in flags, metrics and alarms.
    pub fn name(self) -> &'static str {
        match self {
            Weight::Low => "low",
            Weight::Normal => "normal",
            Weight::High => "high",
            Weight::Critical => "critical",
        }
    }

    /// Returns the number of lower weights.
    pub(crate) fn rank(self) -> u32 {
        self as u32
    }
}

/// The description of a command. Equal descriptions count as repetitions of one command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Command {
    /// The host, cluster or container that the command is sent to. Commands with the same target share that target's connections. So if one
    /// thing can hang while another still works, give the two different target names.
    pub target: String,
    /// Verb and object, for logs and alarms: "restart orders".
    pub what: String,
    /// The command's priority.
    pub weight: Weight,
    pub(crate) extra_time: Duration,
    pub(crate) is_poll: bool,
}

impl Command {
    /// Creates a command that is tried again if it fails or hangs. The command MUST be safe to repeat.
    pub fn new(weight: Weight, target: impl Into<String>, what: impl Into<String>) -> Self {
        Command {
            target: target.into(),
            what: what.into(),
            weight,
            extra_time: Duration::ZERO,
            is_poll: false,
        }
    }

    /// Adds `extra_time` to each timeout and to the overall time limit. Use it for work that always takes long.
    #[must_use]
    pub fn lasting(self, extra_time: Duration) -> Self {
        Command { extra_time, ..self }
    }

    /// Limits the command to one try. Use it for polls, which the caller repeats anyway. If a poll times out, its next repetition gets a
    /// longer timeout.
    #[must_use]
    pub fn once(self) -> Self {
        Command {
            is_poll: true,
            ..self
        }
    }
}

/// Why a try or a command failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Failure {
    /// Another try may succeed. If a whole command returns this, the executor has given up, and the command may or may not have taken
    /// effect.
    #[error("{0}")]
    Transient(String),
    /// The target refused. The executor gives up at once.
    #[error("{0}")]
    Refused(String),
}

impl Failure {
    /// Returns [`Failure::Transient`] with the text of `why`.
    pub fn transient(why: impl ToString) -> Failure {
        Failure::Transient(why.to_string())
    }

    /// Returns [`Failure::Refused`] with the text of `why`.
    pub fn refused(why: impl ToString) -> Failure {
        Failure::Refused(why.to_string())
    }
}

/// Returns the message of the innermost error, for a [`Failure`]. The outer errors of an HTTP client say only that a request failed.
pub fn root_cause(error: &dyn std::error::Error) -> String {
    error.source().map_or_else(|| error.to_string(), root_cause)
}
