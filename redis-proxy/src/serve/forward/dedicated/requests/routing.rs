//! Decides whether the server gets a command unchanged, or another command in its place.

use super::{Passed, Requests, Route};
use crate::protocol::cluster_commands::{ASKING_REPLACEMENT, is_asking};
use crate::serve::forward::dedicated::expect::Expect;
use crate::serve::inspect::{CodeSearch, CommandAction, RefusalCode, inspect};
use crate::serve::rewrite::clients::Query;
use crate::serve::rewrite::edit::ReplyEdit;
use crate::serve::rewrite::server_info::Redacted;
use crate::session::hold::RequestKind;
use bytes::{Bytes, BytesMut};
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_resp::stream::encode_command;

impl Requests {
    /// Decides what happens to a command's bytes. Appends the command that replaces it, if there is one, to `output`. `may_mend` says
    /// whether the command may need a mend.
    pub(super) fn route_command(
        &mut self,
        (head, may_mend): (&RequestHead, bool),
        output: &mut BytesMut,
        passed: &mut Passed,
    ) -> Route {
        let query = Query::of(head, || self.scanner.whole_head(), &self.peers);
        passed.lists_clients |= query.is_some();
        let action = match &query {
            // The server gets the replacement, so only the replacement can hit one of the proxy's own connections.
            Some((_, Some(args))) if !self.counts.uncountable => {
                let sent = RequestHead::new(args.clone(), args.len());
                inspect(&sent, || Some(sent.clone()), &self.peers)
            }
            _ => inspect(head, || self.scanner.whole_head(), &self.peers),
        };
        match action {
            CommandAction::Forward if is_asking(head) && self.peers.shard().is_some() => {
                encode_command(ASKING_REPLACEMENT, output);
                Route::Drop
            }
            CommandAction::Forward => {
                let number = (!self.counts.uncountable).then_some(self.counts.commands);
                match self
                    .settings
                    .track(head, &self.scanner, number, self.sharing.state.phase())
                {
                    Ok(()) => match self
                        .replaced_arguments(head)
                        .or_else(|| self.with_smaller_backlog(head))
                    {
                        Some(args) => {
                            encode_command(&Vec::from_iter(args.iter().map(|arg| &arg[..])), output);
                            Route::Drop
                        }
                        None if may_mend => Route::Mend(None),
                        None => self.redact(head, query, output, passed),
                    },
                    Err(code) => self.refuse(code, output, passed),
                }
            }
            CommandAction::ForwardMonitor => {
                passed.monitor = true;
                Route::Forward
            }
            CommandAction::ForwardUnlessSetRepl(code) => {
                self.code_search = Some(Box::new(CodeSearch::of(head)));
                if may_mend {
                    Route::Mend(Some(code))
                } else {
                    Route::ForwardUnlessSetRepl(code)
                }
            }
            CommandAction::Answer(wait) => {
                // The proxy's own script replaces the WAIT, and that script returns only a fixed reply.
                self.kind = RequestKind::Command;
                passed.pause = wait.pause;
                match wait.pause {
                    Some(_) => self.paused = Some(wait),
                    None => wait.encode(output),
                }
                Route::Drop
            }
            CommandAction::Pause(asked, _) if !self.may_be_in_transaction() => {
                let marker = format!("{}{}", self.marker_prefix, asked.code());
                // `CLIENT KILL` needs the same permissions as `CLIENT PAUSE`. It kills no client here, because the marker is
                // not a valid client type. If the user has the permissions, the server replies with an error that repeats the
                // marker.
                encode_command(&[b"CLIENT", b"KILL", b"TYPE", marker.as_bytes()], output);
                self.kind = RequestKind::Command;
                passed.markers += 1;
                passed.asked = true;
                Route::Drop
            }
            CommandAction::Pause(_, code) | CommandAction::Refuse(code) => self.refuse(code, output, passed),
        }
    }

    /// Returns the arguments that the server gets in place of a `CONFIG SET` that lowers `maxmemory`.
    fn with_smaller_backlog(&mut self, head: &RequestHead) -> Option<Vec<Bytes>> {
        if !head.is_subcommand(Name::Config, "set") {
            return None;
        }
        let backlog = *lock(self.backlog.as_ref()?);
        let (args, size) = backlog.extend_config_set(self.scanner.whole_head()?.args)?;
        self.expect(Expect::Backlog(size));
        Some(args)
    }

    /// Records the edit of the reply to this command, if it has one. If the edit needs more data, sends another command in
    /// place of the client's command. For example, `SLOWLOG LEN` becomes `SLOWLOG GET -1`.
    fn redact(
        &mut self,
        head: &RequestHead,
        query: Option<(Query, Option<Vec<Bytes>>)>,
        output: &mut BytesMut,
        passed: &mut Passed,
    ) -> Route {
        let describes_cluster = head.facts().has(Fact::DescribesCluster) && self.peers.shard().is_some();
        let redacted = describes_cluster
            .then_some(Redacted::Info)
            .or_else(|| Redacted::of(head));
        let (edit, replacement) = match (self.queued.take_edit(head), query, redacted) {
            (Some(edit), ..) => (edit, None),
            (_, Some((query, args)), _) => (ReplyEdit::Clients(query), args),
            // A later command can end the count of a subscriber's replies. The client would then get the reply to the replacement.
            (.., Some(Redacted::SlowLog(_) | Redacted::SlowLogLength)) if self.subscriptions.is_some() => {
                return Route::Forward;
            }
            (.., Some(redacted)) => (ReplyEdit::Redact(redacted.clone()), redacted.question(head)),
            (None, None, None) => return Route::Forward,
        };
        if self.counts.uncountable {
            passed.redacts_any |= edit.needs_whole_reply();
            return Route::Forward;
        }
        self.expect_edit(edit);
        let Some(replacement) = replacement else {
            return Route::Forward;
        };
        let replacement: Vec<&[u8]> = replacement.iter().map(|arg| &arg[..]).collect();
        encode_command(&replacement, output);
        Route::Drop
    }

    pub(super) fn refuse(&mut self, code: RefusalCode, output: &mut BytesMut, passed: &mut Passed) -> Route {
        self.kind = RequestKind::NoData;
        if planted::on("refused_without_a_reply") {
            return Route::Drop;
        }
        let name = format!("{}{:02}", self.marker_prefix, code.get());
        encode_command(&[name.as_bytes()], output);
        passed.markers += 1;
        Route::Drop
    }
}
