//! Runs one compaction. The new *base* is the RDB of this cell's standby if a second server proves it. Otherwise a *scratch server*, a
//! temporary Redis server, loads the journal and saves the base. That file must match a *live server*: a running replica or the master.

use super::candidates::Candidate;
use super::compactor::Compactor;
use super::error::{CompactionError, Shortage};
use super::evidence::{Content, Evidence, Finding, Stamp};
use super::inspect::inspect;
use super::live_replica::LiveDataset;

use super::pair::{AskedWitness, NoPair, Pair};
use crate::config::{
    COMMIT_DEADLINE, COMPACTION_CONFIRM_DEADLINE, CompactionConfig, LIVE_REPLICA_WAIT, NOTES_PAUSE,
};
use crate::master::Shared;
use crate::scratch::memory::wait_for_exhaustion;
use crate::scratch::{
    OnFailure, RdbContent, Scratch, ScratchError, ServerProgram, check_loads, check_position,
    clear_directory, difference, difference_by_server, uncompared_warning, work_dir,
};
use crate::source::position_after_tail;
use redoubt_client::Description;
use redoubt_env::{planted, simulation};
use redoubt_rdb::{Digest, Summary};
use redoubt_types::{Base, Offset};
use std::path::Path;
use std::time::Duration;

/// The name of the live server's RDB, in a directory of its own.
const LIVE_RDB: &str = "live.rdb";

/// A live server that a scratch server is compared with.
pub(super) struct LiveServer {
    pub(super) server: Candidate,
    pub(super) live: LiveDataset,
    /// The offset of the new base. Only a master's dataset can be ahead of it.
    pub(super) committed: Offset,
    /// The server's stamp when it forked, if it is this cell's standby.
    pub(super) stamp: Option<Stamp>,
}

/// The work of the server that has made a base.
#[derive(Clone, Copy)]
pub(super) enum Cost {
    /// The time in which a scratch server has loaded and saved the dataset, or a standby has saved it.
    Elapsed(Duration),
    /// The CPU time of a standby's save.
    Cpu(Duration),
}

/// A compaction in progress.
pub(super) struct Compaction<'a> {
    pub(super) compactor: &'a Compactor,
    pub(super) shared: &'a Shared,
    pub(super) config: &'a CompactionConfig,
    /// Whether the base may have a format that the master's server can't load.
    pub(super) may_be_one_way: bool,
    /// Receives the progress messages.
    pub(super) progress: &'a (dyn Fn(String) + Send + Sync),
}

impl<'a> Compaction<'a> {
    pub(super) fn new(compactor: &'a Compactor, progress: &'a (dyn Fn(String) + Send + Sync)) -> Self {
        Compaction {
            compactor,
            shared: &compactor.shared,
            config: &compactor.config,
            may_be_one_way: false,
            progress,
        }
    }

    /// Builds a new base, uploads it and commits it. Also returns the cost.
    pub(super) async fn run(self) -> Result<(Base, Cost), CompactionError> {
        let compactor = self.compactor;
        clear_directory(&self.shared.env, &self.config.scratch).await;
        let journal = compactor.describe().await?;
        compactor.change_findings(|findings| findings.forget_outdated(&journal));
        // Another attempt would only make the master fork, which has the only copy of a write.
        if let Some((_, cause)) = compactor.findings().failure {
            return Err(CompactionError::KnownFailure(cause));
        }
        let mut has_run_out = false;
        loop {
            match self.make_base(has_run_out).await {
                // The stream may hold a peak that the live dataset no longer shows.
                Err(CompactionError::Scratch(error @ ScratchError::OutOfMemory)) if !has_run_out => {
                    tracing::warn!("the compaction goes on without a scratch server: {error}");
                    has_run_out = true;
                }
                Err(error @ CompactionError::Scratch(ScratchError::BadBase(..))) => {
                    self.shared.registry().starts.doubts.notify_one();
                    return Err(error);
                }
                done => return done,
            }
        }
    }

