//! Names the cause of a failed request to the server, so that no caller has to read the proxy's own messages. This module is pure.

use std::fmt::Display;
use std::io;

/// Why a request to the server has failed. A variant without a comment stands for the server's error of that name.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Cause {
    /// The server can't write its append-only file.
    AofFails,
    /// The server can't write its snapshot.
    Misconf,
    Oom,
    NoReplicas,
    ReadOnly,
    ClusterDown,
    Loading,
    Busy,
    /// The server has reached `maxclients`.
    TooManyClients,
    /// The proxy has reached its limit of open files.
    TooManyFiles,
    /// The server has closed the connection.
    Closed,
    /// The proxy's user may not run this command.
    NoPermission(String),
    NoAuth,
    WrongPass,
    UnknownCommand,
    /// The server gave no answer, or no known one.
    #[default]
    NoAnswer,
}

/// The words of a server or of the operating system that show a cause. The first match counts.
const SIGNS: [(&str, Cause); 14] = [
    ("AOF file", Cause::AofFails),
    ("MISCONF", Cause::Misconf),
    ("OOM ", Cause::Oom),
    ("NOREPLICAS", Cause::NoReplicas),
    ("READONLY", Cause::ReadOnly),
    ("CLUSTERDOWN", Cause::ClusterDown),
    ("LOADING", Cause::Loading),
    ("BUSY ", Cause::Busy),
    ("max number of clients", Cause::TooManyClients),
    ("Too many open files", Cause::TooManyFiles),
    ("unexpected end of file", Cause::Closed),
    ("NOAUTH", Cause::NoAuth),
    ("WRONGPASS", Cause::WrongPass),
    ("unknown command", Cause::UnknownCommand),
];

impl Cause {
    /// Classifies a server's error reply, or an error of the operating system.
    pub(crate) fn of(error: &str) -> Cause {
        if error.contains("NOPERM") {
            let command = error
                .split_once("' command")
                .and_then(|(before, _)| before.rsplit('\'').next());
            return Cause::NoPermission(command.unwrap_or("COMMAND").to_owned());
        }
        let known = SIGNS.into_iter().find(|(sign, _)| error.contains(sign));
        known.map(|(_, cause)| cause).unwrap_or_default()
    }
}

/// An error that knows its cause.
pub(crate) trait HasCause: Display {
    fn root_cause(&self) -> Cause;
}

/// A message for people, with the cause of the failure that it describes.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Diagnosis {
    pub(crate) message: String,
    pub(crate) cause: Cause,
}

impl Diagnosis {
    pub(crate) fn of(error: &impl HasCause) -> Self {
        Diagnosis {
            message: error.to_string(),
            cause: error.root_cause(),
        }
    }

    /// Describes the server's error `reply` with `message`.
    pub(crate) fn of_reply(reply: &str, message: impl Into<String>) -> Self {
        Diagnosis {
            message: message.into(),
            cause: Cause::of(reply),
        }
    }
}

impl HasCause for Diagnosis {
    fn root_cause(&self) -> Cause {
        self.cause.clone()
    }
}

impl HasCause for io::Error {
    fn root_cause(&self) -> Cause {
        match self.get_ref() {
            Some(inner) => inner
                .downcast_ref()
                .map(Diagnosis::root_cause)
                .unwrap_or_default(),
            // Such an error has only the words of the operating system.
            None => Cause::of(&self.to_string()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_server_and_the_operating_system_decide_the_cause() {
        let reply = "NOPERM User proxy has no permissions to run the 'config|get' command";
        let refused = io::Error::other(Diagnosis::of_reply(reply, "the server refuses"));
        assert_eq!(refused.root_cause(), Cause::NoPermission("config|get".to_owned()));
        assert_eq!(
            io::Error::from(io::ErrorKind::UnexpectedEof).root_cause(),
            Cause::Closed
        );
        assert_eq!(io::Error::from_raw_os_error(24).root_cause(), Cause::TooManyFiles);
        assert_eq!(
            io::Error::other("the user OOM is LOADING").root_cause(),
            Cause::NoAnswer
        );
    }
}
