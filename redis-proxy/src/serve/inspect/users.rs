//! Checks the `ACL` commands that change users.

use super::CheckOutcome;
use crate::session::upstream::protected_connections::{Peers, UserLimit};
use redoubt_resp::request::RequestHead;

/// The rules without an argument that give a user no further command, key or channel.
const HARMLESS_RULES: &str =
    "on off reset resetpass resetkeys resetchannels resetdbs clearselectors nocommands sanitize-payload";

/// Checks a command that changes all users (`LOAD`), or the users that it names (`SETUSER`, `DELUSER`).
pub(super) fn check_names(head: &RequestHead, peers: &Peers) -> CheckOutcome {
    let names = match () {
        () if head.is(1, "load") => return CheckOutcome::Refused,
        () if head.is(1, "setuser") => 2..head.arg_count.min(3),
        () if head.is(1, "deluser") => 2..head.arg_count,
        () => return CheckOutcome::Passes,
    };
    let shown = head.args.iter().take(names.end).skip(names.start);
    if shown.clone().any(|name| peers.guards(name)) {
        CheckOutcome::Refused
    } else if shown.len() < names.len() {
        CheckOutcome::Unseen
    } else {
        CheckOutcome::Passes
    }
}

/// Checks whether `limit` applies now, and refuses the command. A lack of space never refuses a revocation or a new password.
pub(super) fn check_limit(
    limit: UserLimit,
    head: &RequestHead,
    is_whole: bool,
    peers: &Peers,
) -> CheckOutcome {
    let is_set = head.is(1, "setuser");
    let current = (is_set || head.is(1, "deluser"))
        .then(|| peers.user_limit())
        .flatten();
    match (limit, current) {
        (UserLimit::NoRights, Some(UserLimit::NoRights)) => CheckOutcome::Refused,
        (UserLimit::Full | UserLimit::NoGrowth, Some(UserLimit::Full | UserLimit::NoGrowth))
            if is_set && !is_whole =>
        {
            CheckOutcome::Unseen
        }
        (UserLimit::Full, Some(UserLimit::Full | UserLimit::NoGrowth)) => {
            (is_set && !peers.user_space().is_some_and(|it| it.has_user(head.arg(2)))).into()
        }
        (UserLimit::NoGrowth, Some(UserLimit::NoGrowth)) => {
            (is_set && !head.args.iter().skip(3).all(|rule| gives_no_right(rule))).into()
        }
        _ => CheckOutcome::Passes,
    }
}

fn gives_no_right(rule: &[u8]) -> bool {
    let mut harmless = HARMLESS_RULES.split(' ');
    matches!(rule, [b'-' | b'>' | b'<' | b'#' | b'!', ..])
        || harmless.any(|word| rule.eq_ignore_ascii_case(word.as_bytes()))
}

/// Whether a server would abort when it lists a user with this argument of `ACL SETUSER`, or would list other rules.
pub(super) fn is_unlistable(arg: &[u8]) -> bool {
    let is_quote = |b: &u8| b"\"'".contains(b);
    let has_subcommand = |text: &[u8]| text.starts_with(b"+") && text.contains(&b'|');
    // A selector is one argument with several rules, which may be quoted.
    let mut rules = arg.split(|b| b" ()\"'".contains(b));
    match arg {
        [b'>' | b'<' | b'~' | b'&', ..] | [b'%', _, ..] => false,
        [b'+', ..] => has_subcommand(arg) && arg.iter().any(|b| b.is_ascii_whitespace() || is_quote(b)),
        _ => rules.any(|rule| rule == b"%" || (has_subcommand(rule) && arg.iter().any(is_quote))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::session::upstream::protected_connections::UserSpace;
    use std::sync::Arc;

    #[derive(Debug)]
    struct WithAnn(UserLimit);

    impl UserSpace for WithAnn {
        fn limit(&self) -> Option<UserLimit> {
            Some(self.0)
        }

        fn has_user(&self, name: &[u8]) -> bool {
            name == b"ann"
        }
    }

    fn is_refused(current: UserLimit, command: &str) -> bool {
        let (peers, args) = (
            Peers::default(),
            Vec::from_iter(command.split(' ').map(|arg| arg.to_owned().into())),
        );
        peers.limit_users(Arc::new(WithAnn(current)));
        let head = RequestHead::new(args.clone(), args.len());
        [UserLimit::NoRights, UserLimit::Full, UserLimit::NoGrowth]
            .into_iter()
            .any(|limit| matches!(check_limit(limit, &head, true, &peers), CheckOutcome::Refused))
    }

    #[test]
    fn a_full_journal_refuses_no_revocation_and_no_password() {
        for limit in [UserLimit::Full, UserLimit::NoGrowth] {
            for command in [
                "ACL SETUSER ann off -@all resetkeys",
                "ACL SETUSER ann resetpass >new",
                "ACL DELUSER bob",
            ] {
                assert!(!is_refused(limit, command), "{command}");
            }
            assert!(is_refused(limit, "ACL SETUSER bob off"));
            assert_eq!(
                is_refused(limit, "ACL SETUSER ann ~more"),
                limit == UserLimit::NoGrowth
            );
        }
        assert!(
            is_refused(UserLimit::NoRights, "ACL DELUSER ann")
                && !is_refused(UserLimit::NoRights, "ACL LIST")
        );
    }

    #[test]
    fn an_unlistable_rule_is_found_in_a_selector_too() {
        for arg in [
            "+select|a b",
            "%",
            "(% +get)",
            r#"(~a "+select|a b")"#,
            r#"(+select|"a b")"#,
        ] {
            assert!(is_unlistable(arg.as_bytes()), "{arg}");
        }
        for arg in [
            "+select|0",
            "(~a +select|0)",
            r#"("~a'" +get)"#,
            "> % ",
            "~%",
            "%R~a",
        ] {
            assert!(!is_unlistable(arg.as_bytes()), "{arg}");
        }
    }
}
