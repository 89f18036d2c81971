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

use redoubt_resp::request::RequestHead;
use std::collections::VecDeque;

/// The most unanswered boundaries that are recorded.
const UNANSWERED_MAX: usize = 4096;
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
        match () {
            () if head.is(0, "multi") && head.arg_count == 1 => Some(Boundary::Multi),
            () if head.is(0, "exec") => Some(Boundary::Exec),
            () if head.is(0, "discard") || head.is(0, "reset") => Some(Boundary::Discard),
            () => None,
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
#[derive(Clone, Debug, Default)]
pub(crate) struct TransactionState {
    is_open: bool,
    /// The boundaries that wait for a reply, each with the number of its command.
    unanswered: VecDeque<(u64, Boundary)>,
}

impl TransactionState {
    /// Records that command `number` was sent. Returns false if the record had to assume that the server accepts an earlier command.
    pub(crate) fn on_command(&mut self, number: u64, head: &RequestHead) -> bool {
        self.unanswered.extend(Boundary::of(head).map(|it| (number, it)));
        let has_room = self.unanswered.len() <= UNANSWERED_MAX;
        if !has_room {
            self.on_reply(self.unanswered[0].0, false);
        }
        has_room
    }

    /// Records the server's reply to command `number`.
    pub(crate) fn on_reply(&mut self, number: u64, is_error: bool) {
        if let Some(&(_, boundary)) = self.unanswered.front().filter(|(next, _)| *next == number) {
            self.unanswered.pop_front();
            self.record(boundary, is_error);
        }
    }

    /// Records a boundary together with its reply.
    pub(crate) fn record(&mut self, boundary: Boundary, is_error: bool) {
        // Even a refused `EXEC` ends the transaction.
        if !is_error || boundary == Boundary::Exec {
            self.is_open = boundary == Boundary::Multi;
        }
    }

    /// Forgets the commands that have no reply, because they did not run.
    pub(crate) fn forget_unanswered(&mut self) {
        self.unanswered.clear();
    }

    /// Whether a transaction was open at the last reply.
    pub(crate) fn is_open(&self) -> bool {
        self.is_open
    }

    /// Whether no transaction is open, and no boundary waits for its reply.
    pub(crate) fn is_settled(&self) -> bool {
        !self.is_open && self.unanswered.is_empty()
    }

    pub(crate) fn phase(&self) -> Phase {
        match self.unanswered.back() {
            Some(&(number, Boundary::Multi)) => Phase::Requested(number),
            None if self.is_open => Phase::Open,
            _ => Phase::Closed,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    /// Sends all `commands`, and then takes the first `replies`. The server refuses the commands that begin with `-`.
    fn phase(commands: &str, replies: usize) -> Phase {
        let mut state = TransactionState::default();
        let numbered = || (1..).zip(commands.split(','));
        numbered().for_each(|(number, it)| assert!(state.on_command(number, &head(it.trim_matches('-')))));
        for (number, command) in numbered().take(replies) {
            state.on_reply(number, command.starts_with('-'));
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

    #[test]
    fn the_record_of_a_client_that_reads_no_reply_stays_bounded() {
        let mut state = TransactionState::default();
        let exact = (1..=5000).filter(|number| state.on_command(*number, &head("MULTI")));
        assert_eq!(exact.count(), UNANSWERED_MAX);
        assert_eq!(state.unanswered.len(), UNANSWERED_MAX);
        assert_eq!(state.phase(), Phase::Requested(5000));
    }
}
