//! Compares the master with the journal, and makes the two bases that have no second witness.

use crate::compact::build::{Compaction, LiveServer};
use crate::compact::compactor::Compactor;
use crate::compact::error::CompactionError;
use crate::compact::inspect::inspect;
use crate::compact::live_replica::LiveDataset;
use crate::compact::servers::{fork, live_error, servers};
use crate::config::{COMMIT_DEADLINE, COMMIT_POLL_EVERY};
use crate::scratch::{
    OnFailure, RdbContent, Scratch, ScratchError, ServerProgram, WorkDir, check_position, differing_keys,
    set_stream_db, work_dir,
};
use crate::source::{Moment, StreamPosition, find_position};
use bytes::Bytes;
use redoubt_client::{Description, RepairResult};
use redoubt_env::simulation;
use redoubt_rdb::KeyName;
use redoubt_types::{Base, Db, Offset, Repair, RepairKind, ReplId};
use std::path::Path;
use std::time::Duration;

/// The name of the master's RDB, in a directory of its own.
const MASTER_RDB: &str = "master.rdb";
/// The most bytes of key names in a result. It must fit into one message.
const NAMES_BYTES_MAX: usize = 1 << 20;
/// The most differing keys that the report of a base lists.
const LISTED_KEYS_MAX: usize = 100;
const BASE_POLL_EVERY: Duration = Duration::from_secs(1);

fn base_at(journal: &Description) -> Offset {
    journal.base.as_ref().map_or(Offset::ZERO, Base::at)
}

/// Waits until the journal has a base with another `property`.
pub(super) async fn wait_for_other<T: PartialEq>(
    compactor: &Compactor,
    property: impl Fn(&Base) -> Option<T>,
) {
    let mut first = None;
    loop {
        if let Ok(journal) = compactor.describe().await {
            let current = journal.base.as_ref().and_then(&property);
            if first.as_ref().is_some_and(|first| *first != current) {
                return;
            }
            first = Some(current);
        }
        compactor.shared.env.sleep(BASE_POLL_EVERY).await;
    }
}

