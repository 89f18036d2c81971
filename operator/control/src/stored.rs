//! Reads and writes the operator's keys in the store. The values are JSON, except for the master's name.
//!
//! | key | value |
//! |---|---|
//! | `instance/NAME` | the [`Record`] |
//! | `master/NAME` | the name of the master's container. Agents read this key |
//! | `removal/NAME` | a shard's [`Removal`] |
//! | `task/NUMBER` | an [`OpenTask`]. It is committed before the task does anything |
//! | `event/NUMBER` | an [`Event`]. One transaction deletes the task and writes its event, so each ended task has exactly one event |

use crate::context::Context;
use crate::record::{Record, Removal};
use crate::task::Task;
use redoubt_store::{Entries, Lease};
use redoubt_workload::{Token, master_key};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, UNIX_EPOCH};
use tokio::sync::watch;

pub(crate) const RECORDS: &str = "instance/";
pub(crate) const TASKS: &str = "task/";
pub(crate) const EVENTS: &str = "event/";
const REMOVALS: &str = "removal/";
const EVENTS_MAX: usize = 1000;

pub(crate) type Changes = Vec<(String, Option<String>)>;

/// Holds the store while this operator has the lease, and `None` otherwise.
pub(crate) type ActiveStore = watch::Sender<Option<Arc<OperatorStore>>>;

