//! Stays with a client while one master after another serves it, or tells the proxy that has forwarded the client how its visit has ended.

use super::closing::ClosingClient;
use super::incoming::IncomingClient;
use super::route::{ShardReplica, admit_kept_client, identify_client, other_region_serves, route_client};
use super::thread_state::{ThreadContext, drain_requested, wait_for_session};
use crate::cell::serving_cell::ServingCell;
use crate::serve::keep::ending::Ending;
use crate::serve::keep::lend::{Returned, lend};
use crate::serve::keep::{Keeper, KeptClient, login_delay};
use crate::session::client_limits::ClientLimits;
use crate::session::watched::wait_until;
use std::future::poll_fn;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

/// How long a command waits for a new master before it tries the former one, to which only the link may have failed.
const SAME_MASTER_AFTER: Duration = Duration::from_millis(500);

/// Serves a client that has just connected.
pub(super) async fn serve_client(common: Arc<ThreadContext>, replica: ShardReplica, arrival: IncomingClient) {
    let identified = Box::pin(async {
        let times_out = async {
            let session = wait_for_session(&mut common.serving.clone()).await;
            let limits: Arc<ClientLimits> = session
                .map(|it| Arc::clone(&it.services.client_limits))
                .unwrap_or_default();
            limits.wait_for_timeout(&common.env).await;
        };
        tokio::select! {
            biased;
            arrival = identify_client(&common, arrival) => arrival,
            () = times_out => None,
        }
    });
    let Some(arrival) = identified.await else {
        return;
    };
    // A client that follows the master would cut this connection at the next handover, while a command is on its way.
    let has_found_standby = common.writer_location.borrow().other_serving_cell().is_some()
        && !common.may_have_virtual_ip.load(Ordering::Relaxed);
    match &common.keeper {
        _ if arrival.wants_ending => {
            report_ending(&common, arrival).await;
        }
        Some(keeper) if !arrival.is_forwarded && (keeper.keeps_own_clients || has_found_standby) => {
            keep(&common, keeper, &replica, arrival).await;
        }
        _ => Box::pin(route_client(&common, &replica, arrival)).await,
    }
}

/// Serves a client that another proxy keeps, and then sends that proxy the last byte.
async fn report_ending(common: &ThreadContext, mut arrival: IncomingClient) -> Option<()> {
    Box::pin(admit_kept_client(common, &mut arrival)).await?;
    let (permit, (lent, returned)) = (arrival.permit.twin(), lend(Box::new(arrival.conn)));
    arrival.conn = lent;
    permit.visit().lacks_subscriptions = arrival.subscriber().is_some();
    Box::pin(route_client(common, &None, arrival)).await;
    let (returned, visit) = (returned.await.ok()?, permit.take_visit());
    let ending = match visit.session.is_none() && !returned.has_written && !visit.lacks_subscriptions {
        // No session has seen the client, so none of its commands has run.
        true => Ending::Drained,
        false => Box::pin(visit.ending(&common.env, returned.is_complete)).await,
    };
    let client = ClosingClient::new(*returned.conn, ending.last_byte(), ending);
    common.closing.close(client, permit);
    Some(())
}

