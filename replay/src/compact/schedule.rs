//! Waits until the leader gives this replay the *turn*: the right to run the next compaction. Every second the replay sends the leader an
//! offer to compact, or the progress of its running compaction.

use super::build::Compaction;
use super::choose::servers;
use crate::config::{COMPACTION_CHECK_EVERY, CompactionConfig};
use crate::master::Shared;
use crate::scratch::{ServerProgram, remove_orphans, version_of};
use futures_util::FutureExt;
use redoubt_client::CompactionReport;
use redoubt_env::Task;
use redoubt_types::limits::{COMPACTION_OFFER_EVERY, RPC_DEADLINE};
use redoubt_types::{BootTime, HolderId};
use std::sync::{Arc, Mutex, PoisonError};

/// A running compaction.
struct RunningCompaction {
    task: Task<Result<(), String>>,
    progress: Arc<Mutex<String>>,
}

/// Checks in advance whether anything prevents this replay from compacting, and keeps the reason. If no replay can compact a journal, that
/// journal is never trimmed. So administrators need a warning before the disks are full.
#[derive(Default)]
struct CompactionBlocker {
    program: Option<ServerProgram>,
    reason: Option<String>,
    checked_at: Option<BootTime>,
}

impl CompactionBlocker {
    /// Repeats the check if it is due.
    async fn refresh(&mut self, shared: &Shared, config: &CompactionConfig) {
        let now = shared.env.now();
        if self
            .checked_at
            .is_some_and(|at| now.since(at) < COMPACTION_CHECK_EVERY)
        {
            return;
        }
        self.checked_at = Some(now);
        let why = self.find_reason(shared, config).await.unwrap_or_else(Some);
        if let Some(why) = why.as_ref().filter(|why| self.reason.as_ref() != Some(why)) {
            tracing::warn!(
                "this replay makes no bases, and unless another one does the journal is never trimmed: {why}; see --redis-server, or say \
                 --fold off"
            );
        }
        self.reason = why;
    }

    async fn find_reason(
        &mut self,
        shared: &Shared,
        config: &CompactionConfig,
    ) -> Result<Option<String>, String> {
        let program = match &mut self.program {
            Some(program) => program,
            none => {
                version_of(&config.scratch.server).await?;
                let program = ServerProgram::probe(&shared.env, &config.scratch).await;
                none.insert(program.map_err(|e| e.to_string())?)
            }
        };
        // Without a quorum no compaction runs, so keep the previous result.
        match shared.client.describe(RPC_DEADLINE).await {
            Ok(journal) => Ok(program.incompatibility(&journal)),
            Err(_) => Ok(self.reason.take()),
        }
    }
}

/// Offers to compact, and runs a compaction whenever the leader gives this replay the turn. The function loops forever. Dropping the future
/// stops a running compaction and removes its files.
pub(crate) async fn run_compactions(shared: Arc<Shared>, name: String, config: CompactionConfig) {
    let env = &shared.env;
    remove_orphans(env, &config.scratch.dir);
    let Some(holder) = HolderId::new(env.random_nonzero()) else {
        return;
    };
    let mut running: Option<RunningCompaction> = None;
    // The result of the last compaction. It is kept until the leader has received it.
    let mut last_result: Option<CompactionReport> = None;
    let mut blocker = CompactionBlocker::default();
    loop {
        if running.is_none() {
            blocker.refresh(&shared, &config).await;
        }
        env.sleep(COMPACTION_OFFER_EVERY).await;
        if let Some(done) = running.as_mut().and_then(|r| (&mut r.task).now_or_never()) {
            running = None;
            if !matches!(done, Some(Ok(()))) {
                shared.compaction_counters().failed += 1;
            }
            last_result = Some(report_for(done));
        }
        let report = match (&running, &last_result) {
            (Some(running), _) => CompactionReport::Folding(running.progress_text()),
            (None, Some(last_result)) => last_result.clone(),
            (None, None) => match &blocker.reason {
                Some(why) => CompactionReport::Failed(why.clone()),
                None => CompactionReport::Idle,
            },
        };
        let load = servers(&shared).load();
        let differing = shared.registry().unreported_differing();
        let offered = shared
            .client
            .offer_compaction(&name, holder, load, &report, &differing, RPC_DEADLINE)
            .await;
        if offered.is_ok() {
            shared.registry().mark_reported(&differing);
        }
        match (offered, &running) {
            // No leader responded. The next round repeats the report.
            (Err(_), _) => {}
            (Ok(has_turn), None) => {
                last_result = None;
                if has_turn && report == CompactionReport::Idle {
                    running = Some(RunningCompaction::start(&shared, &config));
                }
            }
            (Ok(true), Some(_)) => {}
            (Ok(false), Some(_)) => {
                tracing::warn!("the fold is given up: the turn is another replay's by now");
                shared.compaction_counters().failed += 1;
                running = None;
            }
        }
    }
}

/// Converts a compaction's result to the report for the leader.
fn report_for(done: Option<Result<(), String>>) -> CompactionReport {
    match done {
        Some(Ok(())) => CompactionReport::Done,
        Some(Err(why)) => CompactionReport::Failed(why),
        None => CompactionReport::Failed("it panicked".to_owned()),
    }
}

impl RunningCompaction {
    fn start(shared: &Arc<Shared>, config: &CompactionConfig) -> Self {
        let progress = Arc::new(Mutex::new("begins".to_owned()));
        let (shared, config, latest_progress) = (shared.clone(), config.clone(), progress.clone());
        let env = shared.env.clone();
        let started_at = env.now();
        let task = env.spawn(async move {
            let compaction = Compaction {
                shared: &shared,
                config: &config,
                progress: &|text| *latest_progress.lock().unwrap_or_else(PoisonError::into_inner) = text,
            };
            match compaction.run().await {
                Ok(base) => {
                    shared
                        .compaction_counters()
                        .done(&base, shared.env.now().since(started_at));
                    let (at, bytes, keys) = (base.at().get(), base.bytes, base.keys);
                    tracing::info!(at, bytes, keys, "folded: the journal has a new base");
                    Ok(())
                }
                Err(e) => {
                    tracing::error!("the fold failed, and all is as it was: {e}");
                    Err(e.to_string())
                }
            }
        });
        RunningCompaction { task, progress }
    }

    fn progress_text(&self) -> String {
        let text = self.progress.lock().unwrap_or_else(PoisonError::into_inner);
        text.clone()
    }
}
