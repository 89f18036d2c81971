//! Knows which commands may be sent to a second master. This module is pure.
//!
//! A front has no server that it could ask, so only the [`Fact`]s decide. A command without one closes its client.

use crate::protocol::subscriptions::changes_subscriptions;
use crate::protocol::transaction::Boundary;
use bytes::Bytes;
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_resp::stream::encoded;
use std::time::Duration;

/// A shorter timeout could be rounded down to 0, which means for ever.
const TIMEOUT_MIN: Duration = Duration::from_millis(10);

/// The effect of a command on whether its client can be kept.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// The command leaves no state, or only state that the proxy records.
    Ordinary,
    /// The command loads, names or removes scripts.
    Script,
    /// If the server accepts the command, the client may have state that can't be repeated.
    Stateful,
    /// After this command, replies no longer match commands, or the connection closes.
    Last,
}

impl Kind {
    pub(super) fn of(head: &RequestHead) -> Self {
        let facts = head.facts();
        match () {
            () if facts.has(Fact::UncountedReplies) && changes_subscriptions(head) => Kind::Ordinary,
            () if facts.has(Fact::UncountedReplies) || head.command == Name::Quit => Kind::Last,
            () if facts.has(Fact::UsesScriptCache) => Kind::Script,
            () if facts.has_any(&[Fact::Stateless, Fact::Recorded]) => Kind::Ordinary,
            () => Kind::Stateful,
        }
    }
}

/// Whether `commands` change nothing outside their connection, even if the master has run them. `in_transaction` says whether the server
/// has accepted a `MULTI` before them.
pub(super) fn change_nothing(
    mut commands: impl Iterator<Item = RequestHead>,
    mut in_transaction: bool,
) -> bool {
    commands.all(|head| {
        in_transaction &= matches!(Boundary::of(&head), None | Some(Boundary::Multi));
        in_transaction || head.facts().has(Fact::Repeatable)
    })
}

/// Returns the position of a blocking command's timeout, and its unit.
pub(super) fn timeout_position(head: &RequestHead) -> Option<(usize, Duration)> {
    let facts = head.facts();
    if facts.has(Fact::TimeoutLast) {
        return Some((head.arg_count - 1, Duration::from_secs(1)));
    } else if facts.has(Fact::TimeoutFirst) {
        return Some((1, Duration::from_secs(1)));
    }
    let mut position = facts.has(Fact::TimeoutOption).then_some(1)?;
    while position < head.arg_count && !head.is(position, "streams") {
        position += match () {
            () if head.is(position, "block") => return Some((position + 1, Duration::from_millis(1))),
            () if head.is(position, "group") => 3,
            () if head.is(position, "noack") => 1,
            () => 2,
        };
    }
    None
}

/// Returns a blocking command with the part of its timeout that is left after `waited`. Returns `None` if the command stays unchanged.
pub(super) fn with_remaining_timeout(command: &Bytes, waited: Duration) -> Option<Bytes> {
    let head = RequestHead::whole(command)?;
    let (position, unit) = timeout_position(&head)?;
    let given: f64 = str::from_utf8(head.args.get(position)?).ok()?.parse().ok()?;
    let given = Duration::try_from_secs_f64(given * unit.as_secs_f64()).ok()?;
    let left = (given > TIMEOUT_MIN).then(|| given.saturating_sub(waited).max(TIMEOUT_MIN))?;
    let text = match unit.as_secs() {
        0 => left.as_millis().to_string(),
        _ => format!("{:.3}", left.as_secs_f64()),
    };
    let mut args = Vec::from_iter(head.args.iter().map(|arg| &arg[..]));
    args[position] = text.as_bytes();
    Some(encoded(&args))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::{encoded, head};
    use redoubt_test_server::commands::replies;
    use redoubt_test_server::{REDIS_SERVER, ServerProcess};

    #[test]
    fn a_blocking_command_keeps_only_the_rest_of_its_timeout() {
        for (command, expected) in [
            ("BLPOP a b 5", Some("BLPOP a b 3.500")),
            ("blmove a b LEFT RIGHT 0.5", Some("blmove a b LEFT RIGHT 0.010")),
            ("BZMPOP 2 1 z MIN", Some("BZMPOP 0.500 1 z MIN")),
            (
                "XREAD COUNT 1 BLOCK 2000 STREAMS s 1",
                Some("XREAD COUNT 1 BLOCK 500 STREAMS s 1"),
            ),
            (
                "XREADGROUP GROUP block 9 NOACK BLOCK 2000 STREAMS s >",
                Some("XREADGROUP GROUP block 9 NOACK BLOCK 500 STREAMS s >"),
            ),
            ("XREAD STREAMS block 2000", None),
            ("BLPOP a 0", None),
            ("BLPOP a -1", None),
            ("BLPOP a inf", None),
            ("BLMPOP", None),
            ("SET a 5", None),
        ] {
            let rewritten = with_remaining_timeout(&encoded(command).into(), Duration::from_millis(1500));
            assert_eq!(rewritten, expected.map(|it| encoded(it).into()), "{command}");
        }
    }

    #[test]
    fn a_server_marks_each_plain_read_as_one_that_neither_writes_nor_blocks() {
        let server = ServerProcess::start(REDIS_SERVER, &[""; 0], None);
        let is_read = |name: &&str| !head(name).facts().has_any(&[Fact::Recorded, Fact::NoData]);
        for name in Fact::Repeatable.names().filter(is_read) {
            let entry = String::from_utf8(replies(&server, &format!("COMMAND INFO {name}\r\n"))).unwrap();
            let has = |flag| entry.lines().any(|line| line == flag);
            assert!(
                has("+readonly") && !head(name).facts().has(Fact::MayReplicate) && !has("+blocking"),
                "{name}: {entry}"
            );
        }
    }

    #[test]
    fn only_a_confirmed_transaction_makes_a_write_harmless() {
        let check = |commands: &[&str], is_open| change_nothing(commands.iter().map(|it| head(it)), is_open);
        assert!(check(&["GET k", "SELECT 1", "hgetall h", "MULTI"], false));
        assert!(check(&["INCR k", "EVAL x 0"], true));
        assert!(!check(&["MULTI", "INCR k"], false));
        assert!(!check(&["INCR k", "EXEC"], true));
        for command in [
            "BLPOP l 0",
            "EVAL_RO x 0",
            "JSON.GET k",
            "PFCOUNT k",
            "GETDEL k",
            "PUBLISH c m",
        ] {
            assert!(!check(&[command], false), "{command}");
        }
    }
}
