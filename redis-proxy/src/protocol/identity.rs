//! Tracks the login, the database and the RESP version of a client's connection. Together they are the connection's *identity*.
//!
//! The server alone judges `AUTH`, `HELLO` and `SELECT`. So a command changes the identity only when the server's reply accepts it. If the
//! effect of a command is unclear, the identity becomes unknown for good (H31). This module does no I/O.

use super::login::{Step, steps};
use super::resp_version::Protocol;
use redoubt_resp::request::RequestHead;
use redoubt_types::limits::{IDENTITY_CHANGES_MAX, REQUEST_HEAD_ARG_BYTES_MAX};
use std::collections::VecDeque;
use std::fmt;
use std::sync::Arc;

/// A user's name and password. `Debug` shows only the name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Credentials {
    pub(crate) user: Arc<[u8]>,
    pub(crate) password: Arc<[u8]>,
}

impl Credentials {
    fn new(user: &[u8], password: &[u8]) -> Self {
        let (user, password) = (user.into(), password.into());
        Credentials { user, password }
    }
}

impl fmt::Debug for Credentials {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let user = String::from_utf8_lossy(&self.user);
        f.debug_tuple("Credentials").field(&user).finish()
    }
}

/// The state that two clients must have in common to share a connection.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Identity {
    /// `None` if the client has not logged in.
    pub(crate) credentials: Option<Credentials>,
    pub(crate) db: u32,
    pub(crate) protocol: Protocol,
    /// Whether the client has sent `READONLY`. Only a standby tracks it.
    pub(crate) is_readonly: bool,
}

impl Identity {
    /// Whether the client has not logged in and uses database 0.
    pub(crate) fn is_anonymous(&self) -> bool {
        self.credentials.is_none() && self.db == 0
    }

    /// Records a command that a server has accepted. `head` MUST have all arguments in full.
    pub(crate) fn record(&mut self, head: &RequestHead) {
        for step in steps(head) {
            match step {
                Step::Login(user, password) => self.credentials = Some(Credentials::new(user, password)),
                Step::Select(db) => self.db = db,
                Step::Version(protocol) => self.protocol = protocol.unwrap_or_default(),
                Step::Name(_) | Step::Unknown(_) => {}
            }
        }
        if head.is(0, "readonly") || head.is(0, "readwrite") {
            self.is_readonly = head.is(0, "readonly");
        }
    }
}

/// The effect of a command, if the server accepts it.
#[derive(Debug)]
enum Change {
    Auth(Credentials),
    Select(u32),
    Hello(Protocol, Option<Credentials>),
    /// The proxy can't tell the effect. A refusal still changes nothing.
    Unclear,
    /// The command ends a transaction. After a refusal the server only queues later commands, so their replies prove nothing.
    Discard,
}

impl Change {
    /// Returns the effect of an `AUTH`, a `SELECT` or a `HELLO` with arguments. Returns `None` if even a refusal may change the identity.
    fn of(head: &RequestHead, is_whole_array: bool) -> Option<Self> {
        // The server could split an inline command differently, and the head may hold only the start of an argument.
        let credentials = |user: &[u8], password: &[u8]| {
            let is_whole = !head.is_partial() && user.len().max(password.len()) < REQUEST_HEAD_ARG_BYTES_MAX;
            (is_whole_array && is_whole).then(|| Credentials::new(user, password))
        };
        Some(match steps(head)[..] {
            [Step::Login(user, password)] => {
                credentials(user, password).map_or(Change::Unclear, Change::Auth)
            }
            [Step::Select(db)] => Change::Select(db),
            [Step::Version(protocol)] | [Step::Version(protocol), Step::Name(_)] => {
                protocol.map_or(Change::Unclear, |protocol| Change::Hello(protocol, None))
            }
            [Step::Version(protocol), Step::Login(user, password)]
            | [
                Step::Version(protocol),
                Step::Login(user, password),
                Step::Name(_),
            ] => Change::Hello(protocol?, Some(credentials(user, password)?)),
            [Step::Version(_), ..] => return None,
            _ => Change::Unclear,
        })
    }
}

/// The identity of one dedicated connection.
#[derive(Debug, Default)]
pub(crate) struct IdentityTracker {
    identity: Identity,
    is_unknown: bool,
    /// The changes that wait for a reply, each with the number of its command on this connection.
    pending: VecDeque<(u64, Change)>,
}