    /// Uses the standby's RDB if it can, and otherwise a scratch server. It starts none if one `has_run_out` of memory.
    async fn make_base(&self, has_run_out: bool) -> Result<(Base, Cost), CompactionError> {
        let compactor = self.compactor;
        let env = &self.shared.env;
        let mut waits_until = env.now().plus(LIVE_REPLICA_WAIT);
        let mut pair = loop {
            let pair = compactor.read_pair(self.progress).await;
            let lacks_server = matches!(
                pair,
                Err(NoPair::NoStandby | NoPair::NoWitness | NoPair::Witness(_))
            );
            let (pair, why, may_need_reload) = match pair {
                Ok(pair)
                    if pair.finding == Finding::Proven
                        && !pair.is_qualified
                        && !planted::on("h19_unqualified_standby_supplies") =>
                {
                    (
                        Some(pair),
                        "this cell's standby is not qualified".to_owned(),
                        true,
                    )
                }
                Ok(pair) if pair.finding == Finding::Proven => match self.manifest_of(&pair).await? {
                    Ok(base) => return self.commit_pair(pair, base).await,
                    Err(why) => (
                        Some(pair),
                        format!("the standby's RDB can't be a base: {why}"),
                        false,
                    ),
                },
                Ok(pair) => {
                    let finding = pair.finding;
                    let may_need_reload = matches!(finding, Finding::Differs | Finding::Unqualified);
                    (Some(pair), finding.to_string(), may_need_reload)
                }
                Err(NoPair::Failed(error @ CompactionError::Journal(_))) => return Err(error),
                Err(why) => (None, why.to_string(), matches!(why, NoPair::Unqualified)),
            };
            let shortage = compactor.shortage(&compactor.describe().await?).await;
            if shortage.is_none() && !has_run_out {
                tracing::info!("the compaction uses a scratch server, because {why}");
                break pair;
            }
            if lacks_server {
                // After a takeover or a full sync, a standby needs a moment to come online, and the replays need one to learn of it.
                if env.now() < waits_until {
                    env.sleep(NOTES_PAUSE).await;
                    continue;
                }
                if compactor.declines() {
                    return Err(CompactionError::Declined);
                }
            }
            let no_memory = |instead| match shortage {
                Some(Shortage { needed, free }) => CompactionError::Memory {
                    needed,
                    free,
                    instead,
                },
                None => CompactionError::Killed { instead },
            };
            if !may_need_reload || compactor.has_reloaded() {
                // The standby has only just seen the same bytes as a scratch server would.
                if let Some(pair) =
                    pair.filter(|it| may_need_reload && compactor.qualifies(it.stamp.as_ref()))
                {
                    pair.witness.tell(pair.finding);
                    if pair.finding == Finding::Differs {
                        let why = "another cell's server differs from the journal: follow the remedy in `redoubt status`";
                        return Err(no_memory(why.to_owned()));
                    }
                }
                return Err(no_memory(why));
            }
            drop(pair);
            compactor.reload(self.progress).await.map_err(no_memory)?;
            waits_until = env.now().plus(LIVE_REPLICA_WAIT);
        };
        let mut stores_live_rdb = false;
        loop {
            match self.use_scratch_server(pair.take(), stores_live_rdb).await? {
                Some(done) => return Ok(done),
                None => stores_live_rdb = true,
            }
        }
    }

    /// Returns the manifest of the standby's RDB, or the reason why a server could not continue the stream from that RDB.
    async fn manifest_of(&self, pair: &Pair<'_>) -> Result<Result<Base, String>, CompactionError> {
        let (shared, live) = (self.shared, &pair.live);
        let at = self.committed_offset(&pair.standby, live, &pair.journal).await?;
        let mut position = position_after_tail(&shared.env, &shared.client, &pair.journal, at).await?;
        // The replay has also seen the entries whose small steps back the search has skipped. A much later time is from before a jump.
        position.captured = pair.latest_captured.followed_by(position.captured);
        let checked = check_position(&live.content.summary, live.replid, &position);
        Ok(checked.map(|()| position.manifest(live.replid, &live.content.summary, live.content.checksum)))
    }

