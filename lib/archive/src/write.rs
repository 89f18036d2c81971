//! Copies the journal into an archive continuously. This module writes the stream and schedules verification. [`bases`] copies bases and
//! removes expired objects.
//!
//! The stream is stored as a sequence of objects, called *spans*. A span that is too large keeps its entries in further objects, called
//! *pieces*. Each writer of the archive runs in a replay process.
//!
//! If the store has conditional writes, any number of writers may run at once without knowing of each other. An object is created only if
//! no object has its name yet. So when two writers race to create the same object, only one wins. The loser continues from the end of the
//! winner's object. If the store has no conditional writes, a writer waits until no other replay archives there.

mod bases;
pub(crate) mod batch;
mod job;
mod next;
mod next_base;
mod report;
mod settings;
mod trouble;

pub use job::ArchiveConfig;

use crate::format;
use crate::limits::{
    CONFIRM_DEADLINE, GAP_WAIT_MAX, OVERDUE_AGE_MAX, PIECE_SPANS, RETRY_PAUSE, STANDBY_PAUSE,
    VERIFY_BYTES_PER_SECOND,
};
use crate::span::{Piece, Span};
use crate::store::{Archive, ArchiveError, JournalArchive, PutPolicy};
use crate::verify::verify;
use crate::write::batch::{GatherError, SpanBuilder};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use job::Job;
use next::NextSpan;
use redoubt_client::{
    Client, ClientConfig, ClientError, Description, ReplicaReport, TailError, TailEvent, Tailer, WriterError,
};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_shards::Shard;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, ClusterId, Offset};
use std::convert::Infallible;
use std::num::NonZeroU64;
use std::time::Duration;
use tokio::sync::watch;
use trouble::Trouble;

/// Why archiving is interrupted.
#[derive(Debug, thiserror::Error)]
enum WriteError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("can't query the journal: {0}")]
    Journal(#[from] ClientError),
    #[error("can't read the journal's stream: {0}")]
    Tail(#[from] TailError),
    #[error("can't read from the journal which hash slots this shard owns: {0}")]
    SlotRecord(#[from] WriterError),
    #[error(transparent)]
    Gather(#[from] GatherError),
    #[error(
        "archiving can't continue: the journal begins at offset {0}, after the archive's end, and no node holds a base to continue from"
    )]
    NoBase(Offset),
    #[error(
        "the reachable nodes have trimmed writes that are not archived yet; waiting for the other nodes, which may still have them"
    )]
    Trimmed,
}

/// The state that `redoubt status` shows while this replay leaves the archive to another replay.
const STANDBY: &str = "standby";

/// The writer's progress.
#[derive(Clone, Debug, Default)]
struct WriterProgress {
    /// The newest object's header.
    last: Option<Span>,
    /// Whether archiving is failing. The log has the reason.
    failing: bool,
    /// Whether this writer waits because another replay may be writing the archive.
    standby: bool,
    /// Whether the store has no conditional writes. Other replays then stand by only while this writer reports itself.
    needs_single_writer: bool,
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
            Err(e) => tracing::warn!("archiving waits until the journal answers: {e}"),
        }
        env.sleep(RETRY_PAUSE).await;
    };
    let url = archive.url().to_owned();
    let archive = archive.journal_archive(cluster, &config.journal);
    tracing::info!(url = url.as_str(), %cluster, "archiving the journal");
    let state = watch::Sender::new(WriterProgress::default());
    let job = Job {
        env: env.clone(),
        client,
        archive,
        url,
        config,
    };
    let _bases = env.spawn(bases::archive_bases(job.clone(), state.subscribe()));
    let _settings = env.spawn(settings::archive_settings(job.clone()));
    let _trying = env.spawn(trouble::try_store(job.clone()));
    let verify = |every| env.spawn(verify_periodically(env.clone(), job.archive.clone(), every));
    let _verifying = job.config.verify_every.map(verify);
    let _reporting = env.spawn(report::run(job.clone(), state.subscribe()));
    let writer = ArchiveWriter {
        trouble: Trouble::new(&job),
        job,
        cluster,
        state,
        newest: None,
        lost_last_race: false,
        trimmed_since: None,
        put: None,
        swept_to: Offset::ZERO,
        may_be_shard: true,
    };
    writer.run().await
}

