//! Serves clients that need a dedicated connection while a script keeps the server busy.
//!
//! A connection is *proven* once INFO shows that it reaches the session's server process (H9). No connection can be proven while a script
//! runs, because the server then refuses nearly every command. But the client that wants to kill the script may have just connected, and
//! many libraries begin with HELLO or AUTH. So the proxy serves the client over an unproven connection until a proven one exists, and
//! passes on the server's own replies. No command that reads or writes data ever goes over the unproven connection, even if the server is
//! no longer busy:
//!
//! | the client sends | the server gets |
//! |---|---|
//! | `HELLO`, `AUTH`, `RESET`, `QUIT`, `MULTI`, `EXEC`, `DISCARD`, `UNWATCH`, `SCRIPT KILL`, `FUNCTION KILL` | the same |
//! | anything else | `PING`, in its place |
//!
//! A busy server treats the `PING` as it would treat the client's command: it replies `-BUSY …`, and aborts an open transaction. The only
//! exception is `WATCH`, which a busy server would have accepted. These replies depend on no data, so they wait for no barrier.
//!
//! A restarted server lacks the users, and would refuse a valid login. So the proxy passes on a refused login only while its capture link
//! shows that the session's server still runs. Otherwise it closes the client. An accepted login grants nothing until it is repeated on the
//! proven connection.
//!
//! If the `PING` succeeds, the script has ended. The client's command then waits for the proven connection, on which the proxy first
//! restores the client's state.

use crate::protocol::transaction::Boundary;
use crate::serve::accept::thread_state::{ThreadContext, leave_requested};
use crate::serve::forward::moving_client::MovingClient;
use crate::serve::refused_logins::is_wrong_password;
use crate::session::Session;
use crate::session::hold::kills_script;
use crate::session::upstream::remedy;
use crate::session::upstream::{Control, OWN, ProveError, Proven, connect_unproven, prove_for_client};
use crate::session::watched::wait_until;
use bytes::{Bytes, BytesMut};
use redoubt_resp::request::{Name, RequestEvent, RequestHead};
use redoubt_resp::stream::encoded;
use redoubt_types::limits::{PROVE_DEADLINE, REQUEST_HOLD_BYTES_MAX, UPSTREAM_RETRY_PAUSE};
use redoubt_types::warning::Topic;
use std::io;
use std::pin::pin;
use tokio::io::AsyncWriteExt;

/// The bytes that the proxy sends for a client's command, while the server may be busy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Forwarding {
    /// The command itself, which concerns the connection or the running script.
    Same,
    /// A `PING` in its place.
    Ping,
}

impl Forwarding {
    fn for_command(head: &RequestHead, in_multi: bool) -> Self {
        let transacts = Boundary::of(head).is_some() || head.command == Name::Quit;
        // These commands are forwarded only outside a transaction. Inside a transaction, the server would only queue them.
        let connects = matches!(head.command, Name::Hello | Name::Auth | Name::Unwatch);
        if transacts || (!in_multi && (connects || kills_script(head))) {
            Forwarding::Same
        } else {
            Forwarding::Ping
        }
    }
}

/// Whether the server refuses a login with `reply`.
fn is_refused_login(head: &RequestHead, reply: &[u8]) -> bool {
    let is_login = matches!(head.command, Name::Hello | Name::Auth);
    is_login && reply.starts_with(b"-") && !reply.starts_with(b"-BUSY ")
}

