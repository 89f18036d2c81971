//! `redoubt compact`: makes a new base now.

use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output;
use redoubt_client::{Client, Reason, WriterError};
use redoubt_env::Env;
use redoubt_types::BaseName;
use redoubt_types::limits::COMPACTION_OFFER_EVERY;
use std::time::Duration;

/// The interval at which the compaction's progress is polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// How long a new leader may take to hear of the running compaction. An earlier request would cause a second compaction.
const IDLE_MAX: Duration = COMPACTION_OFFER_EVERY.saturating_mul(3);

/// Requests a compaction, and waits at most `timeout` for the new base.
///
/// # Errors
/// When there is nothing to compact, when no replay process finishes the compaction in time, or when the compaction fails. The base and all
/// editlogs are then unchanged.
pub(crate) async fn run(env: &Env, client: &Client, timeout: Duration) -> Result<(), Failure> {
    let before = client.describe(REQUEST_TIMEOUT).await;
    let before = before.map_err(|e| Failure::from_client_error("can't request a compaction", &e))?;
    let old = before.base.as_ref().map(|b| b.name);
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
    let until = env.now().plus(timeout);
    let mut last_progress = String::new();
    let (mut has_begun, mut idle_since) = (false, None);
    while !until.since(env.now()).is_zero() {
        env.sleep(POLL_INTERVAL).await;
        // Read the status before the base. In the opposite order, the compaction could end between the two reads. The loop would then see
        // the old base and the state `idle`, and would request a second compaction.
        let statuses = client.status().await;
        let compaction = statuses.into_iter().find_map(|(_, status)| status.ok()?.fold);
        if report_new_base(client, old).await {
            return Ok(());
        }
        let Some(compaction) = compaction else { continue };
        idle_since = (compaction.state == "idle").then(|| idle_since.unwrap_or(env.now()));
        if idle_since.is_some_and(|since| env.now().since(since) >= IDLE_MAX) {
            // The state is idle if a new leader has not seen the request, so send it again. If that fails, the next poll repeats it.
            drop(client.compact(POLL_INTERVAL).await);
        }
        has_begun |= compaction.state == "folding";
        // The state `failed` may be left over from an earlier compaction, so it counts only in two cases. Either this command has seen the
        // compaction begin, or `failures` is 0. The state `failed` with no failures means that no replay can compact.
        if compaction.state == "failed" && (has_begun || compaction.failures == 0) {
            let text = format!(
                "the compaction by {} failed, and the journal is unchanged: {}",
                compaction.replay, compaction.message
            );
            return Err(Failure::failed(text));
        }
        let text = match compaction.state.as_str() {
            "folding" => format!("  {}: {}", compaction.replay, compaction.message),
            _ => "  waiting for a replay to start the compaction".to_owned(),
        };
        if text != last_progress {
            output::note(&text);
            last_progress = text;
        }
    }
    let why = match has_begun {
        true => "the compaction is still running",
        false => {
            "no replay has started the compaction: start a replay with --compact on and a compatible --redis-server"
        }
    };
    Err(Failure::unavailable(format!(
        "there is no new base after {timeout:?}; {why}"
    )))
}

/// Whether the journal has a base other than `old`. Prints the new base.
async fn report_new_base(client: &Client, old: Option<BaseName>) -> bool {
    let described = client.describe(REQUEST_TIMEOUT).await.ok();
    let Some(base) = described.and_then(|journal| journal.base.filter(|base| Some(base.name) != old)) else {
        return false;
    };
    let (at, keys, bytes, server) = (base.at(), base.keys, base.bytes, base.server);
    let text = format!(
        "the journal has a new base at offset {at}: {keys} keys, {bytes} bytes of RDB, written by {server}"
    );
    output::line_about(client.journal(), &text);
    true
}
