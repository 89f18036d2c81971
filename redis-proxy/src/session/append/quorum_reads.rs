//! Asks a quorum to confirm that this proxy is still the writer. One such request is a *round*. A round starts when a reply to a client is
//! waiting for this confirmation.
//!
//! With `--reads quorum`, a session does not rely on its lease, and uses rounds instead. Only one round is in flight at a time. The next
//! round covers all replies that began to wait meanwhile. So there is at most one round per network round trip, however many clients read.
//! This module never handles the held replies themselves.

use crate::session::{EndReason, Session};
use redoubt_client::{Client, WriterError};
use redoubt_env::Env;
use redoubt_types::HolderId;
use redoubt_types::limits::RPC_DEADLINE;
use std::sync::Arc;
use std::time::Duration;

/// The pause before a failed round is retried.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// Runs rounds while the session lasts, and ends the session when there is another writer.
pub async fn run(session: Arc<Session>, env: Env, client: Client, holder: HolderId) {
    // Without rounds no reply is ever released. So the session must end with this task, however the task ends.
    let _end =
        session.end_with_guard("a bug ended the proxy's task that confirms the epoch for quorum reads");
    tokio::select! {
        biased;
        _ = session.wait_end() => {}
        why = confirm_until_fenced(&session, &env, &client, holder) => session.end(EndReason::Fenced(why)),
    }
}

/// Runs rounds until the epoch is fenced, and returns the reason.
async fn confirm_until_fenced(session: &Session, env: &Env, client: &Client, holder: HolderId) -> String {
    loop {
        session.hold.wants_round().await;
        match client.confirm_writer(session.epoch, holder, RPC_DEADLINE).await {
            Ok(confirmed) => session.hold.on_confirmed(confirmed.sent_at),
            Err(WriterError::Fenced(why)) => return why,
            Err(error) => {
                tracing::warn!(epoch = %session.epoch, %error, "no quorum confirms that this cell is still the writer, so replies wait");
                env.sleep(RETRY_PAUSE).await;
            }
        }
    }
}
