//! Serves one client of a replica. Consecutive queries run together, and every other command runs alone.

mod servers;

use super::batch::Job;
use super::cell::{ReplicaCell, ServerCommands};
use super::client::Client;
use super::commands::{Class, QueryKind, Route};
use super::link::Link;
use super::links::{REMOVED, SERVER_HAS_CLOSED};
use super::queries::Queries;
use super::rare_events::{RareEvents, take};
use super::requests::{REQUEST_BYTES_MAX, Request, Requests};
use super::transaction::{Execution, Transaction};
use crate::cell::serving_cell::WriterLocation;
use crate::cell::shard::ClusterView;
use crate::protocol::port_kind::PortKind;
use crate::protocol::resp_version::Protocol;
use crate::serve::lettuce;
use crate::serve::rewrite::monitor::Monitor;
use redoubt_resp::reply::FrameEnd;
use redoubt_resp::request::{Name, RequestHead};
use std::future::poll_fn;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::task::{Context, Poll};
use tokio::sync::{mpsc, watch};

/// How much the proxy keeps of a command that no server will get.
const SMALL_REQUEST_BYTES_MAX: usize = 1024 * 1024;
/// The memory for each argument of a command, besides its bytes.
const ARGUMENT_BYTES: usize = 64;

/// One client.
pub(super) struct Connection<'a> {
    queries: Queries<'a>,
    requests: Requests,
    /// The dataset, as this client sees it.
    view: Option<ClusterView>,
    /// The writer, whose changes show when `is_removed` is outdated. Reading the cell's value would take a lock that all threads share.
    location: watch::Receiver<WriterLocation>,
    is_removed: bool,
    transaction: Option<Transaction>,
    /// The link on which the client has sent `MONITOR`.
    monitor: Option<Box<(Link, Monitor)>>,
    /// Whether the client gets replies again after its next command.
    skips_one_reply: bool,
    /// Whether the master may still apply the client's last `CLIENT CACHING` to its next command.
    has_caching_choice: bool,
    /// Whether the proxy takes no further command.
    has_quit: bool,
    is_lettuce: bool,
}

impl<'a> Connection<'a> {
    pub(super) fn new(
        cell: &'a ReplicaCell,
        reader: mpsc::Sender<Job>,
        client: Client,
        peer: &'a str,
        port: PortKind,
    ) -> Self {
        let mut location = cell.status.writer_location.clone();
        location.mark_changed();
        Connection {
            queries: Queries::new(cell, reader, client, peer),
            requests: Requests::default(),
            view: cell.shard.as_ref().map(|shard| shard.view().for_port(port)),
            location,
            is_removed: false,
            transaction: None,
            monitor: None,
            skips_one_reply: false,
            has_caching_choice: false,
            has_quit: false,
            is_lettuce: false,
        }
    }

    /// Closes the links to the servers.
    pub(super) fn into_client(self) -> Client {
        self.queries.client
    }

    pub(super) async fn serve(&mut self, events: &Arc<RareEvents>) -> io::Result<()> {
        let mut is_draining = false;
        loop {
            let has_input_left = self.run_input().await?;
            let has_work = poll_fn(|cx| -> Poll<io::Result<bool>> {
                self.pass_messages(cx)?;
                let Queries { client, links, .. } = &mut self.queries;
                client.write(cx)?;
                let has_input = !is_draining && !self.has_quit && client.read(cx)?;
                is_draining = events.is_draining.load(Ordering::Relaxed);
                if has_input || (has_input_left && !client.is_full()) {
                    return Poll::Ready(Ok(true));
                } else if (is_draining || self.has_quit || !client.is_sending) && !client.has_output() {
                    return Poll::Ready(Ok(false));
                }
                match links.server.as_mut().filter(|server| server.is_in_step()) {
                    Some(server) if take(&events.is_link_due) || !server.link.is_watched => {
                        let frame = events.poll(|cx| server.link.poll_unrequested(cx));
                        frame.map(|_| Err(io::Error::other(SERVER_HAS_CLOSED)))
                    }
                    _ => Poll::Pending,
                }
            });
            if !has_work.await? {
                return Ok(());
            }
        }
    }

