//! Clients of a cell that does not serve: they are passed on to the one that does.
//!
//! ```text
//! client ─ first bytes ─▶ this cell ─ ECHO of a word that only cells say ─▶ the serving cell
//!                                   ◀─ its answer ─ from here on the two connections are one
//! ```
//!
//! Promises that nobody is passed on twice: a cell that does not serve, and is told the word, says so and closes. It has to have read a
//! client's first bytes for that, which costs nothing, since a client always speaks first.
//!
//! A stock server or another journal's cell may have taken a dead writer's address (H26). So the standby first sends an *introduction*
//! that names the writer's holder id, and forwards no client unless the other proxy confirms it. A writer of an earlier release confirms
//! only the name of a named journal. It gets clients only while it renews its lease.

use super::{Arrival, Common, TOO_MANY, turn_away};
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

/// What a cell says before the client's first byte. Every server answers it, whoever asks.
const WORD: &[u8] = b"*2\r\n$4\r\nECHO\r\n$27\r\nREDOUBT-PASSED-ON-BY-A-CELL\r\n";
/// What a cell that does not serve says to that.
const STANDBY: &[u8] = b"-STANDBY this cell does not serve\r\n";
/// How an introduction begins. The name of a holder or of a journal follows. A server answers it with an error.
const INTRODUCTION: &[u8] = b"*3\r\n$4\r\nECHO\r\n$15\r\nREDOUBT-JOURNAL\r\n";
/// A proxy's answer to an introduction that names it or its journal. No server answers so.
const CONFIRMED: &[u8] = b"+SAME-JOURNAL\r\n";
/// How long a cell of `default` waits for an introduction before it serves a silent client. A standby that is later tries again.
const INTRODUCTION_WAIT: Duration = Duration::from_millis(50);
/// Bytes of an answer to the word at most.
const ANSWER_BYTES_MAX: usize = 1024;
/// How long a connection to a cell that serves no more is kept: it may still get answers.
const LAST_ANSWERS: Duration = Duration::from_secs(1);
/// Pause before a cell that was not reached is tried again.
const AGAIN: Duration = Duration::from_millis(20);

/// What became of a client.
pub(super) enum Passed {
    /// It was served, and is gone.
    On,
    /// Nobody was reached that serves: it is here, with what was read of it.
    Back(Arrival),
}

/// The introductions that this cell confirms.
pub(super) struct Introductions {
    of_holder: Vec<u8>,
    /// `None` for `default`: its cells of earlier releases send and confirm no introduction.
    of_journal: Option<Vec<u8>>,
}

impl Introductions {
    pub(super) fn new(me: HolderId, journal: &JournalName) -> Self {
        Introductions {
            of_holder: introduction_of_holder(me),
            of_journal: (!journal.is_default()).then(|| introduction(journal.as_str())),
        }
    }

    /// The strongest introduction that `writer` can confirm.
    fn towards(&self, writer: HolderId) -> Option<Vec<u8>> {
        match holder::confirms_itself(writer) {
            true => Some(introduction_of_holder(writer)),
            false => self.of_journal.clone(),
        }
    }
}

/// No journal's name contains a space.
fn introduction_of_holder(holder: HolderId) -> Vec<u8> {
    introduction(&format!("holder {}", holder.get()))
}

fn introduction(name: &str) -> Vec<u8> {
    [INTRODUCTION, format!("${}\r\n{name}\r\n", name.len()).as_bytes()].concat()
}

/// Reads until it is clear whether `input` begins with `expected`. `None` when the other side is gone.
async fn begins_with(conn: &mut Box<dyn Conn>, input: &mut BytesMut, expected: &[u8]) -> Option<bool> {
    while input.len() < expected.len() && expected.starts_with(input) {
        input.reserve(CLIENT_READ_BYTES_MIN);
        conn.read_buf(input).await.ok().filter(|read| *read > 0)?;
    }
    Some(input.starts_with(expected))
}

/// Confirms an introduction that names this process or its journal. `None` when the client is gone, or is a cell that looks for another
/// writer.
pub(super) async fn hear_introduction(common: &Common, arrival: &mut Arrival) -> Option<()> {
    let Introductions {
        of_holder,
        of_journal,
    } = &common.introductions;
    if of_journal.is_none() {
        let begun = begins_with(&mut arrival.conn, &mut arrival.input, INTRODUCTION);
        // A client that has sent a part of a command and closes is served too: the server decides what becomes of it.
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

/// Reads what a client says first. `None` when it is gone, or is a cell that was told so.
pub(super) async fn hear_first(common: &Common, arrival: &mut Arrival) -> Option<()> {
    let Arrival { conn, input, .. } = arrival;
    if begins_with(conn, input, WORD).await? || begins_with(conn, input, INTRODUCTION).await? {
        let told = arrival.conn.write_all(STANDBY);
        // Whatever becomes of it: the other side closes too.
        let _ = common.env.timeout(CLIENT_LINGER, told).await;
        return None;
    }
    Some(())
}

/// Passes a client on to the cell that serves `to`, for as long as it does.
pub(super) async fn pass_on(common: &Common, mut arrival: Arrival, to: &Elsewhere) -> Passed {
    if common.whereabouts.borrow().may_be_gone(common.env.now()) {
        common.env.sleep(AGAIN).await;
        return Passed::Back(arrival);
    }
    // It takes a file more than its own, as who has a connection of its own here.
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
        () = super::asked_to_drain(common) => return Passed::On,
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
            () = super::asked_to_drain(common) => {}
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

/// Waits until clients are served by another process than that of `to`. One that begins a new epoch closes its old connections itself.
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

/// A connection to a cell that has answered the word, and what came behind its answer.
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
    // However long: a cell that is about to serve keeps it waiting like any client.
    loop {
        if is_full(&answer) {
            // That is for the client.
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

/// Whether the other cell has refused the connection for want of a place.
fn is_full(answer: &[u8]) -> bool {
    answer
        .strip_prefix(b"-")
        .is_some_and(|said| said.starts_with(TOO_MANY.as_bytes()))
}

/// The header that a load balancer would send for a client.
fn header_of(peer: &str) -> String {
    match peer.parse() {
        Ok(SocketAddr::V4(at)) => format!("PROXY TCP4 {} 0.0.0.0 {} 0\r\n", at.ip(), at.port()),
        Ok(SocketAddr::V6(at)) => format!("PROXY TCP6 {} :: {} 0\r\n", at.ip(), at.port()),
        Err(_) => "PROXY UNKNOWN\r\n".to_owned(),
    }
}

/// Where the answer to the word ends, if all of it is there.
///
/// # Errors
/// When it says that the cell does not serve.
fn end_of_answer(answer: &[u8]) -> io::Result<Option<usize>> {
    if answer.starts_with(b"-STANDBY") {
        return Err(io::Error::other("it does not serve"));
    }
    let line = |from: usize| {
        let at = answer[from..].windows(2).position(|w| w == b"\r\n")?;
        Some(from + at + 2)
    };
    Ok(match answer.first() {
        // The word, of a length that needs no reading: it has no line end in it.
        Some(b'$') => line(0).and_then(line),
        // That whoever asks has to log in first, for example.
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
