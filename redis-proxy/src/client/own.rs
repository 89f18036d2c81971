//! Moves clients to a dedicated connection and back. A *proven* connection is known to reach the session's server process.
//!
//! A client that comes from a shared connection continues after its last command there, with the same names and RESP version. If no
//! connection is available, the client gets an error, and none of its pending commands has been executed.

use super::arrival::{Arrival, TOO_MANY, turn_away};
use super::budget::warn_of_eviction;
use super::connection::{Connection, Ended};
use super::desk::{self, Desk};
use super::protocol::{Protocol, version_of};
use super::replies::Replies;
use super::requests::Requests;
use super::shared::Names;
use super::shared::plain::Plain;
use super::thread_state::{Common, asked_to_leave, elsewhere, session_before_drain};
use crate::session::Session;
use crate::upstream::{Control, ProveError, Proven, prove_for_client};
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_resp::request::{RequestHead, RequestScanner};
use redoubt_types::limits::UPSTREAM_RETRY_PAUSE;
use std::io;
use std::sync::Arc;
use std::time::Duration;

/// A client that is moving to a dedicated connection.
pub(super) struct Moving {
    pub(super) arrival: Arrival,
    pub(super) moved: Moved,
    /// A spare connection, if one was available.
    pub(super) spare: Option<Proven>,
}

/// A moving client's position in its requests.
pub(super) struct Moved {
    /// The scanner, which holds the bytes of `first`.
    pub(super) scanner: RequestScanner,
    /// The client's next command, if its head was already scanned.
    pub(super) first: Option<RequestHead>,
    pub(super) plain: Arc<Plain>,
    /// Released replies that the client has not yet taken.
    pub(super) owed: BytesMut,
    /// The state that the client set up while the server was busy.
    pub(super) desk: Desk,
}

/// Serves a former shared client over a dedicated connection. Returns the client if it goes back to sharing.
pub(super) async fn serve_own(
    common: Arc<Common>,
    session: Arc<Session>,
    mut moving: Moving,
) -> Option<Arrival> {
    let room = Arc::clone(&common.own).try_acquire_owned();
    let proven = match moving.spare.take() {
        _ if room.is_err() => Err(Some(TOO_MANY.to_owned())),
        Some(proven) => Ok(proven),
        None => desk::reach(&common, &session, &mut moving).await,
    };
    go_on(&common, session, proven, moving).await
}

/// Serves a client over a dedicated connection from the start. If the session ends before any of its commands was read, a later session
/// serves it. Returns the client if another cell serves by now.
pub(super) async fn serve_alone(common: &Common, arrival: Arrival) -> Option<Arrival> {
    let mut moving = Moving {
        arrival,
        moved: Moved {
            scanner: RequestScanner::new(),
            first: None,
            // An empty table marks no command as shareable, so the client never moves to a shared connection.
            plain: Arc::default(),
            owed: BytesMut::new(),
            desk: Desk::default(),
        },
        spare: None,
    };
    let (env, mut serving) = (&common.env, common.serving.clone());
    let until = env.now().plus(common.options.release_deadline);
    while env.now() < until {
        let left = until.since(env.now());
        let session = tokio::select! {
            biased;
            session = env.timeout(left, session_before_drain(common, &mut serving)) => session,
            _ = elsewhere(common) => return Some(moving.arrival),
        };
        let Ok(Some(session)) = session else {
            break;
        };
        let proven = desk::reach(common, &session, &mut moving).await;
        let is_untouched = moving.moved.scanner.at_boundary() && moving.moved.desk.is_untouched();
        if !matches!(proven, Err(None)) || session.ended().is_none() || !is_untouched {
            go_on(common, session, proven, moving).await;
            return None;
        }
    }
    tracing::debug!(moving.arrival.peer, "nothing was served up to the deadline");
    None
}

/// Serves a client over the connection that was found for it, or sends it the reason why there is none.
async fn go_on(
    common: &Common,
    session: Arc<Session>,
    proven: Result<Proven, Option<String>>,
    moving: Moving,
) -> Option<Arrival> {
    let (arrival, deadline) = (moving.arrival, common.options.release_deadline);
    let mut proven = match proven {
        Ok(proven) => proven,
        // Send the error only if no replies are pending. Otherwise the client would mistake it for one of them, or for part of one.
        Err(Some(error)) if moving.moved.owed.is_empty() => {
            turn_away(&common.env, arrival.conn, &error).await;
            return None;
        }
        Err(_) => {
            tracing::debug!(arrival.peer, "no connection to the server up to the deadline");
            return None;
        }
    };
    if let Err(error) = introduce(&mut proven, &arrival.names, arrival.protocol, deadline).await {
        tracing::debug!(arrival.peer, %error, "the server was not told who the client is");
        return None;
    }
    if let Err(error) = moving.moved.desk.say_again(&mut proven.control).await {
        tracing::debug!(arrival.peer, %error, "the server was not told what the client had said");
        return None;
    }
    serve_proven(common, session, proven, arrival, moving.moved).await
}

