//! Remembers the state that a client sets up while a script keeps the server busy, and restores that state on a new connection.

use super::replies::Replies;
use super::requests::Requests;
use crate::session::upstream::Control;
use bytes::Bytes;
use redoubt_resp::request::RequestHead;
use redoubt_resp::stream::encoded;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;

/// A command that no server knows. It aborts a transaction.
const UNKNOWN_COMMAND: &[&[u8]] = &[b"REDOUBT-ABORTS"];

/// The connection state that a client has set up over the unproven connection.
#[derive(Debug, Default)]
pub(crate) struct BusyClientState {
    /// The commands that changed the connection's state, as they were sent.
    setup_commands: Vec<(RequestHead, Bytes)>,
    /// `Some` while a transaction is open. The value says whether the transaction is already aborted.
    multi: Option<bool>,
}

impl BusyClientState {
    /// Whether the client has set up no state over the unproven connection.
    pub(crate) fn is_untouched(&self) -> bool {
        self.setup_commands.is_empty() && self.multi.is_none()
    }

    /// Whether a transaction is open.
    pub(super) fn is_in_multi(&self) -> bool {
        self.multi.is_some()
    }

    /// Updates the connection state after a command.
    pub(super) fn track_command(&mut self, head: RequestHead, command: Bytes, refused: bool) {
        let is = |word: &str| head.is(0, word);
        match () {
            () if is("exec") => self.multi = None,
            () if is("multi") && !refused => self.multi = Some(false),
            () if is("discard") && !refused => self.multi = None,
            () if is("reset") && !refused => {
                // Remember the RESET itself, because it also clears state that the client had before the server became busy.
                *self = BusyClientState::default();
                self.setup_commands.push((head, command));
            }
            () if (is("hello") || is("auth")) && !refused => self.setup_commands.push((head, command)),
            // A nested MULTI is refused and changes nothing.
            () if is("multi") && head.arg_count == 1 => {}
            () if refused => self.multi = self.multi.map(|_| true),
            () => {}
        }
    }

    /// Restores the client's state on `control`.
    ///
    /// # Errors
    /// When the connection fails, or the server refuses a command that it accepted before.
    pub(crate) async fn restore_on(&self, control: &mut Control) -> io::Result<()> {
        let multi = self.multi.map(|_| encoded(&[b"MULTI"]));
        let setup = self.setup_commands.iter().map(|(_, command)| command);
        for command in setup.chain(&multi) {
            if control.pass(command, PROVE_DEADLINE).await?.starts_with(b"-") {
                return Err(io::Error::other(
                    "the server refuses a command that it accepted on the client's previous connection",
                ));
            }
        }
        if self.multi == Some(true) {
            control.pass(&encoded(UNKNOWN_COMMAND), PROVE_DEADLINE).await?;
        }
        Ok(())
    }

    /// Passes the client's state to `requests` and `replies`.
    pub(crate) fn resume(&self, requests: &mut Requests, replies: &mut Replies) {
        self.setup_commands
            .iter()
            .for_each(|(head, _)| requests.record_repeated(head));
        if self.multi.is_some() {
            requests.record_repeated(&RequestHead {
                args: vec![Bytes::from_static(b"MULTI")],
                arg_count: 1,
            });
            replies.expected().begun_in_multi();
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    #[test]
    fn connection_state_follows_accepted_and_refused_commands() {
        let mut state = BusyClientState::default();
        let mut track = |words: &str, refused| {
            state.track_command(head(words), Bytes::copy_from_slice(words.as_bytes()), refused);
            (state.setup_commands.len(), state.multi)
        };
        assert_eq!(track("HELLO 3", false), (1, None));
        assert_eq!(track("AUTH wrong", true), (1, None));
        assert_eq!(track("GET k", true), (1, None));
        assert_eq!(track("MULTI", false), (1, Some(false)));
        assert_eq!(
            track("MULTI", true),
            (1, Some(false)),
            "one within another changes nothing"
        );
        assert_eq!(track("MULTI x", true), (1, Some(true)));
        assert_eq!(track("EXEC", true), (1, None));
        assert_eq!(track("MULTI", false), (1, Some(false)));
        assert_eq!(track("GET k", true), (1, Some(true)));
        assert_eq!(track("RESET", false), (1, None));
        assert!(state.setup_commands[0].0.is(0, "reset"));
    }
}
