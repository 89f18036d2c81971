//! Routes an accepted client to this thread's worker, to a dedicated connection, or to the cell that serves.

use super::arrival::Arrival;
use super::forward;
use super::own::serve_alone;
use super::thread_state::{Common, asked_to_drain, elsewhere, session_of};
use crate::cells::whereabouts::Elsewhere;
use std::sync::Arc;

/// Serves a client here, or forwards it to the serving cell.
pub(super) async fn serve_one(common: Arc<Common>, mut arrival: Arrival) {
    tokio::select! {
        biased; // what has arrived is still answered
        heard = forward::hear_introduction(&common, &mut arrival) => if heard.is_none() { return },
        () = asked_to_drain(&common) => return,
    }
    let mut until = common.env.now().plus(common.options.release_deadline);
    let mut is_heard = false;
    loop {
        let left = until.since(common.env.now());
        let place = match common.env.timeout(left, place(&common)).await {
            // The deadline also applies when the serving cell is known but unreachable.
            Ok(_) if left.is_zero() => break,
            Ok(Some(place)) => place,
            Ok(None) => return,
            Err(_) => break,
        };
        let Some(elsewhere) = place else {
            match serve_here(&common, arrival).await {
                Some(back) => arrival = back,
                None => return,
            }
            continue;
        };
        if !is_heard {
            let mut serving = common.serving.clone();
            is_heard = tokio::select! {
                biased;
                heard = forward::hear_first(&common, &mut arrival) => match heard {
                    Some(()) => true,
                    None => return,
                },
                // The client may be silent for long, and this cell may serve by then.
                _ = session_of(&mut serving) => false,
                () = asked_to_drain(&common) => return,
            };
            until = common.env.now().plus(common.options.release_deadline);
            continue;
        }
        match forward::pass_on(&common, arrival, &elsewhere).await {
            forward::Passed::On => return,
            forward::Passed::Back(back) => arrival = back,
        }
    }
    tracing::debug!(arrival.peer, "nothing was served up to the deadline");
}

/// Waits until some cell serves. Returns `Some(None)` for this cell, and `None` if the proxy must stop.
async fn place(common: &Common) -> Option<Option<Elsewhere>> {
    let mut serving = common.serving.clone();
    tokio::select! {
        biased;
        _ = session_of(&mut serving) => Some(None),
        elsewhere = elsewhere(common) => Some(Some(elsewhere)),
        () = asked_to_drain(common) => None,
    }
}

/// Serves a client under this cell's session. Returns the client if another cell serves by now.
async fn serve_here(common: &Common, arrival: Arrival) -> Option<Arrival> {
    if !common.options.shared {
        return serve_alone(common, arrival).await;
    }
    let patience = common.options.release_deadline;
    let peer = arrival.peer.clone();
    let shown = common.env.timeout(patience, show_in(common, arrival)).await;
    shown.unwrap_or_else(|_| {
        tracing::debug!(peer, "nothing was served up to the deadline");
        None
    })
}

/// Passes a client to the current session's worker. A later session's worker may take it too, since none of its bytes were forwarded yet.
/// Returns the client if another cell serves by now.
async fn show_in(common: &Common, mut arrival: Arrival) -> Option<Arrival> {
    let mut door = common.door.subscribe();
    loop {
        let current = tokio::select! {
            biased;
            current = door.wait_for(Option::is_some) => match current {
                Ok(current) => current.clone(),
                Err(_) => return None,
            },
            _ = elsewhere(common) => return Some(arrival),
            () = asked_to_drain(common) => return None,
        };
        let Some(worker) = current else {
            continue;
        };
        match worker.send(arrival).await {
            Ok(()) => return None,
            Err(back) => arrival = back.0,
        }
        // That worker is gone. Wait until the channel is replaced or removed.
        if door.changed().await.is_err() {
            return None;
        }
    }
}
