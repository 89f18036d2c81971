//! Finds the first key of a command that writes or blocks. In cluster mode, that key's slot is the slot of all its keys. This module is
//! pure.

use redoubt_resp::command_table::CommandTable;

/// The reason that a command may write after the server has executed later commands of other clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Delay {
    /// It waits until one of its keys changes, as `BLPOP` does.
    WaitsForKey,
    /// A module may work on it in a thread, as for `VADD … CAS`.
    Module,
}

/// Knows the server's commands that have keys, and write or block.
#[derive(Clone, Debug, Default)]
pub(super) struct FirstKeys(pub(super) CommandTable);

impl FirstKeys {
    pub(super) fn delay(&self, name: &[u8], second: &[u8]) -> Option<Delay> {
        let command = self.0.find(name, second)?;
        match command.keys.has_leading() {
            true if command.is_blocking => Some(Delay::WaitsForKey),
            true if command.is_write && command.is_module => Some(Delay::Module),
            _ => None,
        }
    }

    /// Returns the first key of the command `name`. Takes no argument after that key from `args`.
    pub(super) fn first_key<'a>(
        &self,
        name: &[u8],
        mut args: impl Iterator<Item = &'a [u8]>,
    ) -> Option<&'a [u8]> {
        let second = args.next()?;
        let command = self
            .0
            .find(name, second)
            .filter(|it| it.is_write || it.is_blocking)?;
        command.keys.first([second].into_iter().chain(args))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::test_support::described;
    use redoubt_resp::reply::Value;

    /// Returns some commands of Redis 8.8.
    pub(in crate::cell::shard) fn table() -> FirstKeys {
        let plain = [
            "get 2; readonly; 1 1 1",
            "set -3; write; 1 1 1",
            "del -2; write; 1 -1 1",
            "restore -4; write; 1 1 1",
            "restore-asking -4; write; 1 1 1",
            "VADD -5; write module; 1 1 1",
            "flushall -1; write",
            "msetex -4; write; ; index 1; keynumidx 0 firstkey 1 keystep 2",
            "blmpop -5; write blocking; ; index 2; keynumidx 0 firstkey 1 keystep 1",
            "xreadgroup -7; write blocking; ; keyword STREAMS startfrom 4",
        ];
        let xgroup = described("xgroup -2", &["xgroup|create -5; write; 2 2 1"]);
        let commands = plain.iter().map(|line| described(line, &[])).chain([xgroup]);
        FirstKeys(CommandTable::from_reply(&Value::Array(commands.collect())))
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