/// The human-readable description of a task.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct TaskHeading {
    /// The task's number.
    pub(crate) task: u64,
    /// The name of the instance or quorum that the task changes.
    pub(crate) subject: String,
    pub(crate) kind: String,
    pub(crate) what: String,
    pub(crate) why: String,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct OpenTask {
    pub(crate) heading: TaskHeading,
    /// The work to do. It is `None` if the task is a step that changes a quorum or a dataset. After an interruption, the operator plans such a step
    /// again.
    pub(crate) work: Option<Task>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Event {
    #[serde(flatten)]
    pub(crate) heading: TaskHeading,
    /// When the task ended, in RFC 3339.
    pub(crate) at: String,
    /// The operator that ended the task.
    pub(crate) operator: String,
    pub(crate) result: TaskResult,
    pub(crate) outcome: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum TaskResult {
    Done,
    Failed,
    Cancelled,
}

impl TaskResult {
    pub(crate) fn name(self) -> &'static str {
        match self {
            TaskResult::Done => "done",
            TaskResult::Failed => "failed",
            TaskResult::Cancelled => "cancelled",
        }
    }
}

/// Gives access to the store while this operator holds the lease. If any method returns an error, the operator must stop acting.
pub(crate) struct OperatorStore {
    context: Arc<Context>,
    pub(crate) lease: Lease,
    next_task: AtomicU64,
}

impl OperatorStore {
    pub(crate) fn new(context: &Arc<Context>, lease: Lease) -> OperatorStore {
        let last = |prefix| {
            let key = lease.entries(prefix).into_keys().next_back()?;
            key.strip_prefix(prefix)?.parse::<u64>().ok()
        };
        let next_task = last(TASKS).max(last(EVENTS)).unwrap_or(0) + 1;
        OperatorStore {
            context: Arc::clone(context),
            lease,
            next_task: next_task.into(),
        }
    }

    pub(crate) fn record(&self, name: &str) -> Result<Option<Record>, String> {
        let key = format!("{RECORDS}{name}");
        decode_one(&self.lease.entries(&key), &key)
    }

    /// Returns the records whose names begin with `prefix`.
    pub(crate) fn records(&self, prefix: &str) -> Result<Vec<Record>, String> {
        let mut entries = self.lease.entries(&format!("{REMOVALS}{prefix}"));
        entries.extend(self.lease.entries(&format!("{RECORDS}{prefix}")));
        decode_records(&entries)
    }

    pub(crate) fn removal(&self, name: &str) -> Result<Option<Removal>, String> {
        let key = format!("{REMOVALS}{name}");
        decode_one(&self.lease.entries(&key), &key)
    }

    pub(crate) fn open_tasks(&self, subject: &str) -> Result<Vec<OpenTask>, String> {
        let mut tasks: Vec<OpenTask> = decode_all(&self.lease.entries(TASKS), TASKS)?;
        tasks.retain(|task| task.heading.subject == subject);
        Ok(tasks)
    }

    pub(crate) fn new_heading(&self, subject: &str, kind: &str, what: String, why: String) -> TaskHeading {
        TaskHeading {
            task: self.next_task.fetch_add(1, Ordering::Relaxed),
            subject: subject.to_owned(),
            kind: kind.to_owned(),
            what,
            why,
        }
    }

    pub(crate) fn token(&self, heading: &TaskHeading) -> Token {
        Token {
            epoch: self.lease.epoch(),
            task: heading.task,
        }
    }

    /// Commits a new task and `changes` in one transaction.
    pub(crate) async fn begin_task(&self, open: &OpenTask, mut changes: Changes) -> Result<(), String> {
        let (heading, task) = (&open.heading, open.heading.task);
        changes.push((numbered_key(TASKS, task), Some(encode(open)?)));
        self.commit(changes).await?;
        tracing::info!(task, "{}: {} ({})", heading.subject, heading.what, heading.why);
        Ok(())
    }

    /// Replaces a task by its event, and commits `changes` in the same transaction.
    pub(crate) async fn finish_task(
        &self,
        heading: TaskHeading,
        (result, outcome): (TaskResult, String),
        mut changes: Changes,
    ) -> Result<(), String> {
        let (task, subject, what) = (heading.task, &heading.subject, &heading.what);
        let line = format!("{subject}: {what}: {}: {outcome}", result.name());
        let now = UNIX_EPOCH + Duration::from_millis(self.context.env.wall().ms());
        let event = Event {
            heading,
            at: humantime::format_rfc3339_millis(now).to_string(),
            operator: self.context.flags.name.clone(),
            result,
            outcome,
        };
        let expired = self.lease.entries(EVENTS).into_keys().rev().skip(EVENTS_MAX - 1);
        changes.extend(expired.map(|key| (key, None)));
        changes.push((numbered_key(TASKS, task), None));
        changes.push((numbered_key(EVENTS, task), Some(encode(&event)?)));
        self.commit(changes).await?;
        self.context.metrics.count_task(result == TaskResult::Failed);
        match result {
            TaskResult::Failed => tracing::warn!(task, "{line}"),
            _ => tracing::info!(task, "{line}"),
        }
        Ok(())
    }

    pub(crate) async fn cancel_task(&self, heading: TaskHeading, outcome: &str) -> Result<(), String> {
        let result = (TaskResult::Cancelled, outcome.to_owned());
        self.finish_task(heading, result, Vec::new()).await
    }

    pub(crate) async fn commit(&self, changes: Changes) -> Result<(), String> {
        let committed = self.lease.commit(changes).await;
        committed.map_err(|error| error.to_string())
    }
}

/// The changes that store an instance's record, or delete it.
pub(crate) fn put_record(name: &str, record: Option<&Record>) -> Result<Changes, String> {
    let master = record.and_then(|record| Some(record.master.as_ref()?.container.clone()));
    Ok(vec![
        (format!("{RECORDS}{name}"), record.map(encode).transpose()?),
        (master_key(name), master),
    ])
}

pub(crate) fn put_removal(name: &str, removal: Option<Removal>) -> Result<Changes, String> {
    let value = removal.as_ref().map(encode).transpose()?;
    Ok(vec![(format!("{REMOVALS}{name}"), value)])
}

/// Returns the records, each with its removal.
pub(crate) fn decode_records(entries: &Entries) -> Result<Vec<Record>, String> {
    let mut records: Vec<Record> = decode_all(entries, RECORDS)?;
    for record in &mut records {
        record.removal = decode_one(entries, &format!("{REMOVALS}{}", record.instance.name))?;
    }
    Ok(records)
}

fn decode_one<T: DeserializeOwned>(entries: &Entries, key: &str) -> Result<Option<T>, String> {
    entries.get(key).map(|value| decode(key, value)).transpose()
}

/// The values under `prefix`, in the order of their keys.
pub(crate) fn decode_all<T: DeserializeOwned>(entries: &Entries, prefix: &str) -> Result<Vec<T>, String> {
    let matching = entries.iter().filter(|(key, _)| key.starts_with(prefix));
    matching.map(|(key, value)| decode(key, value)).collect()
}

fn decode<T: DeserializeOwned>(key: &str, value: &str) -> Result<T, String> {
    serde_json::from_str(value).map_err(|error| {
        format!(
            "can't read {key} in the operator's journal, which a newer operator may have written: {error}"
        )
    })
}

pub(crate) fn encode(value: &impl Serialize) -> Result<String, String> {
    serde_json::to_string(value).map_err(|error| format!("can't write JSON: {error}"))
}

fn numbered_key(prefix: &str, number: u64) -> String {
    format!("{prefix}{number:012}")
}
