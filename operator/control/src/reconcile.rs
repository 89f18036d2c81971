//! Runs the loop of one instance: it observes, plans, begins tasks and records their results.

mod backoff;
mod give_way;
mod start;

use crate::context::Context;
use crate::monitor;
use crate::observed::ObservedInstance;
use crate::observer::Observer;
use crate::perform::{TaskContext, TaskOutcome};
use crate::plan::{Plan, plan};
use crate::record::Record;
use crate::stored::{Changes, OpenTask, OperatorStore, TaskHeading, TaskResult, put_record, put_removal};
use crate::task::{RecordChange, Task};
use backoff::Backoff;
use give_way::GiveWays;
use redoubt_executor::Failure;
use redoubt_types::BootTime;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(100);

struct Reconciler {
    context: Arc<Context>,
    store: Arc<OperatorStore>,
    name: String,
    record: Record,
    observer: Observer,
    running: Vec<RunningTask>,
    starting: Vec<StartingTask>,
    backoff: Backoff,
    give_ways: GiveWays,
    /// When the latest task ended. Observations from before this time are ignored.
    acted_at: BootTime,
    /// Whether a failover was planned since the master last served clients. This applies only to plain servers, which have no journal.
    saw_failure: bool,
}

struct RunningTask {
    heading: TaskHeading,
    task: Task,
    starts_processes: bool,
    outcome: redoubt_env::Task<Result<TaskOutcome, Failure>>,
}

/// A task that its site has accepted. It stays open until its processes run or have ended, but no other task waits for it.
struct StartingTask {
    heading: TaskHeading,
    task: Task,
    accepted_at: BootTime,
    /// The outcome that the event gets if the start succeeds.
    text: String,
}

/// Reconciles an instance until it is deleted. An error means that the store can't be used.
pub(crate) async fn run(
    context: Arc<Context>,
    store: Arc<OperatorStore>,
    record: Record,
) -> Result<(), String> {
    let mut reconciler = Reconciler {
        name: record.instance.name.clone(),
        observer: Observer::new(&context, &record.instance),
        running: Vec::new(),
        starting: Vec::new(),
        backoff: Backoff::default(),
        give_ways: GiveWays::default(),
        saw_failure: false,
        acted_at: context.env.now(),
        context,
        store,
        record,
    };
    let mut status = reconciler.context.metrics.status_reporter(&reconciler.name);
    reconciler.resume_open_tasks().await?;
    while reconciler.record_finished_tasks().await?.is_continue() {
        let (record, since) = (&reconciler.record, reconciler.acted_at);
        let observed = reconciler.observer.observe(record, since).await;
        reconciler.record_finished_starts(&observed).await?;
        let plan = reconciler.plan(&observed).await?;
        let now = reconciler.context.env.now();
        status.update(now, plan.is_settled(), &plan.wait_reasons);
        reconciler.begin_tasks(plan, &observed).await?;
        reconciler.context.env.sleep(TICK).await;
    }
    Ok(())
}

impl Reconciler {
    /// Resumes the tasks that an earlier operator left unfinished. A task that could do harm is resumed only if the current plan still
    /// lists it. Otherwise it is cancelled.
    async fn resume_open_tasks(&mut self) -> Result<(), String> {
        let open = self.store.open_tasks(&self.name)?;
        if open.is_empty() {
            return Ok(());
        }
        let (record, since) = (&self.record, self.acted_at);
        let observed = self.observer.observe_after_first_polls(record, since).await;
        let plan = self.plan(&observed).await?;
        for OpenTask { heading, work } in open {
            match work.filter(|task| plan.contains(task) || task.is_harmless(&observed)) {
                Some(task) => {
                    tracing::info!(task = heading.task, "{}: resuming: {task}", self.name);
                    self.spawn_task(heading, task, &observed);
                }
                None => {
                    let outcome = "the task was interrupted, and is no longer needed";
                    self.store.cancel_task(heading, outcome).await?;
                }
            }
        }
        Ok(())
    }

    async fn plan(&mut self, observed: &ObservedInstance) -> Result<Plan, String> {
        let declaration = self.context.declaration();
        if !declaration.sites.keys().eq(observed.sites.keys()) {
            let mut plan = Plan::default();
            plan.add_wait_reason("the declared hosts or clusters have just changed, and are being polled");
            return Ok(plan);
        }
        self.record.removal = self.store.removal(&self.name)?;
        let before = self.record.clone();
        self.record.update_from(&declaration, observed);
        self.saw_failure &= self.record.serving_master(observed).is_none();
        if self.record != before {
            self.store.commit(self.put_record()?).await?;
        }
        for site in &self.record.sites {
            self.context.show_declared(site, &self.record.instance);
        }
        // The observer logs in to plain servers with the secret.
        if !before.instance.journal && self.record.instance.server.secret != before.instance.server.secret {
            self.observer = Observer::new(&self.context, &self.record.instance);
        }
        let mut plan = plan(&declaration, &self.record, observed);
        self.delay_handovers(&mut plan, observed);
        Ok(plan)
    }

