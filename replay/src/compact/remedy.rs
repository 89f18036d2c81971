//! Says how to mend each failure of a compaction. This module is pure.

use super::error::CompactionError;
use super::findings::{FAILED_COMMAND, MASTER_DIFFERS};
use super::live_replica::LiveError;
use crate::scratch::{MEND_KEY, NO_START, ScratchError};
use crate::server::ServerError;
use redoubt_resp_client::ServerError as CallError;

const PROGRAM: &str = "Set `redis-server` of redoubt-replay to the path of the program that the master runs, set `redis-module` to each \
                       of the master's modules, and restart the replay.";
const DIRECTORY: &str = "Set `compact-dir` of redoubt-replay to a directory that it can write and that has space for the dataset's RDB \
                         file, and restart the replay.";
const NO_SERVER: &str = "Set `compact = \"on\"` for the redoubt-replay of a cell, and restart it. If the servers require TLS, also set \
                         its `tls-client-ca` to their CA's file.";

impl CompactionError {
    /// Returns the remedy, or `None` for an interruption, such as an election, which the next attempt usually does not meet. `user` is the
    /// replay's `replica-user`.
    pub(super) fn remedy(&self, user: Option<&str>) -> Option<String> {
        let remedy = match self {
            CompactionError::Unloadable(_) => MEND_KEY,
            CompactionError::Scratch(ScratchError::BadBase(..)) => {
                return Some(format!("{MEND_KEY} {NO_START}"));
            }
            CompactionError::Scratch(error) => scratch_remedy(error)?,
            CompactionError::Unfit(_) | CompactionError::DifferentServers { .. } => PROGRAM,
            CompactionError::Live {
                source: LiveError::Newer(_),
                ..
            } => PROGRAM,
            CompactionError::Live {
                source: LiveError::Store(_),
                ..
            } => DIRECTORY,
            CompactionError::OneWay { .. } => {
                "Finish the upgrade of the servers (docs/run/upgrade-server.md), or set `redis-server` of redoubt-replay to the program that the \
                 master runs. If a disk gets short of space meanwhile, the replay compacts anyway."
            }
            CompactionError::NewerModule(_) => {
                "Give the module to every standby, and run `redoubt failover`. Or set `redis-module` of redoubt-replay to the master's modules, \
                 and restart the replay."
            }
            CompactionError::KnownFailure(_) => FAILED_COMMAND,
            CompactionError::NoRoomForCopy(_) | CompactionError::MemoryRanOut => {
                "Free that memory on the replay's host, or raise its memory limit. While a master serves, `redoubt compact --from-master` keeps \
                 its data without a copy."
            }
            CompactionError::Uncommitted => {
                "If the journal is full, give it more space, or run `redoubt compact --from-master`. Otherwise mend the problems that `redoubt \
                 status` lists."
            }
            CompactionError::Tls(_) | CompactionError::NeedsTls(_) => {
                "Set `tls-client-ca` of redoubt-replay to the file of the servers' CA, set its `tls-listen`, `tls-cert` and `tls-key`, \
                 and restart the replay."
            }
            CompactionError::Unreachable(_) => NO_SERVER,
            CompactionError::Memory { .. } | CompactionError::Killed { .. } => {
                "Free that memory on the replay's host or raise its memory limit. Or run a redoubt-replay on another host that reaches a \
                 live server (docs/run/bases.md)."
            }
            CompactionError::Untrusted(_) => {
                "Run `CONFIG SET masterauth PASSWORD` and `CLIENT KILL TYPE master` on that server, with the password in the replay's \
                 `replica-password-file`."
            }
            CompactionError::Live {
                source: LiveError::Refused(why),
                ..
            } => return login_remedy(why, user),
            CompactionError::Live {
                source: LiveError::Overrun(_),
                ..
            } => {
                "Wait: the proxy drops the writes that it has not acknowledged, unless its server was adopted. Or start a standby for the \
                 replay to compare with, or give the journal more space."
            }
            CompactionError::Differs {
                is_reloaded: true, ..
            } => "Wait: the replay gives that server a full sync.",
            CompactionError::DigestsDiffer { .. } => {
                "Set each differing key again through redoubt-proxy. If that server is a replica, you can instead stop it, delete its RDB file, and start it."
            }
            CompactionError::Differs { .. } => MASTER_DIFFERS,
            _ => return None,
        };
        Some(remedy.to_owned())
    }
}

fn scratch_remedy(error: &ScratchError) -> Option<&'static str> {
    match error {
        ScratchError::Directory { .. } | ScratchError::Full(_) => Some(DIRECTORY),
        ScratchError::Server(ServerError::Call(CallError::Refused { command, .. })) if command == "SAVE" => {
            Some(DIRECTORY)
        }
        ScratchError::Start { .. } | ScratchError::Ended { .. } | ScratchError::Unfit(_) => Some(PROGRAM),
        ScratchError::OutOfMemory => Some("Free memory on the replay's host, or raise its memory limit."),
        ScratchError::Failed(_) => Some(FAILED_COMMAND),
        ScratchError::Lacks(_) => Some(
            "If the master has renamed a command, run `redoubt settings lines --server-config FILE` with its configuration file. \
             Otherwise set `redis-server` of redoubt-replay to the path of the program that the master runs, set `redis-module` to each \
             of the master's modules, and restart the replay.",
        ),
        _ => None,
    }
}

/// Returns the remedy if a server's error reply `why` refuses the login, or a command of the replication handshake.
pub(super) fn login_remedy(why: &str, user: Option<&str>) -> Option<String> {
    let user = user.unwrap_or("default");
    Some(match why.split(' ').next()? {
        "NOAUTH" => "Set `replica-password-file` of redoubt-replay to a file with the servers' password, and restart the replay. For an \
                     ACL user, also set `replica-user`."
            .to_owned(),
        "WRONGPASS" => format!(
            "Write the password of the servers' user {user} into the `replica-password-file` of redoubt-replay. No restart is needed."
        ),
        "NOPERM" => format!("Run `ACL SETUSER {user} +ping +replconf +psync +info` through redoubt-proxy."),
        "DENIED" => "Run `CONFIG SET protected-mode no` on that server, or give it a password.".to_owned(),
        _ if why.contains("without any password configured") => {
            "Remove `replica-password-file` from the settings of redoubt-replay, and restart the replay.".to_owned()
        }
        _ if why.contains("unknown command") => {
            "Remove the `rename-command` line for the unknown command from the server's configuration, and restart the server.".to_owned()
        }
        _ => return None,
    })
}
