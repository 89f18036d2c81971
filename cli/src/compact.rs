//! `redoubt compact`: makes a new base now.
//!
//! A compaction may already be running, and its base may lack recent writes. So the command waits for a base that covers the journal's tail
//! at the time of the request.

mod progress;

use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output;
use progress::{Progress, Step};
use redoubt_client::{Client, Description, Reason, WriterError};
use redoubt_env::Env;
use redoubt_types::Base;
use std::time::Duration;

/// The shortest and the longest pause between two polls.
const POLL_PAUSES: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(250));
/// The pause grows to this fraction of the time waited so far.
const POLL_PAUSE_DIVISOR: u32 = 100;

/// Requests a compaction, and waits at most `timeout` for the new base.
///
/// # Errors
/// When there is nothing to compact, when no replay process finishes the compaction in time, or when the compaction fails. The base and all
/// editlogs are then unchanged.
pub(crate) async fn run(env: &Env, client: &Client, timeout: Duration) -> Result<(), Failure> {
    let before = client.describe(REQUEST_TIMEOUT).await;
    let before = before.map_err(|e| Failure::from_client_error("can't request a compaction", &e))?;
    let progress = Progress::new(client.compaction_status().await.map(|status| status.failures));
    client.compact(REQUEST_TIMEOUT).await.map_err(|e| match e {
        WriterError::Refused {
            reason: Reason::BadBase,
            message,
            ..
        } => Failure::failed(message),
        e => Failure::unavailable(format!("can't request a compaction: {e}")),
    })?;
    if timeout.is_zero() {
        output::line_about(client.journal(), "requested a compaction");
        return Ok(());
    }
    let base = wait_for_base(env, client, &before, progress, timeout).await?;
    let (at, keys, bytes, server) = (base.at(), base.keys, base.bytes, base.written_by());
    let text = format!(
        "the journal has a new base at offset {at}: {keys} keys, {bytes} bytes of RDB, written by {server}"
    );
    output::line_about(client.journal(), &text);
    Ok(())
}

/// Returns the journal's base, if it has changed since `before`.
async fn new_base(client: &Client, before: &Description) -> Option<Base> {
    let base = client.describe(REQUEST_TIMEOUT).await.ok()?.base;
    base.filter(|base| before.base.as_ref() != Some(base))
}

/// Waits until the base covers the tail of `before`. Prints the compaction's progress, and repeats a request that the leader lacks.
async fn wait_for_base(
    env: &Env,
    client: &Client,
    before: &Description,
    mut progress: Progress,
    timeout: Duration,
) -> Result<Base, Failure> {
    let (began, mut last_text) = (env.now(), String::new());
    while env.now().since(began) < timeout {
        let pause = env.now().since(began) / POLL_PAUSE_DIVISOR;
        env.sleep(pause.clamp(POLL_PAUSES.0, POLL_PAUSES.1)).await;
        // Read the status before the base. In the opposite order, the compaction could end between the two reads. The loop would then see
        // the old base and the state `idle`, and would request a second compaction.
        let compaction = client.compaction_status().await;
        let has_early_base = match new_base(client, before).await {
            Some(base) if base.at() >= before.position.tail => return Ok(base),
            base => base.is_some(),
        };
        let Some(compaction) = compaction else { continue };
        match progress.observe(&compaction, has_early_base, env.now()) {
            Step::Wait => {}
            // If the request fails, the next poll repeats it.
            Step::Request => drop(client.compact(REQUEST_TIMEOUT).await),
            Step::Fail => {
                return Err(Failure::failed(format!(
                    "the compaction by {} failed, and the journal is unchanged: {}",
                    compaction.replay, compaction.message
                )));
            }
        }
        let text = match compaction.state.as_str() {
            "folding" => format!("  {}: {}", compaction.replay, compaction.message),
            _ => "  waiting for a replay to start the compaction".to_owned(),
        };
        // A quick compaction prints no progress.
        if text != last_text && env.now().since(began) >= POLL_PAUSES.1 {
            output::note(&text);
            last_text = text;
        }
    }
    let why = match progress.has_begun {
        true => "the compaction is still running",
        false => {
            "no replay has started the compaction: start a replay with --compact on and a compatible --redis-server"
        }
    };
    Err(Failure::unavailable(format!(
        "there is no new base after {timeout:?}; {why}"
    )))
}