    /// Replaces each handover to a cell that has recently given way by a reason to wait.
    fn delay_handovers(&mut self, plan: &mut Plan, observed: &ObservedInstance) {
        let is_handover = |running: &RunningTask| matches!(running.task, Task::Handover { .. });
        let now = self.context.env.now();
        self.give_ways
            .observe(observed, self.running.iter().any(is_handover), now);
        plan.tasks.retain(|(task, why)| match task {
            Task::Handover { to, .. } if !self.give_ways.allows(&to.container, now) => {
                redoubt_env::simulation::reached("an operator delays a handover");
                let (cell, journal) = (&to.container, &self.name);
                plan.wait_reasons.push(format!(
                    "{why}, but {cell} has recently given up the master role: to move the master now, run `redoubt failover --journal {journal} --to {cell}`"
                ));
                false
            }
            _ => true,
        });
    }

    async fn begin_tasks(&mut self, plan: Plan, observed: &ObservedInstance) -> Result<(), String> {
        if plan.is_settled() {
            self.backoff = Backoff::default();
        }
        // A failover of plain servers chooses the new master by comparing the replicas' offsets. These offsets are comparable only if all
        // were read after the master had stopped. So when the master's failure is first seen, observe again before choosing.
        let is_failover = |(task, _): &(Task, String)| matches!(task, Task::Failover { .. });
        let sees_failure = !self.record.instance.journal && plan.tasks.iter().any(is_failover);
        if sees_failure && !self.saw_failure {
            (self.saw_failure, self.acted_at) = (true, self.context.env.now());
            return Ok(());
        }
        let hung_after = self.context.declaration().delays.hung_after;
        for (task, why) in plan.tasks {
            let must_wait = self.running.iter().any(|running| task.waits_for(&running.task));
            if must_wait || !self.backoff.allows(&task, hung_after, self.context.env.now()) {
                continue;
            }
            // Close the starts that conflict with this task. Otherwise the next operator could resume one of them after this task.
            let conflicts = |starting: &StartingTask| task.waits_for(&starting.task);
            while let Some(index) = self.starting.iter().position(conflicts) {
                let StartingTask { heading, text, .. } = self.starting.remove(index);
                let text =
                    format!("{text}, but another task began before the site reported running processes");
                self.store
                    .finish_task(heading, (TaskResult::Done, text), Vec::new())
                    .await?;
            }
            self.record.begin_task(&task);
            let (kind, what) = (task.kind(), task.to_string());
            let heading = self.store.new_heading(&self.name, kind, what, why);
            let open = OpenTask {
                heading,
                work: Some(task.clone()),
            };
            self.store.begin_task(&open, self.put_record()?).await?;
            self.spawn_task(open.heading, task, observed);
        }
        Ok(())
    }

    fn put_record(&self) -> Result<Changes, String> {
        put_record(&self.name, Some(&self.record))
    }

    fn spawn_task(&mut self, heading: TaskHeading, task: Task, observed: &ObservedInstance) {
        let job = TaskContext {
            context: Arc::clone(&self.context),
            store: Arc::clone(&self.store),
            instance: self.record.instance.clone(),
            token: self.store.token(&heading),
        };
        let outcome = self.context.env.spawn(job.perform(task.clone()));
        self.running.push(RunningTask {
            starts_processes: start::starts_processes(&task, &self.context.declaration(), observed),
            heading,
            task,
            outcome,
        });
    }

    /// Records the tasks that have ended. Returns `Break` once the instance is deleted.
    async fn record_finished_tasks(&mut self) -> Result<ControlFlow<()>, String> {
        let is_finished = |running: &RunningTask| running.outcome.is_finished();
        while let Some(index) = self.running.iter().position(is_finished) {
            let RunningTask {
                heading,
                task,
                starts_processes,
                outcome,
            } = self.running.remove(index);
            let panicked = || Err(Failure::transient("internal error: the task has panicked"));
            let (result, effect) = match outcome.await.unwrap_or_else(panicked) {
                Ok(TaskOutcome { text, effect }) => ((TaskResult::Done, text), effect),
                Err(failure) => ((TaskResult::Failed, failure.to_string()), RecordChange::None),
            };
            self.acted_at = self.context.env.now();
            self.backoff.record_end(&task, self.acted_at);
            if effect == RecordChange::Deleted {
                let mut changes = put_record(&self.name, None)?;
                if self.record.instance.as_shard().is_some() {
                    changes.extend(put_removal(&self.name, None)?);
                }
                self.store.finish_task(heading, result, changes).await?;
                return Ok(ControlFlow::Break(()));
            }
            if let (Task::Failover { from: Some(_), .. }, (TaskResult::Done, outcome)) = (&task, &result) {
                monitor::report_failover(&self.context, &heading, outcome);
            }
            let before = self.record.clone();
            self.record.finish_task(effect);
            match result {
                (TaskResult::Done, text) if starts_processes => {
                    if self.record != before {
                        self.store.commit(self.put_record()?).await?;
                    }
                    self.starting.push(StartingTask {
                        heading,
                        task,
                        accepted_at: self.acted_at,
                        text,
                    });
                }
                result => {
                    self.store
                        .finish_task(heading, result, self.put_record()?)
                        .await?
                }
            }
        }
        Ok(ControlFlow::Continue(()))
    }

    /// Records the tasks whose processes now run, or have ended.
    async fn record_finished_starts(&mut self, observed: &ObservedInstance) -> Result<(), String> {
        let now = self.context.env.now();
        for starting in std::mem::take(&mut self.starting) {
            let waited = now.since(starting.accepted_at);
            match start::result(&starting.task, observed, waited, &starting.text) {
                Some(result) => {
                    self.store
                        .finish_task(starting.heading, result, Vec::new())
                        .await?
                }
                None => self.starting.push(starting),
            }
        }
        Ok(())
    }
}
