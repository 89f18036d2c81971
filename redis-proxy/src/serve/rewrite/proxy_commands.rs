//! Recognises the proxy's own commands in server output that lists the commands of all clients, such as the output of `MONITOR`.
//!
//! The filter looks at a command's text, as the server shows it, and at the address that sent the command. Each of the proxy's commands
//! either ends with a marker word ([`OWN`](crate::session::upstream::OWN)), or follows a marked command on the same connection. The marker word has
//! no effect on the server, but appears in the output. If a client uses the marker word too, only that client's commands are wrongly
//! hidden.

use std::collections::VecDeque;

/// The end of a marked command, as the server shows it. The command must also start with one of `MARKED_PREFIXES`.
const MARKED_SUFFIX: &[u8] = b" \"redoubt\"";
const MARKED_PREFIXES: [&[u8]; 3] = [b"\"INFO\" ", b"\"PING\" ", b"\"COMMAND\" \"INFO\" "];
/// Begins the probe's write, which can't carry the marker word.
const PROBE_PREFIX: &[u8] = b"\"SETRANGE\" \"redoubt:probe";
/// Lists the *followers* of each marked command. Followers are the commands that the proxy sends next on the same connection and that can't
/// carry the marker word. The server's output may omit some followers.
const FOLLOWERS: [(&[u8], Followers); 6] = [
    // These commands check that a connection reaches the session's server process.
    (b"\"INFO\" \"server\" \"redoubt\"", &[b"\"CLIENT\" \"INFO\""]),
    // The capture link.
    (
        b"\"INFO\" \"default\" \"redoubt\"",
        &[
            b"\"CONFIG\" \"GET\" \"min-replicas-to-write\"",
            b"\"CONFIG\" \"GET\" \"min-replicas-max-lag\"",
            b"\"CLIENT\" \"INFO\"",
            b"\"PING\"",
        ],
    ),
    // A connection that is handed to clients.
    (b"\"INFO\" \"reset\" \"redoubt\"", &[b"\"RESET\""]),
    // The check of a shard's slots.
    (b"\"INFO\" \"nodes\" \"redoubt\"", &[b"\"CLUSTER\" \"NODES\""]),
    // A new shared connection.
    (
        b"\"PING\" \"redoubt\"",
        &[b"\"COMMAND\"", b"\"COMMAND\" \"LIST\""],
    ),
    (
        b"\"ECHO\" \"shared redoubt\"",
        &[
            b"\"CLIENT\" \"NO-EVICT\" \"on\"",
            b"\"CLIENT\" \"SETNAME\" \"redoubt-shared\"",
            b"\"HELLO\" \"3\"",
        ],
    ),
];
/// The maximum number of connections on which the filter waits for followers. At this limit, the filter forgets the oldest connection.
const RECENT_MAX: usize = 16;

type Followers = &'static [&'static [u8]];

/// Picks out the proxy's own commands. It must see the commands in the order in which the server executed them.
#[derive(Debug, Default)]
pub(crate) struct OwnCommands {
    /// For each recent marked command, the address that sent it and the followers that may still come. The oldest entry is first.
    recent: VecDeque<(Vec<u8>, Followers)>,
}

impl OwnCommands {
    /// Whether `command` is one of the proxy's own. `command` is the text that the server shows, such as `"GET" "key"`. `from` is the
    /// address that sent the command.
    pub(crate) fn is_own_command(&mut self, from: &[u8], command: &[u8]) -> bool {
        let position = self.recent.iter().position(|(address, _)| address == from);
        let followers = position.and_then(|at| self.recent.remove(at)).map(|(_, f)| f);
        let followers = followers.unwrap_or_default();
        if let Some(at) = followers.iter().position(|follower| *follower == command) {
            self.expect(from, &followers[at + 1..]);
            return true;
        }
        if is_marked(command) {
            let found = FOLLOWERS.iter().find(|(first, _)| *first == command);
            self.expect(from, found.map_or(&[], |(_, followers)| followers));
            return true;
        }
        false
    }

    fn expect(&mut self, from: &[u8], followers: Followers) {
        if followers.is_empty() {
            return;
        }
        if self.recent.len() == RECENT_MAX {
            self.recent.pop_front();
        }
        self.recent.push_back((from.to_vec(), followers));
    }
}

/// Whether the command is one that the proxy sends, and ends with its marker word.
pub(crate) fn is_marked(command: &[u8]) -> bool {
    let has_marker =
        command.ends_with(MARKED_SUFFIX) && MARKED_PREFIXES.iter().any(|begin| command.starts_with(begin));
    // These commands ask for a receipt, and take only one argument.
    let repeats_argument = command.starts_with(b"\"ECHO\" \"") || command.starts_with(b"\"PING\" \"");
    has_marker || command.starts_with(PROBE_PREFIX) || (repeats_argument && command.ends_with(b" redoubt\""))
}
