//! Drops a client whose input ends while it waits for a master.
//!
//! Such a client has usually timed out, and repeats its command on a new connection. If the abandoned command ran too, it could overwrite
//! the result of that retry, or of a later write. A client that closes only its sending side looks the same, but has not had to wait while a
//! cell serves.

use super::incoming::IncomingClient;
use super::thread_state::ThreadContext;
use redoubt_env::{planted, simulation};
use redoubt_types::limits::CLIENT_READ_BYTES_MAX;
use std::future::pending;
use std::time::Duration;

/// A client counts as waiting once the serving cell has not answered its proxy for this long.
pub(crate) const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Reads the client's input while it waits for `master`. Returns `None` if that input has ended. No master may have got any of it.
pub(crate) async fn unless_abandoned<T>(
    common: &ThreadContext,
    arrival: &mut IncomingClient,
    master: impl Future<Output = T>,
) -> Option<T> {
    let input_ends = async {
        // The end of the input waits behind a large command.
        let mut share = common.keeper.as_ref().map(|keeper| keeper.share());
        let mut fits =
            |bytes| bytes < CLIENT_READ_BYTES_MAX || share.as_mut().is_some_and(|it| it.set(bytes));
        while fits(arrival.input.len()) && !planted::on("abandoned_write_runs") {
            if arrival.read().await.is_none() {
                return;
            }
        }
        pending().await
    };
    let found = tokio::select! {
        biased;
        () = input_ends => None,
        found = master => Some(found),
    };
    arrival.has_waited = !arrival.input.is_empty();
    if found.is_none() && arrival.has_waited {
        simulation::reached("an abandoned command is dropped");
        tracing::debug!(
            arrival.peer,
            "dropping a client that has closed its connection while it waited for a master"
        );
    }
    found
}
