//! Runs the loop of one dataset, which is an instance with the key `shards`.
//!
//! This loop creates the shards' journals and moves their slots. Each shard has the ordinary loop of an instance, which runs its cells. This
//! loop starts that loop by storing the shard's first record, and lets it delete the shard by storing a [`crate::record::Removal`].

mod plan;
#[cfg(test)]
mod tests;

pub(crate) use plan::Plan;

use crate::context::Context;
use crate::declaration::Instance;
use crate::record::Record;
use crate::stored::{
    Changes, OpenTask, OperatorStore, TASKS, TaskResult, decode_all, put_record, put_removal,
};
use plan::Step;
use redoubt_dataset::plan::even_split;
use redoubt_dataset::{BATCH_SLOTS, Dataset, Error};
use redoubt_executor::{Notice, NoticeState, Weight};
use redoubt_types::{JournalName, Quota};
use std::sync::Arc;
use std::time::Duration;

const SUBJECT_PREFIX: &str = "shards/";
const TICK: Duration = Duration::from_millis(250);
/// The pause doubles while nothing can be done. Each observation needs a quorum of every shard.
const IDLE_PAUSE_MAX: Duration = Duration::from_secs(4);
const FAILURE_PAUSE_MAX: Duration = Duration::from_secs(60);
const READ_PATIENCE: Duration = Duration::from_secs(3);
/// How long a step waits for a quorum or a serving cell. A failover takes less time.
const STEP_PATIENCE: Duration = Duration::from_secs(30);
/// How long a retirement waits for the shard's archive. By default a replay archives every minute.
const ARCHIVE_PATIENCE: Duration = Duration::from_secs(180);
const STOPPED_EARLY: (TaskResult, &str) = (
    TaskResult::Cancelled,
    "the step was interrupted, because the declaration changed or the lease ended: the acting operator plans the rest again",
);

/// Returns the subject of a dataset's events. No instance can have this name.
pub(crate) fn subject(dataset: &str) -> String {
    format!("{SUBJECT_PREFIX}{dataset}")
}

pub(crate) fn has_shards(records: &[Record], dataset: &str) -> bool {
    let mut shards = records.iter().filter_map(|record| record.instance.as_shard());
    shards.any(|(name, _)| name == dataset)
}

/// Closes the tasks that an earlier operator left. The slot records show what remains to be done.
pub(crate) async fn cancel_open_tasks(store: &OperatorStore) -> Result<(), String> {
    for OpenTask { heading, .. } in decode_all(&store.lease.entries(TASKS), TASKS)? {
        if heading.subject.starts_with(SUBJECT_PREFIX) {
            let outcome = "the task was interrupted, and the operator plans the remaining steps again";
            store.cancel_task(heading, outcome).await?;
        }
    }
    Ok(())
}

/// Reconciles a dataset while it is declared. An error means that the store can't be used.
pub(crate) async fn run(
    context: Arc<Context>,
    store: Arc<OperatorStore>,
    name: String,
) -> Result<(), String> {
    let mut status = context.metrics.status_reporter(&subject(&name));
    let (mut pause, mut has_failed) = (TICK, false);
    loop {
        let declaration = context.declaration();
        let Some(declared) = declaration.dataset(&name) else {
            return Ok(());
        };
        let round = Round {
            context: &context,
            store: &store,
            declared,
        };
        let plan = observe(&context, declared, &store.records(&name)?).await;
        let wait_reasons = match &plan {
            Plan::Wait(why) => std::slice::from_ref(why),
            Plan::Settled | Plan::Take(_) => &[],
        };
        status.update(context.env.now(), plan == Plan::Settled, wait_reasons);
        let pause_max = match plan {
            Plan::Take(step) if round.is_current() => {
                has_failed = round.take(&step, has_failed).await? == TaskResult::Failed;
                if has_failed {
                    FAILURE_PAUSE_MAX
                } else {
                    Duration::ZERO
                }
            }
            _ => IDLE_PAUSE_MAX,
        };
        pause = (pause * 2).max(TICK).min(pause_max);
        let until = context.env.now().plus(pause);
        while context.env.now() < until && round.is_declared() {
            context.env.sleep(TICK).await;
        }
    }
}

