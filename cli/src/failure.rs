//! The failure of a command: a sentence for people, and an exit code for scripts.

use redoubt_archive::ArchiveError;
use redoubt_client::{ClientError, Reason, WriterError};
use std::io;
use std::path::Path;
use std::process::ExitCode;

pub(crate) const USE_ADMIN: &str = "use the administrator's certificate. After `redoubt setup DIR`, that is `--config DIR/admin/redoubt.toml` on the \
                         administrator's machine";

/// The reason that a command did not complete.
#[derive(Debug, thiserror::Error)]
#[error("{message}")]
pub(crate) struct Failure {
    /// The exit code. Each constructor explains its own.
    code: u8,
    message: String,
}

/// Returns only the cause of a failed request. The caller puts the cause after its own sentence, which says what failed.
pub(crate) fn cause_of(error: &ClientError) -> String {
    match error {
        ClientError::Unavailable(cause) => cause.clone(),
        ClientError::Refused { message, .. } => message.clone(),
        ClientError::Invalid(_) => error.to_string(),
    }
}

impl From<redoubt_dataset::Error> for Failure {
    fn from(error: redoubt_dataset::Error) -> Self {
        match error {
            redoubt_dataset::Error::Unavailable(why) => Failure::unavailable(why),
            error => Failure::failed(error.to_string()),
        }
    }
}

/// An error of the object store is temporary, because the store may answer later. All other errors are final.
impl From<ArchiveError> for Failure {
    fn from(error: ArchiveError) -> Self {
        match error {
            ArchiveError::Store { .. } => Failure::unavailable(error.to_string()),
            _ => Failure::failed(error.to_string()),
        }
    }
}

impl From<WriterError> for Failure {
    fn from(error: WriterError) -> Self {
        match error {
            WriterError::Refused {
                reason: Reason::Forbidden,
                message,
                ..
            } => Failure::failed(format!("{message}: {USE_ADMIN}")),
            WriterError::Refused { message, .. } => Failure::failed(message),
            error => Failure::unavailable(error.to_string()),
        }
    }
}

impl Failure {
    fn new(code: u8, message: impl Into<String>) -> Self {
        let message = message.into();
        Failure { code, message }
    }

    /// Creates a failure for a refusal or a permanent error. Repeating the command unchanged will not help.
    pub(crate) fn failed(message: impl Into<String>) -> Self {
        Failure::new(1, message)
    }

    /// Creates a failure for a check that could not be made, so the result is unknown.
    pub(crate) fn unchecked(message: impl Into<String>) -> Self {
        Failure::new(2, message)
    }

    /// Creates a failure for a health check that found a journal down. Monitoring systems read this code as critical.
    pub(crate) fn down(message: impl Into<String>) -> Self {
        Failure::new(2, message)
    }

    /// Creates a failure for a request that got no response in time (no quorum, nothing listens, not healthy in time). A retry may help.
    pub(crate) fn unavailable(message: impl Into<String>) -> Self {
        Failure::new(3, message)
    }

    /// Creates a failure for a command that the user interrupted with Ctrl-C.
    pub(crate) fn killed(message: impl Into<String>) -> Self {
        Failure::new(130, message)
    }

    /// Converts the error of a journal request that was refused or not answered. `context` begins the message, and says what was not done.
    pub(crate) fn from_client_error(context: impl std::fmt::Display, error: &ClientError) -> Self {
        let message = format!("{context}: {}", cause_of(error));
        match error {
            ClientError::Unavailable(_) => Failure::unavailable(message),
            ClientError::Refused { .. } | ClientError::Invalid(_) => Failure::failed(message),
        }
    }

    /// Converts the error of a file or socket operation. `action` is a verb and its object.
    pub(crate) fn io(action: impl std::fmt::Display, error: &io::Error) -> Self {
        Failure::failed(format!("can't {action}: {error}"))
    }

    /// Returns a closure for `map_err`. The closure converts an I/O error to a failure with the message "can't VERB PATH: ERROR".
    pub(crate) fn at(verb: &str, path: &Path) -> impl Fn(io::Error) -> Self {
        move |error| Failure::io(format_args!("{verb} {}", path.display()), &error)
    }

    /// Returns a failure with the same exit code and another message.
    pub(crate) fn with_message(&self, message: impl Into<String>) -> Self {
        Failure::new(self.code, message)
    }

    pub(crate) fn exit_code(&self) -> ExitCode {
        ExitCode::from(self.code)
    }
}
