//! Logs where refused logins come from, because the server sees only the proxy's address.

use redoubt_env::Env;
use redoubt_env::net::host_of;
use redoubt_security::PacedLog;

/// Whether the server refuses a user's name or password with `reply`.
pub(crate) fn is_wrong_password(reply: &[u8]) -> bool {
    reply.starts_with(b"-WRONGPASS")
}

/// A log with a rate limit of its own, so that guessed passwords crowd out no other warning.
#[derive(Clone)]
pub(crate) struct RefusedLogins(PacedLog);

impl RefusedLogins {
    pub(crate) fn new(env: &Env) -> Self {
        RefusedLogins(PacedLog::new(env))
    }

    /// The line names no user, because a mistaken client may send its password in that place.
    pub(crate) fn log(&self, peer: &str) {
        let host = host_of(peer);
        self.0.warn(format!("a login from {host} was refused: the user or the password is wrong. The server's `ACL LOG` names the user"));
    }
}
