//! Tracks which RESP version a client speaks.
//!
//! The proxy sends a client's `HELLO` to the server on a dedicated connection. If that `HELLO` sets only a version and perhaps a name, the
//! client may return to a shared connection. Before the client returns, the proxy asks the server which version the dedicated connection
//! uses, so the proxy never guesses. This module does no I/O.

use redoubt_resp::reply::Value;
use redoubt_resp::request::RequestHead;

/// A version of RESP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    /// The version that every connection starts with.
    #[default]
    Resp2 = 2,
    /// The version that `HELLO 3` selects.
    Resp3 = 3,
}

/// Returns the client name, if the command is a `HELLO` that sets only the RESP version and that name.
pub(crate) fn name_in_hello(head: &RequestHead) -> Option<&[u8]> {
    let sets_name = head.is(0, "hello") && head.arg_count == 4 && head.is(2, "setname");
    (sets_name && !head.is_partial() && is_plain_name(head.arg(3))).then(|| head.arg(3))
}

/// Whether every server accepts `name` as a client name, library name or library version. The name must also be so short that a
/// `RequestHead` holds all of it.
pub(crate) fn is_plain_name(name: &[u8]) -> bool {
    name.len() < 256 && name.iter().all(|b| (b'!'..=b'~').contains(b))
}

/// Returns the version in the reply to `HELLO`.
pub(crate) fn version_of(reply: &Value) -> Option<Protocol> {
    let is_unknown_command = |error: &str| error.starts_with("ERR unknown command");
    match reply.field("proto").and_then(Value::as_int) {
        Some(2) => Some(Protocol::Resp2),
        Some(3) => Some(Protocol::Resp3),
        // A server without the command speaks RESP2.
        None if reply.as_error().is_some_and(is_unknown_command) => Some(Protocol::Resp2),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    fn name_set_by(words: &str) -> Option<String> {
        name_in_hello(&head(words)).map(|name| String::from_utf8_lossy(name).into_owned())
    }

    #[test]
    fn hello_with_only_a_version_and_name_sets_that_name() {
        assert_eq!(name_set_by("HELLO"), None);
        assert_eq!(name_set_by("hello 3"), None);
        assert_eq!(name_set_by("HELLO 2 setname me"), Some("me".to_owned()));
        for more in [
            "HELLO 3 AUTH u p",
            "HELLO 3 SETNAME m\u{e9}",
            "HELLO 3 SETNAME a SETNAME b",
            "HELLO 3 SETNAME",
            "GET k",
        ] {
            assert_eq!(name_set_by(more), None, "{more}");
        }
    }

    #[test]
    fn version_is_unknown_unless_the_reply_shows_it() {
        let map = |n| Value::Map(vec![(Value::Bulk("proto".into()), Value::Int(n))]);
        assert_eq!(version_of(&map(2)), Some(Protocol::Resp2));
        assert_eq!(version_of(&map(3)), Some(Protocol::Resp3));
        assert_eq!(version_of(&map(4)), None);
        let error = |text: &'static str| Value::Error(text.into());
        assert_eq!(
            version_of(&error("ERR unknown command 'HELLO'")),
            Some(Protocol::Resp2)
        );
        assert_eq!(version_of(&error("BUSY")), None);
    }
}
