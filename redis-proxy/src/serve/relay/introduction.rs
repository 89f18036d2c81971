//! Opens a forwarded connection, at both of its ends.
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
//! A proxy that [keeps](super::keep) the client asks for the last byte in its introduction. The writer then answers the marker itself,
//! once it serves. The keeping proxy sends the client's [`FormerLogin`] behind its length, or the length 0. The client's commands follow.

use super::{CONNECT_DEADLINE, link_patience};
use crate::cell::serving_cell::{ServingCell, WriterLocation};
use crate::protocol::client_state::FormerLogin;
use crate::protocol::subscriptions;
use crate::serve::accept::incoming::{IncomingClient, TOO_MANY_CLIENTS};
use crate::serve::accept::thread_state::{Options, ThreadContext};
use bytes::{Buf, BytesMut};
use redoubt_env::net::Conn;
use redoubt_env::{Env, planted};
use redoubt_resp::stream::encoded;
use redoubt_types::limits::{CLIENT_LINGER, CLIENT_READ_BYTES_MIN, REQUEST_HOLD_BYTES_MAX};
use redoubt_types::{ClusterId, HolderId};
use std::io;
use std::net::SocketAddr;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// The command that a cell sends before the client's first byte. Every server replies to it, even without a login.
const FORWARD_MARKER: &[u8] = b"*2\r\n$4\r\nECHO\r\n$27\r\nREDOUBT-PASSED-ON-BY-A-CELL\r\n";
/// A standby's reply to `FORWARD_MARKER`.
const STANDBY: &[u8] = b"-STANDBY this cell does not serve\r\n";
/// The start of an introduction. The name of a holder follows. A server replies to it with an error.
const INTRODUCTION: &[u8] = b"*3\r\n$4\r\nECHO\r\n$15\r\nREDOUBT-JOURNAL\r\n";
/// A proxy's reply to an introduction that names it. No server sends this reply.
const CONFIRMED: &[u8] = b"+SAME-JOURNAL\r\n";
/// How long a cell of the journal `default` waits for an introduction on a new connection. After this time, the cell serves the connection
/// as an ordinary client. A standby whose introduction arrives too late tries again.
const INTRODUCTION_WAIT: Duration = Duration::from_millis(50);
/// Begins a writer's reply to `FORWARD_MARKER` if the client had to wait for its takeover.
const WAITED: &[u8] = b"+WAITED";
/// Ends a writer's reply to `FORWARD_MARKER` if its server admits only local clients.
const PROTECTED: &[u8] = b" PROTECTED\r\n";
/// The longest reply to `FORWARD_MARKER`.
const REPLY_BYTES_MAX: usize = 1024;
/// The longest [`FormerLogin`]. It has at most eight commands beside its subscriptions, and a proxy records no command that it can't hold.
const LOGIN_BYTES_MAX: usize = 8 * REQUEST_HOLD_BYTES_MAX + subscriptions::BYTES_MAX;