    async fn commit_pair(&self, pair: Pair<'_>, base: Base) -> Result<(Base, Cost), CompactionError> {
        self.compactor.standby().qualified = pair.stamp;
        self.compactor.standby().needs_scratch = false;
        pair.witness.tell(Finding::Proven);
        let base = self.commit(base, &pair.rdb, &pair.journal).await?;
        simulation::reached("a standby makes a base");
        tracing::info!("{} has made the new base, without a scratch server", pair.standby);
        self.shared.compaction_counters().from_standby += 1;
        let mut cpu_time = None;
        if let Some(before) = pair.children_time
            && let Ok(after) = inspect(self.shared, self.config, &pair.standby).await
        {
            // A child counts only once the server has noticed its end.
            let after = after.children_time.filter(|after| *after > before);
            cpu_time = after.map(|after| pair.save_time.min(after - before));
        }
        Ok((base, cpu_time.map_or(Cost::Elapsed(pair.save_time), Cost::Cpu)))
    }

    /// Describes the journal, and starts an empty scratch server for it.
    pub(super) async fn start_scratch_server(
        &self,
    ) -> Result<(Description, Scratch, ServerProgram), CompactionError> {
        self.report_progress("starting a scratch server");
        let (shared, journal) = (self.shared, self.compactor.describe().await?);
        let (scratch, program) =
            Scratch::start(&shared.env, &self.config.scratch, &shared.client, &journal).await?;
        Ok((journal, scratch, program))
    }

