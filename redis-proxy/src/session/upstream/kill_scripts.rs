//! Kills scripts that run for too long, if --end-scripts-after-ms is set.
//!
//! A long script keeps the server busy, so the server can't serve clients. A failover does not help, because a busy server still counts as
//! alive, and no other cell may take over from it. Clients are served again only when the script ends.

use super::Control;
use crate::session::Session;
use crate::session::watched::wait_until;
use redoubt_env::Env;
use redoubt_resp::reply::Value;
use redoubt_types::limits::PROVE_DEADLINE;
use std::sync::Arc;
use std::time::Duration;

/// The pause before the next attempt. A killed script takes a moment to stop.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Kills each script that keeps the session's server busy for longer than `after`. This function runs until its future is dropped. A script
/// that has already written data can't be killed without losing its writes, so an administrator must deal with such a script.
pub(crate) async fn kill_long_scripts(session: Arc<Session>, env: Env, after: Duration) {
    let mut busy = session.hold.busy_tracker().subscribe();
    loop {
        wait_until(&mut busy, Option::is_some).await;
        if env.timeout(after, busy.wait_for(Option::is_none)).await.is_ok() {
            continue;
        }
        let kill_attempt = async {
            let mut control = Control::connect(&env, &session.upstream, PROVE_DEADLINE).await?;
            let kill: &[&[&[u8]]] = &[&[b"SCRIPT", b"KILL"], &[b"FUNCTION", b"KILL"]];
            control.call_all(kill, PROVE_DEADLINE).await
        };
        match kill_attempt.await {
            Ok(replies) if replies.iter().any(|reply| reply.as_error().is_none()) => {
                tracing::warn!("the proxy killed a script that kept the server busy for more than {after:?}");
            }
            Ok(replies) => {
                let why = replies.iter().find_map(Value::as_error).unwrap_or_default();
                tracing::error!(
                    "a script keeps the server busy for more than {after:?}, and can't be killed. If it has written data, wait until it ends, \
                     or restart the server so that another cell takes over: {why}"
                );
            }
            Err(error) => {
                tracing::warn!("can't send the server SCRIPT KILL for a long-running script: {error}")
            }
        }
        env.sleep(RETRY_PAUSE).await;
    }
}
