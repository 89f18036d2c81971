//! Causes random faults in two data centres. `OPERATOR_ROUNDS` sets the number of rounds, and `OPERATOR_SEED` selects the faults.
//!
//! A round causes one or two faults while clients write through the virtual IPs. The test then does only the work of an administrator and
//! an init system: it repairs the network, boots hosts, and starts agents and operators. The operator and the agents must do the rest.

mod address;
mod declared;
mod fault;
mod load;
mod world;

use crate::lab::{Event, HOSTS, Lab, PATIENCE, setting};
use address::Delays;
use load::Load;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_store::Reader;
use redoubt_tests::{Dice, client_config, eventually};
use std::collections::BTreeMap;
use std::time::{Duration, SystemTime};
use world::{NODES, World};

#[tokio::test]
async fn shown_1_the_declared_state_returns_after_random_faults_and_no_write_is_lost() {
    let Some(lab) = Lab::enter() else { return };
    let (rounds, seed) = (setting("OPERATOR_ROUNDS", 4), setting("OPERATOR_SEED", 349));
    println!("OPERATOR_ROUNDS={rounds} OPERATOR_SEED={seed}");
    let mut world = World::start(&lab).await;
    let mut roles = declared::reached(&lab).await;
    let load = Load::start();
    let mut delays = Delays::default();
    let mut events = BTreeMap::new();

    for round in 1..=rounds {
        let mut dice = Dice::new(Dice::new(seed, round).roll(u64::MAX), 0);
        let faults = fault::choose(&mut dice, &roles);
        println!("round {round}: {faults:?} with {roles:?}");
        load.progress().await;
        let began = SystemTime::now();
        // Some faults are shorter than any lease, and some last longer than the operator's lease.
        let lasts = tokio::time::sleep(Duration::from_millis(500 + dice.roll(4000)));
        for &fault in &faults {
            world.cause(fault).await;
        }
        if fault::allow_service(&faults, &roles) {
            delays.during_fault(began, address::answers(&fault::reachable(&faults)).await);
        }
        lasts.await;
        for &fault in faults.iter().rev() {
            world.mend(fault).await;
        }
        delays.after_mending(SystemTime::now(), address::answers(&HOSTS).await);

        let cells = roles.cells;
        roles = declared::reached(&lab).await;
        assert_eq!(roles.cells, cells, "a cell was not restarted where it was");
        world.assert_running();
        load.assert_kept(&roles.cells).await;
        each_task_has_one_event(&lab, &mut events).await;
        println!("  declared state after {:.1?}", began.elapsed().unwrap());
    }
    println!(
        "{rounds} rounds, {} tasks, {} acknowledged writes",
        events.len(),
        load.count()
    );
    delays.print();
}

/// Checks that each task has exactly one event. Tasks have consecutive numbers, so a gap means a task without an event. `known` holds the
/// events of earlier rounds.
async fn each_task_has_one_event(lab: &Lab, known: &mut BTreeMap<u64, Event>) {
    let events = eventually("an event for every task", PATIENCE, || async {
        if let Some(task) = open_task().await? {
            return Err(format!("{task} is open"));
        }
        let mut events = lab.events().await;
        events.sort_by_key(|event| event.task);
        for pair in events.windows(2) {
            assert_ne!(pair[0].task, pair[1].task, "a task has two events: {pair:?}");
            if pair[0].task + 1 != pair[1].task {
                return Err(format!("none between {pair:?}"));
            }
        }
        Ok(events)
    })
    .await;
    let last = events.last().expect("the deployment has events").task;
    for event in events {
        assert!(!event.outcome.is_empty(), "{event:?} has no outcome");
        match known.insert(event.task, event.clone()) {
            Some(earlier) => assert_eq!(earlier, event, "an event has changed"),
            None => println!(
                "  {}: {} ({}): {}, {}",
                event.operator, event.what, event.why, event.result, event.outcome
            ),
        }
    }
    assert!(
        known.keys().copied().eq(1..=last),
        "events are lost: {:?}",
        known.keys()
    );
}

/// Returns an open task, if there is any. An open task is in the operator's store and has no event yet.
async fn open_task() -> Result<Option<String>, String> {
    let config = client_config(NODES.map(|(_, host)| host.at(7100)).into(), "default");
    let env = Env::real();
    let mut store = Reader::new(&env, &Client::new(env.clone(), config));
    let entries = store.read(PATIENCE).await.map_err(|error| error.to_string())?;
    Ok(entries
        .iter()
        .find_map(|(key, task)| key.starts_with("task/").then(|| task.clone())))
}
