//! Keeps busy connections away from a host that is about to lose the virtual IP.
//!
//! After a handover, clients reconnect to the former master until the address has moved. The move resets their connections. A command that
//! this cell had forwarded would then have run without a reply. So the cell closes such clients before they have run anything.

use super::thread_state::wait_for_session;
use crate::cell::serving_cell::WriterLocation;
use crate::session::Session;
use crate::session::watched::wait_until;
use redoubt_env::Env;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// An agent learns of a new writer within 0.5 s, and removes the address 0.7 s later.
const MOVES_WITHIN: Duration = Duration::from_millis(1500);
/// The address usually reaches the new master within this time, so the client's next connection goes there.
pub(super) const CLOSE_AFTER: Duration = Duration::from_millis(100);

/// Keeps `may_be_here` true from the proxy's start, and from each session's start, until the address has moved to another cell.
pub(super) async fn follow(
    env: Env,
    mut serving: watch::Receiver<Option<Arc<Session>>>,
    mut location: watch::Receiver<WriterLocation>,
    may_be_here: Arc<AtomicBool>,
) {
    loop {
        let moved = async {
            wait_until(&mut location, |known| known.other_serving_cell().is_some()).await;
            env.sleep(MOVES_WITHIN).await;
            may_be_here.store(false, Ordering::Relaxed);
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            session = wait_for_session(&mut serving) => if session.is_none() { return },
            () = moved => {}
        }
        may_be_here.store(true, Ordering::Relaxed);
        wait_until(&mut serving, Option::is_none).await;
    }
}
