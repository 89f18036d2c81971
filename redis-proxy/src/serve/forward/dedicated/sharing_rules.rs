//! Decides when a client may leave its dedicated connection. This module does no I/O.
//!
//! A *plain* command is a command that a shared connection accepts. The client may return to a shared connection when two conditions hold.
//! Its commands have left no state on the dedicated connection, and it has sent only plain commands for a while. A client that
//! has only *greeted* the server, as libraries do when they connect, need not wait that long. A transaction of plain commands counts as one
//! plain command if it has arrived in one piece.

use super::expect::Expect;
use crate::protocol::client_state::ClientState;
use crate::protocol::command_kind::may_block;
use crate::protocol::transaction::{Boundary, Phase};
use crate::serve::forward::shared::shareable::ConnectionNeed;
use crate::session::counters::DedicatedReason;
use crate::session::hold::runs_script;
use redoubt_resp::command_table::{CommandTable, Fact};
use redoubt_resp::request::{Name, RequestHead};
use redoubt_types::limits::REQUEST_HEAD_ARG_BYTES_MAX;

/// A client must send this many plain commands in a row before it returns to a shared connection. Without this rule, a client that often
/// needs a dedicated connection would keep moving between the two kinds of connection.
const PLAIN_STREAK: u32 = 16;
/// A library may send its greeting in several steps, and return to sharing after each. A client that has returned this often is past its
/// greeting.
const GREETING_RETURNS_MAX: u8 = 4;
/// Each later return doubles the streak of a client without a login, because each move costs it a new connection. This is the limit.
const DOUBLINGS_MAX: u8 = 10;

/// The facts that decide whether one client may share a connection.
#[derive(Debug, Default)]
pub(crate) struct SharingRules {
    pub(super) state: ClientState,
    /// Set if the connection may have state that the proxy does not track. The proxy can't detect when such state ends.
    untracked_state: Option<DedicatedReason>,
    plain_streak: u32,
    doublings: u8,
    /// Whether the client has sent a command of a greeting on this connection.
    has_greeted: bool,
    /// Whether the client has needed a dedicated connection for more than its greeting.
    is_past_greeting: bool,
    /// `plain_streak` and `is_past_greeting` before the open transaction, while a shared connection would still accept that transaction.
    before_transaction: Option<(u32, bool)>,
}

impl SharingRules {
    /// Starts with a client that leaves a shared connection. It has had a dedicated connection `returns` times.
    pub(super) fn after_sharing(state: ClientState, returns: u8) -> Self {
        let is_anonymous = state.identity().is_some_and(|identity| identity.is_anonymous());
        SharingRules {
            is_past_greeting: returns >= if is_anonymous { GREETING_RETURNS_MAX } else { 1 },
            doublings: match is_anonymous {
                true => returns.saturating_sub(GREETING_RETURNS_MAX).min(DOUBLINGS_MAX),
                false => 0,
            },
            state,
            ..SharingRules::default()
        }
    }