struct ArchiveWriter {
    job: Job,
    cluster: ClusterId,
    state: watch::Sender<WriterProgress>,
    trouble: Trouble,
    /// The name of the newest known object.
    newest: Option<Offset>,
    /// Whether another writer won the race for the last object.
    lost_last_race: bool,
    /// When the writer first found that all responding nodes had trimmed the next bytes to archive.
    trimmed_since: Option<BootTime>,
    /// The write mode, once the store has been tested.
    put: Option<PutPolicy>,
    /// The orphaned pieces before this offset have been removed. A piece is orphaned if no span refers to it.
    swept_to: Offset,
    /// False once the journal was seen with data and without a slot record. Such a journal never becomes a shard.
    may_be_shard: bool,
}

impl ArchiveWriter {
    async fn run(mut self) -> Infallible {
        let mut last_logged = String::new();
        loop {
            let Err(error) = self.write().await;
            // Log once per reason, not once per attempt.
            let text = error.to_string();
            if text != last_logged || !self.state.borrow().failing {
                tracing::error!(
                    "archiving failed, and is retried (see `redoubt health` for the remedy): {text}"
                );
                last_logged.clone_from(&text);
            }
            match error {
                WriteError::Archive(error) => self.store_failed(&error),
                // An election causes these. If they last, the archive becomes late.
                WriteError::Journal(_) | WriteError::SlotRecord(_) => {}
                // An empty journal gets another lineage when it becomes a mirror.
                WriteError::Tail(TailError::Forked { at: Offset::ZERO, .. }) => {}
                _ => {
                    self.state.send_modify(|state| state.failing = true);
                    self.trouble.journal_failed(text).await;
                }
            }
            self.job.env.sleep(RETRY_PAUSE).await;
        }
    }

    async fn write(&mut self) -> Result<Infallible, WriteError> {
        let put = self.put_policy().await?;
        loop {
            let next = self.find_next_span().await?;
            self.remove_orphaned_pieces(next.name).await?;
            if self.state.borrow().failing && self.is_tail(next.start.at).await {
                self.succeeded();
            }
            self.write_until_race_lost(next, put).await?;
            self.succeeded();
        }
    }

    /// Whether the journal ends at `at`, so that nothing is left to write.
    async fn is_tail(&self, at: Offset) -> bool {
        let journal = self.job.client.describe(RPC_DEADLINE).await;
        journal.is_ok_and(|journal| journal.position.tail <= at)
    }

    fn store_failed(&mut self, error: &ArchiveError) {
        self.state.send_modify(|state| state.failing = true);
        self.trouble.store_failed(error);
    }

    fn succeeded(&mut self) {
        self.state
            .send_if_modified(|state| std::mem::take(&mut state.failing));
        self.trouble.succeeded();
    }

    /// Returns the write mode for this store. If the store has no conditional writes, first waits until no other replay archives there.
    async fn put_policy(&mut self) -> Result<PutPolicy, WriteError> {
        if let Some(put) = self.put {
            return Ok(put);
        }
        let put = if self.job.archive.can_put_once().await? {
            PutPolicy::CreateOnly
        } else {
            tracing::warn!(
                "the object store ignores conditional writes (If-None-Match), so only one replay archives there at a time, and the others stand \
                 by (docs/guides/archive.md)"
            );
            self.state
                .send_modify(|state| (state.standby, state.needs_single_writer) = (true, true));
            self.stand_by().await;
            self.state.send_modify(|state| state.standby = false);
            PutPolicy::Overwrite
        };
        self.put = Some(put);
        Ok(put)
    }