/// Waits for a proven connection for a client, and serves the client meanwhile if a script keeps the server busy.
///
/// # Errors
/// The server's own error when it refuses the connection. `None` when the deadline passes, the session is over or the client has left.
pub(crate) async fn wait_for_proven_connection(
    common: &ThreadContext,
    session: &Session,
    moving: &mut MovingClient,
) -> Result<Proven, Option<String>> {
    let mut proving = pin!(prove_until_session_ends(common, session));
    let mut busy = session.hold.busy_tracker().subscribe();
    // A client gives its turn back when a script keeps the server busy, because a slow client could then keep it for long.
    let in_turn = async {
        let _turn = common.connect_turns.acquire().await;
        proving.as_mut().await
    };
    tokio::select! {
        biased;
        proven = in_turn => return proven,
        () = wait_until(&mut busy, Option::is_some) => {}
        () = common.env.sleep(common.options.release_deadline) => return Err(None),
    }
    // The bytes that are not written stay in the buffer.
    let written = moving.arrival.conn.write_all_buf(&mut moving.unsent_replies);
    let written = common.env.timeout(common.options.release_deadline, written).await;
    written.ok().and_then(Result::ok).ok_or(None)?;
    moving.unsent_replies = BytesMut::new();
    let mut client = Client {
        common,
        session,
        moving,
        link: None,
    };
    let mut waiting_since = None;
    loop {
        tokio::select! {
            biased;
            // Switch to the proven connection only between commands. A command that began on the unproven connection also ends there.
            proven = &mut proving => return proven,
            () = leave_requested(common, session) => return Err(None),
            received = client.read_head() => received.ok_or(None)?,
        }
        match client.serve_command().await.ok_or(None)? {
            BusyOutcome::Replied => waiting_since = None,
            BusyOutcome::Deferred => {
                let since = *waiting_since.get_or_insert(common.env.now());
                if common.env.now() >= since.plus(common.options.release_deadline) {
                    return Err(None);
                }
                tokio::select! {
                    biased;
                    proven = &mut proving => return proven,
                    // Try the unproven connection again after a pause, because another script may keep the server busy by then.
                    () = common.env.sleep(UPSTREAM_RETRY_PAUSE) => {}
                }
            }
        }
    }
}

/// Retries until it has a proven connection to this session's server.
///
/// # Errors
/// The server's own error when it refuses the connection. `None` when the session is over.
async fn prove_until_session_ends(
    common: &ThreadContext,
    session: &Session,
) -> Result<Proven, Option<String>> {
    let mut retry = common.env.retry();
    while session.ended().is_none() {
        match prove_for_client(session, &common.env).await {
            Ok(proven) => return Ok(proven),
            Err(ProveError::Refused(error)) => return Err(Some(error)),
            Err(ProveError::Changed(_)) => return Err(None),
            Err(ProveError::Unavailable(error)) => {
                let failed = "the proxy can't open a connection to the server for a client";
                retry.failed(
                    common.env.now(),
                    remedy::warning(Topic::Refusals, failed, &error, &session.upstream),
                );
                common.env.sleep(UPSTREAM_RETRY_PAUSE).await;
            }
        }
    }
    Err(None)
}

/// The outcome of a command.
enum BusyOutcome {
    Replied,
    /// The command must wait for the proven connection.
    Deferred,
}

/// A client that is served over an unproven connection.
struct Client<'a> {
    common: &'a ThreadContext,
    session: &'a Session,
    moving: &'a mut MovingClient,
    /// The unproven connection, which is opened on first use.
    link: Option<Control>,
}

