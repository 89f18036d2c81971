//! Ends a running script, so that its server can stop. A server ignores signals while a script runs.
//!
//! A server that is not busy gets only a `PING`. Redis refuses to kill a script that has already written data, so if the script keeps
//! running, this module shuts the server down. That is safe: none of the script's writes were acknowledged, and the journal has all other
//! writes.

use crate::connect::call_server;
use crate::output;
use redoubt_env::Env;
use redoubt_resp_client::ServerError;
use std::time::Duration;

/// The time limit for a reply. While a script runs, the server replies to no command until `busy-reply-threshold` (5 s by default) has
/// passed. So this limit must be longer.
const REPLY_TIMEOUT: Duration = Duration::from_secs(6);
/// The pause between attempts.
const RETRY_INTERVAL: Duration = Duration::from_millis(100);
/// The number of attempts to kill a script. The pauses between the attempts add up to 5 s.
const TRIES: usize = 50;

/// Ends the script that keeps the server `name` at `address` busy. Returns once the server is idle or gone.
pub(super) async fn end_busy_script(env: Env, name: String, address: String) {
    let send = async |command: &[&str]| call_server(&env, &address, command, REPLY_TIMEOUT).await.err();
    for n in 0..TRIES {
        let error = send(&["PING"]).await;
        if !matches!(error, Some(ServerError::Refused { reply, .. }) if reply.starts_with("BUSY ")) {
            return;
        }
        if n == 0 {
            output::note(&format!("{name} is busy with a script: killing the script first"));
        }
        // `SCRIPT KILL` ends only an `EVAL` script, and `FUNCTION KILL` ends only a function, so send both.
        send(&["SCRIPT", "KILL"]).await;
        send(&["FUNCTION", "KILL"]).await;
        env.sleep(RETRY_INTERVAL).await;
    }
    output::note(&format!(
        "{name} runs a script that has already written data, so it can't be killed: shutting the server down without saving"
    ));
    send(&["SHUTDOWN", "NOSAVE", "NOW", "FORCE"]).await;
}