/// Returns the dataset's plan. The slot records are read after `records`, and a deletion removes the journal before the record. So a shard
/// that has just been deleted never looks like a new shard.
pub(crate) async fn observe(context: &Context, declared: &Instance, records: &[Record]) -> Plan {
    let read = async {
        let dataset = connect(context, declared)?.with_patience(READ_PATIENCE);
        let map = dataset.map().await?;
        Ok::<_, Error>(match plan::plan(declared, records, &map, false) {
            plan if plan != Plan::Settled && dataset.is_mirror(&map).await? => {
                plan::plan(declared, records, &map, true)
            }
            plan => plan,
        })
    };
    read.await
        .unwrap_or_else(|error| Plan::Wait(format!("can't read which shard owns which slots: {error}")))
}

fn connect(context: &Context, declared: &Instance) -> Result<Dataset, Error> {
    let nodes = context.client(JournalName::default().as_str());
    let nodes = nodes.map_err(|failure| Error::Unavailable(failure.to_string()))?;
    Ok(Dataset::new(&context.env, &nodes, &declared.name))
}

/// One turn of the loop, with the declaration that it planned for.
struct Round<'a> {
    context: &'a Context,
    store: &'a OperatorStore,
    declared: &'a Instance,
}

impl Round<'_> {
    fn is_declared(&self) -> bool {
        self.context.declaration().dataset(&self.declared.name) == Some(self.declared)
    }

    fn is_current(&self) -> bool {
        self.is_declared() && self.store.lease.is_valid()
    }

    /// Runs a step as a task. Of several failures in a row, only the first raises an alarm.
    async fn take(&self, step: &Step, has_failed: bool) -> Result<TaskResult, String> {
        let (store, subject) = (self.store, subject(&self.declared.name));
        let heading = store.new_heading(&subject, "shards", step.to_string(), step.reason(self.declared));
        let open = OpenTask { heading, work: None };
        store.begin_task(&open, Vec::new()).await?;
        let (result, outcome) = match self.perform(step).await {
            Ok((result, outcome)) => (result, outcome.to_owned()),
            Err(error) => (TaskResult::Failed, error.to_string()),
        };
        if result == TaskResult::Failed && !has_failed {
            self.context.executor.notify(&Notice {
                weight: Weight::High,
                target: subject,
                kind: "shards".to_owned(),
                text: format!("{step}: {outcome}"),
                state: NoticeState::Event,
            });
        }
        store
            .finish_task(open.heading, (result, outcome), self.changes(step)?)
            .await?;
        Ok(result)
    }

    async fn perform(&self, step: &Step) -> Result<(TaskResult, &'static str), Error> {
        let dataset = connect(self.context, self.declared)?.with_patience(STEP_PATIENCE);
        match step {
            Step::Create(count) => {
                dataset
                    .create(&even_split(*count), self.declared.quota_over(Quota::default()))
                    .await?;
            }
            Step::Add(number) => {
                dataset.add(*number).await?;
            }
            Step::Move(planned) => {
                // Stop only between two batches. Otherwise a request for a move could arrive after the next plan has allowed a deletion.
                let moved = dataset.run_while(planned, BATCH_SLOTS, &|_| {}, || self.is_current());
                return Ok(match moved.await? {
                    true => (TaskResult::Done, "the slots have moved"),
                    false => STOPPED_EARLY,
                });
            }
            Step::Retire(journal) => {
                let needs_archive = self.declared.replay.contains_key("archive");
                let dataset = dataset.with_patience(ARCHIVE_PATIENCE);
                dataset.wait_for_archive(journal, needs_archive, &|_| {}).await?;
                if !self.is_current() {
                    return Ok(STOPPED_EARLY);
                }
                dataset.retire(journal).await?;
            }
            Step::Manage(_) | Step::SetRemoval(..) => {
                return Ok((TaskResult::Done, "the operator has stored the change"));
            }
        }
        Ok((TaskResult::Done, "the journal nodes have committed the change"))
    }

    fn changes(&self, step: &Step) -> Result<Changes, String> {
        let mut changes = Changes::new();
        match step {
            Step::Manage(numbers) => {
                for number in numbers {
                    let record = Record::new(self.declared.shard(*number));
                    changes.extend(put_record(&record.instance.name, Some(&record))?);
                    changes.extend(put_removal(&record.instance.name, None)?);
                }
            }
            Step::SetRemoval(name, removal) => changes = put_removal(name, *removal)?,
            Step::Create(_) | Step::Add(_) | Step::Move(_) | Step::Retire(_) => {}
        }
        Ok(changes)
    }
}
