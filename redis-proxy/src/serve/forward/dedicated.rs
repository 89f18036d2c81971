//! Moves clients from a shared connection to a dedicated one, and back. A connection is *proven* once the proxy has checked that it reaches
//! the session's server process.
//!
//! When a client moves, the dedicated connection starts with the first command that the client has not run on the shared connection. The
//! client keeps its RESP version and its *names*, which are the values that it set with `CLIENT SETNAME` and `CLIENT SETINFO`. If no
//! connection is available, the client gets an error, and none of its pending commands has been executed.
//!
//! `connection` moves the bytes. [`requests`] decides what the server gets for each command, and [`replies`] holds the replies.
//! `expect` defines the one queue of expected replies, and `pairing` proves which command a reply belongs to. A client stays on its dedicated connection for as long as `sharing_rules` says.
//! The proxy cannot prove a connection while a script keeps the server busy, so `while_busy` serves the client during that time.
//! `resumed` postpones the dedicated connection of a client that comes from another master.

pub(crate) mod connection;
mod expect;
mod pairing;
pub(crate) mod replies;
pub(crate) mod requests;
mod resumed;
mod sharing_rules;
mod while_busy;

use super::bad_replies::warn_of_bad_replies;
use super::moving_client::MovingClient;
use super::reply_budget::warn_of_eviction;
use super::shared::{AnchorConnection, GroupSearch, Groups};
use crate::protocol::client_state::{ClientState, Subscriber};
use crate::serve::accept::abandoned::unless_abandoned;
use crate::serve::accept::closing::ClosingClient;
use crate::serve::accept::incoming::{IncomingClient, TOO_MANY_CLIENTS, log_no_serving_cell, reject_client};
use crate::serve::accept::thread_state::{
    ThreadContext, leave_requested, other_serving_cell, session_before_drain,
};
use crate::serve::keep::ending::Ending;
use crate::session::Session;
use crate::session::upstream::Proven;
use crate::session::upstream::protected_connections::Peers;
use bytes::BytesMut;
use connection::{Connection, Drain, Outcome};
use redoubt_env::simulation;
use redoubt_resp::request::RequestScanner;
use replies::Replies;
use requests::Requests;
use sharing_rules::SharingRules;
use std::collections::VecDeque;
use std::io;
use std::sync::Arc;
use while_busy::wait_for_proven_connection;

/// Serves a former shared client over a dedicated connection, which is `spare` if that is set. Returns the client if it goes back to
/// sharing. After a login or a `SELECT`, the client may join one of `groups`.
pub(crate) async fn serve_dedicated(
    common: Arc<ThreadContext>,
    session: Arc<Session>,
    mut moving: MovingClient,
    mut spare: Option<Proven>,
    groups: Option<Arc<Groups>>,
) -> Option<IncomingClient> {
    moving.state = moving.arrival.state();
    let permit = Arc::clone(&common.dedicated_permits).try_acquire_owned();
    if moving.arrival.login.is_some()
        && moving.arrival.subscriber().is_none()
        && spare.is_none()
        && permit.is_ok()
        && let Some(groups) = &groups
    {
        moving = Box::pin(resumed::serve_in_group(&common, &session, groups, moving)).await?;
    }
    let proven = match spare.take() {
        _ if permit.is_err() => Err(Some(TOO_MANY_CLIENTS.to_owned())),
        Some(proven) => Ok(proven),
        None => Box::pin(wait_for_proven_connection(&common, &session, &mut moving)).await,
    };
    Box::pin(serve_or_reject(&common, session, proven, moving, groups)).await
}