    /// Makes a base in a scratch server. With a `pair`, the scratch server decides about both its servers.
    ///
    /// Returns `None` if the parser can't read an RDB, and the live server's RDB was not stored. Only a scratch server can compare such files.
    async fn use_scratch_server(
        &self,
        pair: Option<Pair<'_>>,
        stores_live_rdb: bool,
    ) -> Result<Option<(Base, Cost)>, CompactionError> {
        let Compaction { shared, config, .. } = *self;
        let (journal, mut scratch, program) = self.start_scratch_server().await?;
        if let Some(error) = CompactionError::one_way(&program, &journal) {
            // A mirror gets the source's bases, so it needs none of its own to free space.
            let (_, region) = shared
                .client
                .describe_with_region(COMPACTION_CONFIRM_DEADLINE)
                .await?;
            if !self.may_be_one_way || region.is_some_and(|it| !it.own.role.leads()) {
                return Err(error);
            }
        }
        // A dataset that had an unknown type probably still has one.
        let had_unknown_type = journal
            .base
            .as_ref()
            .is_some_and(|base| base.digest == Digest::UNKNOWN.to_u128());
        let (read, live_dir, witness) = match pair {
            Some(pair) => {
                let read = LiveServer {
                    committed: self.committed_offset(&pair.standby, &pair.live, &journal).await?,
                    server: pair.standby,
                    live: pair.live,
                    stamp: pair.stamp,
                };
                (read, Some(pair.dir), Some(pair.witness))
            }
            None => {
                let dir = match stores_live_rdb || had_unknown_type {
                    true => Some(work_dir(&shared.env, &config.scratch).await?),
                    false => None,
                };
                let path = dir.as_ref().map(|dir| dir.path.join(LIVE_RDB));
                let read = self.read_live_server(&journal, &program, path.as_deref()).await?;
                (read, dir, None)
            }
        };
        let (server, live, at) = (&read.server, &read.live, read.committed);
        let lacks_file = |content: &RdbContent| content.unparsed.is_some() && live_dir.is_none();
        if lacks_file(&live.content) {
            return Ok(None);
        }
        // If the live server is the master, its data may include writes that are not committed yet. The comparison needs those writes, so
        // read them now. The master's backlog may have dropped them by the time the base is saved.
        let mut uncommitted = None;
        if at < live.at {
            let part = (live.replid, at..live.at);
            uncommitted = Some(self.read_master_stream(server, part).await?);
        }
        let saved = scratch.save_at(
            &shared.client,
            (journal.base.clone(), at),
            OnFailure::Refuse,
            self.progress,
        );
        let saved = tokio::select! {
            biased;
            saved = saved => saved?,
            () = wait_for_exhaustion(&shared.env) => return Err(ScratchError::OutOfMemory.into()),
        };
        let mut content_ahead = None;
        if let Some(stream) = uncommitted {
            self.report_progress(
                "sending the master's uncommitted writes to the scratch server, only for the comparison",
            );
            content_ahead = Some(scratch.content_ahead(&stream, saved.replid, at..live.at).await?);
        }
        let content = scratch.finish(&saved, self.progress).await?;
        if !is_readable_by(&content.summary, &live.content.summary) {
            let format_version = |s: &Summary| format!("{} {}", s.magic, s.version);
            return Err(CompactionError::Unfit(format!(
                "it writes RDB version {}, but {server} writes {}, so that server may be unable to read the new base",
                format_version(&content.summary),
                format_version(&live.content.summary)
            )));
        }
        // Even a journal that needs space gets no base at which the master would exit.
        if let Some(module) = program
            .newer_module(&journal)
            .filter(|_| content.summary.unread.digest != live.content.summary.unread.digest)
        {
            return Err(CompactionError::NewerModule(module));
        }
        let compared = content_ahead.as_ref().unwrap_or(&content);
        if lacks_file(compared) {
            return Ok(None);
        }
        // The scratch server lacks a later repair, so it would blame a server that is right.
        let repair_of = |journal: &Description| journal.base.as_ref().and_then(Base::repair);
        if repair_of(&self.compactor.describe().await?) != repair_of(&journal) {
            return Err(CompactionError::BaseReplaced);
        }
        self.judge_servers(compared, &read, witness);
        self.compare(server, compared, live).await?;
        drop(live_dir);
        let base = saved
            .position
            .manifest(live.replid, &content.summary, content.checksum);
        let base = self.commit(base, &scratch.rdb(), &journal).await?;
        Ok(Some((base, Cost::Elapsed(saved.dataset_time))))
    }

    /// Qualifies the standby and the witness's server, if they match the scratch server's RDB.
    fn judge_servers(&self, scratch: &RdbContent, read: &LiveServer, witness: Option<AskedWitness<'_>>) {
        let scratch = Evidence {
            content: Content::of(scratch),
            is_qualified: true,
        };
        let live = self.compactor.evidence(&read.live.content, None);
        let mut standby = self.compactor.standby();
        standby.needs_scratch = live.content.is_none() || !read.live.content.summary.checksummed;
        let finding = scratch.compare(&live);
        standby.qualified = read.stamp.clone().filter(|_| finding == Finding::Proven);
        if let Some(witness) = witness {
            let finding = scratch.compare(&witness.evidence);
            witness.tell(finding);
        }
    }

    /// Uploads the file `rdb`, and makes it the base in place of that of `journal`. The new base carries the mark of the last repair on.
    async fn commit(&self, base: Base, rdb: &Path, journal: &Description) -> Result<Base, CompactionError> {
        let base = base.marked(journal.base.as_ref().and_then(Base::repair));
        self.upload(&base, rdb).await?;
        self.commit_uploaded(&base, journal).await?;
        Ok(base)
    }

