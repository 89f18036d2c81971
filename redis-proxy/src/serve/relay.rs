//! Forwards a standby's clients to the serving cell.
//!
//! ```text
//! client ─ first bytes ─▶ this cell ─ ECHO of a marker that only cells send ─▶ the serving cell
//!                                   ◀─ its reply ─ from here on, bytes are copied both ways
//! ```
//!
//! No client is forwarded twice: a standby that receives the marker refuses it and closes the connection. So a standby must read a client's
//! first bytes before it forwards the client. Waiting for these bytes adds no delay, because a client always sends before it receives.
//!
//! The serving cell is the journal's *writer*. After a writer has died, a stock server or another journal's cell may listen at its address
//! (H26). So the standby first sends an *introduction* that names the writer's holder id and the cluster id. The standby forwards a client
//! only if the other proxy confirms both. The holder id alone proves too little: a journal that an earlier release has recovered still names
//! the last writer of the old cluster, and that writer may go on serving the old cluster.
//!
//! A writer of an earlier release can't confirm a holder id. It can confirm only its journal's name, and only if that name is not
//! `default`. The standby forwards clients to such a writer only while that writer keeps renewing its lease.

use crate::cell::holder;
use crate::cell::serving_cell::{ServingCell, WriterLocation};
use crate::serve::accept::closing::{ClosingClient, discard_input};
use crate::serve::accept::incoming::{IncomingClient, TOO_MANY_CLIENTS, reject_client};
use crate::serve::accept::thread_state::{Options, ThreadContext, drain_requested};
use crate::session::watched::wait_until;
use bytes::{Buf, BytesMut};
use futures_util::future::{FusedFuture, FutureExt};
use redoubt_env::net::Conn;
use redoubt_env::{Env, Retry, backoff, planted};
use redoubt_resp::stream::encoded;
use redoubt_types::limits::{CLIENT_LINGER, CLIENT_READ_BYTES_MIN, DRAIN_CLIENTS_MAX};
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{ClusterId, HolderId, JournalName};
use std::io;
use std::net::SocketAddr;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// The command that a cell sends before the client's first byte. Every server replies to it, even without a login.
const FORWARD_MARKER: &[u8] = b"*2\r\n$4\r\nECHO\r\n$27\r\nREDOUBT-PASSED-ON-BY-A-CELL\r\n";
/// A standby's reply to `FORWARD_MARKER`.
const STANDBY: &[u8] = b"-STANDBY this cell does not serve\r\n";
/// The start of an introduction. The name of a holder or of a journal follows. A server replies to it with an error.
const INTRODUCTION: &[u8] = b"*3\r\n$4\r\nECHO\r\n$15\r\nREDOUBT-JOURNAL\r\n";
/// A proxy's reply to an introduction that names it or its journal. No server sends this reply.
const CONFIRMED: &[u8] = b"+SAME-JOURNAL\r\n";
/// How long a cell of the journal `default` waits for an introduction on a new connection. After this time, the cell serves the connection
/// as an ordinary client. A standby whose introduction arrives too late tries again.
const INTRODUCTION_WAIT: Duration = Duration::from_millis(50);
/// How long a connection to the serving cell may take. That cell can serve behind a link whose round trip takes a second.
const CONNECT_DEADLINE: Duration = Duration::from_secs(2);
/// The longest reply to `FORWARD_MARKER`.
const REPLY_BYTES_MAX: usize = 1024;
/// The size of a read from the serving cell.
const RELAY_BYTES: usize = 8 * 1024;
/// How long to keep a silent connection to a cell that no longer serves. Replies may still arrive on it.
const LAST_REPLIES_WAIT: Duration = Duration::from_secs(1);
/// The first and the longest pause before a client tries an unreachable cell again. Each waiting client opens its own connections.
const RETRY_PAUSES: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(500));

/// Returns the most specific introduction that `writer` can confirm: its holder id if possible, and otherwise the journal's name.
fn introduction_for(journal: &JournalName, cluster: Option<ClusterId>, writer: HolderId) -> Option<Vec<u8>> {
    match holder::confirms_itself(writer) {
        _ if planted::on("h26_forwards_to_any_server") => None,
        true => Some(introduction_of_holder(writer, cluster)),
        false => introduction_of_journal(journal),
    }
}

/// Returns `None` for the journal `default`. In earlier releases, the cells of that journal neither send nor confirm an introduction.
fn introduction_of_journal(journal: &JournalName) -> Option<Vec<u8>> {
    (!journal.is_default()).then(|| introduction(journal.as_str()))
}