/// Returns the introduction that names `holder` and its cluster.
fn introduction_of_holder(holder: HolderId, cluster: Option<ClusterId>, wants_ending: bool) -> Vec<u8> {
    let wish = if wants_ending { " for a kept client" } else { "" };
    match cluster.filter(|_| !planted::on("h26_writer_of_any_cluster")) {
        Some(cluster) => introduction(&format!("holder {} of {cluster}{wish}", holder.get())),
        None => introduction(&format!("holder {}{wish}", holder.get())),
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

/// Confirms an introduction that names this process, unless [`answer_keeper`] will. Returns `None` when the client is gone,
/// or is a cell that looks for another writer. The wait for an introduction begins only when `is_due` is ready.
pub(crate) async fn confirm_introduction(
    common: &ThreadContext,
    arrival: &mut IncomingClient,
    is_due: impl Future<Output = ()>,
) -> Option<()> {
    if common.options.journal.is_default() {
        let begun = begins_with(&mut arrival.conn, &mut arrival.input, INTRODUCTION);
        // Serve the connection as an ordinary client unless it begins with an introduction. This includes a client that sends part of a
        // command and then closes. The server decides what to do with those bytes.
        let is_late = async {
            is_due.await;
            common.env.sleep(INTRODUCTION_WAIT).await;
        };
        let has_begun = tokio::select! {
            biased;
            begun = begun => begun == Some(true),
            () = is_late => false,
        };
        if !has_begun {
            arrival.is_forwarded = arrival.input.starts_with(FORWARD_MARKER);
            return Some(());
        }
    }
    let of_holder = [true, false].map(|wants_ending| {
        let location = common.writer_location.borrow();
        (
            introduction_of_holder(location.own_holder(), location.cluster(), wants_ending),
            wants_ending,
        )
    });
    for (introduction, wants_ending) in of_holder {
        if begins_with(&mut arrival.conn, &mut arrival.input, &introduction).await? {
            arrival.input.advance(introduction.len());
            (arrival.is_forwarded, arrival.wants_ending, arrival.is_remote) = (true, wants_ending, false);
            if !wants_ending {
                arrival.conn.write_all(CONFIRMED).await.ok()?;
            }
            return Some(());
        }
    }
    read_first_bytes(common, arrival).await
}

/// Answers the introduction and the marker of a proxy that keeps the client, and reads the client's login. Returns `None` when the
/// connection must end.
pub(crate) async fn answer_keeper(
    arrival: &mut IncomingClient,
    is_served: bool,
    is_protected: bool,
) -> Option<()> {
    if !is_forwarded(arrival).await? {
        return None;
    }
    arrival.input.advance(FORWARD_MARKER.len());
    // The keeping proxy judges whether the client has given up.
    let start = if std::mem::take(&mut arrival.has_waited) {
        WAITED
    } else {
        b"+OK"
    };
    let answer = match is_served {
        true => [CONFIRMED, start, if is_protected { PROTECTED } else { b"\r\n" }].concat(),
        false => [CONFIRMED, STANDBY].concat(),
    };
    if arrival.conn.write_all(&answer).await.is_err() || !is_served {
        return None;
    }
    let length = loop {
        let length = arrival
            .input
            .first_chunk()
            .map(|it| u32::from_be_bytes(*it) as usize);
        match length {
            Some(length) if length > LOGIN_BYTES_MAX => return None,
            Some(length) if arrival.input.len() - size_of::<u32>() >= length => break length,
            _ => arrival.read().await?,
        }
    };
    arrival.input.advance(size_of::<u32>());
    if length > 0 {
        arrival.login = Some(Box::new(FormerLogin::decode(&arrival.input.split_to(length))?));
    }
    Some(())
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

/// Whether another cell has forwarded this client. Call this after [`confirm_introduction`]. Returns `None` when the client is gone.
pub(crate) async fn is_forwarded(arrival: &mut IncomingClient) -> Option<bool> {
    begins_with(&mut arrival.conn, &mut arrival.input, FORWARD_MARKER).await
}

/// A connection to the serving cell.
pub(crate) struct CellLink {
    pub(crate) conn: Box<dyn Conn>,
    /// The bytes that the client must get first.
    pub(crate) early: BytesMut,
    /// Whether the cell will say by a last byte how the connection has ended.
    pub(super) has_last_byte: bool,
    /// Whether the cell was still taking over when the connection reached it.
    pub(super) has_waited: bool,
    /// Whether the cell has said that its server admits only local clients. It says so only for a kept client.
    pub(super) is_protected: bool,
}

impl CellLink {
    /// Returns the bytes that give the cell the `login` of a kept client. They go in front of the client's commands. Returns `None` if the
    /// commands would run without that login.
    pub(super) fn login_bytes(&self, login: Option<Box<FormerLogin>>) -> Option<Vec<u8>> {
        if !self.has_last_byte {
            return (login.is_none() || is_full(&self.early)).then(Vec::new);
        }
        let login = login.map(|login| login.encode()).unwrap_or_default();
        Some([&u32::try_from(login.len()).ok()?.to_be_bytes(), &login[..]].concat())
    }
}

/// Connects to the cell `to` for the client at `peer`, and waits for the reply to `FORWARD_MARKER`.
pub(crate) async fn connect_to_cell(
    env: &Env,
    options: &Options,
    location: &watch::Receiver<WriterLocation>,
    (peer, is_kept): (&str, bool),
    to: &ServingCell,
) -> io::Result<CellLink> {
    let found = location.borrow().forwarding.borrow().needs_header;
    let has_header = found.unwrap_or(options.proxy_protocol) || options.peer_port.is_some();
    let attempt =
        |has_header: bool| introduce(env, options, location, (has_header.then_some(peer), is_kept), to);
    // Only a confirmed introduction shows that the header was right.
    let may_guess = found.is_some() && options.peer_port.is_none();
    let is_refusal = |kind| matches!(kind, io::ErrorKind::InvalidData | io::ErrorKind::ConnectionReset);
    match attempt(has_header).await {
        Err(error) if may_guess && is_refusal(error.kind()) => {
            let link = attempt(!has_header).await.map_err(|_| error)?;
            location
                .borrow()
                .record_forwarding(|it| it.needs_header = Some(!has_header));
            Ok(link)
        }
        link => link,
    }
}

/// Checks that the cell `to` serves, and returns whether its server admits only local clients. A cell with too many clients does not
/// say that. The cell itself answers the introduction of a kept client, so its server sees no command.
pub(crate) async fn probe_cell(
    env: &Env,
    options: &Options,
    location: &watch::Receiver<WriterLocation>,
    to: &ServingCell,
) -> io::Result<Option<bool>> {
    let link = connect_to_cell(env, options, location, ("", true), to).await?;
    Ok(link.has_last_byte.then_some(link.is_protected))
}

/// Makes one attempt of [`connect_to_cell`]. The connection begins with a PROXY header if `peer` is given. The error is
/// `Unsupported` if a proxy refuses the introduction, and `InvalidData` if the other side does not understand it.
async fn introduce(
    env: &Env,
    options: &Options,
    location: &watch::Receiver<WriterLocation>,
    (peer, wants_ending): (Option<&str>, bool),
    to: &ServingCell,
) -> io::Result<CellLink> {
    let patience = link_patience(options);
    let connecting = async {
        match &options.peer_port {
            Some(port) => port.connect(&to.address, patience).await,
            None => env.net().connect_watched(&to.address, patience).await,
        }
    };
    let connected = env.timeout(CONNECT_DEADLINE, connecting).await;
    let mut conn = connected.map_err(|late| io::Error::new(io::ErrorKind::TimedOut, late))??;
    if let Some(peer) = peer {
        conn.write_all(proxy_header(peer).as_bytes()).await?;
    }
    let cluster = location.borrow().cluster();
    let introduction = (!planted::on("h26_forwards_to_any_server"))
        .then(|| introduction_of_holder(to.holder, cluster, wants_ending));
    conn.write_all(&[introduction.as_deref().unwrap_or_default(), FORWARD_MARKER].concat())
        .await?;
    let mut reply = BytesMut::with_capacity(REPLY_BYTES_MAX);
    if introduction.is_some() {
        match begins_with(&mut conn, &mut reply, CONFIRMED).await {
            Some(true) => reply.advance(CONFIRMED.len()),
            Some(false) if is_full(&reply) => {}
            Some(false) => {
                let is_proxy = begins_with(&mut conn, &mut reply, STANDBY).await == Some(true);
                let kind = if is_proxy {
                    io::ErrorKind::Unsupported
                } else {
                    io::ErrorKind::InvalidData
                };
                return Err(io::Error::new(kind, "another program answers there"));
            }
            None => {
                return Err(io::Error::new(
                    io::ErrorKind::InvalidData,
                    "it closed the connection",
                ));
            }
        }
    }
    // This wait has no deadline. A cell that is about to serve makes all its clients wait, including this connection.
    loop {
        if is_full(&reply) {
            // The client gets this error.
            return Ok(CellLink {
                conn,
                early: reply,
                has_last_byte: false,
                has_waited: false,
                is_protected: false,
            });
        }
        if let Some(end) = end_of_reply(&reply)? {
            return Ok(CellLink {
                conn,
                has_waited: reply.starts_with(WAITED),
                is_protected: reply[..end].ends_with(PROTECTED),
                early: reply.split_off(end),
                has_last_byte: wants_ending,
            });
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
