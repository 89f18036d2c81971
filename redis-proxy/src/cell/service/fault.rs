//! Defines the reasons why a probe fails, with their effect on clients and their remedies. This module is pure.

use crate::session::pause::PauseKind;
use crate::session::upstream::Upstream;
use crate::session::upstream::cause::{Cause, Diagnosis};
use crate::session::upstream::remedy::{self, OR_FAIL_OVER, REACH_THE_NODES};
use redoubt_types::warning::{Topic, Warning};
use std::time::Duration;

/// How long a fault may last before it is reported. Elections, forks and most long commands end sooner.
pub(super) const PATIENCE: Duration = Duration::from_secs(3);
/// The same for a refusal that does not end by itself.
const REFUSAL_PATIENCE: Duration = Duration::from_millis(900);

/// An error with which a server refuses a command because of its own state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    Misconf,
    Oom,
    NoReplicas,
    ReadOnly,
    ClusterDown,
    Loading,
}

impl Refusal {
    pub(crate) const ALL: [Refusal; 6] = [
        Refusal::Misconf,
        Refusal::Oom,
        Refusal::NoReplicas,
        Refusal::ReadOnly,
        Refusal::ClusterDown,
        Refusal::Loading,
    ];

    /// Returns the error's first word.
    pub(crate) fn code(self) -> &'static str {
        match self {
            Refusal::Misconf => "MISCONF",
            Refusal::Oom => "OOM",
            Refusal::NoReplicas => "NOREPLICAS",
            Refusal::ReadOnly => "READONLY",
            Refusal::ClusterDown => "CLUSTERDOWN",
            Refusal::Loading => "LOADING",
        }
    }

    pub(super) fn of(error: &str) -> Option<Refusal> {
        let code = error.split(' ').next()?;
        Refusal::ALL.into_iter().find(|refusal| refusal.code() == code)
    }
}

/// Why a probe has failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// A client has sent `CLIENT PAUSE` through the proxy.
    Paused(PauseKind),
    /// A script keeps the server busy.
    Busy,
    /// The server does not answer, for this reason.
    Silent(String),
    /// The server answers on an open connection, but a new connection fails with this error.
    NoNewConnection(Diagnosis),
    /// The server refuses the write with this error.
    Refused(Refusal, String),
    /// The server refuses the write with this `OOM` error, and every fit standby has a higher `maxmemory`.
    LessMemory(String),
    /// The server refuses the write with this `NOREPLICAS` error, and runs long commands. They delay the proxy's acknowledgements.
    LateAcks(String),
    /// The server answers other commands, but not the write.
    WritesHeld,
    /// The barrier task gets no answer, so no reply is released.
    NoBarrier,
    /// The journal does not commit the server's writes.
    NoCommit,
    /// The lease is not renewed.
    NoLease,
    /// Another loop of the proxy keeps failing, and clients wait for it.
    Loop(Warning),
}

impl Fault {
    /// Whether both faults have the same cause, although their texts may differ.
    pub(super) fn is_like(&self, other: &Fault) -> bool {
        match (self, other) {
            (Fault::Refused(own, _), Fault::Refused(other, _)) => own == other,
            _ => std::mem::discriminant(self) == std::mem::discriminant(other),
        }
    }

    /// Whether the fault is a refusal that does not end by itself.
    pub(super) fn needs_an_administrator(&self) -> bool {
        matches!(self, Fault::Refused(Refusal::Misconf | Refusal::Oom, _))
    }

    /// Whether the server has got a password, and the proxy has none.
    pub(super) fn is_missing_login(&self) -> bool {
        matches!(self, Fault::NoNewConnection(error) if error.cause == Cause::NoAuth)
    }

    /// How long the fault may last before the cell acts.
    pub(super) fn patience(&self) -> Duration {
        match self {
            // The loop has been failing for long enough already.
            Fault::Loop(_) => Duration::ZERO,
            _ if self.needs_an_administrator() => REFUSAL_PATIENCE,
            _ => PATIENCE,
        }
    }

