//! Copies the journal into an archive continuously. This module writes the stream and schedules verification. [`bases`] copies bases and
//! removes expired objects.
//!
//! The stream is stored as a sequence of objects, called *spans*. A span that is too large keeps its entries in further objects, called
//! *pieces*. Any number of writers may run at once without knowing of each other. An object is created only if its name is free. A writer
//! that loses the race continues from the end of the winner's object.

mod bases;
mod next;

use crate::format;
use crate::gather::{GatherError, Gathered, Gathering};
use crate::limits::{
    CONFIRM_DEADLINE, GAP_PATIENCE, PIECE_SPANS, REPORT_EVERY, RETRY_PAUSE, STANDBY_PAUSE,
    VERIFY_BYTES_PER_SECOND,
};
use crate::span::{Piece, Span};
use crate::store::{Archive, ArchiveError, Put, Shelf};
use crate::verify::verify;
use bytes::Bytes;
use futures_util::future::join_all;
use next::Next;
use redoubt_client::{Client, ClientError, ReplicaReport, TailError, TailEvent, Tailer};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, ClusterId, JournalName, Offset};
use std::convert::Infallible;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::sync::watch;

/// How an archive is written.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The journal's nodes as `host:port`, the same as the client's endpoints.
    pub endpoints: Vec<String>,
    /// The journal.
    pub journal: JournalName,
    /// The name that `redoubt status` shows for this writer.
    pub name: String,
    /// An object is written once it has this many bytes of the stream.
    pub bytes_max: usize,
    /// A smaller object is written once its first entry has waited this long.
    pub age_max: Duration,
    /// How far back restores must be possible. `None` keeps everything.
    pub keep: Option<Duration>,
    /// How often the whole archive is verified. `None` means never.
    pub verify_every: Option<Duration>,
}

