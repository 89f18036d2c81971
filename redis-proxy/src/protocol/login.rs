//! Parses `AUTH`, `HELLO` and `SELECT`. All ports share this parser, because a login that the proxy misses could let a client
//! use another user's connection (H31), or pass with an outdated password (H32).
//!
//! A command becomes a list of steps, in the order in which a server reads them. `HELLO 3 AUTH app secret SETNAME me` has the steps
//! `Version`, `Login` and `Name`. Only the server judges whether the steps take effect.

use super::resp_version::{Protocol, is_plain_name};
use redoubt_resp::request::{Name, RequestHead};

/// One part of a command. Its bytes are those of the command's head, which may hold only the start of an argument. This type has no
/// `Debug`, because it holds a password.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Step<'a> {
    /// The first argument of `HELLO`. It is `None` unless it is a known version.
    Version(Option<Protocol>),
    /// A user and a password.
    Login(&'a [u8], &'a [u8]),
    Name(&'a [u8]),
    Select(u32),
    /// An option of `HELLO` that is unknown or lacks its arguments, or the name of a malformed `AUTH` or `SELECT`.
    Unknown(&'a [u8]),
}

/// Returns the steps of a command. Other commands have none, and neither has a `HELLO` without arguments.
pub(crate) fn steps(head: &RequestHead) -> Vec<Step<'_>> {
    let malformed = Step::Unknown(head.name());
    let step = match (head.command, head.arg_count) {
        (Name::Hello, 2..) => return hello_steps(head),
        (Name::Auth, 2) => Step::Login(b"default", head.arg(1)),
        (Name::Auth, 3) => Step::Login(head.arg(1), head.arg(2)),
        (Name::Select, 2) => {
            let db = str::from_utf8(head.arg(1)).ok().and_then(|db| db.parse().ok());
            db.map_or(malformed, Step::Select)
        }
        (Name::Auth | Name::Select, _) => malformed,
        _ => return Vec::new(),
    };
    vec![step]
}

fn hello_steps(head: &RequestHead) -> Vec<Step<'_>> {
    let mut steps = vec![Step::Version(match head.arg(1) {
        b"2" => Some(Protocol::Resp2),
        b"3" => Some(Protocol::Resp3),
        _ => None,
    })];
    let mut at = 2;
    // If the head lacks options, the first of them becomes an unknown step.
    while at < head.arg_count && at <= head.args.len() + 2 {
        let (step, words) = match head.arg_count - at {
            3.. if head.is(at, "auth") => (Step::Login(head.arg(at + 1), head.arg(at + 2)), 3),
            2.. if head.is(at, "setname") => (Step::Name(head.arg(at + 1)), 2),
            // A later server may know this option, and then reads a login behind it.
            _ => (Step::Unknown(head.arg(at)), 2),
        };
        steps.push(step);
        at += words;
    }
    steps
}

/// Returns the number of the command's logins.
pub(crate) fn login_count(head: &RequestHead) -> usize {
    steps(head)
        .iter()
        .filter(|step| matches!(step, Step::Login(..)))
        .count()
}

/// Whether a server may find `AUTH` or `SETNAME` in an unknown option. A server ignores the bytes after a NUL.
pub(crate) fn hides_option(head: &RequestHead) -> bool {
    let hides = |option: &[u8]| option.starts_with(b"auth\0") || option.starts_with(b"setname\0");
    steps(head)
        .iter()
        .any(|step| matches!(step, Step::Unknown(option) if hides(&option.to_ascii_lowercase())))
}

/// Returns the client name, if the command is a `HELLO` that sets only a known RESP version and that name.
pub(crate) fn name_in_hello(head: &RequestHead) -> Option<&[u8]> {
    match steps(head)[..] {
        [Step::Version(Some(_)), Step::Name(name)] if !head.is_partial() && is_plain_name(name) => Some(name),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    #[test]
    fn h31_only_an_option_counts_as_a_login() {
        for (line, count) in [
            ("AUTH pw", 1),
            ("AUTH a b c", 0),
            ("HELLO 3 SETNAME auth AUTH auth auth", 1),
            ("HELLO 3 AUTH u pw AUTH v pw", 2),
            ("HELLO 3 NEWER x AUTH u pw", 1),
            ("HELLO 3 AUTH u", 0),
            ("GET auth u pw", 0),
        ] {
            assert_eq!(login_count(&head(line)), count, "{line}");
        }
    }

    #[test]
    fn options_that_the_head_lacks_are_unknown() {
        let mut head = head("HELLO 3 AUTH");
        head.arg_count = 1_000_000;
        let expected = [
            Step::Version(Some(Protocol::Resp3)),
            Step::Login(b"", b""),
            Step::Unknown(b""),
        ];
        assert!(steps(&head) == expected);
    }

    #[test]
    fn a_login_behind_a_nul_is_noticed() {
        assert!(hides_option(&head("HELLO 2 Auth\0 admin secret")));
        assert!(hides_option(&head("HELLO 2 SETNAME\0x auth AUTH admin secret")));
        assert!(!hides_option(&head("HELLO 2 AUTH admin auth\0secret")));
    }

    #[test]
    fn hello_with_only_a_version_and_name_sets_that_name() {
        assert_eq!(name_in_hello(&head("HELLO 2 setname me")), Some(&b"me"[..]));
        for other in [
            "HELLO",
            "hello 3",
            "HELLO 4 SETNAME me",
            "HELLO 3 AUTH u p",
            "HELLO 3 SETNAME m\u{e9}",
            "HELLO 3 SETNAME a SETNAME b",
            "HELLO 3 SETNAME",
            "GET k",
        ] {
            assert_eq!(name_in_hello(&head(other)), None, "{other}");
        }
    }
}
