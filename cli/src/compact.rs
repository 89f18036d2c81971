//! `redoubt compact`: makes a new base now.
//!
//! A compaction may already be running, and its base may lack recent writes. So the command waits for a base that covers the journal's tail
//! at the time of the request.

mod progress;

use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output;
use progress::{Progress, Step};
use redoubt_client::{Client, CompactionStatus, Description, Reason, WriterError};
use redoubt_env::Env;
use redoubt_types::Base;
use std::time::Duration;

/// The interval at which the compaction's progress is polled.
const PROGRESS_EVERY: Duration = Duration::from_millis(250);
/// The shortest interval at which the journal's base is polled.
const BASE_EVERY_MIN: Duration = Duration::from_millis(10);
/// That interval grows to this fraction of the time waited so far.
const BASE_EVERY_DIVISOR: u32 = 100;

/// Requests a compaction, and waits at most `timeout` for the new base.
///
/// # Errors
/// When there is nothing to compact, when no replay process finishes the compaction in time, or when the compaction fails. The base and all
/// editlogs are then unchanged.
pub(crate) async fn run(env: &Env, client: &Client, timeout: Duration) -> Result<(), Failure> {
    let before = client.describe(REQUEST_TIMEOUT).await;
    let before = before.map_err(|e| Failure::from_client_error("can't request a compaction", &e))?;
    // A silent node delays the status, and must not delay the request for long.
    let earlier = env.timeout(PROGRESS_EVERY, compaction_status(client)).await;
    let progress = Progress::new(earlier.ok().flatten().map(|status| status.failures));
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
    let base = tokio::select! {
        biased; // Prefer the base to a failure or a timeout.
        base = wait_for_base(env, client, &before) => base,
        result = follow_progress(env, client, &before, progress, timeout) => result?,
    };
    let (at, keys, bytes, server) = (base.at(), base.keys, base.bytes, base.server);
    let text = format!(
        "the journal has a new base at offset {at}: {keys} keys, {bytes} bytes of RDB, written by {server}"
    );
    output::line_about(client.journal(), &text);
    Ok(())
}

async fn compaction_status(client: &Client) -> Option<CompactionStatus> {
    let statuses = client.status().await;
    statuses.into_iter().find_map(|(_, status)| status.ok()?.fold)
}

/// Returns the journal's base, if it has changed since `before`.
async fn new_base(client: &Client, before: &Description) -> Option<Base> {
    let base = client.describe(REQUEST_TIMEOUT).await.ok()?.base;
    base.filter(|base| before.base.as_ref() != Some(base))
}

/// Returns as soon as the base covers the tail of `before`. Unlike the status, this waits for no silent node.
async fn wait_for_base(env: &Env, client: &Client, before: &Description) -> Base {
    let began = env.now();
    loop {
        let pause = env.now().since(began) / BASE_EVERY_DIVISOR;
        env.sleep(pause.clamp(BASE_EVERY_MIN, PROGRESS_EVERY)).await;
        if let Some(base) = new_base(client, before).await
            && base.at() >= before.position.tail
        {
            return base;
        }
    }
}

/// Prints the compaction's progress, and repeats a request that the leader lacks.
async fn follow_progress(
    env: &Env,
    client: &Client,
    before: &Description,
    mut progress: Progress,
    timeout: Duration,
) -> Result<Base, Failure> {
    let until = env.now().plus(timeout);
    let mut last_text = String::new();
    while !until.since(env.now()).is_zero() {
        env.sleep(PROGRESS_EVERY).await;
        // Read the status before the base. In the opposite order, the compaction could end between the two reads. The loop would then see
        // the old base and the state `idle`, and would request a second compaction.
        let compaction = compaction_status(client).await;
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
        if text != last_text {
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
