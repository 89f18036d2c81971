//! Reads `known.txt`, which has the facts about commands that no server reports. A program without a server can use them too.

use super::{NAME_BYTES_MAX, in_lower_case};
use fnv::FnvHashMap;
use std::sync::LazyLock;

macro_rules! names {
    ($($name:ident $text:literal,)*) => {
        /// The stock name of a command that the proxy treats specially. A name from `rename-command` does not count.
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
        pub enum Name {
            $(#[doc = $text] $name,)*
            /// Any other command. This variant has the highest number.
            #[default]
            Other,
        }

        const TEXTS: &[(&str, Name)] = &[$(($text, Name::$name)),*];
    };
}

// Each name needs a line in `known.txt`.
names! {
    Acl "acl", Asking "asking", Auth "auth", Bitfield "bitfield", Client "client", Cluster "cluster", Commandlog "commandlog",
    Config "config", Copy "copy", Debug "debug", Discard "discard", Eval "eval", EvalRo "eval_ro", Evalsha "evalsha",
    EvalshaRo "evalsha_ro", Exec "exec", Failover "failover", Function "function", Hdel "hdel", Hello "hello", Hexpire "hexpire",
    Hexpireat "hexpireat", Hgetdel "hgetdel", Hgetex "hgetex", Hincrby "hincrby", Hincrbyfloat "hincrbyfloat", Hpersist "hpersist",
    Hpexpire "hpexpire", Hpexpireat "hpexpireat", Hsetex "hsetex", Info "info", Mget "mget", Migrate "migrate", Module "module",
    Monitor "monitor", Msetex "msetex", Multi "multi", Ping "ping",
    Psubscribe "psubscribe", Psync "psync", Pubsub "pubsub", Punsubscribe "punsubscribe", Quit "quit", Readonly "readonly",
    Readwrite "readwrite", Replconf "replconf", Replicaof "replicaof", Reset "reset", RestoreAsking "restore-asking", Role "role",
    Script "script", Select "select", Set "set", Sflush "sflush", Shutdown "shutdown", Slaveof "slaveof", Slowlog "slowlog", Sort "sort",
    Ssubscribe "ssubscribe", Subscribe "subscribe", Sunsubscribe "sunsubscribe", Sync "sync", Trimslots "trimslots",
    Unsubscribe "unsubscribe", Unwatch "unwatch", Vadd "vadd", Wait "wait", Waitaof "waitaof", Watch "watch", Xadd "xadd", Xdelex "xdelex",
    Xread "xread", Xreadgroup "xreadgroup", Xtrim "xtrim", Zrangestore "zrangestore", Zremrangebylex "zremrangebylex",
}

impl Name {
    /// Returns the name in lower case. The text of [`Name::Other`] is empty.
    pub fn text(self) -> &'static str {
        TEXTS.get(self as usize).map_or("", |(text, _)| text)
    }
}

