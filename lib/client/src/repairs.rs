//! Orders and reports the repairs of a journal whose stream does not reproduce the master's data.

use crate::Client;
use crate::error::WriterError;
use bytes::Bytes;
use redoubt_proto::v1;
use redoubt_types::{Db, HolderId, Offset};
use std::time::Duration;

/// A task that an administrator can give to a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairTask {
    /// Compares the master with a replay of the journal.
    CompareMaster,
    /// Makes the master's dataset the base.
    BaseFromMaster,
    /// Makes a base without the commands that fail.
    SkipFailedCommands,
}

const TASKS: [(RepairTask, v1::RepairTask); 3] = [
    (RepairTask::CompareMaster, v1::RepairTask::CompareMaster),
    (RepairTask::BaseFromMaster, v1::RepairTask::BaseFromMaster),
    (RepairTask::SkipFailedCommands, v1::RepairTask::SkipFailedCommands),
];

/// The state of an order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairState {
    /// The name of the replay that has taken the order. It is empty until one has.
    pub replay: String,
    /// A clause about the current step.
    pub progress: String,
    /// The result, once the replay has finished.
    pub result: Option<RepairResult>,
}

/// The result of an order.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairResult {
    /// Why the task has failed.
    pub failure: Option<String>,
    /// Lines about the failed commands and the affected keys.
    pub lines: Vec<String>,
    /// Whether the master still differs from the journal.
    pub master_differs: bool,
    /// Some or all of the keys in which it differs.
    pub keys: Vec<(Db, Bytes)>,
}

/// The leader's answer to a replay.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct RepairAnswer {
    /// The id and the task of the order, if it belongs to this replay.
    pub order: Option<(u64, RepairTask)>,
    /// The id of the order, if its result shows that the master equals the journal.
    pub settled: Option<u64>,
}

/// The facts that a proxy needs before it promotes or demotes its server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Findings {
    /// Whether the master may have the only copy of a write that the stream does not reproduce.
    pub is_master_unique: bool,
    /// The offset of the last repair's base, while a server under the newest replid may have been fed from before that base.
    pub repaired_at: Option<Offset>,
}

impl Client {
    /// Places the order `id`, and returns its state. Repeat the call at least every five seconds, until the state has a result.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn order_repair(
        &self,
        (id, task): (u64, RepairTask),
        deadline: Duration,
    ) -> Result<RepairState, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let mut request = v1::OrderRepairRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                ..Default::default()
            };
            let order = request.order.get_or_insert_default();
            (order.id, order.task) = (id, task_to(task));
            let mut service = nodes.repairs(node)?;
            let rpc = service.order_repair(request);
            let response = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?;
            Ok(state_from(response.state.unwrap_or_default()))
        };
        self.call_leader(deadline, send_request).await
    }

    /// Reports the `state` of the order that the replay `holder` has `taken` last, and asks for an order with one of `tasks`.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn report_repair(
        &self,
        holder: HolderId,
        tasks: &[RepairTask],
        (taken, state): (Option<u64>, &RepairState),
        deadline: Duration,
    ) -> Result<RepairAnswer, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let request = v1::ReportRepairRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                holder: holder.get(),
                taken: taken.unwrap_or(0),
                tasks: tasks.iter().copied().map(task_to).collect(),
                state: Some(state_to(state)),
            };
            let mut service = nodes.repairs(node)?;
            let rpc = service.report_repair(request);
            let response = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?;
            let known = |order: v1::RepairOrder| {
                let (task, _) = TASKS.iter().find(|(_, wire)| *wire == order.task())?;
                Some((order.id, *task))
            };
            Ok(RepairAnswer {
                order: response.order.and_then(known),
                settled: Some(response.settled).filter(|id| *id != 0),
            })
        };
        self.call_leader(deadline, send_request).await
    }

    /// Asks the leader for the findings.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn findings(&self, deadline: Duration) -> Result<Findings, WriterError> {
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let request = v1::GetFindingsRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
            };
            let mut service = nodes.repairs(node)?;
            let rpc = service.get_findings(request);
            let response = self.call_if_accepted(timeout, rpc, |it| &it.refused).await?;
            Ok(Findings {
                is_master_unique: response.is_master_unique,
                repaired_at: response.repaired_at.map(Offset::new),
            })
        };
        self.call_leader(deadline, send_request).await
    }
}

fn task_to(task: RepairTask) -> i32 {
    let known = TASKS.iter().find(|(known, _)| *known == task);
    known.map_or(0, |(_, wire)| *wire as i32)
}

fn state_to(state: &RepairState) -> v1::RepairState {
    let mut message = v1::RepairState {
        replay: state.replay.clone(),
        progress: state.progress.clone(),
        ..Default::default()
    };
    if let Some(result) = state.result.clone() {
        let wire = message.result.get_or_insert_default();
        (wire.failure, wire.lines) = (result.failure, result.lines);
        wire.master_differs = result.master_differs;
        for (db, name) in result.keys {
            let key = v1::DifferingKey { db: db.get(), name };
            wire.keys.push(key);
        }
    }
    message
}

fn state_from(message: v1::RepairState) -> RepairState {
    let result = |wire: v1::RepairResult| RepairResult {
        failure: wire.failure,
        lines: wire.lines,
        master_differs: wire.master_differs,
        keys: Vec::from_iter(wire.keys.into_iter().map(|key| (Db::new(key.db), key.name))),
    };
    RepairState {
        replay: message.replay,
        progress: message.progress,
        result: message.result.map(result),
    }
}
