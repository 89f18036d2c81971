//! Ends the blocked commands of clients that must leave, with `CLIENT UNBLOCK`.
//!
//! Closing such a client's connection can lose an element: the server may pop it for the client, notice the close, and drop the reply.
//! After `CLIENT UNBLOCK`, the connection gets either the element or an error.

use super::{Control, prove};
use crate::session::Session;
use crate::session::watched::wait_until;
use redoubt_env::Env;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// The server may not have read a client's command yet, so the request is repeated after this pause.
const REPEAT_AFTER: Duration = Duration::from_millis(2);
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// Serves the session's requests, for ever.
pub(crate) async fn run(session: Arc<Session>, env: Env) {
    let unblocker = &session.services.unblocker;
    unblocker.set_working(true);
    let (mut wanted, mut control) = (unblocker.ids(), None);
    loop {
        wait_until(&mut wanted, |ids| !ids.is_empty()).await;
        let was_open = control.is_some();
        let sent = send(&session, &env, &mut control).await;
        // A server that runs a slow command answers later, and an idle connection may have been closed.
        let is_refused = sent.as_ref().is_err_and(|error| match error.kind() {
            io::ErrorKind::TimedOut => false,
            io::ErrorKind::PermissionDenied => true,
            _ => !was_open,
        });
        if unblocker.set_working(!is_refused)
            && let (true, Err(error)) = (is_refused, &sent)
        {
            tracing::warn!("{}", warning(&error.to_string()));
        }
        env.sleep(if is_refused { RETRY_PAUSE } else { REPEAT_AFTER })
            .await;
    }
}

async fn send(session: &Session, env: &Env, open: &mut Option<Control>) -> io::Result<()> {
    let mut control = match open.take() {
        Some(control) => control,
        None => match prove(session, env).await {
            Ok(proven) => proven.control,
            Err(super::ProveError::Unavailable(error)) => return Err(error),
            Err(error) => return Err(io::Error::other(error)),
        },
    };
    let unblock = |id: &u64| ["CLIENT", "UNBLOCK", &id.to_string(), "ERROR"].map(String::from);
    let ids = session.services.unblocker.ids();
    let commands = Vec::from_iter(ids.borrow().iter().map(unblock).map(Vec::from));
    let replies = control.call_each(&commands, PROVE_DEADLINE).await?;
    *open = Some(control);
    match replies
        .iter()
        .find_map(|reply| reply.as_error().filter(|error| is_refusal(error)))
    {
        Some(error) => Err(io::Error::new(io::ErrorKind::PermissionDenied, error.to_owned())),
        None => Ok(()),
    }
}

/// Whether this error of `CLIENT UNBLOCK` will last.
pub(crate) fn is_refusal(error: &str) -> bool {
    !redoubt_resp::reply::is_busy_or_loading(error)
}

/// Returns the warning for a server that has refused `CLIENT UNBLOCK` with `error`.
pub(crate) fn warning(error: &str) -> String {
    redoubt_types::warning::with_remedy(
        &format!(
            "the proxy can't end blocked commands, so a handover or a stop may lose the element of a BLPOP: {error}"
        ),
        "Give the proxy's user `+client|unblock` on every server.",
    )
}
