//! Defines a connection's *identity*: its login, its database and its RESP version.

use super::login::{Step, steps};
use super::resp_version::Protocol;
use redoubt_resp::request::{Name, RequestHead};
use std::fmt;
use std::sync::Arc;

/// A user's name and password. `Debug` shows only the name.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Credentials {
    pub(crate) user: Arc<[u8]>,
    pub(crate) password: Arc<[u8]>,
}

impl Credentials {
    pub(super) fn new(user: &[u8], password: &[u8]) -> Self {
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
    /// Whether the client has sent `READONLY`. It has no effect at a master.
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
        if matches!(head.command, Name::Readonly | Name::Readwrite) {
            self.is_readonly = head.command == Name::Readonly;
        }
    }
}