macro_rules! facts {
    ($($(#[$doc:meta])* $name:ident,)*) => {
        /// A property of a command. `known.txt` uses the same names. The positions of arguments don't count the command's name.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Fact {
            $($(#[$doc])* $name,)*
        }

        const NAMES: &[(&str, Fact)] = &[$((stringify!($name), Fact::$name)),*];
    };
}

facts! {
    /// Leaves no state on its connection. Each line begins with this fact, or with one of the next two.
    Stateless,
    /// Leaves only state that the proxy records, and can repeat on another connection.
    Recorded,
    /// May leave state that the proxy can't repeat.
    Stateful,
    /// Is sent by libraries when they connect, and needs a dedicated connection.
    Greeting,
    /// May change the client's rights, its RESP version or the keyspace events.
    ChangesConditions,
    /// Has subcommands for which the proxy has rules.
    Inspected,
    /// Makes the server push messages to the client.
    Listens,
    /// Gets no reply or several, or changes how later commands are answered.
    UncountedReplies,
    /// May wait before it replies.
    Blocks,
    /// Has a timeout in seconds as its first argument.
    TimeoutFirst,
    /// Has a timeout in seconds as its last argument.
    TimeoutLast,
    /// Has a timeout in milliseconds after the option `BLOCK`.
    TimeoutOption,
    /// Has a scan's cursor as its first argument.
    CursorFirst,
    /// Has a scan's cursor as its second argument.
    CursorSecond,
    /// Gets its reply from a client's script or function.
    RunsScript,
    /// Loads, names or removes scripts.
    UsesScriptCache,
    /// Changes the server's functions.
    ChangesFunctions,
    /// Reads neither data nor the state of one server.
    NoData,
    /// Changes nothing outside its connection, and reads only the keys that it names. So a second master may run it again.
    Repeatable,
    /// Reads only keys whose number it gives.
    CountedRead,
    /// Shows or changes a consumer group's deliveries or a key's last use. A server replicates neither in full.
    Unreplicated,
    /// Can let a read-only replica get data from elsewhere than its master's stream.
    ChangesReplica,
    /// Describes the cluster, so a shard rewrites its reply.
    DescribesCluster,
    /// Shows which shard owns each slot.
    ShowsOwners,
    /// Is another subcommand of `CLUSTER` that changes nothing.
    ReadsCluster,
    /// Lacks the flag `write`, but may add to the stream.
    MayReplicate,
    /// Is a write that never appears in the stream, because a master sends other commands in its place.
    Rewritten,
    /// Sends a message to subscribers.
    Publishes,
    /// Only frames the other commands of the stream.
    Framing,
    /// Is written to the stream by a master itself, and changes no data.
    Housekeeping,
    /// Only deletes keys or fields. A server writes it for expired and evicted data too.
    Deletes,
    /// Deletes many keys. A newer server blocks the connection meanwhile.
    Flushes,
    /// Can delete whole slots. A server outside cluster mode can't replay it.
    DeletesSlots,
    /// Can change keys of any slot without naming them.
    ChangesAnyKey,
    /// Changes each of its keys without reading another.
    IndependentKeys,
    /// Is a frequent write with large values, whose only key is its first argument.
    LargeValues,
    /// Has no key. This fact and the following ones give the keys of a command in the stream. Without one, its key is the first argument.
    KeysNone,
    /// Has only keys.
    KeysAll,
    /// Has a key in every second argument.
    KeysInPairs,
    /// Has a key in every third argument.
    KeysInTriples,
    /// Has keys in its first two arguments.
    KeysTwo,
    /// Has only keys from its second argument on.
    KeysFromSecond,
    /// Has a key as its second argument.
    KeySecond,
    /// Has a key, a number, and that many keys.
    KeyThenCounted,
    /// Has a number, and that many keys.
    KeysCountedByFirst,
    /// Has an argument, a number, and that many keys.
    KeysCountedBySecond,
    /// Has a number, and that many pairs of a key and a value.
    KeysInCountedPairs,
    /// Has a key, and another one after the option `STORE` or `STOREDIST`.
    KeyThenStore,
}

/// The facts of one command. A command without a line has none.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Facts(u64);

/// The bits of [`Fact::Stateless`], [`Fact::Recorded`] and [`Fact::Stateful`].
const STATES: u64 = 0b111;

/// A command's name, its own facts, and those of its subcommands.
type Entry = (Name, Facts, Vec<(&'static [u8], Facts)>);

/// Returns the name and the own facts of each line.
fn lines() -> impl Iterator<Item = (&'static str, Facts)> {
    let lines = include_str!("known.txt").lines();
    lines.filter(|line| !line.starts_with('#')).filter_map(|line| {
        let mut words = line.split_whitespace();
        let name = words.next()?;
        let facts = words.filter_map(|word| NAMES.iter().find(|(name, _)| *name == word));
        Some((name, Facts(facts.map(|(_, fact)| 1 << *fact as u64).sum())))
    })
}

fn entry(name: &[u8]) -> Option<&'static Entry> {
    static ENTRIES: LazyLock<FnvHashMap<&[u8], Entry>> = LazyLock::new(|| {
        let mut entries = FnvHashMap::<_, Entry>::default();
        for (name, own) in lines() {
            let (command, subcommand) = name.split_once('|').unwrap_or((name, ""));
            let (name, facts, subcommands) = entries.entry(command.as_bytes()).or_default();
            let named = TEXTS.iter().find(|(text, _)| *text == command);
            *name = named.map_or(Name::Other, |(_, name)| *name);
            match subcommand {
                "" => *facts = own,
                _ => subcommands.push((subcommand.as_bytes(), Facts(own.0 | (facts.0 & !STATES)))),
            }
        }
        entries
    });
    ENTRIES.get(in_lower_case(name, &mut [0; NAME_BYTES_MAX])?)
}

fn subcommand((.., subcommands): &Entry, word: &[u8]) -> Option<Facts> {
    let found = subcommands
        .iter()
        .find(|(name, _)| name.eq_ignore_ascii_case(word));
    found.map(|(_, facts)| *facts)
}

/// Works like [`Facts::of`], and also returns the command's name.
pub(crate) fn look_up(name: &[u8], second: &[u8]) -> (Name, Facts) {
    let of_module = || {
        let dot = name.iter().take(NAME_BYTES_MAX).position(|byte| *byte == b'.')?;
        let mut pattern = [b'*'; NAME_BYTES_MAX + 1];
        pattern[..=dot].copy_from_slice(&name[..=dot]);
        entry(&pattern[..dot + 2])
    };
    let found = |entry: &Entry| (entry.0, subcommand(entry, second).unwrap_or(entry.1));
    entry(name).or_else(of_module).map(found).unwrap_or_default()
}

/// Whether a tested server has the command `name`, in any letter case. A subcommand's name has the form `client|list`.
pub fn is_known(name: &[u8]) -> bool {
    let mut words = name.splitn(2, |byte| *byte == b'|');
    let entry = words.next().and_then(entry);
    entry.is_some_and(|entry| words.all(|word| subcommand(entry, word).is_some()))
}

/// Whether the second word of the command `name` is a part of its name.
pub fn has_subcommands(name: &[u8]) -> bool {
    entry(name).is_some_and(|(.., subcommands)| !subcommands.is_empty())
}

impl Fact {
    /// Returns the names of the lines that have this fact.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        lines().filter_map(move |(name, facts)| facts.has(self).then_some(name))
    }
}

impl Facts {
    /// Looks up the command that begins with the words `name` and `second`, in any letter case. An unknown subcommand has the facts of
    /// its command.
    pub fn of(name: &[u8], second: &[u8]) -> Self {
        look_up(name, second).1
    }

    /// Looks up a command by its name alone.
    pub fn of_name(name: impl AsRef<[u8]>) -> Self {
        Self::of(name.as_ref(), b"")
    }

    /// Whether the command has this fact.
    pub fn has(self, fact: Fact) -> bool {
        self.0 & (1 << fact as u64) != 0
    }

    /// Whether the command has one of these facts.
    pub fn has_any(self, facts: &[Fact]) -> bool {
        facts.iter().any(|fact| self.has(*fact))
    }
}

#[cfg(test)]
mod tests {
    use super::Fact::*;
    use super::*;

    #[test]
    fn each_line_has_one_state_and_only_existing_facts() {
        let text = include_str!("known.txt").lines();
        let text = text.filter(|line| !line.is_empty() && !line.starts_with('#'));
        let mut names = Vec::new();
        for (line, (name, facts)) in text.zip(lines()) {
            let count = line.split_whitespace().count() - 1;
            assert_eq!(facts.0.count_ones() as usize, count, "{line}");
            assert_eq!((facts.0 & STATES).count_ones(), 1, "{line}");
            let command = name.split_once('|').map(|(command, _)| command);
            assert!(command.is_none_or(|it| names.contains(&it)), "{line}");
            assert!(!names.contains(&name) && name == name.to_lowercase(), "{line}");
            names.push(name);
        }
    }

    #[test]
    fn a_name_is_found_only_by_its_whole_text_in_any_letter_case() {
        let name_of = |text: &str| look_up(text.as_bytes(), b"list").0;
        for (text, name) in TEXTS {
            assert_eq!((name.text(), name_of(text)), (*text, *name));
            assert_eq!(name_of(&text.to_uppercase()), *name);
            assert_eq!(name_of(&format!("{text}\0")), Name::Other);
        }
        let long = "x".repeat(NAME_BYTES_MAX - 1) + ".get";
        for text in ["", "get", "client|list", "json.set", "set.x", &long] {
            assert_eq!(name_of(text), Name::Other, "{text}");
        }
    }

    #[test]
    fn a_subcommand_has_its_own_state_and_the_other_facts_of_its_command() {
        let has = |name: &str, second: &str, fact| Facts::of(name.as_bytes(), second.as_bytes()).has(fact);
        assert!(has("Client", "LIST", Stateless) && has("client", "list", Greeting));
        assert!(!has("client", "list", Stateful) && has("client", "later", Stateful));
        assert!(has("JSON.GET", "k", Stateless) && !has("other.get", "k", Stateless));
        assert_eq!(Facts::of_name("client|reply"), Facts::default());
        assert!(is_known(b"CLIENT|list") && !is_known(b"client|later") && !is_known(b"json.get"));
    }
}