/// Returns the introduction that names `holder` and its cluster. This name contains a space character and a journal's name never does, so
/// the two can't be confused.
fn introduction_of_holder(holder: HolderId, cluster: Option<ClusterId>) -> Vec<u8> {
    match cluster.filter(|_| !planted::on("h26_writer_of_any_cluster")) {
        Some(cluster) => introduction(&format!("holder {} of {cluster}", holder.get())),
        None => introduction(&format!("holder {}", holder.get())),
    }
}

fn introduction(name: &str) -> Vec<u8> {
    let command = encoded(&[b"ECHO", b"REDOUBT-JOURNAL", name.as_bytes()]);
    debug_assert!(
        command.starts_with(INTRODUCTION),
        "{command:?} is not an introduction"
    );
    command.into()
}

/// Reads until it is clear whether `input` begins with `expected`. Returns `None` when the other side is gone.
pub(crate) async fn begins_with(
    conn: &mut Box<dyn Conn>,
    input: &mut BytesMut,
    expected: &[u8],
) -> Option<bool> {
    while input.len() < expected.len() && expected.starts_with(input) {
        input.reserve(CLIENT_READ_BYTES_MIN);
        conn.read_buf(input).await.ok().filter(|read| *read > 0)?;
    }
    Some(input.starts_with(expected))
}

/// Confirms an introduction that names this process or its journal. Returns `None` when the client is gone, or is a cell that looks for
/// another writer.
pub(crate) async fn confirm_introduction(common: &ThreadContext, arrival: &mut IncomingClient) -> Option<()> {
    let journal_introduction = introduction_of_journal(&common.options.journal);
    if journal_introduction.is_none() {
        let begun = begins_with(&mut arrival.conn, &mut arrival.input, INTRODUCTION);
        // Serve the connection as an ordinary client unless it begins with an introduction. This includes a client that sends part of a
        // command and then closes. The server decides what to do with those bytes.
        if !matches!(common.env.timeout(INTRODUCTION_WAIT, begun).await, Ok(Some(true))) {
            return Some(());
        }
    }
    let holder_introduction = {
        let location = common.writer_location.borrow();
        introduction_of_holder(location.own_holder(), location.cluster())
    };
    for introduction in std::iter::once(&holder_introduction).chain(&journal_introduction) {
        if begins_with(&mut arrival.conn, &mut arrival.input, introduction).await? {
            arrival.input.advance(introduction.len());
            arrival.is_forwarded = true;
            return arrival.conn.write_all(CONFIRMED).await.ok();
        }
    }
    read_first_bytes(common, arrival).await
}

/// Reads a client's first bytes. Returns `None` when the client is gone. If the client is another cell, refuses that cell and returns
/// `None` too.
pub(crate) async fn read_first_bytes(common: &ThreadContext, arrival: &mut IncomingClient) -> Option<()> {
    let IncomingClient { conn, input, .. } = arrival;
    if begins_with(conn, input, FORWARD_MARKER).await? || begins_with(conn, input, INTRODUCTION).await? {
        let refusal = arrival.conn.write_all(STANDBY);
        // Ignore the result: the other side closes too.
        let _ = common.env.timeout(CLIENT_LINGER, refusal).await;
        return None;
    }
    Some(())
}

/// Forwards a client to the cell `to`, for as long as that cell serves. If no serving cell was reached, returns the client, with the bytes
/// that were read from it. `failures` counts the client's earlier attempts.
pub(crate) async fn relay_client(
    common: &ThreadContext,
    mut arrival: IncomingClient,
    to: &ServingCell,
    failures: &mut u32,
    retry: &mut Retry,
) -> Option<IncomingClient> {
    // A forwarded client needs a second file descriptor, as a client with a dedicated connection does.
    let Ok(_permit) = Arc::clone(&common.dedicated_permits).try_acquire_owned() else {
        reject_client(&common.env, arrival.conn, TOO_MANY_CLIENTS).await;
        return None;
    };
    let (env, location) = (&common.env, &common.writer_location);
    let reached = tokio::select! {
        biased;
        reached = reach(env, &common.options, location, &arrival.peer, to, retry) => reached,
        () = drain_requested(common) => return None,
    };
    let (mut remote, early) = match reached {
        Ok(reached) => reached,
        Err(error) => {
            if error.kind() != io::ErrorKind::Interrupted {
                common.log.warn(format!(
                    "can't forward clients to {} at {}: {error}. This is normal during a takeover. If it repeats, check the firewall, \
                     --advertise and --peer-listen",
                    to.cell, to.address
                ));
            }
            pause_after(env, location, Some(to), failures).await;
            return Some(arrival);
        }
    };
    remote.write_all(&arrival.input).await.ok()?;
    arrival.conn.write_all(&early).await.ok()?;
    let mut changes = location.clone();
    let is_overdue = async {
        wait_until_replaced(&mut changes, to).await;
        env.sleep(DRAIN_CLIENTS_MAX).await;
    };
    tokio::select! {
        biased;
        () = copy_until_closed(common, &mut arrival.conn, &mut remote, to) => {}
        () = is_overdue => return None,
    }
    let client = ClosingClient {
        conn: arrival.conn,
        released: BytesMut::new(),
        is_drained: true,
    };
    common.closing.close(client, arrival.permit);
    None
}

