//! Takes an administrator's order from the leader, carries it out, and reports its state.

use crate::compact::build::Compaction;
use crate::compact::compactor::Compactor;
use crate::compact::servers::servers;
use redoubt_client::{RepairResult, RepairState, RepairTask};
use redoubt_env::Task;
use redoubt_types::limits::RPC_DEADLINE;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const REPORT_EVERY: Duration = Duration::from_millis(250);

/// The leader's and the trial's last word on orders.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub(in crate::compact) struct Call {
    pub(in crate::compact) has_order: bool,
    /// Whether this replay could compact.
    pub(in crate::compact) is_able: bool,
}

/// Talks to the leader while it has an order, or while this replay works on one. Runs for ever.
pub(in crate::compact) async fn run(compactor: &Arc<Compactor>, name: &str, mut call: watch::Receiver<Call>) {
    let (shared, mut state) = (&compactor.shared, RepairState::default());
    let (progress, mut taken, mut settled) = (watch::Sender::new(String::new()), None, None);
    let mut running: Option<Task<RepairResult>> = None;
    state.replay = name.to_owned();
    loop {
        let mut tasks = Vec::new();
        if let Some(task) = &mut running {
            if let Ok(result) = shared.env.timeout(REPORT_EVERY, task).await {
                let crashed = || failure("the repair crashed (a bug)".to_owned());
                (state.result, running) = (Some(result.unwrap_or_else(crashed)), None);
            }
        } else {
            shared.env.sleep(REPORT_EVERY).await;
            let Ok(Call { is_able, .. }) = call.wait_for(|it| it.has_order).await.map(|it| *it) else {
                return;
            };
            tasks.extend(is_able.then_some(RepairTask::SkipFailedCommands));
            if servers(shared).master().is_some() {
                tasks.extend([RepairTask::CompareMaster, RepairTask::BaseFromMaster]);
            }
        }
        state.progress = progress.borrow().clone();
        let reporting =
            (shared.client).report_repair(compactor.notes.holder, &tasks, (taken, &state), RPC_DEADLINE);
        // The offers to compact report a leader that can't be reached.
        let answer = reporting.await.unwrap_or_default();
        if answer.settled.is_some()
            && std::mem::replace(&mut settled, answer.settled) != settled
            && settled != taken
        {
            compactor.record_match();
        }
        if let Some((id, task)) = answer
            .order
            .filter(|(id, _)| running.is_none() && Some(*id) != taken)
        {
            (taken, state.result) = (Some(id), None);
            progress.send_replace("waiting for the replay's other work".to_owned());
            running = Some(
                shared
                    .env
                    .spawn(carry_out(compactor.clone(), task, progress.clone())),
            );
        }
    }
}

async fn carry_out(
    compactor: Arc<Compactor>,
    task: RepairTask,
    progress: watch::Sender<String>,
) -> RepairResult {
    let _turn = compactor.turn.lock().await;
    let report = |text| drop(progress.send_replace(text));
    let work = Compaction::new(&compactor, &report);
    let done = match task {
        RepairTask::BaseFromMaster => work.base_from_master().await,
        RepairTask::SkipFailedCommands => work.skip_failed_commands().await,
        _ => work.compare_master().await,
    };
    done.unwrap_or_else(|error| {
        let why = compactor.explain(&error);
        tracing::error!("the repair has failed: {why}");
        failure(why)
    })
}

fn failure(why: String) -> RepairResult {
    RepairResult {
        failure: Some(why),
        ..Default::default()
    }
}
