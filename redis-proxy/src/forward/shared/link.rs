//! Opens the shared connection, checks that it reaches the session's server process, and opens it again when it is lost.
//!
//! The connection uses the server's default user, like any connection that has not logged in. So the shared connection gives a client no
//! more permissions than a dedicated connection would. The default user may be unable to send barriers, because it needs a password or
//! lacks the permission. In that case every client gets a dedicated connection.

use super::shareable::ShareableCommands;
use crate::forward::resp_version::{Protocol, version_of};
use crate::hold::clean_reads::command_keys::KeyedCommands;
use crate::inspect::protected_connections::SHARED_NAME;
use crate::session::Session;
use crate::upstream::barrier::BARRIER;
use crate::upstream::{OWN, ProveError, prove, reject_busy_replies};
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Conn};
use redoubt_resp::reply::Value;
use redoubt_types::limits::{PROVE_DEADLINE, UPSTREAM_RETRY_PAUSE};
use std::io;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The argument of the `ECHO` that tests whether the default user may run `ECHO`. The argument ends with the word `redoubt`, so the proxy
/// hides the command from MONITOR output.
const ECHO_PROBE: &[u8] = b"shared redoubt";

/// A new connection, with the server's command tables.
pub(super) struct NewConnection {
    /// The connection, which is idle.
    pub(super) conn: Box<dyn Conn>,
    /// The commands that may use it.
    pub(super) plain: Arc<ShareableCommands>,
    /// The commands that name all the keys that they touch.
    pub(super) keyed: KeyedCommands,
}

/// The state of the shared connection.
pub(super) enum Link {
    /// No client has needed it yet.
    Unopened,
    /// It is being opened, with unlimited retries.
    Connecting(BoxFuture<'static, Option<NewConnection>>),
    /// It is open.
    Up(Box<dyn Conn>),
    /// A write to the connection has failed, but the remaining replies must still be read.
    Closing(Box<dyn Conn>),
}

impl Link {
    /// Starts opening a connection to the session's server, with the RESP version `protocol`.
    pub(super) fn open(session: Arc<Session>, protocol: Protocol, env: Env) -> Self {
        Link::Connecting(Box::pin(async move {
            loop {
                match try_open(&session, protocol, &env).await {
                    Ok(connection) => return Some(connection),
                    // This error has ended the session.
                    Err(ProveError::Changed(_)) => return None,
                    Err(error) => {
                        tracing::debug!(%error, "no connection for clients to share");
                        env.sleep(UPSTREAM_RETRY_PAUSE).await;
                    }
                }
            }
        }))
    }

    /// Polls a connection that is being opened. Returns the server's command tables once, when the connection opens. In every other state
    /// it returns `Pending`.
    pub(super) fn poll_opened(
        &mut self,
        cx: &mut Context<'_>,
    ) -> Poll<(Arc<ShareableCommands>, KeyedCommands)> {
        let Link::Connecting(connecting) = self else {
            return Poll::Pending;
        };
        match ready!(connecting.as_mut().poll(cx)) {
            Some(NewConnection { conn, plain, keyed }) => {
                *self = Link::Up(conn);
                Poll::Ready((plain, keyed))
            }
            None => {
                *self = Link::Connecting(Box::pin(std::future::pending()));
                Poll::Pending
            }
        }
    }

    /// Returns the connection, if it is open.
    pub(super) fn conn(&mut self) -> Option<&mut Box<dyn Conn>> {
        match self {
            Link::Up(conn) | Link::Closing(conn) => Some(conn),
            Link::Unopened | Link::Connecting(_) => None,
        }
    }

    /// Whether commands may be sent.
    pub(super) fn accepts_commands(&self) -> bool {
        matches!(self, Link::Up(_))
    }

    /// Records that a write has failed.
    pub(super) fn stop_writing(&mut self) {
        let previous = std::mem::replace(self, Link::Unopened);
        *self = match previous {
            Link::Up(conn) => Link::Closing(conn),
            other => other,
        };
    }
}

async fn try_open(session: &Session, protocol: Protocol, env: &Env) -> Result<NewConnection, ProveError> {
    let mut control = prove(session, env).await?.control;
    let commands = control
        .call_all(&[&[b"PING", OWN], &[b"COMMAND"]], PROVE_DEADLINE)
        .await?;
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
    reject_busy_replies(&commands)?;
    let table = commands.get(1).unwrap_or(&Value::Null);
    let mut plain = ShareableCommands::from_command_reply(table);
    let mut keyed = KeyedCommands::of(table);
    if plain.is_empty() {
        tracing::warn!("COMMAND does not tell what may share a connection: every client gets one of its own");
    }
    let mut errors = replies.iter().take(2).filter_map(Value::as_error);
    if let Some(error) = errors.find(is_permission_error) {
        tracing::info!(
            error,
            "clients don't share a connection: the server's default user may not ask for fences"
        );
        (plain, keyed) = (ShareableCommands::default(), KeyedCommands::default());
    }
    if protocol == Protocol::Resp3 {
        let reply = control.call(&[b"HELLO", b"3"], PROVE_DEADLINE).await?;
        if version_of(&reply) != Some(protocol) {
            return Err(io::Error::other("the server does not speak RESP3 any more").into());
        }
    }
    let (conn, early) = control.into_shared_conn()?;
    if !early.is_empty() {
        return Err(io::Error::other("the server sent more than it was asked for").into());
    }
    Ok(NewConnection {
        conn,
        plain: Arc::new(plain),
        keyed,
    })
}

/// Whether the error says that this user may not run the command. A `BUSY` error does not count.
fn is_permission_error(error: &&str) -> bool {
    error.starts_with("NOAUTH") || error.starts_with("NOPERM")
}