/// Why archiving is interrupted.
#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("the journal: {0}")]
    Journal(#[from] ClientError),
    #[error("the journal can't be followed: {0}")]
    Tail(#[from] TailError),
    #[error(transparent)]
    Gather(#[from] GatherError),
    #[error("the journal begins at {0}, behind the archive's end, and no node holds a base to go on from")]
    NoBase(Offset),
    #[error("the nodes that answer have trimmed what is to be archived next; another one may still have it")]
    Trimmed,
}

/// The state that `redoubt status` shows while this replay leaves the archive to another replay.
const STANDBY: &str = "standby";

/// The writer's progress.
#[derive(Clone, Debug, Default)]
struct State {
    /// The newest object's header.
    last: Option<Span>,
    /// Whether archiving is failing. The log has the reason.
    failing: bool,
    /// Whether this writer waits because another replay may be writing the archive.
    standby: bool,
}

/// Archives the journal of `client` until the future is dropped. Logs every failure and retries. The future is boxed so that only this
/// crate compiles it.
pub fn write(
    env: Env,
    client: Client,
    archive: Archive,
    config: ArchiveConfig,
) -> BoxFuture<'static, Infallible> {
    Box::pin(write_for_ever(env, client, archive, config))
}

async fn write_for_ever(env: Env, client: Client, archive: Archive, config: ArchiveConfig) -> Infallible {
    let cluster = loop {
        match client.describe(CONFIRM_DEADLINE).await {
            Ok(journal) => break journal.cluster,
            Err(e) => tracing::warn!("nothing is archived before the journal answers: {e}"),
        }
        env.sleep(RETRY_PAUSE).await;
    };
    let shelf = archive.of(cluster, &config.journal);
    tracing::info!(url = archive.url(), %cluster, "archiving the journal");
    let state = watch::Sender::new(State::default());
    let _bases = env.spawn(bases::care(
        env.clone(),
        client.clone(),
        shelf.clone(),
        config.keep,
        state.subscribe(),
    ));
    let _verifying = config
        .verify_every
        .map(|every| env.spawn(verify_often(env.clone(), shelf.clone(), every)));
    let _reporting = env.spawn(report(
        env.clone(),
        client.clone(),
        config.name.clone(),
        archive.url().to_owned(),
        state.subscribe(),
    ));
    let writer = Writer {
        env,
        client,
        shelf,
        url: archive.url().to_owned(),
        cluster,
        config,
        state,
        newest: None,
        second: false,
        trimmed: None,
        put: None,
        swept: Offset::ZERO,
    };
    writer.run().await
}

struct Writer {
    env: Env,
    client: Client,
    shelf: Shelf,
    url: String,
    cluster: ClusterId,
    config: ArchiveConfig,
    state: watch::Sender<State>,
    /// The name of the newest known object.
    newest: Option<Offset>,
    /// Whether another writer won the race for the last object.
    second: bool,
    /// When the writer first found that all responding nodes had trimmed the next bytes to archive.
    trimmed: Option<BootTime>,
    /// The write mode, once the store has been tested.
    put: Option<Put>,
    /// Orphaned pieces before this offset have been removed.
    swept: Offset,
}

impl Writer {
    async fn run(mut self) -> Infallible {
        let mut told = String::new();
        loop {
            let Err(error) = self.write().await;
            // Log once per reason, not once per attempt.
            let text = error.to_string();
            if text != told || !self.state.borrow().failing {
                tracing::error!("the journal is not archived for now: {text}");
                told = text;
            }
            self.state.send_modify(|state| state.failing = true);
            self.env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn write(&mut self) -> Result<Infallible, WriteError> {
        let put = self.how().await?;
        loop {
            let next = self.next().await?;
            self.sweep(next.name).await?;
            self.line(next, put).await?;
        }
    }

    /// Returns the write mode for this store. If the store has no conditional writes, first waits until no other replay archives there.
    async fn how(&mut self) -> Result<Put, WriteError> {
        if let Some(put) = self.put {
            return Ok(put);
        }
        let put = if self.shelf.can_put_once().await? {
            Put::Once
        } else {
            tracing::warn!(
                "the store overwrites objects that are to be made only if there are none (If-None-Match): so one replay archives there at a \
                 time, and whoever finds another one stands by (docs/archive.md)"
            );
            self.state.send_modify(|state| state.standby = true);
            self.stand_by().await;
            self.state.send_modify(|state| state.standby = false);
            Put::Over
        };
        self.put = Some(put);
        Ok(put)
    }

    /// Waits until the journal's nodes report no other replay that archives to the same URL.
    async fn stand_by(&self) {
        let mut told = String::new();
        loop {
            // The pause gives a replay that started at the same time a chance to report, and lets the last uploads of a stopped replay
            // arrive.
            self.env.sleep(STANDBY_PAUSE).await;
            let answers = self.client.status().await;
            let heard: Vec<_> = answers
                .iter()
                .filter_map(|(_, node)| node.as_ref().ok())
                .collect();
            if 2 * heard.len() <= answers.len() {
                continue;
            }
            let reports = heard.iter().flat_map(|node| &node.replicas);
            let here = reports.filter(|(_, report, _)| report.address == self.url);
            let own = &self.config.name;
            let first = |replay: &String, report: &ReplicaReport| report.state != STANDBY || replay < own;
            let mut others = here.filter(|(replay, report, _)| replay != own && first(replay, report));
            let Some((other, ..)) = others.next() else {
                return;
            };
            if *other != told {
                tracing::info!(other, "standing by: another replay archives there");
                told.clone_from(other);
            }
        }
    }

    /// Removes orphaned pieces, left by a writer that was killed or lost a race. Keeps the pieces from `end` on, because their span may
    /// still be written.
    async fn sweep(&mut self, end: Offset) -> Result<(), WriteError> {
        for (name, mut pieces) in self.shelf.pieces(self.swept).await? {
            if name >= end {
                break;
            }
            match self.shelf.span(name).await {
                Ok(span) => pieces.retain(|name| span.pieces.iter().all(|piece| piece.name != *name)),
                Err(e) if e.is_not_found() => {}
                Err(e) => return Err(e.into()),
            }
            for name in pieces {
                self.shelf.remove_piece(&name).await?;
            }
        }
        self.swept = self.swept.max(end);
        Ok(())
    }

    /// Finds where the archive continues.
    async fn next(&mut self) -> Result<Next, WriteError> {
        if let Some(newest) = self.shelf.spans(self.newest).await?.last() {
            let last = self.shelf.span(*newest).await?;
            self.newest = Some(*newest);
            self.state.send_modify(|state| state.last = Some(last));
        }
        let mut next = self.choose().await?;
        if next.leaves_gap() {
            // A gap is permanent. A node that is briefly away may still have the bytes that the others have trimmed.
            let since = *self.trimmed.get_or_insert(self.env.now());
            if self.env.now().since(since) < GAP_PATIENCE && !self.all_answer().await {
                return Err(WriteError::Trimmed);
            }
            // Choose again, because a node that missed the first request may have come back since then, and may have the bytes.
            next = self.choose().await?;
        }
        if next.leaves_gap() {
            tracing::error!(
                archived_until = %next.name,
                goes_on_from = %next.start.at,
                "the journal was trimmed before it was archived: what lies between can't be restored from the archive"
            );
        } else {
            self.trimmed = None;
        }
        Ok(next)
    }

    async fn choose(&self) -> Result<Next, WriteError> {
        let (bases, beginning) = self.client.bases().await?;
        let last = self.state.borrow().last.clone();
        Next::choose(last.as_ref(), beginning, &bases).ok_or(WriteError::NoBase(beginning))
    }

    async fn all_answer(&self) -> bool {
        let asked = self.config.endpoints.iter();
        let answers = join_all(asked.map(|endpoint| self.client.describe_node(endpoint, false))).await;
        answers.iter().all(Result::is_ok)
    }

    /// Writes consecutive objects until another writer wins a race.
    async fn line(&mut self, mut next: Next, put: Put) -> Result<(), WriteError> {
        let mut tail = self.client.tail(next.start.at, true);
        loop {
            let Some((gathered, pieces)) = self.gather(&mut tail, &next).await? else {
                self.second = true;
                return Ok(());
            };
            // Check first whether another writer has won, to avoid uploading a whole object in vain.
            if !self.shelf.spans(self.newest).await?.is_empty()
                || (put == Put::Over && self.is_lost().await?)
            {
                self.second = true;
                return Ok(());
            }
            // A restore needs to know which server version wrote the stream. Record the newest session, or else the last known session.
            let journal = self.client.describe(RPC_DEADLINE).await.ok();
            let Some(lineage) = tail.lineage() else {
                continue;
            };
            let span = Span {
                cluster: self.cluster,
                journal: self.config.journal.clone(),
                start: gathered.start,
                end: gathered.end,
                captured: gathered.captured,
                lineage: lineage.clone(),
                session: journal.and_then(|j| j.writer.session).or(next.session),
                gaps: next.gaps,
                pieces,
            };
            let object = format::seal_span(&span, gathered.entries);
            self.second = !self.make(next.name, &object, put).await?;
            if self.second {
                return Ok(());
            }
            tracing::debug!(from = %span.start.at, to = %span.end.at, "archived");
            self.newest = Some(next.name);
            next = Next::after(&span);
            self.state.send_replace(State {
                last: Some(span),
                ..State::default()
            });
        }
    }

    /// Whether another writer has overwritten the newest object. If so, the next listing looks for the newest object again.
    async fn is_lost(&mut self) -> Result<bool, WriteError> {
        let last = self.state.borrow().last.clone();
        let Some((newest, last)) = self.newest.zip(last) else {
            return Ok(false);
        };
        let is_lost = self.shelf.span(newest).await? != last;
        if is_lost {
            self.newest = None;
        }
        Ok(is_lost)
    }

    /// Writes an object. Returns `false` if the store refused it because it exists.
    async fn make(&self, name: Offset, object: &[Bytes], put: Put) -> Result<bool, WriteError> {
        loop {
            match self.shelf.put_span(name, object, put).await {
                // The failed write may still arrive later and replace the object. So the retry must write the same bytes.
                Err(e) if put == Put::Over => {
                    tracing::error!("the journal is not archived for now: {e}");
                    self.state.send_modify(|state| state.failing = true);
                    self.env.sleep(RETRY_PAUSE).await;
                }
                made => return Ok(made?),
            }
        }
    }

    /// Gathers enough entries for an object, and writes oversized content as pieces on the way. Returns `None` if another writer wins
    /// meanwhile.
    async fn gather(
        &self,
        tail: &mut Tailer,
        next: &Next,
    ) -> Result<Option<(Gathered, Vec<Piece>)>, WriteError> {
        let (mut bytes_max, mut age_max) = (self.config.bytes_max, self.config.age_max);
        if self.second {
            // Raise the limits, so that the other writer keeps winning for as long as it runs.
            bytes_max += bytes_max / 4;
            age_max += age_max / 4;
        }
        let mut gathering = Gathering::new(next.start, next.captured);
        let (writer, mut pieces) = (self.env.random_nonzero(), Vec::new());
        let piece_bytes = PIECE_SPANS * self.config.bytes_max;
        let mut due = None;
        loop {
            let event = match due {
                Some(due) if gathering.is_whole() => {
                    let left = BootTime::since(due, self.env.now());
                    if left.is_zero() || gathering.bytes() >= bytes_max {
                        if !pieces.is_empty() {
                            pieces.push(self.shelf.put_piece(next.name, writer, gathering.take()).await?);
                        }
                        return Ok(Some((gathering.finish(), pieces)));
                    }
                    match self.env.timeout(left, tail.next()).await {
                        Ok(event) => event?,
                        Err(_due) => continue,
                    }
                }
                _ => tail.next().await?,
            };
            if let TailEvent::Entry(entry) = event {
                gathering.push(&entry)?;
                due.get_or_insert_with(|| self.env.now().plus(age_max));
                if gathering.overflows(piece_bytes) {
                    pieces.push(self.shelf.put_piece(next.name, writer, gathering.take()).await?);
                    if !self.shelf.spans(self.newest).await?.is_empty() {
                        return Ok(None);
                    }
                }
            }
        }
    }
}

/// Verifies the whole archive periodically and logs the result.
async fn verify_often(env: Env, shelf: Shelf, every: Duration) {
    // Start early. Otherwise a replay that restarts every day would never verify.
    env.sleep(every / 24).await;
    loop {
        match verify(&env, &shelf, NonZeroU64::new(VERIFY_BYTES_PER_SECOND), |_| ()).await {
            Ok(found) if found.damage.is_empty() => tracing::info!(
                bytes = found.bytes,
                bases = found.bases,
                until = %found.end,
                "the archive was read again, and is whole"
            ),
            Ok(found) => {
                for what in &found.damage {
                    tracing::error!("the archive is damaged: {what}");
                }
            }
            Err(e) => tracing::warn!("the archive could not be verified: {e}"),
        }
        env.sleep(every).await;
    }
}

/// Reports the archive's progress to the nodes, so that `redoubt status` lists it with the replicas.
async fn report(env: Env, client: Client, name: String, url: String, state: watch::Receiver<State>) {
    loop {
        env.sleep(REPORT_EVERY).await;
        let State {
            last,
            failing,
            standby,
        } = state.borrow().clone();
        let (at, replid, gaps) = match last {
            Some(last) => (last.end.at, last.lineage.last().replid, last.gaps.len()),
            // The archive is still empty, and the status should show why.
            None if failing || standby => match client.describe(RPC_DEADLINE).await {
                Ok(journal) => (Offset::ZERO, journal.lineage.last().replid, 0),
                Err(_) => continue,
            },
            None => continue,
        };
        let report = ReplicaReport {
            address: url.clone(),
            acked: at,
            sent: at,
            replid,
            state: match (failing, gaps) {
                _ if standby => STANDBY.to_owned(),
                (true, _) => "failing".to_owned(),
                (false, 0) => "archive".to_owned(),
                (false, 1) => "archive with a gap".to_owned(),
                (false, gaps) => format!("archive with {gaps} gaps"),
            },
            full_syncs: 0,
        };
        let _late = env
            .timeout(RPC_DEADLINE, client.report_replicas(&name, &[report], &[]))
            .await;
    }
}
