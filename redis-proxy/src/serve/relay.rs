//! Forwards the clients of a standby or a front to the serving cell. [`introduction`] opens each connection, and this module copies the bytes.
//! [`watch`] notices a cell that is frozen or can't be reached.

mod introduction;
pub(crate) mod watch;

pub(crate) use introduction::{
    CellLink, answer_keeper, begins_with, confirm_introduction, connect_to_cell, is_forwarded, probe_cell,
    read_first_bytes,
};

use crate::cell::access::DENIED;
use crate::cell::serving_cell::{ServingCell, WriterLocation};
use crate::serve::accept::abandoned::{SLOW_AFTER, unless_abandoned};
use crate::serve::accept::closing::{ClosingClient, discard_input};
use crate::serve::accept::incoming::{IncomingClient, TOO_MANY_CLIENTS, reject_client};
use crate::serve::accept::thread_state::{Options, ThreadContext, drain_requested};
use crate::serve::keep::ending::Ending;
use crate::session::upstream::remedy::MORE_OPEN_FILES;
use crate::session::watched::wait_until;
use futures_util::future::{FusedFuture, FutureExt};
use redoubt_env::net::{Conn, failure_code};
use redoubt_env::{Env, Retry, backoff, planted};
use redoubt_types::limits::DRAIN_CLIENTS_MAX;
use redoubt_types::warning::{FREE_PORTS, Topic, Warning};
use redoubt_types::{BootTime, Unavailable};
use std::future::ready;
use std::io;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch::Receiver;

/// The size of a read from the serving cell.
const RELAY_BYTES: usize = 8 * 1024;
/// How long to keep a silent connection to a cell that no longer serves. Replies may still arrive on it.
const LAST_REPLIES_WAIT: Duration = Duration::from_secs(1);
/// How long a connection to the serving cell may take. That cell can serve behind a link whose round trip takes a second.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// The first and the longest pause before a client tries an unreachable cell again. Each waiting client opens its own connections.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));
const CHECK_THE_PATH: &str =
    "This is normal during a takeover. If it repeats, check the firewall, --advertise and --peer-listen";
const CORRECT_THE_ADDRESS: &str = "Restart the serving `redoubt-proxy` with an `--advertise HOST:PORT` that this host reaches, and give both \
                                   proxies a `--peer-listen` or neither.";

/// Returns how long a connection to the serving cell may deliver nothing. The rest of the deadline is left for a second attempt.
fn link_patience(options: &Options) -> Duration {
    options.release_deadline * 2 / 3
}

