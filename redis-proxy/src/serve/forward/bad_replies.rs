//! Reports a client that the proxy closes because the server's replies don't match the client's commands (H37).

use redoubt_resp::reply::ReplyError;
use redoubt_security::PacedLog;

/// Why a client's replies are unusable.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum BadReplies {
    #[error(transparent)]
    Malformed(#[from] ReplyError),
    #[error("the server has sent too few or too many replies")]
    Miscounted,
}

/// Logs that the client at `peer` was closed.
pub(super) fn warn_of_bad_replies(log: &PacedLog, peer: &str, why: BadReplies) {
    log.warn(format!(
        "closed the client {peer}, whose last commands may have run: {why}. A server does that for a wrong password behind other commands \
         of a pipeline, and for a script whose error has a line break. Correct the password, or keep line breaks out of the error"
    ));
}
