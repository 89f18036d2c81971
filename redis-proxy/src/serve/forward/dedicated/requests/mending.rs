//! Sends the [mend](crate::serve::mend) of a command that a server replicates wrongly.
//!
//! Such a command may first wait for its [`Conditions`], which the connection fetches. They serve all commands of one pass. The command's
//! bytes then wait here until they are complete, or fill the buffer.
//!
//! If the command needs [rewrites](crate::session::upstream::rewrites), the client's next command waits until they have run. Otherwise it
//! could copy the value that the stream lacks. A transaction can't wait, so each key that such a command writes is rewritten too.

use super::{Passed, Requests, Route, WaitFor};
use crate::protocol::command_kind::debugs_scripts;
use crate::protocol::login::{Step, steps};
use crate::protocol::resp_version::Protocol;
use crate::serve::forward::dedicated::expect::{Expect, ExpectedRewrites};
use crate::serve::inspect::RefusalCode;
use crate::serve::mend::{Afterwards, COMMAND_BYTES_MAX, Form, Limits, mend};
use crate::serve::rewrite::edit::ReplyEdit;
use crate::session::upstream::conditions::{Conditions, User};
use crate::session::upstream::rewrites::{Rewrite, Rewrites, Subject};
use bytes::{Bytes, BytesMut};
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_resp::stream::encode_start;
use std::collections::BTreeSet;
use std::sync::Arc;

/// A connection whose replies can't be counted keeps at most this many rewrites.
const UNCOUNTED_REWRITES_MAX: usize = 1024;
/// A connection remembers at most this many databases.
const DATABASES_MAX: usize = 64;

/// The state that one connection needs to mend commands.
#[derive(Debug, Default)]
pub(super) struct Mending {
    rewrites: Arc<Rewrites>,
    /// The number of the last command that may have changed the conditions.
    last_change: u64,
    /// The number of the last command whose reply no command waits for any more.
    given_up: u64,
    /// Whether the client may use the debugger.
    debugs_scripts: bool,
    /// Every database that the client may have selected.
    databases: BTreeSet<u32>,
    /// The conditions for the commands that have arrived.
    conditions: Option<Arc<Conditions>>,
    /// The conditions for the command in progress.
    in_use: Option<Arc<Conditions>>,
    /// The rewrites for the `EXEC` of the open transaction.
    queued: BTreeSet<Rewrite>,
    /// The rewrites that any reply may need, because replies can't be counted.
    uncounted: BTreeSet<Rewrite>,
    /// The number of commands that get no reply because of `CLIENT REPLY`: so far, and from the next one on.
    silenced: u64,
    silenced_next: u64,
    /// The number of the last reply that may need rewrites.
    last_rewritten: u64,
    /// The number of this connection's last rewrites in the session.
    added: Option<u64>,
}

impl Mending {
    /// Ends a pass. Only a command that has waited through the whole pass keeps its conditions.
    pub(super) fn end_pass(&mut self, is_still_waiting: bool) {
        self.conditions.take_if(|_| !is_still_waiting);
    }

    /// Gives the session the `expected` rewrites, if the reply with this `start` needs them.
    pub(super) fn on_reply(&mut self, expected: ExpectedRewrites, start: &[u8]) {
        let mut harmless = expected.harmless.iter().map(String::as_str).chain(["+QUEUED"]);
        if !harmless.any(|text| start.starts_with(text.as_bytes())) {
            self.added = Some(self.rewrites.add(expected.rewrites));
        }
    }
}

impl Requests {
    /// Makes this connection mend commands. The caller must then serve [`WaitFor::Reply`] and [`WaitFor::Conditions`].
    pub(crate) fn begin_mending(&mut self, rewrites: Arc<Rewrites>) {
        self.mending = Some(Mending {
            rewrites,
            ..Mending::default()
        });
    }

    /// Records the next command, before the client's state does.
    pub(super) fn track_mending(&mut self, head: &RequestHead) {
        let (number, in_transaction) = (self.counts.commands, self.may_be_in_transaction());
        let Some(mending) = &mut self.mending else { return };
        mending.debugs_scripts |= debugs_scripts(head);
        if head.is_subcommand(Name::Client, "reply") || head.command == Name::Reset {
            mending.silenced_next = match () {
                () if head.is(2, "off") => u64::MAX,
                () if head.is(2, "skip") => mending.silenced_next.max(2),
                () => 0,
            };
        }
        mending.silenced += mending.silenced_next.min(1);
        mending.silenced_next = mending.silenced_next.saturating_sub(1);
        if head.facts().has(Fact::ChangesConditions) {
            mending.conditions = None;
            // The reply to a queued command does not show whether it has run.
            if !self.counts.uncountable && !in_transaction {
                mending.last_change = number;
            }
        }
        if matches!(head.command, Name::Select | Name::Reset) && mending.databases.len() < DATABASES_MAX {
            let selected = steps(head).into_iter().find_map(|step| match step {
                Step::Select(db) => Some(db),
                _ => None,
            });
            mending
                .databases
                .extend([self.sharing.state.database(), selected.unwrap_or(0)]);
        }
        if mending.queued.is_empty() {
            return;
        }
        if head.command == Name::Exec {
            let rewrites = Vec::from_iter(std::mem::take(&mut mending.queued));
            self.expect_rewrites(rewrites, ["-", "*-1", "_"].map(String::from).into());
        } else if in_transaction {
            self.follow_queued_keys(head);
        } else {
            mending.queued.clear();
        }
    }

