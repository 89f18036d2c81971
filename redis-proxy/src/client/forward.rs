//! Forwards a standby's clients to the serving cell.
//!
//! ```text
//! client ─ first bytes ─▶ this cell ─ ECHO of a marker that only cells send ─▶ the serving cell
//!                                   ◀─ its reply ─ from here on, bytes are copied both ways
//! ```
//!
//! No client is forwarded twice: a standby that receives the marker refuses it and closes the connection. So a standby must read a client's
//! first bytes before it forwards. That costs nothing, since a client always speaks first.
//!
//! A stock server or another journal's cell may have taken a dead writer's address (H26). So the standby first sends an *introduction* that
//! names the writer's holder id, and forwards a client only if the other proxy confirms that id. A writer of an earlier release can confirm
//! only the name of a named journal. Such a writer gets clients only while it renews its lease.

use super::arrival::{Arrival, TOO_MANY, turn_away};
use super::thread_state::{Common, asked_to_drain};
use crate::cells::holder;
use crate::cells::whereabouts::{Elsewhere, Whereabouts};
use bytes::{Buf, BytesMut};
use redoubt_env::net::Conn;
use redoubt_types::limits::{CLIENT_LINGER, CLIENT_READ_BYTES_MIN, CONNECT_DEADLINE};
use redoubt_types::{HolderId, JournalName};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// The command that a cell sends before the client's first byte. Every server replies to it, even without a login.
const WORD: &[u8] = b"*2\r\n$4\r\nECHO\r\n$27\r\nREDOUBT-PASSED-ON-BY-A-CELL\r\n";
/// A standby's reply to `WORD`.
const STANDBY: &[u8] = b"-STANDBY this cell does not serve\r\n";
/// The start of an introduction. The name of a holder or of a journal follows. A server replies to it with an error.
const INTRODUCTION: &[u8] = b"*3\r\n$4\r\nECHO\r\n$15\r\nREDOUBT-JOURNAL\r\n";
/// A proxy's reply to an introduction that names it or its journal. No server sends this reply.
const CONFIRMED: &[u8] = b"+SAME-JOURNAL\r\n";
/// How long a cell of `default` waits for an introduction before it serves a silent client. A standby that is too late tries again.
const INTRODUCTION_WAIT: Duration = Duration::from_millis(50);
/// The longest reply to `WORD`.
const ANSWER_BYTES_MAX: usize = 1024;
/// How long to keep a connection to a cell that no longer serves. Replies may still arrive on it.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// The pause before an unreachable cell is tried again.
const AGAIN: Duration = Duration::from_millis(20);

/// The outcome of forwarding a client.
pub(super) enum Passed {
    /// The client's connection has ended.
    On,
    /// No serving cell was reached. The caller gets the client back, with the bytes that were read from it.
    Back(Arrival),
}

/// The introductions that this cell confirms.
pub(super) struct Introductions {
    of_holder: Vec<u8>,
    /// `None` for the journal `default`. Its cells of earlier releases neither send nor confirm an introduction.
    of_journal: Option<Vec<u8>>,
}

impl Introductions {
    pub(super) fn new(me: HolderId, journal: &JournalName) -> Self {
        Introductions {
            of_holder: introduction_of_holder(me),
            of_journal: (!journal.is_default()).then(|| introduction(journal.as_str())),
        }
    }

    /// Returns the strongest introduction that `writer` can confirm.
    fn towards(&self, writer: HolderId) -> Option<Vec<u8>> {
        match holder::confirms_itself(writer) {
            true => Some(introduction_of_holder(writer)),
            false => self.of_journal.clone(),
        }
    }
}

/// Returns the introduction that names `holder`. It can't match a journal's name, which has no space.
fn introduction_of_holder(holder: HolderId) -> Vec<u8> {
    introduction(&format!("holder {}", holder.get()))
}

fn introduction(name: &str) -> Vec<u8> {
    [INTRODUCTION, format!("${}\r\n{name}\r\n", name.len()).as_bytes()].concat()
}

