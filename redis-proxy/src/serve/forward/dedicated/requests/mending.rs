//! Sends the [replacement](crate::serve::mend) for a command that a server replicates wrongly.
//!
//! Such a command first waits for its [`Conditions`], which the connection fetches. They serve all commands of one pass. The command's
//! bytes then wait here until they are complete.

use super::{Requests, Route, WaitFor};
use crate::protocol::login::{Step, steps};
use crate::serve::mend::{COMMAND_BYTES_MAX, Form, Modes};
use crate::serve::rewrite::edit::ReplyEdit;
use crate::session::upstream::conditions::{Conditions, User};
use bytes::BytesMut;
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_resp::stream::encode_command;
use std::sync::Arc;

/// The state that one connection needs to mend commands.
#[derive(Debug)]
pub(super) struct Mending {
    user: User,
    /// The number of an unanswered login, and the user if the server accepts it.
    login: Option<(u64, User)>,
    /// The number of the last command that may have changed the conditions.
    last_change: u64,
    /// The number of the last command whose reply no command waits for any more.
    given_up: u64,
    modes: Modes,
    /// The conditions for the commands that have arrived.
    conditions: Option<Arc<Conditions>>,
    /// The conditions for the command in progress.
    in_use: Option<Arc<Conditions>>,
}

impl Mending {
    /// Records command `number`. That is `None` if replies can't be counted.
    pub(super) fn on_command(&mut self, head: &RequestHead, number: Option<u64>, in_transaction: bool) {
        // The reply to a queued command does not show whether it has run.
        let number = number.filter(|_| !in_transaction);
        self.modes.on_command(head, number.is_some(), in_transaction);
        if !head.facts().has(Fact::ChangesConditions) {
            return;
        }
        (self.conditions, self.last_change) = (None, number.unwrap_or(self.last_change));
        let named = steps(head).into_iter().rev().find_map(|step| match step {
            Step::Login(user, _) => Some(User::Named(user.into())),
            _ => None,
        });
        let Some(user) = named.or_else(|| (head.command == Name::Reset).then_some(User::Anonymous)) else {
            return;
        };
        if self.login.is_some() || (number.is_none() && user != self.user) {
            self.user = User::Unknown;
        }
        self.login = number.map(|number| (number, user));
    }

    pub(super) fn on_reply(&mut self, number: u64, is_error: bool) {
        if let Some((_, user)) = self.login.take_if(|(awaited, _)| *awaited == number)
            && !is_error
        {
            self.user = user;
        }
    }

    /// Ends a pass. Only a command that has waited through the whole pass keeps its conditions.
    pub(super) fn end_pass(&mut self, is_still_waiting: bool) {
        self.conditions.take_if(|_| !is_still_waiting);
    }
}

impl Requests {
    /// Makes this connection mend commands. The caller must then serve [`WaitFor::Reply`] and [`WaitFor::Conditions`].
    pub(crate) fn begin_mending(&mut self) {
        let user = match self.sharing.state.identity().map(|it| it.credentials.as_ref()) {
            Some(Some(login)) => User::Named(Arc::clone(&login.user)),
            Some(None) => User::Anonymous,
            None => User::Unknown,
        };
        self.mending = Some(Mending {
            user,
            login: None,
            last_change: 0,
            given_up: 0,
            modes: Modes::default(),
            conditions: None,
            in_use: None,
        });
    }

    /// Ends [`WaitFor::Reply`] without that reply.
    pub(crate) fn stop_waiting_for_reply(&mut self) {
        if let Some(mending) = &mut self.mending {
            mending.given_up = self.counts.commands;
        }
    }

    /// Returns the user whose conditions the next command needs.
    pub(crate) fn user(&self) -> User {
        let known = self.mending.as_ref().filter(|mending| mending.login.is_none());
        known.map_or(User::Unknown, |mending| mending.user.clone())
    }

    pub(crate) fn set_conditions(&mut self, conditions: Arc<Conditions>) {
        if let Some(mending) = &mut self.mending {
            mending.conditions = Some(conditions);
        }
    }

    /// Returns the form of the next command, if it may need a replacement.
    pub(super) fn form_to_mend(&self, head: &RequestHead) -> Option<Form> {
        self.mending.as_ref()?;
        Form::of(head, || self.scanner.whole_head(), &self.peers)
    }

    /// Returns the event that the next command, which has this `form`, must wait for. If there is none, the command takes its conditions.
    pub(super) fn wait_to_mend(&mut self, form: Form) -> Option<WaitFor> {
        if self.waits_for_reply(self.mending.as_ref()?.last_change) {
            return Some(WaitFor::Reply);
        }
        let mending = self.mending.as_mut()?;
        mending.in_use = mending.conditions.clone();
        (mending.in_use.is_none() && form.needs_conditions()).then_some(WaitFor::Conditions)
    }

    /// Whether the next command must wait for the reply to the command with this `number`.
    pub(super) fn waits_for_reply(&self, number: u64) -> bool {
        let is_awaited = |mending: &Mending| self.counts.replies.max(mending.given_up) < number;
        self.mending.as_ref().is_some_and(is_awaited)
    }

    /// Takes the next `bytes` of a command with this `form`.
    pub(super) fn pass_to_mend(&mut self, form: Form, (bytes, last): (&[u8], bool), output: &mut BytesMut) {
        self.undecided.extend_from_slice(bytes);
        let is_too_large = self.undecided.len() > COMMAND_BYTES_MAX;
        if !last && !is_too_large {
            return;
        }
        let bytes = std::mem::take(&mut self.undecided).freeze();
        let has_only_replies = self.has_only_replies();
        let mending = self.mending.as_mut().filter(|_| !is_too_large);
        let replacement = mending.and_then(|mending| {
            let limits = mending
                .modes
                .limits(self.sharing.state.protocol(), has_only_replies);
            let conditions = mending.in_use.take().unwrap_or_default();
            form.replacement(&RequestHead::whole(&bytes)?, &self.peers, &conditions, limits)
        });
        let Some(replacement) = replacement else {
            output.extend_from_slice(&bytes);
            (self.route, self.midway) = (Route::Forward, !last);
            return;
        };
        encode_command(
            &Vec::from_iter(replacement.args.iter().map(|arg| &arg[..])),
            output,
        );
        if let Some(edit) = replacement.edit {
            self.expect_edit(ReplyEdit::Prefix(edit));
        }
    }
}