    /// Waits until the journal's nodes report no other replay that archives to the same URL.
    async fn stand_by(&self) {
        let mut last_logged = String::new();
        loop {
            // During the pause, another replay that started at the same time can report itself to the nodes. The pause also lets the last
            // uploads of a stopped replay arrive.
            self.job.env.sleep(STANDBY_PAUSE).await;
            let responses = self.job.client.status().await;
            let statuses = Vec::from_iter(responses.iter().filter_map(|(_, node)| node.as_ref().ok()));
            if 2 * statuses.len() <= responses.len() {
                continue;
            }
            let reports = statuses.iter().flat_map(|node| &node.replicas);
            let same_url = reports.filter(|(_, report, _)| report.address == self.job.url);
            let own_name = &self.job.config.name;
            let has_priority =
                |replay: &String, report: &ReplicaReport| report.state != STANDBY || replay < own_name;
            let mut others =
                same_url.filter(|(replay, report, _)| replay != own_name && has_priority(replay, report));
            let Some((other, ..)) = others.next() else {
                return;
            };
            if *other != last_logged {
                tracing::info!(other, "standing by: another replay writes this archive");
                last_logged.clone_from(other);
            }
        }
    }

    /// Removes orphaned pieces, which no span refers to. A writer leaves such pieces when it is killed or loses a race. Keeps the pieces
    /// from `end` on, because a writer may yet write their span.
    async fn remove_orphaned_pieces(&mut self, end: Offset) -> Result<(), WriteError> {
        for (name, mut pieces) in self.job.archive.pieces(self.swept_to).await? {
            if name >= end {
                break;
            }
            match self.job.archive.span(name).await {
                Ok(span) => pieces.retain(|name| span.pieces.iter().all(|piece| piece.name != *name)),
                Err(e) if e.is_not_found() => {}
                Err(e) => return Err(e.into()),
            }
            for name in pieces {
                self.job.archive.remove_piece(&name).await?;
            }
        }
        self.swept_to = self.swept_to.max(end);
        Ok(())
    }

    /// Finds where the archive continues.
    async fn find_next_span(&mut self) -> Result<NextSpan, WriteError> {
        if let Some(newest) = self.job.archive.spans(self.newest).await?.last() {
            let last = self.job.archive.span(*newest).await?;
            self.newest = Some(*newest);
            self.state.send_modify(|state| state.last = Some(last));
        }
        let (next, have_all_answered) = self.choose().await?;
        if next.leaves_gap() {
            // A gap in the archive is permanent, so wait before leaving one. A node that is briefly unreachable may still have the bytes
            // that the other nodes have trimmed.
            let since = *self.trimmed_since.get_or_insert(self.job.env.now());
            if !have_all_answered
                && self.job.env.now().since(since) < GAP_WAIT_MAX
                && !self.have_all_members_trimmed(next.name).await
            {
                return Err(WriteError::Trimmed);
            }
            // An empty archive may begin anywhere, as it does after an adoption.
            if self.state.borrow().last.is_some() {
                tracing::error!(
                    archived_until = %next.name,
                    goes_on_from = %next.start.at,
                    "the journal was trimmed before it was archived, so the archive has a gap that can't be restored. Raise the nodes' \
                     --retain-seconds, and watch `redoubt health` for a failing archive"
                );
            }
        } else {
            self.trimmed_since = None;
        }
        Ok(next)
    }

    /// Chooses the next object. Also returns whether every node has answered.
    async fn choose(&self) -> Result<(NextSpan, bool), WriteError> {
        let (listed, nodes) = join(self.job.client.bases(), self.describe_nodes()).await;
        let (bases, lowest_beginning) = listed?;
        let last = self.state.borrow().last.clone();
        let end = last.as_ref().map_or(Offset::ZERO, |last| last.end.at);
        let logs = nodes.iter().map(|node| node.beginning..node.position.tail);
        let beginning = next::usable_beginning(logs, end).unwrap_or(lowest_beginning);
        let next = NextSpan::choose(last.as_ref(), beginning, &bases).ok_or(WriteError::NoBase(beginning))?;
        Ok((next, nodes.len() >= self.job.config.endpoints.len()))
    }

