//! One client of a shared connection.
//!
//! Decides what of its bytes may go there: whole plain commands as they were sent, a stand-in for those that are answered
//! by the proxy. Promises that nothing else does: no byte of a command that is not complete, none that a server could read
//! in another way. Must not know the other clients.

use super::allowance::Allowance;
use super::flights::{Piece, Slot};
use super::names::Names;
use super::plain::{Fit, Plain};
use super::ready::Signal;
use crate::client::Permit;
use crate::client::inspect::{Verdict, inspect, names_set_repl};
use crate::client::peers::Peers;
use crate::hold::keyed::Keyed;
use crate::hold::{Outbox, ReadKeys, runs_script};
use crate::pause::Writes;
use bytes::{Bytes, BytesMut};
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_resp::request::{RequestError, RequestEvent, RequestHead, RequestScanner};
use redoubt_types::BootTime;
use std::sync::Arc;
use std::task::Waker;

/// What goes to the server in the place of a command that the proxy answers: it has one answer, whose place is taken,
/// and MONITOR does not show it.
const STAND_IN: &[u8] = b"*2\r\n$4\r\nPING\r\n$7\r\nredoubt\r\n";

/// What becomes of a client when it has had all its answers.
#[derive(Debug)]
pub(super) enum Then {
    /// It goes on.
    Stays,
    /// It has said that it ends, or must.
    Ends,
    /// It needs a connection of its own: for this command, whose bytes its scanner still has, or for what it gets.
    Moves(Option<RequestHead>),
}

/// What came of a client's bytes.
#[derive(Debug)]
pub(super) enum Taken {
    /// A command for the server, what stands in the place of its answer, if anything, and whether it may be answered with
    /// anything, since it runs a script.
    Command(Bytes, Option<Bytes>, bool),
    /// A command for the server that reads these keys, and shows nothing else.
    Read(Bytes, ReadKeys),
    /// More bytes are needed.
    Incomplete,
    /// No more is taken of it: see [`Guest::then`].
    Stopped,
}

/// A client.
pub(super) struct Guest {
    /// Its place.
    pub(super) slot: Slot,
    /// Its connection.
    pub(super) conn: Box<dyn Conn>,
    /// Where it connected from.
    pub(super) peer: String,
    /// Its waker.
    pub(super) signal: Arc<Signal>,
    /// What it has sent that was not taken.
    pub(super) input: BytesMut,
    /// What it is to get.
    pub(super) outbox: Outbox,
    /// Commands without an answer.
    pub(super) unanswered: usize,
    /// How many there may be.
    pub(super) allowance: Allowance,
    /// Whether it was not read because there may be no more of them for now.
    pub(super) is_full: bool,
    /// A command whose body its scanner still has: read ahead, and not judged yet.
    pub(super) next: Option<RequestHead>,
    /// What becomes of it.
    pub(super) then: Then,
    /// Whether it is listed as one that has to wait with what it sends.
    pub(super) deferred: bool,
    /// Since when what it has sent waits for the server, or for its turn.
    pub(super) waits_since: Option<BootTime>,
    /// When what it has sent was read, while a script keeps the server busy.
    pub(super) heard_at: Option<BootTime>,
    /// What it has said about itself.
    pub(super) names: Names,
    /// Its count among all clients.
    pub(super) permit: Permit,
    /// Reads its commands.
    pub(super) scanner: RequestScanner,
}

impl Guest {
    /// The next of what it has sent. What it reads is told if `keyed` knows; what is `held` does not share a connection.
    pub(super) fn take(
        &mut self,
        plain: &Plain,
        peers: &Peers,
        keyed: Option<&Keyed>,
        held: Option<&Writes>,
    ) -> Taken {
        if !matches!(self.then, Then::Stays) {
            return Taken::Stopped;
        }
        let head = match self.next_head() {
            Ok(Some(head)) => head,
            Ok(None) => return Taken::Incomplete,
            Err(error) => {
                self.then = Then::Ends;
                return stand_in(format!("-ERR {error}\r\n"));
            }
        };
        let fit = match held {
            Some(writes) if writes.may_write(&head) => Fit::Needs,
            _ => self.fit(plain, &head),
        };
        if fit == Fit::Needs {
            self.then = Then::Moves(Some(head));
            return Taken::Stopped;
        }
        let bytes = match self.scanner.next(&mut self.input) {
            Ok(Some(RequestEvent::Body { bytes, .. })) => bytes,
            _ => return Taken::Incomplete,
        };
        match fit {
            Fit::Names => {
                self.names.remember(&head);
                stand_in("+OK\r\n".to_owned())
            }
            Fit::Quits => {
                self.then = Then::Ends;
                stand_in("+OK\r\n".to_owned())
            }
            Fit::Plain | Fit::Needs => match inspect(&head, || RequestHead::whole(&bytes), peers) {
                Verdict::Refuse(code) => stand_in(format!("-{}\r\n", code.text())),
                Verdict::ForwardUnlessSetRepl(code) if names_set_repl(&bytes) => {
                    stand_in(format!("-{}\r\n", code.text()))
                }
                _ if keyed.is_some_and(|keyed| keyed.reads_only_named(&head)) => match ReadKeys::of(&head) {
                    Some(keys) => Taken::Read(bytes, keys),
                    None => Taken::Command(bytes, None, false),
                },
                _ => Taken::Command(bytes, None, runs_script(&head)),
            },
        }
    }

