//! Runs the commands that are no queries, on the standby's server or on the master.

use super::super::commands::Class;
use super::super::expiry::{EXEC, MULTI, is_error};
use super::super::freshness::CHECK_EVERY;
use super::super::link::LinkState;
use super::super::links::NoMaster;
use super::super::requests::{Request, encode};
use super::Connection;
use crate::protocol::login::{hides_option, login_count, name_in_hello};
use crate::serve::inspect::{CommandAction, inspect};
use crate::serve::refused_logins::is_wrong_password;
use crate::serve::relay;
use crate::serve::rewrite::monitor::Monitor;
use crate::session::hold::kills_script;
use crate::session::upstream::DEFAULT_USER;
use crate::session::upstream::protected_connections::DatasetView;
use crate::session::upstream::protected_connections::Peers;
use bytes::Bytes;
use redoubt_resp::command_table::Fact;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_types::ServerCondition;
use std::io;
use std::time::Duration;

/// How long a command about the standby's server waits for that server. A former master needs a moment to become a replica.
const SERVER_WAIT_MAX: Duration = Duration::from_secs(3);
const SERVER_POLL_EVERY: Duration = Duration::from_millis(20);
/// How long `MULTI` waits for that server. After that, the proxy accepts it, and the master can still answer its `EXEC`.
const MULTI_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long a command such as `SAVE` may take.
const OWN_COMMAND_MAX: Duration = Duration::from_secs(3600);
const NO_SERVER: &str = "-LOADING this replica's server is down, or may lack the journal's data or users";
const NO_REDIRECT: &str = "-ERR a replica can't redirect invalidations: use RESP3, or connect to the master";
const NO_TRACKING: &str = "-ERR a subscriber of this replica can't use tracking: use another connection";
const NO_KILL: &str = "-ERR this CLIENT KILL could end the connections that feed the replica: name one client by its ID or ADDR";
const NO_PAUSE: &str = "-ERR a replica can't pause its clients: send this command to the master";