impl Compaction<'_> {
    /// Replays the journal in a scratch server, only to see whether a command fails.
    pub(super) async fn replay_journal(&self) -> Result<(), CompactionError> {
        let (journal, mut scratch, _) = self.start_scratch_server().await?;
        self.check_memory(&journal).await?;
        let (client, base) = (&self.shared.client, journal.base);
        let fed = scratch.feed(
            client,
            (base, journal.position.tail),
            OnFailure::Refuse,
            self.progress,
        );
        Ok(fed.await.map(drop)?)
    }

    /// Compares the master with a scratch server, records the finding, and returns the keys that differ.
    pub(super) async fn compare_master(&self) -> Result<RepairResult, CompactionError> {
        let (journal, mut scratch, program) = self.start_scratch_server().await?;
        self.check_memory(&journal).await?;
        let (master, _dir) = self.read_master(&program).await?;
        let (live, client) = (&master.live, &self.shared.client);
        if master.committed < live.at {
            return Err(CompactionError::Uncommitted);
        }
        let base = self.base_before(live.at, &journal).await;
        let saved = scratch
            .save_at(client, (base, live.at), OnFailure::Refuse, self.progress)
            .await?;
        let content = scratch.finish(&saved, self.progress).await?;
        let mut result = RepairResult::default();
        let Some(detail) = self
            .find_difference(&master.server, &content, &live.content)
            .await?
        else {
            self.compactor.record_match();
            return Ok(result);
        };
        simulation::reached("a comparison names the master's differing keys");
        let mut room = NAMES_BYTES_MAX;
        for (db, name) in self.keys_between(&content, &live.content).await? {
            if let Some(rest) = room.checked_sub(name.len() + size_of::<Db>()) {
                room = rest;
                result.keys.push((db, Bytes::from(name)));
            }
        }
        (result.master_differs, result.lines) = (true, vec![detail.clone()]);
        self.compactor
            .record_difference(&master.server, live, Some(detail));
        Ok(result)
    }

    /// Returns the newest base up to the offset `at`. Other replays go on compacting, so the nodes may have removed the base of `journal`.
    pub(super) async fn base_before(&self, at: Offset, journal: &Description) -> Option<Base> {
        let (mut bases, _) = self.shared.client.bases().await.unwrap_or_default();
        // A node may hold the base of a repair that was never committed.
        bases.retain(|base| base.repair() == journal.base.as_ref().and_then(Base::repair));
        bases.extend(journal.base.clone());
        bases
            .into_iter()
            .filter(|base| base.at() <= at)
            .max_by_key(Base::at)
    }

    /// Makes the master's dataset the base.
    pub(super) async fn base_from_master(&self) -> Result<RepairResult, CompactionError> {
        // Even an idle master writes a PING every ten seconds. A full journal has a stream after its base.
        self.wait_for_commit(None, |journal| journal.position.tail > base_at(journal))
            .await?;
        let (journal, mut scratch, program) = self.start_scratch_server().await?;
        let memory = self.check_memory(&journal).await;
        let (master, dir) = self.read_master(&program).await?;
        let (at, mut result) = (master.live.at, RepairResult::default());
        let has_memory = match memory {
            Ok(()) => true,
            Err(error) if master.committed < at => return Err(error),
            Err(_) => false,
        };
        result.lines = match has_memory {
            true => self.replay_beside(&master, &mut scratch, &journal).await?,
            false => vec![
                "no scratch server has checked the base, because the replay's host lacks the memory"
                    .to_owned(),
            ],
        };
        drop(scratch);
        let (base, journal) = self.upload_master(master.live, &dir.path, has_memory).await?;
        self.commit_master(&base, &journal).await?;
        Ok(result)
    }

    /// Uploads the master's RDB in `dir` as a repair's base. Returns that base, and the journal whose base it must replace.
    pub(super) async fn upload_master(
        &self,
        live: LiveDataset,
        dir: &Path,
        has_memory: bool,
    ) -> Result<(Base, Description), CompactionError> {
        let (replid, at) = (live.replid, live.at);
        let journal = self
            .wait_for_commit(Some(replid), |journal| journal.position.tail >= at)
            .await?;
        let (env, client, rdb) = (&self.shared.env, &self.shared.client, dir.join(MASTER_RDB));
        let from = StreamPosition::at_base(journal.base.as_ref());
        let position = find_position(env, client, from, Moment::Tail, at).await?;
        let mut content = live.content;
        // A master forgets the selected database at each fork, and names database 0 until its next write.
        if check_position(&content.summary, replid, &position).is_err() {
            content = set_stream_db(env, &rdb, position.db)
                .await
                .map_err(ScratchError::from)?;
        }
        check_position(&content.summary, replid, &position).map_err(CompactionError::MasterRdb)?;
        let base = position.manifest(replid, &content.summary, content.checksum);
        let repair = Repair::by(&base, RepairKind::FromMaster);
        let base = base.marked(Some(repair));
        self.upload(&base, &rdb).await?;
        if has_memory {
            self.report_progress("checking that a scratch server loads the master's dataset");
            let (_, mut scratch, _) = self.start_scratch_server().await?;
            let start = (Some(base.clone()), at);
            scratch
                .feed(client, start, OnFailure::Refuse, self.progress)
                .await?;
        }
        Ok((base, journal))
    }

    /// Commits the result of [`Compaction::upload_master`].
    pub(super) async fn commit_master(
        &self,
        base: &Base,
        journal: &Description,
    ) -> Result<(), CompactionError> {
        self.commit_repair(base, journal).await?;
        simulation::reached("the master makes a base");
        self.compactor.record_match();
        Ok(())
    }

    /// Replays the journal up to the committed part of the master's dataset. Returns lines about the failed commands and the differing keys.
    ///
    /// A full journal can't commit the rest of that dataset, and no base may hold uncommitted writes. So the replayed dataset becomes the
    /// base for a moment, which frees the space.
    async fn replay_beside(
        &self,
        master: &LiveServer,
        scratch: &mut Scratch,
        journal: &Description,
    ) -> Result<Vec<String>, CompactionError> {
        let (live, span) = (
            &master.live,
            (
                self.base_before(master.committed, journal).await,
                master.committed,
            ),
        );
        let saved = scratch
            .save_at(&self.shared.client, span, OnFailure::Skip, self.progress)
            .await?;
        let content = scratch.finish(&saved, self.progress).await?;
        let mut lines = Vec::from_iter(saved.failed.iter().map(ToString::to_string));
        if master.committed == live.at {
            let keys = self.keys_between(&content, &live.content).await?;
            let listed = keys.iter().take(LISTED_KEYS_MAX);
            lines.extend(
                listed.map(|(db, key)| format!("kept the master's state of key {}", KeyName::new(*db, key))),
            );
            lines.extend((keys.len() > LISTED_KEYS_MAX).then(|| "and of further keys".to_owned()));
        } else if self.compactor.describe().await?.position.tail < live.at
            && master.committed > base_at(journal)
        {
            // The stream's fault is hidden from now on, so this finding must protect the master if the second base fails.
            self.compactor.record_difference(&master.server, live, None);
            let base = saved
                .position
                .manifest(live.replid, &content.summary, content.checksum);
            self.store_skipping_base(base, &scratch.rdb(), journal).await?;
        }
        Ok(lines)
    }

    /// Makes a base at the tail, without the commands that fail.
    pub(super) async fn skip_failed_commands(&self) -> Result<RepairResult, CompactionError> {
        let (journal, mut scratch, program) = self.start_scratch_server().await?;
        // The leader refuses this order only while the master's proxy runs.
        if let Some(master) = servers(self.shared).master()
            && let Ok(state) = inspect(self.shared, self.config, &master).await
            && state.master_replid == Some(journal.lineage.last().replid)
        {
            return Err(CompactionError::MasterLives(master.address));
        }
        self.check_memory(&journal).await?;
        let (tail, mut result) = (journal.position.tail, RepairResult::default());
        if let Some(error) = CompactionError::one_way(&program, &journal) {
            return Err(error);
        }
        if tail <= base_at(&journal) {
            return Err(CompactionError::NoFailure);
        }
        let span = (journal.base.clone(), tail);
        let saved = scratch
            .save_at(&self.shared.client, span, OnFailure::Skip, self.progress)
            .await?;
        let content = scratch.finish(&saved, self.progress).await?;
        // A failure may depend on the server's timing, so a clean run makes a base too.
        let clean = || vec!["no command has failed in this replay".to_owned()];
        result.lines = saved.failed.as_ref().map_or_else(clean, |failed| failed.lines());
        if self.compactor.describe().await?.position.tail != tail {
            return Err(CompactionError::MasterChanged);
        }
        let base = saved
            .position
            .manifest(saved.replid, &content.summary, content.checksum);
        self.store_skipping_base(base, &scratch.rdb(), &journal).await?;
        simulation::reached("a base skips a failed command");
        result.lines.iter().for_each(|line| tracing::warn!("{line}"));
        Ok(result)
    }

    async fn store_skipping_base(
        &self,
        base: Base,
        rdb: &Path,
        journal: &Description,
    ) -> Result<(), CompactionError> {
        let repair = Repair::by(&base, RepairKind::SkippedCommands);
        let base = base.marked(Some(repair));
        self.upload(&base, rdb).await?;
        self.commit_repair(&base, journal).await
    }

    /// Commits a repair's base, unless a server has been promoted since that base's offset. Such a server has not loaded the base.
    async fn commit_repair(&self, base: &Base, journal: &Description) -> Result<(), CompactionError> {
        self.wait_for_commit(Some(base.replid), |_| true).await?;
        self.commit_uploaded(base, journal).await?;
        tracing::warn!(at = %base.at(), "the journal has a base without a second witness ({}), so every replica reloads", base.server);
        Ok(())
    }

    /// Waits until the journal `is_ready`, and returns its description. Its newest replid must stay `replid`.
    pub(super) async fn wait_for_commit(
        &self,
        replid: Option<ReplId>,
        is_ready: impl Fn(&Description) -> bool,
    ) -> Result<Description, CompactionError> {
        let env = &self.shared.env;
        let until = env.now().plus(COMMIT_DEADLINE);
        loop {
            let journal = self.compactor.describe().await?;
            if replid.is_some_and(|replid| replid != journal.lineage.last().replid) {
                return Err(CompactionError::MasterChanged);
            } else if is_ready(&journal) {
                return Ok(journal);
            } else if env.now() > until {
                return Err(CompactionError::Uncommitted);
            }
            self.report_progress("waiting until the journal has the master's last writes");
            env.sleep(COMMIT_POLL_EVERY).await;
        }
    }

    /// Makes the master fork, and stores its RDB.
    pub(super) async fn read_master(
        &self,
        program: &ServerProgram,
    ) -> Result<(LiveServer, WorkDir), CompactionError> {
        let (shared, config) = (self.shared, self.config);
        let server = servers(shared).master().ok_or(CompactionError::MasterChanged)?;
        let dir = work_dir(&shared.env, &config.scratch).await?;
        self.report_progress(&format!("reading the dataset of {server}"));
        let forked = fork(shared, config, &server, program.identity.announced_version()).await?;
        let live = forked.read(Some(&dir.path.join(MASTER_RDB))).await;
        let live = live.map_err(|error| live_error(shared, &server, error))?;
        // A replica has its master's replid too. A server that is promoted gets a new one.
        if inspect(shared, config, &server).await?.master_replid != Some(live.replid) {
            return Err(CompactionError::MasterChanged);
        }
        let read = LiveServer {
            committed: self.wait_until_committed(&server, &live).await?,
            server,
            live,
            stamp: None,
        };
        Ok((read, dir))
    }

    /// Returns the keys in which two stored RDBs differ. It finds none if the parser can't read them.
    pub(super) async fn keys_between(
        &self,
        ours: &RdbContent,
        theirs: &RdbContent,
    ) -> Result<Vec<(Db, Vec<u8>)>, ScratchError> {
        match [ours, theirs].map(|content| content.path.clone().filter(|_| content.unparsed.is_none())) {
            [Some(ours), Some(theirs)] => Ok(differing_keys(&self.shared.env, [ours, theirs]).await?),
            _ => Ok(Vec::new()),
        }
    }

    pub(super) async fn check_memory(&self, journal: &Description) -> Result<(), CompactionError> {
        let shortage = self.compactor.shortage(journal).await;
        shortage.map_or(Ok(()), |shortage| Err(CompactionError::NoRoomForCopy(shortage)))
    }
}
