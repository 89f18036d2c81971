//! Checks each second that the cell's replay runs. An idle journal shows no progress, and a master has no link to its replay at all.
//!
//! The check connects, ends its side of the connection, and waits until the replay closes the other side. The kernel accepts a connection
//! for a stopped process too, but only a running process closes it. The check needs no password and no certificate.

use super::observe::ServerObservation;
use crate::session::context::CellContext;
use redoubt_env::net::is_local;
use redoubt_env::{Env, planted};
use redoubt_types::warning::{Topic, Warning};
use std::io;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

const CHECK_EVERY: Duration = Duration::from_secs(1);
const DEADLINE: Duration = Duration::from_millis(1500);

/// Checks the cell's replay for ever, and lists it among the failing loops while it does not run.
///
/// The address in --replay is meant for the server. So the proxy may be unable to reach a running replay. A failure therefore counts only
/// if a check has passed before, or if the server is on this host and has no link either.
pub(crate) async fn run(context: Arc<CellContext>, server: watch::Receiver<ServerObservation>) {
    let (env, replay, upstream) = (&context.env, &context.config.replay, &context.config.upstream);
    let mut may_reach = is_local(upstream);
    let (mut has_passed, mut retry) = (false, env.retry());
    let remedy = format!(
        "Start the `redoubt-replay` of this cell, with `--listen {replay}`. If it runs but hangs, kill it first."
    );
    while !planted::on("stalled_standby_is_fit") && !planted::on("dead_replay_is_not_reported") {
        let began = env.now();
        let checked = env.timeout(DEADLINE, check(env, replay)).await;
        let checked = checked.unwrap_or_else(|_| Err(io::Error::other("it does not answer")));
        has_passed |= checked.is_ok();
        may_reach &= !server.borrow().is_fed;
        match checked {
            Err(error) if has_passed || may_reach => {
                // The failure began with the check.
                for at in [began, env.now()] {
                    let warning = Warning::new(Topic::Replay, format!("{replay}: {error}"), &remedy);
                    retry.failed(at, warning);
                }
            }
            _ => retry.succeeded(),
        }
        env.sleep_until(began.plus(CHECK_EVERY)).await;
    }
}

async fn check(env: &Env, replay: &str) -> io::Result<()> {
    let mut conn = env.net().connect(replay).await?;
    // A reset, or a refusal's text, also comes from a running process.
    drop(conn.shutdown().await);
    drop(conn.read(&mut [0]).await);
    Ok(())
}
