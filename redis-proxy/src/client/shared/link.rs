//! Opens the shared connection, checks that it reaches the session's server process, and opens it again when it is lost.
//!
//! The connection uses the server's default user, like any connection that has not logged in. So a client can do nothing there that it
//! could not do on a dedicated connection. If that user can't send barriers, because it needs a password or lacks the permission, every
//! client gets a dedicated connection.

use super::plain::Plain;
use crate::client::peers::SHARED_NAME;
use crate::client::protocol::{Protocol, version_of};
use crate::hold::keyed::Keyed;
use crate::session::Session;
use crate::upstream::fence::FENCE;
use crate::upstream::{OWN, ProveError, busy_is_no_answer, prove};
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_resp::reply::Value;
use redoubt_types::limits::{PROVE_DEADLINE, UPSTREAM_RETRY_PAUSE};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, ready};

/// The argument of a first `ECHO`, which tests the permission. It ends with the word that hides it from MONITOR.
const TRIED: &[u8] = b"shared redoubt";

/// A new connection, with the server's command tables.
pub(super) struct Made {
    /// The connection, which is idle.
    pub(super) conn: Box<dyn Conn>,
    /// The commands that may use it.
    pub(super) plain: Arc<Plain>,
    /// The commands that name all the keys that they touch.
    pub(super) keyed: Keyed,
}

type Making = Pin<Box<dyn Future<Output = Option<Made>> + Send>>;

/// The state of the shared connection.
pub(super) enum Link {
    /// No client has needed it yet.
    Unasked,
    /// It is being opened, with unlimited retries.
    Making(Making),
    /// It is open.
    Up(Box<dyn Conn>),
    /// It can't be written to, and its remaining replies must still be read.
    Closing(Box<dyn Conn>),
}

impl Link {
    /// Starts opening a connection to the session's server, with the RESP version `protocol`.
    pub(super) fn make(session: Arc<Session>, protocol: Protocol, env: Env) -> Self {
        Link::Making(Box::pin(async move {
            loop {
                match try_make(&session, protocol, &env).await {
                    Ok(made) => return Some(made),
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

    /// Becomes ready with the server's command tables when the connection has just been opened.
    pub(super) fn poll_made(&mut self, cx: &mut Context<'_>) -> Poll<(Arc<Plain>, Keyed)> {
        let Link::Making(making) = self else {
            return Poll::Pending;
        };
        match ready!(making.as_mut().poll(cx)) {
            Some(Made { conn, plain, keyed }) => {
                *self = Link::Up(conn);
                Poll::Ready((plain, keyed))
            }
            None => {
                *self = Link::Making(Box::pin(std::future::pending()));
                Poll::Pending
            }
        }
    }

    /// Returns the connection, if it is open.
    pub(super) fn conn(&mut self) -> Option<&mut Box<dyn Conn>> {
        match self {
            Link::Up(conn) | Link::Closing(conn) => Some(conn),
            Link::Unasked | Link::Making(_) => None,
        }
    }

    /// Whether commands may be sent.
    pub(super) fn takes_more(&self) -> bool {
        matches!(self, Link::Up(_))
    }

    /// Records that a write has failed.
    pub(super) fn stop_writing(&mut self) {
        let was = std::mem::replace(self, Link::Unasked);
        *self = match was {
            Link::Up(conn) => Link::Closing(conn),
            other => other,
        };
    }
}

async fn try_make(session: &Session, protocol: Protocol, env: &Env) -> Result<Made, ProveError> {
    let mut control = prove(session, env).await?.control;
    let commands = control
        .call_all(&[&[b"PING", OWN], &[b"COMMAND"]], PROVE_DEADLINE)
        .await?;
    if session.upstream.login().is_some() {
        control.reset(PROVE_DEADLINE).await?;
    }
    let questions: &[&[&[u8]]] = &[
        // The two commands that end a pipeline batch.
        FENCE,
        &[b"ECHO", TRIED],
        // The connection carries many clients, so the server must not evict it for its memory use.
        &[b"CLIENT", b"NO-EVICT", b"on"],
        &[b"CLIENT", b"SETNAME", SHARED_NAME.as_bytes()],
    ];
    let answers = control.call_all(questions, PROVE_DEADLINE).await?;
    busy_is_no_answer(&commands)?;
    let mut plain = commands.get(1).map(Plain::of).unwrap_or_default();
    let mut keyed = commands.get(1).map(Keyed::of).unwrap_or_default();
    if plain.is_empty() {
        tracing::warn!("COMMAND does not tell what may share a connection: every client gets one of its own");
    }
    if let Some(error) = answers.iter().take(2).filter_map(Value::as_error).find(forbids) {
        tracing::info!(
            error,
            "clients don't share a connection: the server's default user may not ask for fences"
        );
        (plain, keyed) = (Plain::default(), Keyed::default());
    }
    if protocol == Protocol::Resp3 {
        let answer = control.call(&[b"HELLO", b"3"], PROVE_DEADLINE).await?;
        if version_of(&answer) != Some(protocol) {
            return Err(io::Error::other("the server does not speak RESP3 any more").into());
        }
    }
    let (conn, early) = control.into_shared_conn()?;
    if !early.is_empty() {
        return Err(io::Error::other("the server sent more than it was asked for").into());
    }
    Ok(Made {
        conn,
        plain: Arc::new(plain),
        keyed,
    })
}

/// Whether the error denies the command to this user. `BUSY` does not.
fn forbids(error: &&str) -> bool {
    error.starts_with("NOAUTH") || error.starts_with("NOPERM")
}