/// Restores the client's names and RESP version on its dedicated connection.
async fn introduce(
    proven: &mut Proven,
    names: &Names,
    protocol: Protocol,
    deadline: Duration,
) -> io::Result<()> {
    let mut commands = names.commands();
    if protocol == Protocol::Resp3 {
        commands.insert(0, vec![b"HELLO", b"3"]);
    }
    if commands.is_empty() {
        return Ok(());
    }
    let commands: Vec<&[&[u8]]> = commands.iter().map(Vec::as_slice).collect();
    let answers = proven.control.call_all(&commands, deadline).await?;
    // Only the reply to `HELLO` matters. Errors in setting the names are ignored.
    let granted =
        protocol == Protocol::Resp2 || answers.first().and_then(version_of) == Some(Protocol::Resp3);
    if granted {
        Ok(())
    } else {
        Err(io::Error::other("the server does not speak RESP3 any more"))
    }
}

/// Retries until it has a proven connection to this session's server.
///
/// # Errors
/// The server's own error when it refuses the connection. `None` when the session is over.
pub(super) async fn prove_within(common: &Common, session: &Session) -> Result<Proven, Option<String>> {
    while session.ended().is_none() {
        match prove_for_client(session, &common.env).await {
            Ok(proven) => return Ok(proven),
            Err(ProveError::Refused(error)) => return Err(Some(error)),
            Err(ProveError::Changed(_)) => return Err(None),
            Err(ProveError::Unavailable(error)) => {
                tracing::debug!(%error, "connection for a client");
                common.env.sleep(UPSTREAM_RETRY_PAUSE).await;
            }
        }
    }
    Err(None)
}

/// Serves a client over a proven connection. Returns the client if it no longer needs that connection.
async fn serve_proven(
    common: &Common,
    session: Arc<Session>,
    proven: Proven,
    arrival: Arrival,
    moved: Moved,
) -> Option<Arrival> {
    let Arrival {
        conn,
        peer,
        input,
        names,
        protocol,
        mut permit,
    } = arrival;
    permit.enter(&session.presence);
    let leaves = asked_to_leave(common, &session);
    let connection = match connect(common, session, proven, (conn, input), moved, names) {
        Ok(connection) => connection,
        Err(error) => {
            tracing::debug!(peer, %error, "no connection to the server");
            return None;
        }
    };
    match connection.run(&mut permit.charge, leaves).await {
        Ok(loose) => Some(Arrival {
            conn: loose.client,
            peer,
            input: loose.input,
            names: loose.names,
            protocol: match loose.unsure {
                None => protocol,
                Some(upstream) => protocol_at(common, upstream).await?,
            },
            permit,
        }),
        Err(Ended::Dropped(why)) => {
            tracing::debug!(peer, why, "client connection dropped");
            None
        }
        Err(Ended::Evicted) => {
            warn_of_eviction(&common.log, &peer);
            None
        }
        Err(_) => None,
    }
}

/// Asks an idle connection for its RESP version. Returns `None` if the server does not report it.
async fn protocol_at(common: &Common, upstream: Box<dyn Conn>) -> Option<Protocol> {
    let mut control = Control::over(&common.env, upstream);
    let answer = control.call(&[b"HELLO"], common.options.release_deadline).await;
    answer.ok().and_then(|answer| version_of(&answer))
}

fn connect(
    common: &Common,
    session: Arc<Session>,
    proven: Proven,
    (client, input): (Box<dyn Conn>, BytesMut),
    moved: Moved,
    names: Names,
) -> io::Result<Connection> {
    let (upstream, early) = proven.into_conn()?;
    if !early.is_empty() {
        return Err(io::Error::other("the server sent more than it was asked for"));
    }
    let requests = Requests::new(session.peers.clone(), Arc::clone(&common.marker_prefix));
    let mut requests = requests.moved(moved.scanner, moved.first, moved.plain, names);
    let replies = Replies::new(session.hold.waiter(), &common.marker_prefix);
    let mut replies = replies.behind(moved.owed);
    moved.desk.resume(&mut requests, &mut replies);
    let deadline = common.options.release_deadline;
    Ok(Connection::new(
        common.env.clone(),
        session,
        deadline,
        (client, input),
        upstream,
        requests,
        replies,
    ))
}