    /// Adds the keys that a queued command writes, if it also names a key that needs a rewrite.
    fn follow_queued_keys(&mut self, head: &RequestHead) {
        let (command, databases) = (self.scanner.whole_head(), self.databases());
        let Some(mending) = &mut self.mending else { return };
        let args = Vec::from_iter(command.as_ref().unwrap_or(head).args.iter().map(|arg| &arg[..]));
        let keys = self.peers.commands().keys_of(&args).unwrap_or_default();
        let places = keys.iter().flat_map(|key| {
            databases
                .iter()
                .map(move |db| (*db, Bytes::copy_from_slice(key.name), key.is_written))
        });
        // Only a command such as `RENAME` or `COPY` takes deliveries to another key.
        let copies =
            keys.len() > 1 && head.command != Name::Xreadgroup && !head.facts().has(Fact::RunsScript);
        let has_deliveries = |db, key: &Bytes| {
            let next = mending
                .queued
                .range((db, Subject::first_deliveries(key.clone()))..)
                .next();
            matches!(next, Some((of, Subject::Deliveries(args))) if *of == db && args[0] == key)
        };
        let is_queued = |(db, key, _)| {
            (copies && has_deliveries(db, &key)) || mending.queued.contains(&(db, Subject::Key(key)))
        };
        if places.clone().any(is_queued) {
            let written = places.filter(|(.., is_written)| *is_written);
            mending
                .queued
                .extend(written.map(|(db, key, _)| (db, Subject::Key(key))));
        }
    }

    /// Returns the databases in which the next command may run.
    fn databases(&self) -> BTreeSet<u32> {
        let (state, mut all) = (&self.sharing.state, BTreeSet::new());
        if let Some(mending) = self.mending.as_ref().filter(|_| state.identity().is_none()) {
            all.clone_from(&mending.databases);
        }
        all.insert(state.database());
        all
    }

    /// Records the rewrites for the reply to the latest command.
    fn expect_rewrites(&mut self, rewrites: Vec<Rewrite>, harmless: Vec<String>) {
        let Some(mending) = &mut self.mending else { return };
        mending.last_rewritten = self.counts.commands;
        if !self.counts.uncountable {
            return self.expect(Expect::Rewrites(Box::new(ExpectedRewrites {
                rewrites,
                harmless,
            })));
        }
        // This command may be silent itself, so the next reply counts too.
        mending.last_rewritten = self.counts.commands + 1 - mending.silenced;
        if mending.uncounted.len() > UNCOUNTED_REWRITES_MAX {
            mending.rewrites.add(std::mem::take(&mut mending.uncounted));
        }
        mending.uncounted.extend(rewrites);
    }

    /// Records that replies have arrived, which makes `reply_count` in all.
    pub(crate) fn on_uncounted_replies(&mut self, reply_count: u64) {
        if let Some(mending) = self.mending.as_mut().filter(|it| !it.uncounted.is_empty()) {
            mending.rewrites.add(mending.uncounted.iter().cloned());
            if reply_count >= mending.last_rewritten {
                mending.uncounted.clear();
            }
        }
    }

    /// Returns a number that changes whenever a counted reply adds rewrites. That reply MUST join a batch after that.
    pub(crate) fn added_rewrites(&self) -> Option<u64> {
        self.mending.as_ref()?.added
    }

    /// Whether the next command must wait for a barrier, which runs this connection's rewrites.
    pub(super) fn awaits_rewrites(&self) -> bool {
        let is_open = |mending: &Mending| {
            mending
                .added
                .is_some_and(|number| !mending.rewrites.is_done(number))
        };
        self.mending.as_ref().is_some_and(is_open)
    }

    /// Whether the next command must wait for a reply that may add rewrites.
    pub(super) fn awaits_rewritten_reply(&self) -> bool {
        let is_awaited = |mending: &Mending| self.waits_for_reply(mending.last_rewritten);
        self.mending.as_ref().is_some_and(is_awaited)
            && !self.counts.uncountable
            && !self.may_be_in_transaction()
    }

    /// Ends [`WaitFor::Reply`] without that reply.
    pub(crate) fn stop_waiting_for_reply(&mut self) {
        if let Some(mending) = &mut self.mending {
            mending.given_up = self.counts.commands;
        }
    }

