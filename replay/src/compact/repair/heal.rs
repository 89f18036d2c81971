//! Carries out one automatic repair, within the [rules](super::rules).
//!
//! The master forks, and a scratch server replays the journal up to that fork. The journal's values of the differing keys are saved. If a
//! command has failed, the master's RDB then becomes the base. Otherwise the master writes those keys to its stream.

use super::replaced;
use super::rules::{Comparison, Obstacle, Plan, Situation};
use super::tasks::wait_for_other;
use crate::compact::build::{Compaction, LiveServer};
use crate::compact::error::CompactionError;
use crate::compact::inspect::{Inspector, inspect};
use crate::compact::live_replica::LiveError;
use crate::compact::servers::servers;
use crate::config::COMPACTION_CONFIRM_DEADLINE;
use crate::scratch::memory::{free_bytes, wait_for_shortage};
use crate::scratch::{OnFailure, RdbContent, Scratch, ServerProgram, difference};
use redoubt_client::Description;
use redoubt_env::simulation;
use redoubt_rdb::KeyName;
use redoubt_resp::compatibility::ServerCapabilities;
use redoubt_resp::info::ServerInfo;
use redoubt_types::{Base, Db, ReplId};
use std::path::Path;

/// The most keys that the log line of a repair names.
const LOGGED_KEYS_MAX: usize = 100;
/// The rewrites bypass the proxy's backpressure. So they wait for the journal after this many bytes.
const UNCOMMITTED_BYTES_MAX: u64 = 1 << 20;

type Key = (Db, Vec<u8>);

/// The result of an attempt that has met no obstacle.
pub(super) enum Outcome {
    Repaired,
    NoFault,
}

/// The journal's side of a comparison with the master.
struct Replayed {
    content: RdbContent,
    /// A clause about the commands that have failed.
    failure: Option<String>,
    keys: Vec<Key>,
    plan: Plan,
}

impl From<CompactionError> for Obstacle {
    fn from(error: CompactionError) -> Self {
        match error {
            CompactionError::MasterChanged => Obstacle::NotCurrent,
            error => Obstacle::Failed(error.to_string()),
        }
    }
}

