//! Sorts a store's errors into the five kinds that need different remedies. This module is pure.

use object_store::Error;
use object_store::client::{HttpError, HttpErrorKind};
use std::io::{self, ErrorKind};

/// The type that has a refusal's status and body is private in `object_store`. Its text begins with these words, and continues with both.
const BEFORE_STATUS: &str = "Server returned non-2xx status code: ";

/// The kind of a store's failure.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum StoreFault {
    /// The store is stopped, fails by itself, or is not at that address.
    Unreachable,
    /// The credentials are wrong, or lack a right.
    Denied,
    /// The store has no space left, or the bucket has reached its quota.
    Full,
    /// The store does not answer in time, or asks for fewer requests.
    Slow,
    /// The store refuses this kind of request.
    Unsupported,
}

impl StoreFault {
    pub(crate) fn of(error: &Error) -> StoreFault {
        if let Some((status, code)) = refusal(error) {
            return StoreFault::of_refusal(status, &code);
        }
        if let Some(http) = cause::<HttpError>(error) {
            let is_connected = cause::<reqwest::Error>(error).is_none_or(|cause| !cause.is_connect());
            return match http.kind() {
                HttpErrorKind::Timeout if is_connected => StoreFault::Slow,
                _ => StoreFault::Unreachable,
            };
        }
        match (error, cause::<io::Error>(error).map(io::Error::kind)) {
            (Error::NotImplemented { .. } | Error::NotSupported { .. }, _)
            | (_, Some(ErrorKind::Unsupported)) => StoreFault::Unsupported,
            (_, Some(ErrorKind::StorageFull | ErrorKind::QuotaExceeded | ErrorKind::FileTooLarge)) => {
                StoreFault::Full
            }
            (_, Some(ErrorKind::TimedOut)) => StoreFault::Slow,
            (Error::PermissionDenied { .. } | Error::Unauthenticated { .. }, _)
            | (
                _,
                Some(
                    ErrorKind::PermissionDenied
                    | ErrorKind::ReadOnlyFilesystem
                    | ErrorKind::NotADirectory
                    | ErrorKind::AlreadyExists,
                ),
            ) => StoreFault::Denied,
            _ => StoreFault::Unreachable,
        }
    }

    /// `code` is the store's name for the error. Stores use the statuses 400 and 503 for several kinds.
    fn of_refusal(status: u16, code: &str) -> StoreFault {
        match (status, code) {
            _ if status == 507 || code.contains("Quota") => StoreFault::Full,
            (408 | 429 | 504, _)
            | (_, "SlowDown" | "ServerBusy" | "RequestTimeout" | "OperationTimedOut") => StoreFault::Slow,
            // A conflict that reaches a caller comes from an immutable object.
            (401 | 403 | 409, _) | (_, "ExpiredToken" | "InvalidToken" | "AuthorizationHeaderMalformed") => {
                StoreFault::Denied
            }
            (400 | 405 | 411 | 501, _) => StoreFault::Unsupported,
            _ => StoreFault::Unreachable,
        }
    }

    pub(crate) fn words(self) -> &'static str {
        match self {
            StoreFault::Unreachable => "the store is unreachable",
            StoreFault::Denied => "access is denied",
            StoreFault::Full => "the store is full",
            StoreFault::Slow => "the store is slow",
            StoreFault::Unsupported => "the request is unsupported",
        }
    }
}

/// Whether the store works, and lacks the object.
pub(crate) fn is_missing_object(error: &Error) -> bool {
    let lacks_bucket = |(_, code): (u16, String)| matches!(&*code, "NoSuchBucket" | "ContainerNotFound");
    matches!(error, Error::NotFound { .. }) && !refusal(error).is_some_and(lacks_bucket)
}

/// Returns the error's kind, and then the store's own message.
pub(crate) fn describe(error: &Error) -> String {
    let message = error.to_string();
    if is_missing_object(error) {
        return message;
    }
    // The client's message leaves out the first cause, such as a refused connection or an unknown certificate.
    let first = causes(error).last().map(ToString::to_string);
    let first = first.filter(|first| !message.contains(first));
    let first = first.map(|first| format!(" ({first})")).unwrap_or_default();
    format!("{}{first}: {message}", StoreFault::of(error).words())
}

fn causes(error: &Error) -> impl Iterator<Item = &(dyn std::error::Error + 'static)> {
    std::iter::successors(Some(error as &(dyn std::error::Error + 'static)), |error| {
        error.source()
    })
}

fn cause<T: std::error::Error + 'static>(error: &Error) -> Option<&T> {
    causes(error).find_map(|cause| cause.downcast_ref())
}

/// Returns the HTTP status and the store's error code, if the store has answered.
fn refusal(error: &Error) -> Option<(u16, String)> {
    causes(error).find_map(|cause| {
        let text = cause.to_string();
        let answer = text.strip_prefix(BEFORE_STATUS)?;
        let code = answer
            .split_once("<Code>")
            .and_then(|(_, rest)| rest.split_once('<'));
        Some((
            answer.get(..3)?.parse().ok()?,
            code.unwrap_or_default().0.to_owned(),
        ))
    })
}