    /// Returns the user whose conditions the next command needs.
    pub(crate) fn user(&self) -> User {
        match self.sharing.state.identity().map(|it| it.credentials.as_ref()) {
            Some(Some(login)) => User::Named(Arc::clone(&login.user)),
            Some(None) => User::Anonymous,
            None => User::Unknown,
        }
    }

    pub(crate) fn set_conditions(&mut self, conditions: Arc<Conditions>) {
        if let Some(mending) = &mut self.mending {
            mending.conditions = Some(conditions);
        }
    }

    /// Returns the form of the next command, if it may need a mend.
    pub(super) fn form_to_mend(&self, head: &RequestHead) -> Option<Form> {
        self.mending.as_ref()?;
        Form::of(head, || self.scanner.whole_head(), &self.peers)
    }

    /// Returns the event that the next command, which has this `form`, must wait for. If there is none, the command takes its conditions.
    pub(super) fn wait_to_mend(&mut self, form: Form) -> Option<WaitFor> {
        let last_change = match self.sharing.state.identity() {
            None if !self.counts.uncountable => self.counts.commands,
            _ => self.mending.as_ref()?.last_change,
        };
        if !form.is_shareable && self.waits_for_reply(last_change) {
            return Some(WaitFor::Reply);
        }
        let mending = self.mending.as_mut()?;
        mending.in_use = mending.conditions.clone();
        (mending.in_use.is_none() && form.needs_conditions).then_some(WaitFor::Conditions)
    }

    /// Whether the next command must wait for the reply to the command with this `number`.
    pub(super) fn waits_for_reply(&self, number: u64) -> bool {
        let is_awaited = |mending: &Mending| self.counts.replies.max(mending.given_up) < number;
        self.mending.as_ref().is_some_and(is_awaited)
    }

    /// Takes the next `bytes` of a command that may need a mend. With a `refusal`, the command's code is still to be searched.
    pub(super) fn pass_to_mend(
        &mut self,
        refusal: Option<RefusalCode>,
        (bytes, last): (&[u8], bool),
        output: &mut BytesMut,
        passed: &mut Passed,
    ) {
        self.undecided.extend_from_slice(bytes);
        if !last && self.undecided.len() < COMMAND_BYTES_MAX {
            return;
        }
        let bytes = std::mem::take(&mut self.undecided).freeze();
        if let Some(code) = refusal.filter(|_| self.refuses_code(&bytes)) {
            self.route = self.refuse(code, output, passed);
            return;
        }
        (self.route, self.midway) = (refusal.map_or(Route::Forward, Route::ForwardUnlessSetRepl), !last);
        let (limits, mut rest) = (self.limits(), &bytes[..]);
        let conditions = self.mending.as_mut().and_then(|it| it.in_use.take());
        if let Some((command, end)) = RequestHead::leading(&bytes, usize::MAX) {
            let mended = mend(&command, &self.peers, &conditions.unwrap_or_default(), limits);
            if let Some(args) = mended.args {
                let args = Vec::from_iter(args.iter().map(|arg| &arg[..]));
                encode_start(&args, command.arg_count - command.args.len(), output);
                rest = &bytes[end..];
            }
            if let Some(edit) = mended.edit {
                self.expect_edit(ReplyEdit::Prefix(edit));
            }
            if let Some(afterwards) = mended.afterwards {
                self.rewrite_afterwards(afterwards);
            }
        }
        output.extend_from_slice(rest);
    }

    fn limits(&self) -> Limits {
        let (state, is_debugging) = (
            &self.sharing.state,
            self.mending.as_ref().is_some_and(|it| it.debugs_scripts),
        );
        // Over RESP2, the server names the refused command of a subscriber in its error.
        let may_be_refused =
            self.has_subscribed && state.protocol() == Protocol::Resp2 && !self.has_no_subscription();
        Limits {
            editable: self.has_only_replies().then(|| state.protocol()),
            allows_scripts: state.identity().is_some() && !is_debugging && !may_be_refused,
            debugs_scripts: is_debugging,
        }
    }

    /// Whether the server has answered every earlier command, and has confirmed no subscription.
    fn has_no_subscription(&self) -> bool {
        !self.counts.uncountable && self.counts.replies + 1 >= self.counts.commands && !self.is_subscribed()
    }

    fn rewrite_afterwards(&mut self, afterwards: Afterwards) {
        let databases = afterwards.db.map_or_else(|| self.databases(), |db| [db].into());
        let in_database = |db| afterwards.subjects.iter().map(move |it| (db, it.clone()));
        let rewrites = Vec::from_iter(databases.into_iter().flat_map(in_database));
        let in_transaction = self.may_be_in_transaction();
        if let Some(mending) = self.mending.as_mut().filter(|_| in_transaction) {
            mending.queued.extend(rewrites.iter().cloned());
        }
        // The server runs a queued command at once if it has refused `MULTI`.
        self.expect_rewrites(rewrites, afterwards.harmless);
    }
}
