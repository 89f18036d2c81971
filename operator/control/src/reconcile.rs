//! The loop of one instance: it observes, plans, begins tasks and records their results.

mod backoff;

use crate::context::Context;
use crate::ledger::{Heading, Ledger, OpenTask, Verdict, put_record};
use crate::observe::{Observed, Observer};
use crate::perform::{Job, Outcome};
use crate::plan::{Plan, plan};
use crate::record::Record;
use crate::task::{Effect, Task};
use backoff::Backoff;
use redoubt_executor::Failure;
use redoubt_types::BootTime;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

const TICK: Duration = Duration::from_millis(100);

struct Reconciler {
    context: Arc<Context>,
    ledger: Arc<Ledger>,
    name: String,
    record: Record,
    observer: Observer,
    running: Vec<Running>,
    backoff: Backoff,
    /// When the latest task ended. Observations from before this time are ignored.
    acted_at: BootTime,
    /// Whether a failover of plain servers was planned since the master last served.
    saw_failure: bool,
}

struct Running {
    heading: Heading,
    task: Task,
    outcome: redoubt_env::Task<Result<Outcome, Failure>>,
}

/// Reconciles an instance until it is deleted. An error means that the store can't be used.
pub(crate) async fn run(context: Arc<Context>, ledger: Arc<Ledger>, record: Record) -> Result<(), String> {
    let mut reconciler = Reconciler {
        name: record.instance.name.clone(),
        observer: Observer::new(&context, &record.instance),
        running: Vec::new(),
        backoff: Backoff::default(),
        saw_failure: false,
        acted_at: context.env.now(),
        context,
        ledger,
        record,
    };
    let mut standing = reconciler.context.metrics.standing(&reconciler.name);
    reconciler.resume().await?;
    while reconciler.reap().await?.is_continue() {
        let observed = reconciler
            .observer
            .observe(&reconciler.record, reconciler.acted_at)
            .await;
        let plan = reconciler.plan(&observed).await?;
        standing.update(reconciler.context.env.now(), plan.is_settled(), &plan.waits);
        reconciler.begin(plan).await?;
        reconciler.context.env.sleep(TICK).await;
    }
    Ok(())
}

impl Reconciler {
    /// Resumes the tasks that an earlier operator left open. A task that could do harm is cancelled unless the current plan still lists it.
    async fn resume(&mut self) -> Result<(), String> {
        let open = self.ledger.open_tasks(&self.name)?;
        if open.is_empty() {
            return Ok(());
        }
        let observed = self.observer.observe_patiently(&self.record, self.acted_at).await;
        let plan = self.plan(&observed).await?;
        for OpenTask { heading, work } in open {
            match work.filter(|task| plan.lists(task) || task.is_harmless(&observed)) {
                Some(task) => {
                    tracing::info!(task = heading.task, "{}: resuming: {task}", self.name);
                    self.start(heading, task);
                }
                None => {
                    let outcome = "it was interrupted, and its reason is no longer seen".to_owned();
                    self.ledger
                        .finish(heading, (Verdict::Cancelled, outcome), Vec::new())
                        .await?;
                }
            }
        }
        Ok(())
    }

    async fn plan(&mut self, observed: &Observed) -> Result<Plan, String> {
        let declaration = self.context.declaration();
        if !declaration.sites.keys().eq(observed.sites.keys()) {
            return Ok(Plan {
                tasks: Vec::new(),
                waits: vec!["the sites have just changed".to_owned()],
            });
        }
        let before = self.record.clone();
        self.record.learn(&declaration, observed);
        self.saw_failure &= observed.master(&self.record).is_none();
        if self.record != before {
            self.ledger
                .commit(put_record(&self.name, Some(&self.record))?)
                .await?;
        }
        Ok(plan(&declaration, &self.record, observed))
    }

    async fn begin(&mut self, plan: Plan) -> Result<(), String> {
        if plan.is_settled() {
            self.backoff = Backoff::default();
        }
        // Offsets are comparable only if all were read after the master had stopped. So when a failure is first seen, observe again before
        // choosing a successor.
        let sees_failure = !self.record.instance.journal
            && plan
                .tasks
                .iter()
                .any(|(task, _)| matches!(task, Task::Failover { .. }));
        if sees_failure && !self.saw_failure {
            (self.saw_failure, self.acted_at) = (true, self.context.env.now());
            return Ok(());
        }
        let hung_after = self.context.declaration().patience.hung;
        for (task, why) in plan.tasks {
            let must_wait = self.running.iter().any(|running| task.waits_for(&running.task));
            if must_wait || !self.backoff.allows(&task, hung_after, self.context.env.now()) {
                continue;
            }
            self.record.begin(&task);
            let heading = self
                .ledger
                .heading(&self.name, task.kind(), task.to_string(), why);
            let open = OpenTask {
                heading,
                work: Some(task.clone()),
            };
            self.ledger
                .begin(&open, put_record(&self.name, Some(&self.record))?)
                .await?;
            self.start(open.heading, task);
        }
        Ok(())
    }

    fn start(&mut self, heading: Heading, task: Task) {
        let job = Job {
            context: Arc::clone(&self.context),
            ledger: Arc::clone(&self.ledger),
            instance: self.record.instance.clone(),
            token: self.ledger.token(&heading),
        };
        let outcome = self.context.env.spawn(job.perform(task.clone()));
        self.running.push(Running {
            heading,
            task,
            outcome,
        });
    }

    /// Records the tasks that have ended. Returns `Break` once the instance is deleted.
    async fn reap(&mut self) -> Result<ControlFlow<()>, String> {
        while let Some(at) = self
            .running
            .iter()
            .position(|running| running.outcome.is_finished())
        {
            let Running {
                heading,
                task,
                outcome,
            } = self.running.remove(at);
            let (result, effect) = match outcome.await {
                Some(Ok(Outcome { text, effect })) => ((Verdict::Done, text), effect),
                Some(Err(failure)) => ((Verdict::Failed, failure.to_string()), Effect::None),
                None => (
                    (Verdict::Failed, "the task has panicked".to_owned()),
                    Effect::None,
                ),
            };
            self.acted_at = self.context.env.now();
            self.backoff.note(&task, self.acted_at);
            if effect == Effect::Deleted {
                self.ledger
                    .finish(heading, result, put_record(&self.name, None)?)
                    .await?;
                return Ok(ControlFlow::Break(()));
            }
            self.record.finish(effect);
            self.ledger
                .finish(heading, result, put_record(&self.name, Some(&self.record))?)
                .await?;
        }
        Ok(ControlFlow::Continue(()))
    }
}
