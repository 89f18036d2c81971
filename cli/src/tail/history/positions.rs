//! Decides whether an argument of a command in the stream is a key. This module is pure.
//!
//! An archive has no server that could answer `COMMAND`, so the command's [`Fact`] gives the positions. Of a later server's or an unknown
//! module's command, every argument counts, because a line too many harms less than a missing line.

use redoubt_resp::command_table::{Fact, Facts};

/// Whether the argument at `index` is a key. The command's name has the index 0. `earlier` has at least the first three of the arguments
/// before it. `follows_store` says whether the previous argument is the word `STORE` or `STOREDIST`.
pub(super) fn is_key(earlier: &[&[u8]], index: usize, follows_store: bool) -> bool {
    let Some(name) = earlier.first() else {
        return false;
    };
    // The argument at `at` gives the number of keys. They follow it, `step` arguments apart.
    let is_counted = |at: usize, step: usize| {
        let count = earlier
            .get(at)
            .and_then(|count| str::from_utf8(count).ok()?.parse::<usize>().ok());
        let position = index
            .checked_sub(at + 1)
            .filter(|position| position.is_multiple_of(step));
        position
            .zip(count)
            .is_some_and(|(position, count)| position / step < count)
    };
    let facts = Facts::of_name(name);
    match () {
        () if facts.has(Fact::KeysNone) => false,
        () if facts.has(Fact::KeysAll) || facts == Facts::default() => true,
        () if facts.has(Fact::KeysInPairs) => index % 2 == 1,
        () if facts.has(Fact::KeysInTriples) => index % 3 == 1,
        () if facts.has(Fact::KeysTwo) => index <= 2,
        () if facts.has(Fact::KeysFromSecond) => index >= 2,
        () if facts.has(Fact::KeySecond) => index == 2,
        () if facts.has(Fact::KeyThenCounted) => index == 1 || is_counted(2, 1),
        () if facts.has(Fact::KeysCountedByFirst) => is_counted(1, 1),
        () if facts.has(Fact::KeysCountedBySecond) => is_counted(2, 1),
        () if facts.has(Fact::KeysInCountedPairs) => is_counted(1, 2),
        () => index == 1 || (index > 2 && follows_store && facts.has(Fact::KeyThenStore)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_resp::command_table::CommandTable;
    use redoubt_resp::reply::parse_frame;
    use redoubt_test_server::commands::{replies, sample_commands, tested_servers};

    #[test]
    fn the_list_agrees_with_the_command_table_of_each_server() {
        for (program, server) in tested_servers() {
            let parse = |line| parse_frame(&replies(&server, line)).unwrap().unwrap().0;
            let table = CommandTable::from_reply(&parse("COMMAND\r\n"));
            let mut compared = 0;
            for name in parse("COMMAND LIST\r\n").as_array().unwrap() {
                let command = table.get(name.as_bytes().unwrap()).unwrap();
                // Only writes reach the stream. It shows these blocking commands as other commands.
                if !command.is_write
                    || [
                        "blpop",
                        "brpop",
                        "bzpopmin",
                        "bzpopmax",
                        "blmpop",
                        "bzmpop",
                        "xreadgroup",
                    ]
                    .contains(&&*command.name)
                {
                    continue;
                }
                for words in sample_commands(&command.name) {
                    let args = Vec::from_iter(words.iter().map(String::as_bytes));
                    let is_refused = !command.accepts(args.len())
                        || (args[0] == b"SORT" && args.contains(&&b"STOREDIST"[..]));
                    let Some(keys) = table.keys_of(&args).filter(|_| !is_refused) else {
                        continue;
                    };
                    let mut expected = Vec::from_iter(keys.iter().map(|key| key.name));
                    let is_listed =
                        |at: &usize| is_key(&args[..*at], *at, args[at - 1].starts_with(b"STORE"));
                    let mut listed = Vec::from_iter((1..args.len()).filter(is_listed).map(|at| args[at]));
                    expected.sort_unstable();
                    listed.sort_unstable();
                    assert!(listed == expected, "{program}: {words:?}");
                    compared += 1;
                }
            }
            assert!(compared > 1000, "{program}: {compared}");
        }
    }

    #[test]
    fn only_arguments_in_key_positions_are_keys() {
        // Each key is called `k`.
        for command in [
            "SET k v PXAT 1",
            "hset k f v",
            "MOVE k 3",
            "UNLINK k k",
            "MSET k v k v",
            "MSETEX 2 k v k v PXAT 1",
            "RENAME k k",
            "COPY k k DB 3",
            "SMOVE k k member",
            "LMOVE k k LEFT RIGHT",
            "BITOP AND k k k",
            "SUNIONSTORE k k k",
            "ZUNIONSTORE k 2 k k WEIGHTS 1 2",
            "LMPOP 1 k LEFT",
            "SORT k BY w LIMIT 0 1 STORE k",
            "GEORADIUS k 1 2 3 km STORE k",
            "XGROUP CREATE k group 0",
            "PUBLISH channel message",
            "SELECT 0",
            "SWAPDB 0 1",
            "FUNCTION DELETE library",
            "JSON.MSET k $ v k $ v",
            "BF.ADD k item",
            "NEWCOMMAND k k",
            "module.unknown k k",
        ] {
            let args = Vec::from_iter(command.split(' ').map(str::as_bytes));
            for (index, arg) in args.iter().enumerate() {
                let follows_store = index > 0 && args[index - 1] == b"STORE";
                let found = is_key(&args[..index], index, follows_store);
                assert_eq!(found, *arg == b"k", "argument {index} of {command}");
            }
        }
    }
}
