//! Keeps the state that a client's connections to the server and to the master must have in common. This module is pure.

use super::requests::encode;
use bytes::Bytes;
use redoubt_resp::request::RequestHead;

/// The commands of a client that a server has accepted. Clients with equal values can use each other's connections (H31). This type has
/// no `Debug`, because it holds a password.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Identity {
    pub(super) login: Option<Bytes>,
    select: Option<Bytes>,
    pub(super) is_resp3: bool,
    pub(super) is_readonly: bool,
}

/// Returns the `AUTH` that has the effect of the command's login, if the command has one.
pub(super) fn login_in(head: &RequestHead) -> Option<Bytes> {
    if head.is(0, "auth") {
        return Some(encode(&[&[Bytes::from("AUTH")], &head.args[1..]].concat()));
    }
    let (mut at, mut login) = (2, None);
    while head.is(0, "hello") && at < head.arg_count {
        if head.is(at, "auth") {
            login = Some(encode(&[b"AUTH", head.arg(at + 1), head.arg(at + 2)]));
            at += 1;
        }
        at += 2;
    }
    login
}

/// Whether the command is a `HELLO` with an option that a server may take for `AUTH`, although [`login_in`] does not. A server ignores
/// the bytes after a NUL.
pub(super) fn hides_option(head: &RequestHead) -> bool {
    let is_cut = |arg: &Bytes, word: &[u8]| {
        arg.get(..word.len())
            .is_some_and(|start| start.eq_ignore_ascii_case(word))
    };
    head.is(0, "hello")
        && head
            .args
            .iter()
            .any(|arg| is_cut(arg, b"auth\0") || is_cut(arg, b"setname\0"))
}

impl Identity {
    /// Records a command that a server has accepted.
    pub(super) fn record(&mut self, head: &RequestHead) {
        self.login = login_in(head).or(self.login.take());
        if head.is(0, "select") {
            self.select = (head.arg(1) != b"0").then(|| encode(&[b"SELECT", head.arg(1)]));
        } else if head.is(0, "hello") && head.arg_count > 1 {
            self.is_resp3 = head.arg(1) == b"3";
        } else if head.is(0, "readonly") || head.is(0, "readwrite") {
            self.is_readonly = head.is(0, "readonly");
        }
    }

    /// Returns the commands that give a new connection this identity.
    pub(super) fn commands(&self) -> Vec<Bytes> {
        let hello = self.is_resp3.then(|| encode(&["HELLO", "3"]));
        let readonly = self.is_readonly.then(|| encode(&["READONLY"]));
        [self.login.clone(), hello, self.select.clone(), readonly]
            .into_iter()
            .flatten()
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::super::requests::Request;
    use super::*;

    #[test]
    fn a_login_behind_a_nul_is_noticed() {
        let hides = |line| hides_option(&Request::of(line).head);
        assert!(hides(r#"HELLO 2 "Auth\x00" admin secret"#));
        assert!(!hides(r#"HELLO 2 AUTH admin "se\x00cret""#));
    }

    #[test]
    fn a_new_connection_gets_the_last_login_and_modes() {
        let mut identity = Identity::default();
        for line in [
            "AUTH old",
            "SELECT 2",
            "hello 3 SETNAME auth AUTH app auth",
            "HELLO",
            "READONLY",
        ] {
            identity.record(&Request::of(line).head);
        }
        let expected = ["AUTH app auth", "HELLO 3", "SELECT 2", "READONLY"];
        assert_eq!(
            identity.commands(),
            expected.map(|line| Request::of(line).bytes.unwrap())
        );
    }
}