impl Connection<'_> {
    /// Waits until the client has a link, and so until a server has said whether the client must log in.
    pub(super) async fn open_first_link(&mut self) -> io::Result<()> {
        self.queries.answer_all().await?;
        match self.open_link(true).await? {
            Ok(()) => Ok(()),
            Err(line) => {
                self.queries.client.reply_line(&line);
                Err(io::Error::other(line))
            }
        }
    }

    /// Waits for a link to the master, or else to the standby's server if `takes_any` is set. The inner error is the client's reply.
    async fn open_link(&mut self, takes_any: bool) -> io::Result<Result<(), String>> {
        let env = &self.queries.cell.context.env;
        let queries = &mut self.queries;
        let (until, mut retry) = (queries.deadline(), env.retry());
        let (location, mut failures) = (&queries.cell.status.writer_location, 0);
        while !(takes_any && queries.links.open_server().await?) {
            let tried = location.borrow().other_serving_cell();
            match queries
                .client
                .during(false, queries.links.open_master(until, &mut retry))
                .await?
            {
                Ok(()) => break,
                Err(NoMaster::Refused(error)) => return Ok(Err(format!("-{error}"))),
                Err(NoMaster::Unreachable) if env.now() >= until => return Ok(Err(queries.unavailable())),
                Err(NoMaster::Unreachable) => {
                    let pause = relay::pause_after(env, location, tried.as_ref(), &mut failures);
                    queries.client.during_pause(pause).await?;
                }
            }
        }
        Ok(Ok(()))
    }

    /// Runs a command, and gives the client the reply.
    pub(super) async fn ask_server(&mut self, request: &Request, class: Class) -> io::Result<()> {
        let (head, bytes) = (&request.head, request.bytes.as_deref().unwrap_or_default());
        let reply = match class {
            Class::Identity => self.change_identity(head, bytes).await?,
            Class::Subscription => self.subscribe(head, bytes).await?,
            Class::Tracking => self.track(head, bytes).await?,
            _ => self.inspect_and_run(head, bytes, class).await?,
        };
        match reply {
            Ok(reply) => self.queries.client.reply(&reply),
            Err(line) => self.queries.client.reply_line(&line),
        }
        let links = &mut self.queries.links;
        links.stop_listening_locally();
        links.leave_server_if(links.is_listening());
        Ok(())
    }

    async fn call_server(&mut self, command: &[u8], deadline: Duration) -> io::Result<Bytes> {
        let env = &self.queries.cell.context.env;
        let queries = &mut self.queries;
        let server = queries.links.server.as_mut().ok_or(io::ErrorKind::NotConnected)?;
        server.used_at = env.now();
        let call = async {
            server.link.send(command).await?;
            server.link.frame().await
        };
        let call = env.timeout(deadline, call);
        queries
            .client
            .during(false, call)
            .await?
            .map_err(io::Error::other)?
    }

    /// Sends a command to the master. Repeats it on a new link if that fails, unless the client depends on its link.
    async fn call_master(&mut self, command: &[u8]) -> io::Result<Result<Bytes, String>> {
        let until = self.queries.deadline();
        while self.queries.cell.context.env.now() < until {
            if let Err(line) = self.open_link(false).await? {
                return Ok(Err(line));
            }
            self.queries.send_to_master(command).await?;
            if let Some(reply) = self.queries.reply_from_master(false).await? {
                return Ok(Ok(reply));
            }
        }
        Ok(Err(self.queries.unavailable()))
    }

    /// Returns a server's error if the client lacks the right to `MULTI`. An empty transaction shows that, and leaves no state.
    pub(super) async fn refusal_of_multi(&mut self) -> io::Result<Option<Bytes>> {
        // That transaction would use up a `CLIENT CACHING`. The client's own `EXEC` then brings the error.
        if self.has_caching_choice {
            return Ok(None);
        }
        let (empty, links) = ([MULTI, EXEC].concat(), &mut self.queries.links);
        let reply = if !links.is_listening() && links.open_server().await? {
            let reply = self.call_server(&empty, MULTI_WAIT_MAX).await.ok();
            if (reply.is_none() || self.call_server(b"", MULTI_WAIT_MAX).await.is_err())
                && let Some(server) = &mut self.queries.links.server
            {
                server.state = LinkState::OutOfStep;
            }
            reply
        } else {
            let reply = self.call_master(&empty).await?.ok();
            if reply.is_some() {
                self.queries.reply_from_master(false).await?;
            }
            reply
        };
        Ok(reply.filter(|reply| reply.starts_with(b"-NOPERM")))
    }

    /// Runs a command of [`Class::Identity`] on one link. The other link is then outdated, and is opened again when it is needed.
    async fn change_identity(
        &mut self,
        head: &RequestHead,
        bytes: &[u8],
    ) -> io::Result<Result<Bytes, String>> {
        if self.view.is_none() && matches!(head.command, Name::Readonly | Name::Readwrite) {
            // Clients send these commands to every replica, but Redis accepts them only in cluster mode.
            return Ok(Err("+OK".to_owned()));
        } else if hides_option(head) {
            return Ok(Err("-ERR Syntax error in HELLO option".to_owned()));
        }
        let (cell, links, is_login) = (self.queries.cell, &mut self.queries.links, login_count(head) > 0);
        let has_server = !links.is_listening() && links.open_server().await?;
        let is_here = match links
            .server
            .as_ref()
            .filter(|_| has_server)
            .map(|server| server.run_id)
        {
            Some(run_id) => !is_login || cell.has_current_settings(run_id).await,
            None => false,
        };
        if let Some(run_id) = links.local.as_ref().map(|local| local.run_id)
            && is_login
            && !cell.has_current_settings(run_id).await
        {
            return Ok(Err(self.queries.unavailable()));
        }
        let reply = match is_here {
            true => self.call_server(bytes, cell.options.release_deadline).await?,
            false => match self.call_master(bytes).await? {
                Ok(reply) if cell.is_master() => reply,
                Ok(reply) => as_replica(reply),
                refusal => return Ok(refusal),
            },
        };
        let links = &mut self.queries.links;
        if is_wrong_password(&reply) {
            cell.refused_logins.log(links.peer);
        }
        if !is_error(&reply) {
            links.identity.record(head);
            if let Some(name) = name_in_hello(head) {
                links.names.remember_name(name);
            }
            links.needs_login &= !is_login;
            match links.server.as_mut().filter(|_| is_here) {
                Some(server) => (server.identity, links.master) = (links.identity.clone(), None),
                None => links.server = None,
            }
        } else if is_login && head.command == Name::Hello && !is_only_login_refused(head, &reply) {
            // Redis 7.0 logs the client in first, and may then refuse the rest of the same `HELLO` (H31).
            links.lose_master()?;
            links.server = None;
        }
        Ok(Ok(reply))
    }

    /// Waits for the link that carries the client's subscriptions. Few libraries subscribe again after an error, so a client even waits
    /// for a server that is behind. The inner error is the client's reply.
    async fn open_listening_link(&mut self) -> io::Result<Result<(), String>> {
        let Some(freshness) = self.queries.old_reads() else {
            return self.open_link(false).await;
        };
        let (env, queries) = (&self.queries.cell.context.env, &mut self.queries);
        let until = env.now().plus(queries.cell.options.release_deadline);
        while queries.links.local.is_none() && !queries.listen_locally(freshness).await? {
            if env.now() >= until {
                return Ok(Err(queries.unavailable()));
            }
            queries.client.during_pause(env.sleep(CHECK_EVERY)).await?;
        }
        Ok(Ok(()))
    }

    /// Runs a command of [`Class::Subscription`], or the `PING` of a subscriber in RESP2. Messages may come between the replies.
    async fn subscribe(&mut self, head: &RequestHead, bytes: &[u8]) -> io::Result<Result<Bytes, String>> {
        if let Err(line) = self.open_listening_link().await? {
            return Ok(Err(line));
        }
        let queries = &mut self.queries;
        let mut due = queries.links.subscriptions.confirmations_for(head).max(1);
        queries.send_to_master(bytes).await?;
        while due > 0 {
            let frame = queries
                .frame_from_master(false)
                .await?
                .ok_or(io::ErrorKind::UnexpectedEof)?;
            if !matches!(frame.first(), Some(b'*' | b'>')) || frame.starts_with(b"*2\r\n$4\r\npong\r\n") {
                return Ok(Ok(frame));
            }
            due -= u64::from(queries.links.subscriptions.record(&frame) == Some(head.command));
            queries.client.push(&frame);
        }
        Ok(Ok(Bytes::new()))
    }

    /// Runs a command of [`Class::Tracking`].
    async fn track(&mut self, head: &RequestHead, bytes: &[u8]) -> io::Result<Result<Bytes, String>> {
        // The id would name a connection of the standby's server.
        if (3..head.arg_count).any(|at| head.is(at, "redirect") && !head.is(at - 1, "prefix")) {
            return Ok(Err(NO_REDIRECT.to_owned()));
        }
        if self.queries.links.local.is_some() && head.is(1, "tracking") && head.is(2, "on") {
            return Ok(Err(NO_TRACKING.to_owned()));
        }
        let reply = self.call_master(bytes).await?;
        self.has_caching_choice |= head.is(1, "caching");
        if head.is(1, "tracking") && reply.as_ref().is_ok_and(|reply| !is_error(reply)) {
            self.queries.links.is_tracking = head.is(2, "on");
        }
        Ok(reply)
    }

    /// `CLIENT CACHING` applies to the next command. If this cell has answered that command, the master must not apply it to a later read.
    pub(super) async fn use_up_caching_choice(&mut self) -> io::Result<()> {
        if self.queries.links.is_tracking {
            drop(self.call_master(&encode(&["PING"])).await?);
        }
        Ok(())
    }

    /// Runs a command of [`Class::AnyServer`] or [`Class::OwnServer`], unless the master would refuse it too.
    async fn inspect_and_run(
        &mut self,
        head: &RequestHead,
        bytes: &[u8],
        class: Class,
    ) -> io::Result<Result<Bytes, String>> {
        let mut peers = Peers::of(&self.queries.cell.context.upstream);
        let server = &self.queries.cell.status.server;
        peers.denied = server.borrow().warnings.denied_to(self.queries.links.peer);
        if let Some(known) = &*self.queries.cell.server_commands.borrow() {
            peers.set_commands(known.commands.table.clone());
        }
        if let Some(view) = &self.view {
            peers.set_shard(std::sync::Arc::new(view.clone()));
        }
        if self.queries.cell.options.shared {
            peers.guard(DEFAULT_USER);
        }
        let action = inspect(head, || Some(head.clone()), &peers);
        match action {
            CommandAction::Refuse(code) | CommandAction::ForwardUnlessSetRepl(code) => {
                return Ok(Err(format!("-{}", code.text())));
            }
            CommandAction::Pause(..) => return Ok(Err(NO_PAUSE.to_owned())),
            _ if head.is_subcommand(Name::Client, "kill") && !names_one_client(head) => {
                return Ok(Err(NO_KILL.to_owned()));
            }
            _ => {}
        }
        if let Some(refresh) = self
            .view
            .as_ref()
            .filter(|_| head.facts().has(Fact::ShowsOwners))
            .and_then(|view| view.refresh())
        {
            refresh.await;
        }
        if kills_script(head)
            && class == Class::OwnServer
            && self.queries.links.server.is_none()
            && self.queries.cell.old_reads().is_some()
        {
            let reply = self.queries.links.call_busy_server(bytes).await;
            return Ok(reply.map_err(|_| NO_SERVER.to_owned()));
        }
        let needs_server = class == Class::OwnServer && !self.queries.cell.is_master();
        let reply = match needs_server {
            true if !self.wait_for_server(head).await? => return Ok(Err(NO_SERVER.to_owned())),
            true => self.call_server(bytes, OWN_COMMAND_MAX).await?,
            false => match self.open_link(true).await? {
                Err(line) => return Ok(Err(line)),
                Ok(()) if self.queries.links.server.is_some() => {
                    self.call_server(bytes, self.queries.cell.options.release_deadline)
                        .await?
                }
                Ok(()) => match self.call_master(bytes).await? {
                    Ok(reply) => reply,
                    refusal => return Ok(refusal),
                },
            },
        };
        if head.command == Name::Client
            && (head.is(1, "setname") || head.is(1, "setinfo"))
            && !is_error(&reply)
        {
            self.queries.links.names.remember(head);
        }
        if action == CommandAction::ForwardMonitor && !is_error(&reply) {
            let filter = Monitor::new(true, self.queries.cell.context.upstream.login().is_some());
            self.monitor = self
                .queries
                .links
                .server
                .take()
                .map(|server| Box::new((server.link, filter)));
        }
        let shown = self.view.as_ref().and_then(|view| match head.command {
            Name::Info | Name::Role => view.describe_replication(&reply),
            _ => view.answer(head, &reply),
        });
        Ok(Ok(shown.map_or(reply, Bytes::from)))
    }

    /// Returns whether the standby's server can answer the command.
    async fn wait_for_server(&mut self, head: &RequestHead) -> io::Result<bool> {
        let (cell, links) = (self.queries.cell, &mut self.queries.links);
        let env = &cell.context.env;
        let until = env.now().plus(SERVER_WAIT_MAX);
        while !links.open_server().await? {
            if env.now() >= until || cell.status.server.borrow().condition == ServerCondition::Loading {
                return Ok(false);
            }
            env.sleep(SERVER_POLL_EVERY).await;
        }
        let Some(run_id) = links.server.as_ref().map(|server| server.run_id) else {
            return Ok(false);
        };
        // A revoked user must run nothing (H32). Without a quorum, an administrator still needs the server's state.
        Ok(matches!(head.command, Name::Info | Name::Role)
            || cell.has_current_settings(run_id).await
            || head.is_subcommand(Name::Config, "get"))
    }
}

/// Whether a `HELLO` has one login, and the server has refused that.
fn is_only_login_refused(head: &RequestHead, reply: &[u8]) -> bool {
    is_wrong_password(reply) && login_count(head) == 1
}

/// Whether a `CLIENT KILL` has an address, or a filter that only one connection can match.
fn names_one_client(head: &RequestHead) -> bool {
    head.arg_count == 3
        || (2..head.arg_count)
            .step_by(2)
            .any(|at| head.is(at, "id") || head.is(at, "addr"))
}

/// Changes the role in the master's reply to `HELLO`.
fn as_replica(reply: Bytes) -> Bytes {
    match str::from_utf8(&reply) {
        Ok(text) => text
            .replace("\r\nrole\r\n$6\r\nmaster\r\n", "\r\nrole\r\n$7\r\nreplica\r\n")
            .into(),
        Err(_) => reply,
    }
}
