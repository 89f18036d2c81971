//! Tracks the state that keeps a client on a dedicated connection.
//!
//! The client may share again when its commands have left no state on the connection, and it has sent only *plain* commands for a while.
//! Those are commands that a shared connection accepts. This module must not know a connection.

use super::protocol::{Hello, hello};
use redoubt_resp::request::RequestHead;

/// The number of plain commands in a row after which a client shares again. Without it, a client that needs a dedicated connection now and
/// then would move with every command.
pub(super) const PLAIN_STREAK: u32 = 16;

/// Commands that need a dedicated connection while they run, but leave no state on it. MULTI and WATCH are tracked separately.
const LEAVES_NOTHING: &[&str] = &[
    "acl",
    "bgrewriteaof",
    "bgsave",
    "blmove",
    "blmpop",
    "blpop",
    "brpop",
    "brpoplpush",
    "bzmpop",
    "bzpopmax",
    "bzpopmin",
    "cluster",
    "command",
    "config",
    "dbsize",
    "flushall",
    "flushdb",
    "sflush",
    "debug",
    "function",
    "info",
    "lastsave",
    "latency",
    "memory",
    "module",
    "object",
    "pubsub",
    "role",
    "save",
    "script",
    "slowlog",
    "wait",
    "waitaof",
    "xread",
    "xreadgroup",
];

/// The state that a client has on its dedicated connection.
#[derive(Debug, Default)]
pub(super) struct Ties {
    multi: bool,
    watching: bool,
    /// Whether the connection has state that the proxy can't track to its end.
    bound: bool,
    /// Whether the connection's RESP version may have changed.
    said_hello: bool,
    plain_streak: u32,
}

impl Ties {
    /// Records a forwarded command. A plain command leaves no state. It counts towards sharing again only if it arrived whole and as an
    /// array, since a shared connection accepts no other form.
    pub(super) fn passed(&mut self, head: &RequestHead, is_plain: bool, is_whole_array: bool) {
        if is_plain && is_whole_array {
            self.plain_streak = self.plain_streak.saturating_add(1);
            return;
        }
        self.plain_streak = 0;
        if is_plain {
            return;
        }
        let is = |word: &&str| head.is(0, word);
        let alone = head.arg_count == 1;
        match () {
            // MULTI with arguments is an error, and changes nothing.
            () if is(&"multi") && alone => self.multi = true,
            () if is(&"watch") => self.watching = true,
            // Inside a MULTI, EXEC and DISCARD clear the queue and the watches, even if they fail. Outside a MULTI they are errors.
            () if is(&"exec") || (is(&"discard") && alone) => {
                self.watching &= !self.multi;
                self.multi = false;
            }
            // Inside a MULTI, UNWATCH is only queued.
            () if is(&"unwatch") && alone => self.watching &= self.multi,
            () if is(&"multi") || is(&"discard") || is(&"unwatch") => {}
            () if is(&"script") && head.is(1, "debug") => self.bound = true,
            // Inside a MULTI, HELLO might never be executed.
            () if matches!(hello(head), Some(Hello::Version(_))) && !self.multi => self.said_hello = true,
            () if LEAVES_NOTHING.iter().any(is) => {}
            () => self.bound = true,
        }
    }

    /// Whether a command that is forwarded now is executed, and not only queued.
    pub(super) fn is_executed(&self) -> bool {
        !self.multi
    }

    /// Whether the connection's RESP version may have changed.
    pub(super) fn said_hello(&self) -> bool {
        self.said_hello
    }

    /// Whether the connection has no state, so that the client can leave it once it is idle.
    pub(super) fn are_loose(&self) -> bool {
        self.plain_streak >= PLAIN_STREAK && !self.multi && !self.watching && !self.bound
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bytes::Bytes;

    fn pass(ties: &mut Ties, words: &str) {
        let args: Vec<Bytes> = words
            .split(' ')
            .map(|w| Bytes::copy_from_slice(w.as_bytes()))
            .collect();
        let arg_count = args.len();
        let is_plain = matches!(words, "GET k");
        ties.passed(&RequestHead { args, arg_count }, is_plain, true);
    }

    fn after(words: &[&str]) -> bool {
        let mut ties = Ties::default();
        words.iter().for_each(|w| pass(&mut ties, w));
        (0..PLAIN_STREAK).for_each(|_| pass(&mut ties, "GET k"));
        ties.are_loose()
    }

    #[test]
    fn what_is_undone_or_leaves_nothing_does_not_tie() {
        for words in [
            &["BLPOP l 1"][..],
            &["MULTI", "EXEC"],
            &["WATCH k", "MULTI", "DISCARD"],
            &["WATCH k", "MULTI", "EXEC x"],
            &["WATCH k", "UNWATCH"],
            &["config get x"],
            &["HELLO"],
            &["HELLO 3 SETNAME me"],
        ] {
            assert!(after(words), "{words:?}");
        }
    }

    #[test]
    fn what_stays_on_the_connection_ties() {
        for words in [
            &["MULTI"][..],
            &["MULTI", "DISCARD x"],
            &["WATCH k", "EXEC"],
            &["WATCH k", "DISCARD"],
            &["WATCH k", "UNWATCH x"],
            &["SCRIPT DEBUG YES"],
            &["WATCH k"],
            &["WATCH k", "MULTI", "UNWATCH"],
            &["SELECT 1"],
            &["SUBSCRIBE c"],
            &["HELLO 3 AUTH u p"],
            &["MULTI", "HELLO 3", "EXEC"],
            &["CLIENT REPLY OFF"],
            &["AUTH u p"],
            &["WHO knows"],
        ] {
            assert!(!after(words), "{words:?}");
        }
    }

    #[test]
    fn a_plain_command_that_no_shared_connection_takes_does_not_tie_and_is_no_step_back() {
        let head = RequestHead {
            args: vec![Bytes::from_static(b"GET"), Bytes::from_static(b"k")],
            arg_count: 2,
        };
        let mut ties = Ties::default();
        for _ in 0..100 {
            ties.passed(&head, true, false);
            assert!(!ties.are_loose());
        }
        (0..PLAIN_STREAK).for_each(|_| ties.passed(&head, true, true));
        assert!(ties.are_loose());
    }

    #[test]
    fn one_that_needs_its_own_every_now_and_then_keeps_it() {
        let mut ties = Ties::default();
        for _ in 0..100 {
            pass(&mut ties, "BLPOP l 1");
            pass(&mut ties, "GET k");
            assert!(!ties.are_loose());
        }
    }
}
