//! Tests the planner with random histories of edits, faults, stale observations and interrupted steps.

use super::fault::Fault;
use super::simulation::{HOSTS, Simulation, file};
use crate::memory::PlannerMemory;
use crate::step::{Plan, Request, Step};
use crate::{Service, flags};
use proptest::collection::vec;
use proptest::prelude::*;
use proptest::sample::select;

/// Every repair finishes in less time than this.
const REPAIR_SECONDS_MAX: u32 = 300;

#[derive(Clone, Debug)]
enum Event {
    /// Replaces the word at this index in the members file. Each word, such as `a1`, stands for a member. An empty word removes the member.
    Edit(usize, String),
    Setting(u8),
    Fault(Fault, usize),
    Tick,
    /// The operator works undisturbed for some seconds.
    Run(u32),
    /// The operator plans from its latest observation of the hosts.
    Plan,
    /// The operator starts the planned step and is interrupted. The value is the number of requests that it sends before the interruption.
    Perform(usize),
    /// The operator dies. Its request to the service may still be in flight.
    Crash,
    /// The crashed operator's request arrives, after any number of later steps.
    Arrive,
}

fn event() -> impl Strategy<Value = Event> {
    use Fault::*;
    let mut faults = vec![Kill, Hang, Lag, Wipe, Corrupt, Reinstall, SilenceAgent];
    faults.extend([CutOff, ReadOnly, FailCopy('x')]);
    faults.extend([Heal; 5]);
    prop_oneof![
        4 => (0..5usize, "([a-f][1-6]'?)?").prop_map(|(index, word)| Event::Edit(index, word)),
        1 => (0..3u8).prop_map(Event::Setting),
        4 => (select(faults), 1..=6usize).prop_map(|(fault, host)| Event::Fault(fault, host)),
        2 => Just(Event::Tick),
        4 => (1..12u32).prop_map(Event::Run),
        5 => Just(Event::Plan),
        5 => (0..4usize).prop_map(Event::Perform),
        1 => Just(Event::Crash),
        1 => Just(Event::Arrive),
    ]
}

fn run_history(service: Service, head_start: u32, events: Vec<Event>) -> Simulation {
    let (mut words, mut setting) = (["a1", "b2", "c3", "", ""].map(String::from), String::new());
    let mut simulation = Simulation::new(service, &words.join(" "));
    simulation.run(head_start);
    let (mut observation, mut planned, mut in_flight) = (simulation.observe_hosts(), None::<Step>, None);
    for event in events {
        match event {
            Event::Edit(index, word) => words[index] = word,
            Event::Setting(value) => setting = value.to_string(),
            Event::Fault(fault, host) => fault.inject(&mut simulation, host),
            Event::Tick => simulation.tick(),
            Event::Run(seconds) => {
                simulation.run(seconds);
                (observation, planned) = (simulation.observe_hosts(), None);
            }
            Event::Plan => {
                planned = match simulation.plan(observation) {
                    Plan::Take { step, .. } => Some(step),
                    _ => None,
                };
                observation = simulation.observe_hosts();
            }
            Event::Perform(requests) => {
                planned.take().inspect(|step| simulation.perform(step, requests));
                observation = simulation.observe_hosts();
            }
            Event::Crash => {
                simulation.memory = PlannerMemory::default();
                in_flight = planned
                    .take()
                    .filter(|step| matches!(*step.request, Request::Change(_)));
            }
            Event::Arrive => in_flight
                .take()
                .iter()
                .for_each(|step| simulation.perform(step, usize::MAX)),
        }
        if let Ok(file) = file(service, &words.join(" "), &setting) {
            simulation.file = file;
        }
    }
    simulation
}

fn converge(mut simulation: Simulation) {
    (1..=HOSTS).for_each(|host| Fault::Heal.inject(&mut simulation, host));
    if simulation.has_data() && !simulation.can_recover() {
        let ids =
            |simulation: &Simulation| Vec::from_iter(simulation.members.iter().map(|(peer, _)| peer.id));
        let before = ids(&simulation);
        assert_ne!(simulation.run(REPAIR_SECONDS_MAX / 10).1, Plan::Settled);
        assert_eq!(ids(&simulation), before, "members changed without a quorum");
        return;
    }
    let (mut steps, mut plan) = simulation.run(REPAIR_SECONDS_MAX);
    if let Plan::Refuse(why) = &plan {
        let voters = simulation.members.iter().filter(|(_, votes)| *votes);
        let voters: Vec<_> = voters.map(|(peer, _)| peer).collect();
        let listed = &simulation.file.members;
        let kept = voters.iter().filter(|peer| {
            listed
                .iter()
                .any(|l| l.address == peer.address && Some(&l.name) == peer.name.as_ref())
        });
        assert!(2 * kept.count() < voters.len(), "a good file is refused: {why}");
        // The user edits the members file so that it lists the current voters again.
        let mut words = Vec::from_iter(voters.iter().map(|peer| {
            let place = peer.address.rsplit('h').next().unwrap();
            format!("{peer}{}", place.replace(":1", "").replace(":2", "'"))
        }));
        words.sort();
        words.dedup_by_key(|word| word.chars().next());
        simulation.file = file(simulation.service, &words.join(" "), "").unwrap();
        (steps, plan) = simulation.run(REPAIR_SECONDS_MAX);
    }
    let steps = Vec::from_iter(steps.iter().map(Step::to_string));
    assert_eq!(plan, Plan::Settled, "after {steps:?}");
    let listed = &simulation.file.members;
    assert_eq!(simulation.members.len(), listed.len());
    assert_eq!(simulation.servers.len(), listed.len());
    for listed in listed {
        let mut members = simulation.members.iter();
        let (peer, votes) = members.find(|(peer, _)| peer.address == listed.address).unwrap();
        assert!(votes);
        assert_eq!(
            simulation.working_server(peer.id).unwrap().running,
            Some(flags::workload(simulation.service, listed))
        );
    }
}

proptest! {
    #[test]
    fn the_journal_converges_safely_after_any_history(head_start in 0..8u32, events in vec(event(), 0..80)) {
        converge(run_history(Service::Journal, head_start, events));
    }

    #[test]
    fn etcd_converges_safely_after_any_history(head_start in 0..24u32, events in vec(event(), 0..80)) {
        converge(run_history(Service::Etcd, head_start, events));
    }
}