/// Lends a client to each master in turn, until the client must be closed.
async fn keep(
    common: &ThreadContext,
    keeper: &Keeper,
    replica: &ShardReplica,
    arrival: IncomingClient,
) -> Option<()> {
    let IncomingClient {
        conn,
        input,
        peer,
        port,
        is_remote,
        permit,
        ..
    } = arrival;
    let mut client = Box::new(keeper.keep(&common.env, conn, input));
    let wait_max = common.options.release_deadline;
    // The epoch of the client's last master, and since when a command has waited if that master has failed.
    let (mut former_epoch, mut waiting_since) = (None, None);
    let mut has_waited = false;
    let ending = loop {
        // A shard's standby serves the client itself, and so needs the login as commands.
        let epoch = former_epoch.filter(|_| common.shard.is_none());
        let login = epoch.and_then(|epoch| client.take_login(epoch)).map(Box::new);
        let is_subscribed = client.is_subscribed();
        if is_subscribed && login.is_none() {
            break Ending::Interrupted;
        }
        permit.visit().lacks_subscriptions = is_subscribed;
        let (lent, returned) = lend(client);
        let arrival = IncomingClient {
            port,
            is_remote,
            is_kept: true,
            has_waited,
            waiting_since,
            login,
            ..IncomingClient::new(lent, peer.clone(), permit.twin())
        };
        Box::pin(route_client(common, replica, arrival)).await;
        let Returned {
            conn, is_complete, ..
        } = returned.await.ok()?;
        client = conn;
        let visit = permit.take_visit();
        // Don't make a client wait for a barrier that can't save it.
        let ending = match visit.needs_barrier() && client.obstacle(Ending::Interrupted, wait_max).is_some() {
            true => Ending::Closed,
            false => Box::pin(visit.ending(&common.env, is_complete)).await,
        };
        if let Some(why) = client.obstacle(ending, wait_max) {
            if !client.has_left() && (ending != Ending::Closed || client.may_be_refused()) {
                keeper.lost.fetch_add(1, Ordering::Relaxed);
                tracing::debug!(
                    peer,
                    why,
                    "closing a client that can't go on with the next master"
                );
            }
            // A forwarded client may not expect the close, even if the serving cell has meant it.
            break is_complete.then_some(visit.cell.map_or(ending, |_| Ending::Interrupted))?;
        }
        waiting_since = client.waiting_since().filter(|_| ending == Ending::Interrupted);
        (former_epoch, has_waited) = (visit.epoch().or(former_epoch), true);
        client.park(ending);
        let former = visit.into_cell();
        if Box::pin(wait_parked(common, keeper, &mut client, former))
            .await
            .is_none()
        {
            break ending;
        }
        keeper.resumed.fetch_add(1, Ordering::Relaxed);
    };
    let (conn, last_reply) = client.into_conn();
    common
        .closing
        .close(ClosingClient::new(conn, &last_reply, ending), permit);
    Some(())
}

/// Waits until a parked client should go to the next master. `former` is the cell to which it was forwarded. Returns `None` if the client
/// has left, or no master will come.
async fn wait_parked(
    common: &ThreadContext,
    keeper: &Keeper,
    client: &mut KeptClient,
    former: Option<ServingCell>,
) -> Option<()> {
    let (env, _parked) = (&common.env, keeper.count_parked());
    let next_master = async || {
        let (mut serving, mut location) = (common.serving.clone(), common.writer_location.clone());
        tokio::select! {
            biased;
            _ = wait_for_session(&mut serving) => {}
            () = wait_until(&mut location, |known| known.other_serving_cell().is_some_and(|it| Some(&it) != former.as_ref())) => {}
        }
    };
    let idle_delay = async {
        next_master().await;
        env.sleep(login_delay(env)).await;
    };
    let is_due = async {
        let is_subscribed = client.is_subscribed();
        tokio::select! {
            biased;
            // The next master waits for its subscribers.
            () = std::future::ready(()), if is_subscribed => {}
            has_command = poll_fn(|cx| client.poll_command(cx)) => has_command.then_some(())?,
            () = idle_delay => {}
        }
        let mut location = common.writer_location.clone();
        let has_left = wait_until(&mut location, |known| {
            former.is_none() || known.other_serving_cell() != former
        });
        let _is_same_master = env.timeout(SAME_MASTER_AFTER, has_left).await.is_err();
        env.timeout(common.options.release_deadline, async {
            if client.has_scripts() {
                client.script_turn = Arc::clone(&keeper.script_turns).acquire_owned().await.ok();
            }
        })
        .await
        .ok()
    };
    tokio::select! {
        biased;
        () = drain_requested(common) => None,
        _ = other_region_serves(common) => None,
        // A client with a command is due at once, and must not return to a session that is about to end.
        due = is_due => due.filter(|()| !*common.draining.borrow()),
    }
}