    /// Records a forwarded command, which has this `need`. A plain command counts towards `PLAIN_STREAK` only if it arrived whole and as
    /// an array, because a shared connection accepts no other form. `number` counts the commands on this connection. `expect`
    /// gets the changes that wait for the reply.
    pub(super) fn on_command(
        &mut self,
        number: u64,
        head: &RequestHead,
        (need, is_whole_array): (ConnectionNeed, bool),
        commands: Option<&CommandTable>,
        mut expect: impl FnMut(Expect),
    ) {
        let is_closed = self.state.phase() == Phase::Closed;
        // `READONLY` has no effect on a master, so it must not divide a group.
        if head.command != Name::Readonly {
            // The server could split an inline command differently, and the head may hold only the start of an argument.
            let is_exact =
                is_whole_array && head.args.iter().all(|arg| arg.len() < REQUEST_HEAD_ARG_BYTES_MAX);
            let effect = self
                .state
                .on_command(number, head, is_exact || need == ConnectionNeed::Names);
            effect.map(Expect::State).into_iter().for_each(&mut expect);
        }
        let (is_plain, before) = (need == ConnectionNeed::Plain, self.before_transaction.take());
        match (Boundary::of(head), before) {
            _ if !is_whole_array => {}
            (Some(Boundary::Multi), _) if is_closed => {
                self.before_transaction = Some((self.plain_streak, self.is_past_greeting));
            }
            (Some(Boundary::Exec), Some((streak, is_past_greeting))) => {
                (self.plain_streak, self.is_past_greeting) = (streak.saturating_add(1), is_past_greeting);
                return;
            }
            (None, Some(_)) if is_plain && !runs_script(head) => self.before_transaction = before,
            _ => {}
        }
        if is_plain && is_whole_array {
            self.plain_streak = self.plain_streak.saturating_add(1);
            return;
        }
        self.plain_streak = 0;
        if matches!(need, ConnectionNeed::Plain | ConnectionNeed::Names) {
            return;
        }
        let facts = head.facts();
        let greets = facts.has(Fact::Greeting);
        let is_module = || {
            commands
                .and_then(|it| it.get(head.name()))
                .is_some_and(|it| it.is_module)
        };
        self.has_greeted |= greets && is_whole_array;
        self.is_past_greeting |= !greets;
        match head.command {
            Name::Client => self.record_client_command(head, expect),
            _ if facts.has(Fact::Listens) => self.keep_dedicated(DedicatedReason::Subscription),
            _ if may_block(head, commands) => {}
            // `RESET` may change the RESP version.
            Name::Reset => self.keep_dedicated(DedicatedReason::OtherState),
            // The client of a module would keep moving between both kinds of connection.
            _ if facts.has_any(&[Fact::Stateless, Fact::Recorded]) && !is_module() => {}
            _ => self.keep_dedicated(DedicatedReason::OtherState),
        }
    }

    /// Records that the client's next command has not arrived yet.
    pub(super) fn on_input_end(&mut self) {
        self.before_transaction = None;
    }

    fn record_client_command(&mut self, head: &RequestHead, expect: impl FnOnce(Expect)) {
        let reason = match head.is(1, "tracking") {
            true => DedicatedReason::Tracking,
            false => DedicatedReason::ClientCommand,
        };
        // `CLIENT REPLY` may get no reply.
        if head.is(1, "reply") {
            self.keep_dedicated(reason);
        } else if !head.is(1, "capa") && !head.is(1, "getname") {
            // The other subcommands may leave state, or show the connection's id. A master ignores the capabilities.
            expect(Expect::Dedicates(reason));
        }
    }

    pub(super) fn keep_dedicated(&mut self, reason: DedicatedReason) {
        self.untracked_state.get_or_insert(reason);
    }

    /// Returns why the client does not share a connection.
    pub(crate) fn why_dedicated(&self) -> DedicatedReason {
        match self.untracked_state {
            Some(reason) => reason,
            None if self.has_transaction() => DedicatedReason::Transaction,
            None => match self.state.identity() {
                Some(identity) if identity.is_anonymous() || !self.may_share_again() => {
                    DedicatedReason::RecentCommand
                }
                _ => DedicatedReason::Login,
            },
        }
    }

    fn has_transaction(&self) -> bool {
        self.state.is_in_transaction() || self.state.is_watching()
    }

    /// Whether the client may return to a shared connection once it is idle. The dedicated connection must have no state, and the client's
    /// last commands must have been plain.
    pub(crate) fn may_share_again(&self) -> bool {
        let has_state = self.has_transaction() || self.untracked_state.is_some();
        self.plain_streak >= self.streak_min() && !has_state
    }