/// Forwards a client to the cell `to`, for as long as that cell serves. If no serving cell was reached by `until`, returns the client,
/// with the bytes that were read from it. `failures` counts the client's earlier attempts.
pub(crate) async fn relay_client(
    common: &ThreadContext,
    mut arrival: IncomingClient,
    (to, until): (&ServingCell, BootTime),
    failures: &mut u32,
    retry: &mut Retry,
) -> Option<IncomingClient> {
    // A forwarded client needs a second file descriptor, as a client with a dedicated connection does.
    let Ok(_permit) = Arc::clone(&common.dedicated_permits).try_acquire_owned() else {
        reject_client(&common.env, arrival.conn, TOO_MANY_CLIENTS).await;
        return None;
    };
    let (env, location) = (&common.env, &common.writer_location);
    let peer = arrival.peer.clone();
    let (is_kept, is_remote) = (arrival.is_kept, arrival.is_remote);
    let reaching = async {
        let mut link = reach(env, &common.options, location, (&peer, is_kept), to, retry).await?;
        if is_remote && !is_kept && link.early.is_empty() {
            let is_protected = probe_cell(env, &common.options, location, to).await?;
            link.is_protected = is_protected.ok_or_else(|| io::Error::other(TOO_MANY_CLIENTS))?;
        }
        Ok(link)
    };
    let mut reaching = pin!(async {
        tokio::select! {
            biased;
            reached = reaching => Some(reached),
            () = drain_requested(common) => None,
            () = env.sleep_until(until) => Some(Err(io::Error::other("it does not answer"))),
        }
    });
    let quick = match arrival.has_waited {
        true => None,
        false => env.timeout(SLOW_AFTER, reaching.as_mut()).await.ok(),
    };
    let reached = match quick {
        Some(Some(Ok(link))) if !link.has_waited => Ok(link),
        Some(reached) => unless_abandoned(common, &mut arrival, ready(reached)).await??,
        None => unless_abandoned(common, &mut arrival, reaching).await??,
    };
    let mut link = match reached {
        Ok(reached) => reached,
        Err(error) => {
            if error.kind() != io::ErrorKind::Interrupted {
                location.borrow().record_forwarding(|it| it.has_failed = true);
                common.log.warn(format!(
                    "can't forward clients to {} at {}: {error}. {}",
                    to.cell,
                    to.address,
                    remedy_for_own_limit(&error).unwrap_or(CHECK_THE_PATH)
                ));
            }
            let pause = env.timeout(
                until.since(env.now()),
                pause_after(env, location, Some(to), failures),
            );
            let _is_late = unless_abandoned(common, &mut arrival, pause).await?;
            return Some(arrival);
        }
    };
    if is_remote && link.is_protected {
        reject_client(env, arrival.conn, DENIED).await;
        return None;
    }
    let mut first_bytes = link.login_bytes(arrival.login.take())?;
    first_bytes.extend_from_slice(&std::mem::take(&mut arrival.input));
    // A cell with too many clients sends no last byte, and has closed the client on purpose.
    let without_last_byte = match link.has_last_byte || !arrival.is_kept {
        true => Ending::Interrupted,
        false => Ending::Closed,
    };
    arrival.permit.visit().cell = Some(to.clone());
    // That cell now judges the subscriptions.
    arrival.permit.visit().lacks_subscriptions = false;
    let mut changes = location.clone();
    let is_overdue = async {
        wait_until_replaced(&mut changes, to).await;
        env.sleep(DRAIN_CLIENTS_MAX).await;
    };
    let ending = tokio::select! {
        biased;
        ending = copy_until_closed(common, (&mut arrival.conn, first_bytes), &mut link, to) => ending,
        () = is_overdue => return None,
    };
    let client = ClosingClient::new(arrival.conn, b"", ending.unwrap_or(without_last_byte));
    common.closing.close(client, arrival.permit);
    None
}

/// Copies bytes both ways, until the cell `to` has closed the connection, or is replaced or frozen and sends no more, or the client is gone.
///
/// A stopping proxy forwards no further command, and closes its sending side. The serving cell then answers every command that has run.
/// `input` has the bytes that were read from the client already. Returns the ending, if it is known.
async fn copy_until_closed(
    common: &ThreadContext,
    (client, input): (&mut Box<dyn Conn>, Vec<u8>),
    link: &mut CellLink,
    to: &ServingCell,
) -> Option<Ending> {
    let (commands, mut to_client) = tokio::io::split(client);
    let (replies, mut to_remote) = tokio::io::split(&mut link.conn);
    let (mut commands, mut replies) = (
        io::Cursor::new(input).chain(commands),
        (&link.early[..]).chain(replies),
    );
    let forwarding = async {
        tokio::select! {
            // The commands that have arrived go first, so that a pipeline stays whole.
            biased;
            // Replies may be on their way even after an error.
            _ = tokio::io::copy(&mut commands, &mut to_remote) => {}
            () = drain_requested(common) => if planted::on("standby_cuts_its_clients") { return },
        }
        drop(to_remote.shutdown().await);
        // A client may read no reply until it has sent its whole pipeline.
        drop(discard_input(&mut commands).await);
        std::future::pending::<()>().await;
    };
    let delivering = async {
        let (mut location, mut buffer) = (common.writer_location.clone(), vec![0; RELAY_BYTES]);
        let mut forwarding = location.borrow().forwarding.subscribe();
        let replaced = async {
            tokio::select! {
                biased;
                () = wait_until_replaced(&mut location, to) => {}
                () = wait_until(&mut forwarding, |it| it.silent == Some(to.holder)) => {}
            }
        };
        let mut replaced = pin!(replaced.fuse());
        // The number of bytes at the start of `buffer` that wait, because only the end of the input shows whether they are the last byte.
        let mut held = 0;
        loop {
            // A replaced cell's host may be dead. But the replies for a slow client keep coming.
            let falls_silent = async {
                if !replaced.is_terminated() {
                    replaced.as_mut().await;
                }
                common.env.sleep(LAST_REPLIES_WAIT).await;
            };
            let count = tokio::select! {
                biased;
                read = replies.read(&mut buffer[held..]) => read.inspect_err(|error| on_link_error(common, to, error)).unwrap_or(0),
                () = falls_silent => 0,
            };
            if count == 0 {
                return Ending::of_last_byte(*buffer[..held].first()?);
            }
            let last = held + count - 1;
            held = usize::from(link.has_last_byte && Ending::of_last_byte(buffer[last]).is_some());
            let written = to_client.write_all(&buffer[..last + 1 - held]).await;
            if written.is_err() || to_client.flush().await.is_err() {
                return Some(Ending::Closed);
            }
            buffer[0] = buffer[last];
        }
    };
    tokio::select! {
        biased;
        ending = delivering => ending,
        () = forwarding => None,
    }
}

