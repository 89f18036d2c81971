//! Clients of a cell that does not serve: they are passed on to the one that does.
//!
//! ```text
//! client ─ first bytes ─▶ this cell ─ ECHO of a word that only cells say ─▶ the serving cell
//!                                   ◀─ its answer ─ from here on the two connections are one
//! ```
//!
//! Promises that nobody is passed on twice: a cell that does not serve, and is told the word, says so and closes. It has to have read a
//! client's first bytes for that, which costs nothing, since a client always speaks first.

use super::{Arrival, Common, TOO_MANY, turn_away};
use crate::cells::whereabouts::{Elsewhere, Whereabouts};
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_types::limits::{CLIENT_LINGER, CLIENT_READ_BYTES_MIN, CONNECT_DEADLINE};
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

/// Reads what a client says first. `None` when it is gone, or is a cell that was told so.
pub(super) async fn hear_first(common: &Common, arrival: &mut Arrival) -> Option<()> {
    while arrival.input.is_empty() || (arrival.input.len() < WORD.len() && WORD.starts_with(&arrival.input)) {
        arrival.input.reserve(CLIENT_READ_BYTES_MIN);
        if !matches!(arrival.conn.read_buf(&mut arrival.input).await, Ok(1..)) {
            return None;
        }
    }
    if arrival.input.starts_with(WORD) {
        let told = arrival.conn.write_all(STANDBY);
        // Whatever becomes of it: the other side closes too.
        let _ = common.env.timeout(CLIENT_LINGER, told).await;
        return None;
    }
    Some(())
}

/// Passes a client on to the cell that serves `to`, for as long as it does.
pub(super) async fn pass_on(common: &Common, mut arrival: Arrival, to: &Elsewhere) -> Passed {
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
    conn.write_all(WORD).await?;
    let mut answer = BytesMut::with_capacity(ANSWER_BYTES_MAX);
    // However long: a cell that is about to serve keeps it waiting like any client.
    loop {
        if answer
            .strip_prefix(b"-")
            .is_some_and(|said| said.starts_with(TOO_MANY.as_bytes()))
        {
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
