//! Gets the journal's position, confirmed by a quorum (H8).
//!
//! Each request waits for a new confirmation, however long that takes. One node's view is not enough, because a restarted node may report
//! an offset below what replicas have already received. A replica that is ahead of that offset would get a full resync, so a rolling
//! restart would cause many full resyncs.

use crate::config::{CONFIRM_DEADLINE, CONFIRM_PAUSE};
use redoubt_client::{Client, ClientError, Description};
use redoubt_env::{Env, planted};

/// Asks until a quorum confirms the position. It may wait for ever, so the caller must set its own deadline.
pub(crate) async fn confirmed(env: &Env, client: &Client, endpoints: &[String]) -> Description {
    let mut logged_error = String::new();
    loop {
        match describe(client, endpoints).await {
            Ok(description) => return description,
            Err(e) => {
                // Log once per reason, not once per attempt.
                let text = e.to_string();
                if text != logged_error {
                    let gone_reason = match e {
                        ClientError::Refused { reason, .. } => client.why_gone(reason),
                        _ => None,
                    };
                    match gone_reason {
                        Some(why) => {
                            tracing::error!("{why}. The servers get no more writes, and keep their data")
                        }
                        None => tracing::warn!(
                            "replicas wait until a majority of the journal nodes confirms the tail: {text}"
                        ),
                    }
                    logged_error = text;
                }
            }
        }
        env.sleep(CONFIRM_PAUSE).await;
    }
}

async fn describe(client: &Client, endpoints: &[String]) -> Result<Description, ClientError> {
    if planted::on("h08_unconfirmed_tail") {
        for endpoint in endpoints {
            if let Ok(description) = client.describe_node(endpoint, false).await {
                return Ok(description);
            }
        }
    }
    let description = client.describe(CONFIRM_DEADLINE).await?;
    if !description.confirmed {
        return Err(ClientError::Unavailable(
            "a journal node answered, but no majority of the nodes confirmed its answer".to_owned(),
        ));
    }
    Ok(description)
}
