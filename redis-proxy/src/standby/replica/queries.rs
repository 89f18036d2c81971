//! Gets the replies to a client's queries in order: from the standby's server where the reader can prove them, otherwise from the master.

use super::batch::{Job, Reads};
use super::cell::ReplicaCell;
use super::client::Client;
use super::commands::{Query, QueryKind};
use super::expiry::{EXEC, MULTI, is_error};
use super::links::{Links, NoMaster};
use crate::standby::relay;
use bytes::Bytes;
use redoubt_env::{Retry, simulation};
use redoubt_types::BootTime;
use std::io;
use std::sync::atomic::Ordering;
use tokio::sync::{mpsc, oneshot};

/// The bounds of the number of a client's queries that run together. The number shrinks if the replies are large.
const WINDOW_FIRST: usize = 16;
const WINDOW_MAX: usize = 1024;
const WINDOW_REPLY_BYTES: usize = 1024 * 1024;

/// A client, and the means to answer it.
pub(super) struct Queries<'a> {
    pub(super) cell: &'a ReplicaCell,
    pub(super) client: Client,
    pub(super) links: Links<'a>,
    reader: mpsc::Sender<Job>,
    /// The queries that have no reply yet.
    pub(super) pending: Vec<Query>,
    window: usize,
}

impl<'a> Queries<'a> {
    pub(super) fn new(
        cell: &'a ReplicaCell,
        reader: mpsc::Sender<Job>,
        client: Client,
        peer: &'a str,
    ) -> Self {
        Queries {
            cell,
            client,
            links: Links::new(cell, peer),
            reader,
            pending: Vec::new(),
            window: WINDOW_FIRST,
        }
    }

    pub(super) fn is_window_full(&self) -> bool {
        self.pending.len() >= self.window
    }

    pub(super) fn deadline(&self) -> BootTime {
        let now = self.cell.context.env.now();
        self.why_no_master()
            .map_or(now.plus(self.cell.options.release_deadline), |_| now)
    }