    /// Whether every current member says that it has trimmed `offset`. A silent endpoint is then a former member, or a former address.
    async fn have_all_members_trimmed(&self, offset: Offset) -> bool {
        let mut statuses = self
            .job
            .client
            .status()
            .await
            .into_iter()
            .flat_map(|(_, status)| status);
        let Some(confirmed) = statuses.find(|it| it.description.as_ref().is_some_and(|it| it.confirmed))
        else {
            return false;
        };
        let members = confirmed.members.iter();
        let config = ClientConfig {
            endpoints: members.clone().map(|member| member.address.clone()).collect(),
            journal: self.job.config.journal.clone(),
            cluster: self.job.client.cluster(),
        };
        let client = Client::new(self.job.env.clone(), config);
        let answers = join_all(members.map(|member| client.describe_node(&member.address, false))).await;
        answers
            .into_iter()
            .all(|answer| answer.is_ok_and(|log| log.beginning > offset))
    }

    /// Returns the descriptions of the nodes that respond.
    async fn describe_nodes(&self) -> Vec<Description> {
        let endpoints = self.job.config.endpoints.iter();
        let responses =
            join_all(endpoints.map(|endpoint| self.job.client.describe_node(endpoint, false))).await;
        responses.into_iter().flatten().collect()
    }

    /// Writes consecutive objects until another writer wins a race.
    async fn write_until_race_lost(&mut self, mut next: NextSpan, put: PutPolicy) -> Result<(), WriteError> {
        let mut tail = self.job.client.tail(next.start.at, true);
        loop {
            let Some((gathered, pieces)) = self.gather(&mut tail, &next).await? else {
                self.lost_last_race = true;
                return Ok(());
            };
            let shard = self.read_slot_record().await?;
            // Check first whether another writer has won, to avoid uploading a whole object in vain.
            if !self.job.archive.spans(self.newest).await?.is_empty()
                || (put == PutPolicy::Overwrite && self.is_overwritten().await?)
            {
                self.lost_last_race = true;
                return Ok(());
            }
            // A restore needs to know which server version wrote the stream. Record the newest session, or else the last known session.
            let journal = self.job.client.describe(RPC_DEADLINE).await.ok();
            let Some(lineage) = tail.lineage() else {
                continue;
            };
            let span = Span {
                cluster: self.cluster,
                journal: self.job.config.journal.clone(),
                start: gathered.start,
                end: gathered.end,
                captured: gathered.captured,
                lineage: lineage.clone(),
                session: journal.and_then(|j| j.writer.session).or(next.session),
                gaps: next.gaps,
                pieces,
            };
            let object = format::seal_span(&span, shard.as_ref(), gathered.finish());
            self.lost_last_race = !self.put_with_retry(next.name, &object, put).await?;
            if self.lost_last_race {
                return Ok(());
            }
            tracing::debug!(from = %span.start.at, to = %span.end.at, "archived");
            self.newest = Some(next.name);
            next = NextSpan::after(&span);
            self.trouble.succeeded();
            self.state.send_replace(WriterProgress {
                last: Some(span),
                ..WriterProgress::default()
            });
        }
    }

    /// Reads the slot record for the bytes that were just gathered. A record from before the gathering could still list slots whose keys
    /// these bytes delete after a move (S16).
    async fn read_slot_record(&mut self) -> Result<Option<Shard>, WriteError> {
        if !self.may_be_shard {
            return Ok(None);
        }
        let shard = self.job.client.shard(CONFIRM_DEADLINE).await?;
        self.may_be_shard = shard.is_some();
        Ok(shard)
    }

    /// Whether another writer has overwritten the newest object. If so, the next listing looks for the newest object again.
    async fn is_overwritten(&mut self) -> Result<bool, WriteError> {
        let last = self.state.borrow().last.clone();
        let Some((newest, last)) = self.newest.zip(last) else {
            return Ok(false);
        };
        let is_overwritten = self.job.archive.span(newest).await? != last;
        if is_overwritten {
            self.newest = None;
        }
        Ok(is_overwritten)
    }

