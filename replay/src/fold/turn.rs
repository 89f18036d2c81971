//! Waits until the leader gives this replay the *turn*: the right to run the next compaction. Every second the replay sends the leader an
//! offer to compact, or the progress of its running compaction.

use super::build::Fold;
use super::choose::servers;
use crate::config::{FOLD_DOUBT_EVERY, FoldConfig};
use crate::master::Shared;
use crate::scratch::{Program, clear_litter, version_of};
use futures_util::FutureExt;
use redoubt_client::FoldReport;
use redoubt_env::Task;
use redoubt_types::limits::{FOLD_OFFER_EVERY, RPC_DEADLINE};
use redoubt_types::{BootTime, HolderId};
use std::sync::{Arc, Mutex, PoisonError};

/// A running compaction.
struct Running {
    task: Task<Result<(), String>>,
    progress: Arc<Mutex<String>>,
}

/// The reason why this replay can't compact, if any, checked in advance. A journal that no replay can compact is never trimmed, so
/// administrators need a warning while there is still space.
#[derive(Default)]
struct Doubt {
    program: Option<Program>,
    why: Option<String>,
    looked: Option<BootTime>,
}

impl Doubt {
    /// Repeats the check if it is due.
    async fn look(&mut self, shared: &Shared, config: &FoldConfig) {
        let now = shared.env.now();
        if self.looked.is_some_and(|at| now.since(at) < FOLD_DOUBT_EVERY) {
            return;
        }
        self.looked = Some(now);
        let why = match self.find(shared, config).await {
            Ok(why) => why,
            Err(why) => Some(why),
        };
        if let Some(why) = why.as_ref().filter(|why| self.why.as_ref() != Some(why)) {
            tracing::warn!(
                "this replay makes no bases, and unless another one does the journal is never trimmed: {why}; see --redis-server, or say \
                 --fold off"
            );
        }
        self.why = why;
    }

    async fn find(&mut self, shared: &Shared, config: &FoldConfig) -> Result<Option<String>, String> {
        let program = match &mut self.program {
            Some(program) => program,
            none => {
                version_of(&config.scratch.server).await?;
                let program = Program::ask(&shared.env, &config.scratch).await;
                none.insert(program.map_err(|e| e.to_string())?)
            }
        };
        // Without a quorum no compaction runs, so keep the previous result.
        match shared.client.describe(RPC_DEADLINE).await {
            Ok(journal) => Ok(program.unfit(&journal)),
            Err(_) => Ok(self.why.take()),
        }
    }
}

/// Offers to compact, and compacts on each turn, for ever. Dropping the future stops a running compaction and removes its files.
pub(crate) async fn take_turns(shared: Arc<Shared>, name: String, config: FoldConfig) {
    let env = &shared.env;
    clear_litter(env, &config.scratch.dir);
    let Some(holder) = HolderId::new(env.random_nonzero()) else {
        return;
    };
    let mut running: Option<Running> = None;
    // The result of the last compaction, until the leader has received it.
    let mut ended: Option<FoldReport> = None;
    let mut doubt = Doubt::default();
    loop {
        if running.is_none() {
            doubt.look(&shared, &config).await;
        }
        env.sleep(FOLD_OFFER_EVERY).await;
        if let Some(done) = running.as_mut().and_then(|r| (&mut r.task).now_or_never()) {
            running = None;
            if !matches!(done, Some(Ok(()))) {
                shared.folds().failed += 1;
            }
            ended = Some(told(done));
        }
        let report = match (&running, &ended) {
            (Some(running), _) => FoldReport::Folding(running.how_far()),
            (None, Some(ended)) => ended.clone(),
            (None, None) => match &doubt.why {
                Some(why) => FoldReport::Failed(why.clone()),
                None => FoldReport::Idle,
            },
        };
        let load = servers(&shared).load();
        let differing = shared.registry().elsewhere();
        let offered = shared
            .client
            .offer_fold(&name, holder, load, &report, &differing, RPC_DEADLINE)
            .await;
        if offered.is_ok() {
            shared.registry().told_elsewhere(&differing);
        }
        match (offered, &running) {
            // No leader responded. The next round repeats the report.
            (Err(_), _) => {}
            (Ok(yours), None) => {
                ended = None;
                if yours && report == FoldReport::Idle {
                    running = Some(Running::start(&shared, &config));
                }
            }
            (Ok(true), Some(_)) => {}
            (Ok(false), Some(_)) => {
                tracing::warn!("the fold is given up: the turn is another replay's by now");
                shared.folds().failed += 1;
                running = None;
            }
        }
    }
}

/// Converts a compaction's result to the report for the leader.
fn told(done: Option<Result<(), String>>) -> FoldReport {
    match done {
        Some(Ok(())) => FoldReport::Done,
        Some(Err(why)) => FoldReport::Failed(why),
        None => FoldReport::Failed("it panicked".to_owned()),
    }
}

impl Running {
    fn start(shared: &Arc<Shared>, config: &FoldConfig) -> Self {
        let progress = Arc::new(Mutex::new("begins".to_owned()));
        let (shared, config, said) = (shared.clone(), config.clone(), progress.clone());
        let env = shared.env.clone();
        let begun = env.now();
        let task = env.spawn(async move {
            let fold = Fold {
                shared: &shared,
                config: &config,
                progress: &|text| *said.lock().unwrap_or_else(PoisonError::into_inner) = text,
            };
            match fold.run().await {
                Ok(base) => {
                    shared.folds().done(&base, shared.env.now().since(begun));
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
        Running { task, progress }
    }

    fn how_far(&self) -> String {
        self.progress
            .lock()
            .unwrap_or_else(PoisonError::into_inner)
            .clone()
    }
}
