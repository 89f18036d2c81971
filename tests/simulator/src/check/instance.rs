//! Checks that the operators bring their instance into its declared state, and that each of their tasks has exactly one event.

use super::{SETTLE_BOUND, eventually};
use crate::cluster::Journal;
use crate::cluster::admin::{DEADLINE, client_of};
use crate::machine::{self, clock};
use crate::operator::Instance;
use crate::simulation::fail;
use redoubt_env::Env;
use redoubt_store::{Entries, Reader};
use redoubt_types::JournalName;
use redoubt_workload::{Kind, Status, master_key};
use std::collections::BTreeSet;
use std::time::Duration;

/// The operator counts this path.
const DELAYED_HANDOVER: &str = "an operator delays a handover";

pub(super) async fn check(env: &Env, journal: &Journal) {
    let Some(instance) = journal.instance.get() else {
        return;
    };
    let until = clock::now() + SETTLE_BOUND / 2;
    eventually(env, SETTLE_BOUND, || async {
        if clock::now() > until {
            follow_remedy(env, journal, instance).await;
        }
        let settled = check_settled(env, journal, instance).await;
        settled.map_err(|why| format!("the instance does not settle: {why}"))
    })
    .await;
    machine::count("an instance settles");
}

/// Moves the master home if the operator keeps delaying that. It waits for minutes after a cell's fault, and names this command meanwhile.
async fn follow_remedy(env: &Env, journal: &Journal, instance: &Instance) {
    let delays = || machine::counts().get(DELAYED_HANDOVER).copied();
    let before = delays();
    env.sleep(Duration::from_secs(3)).await;
    if delays() != before {
        let home = &instance.declaration.get().hosts[0].name;
        tracing::info!("{} is handed over to {home}, as the remedy says", journal.name);
        let _may_be_refused = journal.client(env).hand_over(Some(home.as_str()), DEADLINE).await;
    }
}

/// Checks that the instance is as declared and that no task is open.
async fn check_settled(env: &Env, journal: &Journal, instance: &Instance) -> Result<(), String> {
    check_containers(instance)?;
    let home = &instance.declaration.get().hosts[0].name;
    let described = journal.client(env).describe(DEADLINE).await;
    let writer = described.map_err(|error| error.to_string())?.writer;
    if !writer.serves() || writer.holder_name != *home {
        return Err(format!("{home} does not serve"));
    }
    let name = JournalName::parse(redoubt_store::JOURNAL).expect("the name is valid");
    let store = client_of(env, journal.client_config().endpoints, &name);
    // Collect the tasks first, because a new task may begin after the read.
    let tasks = known_tasks(instance);
    let mut reader = Reader::new(env, &store);
    let entries = reader.read(DEADLINE).await.map_err(|error| error.to_string())?;
    if let Some((_, task)) = entries.iter().find(|(key, _)| key.starts_with("task/")) {
        return Err(format!("a task is open: {task}"));
    }
    if entries.get(&master_key(&journal.name.to_string())) != Some(home) {
        return Err(format!("the store does not name {home} as the master"));
    }
    let described = store.describe(DEADLINE).await;
    let tail = described.map_err(|error| error.to_string())?.position.tail;
    if instance.tasks.lock().end < tail {
        return Err("a reader of the store does not reach the tail".to_owned());
    }
    check_events(&tasks, entries);
    Ok(())
}

fn check_containers(instance: &Instance) -> Result<(), String> {
    let setting = instance.declaration.lock().setting();
    for agent in &instance.agents {
        let (name, deployed) = (&agent.cell.name, agent.container.lock().report());
        let deployed = deployed.ok_or(format!("{name} has no workload"))?;
        let container = &deployed.containers[0];
        if container.status != Status::Running {
            return Err(format!("{name} is {:?}", container.status));
        }
        let is_declared =
            matches!(&deployed.workload.kind, Kind::Cell(cell) if cell.server.config == [setting.as_str()]);
        if !is_declared || container.outdated {
            return Err(format!("{name} has earlier settings"));
        }
    }
    Ok(())
}

/// Returns the tasks that the director has seen in the store, or that have reached an agent.
fn known_tasks(instance: &Instance) -> BTreeSet<u64> {
    let mut tasks = instance.tasks.lock().begun.clone();
    for agent in &instance.agents {
        tasks.extend(agent.tokens.lock().iter().map(|token| token.task));
    }
    tasks
}

/// Checks that every task has an event. The reader of the store's stream has already checked that no task has two events.
fn check_events(tasks: &BTreeSet<u64>, entries: &Entries) {
    let number = |key: &String| key.strip_prefix("event/")?.parse::<u64>().ok();
    let events = BTreeSet::from_iter(entries.keys().filter_map(number));
    // The tasks of one instance are numbered without gaps.
    let last = tasks.last().max(events.last()).copied().unwrap_or_default();
    if let Some(task) = (1..=last).find(|task| !events.contains(task)) {
        fail(&format!("a task has no event: task {task}"));
    }
}