impl Compaction<'_> {
    /// Repairs the fault in the findings. Sets `has_forked` before it makes the master fork.
    pub(super) async fn heal(&self, has_forked: &mut bool) -> Result<Outcome, Obstacle> {
        let (compactor, env) = (self.compactor, &self.shared.env);
        // An administrator's order may have had the turn first.
        let journal = compactor.describe().await?;
        compactor.change_findings(|findings| findings.forget_outdated(&journal));
        if !compactor.findings().has_fault() {
            return Ok(Outcome::NoFault);
        }
        let no_directory = || Obstacle::Unsaved("the replay has no directory for them".to_owned());
        let aside_dir = compactor.aside_dir.as_ref().ok_or_else(no_directory)?;
        let (journal, mut scratch, program) = self.start_scratch_server().await?;
        self.check_memory(&journal).await?;
        self.check_situation(&program, None).await?;
        *has_forked = true;
        let (master, dir) = self.read_master(&program).await?;
        let (replid, at) = (master.live.replid, master.live.at);
        let replayed = tokio::select! {
            biased;
            replayed = self.replay_to_fork(&master, &mut scratch, &journal) => replayed?,
            () = wait_for_other(compactor, Base::repair) => return Err(CompactionError::BaseReplaced.into()),
            () = wait_for_shortage(env), if !simulation::is_active() => {
                return Err(CompactionError::MemoryRanOut.into());
            }
        };
        if replayed.plan == Plan::Nothing {
            compactor.record_match();
            return Ok(Outcome::NoFault);
        }
        self.check_situation(&program, Some(replid)).await?;
        let (keys, source) = (&replayed.keys, (scratch.rdb(), replayed.content.summary.version));
        let file = replaced::save(env, source, keys, (aside_dir, journal.cluster, at)).await;
        let file = file.map_err(|error| Obstacle::Unsaved(error.to_string()))?;
        drop(scratch);
        let (file, mut kept) = (file.as_deref(), 0);
        let repaired = match replayed.plan {
            Plan::BaseFromMaster => self.make_base_of(master, &dir.path, &program).await,
            _ => self.rewrite(&master, keys, &program, &mut kept).await,
        };
        drop(dir);
        // A refusal may repeat for ever, and its files must not push out those of real repairs.
        let is_unchanged = kept == 0 && matches!(repaired, Err(Obstacle::Refused(_)));
        let needless = file.filter(|_| is_unchanged);
        replaced::remove_needless(env, (aside_dir, journal.cluster), needless).await;
        match &replayed.failure {
            Some(failure) if repaired.is_ok() => self.record_repair(Some(failure), keys, file),
            None if kept > 0 => self.record_repair(None, &keys[..kept], file),
            _ => {}
        }
        repaired?;
        // A client may have copied a differing value meanwhile. So only another comparison ends the finding.
        if replayed.plan == Plan::RewriteKeys
            && let Err(error) = self.compare_master().await
        {
            tracing::warn!(
                "the master is not compared after its repair: {}",
                compactor.explain(&error)
            );
        }
        Ok(Outcome::Repaired)
    }

    /// Gathers the present facts, and checks them. `forked` is the replid of the master's RDB.
    async fn check_situation(&self, program: &ServerProgram, forked: Option<ReplId>) -> Result<(), Obstacle> {
        let shared = self.shared;
        let master = servers(shared).master().ok_or(Obstacle::NotCurrent)?;
        let state = inspect(shared, self.config, &master).await?;
        let shard = shared.client.shard(COMPACTION_CONFIRM_DEADLINE).await;
        let shard = shard.map_err(|error| Obstacle::Failed(error.to_string()))?;
        let journal = self.compactor.describe().await?;
        let session = journal
            .writer
            .session
            .as_ref()
            .filter(|_| journal.writer.serves());
        let name = |server: &ServerInfo| ServerCapabilities::new(server, 0, Vec::new()).name();
        let situation = Situation {
            serving: session.map(|session| (session.run_id, journal.lineage.last().replid)),
            reached: state.master_replid.map(|replid| (state.identity.run_id, replid)),
            forked,
            master: name(&state.identity),
            scratch: name(&program.identity),
            extra_module: program.newer_module(&journal),
            dataset_bytes: state.dataset_bytes,
            // The replay usually runs on the master's host.
            free_bytes: free_bytes(&shared.env).into_iter().chain(state.spare_bytes).min(),
            slots_move: shard.is_some_and(|shard| shard.record.is_moving()),
        };
        situation.check()
    }

    /// Replays the journal up to the master's fork, updates the findings, and decides about the repair.
    async fn replay_to_fork(
        &self,
        master: &LiveServer,
        scratch: &mut Scratch,
        journal: &Description,
    ) -> Result<Replayed, Obstacle> {
        let (compactor, live) = (self.compactor, &master.live);
        // A full journal would first need a base that skips commands, and that needs consent.
        if master.committed < live.at {
            return Err(CompactionError::Uncommitted.into());
        }
        let span = (self.base_before(live.at, journal).await, live.at);
        let replaying = async {
            let client = &self.shared.client;
            let saved = scratch
                .save_at(client, span, OnFailure::Skip, self.progress)
                .await?;
            let content = scratch.finish(&saved, self.progress).await?;
            let keys = self.keys_between(&content, &live.content).await?;
            Ok::<_, CompactionError>((saved.failed, content, keys))
        };
        let (failed, content, keys) = replaying.await?;
        let has_unknown_type = content.unparsed.is_some() || live.content.unparsed.is_some();
        let detail = (!has_unknown_type).then(|| difference(&content, &live.content));
        let (detail, findings) = (detail.flatten(), compactor.findings());
        let comparison = Comparison {
            expects_failure: findings.failure.is_some(),
            has_failure: failed.is_some(),
            has_unknown_type,
            differs: detail.is_some(),
            differing_keys: keys.len(),
            has_other_functions: content.summary.functions != live.content.summary.functions,
        };
        let failure = failed.map(|failed| (failed.from, failed.to_string()));
        if failure.is_some() {
            compactor.change_findings(|findings| findings.failure.clone_from(&failure));
        } else if detail.is_some() && findings.difference.is_some() {
            compactor.record_difference(&master.server, live, detail);
        }
        Ok(Replayed {
            content,
            failure: failure.map(|(_, clause)| clause),
            keys,
            plan: comparison.plan()?,
        })
    }

    async fn make_base_of(
        &self,
        master: LiveServer,
        dir: &Path,
        program: &ServerProgram,
    ) -> Result<(), Obstacle> {
        let (base, journal) = self.upload_master(master.live, dir, true).await?;
        self.check_situation(program, Some(base.replid)).await?;
        self.commit_master(&base, &journal).await?;
        self.compactor.change_findings(|findings| findings.failure = None);
        Ok(())
    }

    /// Makes the master write its present state of `keys` to its stream, and counts them in `written`. The journal refuses the stream of a
    /// deposed master, so these writes need no further fence.
    async fn rewrite(
        &self,
        master: &LiveServer,
        keys: &[Key],
        program: &ServerProgram,
        written: &mut usize,
    ) -> Result<(), Obstacle> {
        let mut server = Inspector::connect(self.shared, self.config, &master.server).await?;
        let (replid, mut committed) = (Some(master.live.replid), master.live.at);
        let mut end = committed;
        for (db, key) in keys {
            if *written == 0 || end.since(committed) > Some(UNCOMMITTED_BYTES_MAX) {
                self.wait_for_commit(replid, |journal| journal.position.tail >= end)
                    .await?;
                self.check_situation(program, replid).await?;
                committed = end;
            }
            server.rewrite_key(*db, key).await.map_err(|error| match error {
                CompactionError::Live {
                    source: LiveError::Refused(why),
                    ..
                } => Obstacle::Refused(why),
                error => error.into(),
            })?;
            *written += 1;
            end = server.offset().await?;
        }
        self.wait_for_commit(replid, |journal| journal.position.tail >= end)
            .await?;
        Ok(())
    }

    /// Logs and counts a repair that has kept the master's state of `keys`. `file` has the journal's former values.
    fn record_repair(&self, failure: Option<&str>, keys: &[Key], file: Option<&Path>) {
        let mut counters = self.shared.compaction_counters();
        counters.repaired_keys += keys.len() as u64;
        match failure {
            Some(_) => counters.repaired_failures += 1,
            None => counters.repaired_differences += 1,
        }
        drop(counters);
        simulation::reached(match failure {
            Some(_) => "a failed command is repaired automatically",
            None => "a differing key is rewritten",
        });
        let names = keys.iter().take(LOGGED_KEYS_MAX);
        let names = Vec::from_iter(names.map(|(db, key)| KeyName::new(*db, key).to_string()));
        let undo = file.map_or(String::new(), |file| {
            format!(
                ". `redoubt restore --saved {} --replace --into …` brings the journal's values back",
                file.display()
            )
        });
        tracing::warn!(
            keys = keys.len(),
            "the journal is repaired with the master's data, because {}. The differing keys were [{}]{undo}",
            failure.unwrap_or("the master differed"),
            names.join(", ")
        );
    }
}
