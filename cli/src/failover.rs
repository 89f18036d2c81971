//! `redoubt failover`: hands the writer's role over to another cell.

use crate::failure::Failure;
use crate::output;
use redoubt_client::{Client, Writer, WriterError};
use redoubt_env::Env;
use redoubt_verdict::{hand_over_refusal, is_silent};
use std::time::Duration;

/// The time limit for finding the leader.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the command waits for the handover. A handover completes or expires well before this limit.
const HANDOVER_TIMEOUT: Duration = Duration::from_secs(25);
/// How long the leader may take to learn of a cell, if the cell has just started or the leader was just elected.
const CELL_DISCOVERY_WAIT: Duration = Duration::from_secs(2);
/// The leader forgets a handover that has not begun within this time. Until then, the writer may still withdraw a refusal.
const PLAN_EXPIRY: Duration = Duration::from_secs(6);
/// The pause between attempts.
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Hands the writer's role over to the cell `to`, and waits until the new writer serves. If `to` is `None`, the cell that is nearest to the
/// journal's tail takes over.
///
/// # Errors
/// When no cell can take over, or when the chosen cell fails to take over.
pub(crate) async fn run(env: &Env, client: &Client, to: Option<&str>) -> Result<(), Failure> {
    let before = client.describe(REQUEST_TIMEOUT).await;
    let before = before
        .map_err(|e| Failure::from_client_error("nothing is handed over", &e))?
        .writer;
    let retry_until = env.now().plus(CELL_DISCOVERY_WAIT);
    // A refusal is reported for a moment after its cause has ended.
    while let Some(refused) = refusal(client, &before).await {
        if env.now() >= retry_until {
            return Err(refused);
        }
        env.sleep(RETRY_PAUSE).await;
    }
    let next = loop {
        match client.hand_over(to, REQUEST_TIMEOUT).await {
            Ok(next) => break next,
            Err(WriterError::Refused { .. }) if env.now() < retry_until => env.sleep(RETRY_PAUSE).await,
            Err(WriterError::Refused { message, .. }) => {
                // The leader refuses a handover to the cell that already serves. In that case there is nothing to do.
                return match serving_cell(client).await {
                    Some(name) if to == Some(name.as_str()) => {
                        output::line_about(client.journal(), &format!("{name} serves"));
                        Ok(())
                    }
                    _ => Err(Failure::failed(message)),
                };
            }
            Err(e) => return Err(Failure::unavailable(format!("nothing is handed over: {e}"))),
        }
    };
    output::note(&format!("  {} hands over to {}", before.holder_name, next.name));
    let mut watch = client.watch_writer();
    let served = async {
        loop {
            let writer = watch.next().await;
            if writer.epoch > before.epoch && writer.serves() {
                return writer;
            }
        }
    };
    let refused = async {
        loop {
            env.sleep(PLAN_EXPIRY).await;
            if let Some(refused) = refusal(client, &before).await {
                return refused;
            }
        }
    };
    let writer = tokio::select! {
        biased;
        writer = env.timeout(HANDOVER_TIMEOUT, served) => writer,
        refused = refused => return Err(refused),
    };
    let writer = writer.map_err(|_| {
        Failure::unavailable(format!(
            "{} has not taken over within {HANDOVER_TIMEOUT:?}: see redoubt events and its log; its server may not have caught up",
            next.name
        ))
    })?;
    if writer.holder != Some(next.holder) {
        return Err(Failure::failed(format!(
            "{} serves, and not {}, which could not take over",
            writer.holder_name, next.name
        )));
    }
    output::line_about(client.journal(), &format!("{} serves", writer.holder_name));
    Ok(())
}

/// Returns the failure to show if `writer` reports that it refuses a handover.
async fn refusal(client: &Client, writer: &Writer) -> Option<Failure> {
    // Only an adopted server of a shard causes a refusal. The question to all nodes would wait for a silent one.
    redoubt_shards::split_shard_name(client.journal())?;
    let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
    let mut reports = statuses.flat_map(|status| status.cells);
    let (cell, _) = reports.find(|(cell, age)| writer.holder == Some(cell.holder) && !is_silent(*age))?;
    let why = hand_over_refusal(&cell)?;
    Some(Failure::failed(format!("{} can't hand over: {why}", cell.name)))
}

/// Returns the name of the cell that serves with a valid lease.
async fn serving_cell(client: &Client) -> Option<String> {
    let writer = client.describe_with_lease(REQUEST_TIMEOUT).await.ok()?.writer;
    let has_lease = writer.lease_remaining.is_some_and(|left| !left.is_zero());
    (writer.serves() && has_lease).then_some(writer.holder_name)
}