/// Serves a client over a dedicated connection from the start. If the session ends before the proxy has read any of the client's commands,
/// a later session serves the client. Returns the client to the caller if another cell has taken over in the meantime.
pub(crate) async fn serve_dedicated_only(
    common: &ThreadContext,
    arrival: IncomingClient,
) -> Option<IncomingClient> {
    let mut moving = MovingClient {
        scanner: RequestScanner::new(),
        first: None,
        // The default table marks no command as shareable, so the client never moves to a shared connection.
        shareable: Arc::default(),
        unsent_replies: BytesMut::new(),
        state: arrival.state(),
        arrival,
    };
    let (env, mut serving) = (&common.env, common.serving.clone());
    let until = env.now().plus(common.options.release_deadline);
    while env.now() < until {
        let left = until.since(env.now());
        let session = tokio::select! {
            biased;
            session = env.timeout(left, session_before_drain(common, &mut serving)) => session,
            _ = other_serving_cell(common) => return Some(moving.arrival),
        };
        let Ok(Some(session)) = session else {
            break;
        };
        let proven = wait_for_proven_connection(common, &session, &mut moving).await;
        let has_no_state = |rounds: VecDeque<Vec<_>>| rounds.iter().all(Vec::is_empty);
        let is_untouched = moving.scanner.at_boundary() && moving.state.rounds().is_some_and(has_no_state);
        if !matches!(proven, Err(None)) || session.ended().is_none() || !is_untouched {
            serve_or_reject(common, session, proven, moving, None).await;
            return None;
        }
    }
    log_no_serving_cell(&moving.arrival.peer);
    None
}

/// Serves a client over the connection in `proven`. If no connection was found, sends the client the reason.
async fn serve_or_reject(
    common: &ThreadContext,
    session: Arc<Session>,
    mut proven: Result<Proven, Option<String>>,
    mut moving: MovingClient,
    groups: Option<Arc<Groups>>,
) -> Option<IncomingClient> {
    let deadline = common.options.release_deadline;
    moving.arrival.permit.visit().session = Some(Arc::clone(&session));
    let subscriptions = moving
        .arrival
        .subscriber()
        .map_or(Vec::new(), |it| it.subscriptions.commands());
    let ending = loop {
        let mut connection = match proven {
            Ok(connection) => connection,
            // Send the error only if no replies are pending. Otherwise the client would mistake the error for a pending reply, or for part
            // of one.
            Err(Some(error)) if moving.unsent_replies.is_empty() => {
                reject_client(&common.env, moving.arrival.conn, &error).await;
                return None;
            }
            // The client's next command has reached no server.
            Err(None) if !session.is_open() || *common.draining.borrow() => break Ending::Drained,
            Err(_) => {
                tracing::debug!(
                    moving.arrival.peer,
                    "closing a client: it got no connection to the server in time"
                );
                return None;
            }
        };
        let repeated = async {
            connection.control.repeat(&moving.state, deadline).await?;
            connection.control.repeat_round(&subscriptions, deadline).await
        };
        match repeated.await {
            Ok(()) => return serve_proven(common, session, connection, moving, groups).await,
            // A script has begun since the connection was proven.
            Err(error) if error.kind() == io::ErrorKind::ResourceBusy => drop(connection),
            Err(error) => {
                tracing::debug!(moving.arrival.peer, %error, "closing a client: can't repeat its state on a new connection");
                break Ending::Closed;
            }
        }
        proven = Box::pin(wait_for_proven_connection(common, &session, &mut moving)).await;
    };
    let client = ClosingClient::new(moving.arrival.conn, &moving.unsent_replies, ending);
    common.closing.close(client, moving.arrival.permit);
    None
}

