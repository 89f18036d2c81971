//! Manages all workloads of the host.
//!
//! Each workload has its own record, write lock and supervisor, so a stuck workload does not delay the others. `observe` reads only memory.

mod entry;
mod supervisor;

use crate::check::check;
use crate::directory::Directory;
use crate::record::Record;
use crate::render::Host;
use crate::runner::Runner;
use crate::trial::Trials;
use entry::WorkloadEntry;
use redoubt_env::blocking::lock;
use redoubt_env::{Env, Task};
use redoubt_executor::Failure;
use redoubt_workload::{
    Action, Cell, Deployed, Kind, ParsedWorkload, SettingsCheck, Token, Workload, check_name,
};
use std::collections::BTreeMap;
use std::io;
use std::sync::atomic::AtomicU64;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use supervisor::Supervisor;
use tokio::sync::watch;

pub(crate) struct Workloads {
    shared: Arc<SharedState>,
    entries: Mutex<BTreeMap<String, SupervisedEntry>>,
    trials: Trials,
}

/// The state that all workloads share.
struct SharedState {
    env: Env,
    host: Host,
    directory: Directory,
    runner: Runner,
    restart_after: Duration,
    counters: Counters,
    current: watch::Sender<Vec<ParsedWorkload>>,
}

/// Counts events since the agent started.
#[derive(Default)]
pub(crate) struct Counters {
    pub(crate) actions: AtomicU64,
    pub(crate) failed_actions: AtomicU64,
    pub(crate) process_failures: AtomicU64,
}

struct SupervisedEntry {
    entry: Arc<WorkloadEntry>,
    _supervisor: Task<()>,
}

/// Returns the description without the addresses that the operator changes by itself.
fn settings_of(workload: &Workload) -> Workload {
    let mut settings = workload.clone();
    if let Kind::Cell(Cell { server, .. }) | Kind::Plain(server) = &mut settings.kind {
        server.endpoints.clear();
        server.addresses.clear();
    }
    settings
}

impl Workloads {
    /// Reads the workloads' records, and adopts the processes that still run. The other processes start in the background.
    pub(crate) async fn open(host: Host, runner: Runner, restart_after: Duration) -> io::Result<Workloads> {
        let records = runner.directory.run(Directory::load).await?;
        let shared = Arc::new(SharedState {
            env: runner.env.clone(),
            host,
            directory: runner.directory.clone(),
            runner,
            restart_after,
            counters: Counters::default(),
            current: watch::Sender::default(),
        });
        let mut entries = BTreeMap::new();
        for (name, record) in records {
            let mut supervisor = Supervisor::new(&shared, &name, record);
            supervisor.adopt().await?;
            entries.insert(name, supervisor.spawn());
        }
        Ok(Workloads {
            trials: Trials::default(),
            shared,
            entries: Mutex::new(entries),
        })
    }

    /// Returns a receiver of the workloads' descriptions, sorted by name. It omits workloads that are being removed. A change appears once
    /// it is durable.
    pub(crate) fn watch_current(&self) -> watch::Receiver<Vec<ParsedWorkload>> {
        self.shared.current.subscribe()
    }

    pub(crate) fn counters(&self) -> &Counters {
        &self.shared.counters
    }

    pub(crate) fn observe(&self) -> Vec<Deployed> {
        let entries = lock(&self.entries);
        let reports = entries.values().map(|supervised| supervised.entry.report());
        reports.flatten().collect()
    }

    /// Checks and stores an action. Returns once the action is durable and visible to `observe`.
    pub(crate) async fn perform(&self, token: Token, action: &Action) -> Result<(), Failure> {
        let (host, (_, name)) = (&self.shared.host, action.verb_and_workload());
        let validation = match action {
            Action::Apply(workload) => self.check(workload).map(drop),
            _ => check_name(name),
        };
        validation.map_err(Failure::Refused)?;
        let entry = self.entry(name);
        let update = entry.begin_update().await;
        let next = update.record.after_action(&host.name, token, action)?;
        // A new description of the workload may fix a process that keeps exiting. So when the description changes, restart the exited
        // processes at once.
        let should_revive =
            matches!(action, Action::Revive { .. }) || next.workload != update.record.workload;
        let committed = update.commit(next).await;
        committed.map_err(Failure::transient)?;
        if should_revive {
            entry.revive();
        }
        Ok(())
    }

    /// Checks a description as `perform` does, and then tries it with the real programs. It changes no workload.
    pub(crate) async fn check_settings(&self, workload: &Workload) -> io::Result<SettingsCheck> {
        let (shared, validation) = (&self.shared, self.check(workload));
        // A failover or a change of endpoints sends the same settings again. A trial must neither delay nor refuse those.
        let is_held = |held: &ParsedWorkload| settings_of(held) == settings_of(workload);
        let is_unchanged = shared.current.borrow().iter().any(is_held);
        match validation {
            Ok(_) if is_unchanged => Ok(SettingsCheck::Passed),
            Ok(parsed) => self.trials.run(&shared.directory, &shared.host, &parsed).await,
            Err(why) => Ok(SettingsCheck::Refused(why)),
        }
    }

    fn check(&self, workload: &Workload) -> Result<ParsedWorkload, String> {
        let parsed = ParsedWorkload::try_from(workload.clone())?;
        check(&self.shared.host, &parsed, &self.shared.current.borrow()).map(|()| parsed)
    }

    fn entry(&self, name: &str) -> Arc<WorkloadEntry> {
        let create = || Supervisor::new(&self.shared, name, Record::default()).spawn();
        let mut entries = lock(&self.entries);
        Arc::clone(&entries.entry(name.to_owned()).or_insert_with(create).entry)
    }
}
