//! Finds the first key of a command that writes or blocks. In cluster mode, that key's slot is the slot of all its keys. This module is
//! pure.

use crate::protocol::command_table::{Command, CommandMap};
use redoubt_resp::reply::Value;

/// The reason that a command may write after the server has executed later commands of other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Delay {
    /// It waits until one of its keys changes, as `BLPOP` does.
    WaitsForKey,
    /// A module may work on it in a thread, as for `VADD … CAS`.
    Module,
}

#[derive(Clone, Copy, Debug)]
enum Position {
    At(usize),
    /// After the first `STREAMS` from this argument on.
    AfterStreams(usize),
}

/// The server's commands that have keys, and write or block.
#[derive(Debug, Default)]
pub(super) struct FirstKeys(CommandMap<(Position, Option<Delay>)>);

impl FirstKeys {
    /// Builds the table from the reply to `COMMAND`.
    pub(super) fn of(reply: &Value) -> Self {
        FirstKeys(CommandMap::from_reply(reply, |command| {
            let delay = match () {
                () if command.has_any_flag(&["blocking"]) => Some(Delay::WaitsForKey),
                () if !command.has_any_flag(&["write"]) => return None,
                () => command.has_any_flag(&["module"]).then_some(Delay::Module),
            };
            Some((position_in(command)?, delay))
        }))
    }

    pub(super) fn delay(&self, name: &[u8], second: &[u8]) -> Option<Delay> {
        self.0.get(name, Some(second))?.1
    }

    /// Returns the first key of the command `name`. Takes no argument after that key from `args`.
    pub(super) fn first_key<'a>(
        &self,
        name: &[u8],
        mut args: impl Iterator<Item = &'a [u8]>,
    ) -> Option<&'a [u8]> {
        let second = args.next()?;
        let mut args = [second].into_iter().chain(args);
        match self.0.get(name, Some(second))?.0 {
            Position::At(position) => args.nth(position.checked_sub(1)?),
            Position::AfterStreams(from) => args
                .skip(from.checked_sub(1)?)
                .skip_while(|arg| !arg.eq_ignore_ascii_case(b"streams"))
                .nth(1),
        }
    }
}

fn position_in(command: &Command<'_>) -> Option<Position> {
    if let Some(position) = command.fixed_first_key() {
        return Some(Position::At(position));
    }
    let first = command.key_specifications().first()?;
    let field = |part: &str, name: &str| first.field(part)?.field("spec")?.field(name);
    let number = |part, name| usize::try_from(field(part, name)?.as_int()?).ok();
    match field("begin_search", "keyword") {
        None => Some(Position::At(
            number("begin_search", "index")? + number("find_keys", "firstkey").unwrap_or(0),
        )),
        Some(word) if word.as_str() == Some("STREAMS") => {
            number("begin_search", "startfrom").map(Position::AfterStreams)
        }
        Some(_) => None,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    fn words(line: &str) -> Vec<Value> {
        let value = |word: &str| {
            word.parse()
                .map_or(Value::Bulk(word.to_owned().into()), Value::Int)
        };
        line.split_whitespace().map(value).collect()
    }

    /// Returns some commands of Redis 8.8.
    pub(in crate::cell::shard) fn table() -> FirstKeys {
        let command = |(name, flags, first_key, [begin, find]): (&str, &str, i64, [&str; 2])| {
            let spec = |name, fields| {
                [
                    words(name),
                    vec![Value::Array(
                        [words("spec"), vec![Value::Array(words(fields))]].concat(),
                    )],
                ]
                .concat()
            };
            let specs = vec![Value::Array(
                [spec("begin_search", begin), spec("find_keys", find)].concat(),
            )];
            let rest = words(&format!("{first_key} 0 0 0 0"));
            Value::Array(
                [
                    words(&format!("{name} -2")),
                    vec![Value::Array(words(flags))],
                    rest,
                    vec![Value::Array(specs)],
                ]
                .concat(),
            )
        };
        let commands = [
            ("get", "readonly", 1, ["", ""]),
            ("set", "write", 1, ["", ""]),
            ("del", "write", 1, ["", ""]),
            ("restore", "write", 1, ["", ""]),
            ("restore-asking", "write", 1, ["", ""]),
            ("xgroup|create", "write", 2, ["", ""]),
            ("VADD", "write module", 1, ["", ""]),
            ("flushall", "write", 0, ["", ""]),
            ("msetex", "write", 0, ["index 1", "keynumidx 0 firstkey 1"]),
            (
                "blmpop",
                "write blocking",
                0,
                ["index 2", "keynumidx 0 firstkey 1"],
            ),
            (
                "xreadgroup",
                "write blocking",
                0,
                ["keyword STREAMS startfrom 4", ""],
            ),
        ];
        FirstKeys::of(&Value::Array(commands.map(command).into()))
    }

    #[test]
    fn the_first_key_and_the_delay_follow_the_command_table() {
        for (line, key, delay) in [
            ("GET k", None, None),
            ("FLUSHALL SYNC", None, None),
            ("Set k v", Some("k"), None),
            ("XGROUP CREATE k g 0", Some("k"), None),
            ("MSETEX 1 k v", Some("k"), None),
            ("vadd k FP32 v e CAS", Some("k"), Some(Delay::Module)),
            ("BLMPOP 0 1 k LEFT", Some("k"), Some(Delay::WaitsForKey)),
            (
                "XREADGROUP GROUP streams c BLOCK 0 streams k >",
                Some("k"),
                Some(Delay::WaitsForKey),
            ),
        ] {
            let (table, args) = (table(), Vec::from_iter(line.split(' ').map(str::as_bytes)));
            let found = table.first_key(args[0], args[1..].iter().copied());
            assert_eq!(
                (found, table.delay(args[0], args[1])),
                (key.map(str::as_bytes), delay),
                "{line}"
            );
        }
    }
}