    /// Writes an object. Returns `false` if the store refused it because it exists.
    async fn put_with_retry(
        &mut self,
        name: Offset,
        object: &[Bytes],
        put: PutPolicy,
    ) -> Result<bool, WriteError> {
        loop {
            match self.job.archive.put_span(name, object, put).await {
                // The failed write may still arrive later and replace the object. So the retry must write the same bytes.
                Err(e) if put == PutPolicy::Overwrite => {
                    tracing::error!(
                        "archiving failed, and is retried (see `redoubt health` for the remedy): {e}"
                    );
                    self.store_failed(&e);
                    self.job.env.sleep(RETRY_PAUSE).await;
                }
                result => return Ok(result?),
            }
        }
    }

    /// Gathers enough entries for a span. If the entries grow too large for one object, writes them as pieces while it gathers. Returns
    /// `None` if another writer wins the race meanwhile.
    async fn gather(
        &self,
        tail: &mut Tailer,
        next: &NextSpan,
    ) -> Result<Option<(SpanBuilder, Vec<Piece>)>, WriteError> {
        let (mut bytes_max, mut age_max) = (self.job.config.bytes_max, self.job.config.age_max);
        if self.lost_last_race {
            // Raise this writer's size and age limits. The other writer then finishes each object first, and keeps winning for as long as
            // it runs.
            bytes_max += bytes_max / 4;
            age_max += age_max / 4;
        }
        if self.state.borrow().failing {
            // The entries are overdue, and only a write shows that the failure has ended.
            age_max = age_max.min(OVERDUE_AGE_MAX);
        }
        let mut builder = SpanBuilder::new(next.start, next.captured);
        let (writer, mut pieces) = (self.job.env.random_nonzero(), Vec::new());
        let piece_bytes = PIECE_SPANS * self.job.config.bytes_max;
        let mut due = None;
        loop {
            let event = match due {
                Some(due_at) if builder.ends_at_boundary() => {
                    let remaining = BootTime::since(due_at, self.job.env.now());
                    if remaining.is_zero() || builder.bytes() >= bytes_max {
                        if !pieces.is_empty() {
                            let piece = builder.take_piece();
                            pieces.push(self.job.archive.put_piece(next.name, writer, piece).await?);
                        }
                        return Ok(Some((builder, pieces)));
                    }
                    match self.job.env.timeout(remaining, tail.next()).await {
                        // Archive the gathered bytes before the gap. The tail returns its error again for the next span.
                        Ok(Err(TailError::BeforeBeginning { .. })) => {
                            due = Some(self.job.env.now());
                            continue;
                        }
                        Ok(event) => event?,
                        Err(_due) => continue,
                    }
                }
                _ => tail.next().await?,
            };
            if let TailEvent::Entry(entry) = event {
                builder.push(&entry)?;
                due.get_or_insert_with(|| self.job.env.now().plus(age_max));
                if builder.overflows(piece_bytes) {
                    let piece = builder.take_piece();
                    pieces.push(self.job.archive.put_piece(next.name, writer, piece).await?);
                    if !self.job.archive.spans(self.newest).await?.is_empty() {
                        return Ok(None);
                    }
                }
            }
        }
    }
}

/// Verifies the whole archive periodically and logs the result.
async fn verify_periodically(env: Env, archive: JournalArchive, every: Duration) {
    // Run the first verification early. Otherwise a replay that restarts every day would never verify the archive.
    env.sleep(every / 24).await;
    let rate = NonZeroU64::new(VERIFY_BYTES_PER_SECOND);
    loop {
        match verify(&env, &archive, rate, |_| ()).await {
            Ok(found) if found.damage.is_empty() => tracing::info!(
                bytes = found.bytes,
                bases = found.bases,
                until = %found.end,
                "the archive was verified, and is intact"
            ),
            Ok(found) => {
                for problem in &found.damage {
                    tracing::error!(
                        "the archive is damaged: {problem}. Restore that object from a copy, or archive to a new place"
                    );
                }
            }
            Err(e) => tracing::warn!("the archive could not be verified: {e}"),
        }
        env.sleep(every).await;
    }
}