impl Client<'_> {
    /// Waits for the head of a command and stores it in `first`. Returns `None` when the client is gone. Cancel-safe.
    async fn read_head(&mut self) -> Option<()> {
        while self.moving.first.is_none() {
            match self.moving.scanner.next(&mut self.moving.arrival.input) {
                Ok(Some(RequestEvent::Head(head))) => self.moving.first = Some(head),
                Ok(Some(RequestEvent::Body { .. })) => {
                    debug_assert!(false, "a command was answered before its last byte was read");
                    return None;
                }
                Ok(None) => self.moving.arrival.read().await?,
                Err(error) => {
                    self.write(format!("-ERR {error}\r\n").as_bytes()).await;
                    return None;
                }
            }
        }
        Some(())
    }

    /// Returns all bytes of the current command, whose head has already been parsed. The command MUST be small.
    async fn read_command(&mut self) -> Option<Bytes> {
        let mut whole = BytesMut::new();
        while whole.len() <= REQUEST_HOLD_BYTES_MAX {
            let (bytes, last) = self.read_body().await?;
            whole.extend_from_slice(&bytes);
            if last {
                return Some(whole.freeze());
            }
        }
        None
    }

    /// Discards all bytes of the current command, whose head has already been parsed. Otherwise the command would later run on the proven
    /// connection, although the client has received a refusal for it.
    async fn skip_command(&mut self) -> Option<()> {
        while !self.read_body().await?.1 {}
        Some(())
    }

    /// Returns the next bytes of the current command, whose head has already been parsed. Also returns whether these bytes end the command.
    async fn read_body(&mut self) -> Option<(Bytes, bool)> {
        loop {
            match self.moving.scanner.next(&mut self.moving.arrival.input) {
                Ok(Some(RequestEvent::Body { bytes, last })) => return Some((bytes, last)),
                Ok(None) => self.moving.arrival.read().await?,
                Ok(Some(RequestEvent::Head(_))) | Err(_) => return None,
            }
        }
    }

    async fn write(&mut self, bytes: &[u8]) -> Option<()> {
        let write = self.moving.arrival.conn.write_all(bytes);
        let deadline = self.common.options.release_deadline;
        self.common.env.timeout(deadline, write).await.ok()?.ok()
    }

    /// Answers the client's next command over the unproven connection. Returns `None` when the client's connection must end.
    async fn serve_command(&mut self) -> Option<BusyOutcome> {
        let head = self.moving.first.take()?;
        let forwarding = Forwarding::for_command(&head, self.moving.state.is_in_transaction());
        let command = match forwarding {
            Forwarding::Same => self.read_command().await?,
            Forwarding::Ping => encoded(&[b"PING", OWN]),
        };
        let Ok(reply) = self.send_command(&command).await else {
            if forwarding == Forwarding::Same {
                // The command's outcome is unknown.
                return None;
            }
            self.moving.first = Some(head);
            return Some(BusyOutcome::Deferred);
        };
        if is_wrong_password(&reply) {
            self.common.refused_logins.log(&self.moving.arrival.peer);
        }
        let may_be_replaced = self.session.pressure.is_capture_down() || self.session.ended().is_some();
        if may_be_replaced && is_refused_login(&head, &reply) {
            return None;
        }
        let refused = reply.starts_with(b"-");
        if forwarding == Forwarding::Ping {
            if !refused {
                self.moving.first = Some(head);
                return Some(BusyOutcome::Deferred);
            }
            self.skip_command().await?;
        }
        self.write(&reply).await?;
        let quits = head.command == Name::Quit;
        self.moving.state.record(&command, refused);
        (!quits).then_some(BusyOutcome::Replied)
    }

    /// Sends one command and returns its reply. Opens the connection if needed, and drops it on a failure.
    async fn send_command(&mut self, command: &[u8]) -> io::Result<Bytes> {
        let mut control = match self.link.take() {
            Some(control) => control,
            None => {
                let mut control = connect_unproven(self.session, &self.common.env).await?;
                control
                    .repeat(&self.moving.state.without_database(), PROVE_DEADLINE)
                    .await?;
                control
            }
        };
        let reply = control.pass(command, PROVE_DEADLINE).await?;
        self.link = Some(control);
        Ok(reply)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    #[test]
    fn only_a_refused_login_depends_on_the_servers_users() {
        for (words, reply, is_refused) in [
            ("AUTH u p", "-WRONGPASS invalid", true),
            ("hello 3 auth u p", "-WRONGPASS invalid", true),
            ("AUTH p", "-ERR AUTH <password> called without any password", true),
            ("AUTH u p", "+OK", false),
            ("AUTH u p", "-BUSY Redis is busy", false),
            ("SCRIPT KILL", "-UNKILLABLE Sorry", false),
        ] {
            let found = is_refused_login(&head(words), reply.as_bytes());
            assert_eq!(found, is_refused, "{words}: {reply}");
        }
    }

    #[test]
    fn h09_no_data_command_uses_an_unproven_connection() {
        let forwarding = |words| Forwarding::for_command(&head(words), false);
        for words in [
            "GET k",
            "SET k v",
            "EVAL x 0",
            "SCRIPT FLUSH",
            "FUNCTION STATS",
            "WATCH k",
            "INFO",
            "x",
        ] {
            assert_eq!(forwarding(words), Forwarding::Ping, "{words}");
        }
        for words in [
            "HELLO 3",
            "auth u p",
            "SCRIPT KILL",
            "function kill",
            "MULTI",
            "EXEC",
            "QUIT",
        ] {
            assert_eq!(forwarding(words), Forwarding::Same, "{words}");
        }
        assert_eq!(Forwarding::for_command(&head("AUTH p"), true), Forwarding::Ping);
    }
}
