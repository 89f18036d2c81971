//! Chooses the remedy for an error of the server, or of a connection to it. This module is pure.

use crate::session::upstream::Upstream;
use crate::session::upstream::cause::{Cause, HasCause};
use redoubt_types::Offset;
use redoubt_types::warning::{Topic, Warning, with_remedy};

/// Ends a remedy for a fault of the serving server alone.
pub(crate) const OR_FAIL_OVER: &str = "Or run `redoubt failover`.";
/// The remedy for a server whose data can't be trusted.
pub(crate) const START_EMPTY: &str =
    "Stop the server, move its RDB and AOF files away, and start it again. Its replay then feeds it.";
/// The remedy for a request that the journal does not answer.
pub(crate) const REACH_THE_NODES: &str =
    "Start a majority of the nodes, and let this host reach the proxy's `--endpoints`.";
pub(crate) const MORE_OPEN_FILES: &str =
    "Restart `redoubt-proxy` with a higher `ulimit -n`, or with a higher `LimitNOFILE` under systemd.";

/// Returns the remedy for a failure of `server`.
pub(crate) fn for_cause(cause: &Cause, server: &Upstream) -> String {
    let (address, user) = (server.address(), server.own_user());
    match cause {
        Cause::AofFails => format!(
            "Make the server's `dir` writable, and free space there. Or send `CONFIG SET appendonly no` to the server at {address}, \
             because the journal keeps the data."
        ),
        Cause::Misconf => String::from(
            "Send `CONFIG SET stop-writes-on-bgsave-error no` to a proxy, because the journal keeps the data. Then make the server's \
             `dir` writable, and free space there.",
        ),
        Cause::Oom => String::from(
            "Send `CONFIG SET maxmemory SIZE` with a larger size to a proxy. Or delete keys, or choose a `maxmemory-policy` that \
             evicts. A repl-backlog-size in the server's configuration counts towards the limit too.",
        ),
        Cause::NoReplicas => format!(
            "Send `CONFIG SET min-replicas-to-write 0` to the server at {address}, and change its configuration file too. The proxy \
             counts as its only replica."
        ),
        Cause::ReadOnly => format!(
            "Stop the Sentinel or script that sends REPLICAOF to the server at {address}. The proxy then takes over again."
        ),
        Cause::ClusterDown => format!(
            "Send `CONFIG SET cluster-require-full-coverage no` to the server at {address}, and stop the client that sends it CLUSTER \
             commands. Or run `redoubt failover`."
        ),
        Cause::Loading => {
            format!("Wait until the server at {address} has loaded its data. Or run `redoubt failover`.")
        }
        Cause::Busy => format!(
            "Send `SCRIPT KILL` or `FUNCTION KILL` to the server at {address}. The serving cell's proxy passes them on too. If the script \
             has written, send `SHUTDOWN NOSAVE` to that server, and start the server again. The journal keeps all acknowledged writes."
        ),
        Cause::TooManyClients => format!(
            "Close some clients of the server at {address}, and then send `CONFIG SET maxclients NUMBER` with a larger number to a \
             proxy. Or restart the server with a larger `maxclients`. Its `ulimit -n` must exceed that number."
        ),
        Cause::TooManyFiles => MORE_OPEN_FILES.to_owned(),
        Cause::Closed => format!(
            "The server at {address} closes the connection. Send it `CONFIG SET client-output-buffer-limit \"normal 0 0 0\" \
             maxmemory-clients 0`, or start it if it has ended."
        ),
        Cause::NoPermission(command) => format!(
            "Send `ACL SETUSER {user} +{command}` to the server at {address}. docs/run/operations.md lists all rights that the proxy \
             needs."
        ),
        Cause::NoAuth => String::from(
            "Restart `redoubt-proxy` with `--upstream-password-file FILE`, and with `--upstream-user NAME` unless it is `default`.",
        ),
        Cause::WrongPass => format!(
            "Write the user's password to the proxy's `--upstream-password-file`. Or send `ACL SETUSER {user} on >PASSWORD` to the \
             server at {address}."
        ),
        Cause::UnknownCommand => format!(
            "Remove that command's `rename-command` from the configuration of the server at {address}, and restart the server. An ACL \
             can deny the command to clients instead."
        ),
        Cause::NoAnswer => format!(
            "Start the server at {address}, or correct the proxy's `--upstream`. If the server hangs, kill it first. If its log says \
             that it has too many open files, also raise its `ulimit -n`. If it can't load its own RDB file, first move that file away."
        ),
    }
}

/// Returns the remedy for a serving cell whose server answers late, or not at all.
pub(crate) fn for_silence(server: &Upstream) -> String {
    format!(
        "If the server at {} runs a long command, wait, and find that command with `SLOWLOG GET`. Otherwise restart the server. \
         {OR_FAIL_OVER}",
        server.address()
    )
}

/// Returns the warning that `failed` because of `error`.
pub(crate) fn warning(topic: Topic, failed: &str, error: &impl HasCause, server: &Upstream) -> Warning {
    let remedy = for_cause(&error.root_cause(), server);
    Warning::new(topic, format!("{failed}: {error}"), remedy)
}

/// Returns why a standby is unfit whose server gets nothing from the replay at the address `replay`.
pub(crate) fn stall_reason(replay: &str, offset: Offset) -> String {
    with_remedy(
        &format!("the replay {replay} has stopped feeding the server at offset {offset}"),
        "Restart that `redoubt-replay`, and check that it can reach its `--endpoints`. If a client has paused the server, send it \
         `CLIENT UNPAUSE`.",
    )
}