    fn why_no_master(&self) -> Option<&'static str> {
        self.cell.status.writer_location.borrow().why_read_only()
    }

    /// Returns the error for a command that neither this cell nor a master can answer. With a second region, the connection then ends, so
    /// that the client asks its Sentinels again.
    pub(super) fn unavailable(&mut self) -> String {
        self.client.must_leave = self.cell.status.writer_location.borrow().is_paired;
        let code = if self.cell.shard.is_some() {
            "CLUSTERDOWN"
        } else {
            "STALE"
        };
        let advice = self.why_no_master().unwrap_or("try again");
        format!("-{code} this replica can't prove that it is current, and no master answers: {advice}")
    }

    /// Answers all pending queries.
    pub(super) async fn answer_all(&mut self) -> io::Result<()> {
        let mut waiting = None;
        while !self.pending.is_empty() {
            if self.read_here().await? {
                continue;
            }
            let (until, retry, failures) =
                waiting.get_or_insert_with(|| (self.deadline(), self.cell.context.env.retry(), 0));
            Box::pin(self.try_master(*until, retry, failures)).await?;
        }
        Ok(())
    }

    /// Makes one attempt to have the master answer the pending queries. After `until`, the client gets errors instead.
    async fn try_master(&mut self, until: BootTime, retry: &mut Retry, failures: &mut u32) -> io::Result<()> {
        if let Some(slot) = self.cell.foreign_slot(&self.pending[0]) {
            self.pending.remove(0);
            self.client.redirect(slot);
            return Ok(());
        }
        let (env, location) = (&self.cell.context.env, &self.cell.status.writer_location);
        let tried = location.borrow().other_serving_cell();
        match self
            .client
            .during(false, self.links.open_master(until, retry))
            .await?
        {
            Ok(()) if self.ask_master().await? => {}
            Err(NoMaster::Refused(error)) => match self.pending.remove(0).slot {
                Some(slot) => self.client.redirect(slot),
                None => self.client.reply_line(&format!("-{error}")),
            },
            _ if env.now() < until => {
                let pause = relay::pause_after(env, location, tried.as_ref(), failures);
                self.client.during(false, pause).await?;
            }
            _ => {
                let line = self.unavailable();
                self.pending.drain(..).for_each(|_| self.client.reply_line(&line));
            }
        }
        Ok(())
    }

    /// Lets the reader answer the first queries. Returns `false` if the master must answer the next one.
    async fn read_here(&mut self) -> io::Result<bool> {
        let count = self
            .pending
            .iter()
            .take_while(|query| matches!(query.kind, QueryKind::Read(_)))
            .count();
        // The reader makes the other checks of an open link, once for all its clients.
        let is_open = self
            .links
            .server
            .as_ref()
            .is_some_and(|server| server.is_usable());
        let is_possible = count > 0
            && !self.links.is_tracking
            && (is_open || self.links.open_server().await?)
            && !self.links.needs_login;
        let Some(server) = self.links.server.take_if(|_| is_possible) else {
            return Ok(false);
        };
        let (later, (done, result)) = (self.pending.split_off(count), oneshot::channel());
        let job = Job {
            awaited_revision: None,
            reads: Reads {
                server,
                queries: std::mem::take(&mut self.pending),
                replies: Vec::with_capacity(count),
                end: count,
            },
            done,
        };
        self.reader
            .send(job)
            .await
            .map_err(|_| io::ErrorKind::BrokenPipe)?;
        let reads = self
            .client
            .during(false, result)
            .await?
            .map_err(io::Error::other)?;
        let answered = reads.replies.len();
        (self.links.server, self.pending) = (Some(reads.server), reads.queries);
        self.pending.drain(..answered);
        self.pending.extend(later);
        if answered > 0 {
            simulation::reached("a standby answers a read from its own server");
            self.cell.reads_here.fetch_add(answered as u64, Ordering::Relaxed);
            reads.replies.iter().for_each(|reply| self.client.reply(reply));
            self.adapt_window(answered, reads.replies.iter().map(Bytes::len).sum());
        }
        if !self.pending.is_empty() {
            // The master must not answer a client whose user was deleted.
            self.links.open_server().await?;
        }
        Ok(self.pending.is_empty() || answered < reads.end)
    }

    fn adapt_window(&mut self, replies: usize, bytes: usize) {
        let fitting = replies * WINDOW_REPLY_BYTES / bytes.max(1);
        self.window = fitting.clamp(1, (4 * self.window).min(WINDOW_MAX));
    }

    /// Sends all pending queries to the master. Returns `false` if the link has failed, and the remaining queries can be repeated.
    async fn ask_master(&mut self) -> io::Result<bool> {
        let mut pipeline = Vec::new();
        for query in &self.pending {
            match query.transaction {
                Some(_) => pipeline.extend([MULTI, &query.bytes, EXEC].concat()),
                None => pipeline.extend_from_slice(&query.bytes),
            }
        }
        let may_block = self
            .pending
            .iter()
            .any(|query| query.kind == QueryKind::BlockingRead);
        self.links.leave_server_if(may_block);
        let (mut answered, mut bytes) = (0, 0);
        let mut is_linked = self.send_to_master(&pipeline).await?;
        while is_linked && let Some(query) = self.pending.get(answered) {
            let (kind, frames) = (query.kind, query.transaction.map_or(1, |count| count + 2));
            let mut reply = self.reply_from_master(kind == QueryKind::BlockingRead).await?;
            for _ in 1..frames {
                // The client has got `QUEUED` from this cell, so `EXEC` must bring it the master's first error.
                let next = self.reply_from_master(false).await?;
                reply = next.map(|next| reply.filter(|first| is_error(first)).unwrap_or(next));
            }
            is_linked = reply.is_some();
            if let Some(reply) = reply {
                self.client.reply(&reply);
                (answered, bytes) = (answered + 1, bytes + reply.len());
                if kind != QueryKind::Change {
                    simulation::reached("a standby passes a read to the master");
                    self.cell.reads_at_master.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        self.pending.drain(..answered);
        self.adapt_window(answered, bytes);
        // A blocked read with the id `$` would miss the entries that come before its repetition.
        match self
            .pending
            .iter()
            .any(|query| matches!(query.kind, QueryKind::Change | QueryKind::BlockingRead))
        {
            true => Err(io::Error::other(
                "the master has not answered a command that can't be repeated",
            )),
            false => Ok(is_linked),
        }
    }

    /// Returns `false` if the link to the master has failed.
    pub(super) async fn send_to_master(&mut self, commands: &[u8]) -> io::Result<bool> {
        if let Some(master) = &mut self.links.master {
            let sending = self
                .cell
                .context
                .env
                .timeout(self.cell.options.release_deadline, master.send(commands));
            if !matches!(self.client.during(false, sending).await?, Ok(Ok(()))) {
                self.links.lose_master()?;
            }
        }
        Ok(self.links.master.is_some())
    }

    /// Returns the master's next frame, or `None` if the link has failed.
    pub(super) async fn frame_from_master(&mut self, may_block: bool) -> io::Result<Option<Bytes>> {
        let Some(master) = &mut self.links.master else {
            return Ok(None);
        };
        let (env, deadline) = (&self.cell.context.env, self.cell.options.release_deadline);
        let frame = async {
            match may_block {
                true => master.frame().await.ok(),
                false => env.timeout(deadline, master.frame()).await.ok()?.ok(),
            }
        };
        let frame = self.client.during(may_block, frame).await?;
        if frame.is_none() {
            self.links.lose_master()?;
        }
        Ok(frame)
    }

    /// Works like [`Queries::frame_from_master`], but passes pushes on to the client.
    pub(super) async fn reply_from_master(&mut self, may_block: bool) -> io::Result<Option<Bytes>> {
        loop {
            match self.frame_from_master(may_block).await? {
                Some(push) if push.starts_with(b">") => {
                    self.links.subscriptions.record(&push);
                    self.client.push(&push);
                }
                reply => return Ok(reply),
            }
        }
    }
}