    /// Returns how many plain commands with small replies the client must send in a row before it shares. A greeting says nothing about
    /// the later commands. After a login, one plain command shows that the login is complete.
    pub(crate) fn streak_min(&self) -> u32 {
        match self.state.identity() {
            Some(identity) if !self.is_past_greeting && !identity.is_anonymous() => 1,
            Some(_) if !self.is_past_greeting && self.has_greeted => 0,
            _ => PLAIN_STREAK << self.doublings,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::identity::Identity;
    use crate::test_support::head;

    /// The server refuses the commands that begin with `-`.
    fn pass(rules: &mut SharingRules, words: &str) {
        let need = match words {
            "GET k" => ConnectionNeed::Plain,
            _ => ConnectionNeed::Needs,
        };
        let (mut expected, is_error) = (Vec::new(), words.starts_with('-'));
        rules.on_command(
            0,
            &head(words.trim_start_matches('-')),
            (need, true),
            None,
            |it| expected.push(it),
        );
        for expect in expected {
            match expect {
                Expect::State(effect) => rules.state.on_reply(effect, is_error),
                Expect::Dedicates(reason) if !is_error => rules.keep_dedicated(reason),
                _ => {}
            }
        }
    }

    fn may_share_after(words: &[&str]) -> bool {
        let mut rules = SharingRules::default();
        words.iter().for_each(|w| pass(&mut rules, w));
        (0..PLAIN_STREAK).for_each(|_| pass(&mut rules, "GET k"));
        rules.may_share_again() && rules.state.identity().is_some()
    }

    #[test]
    fn only_a_greeting_shortens_the_streak() {
        let streak_after = |db, words: &[&str]| {
            let identity = Identity {
                db,
                ..Identity::default()
            };
            let mut state = SharingRules::after_sharing(
                ClientState::new(identity, Default::default()),
                u8::from(db != 0),
            );
            words.iter().for_each(|w| pass(&mut state, w));
            state.streak_min()
        };
        assert_eq!(streak_after(0, &["AUTH u pw", "SELECT 1", "GET k"]), 1);
        assert_eq!(streak_after(0, &["AUTH u pw", "BLPOP l 1"]), PLAIN_STREAK);
        assert_eq!(streak_after(0, &["AUTH u pw", "-CLIENT NO-EVICT on", "INFO"]), 1);
        assert_eq!(streak_after(0, &["HELLO 3", "INFO"]), 0);
        assert_eq!(streak_after(0, &["GET k"]), PLAIN_STREAK);
        assert_eq!(streak_after(1, &["SELECT 2"]), PLAIN_STREAK);

        let mut poller = SharingRules::after_sharing(ClientState::default(), GREETING_RETURNS_MAX);
        pass(&mut poller, "INFO");
        assert_eq!(poller.streak_min(), PLAIN_STREAK);
    }

    #[test]
    fn client_shares_again_after_stateless_or_undone_commands() {
        for words in [
            &["BLPOP l 1"][..],
            &["MULTI", "EXEC"],
            &["WATCH k", "MULTI", "DISCARD"],
            &["WATCH k", "MULTI", "-EXEC x"],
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
            &["MULTI", "-DISCARD x"],
            &["WATCH k", "-EXEC"],
            &["WATCH k", "-DISCARD"],
            &["WATCH k", "-UNWATCH x"],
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
            &["MULTI", "CLIENT NO-TOUCH on", "EXEC"],
            &["MULTI", "AUTH u p", "EXEC"],
            &["WHO knows"],
        ] {
            assert!(!may_share_after(words), "{words:?}");
        }
    }

    #[test]
    fn inline_plain_commands_neither_count_nor_prevent_sharing() {
        let head = head("GET k");
        let mut state = SharingRules::default();
        for _ in 0..100 {
            state.on_command(0, &head, (ConnectionNeed::Plain, false), None, drop);
            assert!(!state.may_share_again());
        }
        (0..PLAIN_STREAK).for_each(|_| state.on_command(0, &head, (ConnectionNeed::Plain, true), None, drop));
        assert!(state.may_share_again());
    }

    #[test]
    fn a_transaction_counts_as_one_plain_command_if_it_is_plain_and_arrives_in_one_piece() {
        let shares_after = |count, transaction: &[&str]| {
            let mut rules = SharingRules::default();
            for words in (0..count).flat_map(|_| transaction) {
                match *words {
                    "…" => rules.on_input_end(),
                    words => pass(&mut rules, words),
                }
            }
            rules.may_share_again()
        };
        assert!(shares_after(
            PLAIN_STREAK,
            &["MULTI", "GET k", "GET k", "EXEC", "…"]
        ));
        assert!(!shares_after(
            PLAIN_STREAK - 1,
            &["MULTI", "GET k", "GET k", "EXEC"]
        ));
        for transaction in [
            &["MULTI", "…", "GET k", "EXEC"][..],
            &["MULTI", "BLPOP l 1", "GET k", "EXEC"],
            &["MULTI", "GET k", "DISCARD"],
            &["WATCH k", "MULTI", "GET k", "EXEC"],
        ] {
            assert!(!shares_after(100, transaction), "{transaction:?}");
        }
    }

    #[test]
    fn client_that_often_blocks_stays_dedicated() {
        let mut state = SharingRules::default();
        for _ in 0..100 {
            pass(&mut state, "BLPOP l 1");
            pass(&mut state, "GET k");
            assert!(!state.may_share_again());
        }
    }
}
