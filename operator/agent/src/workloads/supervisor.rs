//! Makes one workload's processes match the workload's record. No other module starts or stops these processes.
//!
//! The agent may die between any two steps. So the supervisor records a start before it starts the process. It clears the record's goal,
//! such as a removal, only after the processes have stopped or the data is gone.

use super::entry::WorkloadEntry;
use super::{SharedState, SupervisedEntry};
use crate::health::Health;
use crate::logs;
use crate::record::{Goal, Record};
use crate::render::{Role, render};
use crate::runner::pid_file;
use futures_util::FutureExt;
use futures_util::future::select_all;
use redoubt_env::Process;
use redoubt_security::PacedLog;
use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use tracing::Instrument;

/// How often a supervisor retries a failed step. At the same interval, it checks whether a restart is due, whether a log is too large, and
/// whether a quorum member has data on disk.
const TICK: Duration = Duration::from_millis(250);

pub(super) struct Supervisor {
    shared: Arc<SharedState>,
    entry: Arc<WorkloadEntry>,
    processes: BTreeMap<Role, Process>,
    log: PacedLog,
}

impl Supervisor {
    pub(super) fn new(shared: &Arc<SharedState>, name: &str, record: Record) -> Supervisor {
        Supervisor {
            shared: Arc::clone(shared),
            entry: WorkloadEntry::new(shared, name, record),
            processes: BTreeMap::new(),
            log: PacedLog::new(&shared.env),
        }
    }

    /// Finds the processes and the data that an earlier agent has left.
    pub(super) async fn adopt(&mut self) -> io::Result<()> {
        for &role in self.entry.record().roles() {
            let path = self.shared.directory.pid_file(&self.entry.name, role);
            let adopted = self.shared.directory.run(move |_| pid_file::adopt(&path));
            if let Some(process) = adopted.await? {
                tracing::info!(workload = self.entry.name, pid = %process.pid(), "adopted {role}");
                self.track_process(role, process);
            }
        }
        self.check_data_and_rotate_logs().await;
        Ok(())
    }

    pub(super) fn spawn(self) -> SupervisedEntry {
        let (env, entry) = (self.shared.env.clone(), Arc::clone(&self.entry));
        let span = tracing::error_span!("workload", name = entry.name);
        SupervisedEntry {
            entry,
            _supervisor: env.spawn(self.run().instrument(span)),
        }
    }

    async fn run(mut self) {
        loop {
            let obstacle = self.step().await.err().map(|error| error.to_string());
            if let Some(obstacle) = &obstacle {
                self.log.warn(format!(
                    "can't start, stop or remove the workload, and will try again: {obstacle}"
                ));
            }
            self.entry.health().obstacle = obstacle;
            let exists = self.entry.record().workload.is_some();
            tokio::select! {
                biased;
                _ = self.next_ended_process() => {}
                () = self.entry.changed.notified() => {}
                () = self.shared.env.sleep(TICK), if exists => {}
            }
        }
    }

    async fn step(&mut self) -> io::Result<()> {
        self.check_data_and_rotate_logs().await;
        while let Some(role) = self.next_ended_process().now_or_never() {
            let process = self.processes.remove(&role);
            let (runner, name) = (&self.shared.runner, &self.entry.name);
            self.report_end(role, runner.explain_end(name, role, process).await);
        }
        let record = self.entry.record();
        if record.goal != Goal::Run {
            self.stop(record.roles()).await?;
        }
        if record.goal == Goal::Remove {
            return self.remove(&record).await;
        }
        let now = self.shared.env.now();
        let mut due = record.roles().to_vec();
        due.retain(|&role| self.entry.health().is_due(role, now));
        if due.is_empty() {
            return Ok(());
        }
        self.start(&due).await
    }

    /// Starts the processes that are due. If no process is running, starts all of them as a new incarnation.
    async fn start(&mut self, mut due: &[Role]) -> io::Result<()> {
        let update = self.entry.begin_update().await;
        let Some(workload) = update.record.current_workload() else {
            return Ok(());
        };
        let wanted = render(&self.shared.host, workload);
        let mut next = Record::clone(&update.record);
        if self.processes.is_empty() {
            due = next.roles();
            next.prepare_full_start(wanted, format!("{:016x}", self.shared.env.random_nonzero()));
        } else {
            next.prepare_partial_start(wanted, due);
        }
        due.iter().for_each(|&role| self.entry.health().forget(role));
        let rendering = next.started.clone().unwrap_or_default();
        update.commit(next).await?;

        for &role in rendering.processes.keys().filter(|role| due.contains(role)) {
            let (runner, name) = (&self.shared.runner, &self.entry.name);
            match runner.start(name, role, &rendering).await {
                Ok(Some(process)) => {
                    tracing::info!(pid = %process.pid(), "started {role}");
                    self.track_process(role, process);
                }
                Ok(None) => self.report_end(role, runner.explain_end(name, role, None).await),
                Err(error) => self.report_end(role, format!("{role} can't start: {error}")),
            }
        }
        Ok(())
    }

    /// Stops the processes in reverse order. The proxy stops first, because it still needs the server while it answers its last clients.
    async fn stop(&mut self, roles: &[Role]) -> io::Result<()> {
        for &role in roles.iter().rev() {
            let (runner, name) = (&self.shared.runner, &self.entry.name);
            runner.stop(name, role, self.processes.get(&role)).await?;
            if self.processes.remove(&role).is_some() {
                tracing::info!("stopped {role}");
            }
            self.entry.health().forget(role);
        }
        Ok(())
    }

    async fn remove(&self, record: &Record) -> io::Result<()> {
        let (name, is_member) = (self.entry.name.clone(), record.is_member());
        self.shared.runner.remove(&name, record.roles()).await?;
        let clearing = self.shared.directory.run(move |directory| {
            if is_member {
                directory.move_aside(&name)
            } else {
                directory.delete(&name)
            }
        });
        clearing.await?;
        *self.entry.health() = Health::default();
        let update = self.entry.begin_update().await;
        let next = update.record.after_removal();
        update.commit(next).await?;
        tracing::info!("removed the workload");
        Ok(())
    }

    /// Checks whether a quorum member has data on disk, and rotates the logs.
    async fn check_data_and_rotate_logs(&self) {
        let entry = Arc::clone(&self.entry);
        let file_work = self.shared.directory.run(move |directory| {
            let (name, record) = (&entry.name, entry.record());
            let has_data = record.roles().iter().any(|&role| directory.has_data(name, role));
            entry.health().has_data = has_data;
            let rotate = |&role| logs::rotate(directory.files(), &directory.log(name, role));
            record.roles().iter().try_for_each(rotate)
        });
        if let Err(error) = file_work.await {
            self.log.warn(format!(
                "can't rotate a process's log file, so it keeps growing: {error}"
            ));
        }
    }

    fn track_process(&mut self, role: Role, process: Process) {
        self.processes.insert(role, process);
        self.entry.health().started(role, self.shared.env.now());
    }

    fn report_end(&self, role: Role, why: String) {
        tracing::warn!("{why}");
        let (shared, mut health) = (&self.shared, self.entry.health());
        shared.counters.process_failures.fetch_add(1, Ordering::Relaxed);
        health.ended(role, why, shared.env.now(), shared.restart_after);
    }

    /// Waits until a process has ended. Cancel-safe.
    async fn next_ended_process(&self) -> Role {
        let mut ends = vec![std::future::pending().boxed()];
        for (&role, process) in &self.processes {
            ends.push(process.wait_for_end().map(move |()| role).boxed());
        }
        select_all(ends).await.0
    }
}
