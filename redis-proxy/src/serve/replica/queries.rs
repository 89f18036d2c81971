//! Gets the replies to a client's queries in order: from the standby's server where the reader can prove them, otherwise from the master.
//! A read that may be old gets `STALE` instead of the master's reply, except during a takeover.

use super::batch::{Job, Reads};
use super::cell::ReplicaCell;
use super::client::Client;
use super::commands::{Query, QueryKind};
use super::expiry::{Evidence, is_error};
use super::freshness::Freshness;
use super::links::{Links, NoMaster};
use crate::serve::relay;
use bytes::{Bytes, BytesMut};
use redoubt_env::{Retry, simulation};
use redoubt_types::BootTime;
use redoubt_types::limits::RPC_DEADLINE;
use std::io;
use std::sync::atomic::Ordering;
use tokio::sync::{mpsc, oneshot};

/// The bounds of the number of a client's queries that run together. The number shrinks if the replies are large.
const WINDOW_FIRST: usize = 16;
const WINDOW_MAX: usize = 1024;
const WINDOW_REPLY_BYTES: usize = 1024 * 1024;

/// The result of a [`Job`], without the link.
struct Answers {
    queries: Vec<Query>,
    replies: Vec<Bytes>,
    end: usize,
    was_recent: bool,
}

/// A client, and the means to answer it.
pub(super) struct Queries<'a> {
    pub(super) cell: &'a ReplicaCell,
    pub(super) client: Client,
    pub(super) links: Links<'a>,
    reader: mpsc::Sender<Job>,
    /// The queries that have no reply yet.
    pending: Vec<Query>,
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

    /// Adds a query, which [`Queries::answer_all`] answers.
    pub(super) fn push(&mut self, mut query: Query) {
        if self.cell.freshness.is_some() && matches!(query.kind, QueryKind::Read(_) | QueryKind::MasterRead) {
            query.kind = QueryKind::Read(Evidence::Any);
        }
        self.pending.push(query);
    }

    pub(super) fn is_window_full(&self) -> bool {
        self.pending.len() >= self.window
    }

    /// Returns until when a command may wait for a master.
    pub(super) fn deadline(&self) -> BootTime {
        let now = self.cell.context.env.now();
        let latest = now.plus(self.cell.options.release_deadline);
        match self.cell.old_reads() {
            _ if self.why_no_master().is_some() => now,
            Some(freshness) => freshness
                .takeover_ends_at()
                .max(now.plus(RPC_DEADLINE))
                .min(latest),
            None => latest,
        }
    }

    /// Returns the bound of the reads' age, unless the master keeps this client's subscriptions or tracks its keys.
    pub(super) fn old_reads(&self) -> Option<&'a Freshness> {
        let listens_at_master = self.links.master.is_some() && self.links.is_listening();
        self.cell.old_reads().filter(|_| !listens_at_master)
    }

    fn why_no_master(&self) -> Option<&'static str> {
        self.cell.status.writer_location.borrow().why_read_only()
    }

    /// Returns the error for a command that neither this cell nor a master can answer. With a second region, the connection then ends, so
    /// that the client asks its Sentinels again.
    pub(super) fn unavailable(&mut self) -> String {
        self.client.must_leave = self.cell.status.writer_location.borrow().is_paired;
        if let Some(freshness) = self.cell.old_reads() {
            self.client.must_leave &= freshness.is_cut_off(self.cell.context.env.now());
            return format!("-STALE {}", freshness.why_stale(self.cell));
        }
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
            if let Some(freshness) = self.old_reads()
                && Box::pin(self.answer_without_master(freshness)).await?
            {
                continue;
            }
            let (until, retry, failures) =
                waiting.get_or_insert_with(|| (self.deadline(), self.cell.context.env.retry(), 0));
            Box::pin(self.try_master(*until, retry, failures)).await?;
        }
        Ok(())
    }

    /// Answers the first query, which the reader has not, if reads may be old. Returns `false` if the master must answer.
    async fn answer_without_master(&mut self, freshness: &Freshness) -> io::Result<bool> {
        if self.pending[0].kind == QueryKind::BlockingRead && self.listen_locally(freshness).await? {
            self.ask_master(1).await?;
            self.links.stop_listening_locally();
        } else if !self.master_helps(freshness) {
            self.refuse_pending();
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Lets the client wait at the standby's server, if that server's data is recent enough. Returns whether it is.
    pub(super) async fn listen_locally(&mut self, freshness: &Freshness) -> io::Result<bool> {
        let is_open = self.links.open_server().await? && !self.links.needs_login;
        Ok(is_open && self.run_reads(Vec::new()).await?.was_recent && self.links.listen_locally(freshness))
    }

    /// Whether the master answers in place of the standby's server, although the reads may be old.
    fn master_helps(&self, freshness: &Freshness) -> bool {
        self.cell.context.env.now() < freshness.takeover_ends_at()
            && self.links.local.is_none()
            && self.why_no_master().is_none()
    }

    fn refuse_pending(&mut self) {
        let line = self.unavailable();
        self.pending.drain(..).for_each(|_| self.client.reply_line(&line));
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
            Ok(()) if self.ask_master(self.pending.len()).await? => {}
            Err(NoMaster::Refused(error)) => match self.pending.remove(0).slot {
                Some(slot) => self.client.redirect(slot),
                None => self.client.reply_line(&format!("-{error}")),
            },
            _ if env.now() < until => {
                let pause = relay::pause_after(env, location, tried.as_ref(), failures);
                self.client.during_pause(pause).await?;
            }
            _ => self.refuse_pending(),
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
        if !is_possible {
            return Ok(false);
        }
        let later = self.pending.split_off(count);
        let queries = std::mem::take(&mut self.pending);
        let mut reads = self.run_reads(queries).await?;
        if self
            .cell
            .old_reads()
            .is_some_and(|freshness| self.master_helps(freshness))
        {
            let mut answers = reads.queries.iter().zip(&reads.replies);
            if let Some(at) = answers.position(|(query, reply)| query.needs_masters_scripts(reply)) {
                reads.replies.truncate(at);
                reads.end = at;
            }
        }
        let answered = reads.replies.len();
        self.pending = reads.queries;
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

    /// Lends the client's link to the reader, which runs `queries`.
    async fn run_reads(&mut self, queries: Vec<Query>) -> io::Result<Answers> {
        let server = self.links.server.take().ok_or(io::ErrorKind::NotConnected)?;
        let (done, result) = oneshot::channel();
        let job = Job {
            awaited_revision: None,
            reads: Reads {
                server,
                replies: Vec::with_capacity(queries.len()),
                end: queries.len(),
                queries,
                was_recent: false,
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
        self.links.server = Some(reads.server);
        Ok(Answers {
            queries: reads.queries,
            replies: reads.replies,
            end: reads.end,
            was_recent: reads.was_recent,
        })
    }

    fn adapt_window(&mut self, replies: usize, bytes: usize) {
        let fitting = replies * WINDOW_REPLY_BYTES / bytes.max(1);
        self.window = fitting.clamp(1, (4 * self.window).min(WINDOW_MAX));
    }

    /// Sends the first `count` pending queries on the listening link. Returns `false` if the link has failed, and the remaining queries
    /// can be repeated.
    async fn ask_master(&mut self, count: usize) -> io::Result<bool> {
        let (sent, mut pipeline) = (&self.pending[..count], BytesMut::new());
        sent.iter().for_each(|query| query.encode(&mut pipeline));
        let may_block = sent.iter().any(|query| query.kind == QueryKind::BlockingRead);
        self.links.leave_server_if(may_block);
        let (mut answered, mut bytes) = (0, 0);
        let mut is_linked = self.send_to_master(&pipeline).await?;
        while is_linked && let Some(query) = self.pending[..count].get(answered) {
            let (kind, frames) = (query.kind, query.frame_count());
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
                if self.links.local.is_some() {
                    self.cell.reads_here.fetch_add(1, Ordering::Relaxed);
                } else if kind != QueryKind::Change {
                    simulation::reached("a standby passes a read to the master");
                    self.cell.reads_at_master.fetch_add(1, Ordering::Relaxed);
                }
            }
        }
        self.pending.drain(..answered);
        self.adapt_window(answered, bytes);
        // A blocked read with the id `$` would miss the entries that come before its repetition.
        match self.pending[..count - answered]
            .iter()
            .any(|query| matches!(query.kind, QueryKind::Change | QueryKind::BlockingRead))
        {
            true => Err(io::Error::other(
                "the master has not answered a command that can't be repeated",
            )),
            false => Ok(is_linked),
        }
    }

    /// Sends commands on the listening link. Returns `false` if that link has failed.
    pub(super) async fn send_to_master(&mut self, commands: &[u8]) -> io::Result<bool> {
        if let Some(master) = self.links.listening_link() {
            let sending = self
                .cell
                .context
                .env
                .timeout(self.cell.options.release_deadline, master.send(commands));
            if !matches!(self.client.during(false, sending).await?, Ok(Ok(()))) {
                self.links.lose_master()?;
            }
        }
        Ok(self.links.has_listening_link())
    }

    /// Returns the listening link's next frame, or `None` if the link has failed.
    pub(super) async fn frame_from_master(&mut self, may_block: bool) -> io::Result<Option<Bytes>> {
        let Some(master) = self.links.listening_link() else {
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