/// Reads until it is clear whether `input` begins with `expected`. Returns `None` when the other side is gone.
async fn begins_with(conn: &mut Box<dyn Conn>, input: &mut BytesMut, expected: &[u8]) -> Option<bool> {
    while input.len() < expected.len() && expected.starts_with(input) {
        input.reserve(CLIENT_READ_BYTES_MIN);
        conn.read_buf(input).await.ok().filter(|read| *read > 0)?;
    }
    Some(input.starts_with(expected))
}

/// Confirms an introduction that names this process or its journal. Returns `None` when the client is gone, or is a cell that looks for
/// another writer.
pub(super) async fn hear_introduction(common: &Common, arrival: &mut Arrival) -> Option<()> {
    let Introductions {
        of_holder,
        of_journal,
    } = &common.introductions;
    if of_journal.is_none() {
        let begun = begins_with(&mut arrival.conn, &mut arrival.input, INTRODUCTION);
        // A client that sends part of a command and closes is served too. The server decides what to do with those bytes.
        if !matches!(common.env.timeout(INTRODUCTION_WAIT, begun).await, Ok(Some(true))) {
            return Some(());
        }
    }
    for introduction in std::iter::once(of_holder).chain(of_journal) {
        if begins_with(&mut arrival.conn, &mut arrival.input, introduction).await? {
            arrival.input.advance(introduction.len());
            return arrival.conn.write_all(CONFIRMED).await.ok();
        }
    }
    hear_first(common, arrival).await
}

/// Reads a client's first bytes. Returns `None` when the client is gone, or is another cell, which is refused.
pub(super) async fn hear_first(common: &Common, arrival: &mut Arrival) -> Option<()> {
    let Arrival { conn, input, .. } = arrival;
    if begins_with(conn, input, WORD).await? || begins_with(conn, input, INTRODUCTION).await? {
        let told = arrival.conn.write_all(STANDBY);
        // Ignore the result: the other side closes too.
        let _ = common.env.timeout(CLIENT_LINGER, told).await;
        return None;
    }
    Some(())
}

/// Forwards a client to the cell `to`, for as long as that cell serves.
pub(super) async fn pass_on(common: &Common, mut arrival: Arrival, to: &Elsewhere) -> Passed {
    if common.whereabouts.borrow().may_be_gone(common.env.now()) {
        common.env.sleep(AGAIN).await;
        return Passed::Back(arrival);
    }
    // A forwarded client needs a second file descriptor, as a client with a dedicated connection does.
    let Ok(_place) = Arc::clone(&common.own).try_acquire_owned() else {
        turn_away(&common.env, arrival.conn, TOO_MANY).await;
        return Passed::On;
    };
    let mut known = common.whereabouts.clone();
    let reached = tokio::select! {
        biased;
        reached = reach(common, &arrival.peer, to) => reached.inspect_err(|error| {
            common.log.warn(format!("clients can't be passed on to {} at {}: {error}", to.cell, to.address));
        }),
        () = moved(&mut known, to) => Err(io::Error::other("another cell serves by now")),
        () = asked_to_drain(common) => return Passed::On,
    };
    let (mut there, early) = match reached {
        Ok(reached) => reached,
        Err(error) => {
            tracing::debug!(%error, cell = to.cell, address = to.address, "a client can't be passed on yet");
            common.env.sleep(AGAIN).await;
            return Passed::Back(arrival);
        }
    };
    let begun = async {
        there.write_all(&arrival.input).await?;
        arrival.conn.write_all(&early).await
    };
    if begun.await.is_err() {
        return Passed::On;
    }
    let over = async {
        tokio::select! {
            biased;
            () = moved(&mut known, to) => {}
            () = asked_to_drain(common) => {}
        }
        common.env.sleep(LAST_ANSWERS).await;
    };
    tokio::select! {
        biased;
        _ = tokio::io::copy_bidirectional(&mut arrival.conn, &mut there) => {}
        () = over => {}
    }
    Passed::On
}

