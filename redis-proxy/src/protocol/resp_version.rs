//! Defines the versions of RESP, and reads the parts of `HELLO` that decide whether a client may share a connection. This module does no I/O.

use redoubt_resp::reply::Value;

/// A version of RESP.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Protocol {
    /// The version that every connection starts with.
    #[default]
    Resp2 = 2,
    /// The version that `HELLO 3` selects.
    Resp3 = 3,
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