    /// Whether a fit standby would do better. It would not if the fault lies in the data, the clients or the journal, because all cells
    /// share those. A long command would only move to the next server, and the session's watchers handle a server that has stopped.
    pub(super) fn is_local(&self) -> bool {
        match self {
            Fault::Refused(refusal, _) => *refusal != Refusal::Oom,
            // A standby would serve without the new password.
            _ if self.is_missing_login() => false,
            Fault::NoNewConnection(error) => {
                !matches!(error.cause, Cause::TooManyClients | Cause::TooManyFiles)
            }
            Fault::LessMemory(_) | Fault::WritesHeld | Fault::NoBarrier => true,
            Fault::Paused(_)
            | Fault::Busy
            | Fault::Silent(_)
            | Fault::LateAcks(_)
            | Fault::NoCommit
            | Fault::NoLease
            | Fault::Loop(_) => false,
        }
    }

    /// Describes the fault of `server`.
    pub(super) fn warning(&self, server: &Upstream) -> Warning {
        let address = server.address();
        match self {
            Fault::Paused(PauseKind::Write) => Warning::new(
                Topic::WritesFail,
                "a client has paused writes with CLIENT PAUSE",
                "Send `CLIENT UNPAUSE` to a proxy.",
            ),
            Fault::Paused(PauseKind::All) => Warning::new(
                Topic::Outage,
                "a client has paused all commands",
                "Wait until the pause ends. Or run `redoubt failover`, which ends it.",
            ),
            Fault::Busy => Warning::new(
                Topic::Outage,
                super::BUSY,
                remedy::for_cause(&Cause::Busy, server),
            ),
            Fault::Silent(why) => Warning::new(
                Topic::Outage,
                format!("the server does not answer: {why}"),
                remedy::for_silence(server),
            ),
            Fault::NoNewConnection(error) => remedy::warning(
                Topic::Refusals,
                "the server takes no new connection",
                error,
                server,
            ),
            Fault::Refused(refusal, error) => {
                // With these errors the server still answers reads and PING.
                let topic = match refusal {
                    Refusal::Oom | Refusal::NoReplicas => Topic::WritesFail,
                    _ => Topic::Outage,
                };
                let error = Diagnosis::of_reply(error, error);
                remedy::warning(topic, "the server refuses a write", &error, server)
            }
            Fault::LessMemory(error) => Fault::Refused(Refusal::Oom, error.clone()).warning(server),
            Fault::LateAcks(error) => Fault::Refused(Refusal::NoReplicas, error.clone()).warning(server),
            Fault::WritesHeld => Warning::new(
                Topic::WritesFail,
                "the server delays all writes, because it is shutting down, or a direct client has sent CLIENT PAUSE",
                format!(
                    "Send `CLIENT UNPAUSE` or `SHUTDOWN ABORT` to the server at {address}. {OR_FAIL_OVER}"
                ),
            ),
            Fault::NoBarrier => Warning::new(
                Topic::Outage,
                "the server does not answer the proxy's INFO replication, so clients get no replies",
                format!(
                    "Let the proxy's user run INFO, COMMAND and CLIENT INFO, and send \
                     `CONFIG SET client-output-buffer-limit \"normal 0 0 0\"` to the server at {address}. {OR_FAIL_OVER}"
                ),
            ),
            Fault::NoCommit => Warning::new(
                Topic::WritesFail,
                format!("the journal has not committed the server's writes within {PATIENCE:?}"),
                "Fix the node problems that `redoubt status` shows. If it shows none, write less, or raise the write rate limit with \
                 `redoubt journal quota`.",
            ),
            Fault::NoLease => Warning::new(
                Topic::Outage,
                "the proxy can't renew the writer's lease with the journal nodes",
                REACH_THE_NODES,
            ),
            Fault::Loop(warning) => warning.clone(),
        }
    }
}
