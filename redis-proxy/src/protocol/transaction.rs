//! Decides whether a connection has an open transaction. This module is pure.
//!
//! Only the server's replies prove it, because a user may lack the right to `MULTI` or `DISCARD`. But a client may send many commands before
//! the first reply arrives. So the next command meets one of three [`Phase`]s:
//!
//! ```text
//! sent:      MULTI       INFO                EXEC
//! received:                      +OK
//! phase:     Requested           Open        Closed
//! ```

use redoubt_resp::request::{Name, RequestHead};

/// The number of a command whose reply can't be recognized.
pub(crate) const UNCOUNTED: u64 = u64::MAX;

/// A command that begins or ends a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Boundary {
    Multi,
    Exec,
    /// `DISCARD` or `RESET`.
    Discard,
}

impl Boundary {
    pub(crate) fn of(head: &RequestHead) -> Option<Self> {
        match head.command {
            Name::Multi if head.arg_count == 1 => Some(Boundary::Multi),
            Name::Exec => Some(Boundary::Exec),
            Name::Discard | Name::Reset => Some(Boundary::Discard),
            _ => None,
        }
    }
}

/// The treatment that the server will give the next command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Phase {
    /// No `EXEC` will run the command. The server runs it at once, unless a refused `DISCARD` has made the transaction fail.
    Closed,
    /// The server queues the command if it accepts the `MULTI` with this number.
    Requested(u64),
    /// The server queues the command.
    Open,
}

/// The transaction of one connection.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct TransactionState {
    is_open: bool,
    /// The number of boundaries that wait for a reply.
    unanswered: u64,
    /// The number of the last boundary, if that is a `MULTI`.
    last_multi: Option<u64>,
}

impl TransactionState {
    /// Records that the `boundary` with this `number` was sent.
    pub(crate) fn on_command(&mut self, number: u64, boundary: Boundary) {
        self.unanswered += 1;
        self.last_multi = (boundary == Boundary::Multi).then_some(number);
    }

    /// Records the server's reply to the oldest unanswered `boundary`.
    pub(crate) fn on_reply(&mut self, boundary: Boundary, is_error: bool) {
        self.unanswered -= 1;
        // Even a refused `EXEC` ends the transaction.
        if !is_error || boundary == Boundary::Exec {
            self.is_open = boundary == Boundary::Multi;
        }
    }

    /// Records that another command has ended the transaction, such as a renamed `DISCARD`.
    pub(crate) fn end(&mut self) {
        self.is_open = false;
    }

    /// Forgets the commands that have no reply, because they did not run.
    pub(crate) fn forget_unanswered(&mut self) {
        self.unanswered = 0;
    }

    /// Whether a transaction was open at the last reply.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether no transaction is open, and no boundary waits for its reply.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_open && self.unanswered == 0
    }

    pub(crate) fn phase(&self) -> Phase {
        match (self.unanswered, self.last_multi) {
            (0, _) if self.is_open => Phase::Open,
            (1.., Some(number)) => Phase::Requested(number),
            _ => Phase::Closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    /// Sends all `commands`, and then takes the first `replies`. The server refuses the commands that begin with `-`.
    fn phase(commands: &str, replies: u64) -> Phase {
        let mut state = TransactionState::default();
        let boundary = |(number, command): (u64, &str)| {
            Some((
                number,
                Boundary::of(&head(command.trim_matches('-')))?,
                command.starts_with('-'),
            ))
        };
        let boundaries = || (1..).zip(commands.split(',')).filter_map(boundary);
        boundaries().for_each(|(number, boundary, _)| state.on_command(number, boundary));
        for (_, boundary, is_error) in boundaries().filter(|(number, ..)| *number <= replies) {
            state.on_reply(boundary, is_error);
        }
        state.phase()
    }

    #[test]
    fn only_a_reply_opens_a_transaction() {
        for (commands, replies, expected) in [
            ("GET k,MULTI,GET k", 1, Phase::Requested(2)),
            ("MULTI,GET k", 1, Phase::Open),
            ("-MULTI,GET k", 1, Phase::Closed),
            ("-MULTI x", 0, Phase::Closed),
            ("MULTI,-MULTI", 2, Phase::Open),
            ("-MULTI,AUTH u pw,MULTI", 2, Phase::Requested(3)),
            ("MULTI,EXEC", 1, Phase::Closed),
            ("MULTI,-EXEC x", 2, Phase::Closed),
            ("MULTI,RESET", 2, Phase::Closed),
            ("MULTI,-DISCARD", 2, Phase::Open),
            ("MULTI,EXEC,MULTI", 2, Phase::Requested(3)),
        ] {
            assert_eq!(phase(commands, replies), expected, "{commands}");
        }
    }
}
