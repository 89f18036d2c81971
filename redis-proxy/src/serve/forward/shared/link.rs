//! Opens the shared connection, checks that it reaches the session's server process, and opens it again when it is lost.
//!
//! The connection uses the server's default user, like any connection that has not logged in. So the shared connection gives a client no
//! more permissions than a dedicated connection would. The default user may be unable to send barriers, because it needs a password or
//! lacks the permission. In that case every client begins on a dedicated connection.
//!
//! The connection of a [group](super::groups) uses the login of its clients instead, and is never opened again.

use super::shareable::ShareableCommands;
use crate::protocol::command_keys::KeyedCommands;
use crate::protocol::identity::Identity;
use crate::protocol::resp_version::{Protocol, version_of};
use crate::session::Session;
use crate::session::upstream::protected_connections::SHARED_NAME;
use crate::session::upstream::remedy;
use crate::session::upstream::{
    BARRIER, Control, OWN, ProveError, load_commands, prove, prove_for_client, reject_busy_replies,
};
use redoubt_env::net::{BoxFuture, Conn};
use redoubt_env::{Env, planted};
use redoubt_resp::reply::Value;
use redoubt_types::limits::{PROVE_DEADLINE, UPSTREAM_RETRY_PAUSE};
use redoubt_types::warning::Topic;
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The argument of the `ECHO` that tests whether the default user may run `ECHO`. The argument ends with the word `redoubt`, so the proxy
/// hides the command from MONITOR output.
const ECHO_PROBE: &[u8] = b"shared redoubt";

/// An idle connection, with the commands that may use it.
type NewConnection = (Box<dyn Conn>, ShareableCommands);

/// The state of the shared connection.
pub(super) enum Link {
    /// No client has needed it yet.
    Unopened,
    /// It is being opened, with unlimited retries.
    Connecting(BoxFuture<'static, NewConnection>),
    /// It is open.
    Up(Box<dyn Conn>),
    /// A write to the connection has failed, but the remaining replies must still be read.
    Closing(Box<dyn Conn>),
    /// It belonged to a group, and is closed for good.
    Ended,
}

impl Link {
    /// Starts opening a connection to the session's server, with the RESP version `protocol`.
    pub(super) fn open(session: Arc<Session>, protocol: Protocol, env: Env) -> Self {
        Link::Connecting(Box::pin(async move {
            let mut retry = env.retry();
            loop {
                match try_open(&session, protocol, &env).await {
                    Ok(connection) => return connection,
                    // This error has ended the session, so the worker is about to drop this future.
                    Err(ProveError::Changed(_)) => return std::future::pending().await,
                    Err(error) => {
                        let failed = "the proxy can't open its shared connection to the server";
                        let warning = remedy::warning(Topic::Outage, failed, &error, &session.upstream);
                        retry.failed(env.now(), warning);
                        env.sleep(UPSTREAM_RETRY_PAUSE).await;
                    }
                }
            }
        }))
    }

    /// Polls a connection that is being opened. Returns the commands that may use it once, when the connection opens. In every other state
    /// it returns `Pending`.
    pub(super) fn poll_opened(&mut self, cx: &mut Context<'_>) -> Poll<ShareableCommands> {
        let Link::Connecting(connecting) = self else {
            return Poll::Pending;
        };
        let (conn, plain) = ready!(connecting.as_mut().poll(cx));
        *self = Link::Up(conn);
        Poll::Ready(plain)
    }

    /// Returns the connection, if it is open.
    pub(super) fn conn(&mut self) -> Option<&mut Box<dyn Conn>> {
        match self {
            Link::Up(conn) | Link::Closing(conn) => Some(conn),
            Link::Unopened | Link::Connecting(_) | Link::Ended => None,
        }
    }

    /// Whether commands may be sent.
    pub(super) fn accepts_commands(&self) -> bool {
        matches!(self, Link::Up(_))
    }