/// Copies bytes both ways, until the cell `to` has closed the connection, or is replaced and silent, or the client is gone.
///
/// A stopping proxy forwards no further command, and closes its sending side. The serving cell then answers every command that has run.
async fn copy_until_closed(
    common: &ThreadContext,
    client: &mut Box<dyn Conn>,
    remote: &mut Box<dyn Conn>,
    to: &ServingCell,
) {
    let (mut commands, mut to_client) = tokio::io::split(client);
    let (mut replies, mut to_remote) = tokio::io::split(remote);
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
        let mut replaced = pin!(wait_until_replaced(&mut location, to).fuse());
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
                read = replies.read(&mut buffer) => read.ok().filter(|count| *count > 0)?,
                () = falls_silent => return None::<()>,
            };
            to_client.write_all(&buffer[..count]).await.ok()?;
            to_client.flush().await.ok()?;
        }
    };
    tokio::select! {
        biased;
        _ = delivering => {}
        () = forwarding => {}
    }
}

/// Works like [`connect_to_cell`] while `to` serves, and tells `retry` the result. The error is `Interrupted` if `to` may no longer serve.
pub(super) async fn reach(
    env: &Env,
    options: &Options,
    location: &watch::Receiver<WriterLocation>,
    peer: &str,
    to: &ServingCell,
    retry: &mut Retry,
) -> io::Result<(Box<dyn Conn>, BytesMut)> {
    if location.borrow().may_be_gone(env.now()) {
        return Err(io::ErrorKind::Interrupted.into());
    }
    let (mut changes, began) = (location.clone(), env.now());
    let reached = tokio::select! {
        biased;
        reached = connect_to_cell(env, options, location, peer, to) => reached,
        () = wait_until_replaced(&mut changes, to) => {
            Err(io::Error::new(io::ErrorKind::Interrupted, "another cell has taken over meanwhile"))
        }
    };
    match &reached {
        Ok(_) => retry.succeeded(),
        Err(error) => {
            if error.kind() == io::ErrorKind::TimedOut {
                retry.waits(began);
            }
            let cause = format!(
                "this cell can't forward its clients to {} at {}: {error}",
                to.cell, to.address
            );
            let remedy = "Restart the serving `redoubt-proxy` with an `--advertise HOST:PORT` that this host reaches, and give both \
                          proxies a `--peer-listen` or neither.";
            retry.failed(env.now(), Warning::new(Topic::Refusals, cause, remedy));
        }
    }
    reached
}