    /// Passes on the frames that no command has asked for.
    fn pass_messages(&mut self, cx: &mut Context<'_>) -> io::Result<()> {
        let Queries { client, links, .. } = &mut self.queries;
        loop {
            if client.is_full() {
                client.write(cx)?;
            }
            if client.is_full() {
                return Ok(());
            } else if let Some(Poll::Ready(frame)) =
                links.listening_link().map(|link| link.poll_unrequested(cx))
            {
                match frame {
                    Ok(frame) => {
                        links.subscriptions.record(&frame);
                        client.push(&frame);
                    }
                    Err(_) => links.lose_master()?,
                }
            } else if let Some((link, filter)) = self.monitor.as_deref_mut()
                && let Poll::Ready(line) = link.poll_unrequested(cx)?
            {
                let (mut shown, end, kind) = (Default::default(), line.len(), line[0]);
                filter.filter(&line, &[FrameEnd { end, kind }], &mut shown);
                client.push(&shown);
            } else {
                return Ok(());
            }
        }
    }

    /// Runs the commands that have arrived. Returns whether input is left: the client must read its replies first, or has sent more
    /// during a blocking read.
    async fn run_input(&mut self) -> io::Result<bool> {
        if self.queries.client.input.is_empty() || self.has_quit {
            return Ok(false);
        }
        let known = self.queries.cell.server_commands.borrow().clone();
        let known = match known {
            Some(known) => known,
            None => Box::pin(self.wait_for_commands()).await?,
        };
        while !self.has_quit && !self.queries.client.is_full() {
            if self.location.has_changed().unwrap_or(false) {
                self.location.mark_unchanged();
                self.is_removed = self.queries.cell.is_removed();
            }
            if !self.queries.links.has_link() && !self.is_removed && !self.queries.client.input.is_empty() {
                Box::pin(self.open_first_link()).await?;
            }
            let Queries { client, links, .. } = &mut self.queries;
            let is_trusted = !links.needs_login && links.has_link();
            let bytes_max = |head: &RequestHead| match is_trusted && !known.commands.is_never_run(head) {
                true => REQUEST_BYTES_MAX.saturating_sub(head.arg_count.saturating_mul(ARGUMENT_BYTES)),
                false => SMALL_REQUEST_BYTES_MAX,
            };
            match self.requests.next(&mut client.input, bytes_max) {
                Ok(Some(request)) => {
                    let request = known.commands.with_needed_arguments(request);
                    self.run_command(request, &known).await?;
                }
                Ok(None) => break,
                Err(error) => {
                    Box::pin(self.reply_after_queries(&format!("-ERR {error}"))).await?;
                    self.has_quit = true;
                }
            }
        }
        let (is_full, scanned) = (self.queries.client.is_full(), self.queries.client.input.len());
        self.queries.answer_all().await?;
        let client = &mut self.queries.client;
        client.collected = self.requests.collected() + self.transaction.as_ref().map_or(0, |open| open.bytes);
        self.has_quit |= client.must_leave;
        Ok(!self.has_quit && (is_full || client.input.len() > scanned))
    }

    async fn wait_for_commands(&mut self) -> io::Result<Arc<ServerCommands>> {
        let mut tables = self.queries.cell.server_commands.subscribe();
        let known = async { tables.wait_for(Option::is_some).await.ok()?.clone() };
        let env = &self.queries.cell.context.env;
        let known = env.timeout(self.queries.deadline().since(env.now()), known).await;
        known.ok().flatten().ok_or_else(|| {
            let line = self.queries.unavailable();
            self.queries.client.reply_line(&line);
            io::Error::other("no server has answered COMMAND")
        })
    }

    async fn reply_after_queries(&mut self, line: &str) -> io::Result<()> {
        self.queries.answer_all().await?;
        self.queries.client.reply_line(line);
        Ok(())
    }