impl IdentityTracker {
    pub(crate) fn new(identity: Identity) -> Self {
        IdentityTracker {
            identity,
            ..Self::default()
        }
    }

    /// Records that command `number` was forwarded, and that it [may change the identity](super::login::may_change_identity).
    pub(crate) fn on_command(&mut self, number: u64, head: &RequestHead, is_whole_array: bool) {
        self.expect(number, Change::of(head, is_whole_array));
    }

    /// Records that command `number` is a `DISCARD` inside a transaction. The server refuses it if the user lacks the right.
    pub(crate) fn on_discard(&mut self, number: u64) {
        self.expect(number, Some(Change::Discard));
    }

    fn expect(&mut self, number: u64, change: Option<Change>) {
        match change {
            Some(change) if self.pending.len() < IDENTITY_CHANGES_MAX => {
                self.pending.push_back((number, change))
            }
            _ => self.is_unknown = true,
        }
    }

    /// Records the server's reply to command `number`.
    pub(crate) fn on_reply(&mut self, number: u64, is_error: bool) {
        if self.pending.front().is_none_or(|(next, _)| *next != number) {
            return;
        }
        let Some((_, change)) = self.pending.pop_front() else {
            return;
        };
        match change {
            // Redis 7.0 logs the client in first, and may then refuse the name in the same `HELLO`.
            Change::Hello(_, Some(_)) if is_error => self.is_unknown = true,
            Change::Discard => self.is_unknown |= is_error,
            _ if is_error => {}
            Change::Auth(credentials) => self.identity.credentials = Some(credentials),
            Change::Select(db) => self.identity.db = db,
            Change::Hello(protocol, credentials) => {
                self.identity.protocol = protocol;
                self.identity.credentials = credentials.or(self.identity.credentials.take());
            }
            Change::Unclear => self.is_unknown = true,
        }
    }

    /// Returns the identity, unless it is unknown or a change waits for its reply.
    pub(crate) fn get(&self) -> Option<&Identity> {
        (!self.is_unknown && self.pending.is_empty()).then_some(&self.identity)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    /// Returns the identity after `commands`. The server refuses the commands that begin with `-`.
    fn after(commands: &[&str]) -> Option<String> {
        let mut tracker = IdentityTracker::default();
        for (number, words) in (1..).zip(commands) {
            tracker.on_command(number, &head(words.trim_start_matches('-')), true);
        }
        for (number, words) in (1..).zip(commands) {
            assert_eq!(tracker.get(), None);
            tracker.on_reply(number, words.starts_with('-'));
        }
        let identity = tracker.get()?;
        assert!(!format!("{tracker:?}").contains("pw"));
        let login = identity.credentials.as_ref();
        let login = login.map(|c| [&c.user[..], &c.password].join(&b':'));
        let login = String::from_utf8(login.unwrap_or_default()).unwrap();
        Some(format!("{login} {} {:?}", identity.db, identity.protocol))
    }

    #[test]
    fn h31_only_accepted_commands_change_the_identity() {
        for (commands, identity) in [
            (&["AUTH pw"][..], "default:pw 0 Resp2"),
            (&["auth u pw", "-AUTH admin guess", "SELECT 2"], "u:pw 2 Resp2"),
            (&["AUTH u pw", "HELLO 3 SETNAME me", "-SELECT 99"], "u:pw 0 Resp3"),
            (&["AUTH u pw", "HELLO 3 AUTH v pw2 SETNAME me"], "v:pw2 0 Resp3"),
            (&["-HELLO 4", "-SELECT x", "-AUTH a b c"], " 0 Resp2"),
        ] {
            assert_eq!(after(commands).as_deref(), Some(identity), "{commands:?}");
        }
    }

    #[test]
    fn h31_an_unclear_command_makes_the_identity_unknown() {
        let long = format!("AUTH u {}", "x".repeat(REQUEST_HEAD_ARG_BYTES_MAX));
        for commands in [
            &["-HELLO 3 AUTH u pw SETNAME bad", "SELECT 1"][..],
            &["-HELLO 3 SETNAME me AUTH u pw"],
            &["HELLO 4"],
            &[&long],
            &["SELECT 1"; IDENTITY_CHANGES_MAX + 1],
        ] {
            assert_eq!(after(commands), None, "{commands:?}");
        }
    }
}
