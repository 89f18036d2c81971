//! `redoubt rebuild`: loads the journal, up to its tail, into an empty server.
//!
//! The replay crate does the work. This module handles Ctrl-C: the server replicates from this process, so it must be detached before the
//! process exits.

use super::notes::{COPY_SETTINGS, note_left_out_settings, warn_if_shard};
use crate::connect::call_server;
use crate::failure::Failure;
use crate::{output, timestamp};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_replay::{Moment, Progress, RebuildError, rebuild};
use redoubt_resp::info::{Role, parse_replication};
use std::time::Duration;

/// The time limit for a reply from the server.
const REPLY_TIMEOUT: Duration = Duration::from_secs(5);

/// Rebuilds the dataset as of `moment` in the server at `into`. `hint` ends the message if that server is unsuitable.
///
/// # Errors
/// When the server is unsuitable, or the rebuild does not finish. The error says in which state the server was left.
pub(crate) async fn run(
    env: &Env,
    client: Client,
    into: String,
    moment: Moment,
    hint: &str,
) -> Result<(), Failure> {
    warn_if_shard(&client).await;
    let was_master = role(env, &into).await == Some(Role::Master);
    let print = output::progress_printer(env);
    let progress = |at: Progress| print(format!("{} of {} bytes", at.fed, at.goal));
    tokio::select! {
        biased;
        done = rebuild(env.clone(), client.clone(), &into, moment, progress) => match done {
            Ok(report) => {
                output::line_about(client.journal(), &format!(
                    "{into} now holds the journal's data up to offset {} (replid {}{}): {} keys",
                    report.at,
                    report.replid,
                    timestamp::format_as_suffix(report.captured),
                    report.keys
                ));
                note_left_out_settings(std::slice::from_ref(&client), COPY_SETTINGS).await;
                Ok(())
            }
            Err(RebuildError::Moment(e)) => Err(e.into()),
            Err(e @ (RebuildError::Unfit { .. } | RebuildError::Unreachable { .. })) => {
                Err(Failure::failed(format!("{e}{hint}")))
            }
            Err(e) => Err(Failure::failed(e.to_string())),
        },
        _ = tokio::signal::ctrl_c() => Err(Failure::killed(detach_server(env, &into, was_master).await)),
    }
}

async fn role(env: &Env, server: &str) -> Option<Role> {
    let info = call_server(env, server, &["INFO", "replication"], REPLY_TIMEOUT)
        .await
        .ok()?;
    Some(parse_replication(info.as_bytes()?).ok()?.role)
}

/// Makes the server a master again if it was one. Returns a sentence about its state.
async fn detach_server(env: &Env, into: &str, was_master: bool) -> String {
    // Send no command if the server is already a master again, or if it was a replica before the rebuild began. The rebuild refuses to use
    // a replica, so such a server must stay unchanged.
    if !was_master || role(env, into).await == Some(Role::Master) {
        return format!(
            "interrupted; {into} may hold only a part of the journal's data: do NOT use that server"
        );
    }
    let outcome = match call_server(env, into, &["REPLICAOF", "NO", "ONE"], REPLY_TIMEOUT).await {
        Ok(_) => "the server was sent REPLICAOF NO ONE".to_owned(),
        Err(e) => format!("send it REPLICAOF NO ONE ({e})"),
    };
    format!("interrupted; do NOT use {into}, whose data may be incomplete; {outcome}")
}