/// Waits until the process `to` no longer serves. If the same process begins a new epoch, it closes its old connections itself.
async fn moved(known: &mut watch::Receiver<Whereabouts>, to: &Elsewhere) {
    let goes = known.wait_for(|known| {
        known
            .elsewhere()
            .is_none_or(|now| (now.holder, &now.address) != (to.holder, &to.address))
    });
    if goes.await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// Connects to the cell `to` and waits for its reply to `WORD`. Returns the connection and the bytes that the client must get first.
async fn reach(common: &Common, peer: &str, to: &Elsewhere) -> io::Result<(Box<dyn Conn>, BytesMut)> {
    let peer_port = common.options.peer_port.as_ref();
    let connecting = async {
        match peer_port {
            Some(port) => port.connect(&to.address).await,
            None => common.env.net().connect(&to.address).await,
        }
    };
    let connected = common.env.timeout(CONNECT_DEADLINE, connecting).await;
    let mut conn = connected.map_err(io::Error::other)??;
    if common.options.proxy_protocol || peer_port.is_some() {
        conn.write_all(header_of(peer).as_bytes()).await?;
    }
    let introduction = common.introductions.towards(to.holder);
    conn.write_all(&[introduction.as_deref().unwrap_or_default(), WORD].concat())
        .await?;
    let mut answer = BytesMut::with_capacity(ANSWER_BYTES_MAX);
    if introduction.is_some() {
        match begins_with(&mut conn, &mut answer, CONFIRMED).await {
            Some(true) => answer.advance(CONFIRMED.len()),
            Some(false) if is_full(&answer) => {}
            Some(false) => return Err(io::Error::other("another program answers there")),
            None => return Err(io::Error::other("it closed the connection")),
        }
    }
    // There is no deadline: a cell that is about to serve makes this connection wait like any client.
    loop {
        if is_full(&answer) {
            // The client gets this error.
            return Ok((conn, answer));
        }
        if let Some(end) = end_of_answer(&answer)? {
            return Ok((conn, answer.split_off(end)));
        }
        if answer.len() >= ANSWER_BYTES_MAX || conn.read_buf(&mut answer).await? == 0 {
            return Err(io::Error::other("it closed the connection"));
        }
    }
}

/// Whether the other cell refused the connection because it has too many clients.
fn is_full(answer: &[u8]) -> bool {
    answer
        .strip_prefix(b"-")
        .is_some_and(|said| said.starts_with(TOO_MANY.as_bytes()))
}

/// Returns the PROXY header that a load balancer would send for the client at `peer`.
fn header_of(peer: &str) -> String {
    match peer.parse() {
        Ok(SocketAddr::V4(at)) => format!("PROXY TCP4 {} 0.0.0.0 {} 0\r\n", at.ip(), at.port()),
        Ok(SocketAddr::V6(at)) => format!("PROXY TCP6 {} :: {} 0\r\n", at.ip(), at.port()),
        Err(_) => "PROXY UNKNOWN\r\n".to_owned(),
    }
}

/// Returns the end of the reply to `WORD`, if all of it has arrived.
///
/// # Errors
/// When the reply says that the cell does not serve.
fn end_of_answer(answer: &[u8]) -> io::Result<Option<usize>> {
    if answer.starts_with(b"-STANDBY") {
        return Err(io::Error::other("it does not serve"));
    }
    let line = |from: usize| {
        let at = answer[from..].windows(2).position(|w| w == b"\r\n")?;
        Some(from + at + 2)
    };
    Ok(match answer.first() {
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
    fn an_answer_ends_where_it_does() {
        let echoed = b"$27\r\nREDOUBT-PASSED-ON-BY-A-CELL\r\n+PONG\r\n";
        let end = echoed.len() - 7;
        for cut in 0..end {
            assert_eq!(end_of_answer(&echoed[..cut]).unwrap(), None, "{cut}");
        }
        assert_eq!(end_of_answer(echoed).unwrap(), Some(end));
        let refused = b"-NOAUTH Authentication required.\r\n";
        assert_eq!(end_of_answer(refused).unwrap(), Some(refused.len()));
        assert!(end_of_answer(STANDBY).is_err());
        assert!(WORD.starts_with(b"*2\r\n$4\r\nECHO\r\n$27\r\n") && WORD.len() == 19 + 27 + 2);
    }
}