/// Reports a connection that the kernel has given up.
fn on_link_error(common: &ThreadContext, to: &ServingCell, error: &io::Error) {
    if error.kind() == io::ErrorKind::TimedOut {
        common
            .writer_location
            .borrow()
            .record_forwarding(|it| it.has_failed = true);
        common.log.warn(format!(
            "a client's connection to {} at {} has stopped delivering, so the proxy gives it up: check the network, and whether a firewall \
             drops established connections",
            to.cell, to.address
        ));
    }
}

/// Works like [`connect_to_cell`] while `to` serves, and tells `retry` the result. The error is `Interrupted` if `to` may no longer serve.
pub(super) async fn reach(
    env: &Env,
    options: &Options,
    location: &Receiver<WriterLocation>,
    client: (&str, bool),
    to: &ServingCell,
    retry: &mut Retry,
) -> io::Result<CellLink> {
    let (mut changes, began) = (location.clone(), env.now());
    let reached = tokio::select! {
        biased;
        reached = connect_to_cell(env, options, location, client, to) => reached,
        () = wait_until_replaced(&mut changes, to) => {
            Err(io::Error::new(io::ErrorKind::Interrupted, "another cell has taken over meanwhile"))
        }
    };
    match &reached {
        Ok(_) => {
            retry.succeeded();
            location.borrow().record_forwarding(|it| it.silent = None);
        }
        Err(error) => {
            if error.kind() == io::ErrorKind::TimedOut {
                retry.waits(began);
            }
            let cause = format!(
                "this cell can't forward its clients to {} at {}: {error}",
                to.cell, to.address
            );
            let remedy = remedy_for_own_limit(error).unwrap_or(CORRECT_THE_ADDRESS);
            retry.failed(env.now(), Warning::new(Topic::Refusals, cause, remedy));
        }
    }
    reached
}

/// Returns the remedy for a connection that has failed at a limit of this host. The other cell is not at fault then.
fn remedy_for_own_limit(error: &io::Error) -> Option<&'static str> {
    match failure_code(error)? {
        Unavailable::OutOfPorts => Some(FREE_PORTS),
        Unavailable::OutOfFiles => Some(MORE_OPEN_FILES),
        _ => None,
    }
}

/// Waits before a client's next attempt, but only while `tried` is the serving cell. `failures` counts the client's earlier attempts.
pub(crate) async fn pause_after(
    env: &Env,
    location: &Receiver<WriterLocation>,
    tried: Option<&ServingCell>,
    failures: &mut u32,
) {
    let doublings = *failures;
    *failures = failures.saturating_add(1);
    let (pause, mut location) = (
        backoff(RETRY_PAUSES.0, RETRY_PAUSES.1, doublings),
        location.clone(),
    );
    let changed = wait_until(&mut location, |known| {
        known.other_serving_cell().as_ref() != tried
    });
    if env.timeout(pause, changed).await.is_ok() {
        *failures = 0;
    }
}

/// Waits until the process `to` no longer serves, and its last replies have had time to arrive.
pub(super) async fn last_replies(env: Env, mut location: Receiver<WriterLocation>, to: ServingCell) {
    wait_until_replaced(&mut location, &to).await;
    env.sleep(LAST_REPLIES_WAIT).await;
}

/// Waits until the process `to` no longer serves. If the same process begins a new epoch, this function keeps waiting, because that process
/// closes its old connections itself.
async fn wait_until_replaced(location: &mut Receiver<WriterLocation>, to: &ServingCell) {
    let is_replaced = |now: ServingCell| (now.holder, &now.address) != (to.holder, &to.address);
    wait_until(location, |known| {
        known.other_serving_cell().is_none_or(is_replaced)
    })
    .await;
}
