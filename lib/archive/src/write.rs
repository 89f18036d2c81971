//! Copies the journal into an archive continuously. This module writes the stream, and starts the other tasks. [`bases`] copies bases,
//! inspects the store and removes expired objects.
//!
//! The stream is stored as a sequence of objects, called *spans*. A span that is too large keeps its entries in further objects, called
//! *pieces*. Each writer of the archive runs in a replay process.
//!
//! If the store has conditional writes, any number of writers may run at once without knowing of each other. An object is created only if
//! no object has its name yet. So when two writers race to create the same object, only one wins. The loser continues from the end of the
//! winner's object. If the store has no conditional writes, a writer waits until no other replay archives there.

mod bases;
pub(crate) mod batch;
mod checks;
mod expiry;
mod job;
mod next;
mod next_base;
mod refill;
mod report;
mod settings;
mod trouble;
mod upload;

pub use job::ArchiveConfig;

use crate::limits::{
    CONFIRM_DEADLINE, GAP_WAIT_MAX, NEW_BEGINNING_PAUSE, OVERDUE_AGE_MAX, RETRY_PAUSE, STANDBY_PAUSE,
};
use crate::store::{Archive, ArchiveError, PutPolicy};
use bytes::Bytes;
use futures_util::future::{join, join_all};
use job::{Job, WriteError, WriterProgress};
use next::NextSpan;
use redoubt_client::{Client, ClientConfig, Description, ReplicaReport, TailError};
use redoubt_env::net::BoxFuture;
use redoubt_env::{Env, planted};
use redoubt_shards::Shard;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, Offset};
use report::STANDBY;
use std::convert::Infallible;
use tokio::sync::watch;
use trouble::Trouble;
use upload::Goal;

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
    let job = Job {
        env: env.clone(),
        client,
        cluster,
        archive,
        url,
        config,
        progress: watch::Sender::default(),
        condition: watch::Sender::default(),
    };
    let _bases = env.spawn(bases::archive_bases(job.clone()));
    let _settings = env.spawn(settings::archive_settings(job.clone()));
    let _trying = env.spawn(trouble::try_store(job.clone()));
    let _results = env.spawn(checks::follow_results(job.clone()));
    let verify = |every| env.spawn(checks::verify_periodically(job.clone(), every));
    let _verifying = job.config.verify_every.map(verify);
    let _reporting = env.spawn(report::run(job.clone()));
    let writer = ArchiveWriter {
        trouble: Trouble::new(&job),
        job,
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
            // An empty journal begins at a later offset after an adoption, and gets another lineage when it becomes a mirror.
            let is_empty = self.job.progress.borrow().last.is_none();
            if matches!(
                error,
                WriteError::Tail(
                    TailError::BeforeBeginning { .. } | TailError::Forked { at: Offset::ZERO, .. }
                )
            ) && is_empty
            {
                tracing::info!("the journal has a new beginning, at which its archive begins too");
                self.job.env.sleep(NEW_BEGINNING_PAUSE).await;
                continue;
            }
            // Log once per reason, not once per attempt.
            let text = error.to_string();
            if text != last_logged || !self.job.progress.borrow().failing {
                tracing::error!(
                    "archiving failed, and is retried (see `redoubt health` for the remedy): {text}"
                );
                last_logged.clone_from(&text);
            }
            match error {
                WriteError::Archive(error) => self.store_failed(&error),
                // An election causes these. If they last, the archive becomes late.
                WriteError::Journal(_) | WriteError::SlotRecord(_) => {}
                _ => {
                    self.job.progress.send_modify(|state| state.failing = true);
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
            if self.job.progress.borrow().failing && self.is_tail(next.start.at).await {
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
        self.job.progress.send_modify(|state| state.failing = true);
        self.trouble.upload_failed(error);
    }

    fn succeeded(&mut self) {
        self.job
            .progress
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
            self.job
                .progress
                .send_modify(|state| (state.standby, state.needs_single_writer) = (true, true));
            self.stand_by().await;
            self.job.progress.send_modify(|state| state.standby = false);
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
            match self.job.archive.short_span(name).await {
                Ok(span) => pieces.retain(|name| span.pieces.iter().all(|piece| piece.name != *name)),
                Err(e) if e.is_not_found() => {}
                Err(e) if e.is_damage() => continue,
                Err(e) => return Err(e.into()),
            }
            for name in pieces {
                match self.job.archive.remove_piece(&name).await {
                    Ok(()) => {}
                    Err(e) if planted::on("archive_needs_to_delete") => return Err(e.into()),
                    // A backup is safer with a key that can't delete. An orphan costs only space.
                    Err(e) => {
                        tracing::info!("the archive keeps an unused object: {e}");
                        break;
                    }
                }
            }
        }
        self.swept_to = self.swept_to.max(end);
        Ok(())
    }

    /// Finds where the archive continues.
    async fn find_next_span(&mut self) -> Result<NextSpan, WriteError> {
        let archive = &self.job.archive;
        if let Some(newest) = archive.newest_span(self.newest).await? {
            let last = match archive.span(newest).await {
                // The nodes have every step that the store may have lost.
                Err(error) if error.is_damage() => {
                    archive.remember(self.job.client.describe(CONFIRM_DEADLINE).await?.lineage);
                    archive.span(newest).await?
                }
                read => read?,
            };
            self.newest = Some(newest);
            self.job.progress.send_modify(|state| state.last = Some(last));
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
            if self.job.progress.borrow().last.is_some() {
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
        let last = self.job.progress.borrow().last.clone();
        let end = last.as_ref().map_or(Offset::ZERO, |last| last.end.at);
        let logs = nodes.iter().map(|node| node.beginning..node.position.tail);
        let beginning = next::usable_beginning(logs, end).unwrap_or(lowest_beginning);
        let next = NextSpan::choose(last.as_ref(), beginning, &bases).ok_or(WriteError::NoBase(beginning))?;
        Ok((next, nodes.len() >= self.job.config.endpoints.len()))
    }

    /// Whether every current member says that it has trimmed `offset`. A silent endpoint is then a former member, or a former address.
    async fn have_all_members_trimmed(&self, offset: Offset) -> bool {
        let responses = self.job.client.status().await;
        let mut statuses = responses.into_iter().flat_map(|(_, status)| status);
        let Some(confirmed) = statuses.find(|it| it.confirmed().is_some()) else {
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
            let Some(gathered) = upload::gather(&self.job, &mut tail, &next, self.goal()).await? else {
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
            let Some(lineage) = tail.lineage().cloned() else {
                continue;
            };
            let (span, object) = upload::seal(&self.job, lineage, &next, gathered, shard).await?;
            self.lost_last_race = !self.put_with_retry(next.name, &object, put).await?;
            if self.lost_last_race {
                return Ok(());
            }
            tracing::debug!(from = %span.start.at, to = %span.end.at, "archived");
            self.newest = Some(next.name);
            next = NextSpan::after(&span);
            self.trouble.succeeded();
            self.job.progress.send_replace(WriterProgress {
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
        let last = self.job.progress.borrow().last.clone();
        let Some((newest, last)) = self.newest.zip(last) else {
            return Ok(false);
        };
        let is_overwritten = match self.job.archive.span(newest).await {
            // The inspection uploads a lost object again.
            Err(e) if e.is_not_found() => false,
            stored => stored? != last,
        };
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

    /// Returns the limits of the next object.
    fn goal(&self) -> Goal {
        let (mut bytes_max, mut age_max) = (self.job.config.bytes_max, self.job.config.age_max);
        if self.lost_last_race {
            // Raise this writer's size and age limits. The other writer then finishes each object first, and keeps winning for as long as
            // it runs.
            bytes_max += bytes_max / 4;
            age_max += age_max / 4;
        }
        if self.job.progress.borrow().failing {
            // The entries are overdue, and only a write shows that the failure has ended.
            age_max = age_max.min(OVERDUE_AGE_MAX);
        }
        Goal::Newest {
            bytes_max,
            age_max,
            after: self.newest,
        }
    }
}
