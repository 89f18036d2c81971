//! Routes an accepted client to this thread's worker, to a dedicated connection, to this cell's replica, or to the cell that serves.

use super::abandoned::unless_abandoned;
use super::incoming::{IncomingClient, log_no_serving_cell};
use super::thread_state::{ThreadContext, drain_requested, other_serving_cell, wait_for_session};
use super::{protected, read_only, virtual_ip};
use crate::cell::serving_cell::ServingCell;
use crate::protocol::port_kind::PortKind;
use crate::serve::forward::dedicated::serve_dedicated_only;
use crate::serve::incoming_link::serve_if_link;
use crate::serve::keep::ending::Ending;
use crate::serve::relay;
use crate::serve::replica::{Replica, ReplicaClient};
use crate::session::Session;
use crate::session::subscribers::ARRIVALS_MAX;
use crate::session::watched::wait_until;
use std::sync::Arc;
use std::sync::atomic::Ordering;

/// The replica of a shard's standby, with this thread's number.
pub(super) type ShardReplica = Option<(Arc<Replica>, usize)>;

/// Finds out whether another proxy has opened the connection. Returns `None` if the connection has no client to serve.
pub(super) async fn identify_client(
    common: &ThreadContext,
    mut arrival: IncomingClient,
) -> Option<IncomingClient> {
    // A busy front may introduce a subscriber late. Taken for an ordinary client, that subscriber would wait for itself.
    let admits_clients = async {
        if common.shard.is_none() {
            let _may_be_late = Box::pin(common.env.timeout(ARRIVALS_MAX, serving_location(common))).await;
        }
        let session = common.serving.borrow().clone();
        if let Some(session) = session {
            Box::pin(session.wait_for_subscribers()).await;
        }
    };
    tokio::select! {
        biased; // Input that has already arrived from the client takes priority over a request to drain.
        read = relay::confirm_introduction(common, &mut arrival, admits_clients) => read?,
        () = drain_requested(common) => return None,
    }
    if common.shard.is_some() {
        arrival = Box::pin(serve_if_link(common, arrival)).await?;
        tokio::select! {
            biased;
            // The client may have reached the other cell over TLS.
            is_forwarded = relay::is_forwarded(&mut arrival) => if is_forwarded? { arrival.port = PortKind::Tls },
            () = drain_requested(common) => return None,
        }
    }
    Some(arrival)
}

/// Answers the proxy that keeps a client, as soon as this cell can serve the client. That proxy sends no command before, so it can take the
/// client elsewhere if this cell fails during its takeover. Returns `None` if this cell does not serve the client.
pub(super) async fn admit_kept_client(common: &ThreadContext, arrival: &mut IncomingClient) -> Option<()> {
    let (env, deadline) = (&common.env, common.options.release_deadline);
    arrival.has_waited = !is_location_known(common);
    let is_served = match env.timeout(deadline, serving_location(common)).await.ok()? {
        Location::Here | Location::OtherRegion(_) => true,
        Location::Cell(_) => false,
        Location::Stopping => return None,
    };
    let is_protected = match common.server.as_ref().filter(|_| is_served) {
        Some(server) => protected::is_protected(env, &common.options, server).await?,
        None => false,
    };
    env.timeout(deadline, relay::answer_keeper(arrival, is_served, is_protected))
        .await
        .ok()?
}

/// Serves a client here, or forwards it to the serving cell. The function may return while another task serves the client.
pub(super) async fn route_client(
    common: &ThreadContext,
    replica: &ShardReplica,
    mut arrival: IncomingClient,
) {
    if let Some(shard) = &common.shard {
        let why_read_only = common.writer_location.borrow().why_read_only();
        if let Some(why) = why_read_only {
            return Box::pin(read_only::serve(common, arrival, why, Some(shard))).await;
        }
        arrival.conn = crate::serve::redirect::wrap(shard, arrival.conn, arrival.port);
        if let Some((replica, thread)) = replica {
            Box::pin(serve_in_shard(common, replica, *thread, arrival)).await;
            return;
        }
    }
    let since = arrival.waiting_since;
    let deadline = || {
        since
            .unwrap_or(common.env.now())
            .plus(common.options.release_deadline)
    };
    let mut until = deadline();
    // A client with a login has sent its first bytes to a former master.
    let (mut has_first_bytes, mut failures, mut retry) = (arrival.login.is_some(), 0, common.env.retry());
    loop {
        if !arrival.input.is_empty() && common.writer_location.borrow().other_serving_cell().is_none() {
            retry.waits(common.env.now());
        }
        let left = until.since(common.env.now());
        let locating = common.env.timeout(left, serving_location(common));
        let located = match arrival.has_waited || !is_location_known(common) {
            true => unless_abandoned(common, &mut arrival, locating).await,
            false => Some(locating.await),
        };
        let Some(located) = located else { return };
        let serving_location = match located {
            // The deadline also applies when the serving cell is known but unreachable.
            Ok(_) if left.is_zero() => break,
            Ok(Location::Here) => None,
            Ok(Location::Cell(cell)) => Some(cell),
            Ok(Location::OtherRegion(why)) => {
                return Box::pin(read_only::serve(common, arrival, why, None)).await;
            }
            Ok(Location::Stopping) => return,
            Err(_) => break,
        };
        let returned = match serving_location {
            None => {
                retry.succeeded();
                serve_here(common, arrival).await
            }
            // No client is forwarded twice.
            Some(_) if arrival.wants_ending => return,
            Some(_) if !arrival.is_kept && common.may_have_virtual_ip.load(Ordering::Relaxed) => {
                return common.env.sleep(virtual_ip::CLOSE_AFTER).await;
            }
            Some(cell) if has_first_bytes => {
                relay::relay_client(common, arrival, (&cell, until), &mut failures, &mut retry).await
            }
            Some(_) => {
                let mut serving = common.serving.clone();
                has_first_bytes = tokio::select! {
                    biased;
                    read = relay::read_first_bytes(common, &mut arrival) => match read {
                        Some(()) => true,
                        None => return,
                    },
                    // The client may send nothing for a long time. This cell may become the serving cell during that wait.
                    _ = wait_for_session(&mut serving) => false,
                    () = drain_requested(common) => return,
                };
                until = deadline();
                continue;
            }
        };
        let Some(returned) = returned else { return };
        arrival = returned;
    }
    log_no_serving_cell(&arrival.peer);
}