/// Serves a client over a proven connection. Returns the client if it no longer needs that connection. While a group serves the client,
/// this function waits for the client to come back.
async fn serve_proven(
    common: &ThreadContext,
    session: Arc<Session>,
    proven: Proven,
    mut moving: MovingClient,
    groups: Option<Arc<Groups>>,
) -> Option<IncomingClient> {
    let (client_id, arrival) = (proven.control.client_id(), &mut moving.arrival);
    let mut upstream = match proven.control.into_idle_conn() {
        Ok(upstream) => upstream,
        Err(error) => {
            tracing::debug!(arrival.peer, %error, "closing a client: its new connection to the server has failed");
            return None;
        }
    };
    let shareable = Arc::clone(&moving.shareable);
    let mut subscriber = arrival.login.take().and_then(|login| login.subscriber);
    let is_in_time = |it: &Subscriber| session.services.arrivals.admit(it.epoch, common.env.now());
    if !arrival.enter(&session, &common.env) || !subscriber.as_ref().is_none_or(is_in_time) {
        let client = ClosingClient::new(moving.arrival.conn, &moving.unsent_replies, Ending::Drained);
        common.closing.close(client, moving.arrival.permit);
        return None;
    }
    arrival.permit.visit().lacks_subscriptions = false;
    arrival
        .permit
        .update_listing(|listing| listing.set_connection(client_id, true));
    if subscriber.is_some() {
        // A later subscriber would miss the keyspace event of a read.
        Box::pin(unless_abandoned(common, arrival, session.wait_for_subscribers())).await?;
    }
    loop {
        let mut arrival = moving.arrival;
        let requests = Requests::new(
            peers_for(common, &session, &arrival),
            Arc::clone(&common.marker_prefix),
        );
        let replies = Replies::new(session.hold.waiter(), &common.marker_prefix);
        let replies = replies.with_unsent(moving.unsent_replies);
        let rules = SharingRules::after_sharing(moving.state, arrival.returns);
        let mut requests =
            requests.continue_from_shared(moving.scanner, moving.first, moving.shareable, rules);
        if let Some(subscriber) = subscriber.take() {
            simulation::reached("a subscriber goes on at the next master");
            requests.continue_subscriptions(subscriber.subscriptions);
        }
        let drain = Drain::new(client_id, &arrival, common);
        let client = (arrival.conn, arrival.input);
        let search = groups.clone().map(GroupSearch::new);
        let connection = Connection::new(common, &session, client, upstream, requests, replies, search);
        let connection = connection.with_drain(drain);
        let must_leave = leave_requested(common, &session);
        let returning = match connection
            .run((&mut arrival.permit, &arrival.peer), must_leave)
            .await
        {
            Outcome::Shares(returning) => *returning,
            Outcome::Closes(client) => {
                common.closing.close(client, arrival.permit);
                return None;
            }
            Outcome::Dropped(why) => {
                tracing::debug!(arrival.peer, why, "closed a client's connection");
                return None;
            }
            Outcome::OutOfStep(why) => {
                warn_of_bad_replies(&common.log, &arrival.peer, why);
                return None;
            }
            Outcome::Evicted => {
                warn_of_eviction(&common.log, &arrival.peer);
                return None;
            }
        };
        arrival.returns = arrival.returns.saturating_add(1);
        (arrival.conn, arrival.input, arrival.names) = (returning.client, returning.input, returning.names);
        arrival.protocol = returning.identity.protocol;
        if let Some(listing) = &arrival.permit.listing {
            listing.describe(&returning.identity, &arrival.names);
            listing.mark_active(&common.env);
            listing.set_connection(client_id, returning.reservation.is_some());
        }
        let Some(reservation) = returning.reservation else {
            return Some(arrival);
        };
        let anchor = AnchorConnection::Open(returning.upstream, common.env.now());
        let (back, anchor) = reservation.join(arrival, anchor).await?;
        (moving, upstream) = (back, anchor?);
        moving.shareable = Arc::clone(&shareable);
        moving.state = ClientState::new(returning.identity, std::mem::take(&mut moving.arrival.names));
    }
}

/// Returns the session's registry, as it applies to this client.
fn peers_for(common: &ThreadContext, session: &Session, arrival: &IncomingClient) -> Peers {
    let mut peers = session.peers.for_port(arrival.port);
    if let Some(server) = &common.server {
        peers.denied = server.borrow().warnings.denied_to(&arrival.peer);
    }
    peers
}
