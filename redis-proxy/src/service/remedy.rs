//! Chooses the remedy for an error of the server, or of a connection to it. This module is pure.

use crate::upstream::Upstream;
use redoubt_types::Offset;
use redoubt_types::warning::{Topic, Warning, with_remedy};
use std::fmt::Display;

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

/// Each text that an error may contain, with its remedy. The first match counts. [`for_error`] fills in `SERVER`, `USER` and `COMMAND`.
const REMEDIES: [(&str, &str); 15] = [
    (
        "AOF file",
        "Make the server's `dir` writable, and free space there. Or send `CONFIG SET appendonly no` to the server at SERVER, because \
         the journal keeps the data.",
    ),
    (
        "MISCONF",
        "Send `CONFIG SET stop-writes-on-bgsave-error no` to a proxy, because the journal keeps the data. Then make the server's `dir` \
         writable, and free space there.",
    ),
    (
        "OOM ",
        "Send `CONFIG SET maxmemory SIZE` with a larger size to a proxy. Or delete keys, or choose a `maxmemory-policy` that evicts.",
    ),
    (
        "NOREPLICAS",
        "Send `CONFIG SET min-replicas-to-write 0` to the server at SERVER, and change its configuration file too. The proxy counts as \
         its only replica.",
    ),
    (
        "READONLY",
        "Stop the Sentinel or script that sends REPLICAOF to the server at SERVER. The proxy then takes over again.",
    ),
    (
        "CLUSTERDOWN",
        "Send `CONFIG SET cluster-require-full-coverage no` to the server at SERVER, and stop the client that sends it CLUSTER commands. \
         Or run `redoubt failover`.",
    ),
    (
        "LOADING",
        "Wait until the server at SERVER has loaded its data. Or run `redoubt failover`.",
    ),
    (
        "BUSY ",
        "Send `SCRIPT KILL` or `FUNCTION KILL` to the server at SERVER. If the script has written, send `SHUTDOWN NOSAVE` there, and start \
         the server again. The journal keeps all acknowledged writes.",
    ),
    (
        "max number of clients",
        "Close some clients of the server at SERVER, and then send `CONFIG SET maxclients NUMBER` with a larger number to a proxy. Or \
         restart the server with a larger `maxclients`. Its `ulimit -n` must exceed that number.",
    ),
    ("Too many open files", MORE_OPEN_FILES),
    (
        "unexpected end of file",
        "The server at SERVER closes the connection. Send it `CONFIG SET client-output-buffer-limit \"normal 0 0 0\" maxmemory-clients 0`, \
         or start it if it has ended.",
    ),
    (
        "NOPERM",
        "Send `ACL SETUSER USER +COMMAND` to the server at SERVER. docs/run/operations.md lists all rights that the proxy needs.",
    ),
    (
        "NOAUTH",
        "Restart `redoubt-proxy` with `--upstream-password-file FILE`, and with `--upstream-user NAME` unless it is `default`.",
    ),
    (
        "WRONGPASS",
        "Write the user's password to the proxy's `--upstream-password-file`. Or send `ACL SETUSER USER on >PASSWORD` to the server at \
         SERVER.",
    ),
    (
        "unknown command",
        "Remove that command's `rename-command` from the configuration of the server at SERVER, and restart the server. An ACL can \
         keep the command from clients instead.",
    ),
];
const NO_ANSWER: &str = "Start the server at SERVER, or correct the proxy's `--upstream`. If the server runs, kill it first. If its log \
                         says that it has too many open files, also raise its `ulimit -n`.";

/// Returns the remedy for `error`, which `server` has caused.
pub(crate) fn for_error(error: &str, server: &Upstream) -> String {
    let known = REMEDIES.iter().find(|(text, _)| error.contains(text));
    let command = error
        .split_once("' command")
        .and_then(|(before, _)| before.rsplit('\'').next());
    known
        .map_or(NO_ANSWER, |(_, remedy)| remedy)
        .replace("SERVER", server.address())
        .replace("SETUSER USER", &format!("SETUSER {}", server.own_user()))
        .replace("+COMMAND", &format!("+{}", command.unwrap_or("COMMAND")))
}

/// Returns the warning that `failed` because of `error`.
pub(crate) fn warning(topic: Topic, failed: &str, error: impl Display, server: &Upstream) -> Warning {
    let error = error.to_string();
    Warning::new(topic, format!("{failed}: {error}"), for_error(&error, server))
}

/// Returns why a standby is unfit whose server gets nothing from the replay at the address `replay`.
pub(crate) fn stall_reason(replay: &str, offset: Offset) -> String {
    with_remedy(
        &format!("the replay {replay} has stopped feeding the server at {offset}"),
        "Restart that `redoubt-replay`, and let its host reach its `--endpoints`. If a client has paused the server, send it \
         `CLIENT UNPAUSE`.",
    )
}
