//! Drops a client whose input ends while it waits for a master, or for the end of an outage (H38).
//!
//! Such a client has usually timed out, and repeats its command on a new connection. If the abandoned command ran too, it could overwrite
//! the result of that retry, or of a later write. A client that closes only its sending side looks the same, but has not had to wait while a
//! cell serves and the journal commits.

use super::incoming::IncomingClient;
use super::thread_state::ThreadContext;
use crate::serve::keep::{Keeper, Share};
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_env::{planted, simulation};
use redoubt_types::limits::{CLIENT_READ_BYTES_MAX, CLIENT_READ_BYTES_MIN};
use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use std::time::Duration;
use tokio::io::{AsyncRead, ReadBuf};

/// A client counts as waiting once the serving cell has not answered its proxy for this long.
pub(crate) const SLOW_AFTER: Duration = Duration::from_secs(1);

/// Reads a waiting client's input, in order to find its end.
pub(crate) struct InputWatch {
    /// The memory for a large command, behind which the end of the input waits.
    share: Option<Share>,
}

impl InputWatch {
    pub(crate) fn new(keeper: Option<&Keeper>) -> Self {
        let share = keeper.map(Keeper::share);
        InputWatch { share }
    }

    /// Appends the bytes from `conn` to `input`, as far as the memory allows. Becomes ready once the input has ended or failed.
    pub(crate) fn poll_end(
        &mut self,
        cx: &mut Context<'_>,
        conn: &mut Box<dyn Conn>,
        input: &mut BytesMut,
    ) -> Poll<()> {
        let mut fits =
            |bytes| bytes < CLIENT_READ_BYTES_MAX || self.share.as_mut().is_some_and(|it| it.set(bytes));
        // An idle client needs no buffer of its own.
        let mut scratch = [0; CLIENT_READ_BYTES_MIN];
        while fits(input.len()) && !planted::on("abandoned_write_runs") {
            let mut buffer = ReadBuf::new(&mut scratch);
            if ready!(Pin::new(&mut *conn).poll_read(cx, &mut buffer)).is_err() || buffer.filled().is_empty()
            {
                return Poll::Ready(());
            }
            input.extend_from_slice(buffer.filled());
        }
        Poll::Pending
    }
}

/// Reads the client's input while it waits for `master`. Returns `None` if that input has ended. No master may have got any of it.
pub(crate) async fn unless_abandoned<T>(
    common: &ThreadContext,
    arrival: &mut IncomingClient,
    master: impl Future<Output = T>,
) -> Option<T> {
    let mut watch = InputWatch::new(common.keeper.as_deref());
    let input_ends = poll_fn(|cx| watch.poll_end(cx, &mut arrival.conn, &mut arrival.input));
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
