//! Tracks the state that keeps a client on a dedicated connection. This module does no I/O.
//!
//! A *plain* command is a command that a shared connection accepts. The client may return to a shared connection when two conditions hold.
//! Its commands have left no state on the dedicated connection, and it has sent only plain commands for a while. A client that
//! has only *greeted* the server, as libraries do when they connect, need not wait that long.

use super::requests::command_kind::{debugs_scripts, is_any, may_block, subscribes};
use crate::protocol::identity::{Identity, IdentityTracker};
use crate::protocol::login::may_change_identity;
use crate::serve::rewrite::cursors::cursor_position;
use crate::session::counters::DedicatedReason;
use redoubt_resp::command_table::CommandTable;
use redoubt_resp::request::RequestHead;
use redoubt_types::limits::IDENTITY_CHANGES_MAX;
use std::collections::VecDeque;

/// A client must send this many plain commands in a row before it returns to a shared connection. Without this rule, a client that often
/// needs a dedicated connection would keep moving between the two kinds of connection.
const PLAIN_STREAK: u32 = 16;
/// A library may send its greeting in several steps, and return to sharing after each. A client that has returned this often is past its
/// greeting.
const GREETING_RETURNS_MAX: u8 = 4;
/// The commands of greetings that are not plain.
const GREETING_COMMANDS: &[&str] = &["auth", "client", "hello", "info", "readonly", "role", "select"];
/// The subcommands of `CLIENT` that leave no state. A master ignores the capabilities of `CLIENT CAPA`.
const STATELESS_CLIENT_COMMANDS: &[&str] = &["capa", "getname"];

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
    /// Set if the connection may have state that the proxy does not track. The proxy can't detect when such state ends.
    untracked_state: Option<DedicatedReason>,
    /// The unanswered `CLIENT` commands, which leave state unless the server refuses them.
    client_commands: VecDeque<(u64, DedicatedReason)>,
    /// Whether the connection's RESP version may have changed.
    sent_hello: bool,
    plain_streak: u32,
    /// Whether the client has sent a command of a greeting on this connection.
    has_greeted: bool,
    /// Whether the client has needed a dedicated connection for more than its greeting.
    is_past_greeting: bool,
    /// The connection's login, database and RESP version.
    pub(crate) identity: IdentityTracker,
    /// The server's commands, once they are known.
    pub(super) commands: Option<CommandTable>,
}

impl ClientState {
    /// Starts the state of a client that leaves a shared connection with `identity`. It has had a dedicated connection `returns` times.
    pub(crate) fn after_sharing(identity: Identity, returns: u8) -> Self {
        ClientState {
            is_past_greeting: !identity.is_anonymous() || returns >= GREETING_RETURNS_MAX,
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
                self.keep_dedicated(DedicatedReason::OtherState);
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
        let greets = is_any(head, 0, GREETING_COMMANDS);
        self.has_greeted |= greets && is_whole_array;
        self.is_past_greeting |= !greets;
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
            () if debugs_scripts(head) => self.keep_dedicated(DedicatedReason::OtherState),
            () if is("client") => self.record_client_command(number, head),
            () if subscribes(head) => self.keep_dedicated(DedicatedReason::Subscription),
            () if is("hello") => self.sent_hello = true,
            () if may_change_identity(head) => {}
            () if may_block(head, self.commands.as_ref()) || is_any(head, 0, STATELESS_COMMANDS) => {}
            // A shard's scans are not plain.
            () if cursor_position(head).is_some() => {}
            () => self.keep_dedicated(DedicatedReason::OtherState),
        }
    }

    fn record_client_command(&mut self, number: u64, head: &RequestHead) {
        let reason = match head.is(1, "tracking") {
            true => DedicatedReason::Tracking,
            false => DedicatedReason::ClientCommand,
        };
        // A queued command gets no refusal yet, and `CLIENT REPLY` may get no reply.
        if self.multi || head.is(1, "reply") || self.client_commands.len() >= IDENTITY_CHANGES_MAX {
            self.keep_dedicated(reason);
        } else if !is_any(head, 1, STATELESS_CLIENT_COMMANDS) {
            self.client_commands.push_back((number, reason));
        }
    }