    async fn run_command(&mut self, request: Request, known: &ServerCommands) -> io::Result<()> {
        let (head, cell) = (&request.head, self.queries.cell);
        if head.is_subcommand(Name::Client, "setinfo") {
            self.is_lettuce |= lettuce::is_named_by(head.arg(2), head.arg(3));
        } else if self.is_lettuce && head.command == Name::Ping && cell.is_master() {
            Box::pin(cell.context.env.sleep(lettuce::PING_DELAY)).await;
        }
        let (links, is_removed) = (&self.queries.links, self.is_removed);
        let route = known
            .commands
            .route(&request, links.identity.is_readonly && !is_removed);
        let is = |names: &[Name]| names.contains(&request.head.command);
        let is_subscriber = links.identity.protocol == Protocol::Resp2 && !links.subscriptions.is_empty();
        let route = match route {
            Route::Redirect(slot) if is_removed => Route::Redirect(slot),
            _ if is_removed => Route::Reply(format!("-{REMOVED}")),
            _ if links.needs_login && !is(&[Name::Auth, Name::Hello, Name::Quit, Name::Reset]) => {
                Route::Reply("-NOAUTH Authentication required.".to_owned())
            }
            Route::Other(_) if is_subscriber && is(&[Name::Ping]) => Route::Other(Class::Subscription),
            route
                if is_subscriber
                    && route != Route::Other(Class::Subscription)
                    && !is(&[Name::Quit, Name::Reset]) =>
            {
                Route::Reply(known.commands.refusal_for_subscriber(&request.head))
            }
            // `SCRIPT KILL` must reach the server that runs the client's scripts.
            Route::Query(query)
                if query.kind == QueryKind::Change && self.queries.cell.freshness.is_some() =>
            {
                Route::Other(Class::OwnServer)
            }
            Route::Query(query) if self.transaction.is_some() => self
                .queries
                .cell
                .foreign_slot(&query)
                .map_or(Route::Query(query), Route::Redirect),
            route => route,
        };
        let route = match route {
            // A server ends the transaction when it refuses an `EXEC`.
            Route::Reply(line) if is(&[Name::Exec]) && !is_removed => {
                self.transaction = None;
                let reason = line.trim_start_matches("-ERR ").trim_start_matches('-');
                Route::Reply(format!("-EXECABORT Transaction discarded because of: {reason}"))
            }
            route => route,
        };
        let route = match &mut self.transaction {
            Some(transaction)
                if route != Route::Other(Class::State)
                    || is(&[Name::Unwatch, Name::Asking, Name::Client]) =>
            {
                transaction.queue(request.clone(), route)
            }
            None if matches!(route, Route::Query(_))
                && is(&[Name::Acl, Name::Config])
                && Box::pin(self.queries.cell.has_settings_off()).await =>
            {
                Route::Other(Class::OwnServer)
            }
            _ => route,
        };
        match route {
            Route::Query(query) if !self.queries.client.is_muted => {
                self.queries.push(query);
                match self.queries.is_window_full() {
                    true => Box::pin(self.queries.answer_all()).await,
                    false => Ok(()),
                }
            }
            route => Box::pin(self.follow_route(request, route)).await,
        }
    }

    /// Runs one command after all earlier ones.
    async fn follow_route(&mut self, request: Request, route: Route) -> io::Result<()> {
        self.queries.answer_all().await?;
        let skips_this_reply = std::mem::take(&mut self.skips_one_reply);
        match route {
            Route::Query(query) => self.queries.push(query),
            Route::Reply(line) => self.queries.client.reply_line(&line),
            Route::Redirect(slot) => self.queries.client.redirect(slot),
            Route::Other(Class::State) => self.change_state(&request.head).await?,
            Route::Other(class) => self.ask_server(&request, class).await?,
        }
        self.queries.answer_all().await?;
        if self.transaction.is_none()
            && request.head.command != Name::Client
            && std::mem::take(&mut self.has_caching_choice)
        {
            self.use_up_caching_choice().await?;
        }
        self.queries.client.is_muted &= !skips_this_reply || self.skips_one_reply;
        Ok(())
    }

    /// Runs a command of [`Class::State`].
    async fn change_state(&mut self, head: &RequestHead) -> io::Result<()> {
        if head.command == Name::Multi
            && self.transaction.is_none()
            && let Some(refusal) = self.refusal_of_multi().await?
        {
            self.queries.client.reply(&refusal);
            return Ok(());
        }
        let client = &mut self.queries.client;
        let line = match (head.command, self.transaction.take()) {
            (Name::Multi, open) => {
                let line = if open.is_some() {
                    "-ERR MULTI calls can not be nested"
                } else {
                    "+OK"
                };
                self.transaction = Some(open.unwrap_or_default());
                line
            }
            (Name::Exec, None) => "-ERR EXEC without MULTI",
            (Name::Discard, None) => "-ERR DISCARD without MULTI",
            (Name::Exec, Some(transaction)) => match transaction.execution() {
                Execution::Refuse(line) => line,
                Execution::Query(query) => {
                    self.queries.push(query);
                    return Ok(());
                }
                Execution::Each(commands) => {
                    client.reply_line(&format!("*{}", commands.len()));
                    for (request, route) in commands {
                        Box::pin(self.follow_route(request, route)).await?;
                    }
                    return Ok(());
                }
            },
            (Name::Reset, _) => {
                (self.monitor, client.is_muted) = (None, false);
                self.queries.links.reset();
                "+RESET"
            }
            (Name::Client, _) if ["on", "off", "skip"].iter().any(|mode| head.is(2, mode)) => {
                self.skips_one_reply = head.is(2, "skip") && !client.is_muted;
                client.is_muted = !head.is(2, "on");
                "+OK"
            }
            (Name::Client, _) => "-ERR syntax error",
            _ => {
                self.has_quit = head.command == Name::Quit;
                "+OK"
            }
        };
        self.queries.client.reply_line(line);
        Ok(())
    }
}