    /// Refuses what it has sent in the words of a busy server, which gets nothing of it. Returned is why it goes no further. MUST
    /// only be called when everything before is answered.
    pub(super) fn refuse(&mut self, plain: &Plain, says: &str) -> Taken {
        while matches!(self.then, Then::Stays) && !self.is_choked() {
            let head = match self.next_head() {
                Ok(Some(head)) => head,
                Ok(None) => return Taken::Incomplete,
                Err(error) => {
                    self.then = Then::Ends;
                    self.outbox.refuse(format!("-ERR {error}\r\n").as_bytes());
                    break;
                }
            };
            let fit = self.fit(plain, &head);
            if fit == Fit::Needs {
                self.then = Then::Moves(Some(head));
                break;
            }
            // It is whole: one of which there is only a part needs a connection of its own.
            if !matches!(
                self.scanner.next(&mut self.input),
                Ok(Some(RequestEvent::Body { .. }))
            ) {
                return Taken::Incomplete;
            }
            if fit == Fit::Quits {
                self.then = Then::Ends;
                self.outbox.refuse(b"+OK\r\n");
            } else {
                self.outbox.refuse(format!("-{says}\r\n").as_bytes());
            }
        }
        Taken::Stopped
    }

    /// Looks at what it says next without taking it. One whose next command needs a connection of its own is not kept
    /// waiting by others who have the shared one.
    pub(super) fn look(&mut self, plain: &Plain) {
        if !matches!(self.then, Then::Stays) {
            return;
        }
        // An error is found again when its turn comes.
        if let Ok(Some(head)) = self.next_head() {
            match self.fit(plain, &head) {
                Fit::Needs => self.then = Then::Moves(Some(head)),
                Fit::Plain | Fit::Names | Fit::Quits => self.next = Some(head),
            }
        }
    }

    /// Whether the next command that it would send on the shared connection runs a script.
    pub(super) fn script_is_next(&mut self, plain: &Plain) -> bool {
        if !matches!(self.then, Then::Stays) {
            return false;
        }
        // An error is found again when the command is taken.
        self.next = self.next_head().ok().flatten();
        self.next
            .as_ref()
            .is_some_and(|head| runs_script(head) && self.fit(plain, head) == Fit::Plain)
    }

    fn next_head(&mut self) -> Result<Option<RequestHead>, RequestError> {
        if let Some(head) = self.next.take() {
            return Ok(Some(head));
        }
        match self.scanner.next(&mut self.input)? {
            Some(RequestEvent::Head(head)) => Ok(Some(head)),
            // A body follows its head, which is never left without it.
            Some(RequestEvent::Body { .. }) | None => Ok(None),
        }
    }

    /// What the command asks for whose body the scanner has.
    fn fit(&self, plain: &Plain, head: &RequestHead) -> Fit {
        // An inline command could be read in two ways; of a large one only a part is there.
        if self.scanner.holds_whole_multibulk() {
            plain.fit(head)
        } else {
            Fit::Needs
        }
    }

    /// Takes in a piece of an answer.
    pub(super) fn receive(&mut self, piece: Piece<'_>) {
        piece.put_in(&mut self.outbox);
        self.unanswered -= usize::from(piece.ends);
        self.allowance.received(piece.bytes.len(), piece.ends);
        if self.allowance.is_exceeded() && matches!(self.then, Then::Stays) {
            // Where the server is read no faster than the client takes it.
            self.then = Then::Moves(None);
        }
    }

    /// Charges its replies to the memory budget.
    pub(super) fn update_charge(&mut self, env: &Env) {
        let waker = || Waker::from(Arc::clone(&self.signal));
        self.permit
            .charge
            .set(&self.outbox, self.allowance.largest(), env, waker);
    }

    /// Whether one more of its commands may be sent.
    pub(super) fn has_room(&self) -> bool {
        self.allowance.has_room(self.unanswered, self.outbox.len())
    }

    /// Whether it is owed so much that nothing more of it is read before it takes some of that.
    pub(super) fn is_choked(&self) -> bool {
        !self.allowance.has_room(0, self.outbox.len())
    }

    /// Whether it says nothing, and nothing is under way for it.
    pub(super) fn is_idle(&self) -> bool {
        let quiet = self.unanswered == 0 && self.outbox.is_empty();
        quiet && self.input.is_empty() && self.next.is_none() && self.scanner.at_boundary()
    }

    /// Whether nothing stands in the way of what becomes of it.
    pub(super) fn may_go(&self) -> bool {
        self.unanswered == 0
            && match self.then {
                Then::Stays => false,
                Then::Ends => self.outbox.is_empty(),
                // It takes along what it has not taken yet.
                Then::Moves(_) => !self.outbox.has_held(),
            }
    }
}

fn stand_in(answer: String) -> Taken {
    Taken::Command(Bytes::from_static(STAND_IN), Some(answer.into()), false)
}

#[cfg(test)]
mod tests;