    /// Records that a write has failed.
    pub(super) fn stop_writing(&mut self) {
        *self = match std::mem::replace(self, Link::Unopened) {
            Link::Up(conn) => Link::Closing(conn),
            other => other,
        };
    }
}

async fn try_open(session: &Session, protocol: Protocol, env: &Env) -> Result<NewConnection, ProveError> {
    let connect = || async { Ok(prove(session, env).await?.control) };
    let mut control = connect().await?;
    let table = load_commands(session, &mut control, connect()).await?;
    if session.upstream.login().is_some() {
        control.reset(PROVE_DEADLINE).await?;
    }
    let setup_commands: &[&[&[u8]]] = &[
        // The two commands that end a pipeline batch.
        BARRIER,
        &[b"ECHO", ECHO_PROBE],
        // The connection carries many clients, so the server must not evict it for its memory use.
        &[b"CLIENT", b"NO-EVICT", b"on"],
        &[b"CLIENT", b"SETNAME", SHARED_NAME.as_bytes()],
    ];
    let replies = control.call_all(setup_commands, PROVE_DEADLINE).await?;
    let mut plain =
        ShareableCommands::new(table.clone()).for_session(Arc::clone(&session.services.client_limits));
    if plain.is_empty() {
        tracing::warn!(
            "the server's reply to COMMAND lists no commands, so every client gets a dedicated connection: let the proxy's \
             user run COMMAND"
        );
    }
    let mut errors = replies.iter().take(2).filter_map(Value::as_error);
    if let Some(error) = errors.find(is_permission_error) {
        tracing::info!(
            error,
            "clients that have not logged in get dedicated connections, because the server's default user may not run \
             INFO or ECHO. This is normal if that user has a password"
        );
        plain = plain.for_nobody();
    }
    if protocol == Protocol::Resp3 {
        let reply = control.call(&[b"HELLO", b"3"], PROVE_DEADLINE).await?;
        if version_of(&reply) != Some(protocol) {
            return Err(
                io::Error::other("the server no longer accepts HELLO 3, which a RESP3 client needs").into(),
            );
        }
    }
    let conn = control.into_shared_conn()?;
    session.clean.set_keyed(KeyedCommands(table));
    Ok((conn, plain))
}

/// Opens a connection with `identity`, and checks that its user may send barriers.
///
/// # Errors
/// [`ProveError::Refused`] when the server refuses the connection, the login, the database or a command that a worker needs.
pub(super) async fn open_for_group(
    session: &Session,
    identity: &Identity,
    env: &Env,
) -> Result<Box<dyn Conn>, ProveError> {
    let mut control = prove_for_client(session, env).await?.control;
    if let Some(login) = &identity.credentials {
        let accepted = require(&mut control, &[b"AUTH", &login.user, &login.password]).await;
        if !planted::on("h31_refused_login_is_shared") {
            accepted?;
        }
    }
    for command in [BARRIER, &[b"PING", OWN], &[b"ECHO", ECHO_PROBE]] {
        require(&mut control, command).await?;
    }
    // The connection works without these two settings.
    let optional: &[&[&[u8]]] = &[
        &[b"CLIENT", b"NO-EVICT", b"on"],
        &[b"CLIENT", b"SETNAME", SHARED_NAME.as_bytes()],
    ];
    control.call_all(optional, PROVE_DEADLINE).await?;
    if identity.protocol == Protocol::Resp3 {
        require(&mut control, &[b"HELLO", b"3"]).await?;
    }
    if identity.db != 0 {
        require(&mut control, &[b"SELECT", identity.db.to_string().as_bytes()]).await?;
    }
    // The connection does not stay registered as the proxy's own, so `CLIENT KILL` may close it like any other connection of its user.
    Ok(control.into_idle_conn()?)
}

/// Sends a command that the server must accept. An error names the command and the server's error code. It omits the rest of the server's
/// text, which may repeat a password.
async fn require(control: &mut Control, command: &[&[u8]]) -> Result<(), ProveError> {
    let reply = control.call(command, PROVE_DEADLINE).await?;
    reject_busy_replies(std::slice::from_ref(&reply))?;
    let Some(error) = reply.as_error() else {
        return Ok(());
    };
    let name = String::from_utf8_lossy(command[0]);
    let code = error.split(' ').next().unwrap_or_default();
    Err(ProveError::Refused(format!("{code} for {name}")))
}

/// Whether the error says that this user may not run the command. A `BUSY` error does not count.
fn is_permission_error(error: &&str) -> bool {
    error.starts_with("NOAUTH") || error.starts_with("NOPERM")
}