/// Serves a shard's client as the master, or else as a replica.
async fn serve_in_shard(
    common: &ThreadContext,
    replica: &Replica,
    thread: usize,
    mut arrival: IncomingClient,
) -> Option<()> {
    let mut serving = common.serving.clone();
    loop {
        tokio::select! {
            biased;
            _ = wait_for_session(&mut serving) => {}
            // The client's next connection is redirected. On this one, each `MOVED` would get an address of this region.
            _ = other_region_serves(common) => return None,
            () = replica.cell.wait_until_standby() => break,
            () = drain_requested(common) => return None,
            () = common.env.sleep(common.options.release_deadline) => return None,
        }
        arrival = serve_here(common, arrival).await?;
    }
    relay::read_first_bytes(common, &mut arrival).await?;
    let client = ReplicaClient {
        conn: arrival.conn,
        input: arrival.input,
        peer: arrival.peer,
        port: arrival.port,
        thread,
    };
    let drains = async {
        tokio::select! {
            biased;
            () = drain_requested(common) => {}
            _ = other_region_serves(common) => {}
        }
    };
    if replica.serve(client, drains).await {
        arrival.permit.visit().ending = Ending::Interrupted;
    }
    Some(())
}

/// Where a client is served.
enum Location {
    Here,
    Cell(ServingCell),
    /// No cell of this journal will serve, for this reason.
    OtherRegion(&'static str),
    /// The proxy must stop.
    Stopping,
}

/// Whether [`serving_location`] needs no wait for a master.
fn is_location_known(common: &ThreadContext) -> bool {
    let known = common.writer_location.borrow();
    let is_elsewhere = known.other_serving_cell().is_some() || known.why_read_only().is_some();
    is_elsewhere
        || common
            .serving
            .borrow()
            .as_ref()
            .is_some_and(|session| session.is_open())
}

async fn serving_location(common: &ThreadContext) -> Location {
    let mut serving = common.serving.clone();
    tokio::select! {
        biased;
        _ = wait_for_session(&mut serving) => Location::Here,
        cell = other_serving_cell(common) => Location::Cell(cell),
        why = other_region_serves(common) => Location::OtherRegion(why),
        () = drain_requested(common) => Location::Stopping,
    }
}

pub(super) async fn other_region_serves(common: &ThreadContext) -> &'static str {
    let mut why = None;
    wait_until(&mut common.writer_location.clone(), |known| {
        why = known.why_read_only();
        why.is_some()
    })
    .await;
    why.unwrap_or_default()
}

/// Serves a client under this cell's session. If another cell has started to serve meanwhile, returns the client to the caller.
async fn serve_here(common: &ThreadContext, mut arrival: IncomingClient) -> Option<IncomingClient> {
    if let Some(server) = common.server.as_ref().filter(|_| arrival.is_remote) {
        let admitted = protected::admit_remote(&common.env, &common.options, server, arrival.conn);
        arrival.conn = Box::pin(admitted).await?;
    }
    let session = common.serving.borrow().clone();
    if let Some(session) = session {
        Box::pin(let_subscribers_in_first(common, &session, &mut arrival)).await?;
    }
    if !common.options.shared {
        return Box::pin(serve_dedicated_only(common, arrival)).await;
    }
    let peer = arrival.peer.clone();
    let sending = send_to_worker(common, arrival);
    let sent = common.env.timeout(common.options.release_deadline, sending).await;
    sent.inspect_err(|_| log_no_serving_cell(&peer)).ok()?
}

/// Makes a client wait while the session waits for subscribers. Returns `None` if the client is gone, or is a subscriber that comes too late.
async fn let_subscribers_in_first(
    common: &ThreadContext,
    session: &Session,
    arrival: &mut IncomingClient,
) -> Option<()> {
    let arrivals = &session.services.arrivals;
    if let Some(subscriber) = arrival.subscriber() {
        return arrivals
            .expects(subscriber.epoch, common.env.now())
            .then(|| arrivals.note_arrival());
    }
    match arrivals.is_waiting() {
        true => unless_abandoned(common, arrival, session.wait_for_subscribers()).await,
        false => Some(()),
    }
}

/// Passes a client to the current session's worker. If that session ends first, the worker of a later session may take the client. That is
/// safe, because none of the client's bytes were forwarded yet. If another cell has started to serve meanwhile, returns the client to the
/// caller.
async fn send_to_worker(common: &ThreadContext, mut arrival: IncomingClient) -> Option<IncomingClient> {
    let mut worker_sender = common.worker_sender.subscribe();
    loop {
        let worker = tokio::select! {
            biased;
            current = async { worker_sender.wait_for(Option::is_some).await.ok()?.clone() } => current?,
            _ = other_serving_cell(common) => return Some(arrival),
            why = other_region_serves(common) => {
                Box::pin(read_only::serve(common, arrival, why, None)).await;
                return None;
            }
            () = drain_requested(common) => return None,
        };
        match worker.send(arrival).await {
            Ok(()) => return None,
            Err(returned) => arrival = returned.0,
        }
        // That worker is gone. Wait until the channel is replaced or removed.
        worker_sender.changed().await.ok()?;
    }
}
