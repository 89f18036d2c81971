//! Tracks the state that keeps a client on a dedicated connection. This module does no I/O.
//!
//! A *plain* command is a command that a shared connection accepts. The client may return to a shared connection when two conditions hold.
//! Its commands have left no state on the dedicated connection, and it has sent only plain commands for a while.

use super::requests::command_kind::{debugs_scripts, is_any, may_block};
use crate::forward::identity::{Identity, IdentityTracker, may_change_identity};
use crate::rewrite::cursors::cursor_position;
use redoubt_resp::request::RequestHead;

/// A client must send this many plain commands in a row before it returns to a shared connection. Without this rule, a client that often
/// needs a dedicated connection would keep moving between the two kinds of connection.
const PLAIN_STREAK: u32 = 16;

/// Commands that need a dedicated connection while they run, but leave no state on it. The blocking commands also leave no state, but are
/// not listed here. MULTI and WATCH are tracked separately.
const STATELESS_COMMANDS: &[&str] = &[
    "acl",
    "bgrewriteaof",
    "bgsave",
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
    // Cluster clients send these two, which have no effect on a master.
    "readonly",
    "readwrite",
    "role",
    "save",
    "script",
    "slowlog",
];

/// The state that a client has on its dedicated connection.
#[derive(Debug, Default)]
pub(crate) struct ClientState {
    multi: bool,
    watching: bool,
    /// Whether the connection may have state that the proxy does not track. The proxy can't detect when such state ends.
    has_untracked_state: bool,
    /// Whether the connection's RESP version may have changed.
    sent_hello: bool,
    plain_streak: u32,
    /// Whether the client has needed a dedicated connection for more than its first login.
    is_past_login: bool,
    /// The connection's login, database and RESP version.
    pub(crate) identity: IdentityTracker,
}

impl ClientState {
    /// Starts the state of a client that leaves a shared connection with `identity`.
    pub(crate) fn after_sharing(identity: Identity) -> Self {
        ClientState {
            is_past_login: !identity.is_anonymous(),
            identity: IdentityTracker::new(identity),
            ..ClientState::default()
        }
    }

    /// Records a forwarded command. A plain command leaves no state. It counts towards `PLAIN_STREAK` only if it arrived whole and as an
    /// array, because a shared connection accepts no other form.
    /// `number` counts the commands on this connection.
    pub(crate) fn record_command(
        &mut self,
        number: u64,
        head: &RequestHead,
        is_plain: bool,
        is_whole_array: bool,
    ) {
        if may_change_identity(head) {
            // Inside a MULTI, the command might never be executed. `SELECT 0` is plain, and changes nothing for an anonymous client.
            let changes_nothing = is_plain && self.identity.get().is_some_and(|identity| identity.db == 0);
            if !self.multi {
                self.identity.on_command(number, head, is_whole_array);
            } else if !changes_nothing {
                self.has_untracked_state = true;
            }
        }
        if is_plain && is_whole_array {
            self.plain_streak = self.plain_streak.saturating_add(1);
            return;
        }
        self.plain_streak = 0;
        if is_plain {
            return;
        }
        self.is_past_login |= !may_change_identity(head);
        let is = |word| head.is(0, word);
        let has_no_arguments = head.arg_count == 1;
        match () {
            // MULTI with arguments is an error, and changes nothing.
            () if is("multi") && has_no_arguments => self.multi = true,
            () if is("watch") => self.watching = true,
            // Inside a MULTI, EXEC and DISCARD clear the queue and the watches, even if they fail. Outside a MULTI they are errors.
            () if is("exec") || (is("discard") && has_no_arguments) => {
                if self.multi && is("discard") {
                    self.identity.on_discard(number);
                }
                self.watching &= !self.multi;
                self.multi = false;
            }
            // Inside a MULTI, UNWATCH is only queued.
            () if is("unwatch") && has_no_arguments => self.watching &= self.multi,
            () if is("multi") || is("discard") || is("unwatch") => {}
            () if debugs_scripts(head) => self.has_untracked_state = true,
            () if is("hello") => self.sent_hello = true,
            () if may_change_identity(head) => {}
            () if may_block(head) || is_any(head, 0, STATELESS_COMMANDS) => {}
            // A shard's scans are not plain.
            () if cursor_position(head).is_some() => {}
            () => self.has_untracked_state = true,
        }
    }

    /// Whether the server would execute the next command at once. Inside a MULTI, the server only queues commands.
    pub(crate) fn is_executed(&self) -> bool {
        !self.multi
    }

    /// Whether the connection's RESP version may have changed.
    pub(crate) fn sent_hello(&self) -> bool {
        self.sent_hello
    }