/// Waits before a client's next attempt, but only while `tried` is the serving cell. `failures` counts the client's earlier attempts.
pub(crate) async fn pause_after(
    env: &Env,
    location: &watch::Receiver<WriterLocation>,
    tried: Option<&ServingCell>,
    failures: &mut u32,
) {
    // Such an attempt opens no connection, and nothing announces the writer's next renewal.
    let doublings = *failures * u32::from(!location.borrow().may_be_gone(env.now()));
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
pub(super) async fn last_replies(env: Env, mut location: watch::Receiver<WriterLocation>, to: ServingCell) {
    wait_until_replaced(&mut location, &to).await;
    env.sleep(LAST_REPLIES_WAIT).await;
}

/// Whether another cell has forwarded this client. Call this after [`confirm_introduction`]. Returns `None` when the client is gone.
pub(crate) async fn is_forwarded(arrival: &mut IncomingClient) -> Option<bool> {
    begins_with(&mut arrival.conn, &mut arrival.input, FORWARD_MARKER).await
}

/// Waits until the process `to` no longer serves. If the same process begins a new epoch, this function keeps waiting, because that process
/// closes its old connections itself.
async fn wait_until_replaced(location: &mut watch::Receiver<WriterLocation>, to: &ServingCell) {
    let is_replaced = |now: ServingCell| (now.holder, &now.address) != (to.holder, &to.address);
    wait_until(location, |known| {
        known.other_serving_cell().is_none_or(is_replaced)
    })
    .await;
}

/// Connects to the cell `to` and waits for its reply to `FORWARD_MARKER`. Returns the connection and the bytes that the client must get
/// first.
pub(super) async fn connect_to_cell(
    env: &Env,
    options: &Options,
    location: &watch::Receiver<WriterLocation>,
    peer: &str,
    to: &ServingCell,
) -> io::Result<(Box<dyn Conn>, BytesMut)> {
    let peer_port = options.peer_port.as_ref();
    let connecting = async {
        match peer_port {
            Some(port) => port.connect(&to.address).await,
            None => env.net().connect(&to.address).await,
        }
    };
    let connected = env.timeout(CONNECT_DEADLINE, connecting).await;
    let mut conn = connected.map_err(|late| io::Error::new(io::ErrorKind::TimedOut, late))??;
    if options.proxy_protocol || peer_port.is_some() {
        conn.write_all(proxy_header(peer).as_bytes()).await?;
    }
    let cluster = location.borrow().cluster();
    let introduction = introduction_for(&options.journal, cluster, to.holder);
    conn.write_all(&[introduction.as_deref().unwrap_or_default(), FORWARD_MARKER].concat())
        .await?;
    let mut reply = BytesMut::with_capacity(REPLY_BYTES_MAX);
    if introduction.is_some() {
        match begins_with(&mut conn, &mut reply, CONFIRMED).await {
            Some(true) => reply.advance(CONFIRMED.len()),
            Some(false) if is_full(&reply) => {}
            Some(false) => return Err(io::Error::other("another program answers there")),
            None => return Err(io::Error::other("it closed the connection")),
        }
    }
    // This wait has no deadline. A cell that is about to serve makes all its clients wait, including this connection.
    loop {
        if is_full(&reply) {
            // The client gets this error.
            return Ok((conn, reply));
        }
        if let Some(end) = end_of_reply(&reply)? {
            return Ok((conn, reply.split_off(end)));
        }
        if reply.len() >= REPLY_BYTES_MAX || conn.read_buf(&mut reply).await? == 0 {
            return Err(io::Error::other("it closed the connection"));
        }
    }
}

/// Whether the other cell refused the connection because it has too many clients.
fn is_full(reply: &[u8]) -> bool {
    reply
        .strip_prefix(b"-")
        .is_some_and(|error| error.starts_with(TOO_MANY_CLIENTS.as_bytes()))
}

/// Returns the PROXY header that a load balancer would send for the client at `peer`.
fn proxy_header(peer: &str) -> String {
    match peer.parse() {
        Ok(SocketAddr::V4(at)) => format!("PROXY TCP4 {} 0.0.0.0 {} 0\r\n", at.ip(), at.port()),
        Ok(SocketAddr::V6(at)) => format!("PROXY TCP6 {} :: {} 0\r\n", at.ip(), at.port()),
        Err(_) => "PROXY UNKNOWN\r\n".to_owned(),
    }
}

/// Returns the end of the reply to `FORWARD_MARKER`, if all of it has arrived.
///
/// # Errors
/// When the reply says that the cell does not serve.
fn end_of_reply(reply: &[u8]) -> io::Result<Option<usize>> {
    if reply.starts_with(b"-STANDBY") {
        return Err(io::Error::other("that cell is a standby"));
    }
    let line = |from: usize| {
        let at = reply[from..].windows(2).position(|w| w == b"\r\n")?;
        Some(from + at + 2)
    };
    Ok(match reply.first() {
        // The echoed marker has no line break, so its length need not be parsed.
        Some(b'$') => line(0).and_then(line),
        // An error, for example because a login is required.
        _ => line(0),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn end_of_the_marker_reply_is_found() {
        let echoed = b"$27\r\nREDOUBT-PASSED-ON-BY-A-CELL\r\n+PONG\r\n";
        let end = echoed.len() - 7;
        for cut in 0..end {
            assert_eq!(end_of_reply(&echoed[..cut]).unwrap(), None, "{cut}");
        }
        assert_eq!(end_of_reply(echoed).unwrap(), Some(end));
        let refused = b"-NOAUTH Authentication required.\r\n";
        assert_eq!(end_of_reply(refused).unwrap(), Some(refused.len()));
        assert!(end_of_reply(STANDBY).is_err());
        assert!(
            FORWARD_MARKER.starts_with(b"*2\r\n$4\r\nECHO\r\n$27\r\n") && FORWARD_MARKER.len() == 19 + 27 + 2
        );
    }
}