    fn keep_dedicated(&mut self, reason: DedicatedReason) {
        self.untracked_state.get_or_insert(reason);
    }

    /// Records the server's reply to command `number`.
    pub(crate) fn on_reply(&mut self, number: u64, is_error: bool) {
        self.identity.on_reply(number, is_error);
        if let Some(&(next, reason)) = self.client_commands.front()
            && next == number
        {
            self.client_commands.pop_front();
            if !is_error {
                self.keep_dedicated(reason);
            }
        }
    }

    /// Returns why the client does not share a connection.
    pub(crate) fn why_dedicated(&self) -> DedicatedReason {
        match self.untracked_state {
            Some(reason) => reason,
            None if self.multi || self.watching => DedicatedReason::Transaction,
            None if self.identity.get().is_none() => DedicatedReason::Login,
            None if self.may_share_again() && self.identity.get().is_some_and(|id| !id.is_anonymous()) => {
                DedicatedReason::Login
            }
            None => DedicatedReason::RecentCommand,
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
        let has_state = self.multi || self.watching || self.untracked_state.is_some();
        self.plain_streak >= self.streak_min() && !has_state && self.client_commands.is_empty()
    }

    /// Returns how many plain commands with small replies the client must send in a row before it shares. A greeting says nothing about
    /// the later commands. After a login, one plain command shows that the login is complete.
    pub(crate) fn streak_min(&self) -> u32 {
        match self.identity.get() {
            Some(identity) if !self.is_past_greeting && !identity.is_anonymous() => 1,
            Some(_) if !self.is_past_greeting && self.has_greeted => 0,
            _ => PLAIN_STREAK,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    /// The server refuses the commands that begin with `-`.
    fn pass(state: &mut ClientState, words: &str) {
        let is_plain = matches!(words, "GET k");
        state.record_command(0, &head(words.trim_start_matches('-')), is_plain, true);
        state.on_reply(0, words.starts_with('-'));
    }

    fn may_share_after(words: &[&str]) -> bool {
        let mut state = ClientState::default();
        words.iter().for_each(|w| pass(&mut state, w));
        (0..PLAIN_STREAK).for_each(|_| pass(&mut state, "GET k"));
        state.may_share_again()
    }

    #[test]
    fn only_a_greeting_shortens_the_streak() {
        let streak_after = |db, words: &[&str]| {
            let identity = Identity {
                db,
                ..Identity::default()
            };
            let mut state = ClientState::after_sharing(identity, 0);
            words.iter().for_each(|w| pass(&mut state, w));
            state.streak_min()
        };
        assert_eq!(streak_after(0, &["AUTH u pw", "SELECT 1", "GET k"]), 1);
        assert_eq!(streak_after(0, &["AUTH u pw", "BLPOP l 1"]), PLAIN_STREAK);
        assert_eq!(streak_after(0, &["AUTH u pw", "-CLIENT NO-EVICT on", "INFO"]), 1);
        assert_eq!(streak_after(0, &["HELLO 3", "INFO"]), 0);
        assert_eq!(streak_after(0, &["GET k"]), PLAIN_STREAK);
        assert_eq!(streak_after(1, &["SELECT 2"]), PLAIN_STREAK);

        let mut poller = ClientState::after_sharing(Identity::default(), GREETING_RETURNS_MAX);
        pass(&mut poller, "INFO");
        assert_eq!(poller.streak_min(), PLAIN_STREAK);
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
            &["-CLIENT TRACKING on", "CLIENT GETNAME"],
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
            &["CLIENT NO-TOUCH on"],
            &["MULTI", "-CLIENT NO-TOUCH on", "EXEC"],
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