    /// Uploads the file `rdb`, unless a server refuses it. The check comes first, because the nodes may keep an uploaded base for restores.
    pub(super) async fn upload(&self, base: &Base, rdb: &Path) -> Result<(), CompactionError> {
        self.report_progress("checking that a server loads the new base");
        let warn = |text: String| tracing::warn!("{}", text.trim_start_matches("warning: "));
        if let Err(refused) = check_loads(&self.shared.env, &self.config.scratch, rdb, &warn).await {
            // The current base may have the same key.
            self.shared.registry().starts.doubts.notify_one();
            return Err(CompactionError::Unloadable(refused));
        }
        let rate = self.config.bytes_per_second_max;
        Ok(self
            .shared
            .client
            .upload_base(base, rdb, rate, |text| self.report_progress(&text))
            .await?)
    }

    pub(super) async fn commit_uploaded(
        &self,
        base: &Base,
        journal: &Description,
    ) -> Result<(), CompactionError> {
        let (client, previous) = (&self.shared.client, journal.base.as_ref().map(|b| b.name));
        self.report_progress("committing the new base to the journal");
        simulation::delay_at("an uploaded base is committed late").await;
        let committed = client.commit_base(base, previous, COMMIT_DEADLINE).await;
        committed.map_err(CompactionError::Commit)
    }

    pub(super) fn report_progress(&self, text: &str) {
        (self.progress)(text.to_owned());
    }

    /// Describes how the dataset of the live `server` differs from the scratch server's `content`, if it does.
    pub(super) async fn find_difference(
        &self,
        server: &Candidate,
        content: &RdbContent,
        theirs: &RdbContent,
    ) -> Result<Option<String>, CompactionError> {
        let unparsed = content.unparsed.as_ref().or(theirs.unparsed.as_ref());
        if let (Some(why), Some(ours), Some(theirs)) = (unparsed, &content.path, &theirs.path) {
            tracing::info!("a scratch server compares the new base with {server}, because {why}");
            self.report_progress("comparing the datasets in a scratch server");
            return Ok(difference_by_server(&self.shared.env, &self.config.scratch, ours, theirs).await?);
        }
        assert!(
            unparsed.is_none(),
            "an unparsed RDB is compared without both files"
        );
        let found = difference(content, theirs);
        if let Some(detail) =
            uncompared_warning(&content.summary, &theirs.summary).filter(|_| found.is_none())
        {
            tracing::warn!(%server, "{detail}");
        }
        Ok(found)
    }

    /// Checks that the scratch server and the live server hold the same data.
    async fn compare(
        &self,
        server: &Candidate,
        content: &RdbContent,
        live: &LiveDataset,
    ) -> Result<(), CompactionError> {
        // This planted bug compares the RDB with itself, so a base that does not match the editlogs would pass (H19).
        let theirs = if planted::on("h19_compared_with_itself") {
            content
        } else {
            &live.content
        };
        let Some(detail) = self.find_difference(server, content, theirs).await? else {
            self.compactor.record_compaction_match(server);
            return Ok(());
        };
        let is_parsed = content.unparsed.is_none() && theirs.unparsed.is_none();
        if server.is_master && is_parsed && content.summary.server == theirs.summary.server {
            self.compactor
                .record_difference(server, live, Some(detail.clone()));
        }
        let (links, own_links) = (&server.links, &server.own_links);
        let (server, at) = (server.to_string(), live.at);
        let name = |s: &Summary| s.server.clone().unwrap_or_else(|| "an unknown server".to_owned());
        let (ours, theirs) = (name(&content.summary), name(&theirs.summary));
        if ours != theirs {
            return Err(CompactionError::DifferentServers {
                server,
                at,
                detail,
                ours,
                theirs,
            });
        }
        if !is_parsed {
            return Err(CompactionError::DigestsDiffer { server, at, detail });
        }
        for address in links {
            self.shared.mark_differing(address, own_links.contains(address));
        }
        Err(CompactionError::Differs {
            server,
            at,
            detail,
            is_reloaded: !links.is_empty(),
        })
    }
}

/// Whether the server that wrote `theirs` can read `ours` (H24).
fn is_readable_by(ours: &Summary, theirs: &Summary) -> bool {
    ours.magic == theirs.magic && ours.version <= theirs.version
}