    /// Whether the client may return to a shared connection once it is idle. The dedicated connection must have no state, and the client's
    /// last commands must have been plain.
    pub(crate) fn may_share_again(&self) -> bool {
        self.plain_streak >= self.streak_min() && !self.multi && !self.watching && !self.has_untracked_state
    }

    /// Returns how many plain commands with small replies the client must send in a row before it shares. A login says nothing about the
    /// later commands, so one is enough after a login.
    pub(crate) fn streak_min(&self) -> u32 {
        let has_only_logged_in =
            !self.is_past_login && self.identity.get().is_some_and(|id| !id.is_anonymous());
        if has_only_logged_in { 1 } else { PLAIN_STREAK }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    fn pass(state: &mut ClientState, words: &str) {
        let is_plain = matches!(words, "GET k");
        state.record_command(0, &head(words), is_plain, true);
        state.identity.on_reply(0, false);
    }

    fn may_share_after(words: &[&str]) -> bool {
        let mut state = ClientState::default();
        words.iter().for_each(|w| pass(&mut state, w));
        (0..PLAIN_STREAK).for_each(|_| pass(&mut state, "GET k"));
        state.may_share_again()
    }

    #[test]
    fn only_a_first_login_shortens_the_streak() {
        let streak_after = |db, words: &[&str]| {
            let mut state = ClientState::after_sharing(Identity {
                db,
                ..Identity::default()
            });
            words.iter().for_each(|w| pass(&mut state, w));
            state.streak_min()
        };
        assert_eq!(streak_after(0, &["AUTH u pw", "SELECT 1", "GET k"]), 1);
        assert_eq!(streak_after(0, &["AUTH u pw", "BLPOP l 1"]), PLAIN_STREAK);
        assert_eq!(streak_after(0, &["HELLO 3"]), PLAIN_STREAK);
        assert_eq!(streak_after(1, &["SELECT 2"]), PLAIN_STREAK);
    }

    #[test]
    fn client_shares_again_after_stateless_or_undone_commands() {
        for words in [
            &["BLPOP l 1"][..],
            &["MULTI", "EXEC"],
            &["WATCH k", "MULTI", "DISCARD"],
            &["WATCH k", "MULTI", "EXEC x"],
            &["WATCH k", "UNWATCH"],
            &["config get x"],
            &["SCAN 0", "HSCAN k 0"],
            &["HELLO"],
            &["AUTH u p", "SELECT 1"],
            &["HELLO 3 AUTH u p"],
            &["HELLO 3 SETNAME me"],
        ] {
            assert!(may_share_after(words), "{words:?}");
        }
    }

    #[test]
    fn connection_state_keeps_the_client_dedicated() {
        for words in [
            &["MULTI"][..],
            &["MULTI", "DISCARD x"],
            &["WATCH k", "EXEC"],
            &["WATCH k", "DISCARD"],
            &["WATCH k", "UNWATCH x"],
            &["SCRIPT DEBUG YES"],
            &["WATCH k"],
            &["WATCH k", "MULTI", "UNWATCH"],
            &["MULTI", "SELECT 1", "EXEC"],
            &["SELECT 1", "MULTI", "SELECT 0", "EXEC"],
            &["SUBSCRIBE c"],
            &["RESET"],
            &["MULTI", "HELLO 3", "EXEC"],
            &["CLIENT REPLY OFF"],
            &["MULTI", "AUTH u p", "EXEC"],
            &["WHO knows"],
        ] {
            assert!(!may_share_after(words), "{words:?}");
        }
    }

    #[test]
    fn h31_a_refused_discard_makes_the_identity_unknown() {
        let mut state = ClientState::default();
        pass(&mut state, "MULTI");
        state.record_command(2, &head("DISCARD"), false, true);
        state.identity.on_reply(2, true);
        assert_eq!(state.identity.get(), None);
    }

    #[test]
    fn inline_plain_commands_neither_count_nor_prevent_sharing() {
        let head = head("GET k");
        let mut state = ClientState::default();
        for _ in 0..100 {
            state.record_command(0, &head, true, false);
            assert!(!state.may_share_again());
        }
        (0..PLAIN_STREAK).for_each(|_| state.record_command(0, &head, true, true));
        assert!(state.may_share_again());
    }

    #[test]
    fn client_that_often_blocks_stays_dedicated() {
        let mut state = ClientState::default();
        for _ in 0..100 {
            pass(&mut state, "BLPOP l 1");
            pass(&mut state, "GET k");
            assert!(!state.may_share_again());
        }
    }
}
