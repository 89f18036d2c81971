use super::super::layout::Layout;
use super::Action::*;
use super::*;

/// A `Core` with a simulated clock. The simulated processes get ids above 100.
struct TestCluster {
    core: Core,
    parts: Vec<ComponentSpec>,
    now: BootTime,
    next_pid: u32,
    all_actions: Vec<Action>,
}

const SECOND: Duration = Duration::from_secs(1);

impl TestCluster {
    fn new(restart: RestartPolicy) -> Self {
        let parts = Layout::new(7000, 3, 1, 1).unwrap().parts();
        let core = Core::new(&parts, restart);
        TestCluster {
            core,
            parts,
            now: BootTime::default(),
            next_pid: 100,
            all_actions: Vec::new(),
        }
    }

    fn healthy(restart: RestartPolicy) -> Self {
        let mut cluster = TestCluster::new(restart);
        cluster.apply(Event::Begin);
        cluster.apply(Event::Bootstrapped);
        cluster.apply(Event::ReplayListens);
        cluster.apply(Event::Healthy);
        cluster
    }

    /// Passes an event to the core. Simulates the start of each process that the core asks for.
    fn apply(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            for action in self.core.step(self.now, event) {
                if let Spawn(part) = action {
                    self.next_pid += 1;
                    let pid = self.next_pid;
                    events.push(Event::Spawned { part, pid });
                }
                actions.push(action);
            }
        }
        self.all_actions.extend(actions.clone());
        actions
    }

    fn index_of(&self, name: &str) -> usize {
        self.parts.iter().position(|p| p.name == name).unwrap()
    }

    fn exit_process(&mut self, name: &str) -> Vec<Action> {
        let part = self.index_of(name);
        let why = "it was ended by signal 9".into();
        self.apply(Event::Exited { part, why })
    }

    fn advance_time(&mut self, time: Duration) -> Vec<Action> {
        self.now = self.now.plus(time);
        self.apply(Event::Tick)
    }

    fn pid(&self, name: &str) -> Option<u32> {
        self.core.pid(self.index_of(name))
    }

    /// Returns the names of the components that get an action of this `kind`, in order.
    fn names(&self, actions: &[Action], kind: fn(usize) -> Action) -> Vec<&str> {
        let part_of = |action: &Action| (0..self.parts.len()).find(|part| kind(*part) == *action);
        let parts = actions.iter().filter_map(part_of);
        parts.map(|part| self.parts[part].name.as_str()).collect()
    }
}

#[test]
fn servers_start_only_after_the_replay_listens() {
    let mut cluster = TestCluster::new(RestartPolicy::After(SECOND));
    let journals = cluster.apply(Event::Begin);
    assert_eq!(
        cluster.names(&journals, Spawn),
        ["journal-1", "journal-2", "journal-3"]
    );
    let replay = cluster.apply(Event::Bootstrapped);
    assert_eq!(cluster.names(&replay, Spawn), ["replay-1"]);
    let rest = cluster.apply(Event::ReplayListens);
    assert_eq!(cluster.names(&rest, Spawn), ["master-1", "replica-1", "proxy-1"]);
    assert!(
        !cluster.all_actions.contains(&Publish),
        "published before all was healthy"
    );
    assert_eq!(cluster.apply(Event::Healthy), [Publish]);
}

#[test]
fn a_death_and_the_delayed_restart_are_both_published() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let died = cluster.exit_process("master-1");
    assert!(died.contains(&Publish));
    assert_eq!(cluster.pid("master-1"), None);
    assert_eq!(cluster.core.next_deadline(), Some(cluster.now.plus(SECOND)));
    assert_eq!(cluster.advance_time(SECOND / 2), []);
    let again = cluster.advance_time(SECOND / 2);
    assert_eq!(cluster.names(&again, Spawn), ["master-1"]);
    assert_eq!(again.last(), Some(&Publish));
    assert!(cluster.pid("master-1").is_some());
}

fn stop(part: usize, ticket: Ticket) -> Event {
    Event::Stop { part, ticket }
}

fn start(part: usize, ticket: Ticket, dying: bool) -> Event {
    Event::Start { part, ticket, dying }
}

#[test]
fn starting_a_dying_component_spawns_a_new_process() {
    for restart in [RestartPolicy::Never, RestartPolicy::After(SECOND)] {
        let mut cluster = TestCluster::healthy(restart);
        let (part, old) = (cluster.index_of("journal-2"), cluster.pid("journal-2"));
        assert_eq!(cluster.apply(start(part, Ticket(1), true)), []);
        assert!(matches!(
            cluster.apply(start(part, Ticket(2), true))[..],
            [Respond(Ticket(2), Err(_))]
        ));
        let gone = cluster.exit_process("journal-2");
        assert!(gone.contains(&Spawn(part)), "at once: {gone:?}");
        let is_success_response = |a: &Action| matches!(a, Respond(Ticket(1), Ok(_)));
        assert!(gone.iter().any(is_success_response), "{gone:?}");
        assert!(cluster.pid("journal-2").is_some() && cluster.pid("journal-2") != old);
    }
}

#[test]
fn a_pending_start_fails_when_the_component_is_stopped() {
    let mut cluster = TestCluster::healthy(RestartPolicy::Never);
    let part = cluster.index_of("journal-2");
    cluster.apply(start(part, Ticket(1), true));
    cluster.apply(stop(part, Ticket(2)));
    let gone = cluster.exit_process("journal-2");
    assert!(gone.iter().any(|a| matches!(a, Respond(Ticket(1), Err(_)))));
    assert!(gone.iter().any(|a| matches!(a, Respond(Ticket(2), Ok(_)))));
    assert_eq!(cluster.pid("journal-2"), None);
}

#[test]
fn restart_never_waits_for_a_start_request() {
    let mut cluster = TestCluster::healthy(RestartPolicy::Never);
    cluster.exit_process("journal-2");
    assert_eq!(cluster.core.next_deadline(), None);
    assert_eq!(cluster.advance_time(SECOND * 100), []);
    let part = cluster.index_of("journal-2");
    let actions = cluster.apply(start(part, Ticket(1), false));
    assert_eq!(cluster.names(&actions, Spawn), ["journal-2"]);
    assert!(actions.iter().any(|a| matches!(a, Respond(Ticket(1), Ok(_)))));
}

#[test]
fn a_stop_responds_after_the_exit_and_prevents_restarts() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let part = cluster.index_of("proxy-1");
    let actions = cluster.apply(stop(part, Ticket(7)));
    assert_eq!(actions, [Terminate(part)]);
    let gone = cluster.exit_process("proxy-1");
    let responded = gone.iter().position(|a| matches!(a, Respond(Ticket(7), Ok(_))));
    let published = gone.iter().position(|a| *a == Publish);
    assert!(published.is_some() && published < responded, "{gone:?}");
    assert_eq!(cluster.advance_time(SECOND * 100), []);
    assert_eq!(cluster.pid("proxy-1"), None);
}

#[test]
fn a_stop_cancels_a_pending_restart() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.exit_process("proxy-1");
    let part = cluster.index_of("proxy-1");
    let actions = cluster.apply(stop(part, Ticket(7)));
    assert!(matches!(actions[..], [Respond(Ticket(7), Ok(_))]));
    assert_eq!(cluster.advance_time(SECOND * 100), []);
}

#[test]
fn a_component_that_ignores_a_stop_is_killed_and_reported() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let part = cluster.index_of("replay-1");
    cluster.apply(stop(part, Ticket(1)));
    assert_eq!(
        cluster.advance_time(stop_timeout(ComponentKind::Replay) - SECOND),
        []
    );
    let late = cluster.advance_time(SECOND);
    assert_eq!(cluster.names(&late, Kill), ["replay-1"]);
    assert!(late.iter().any(|a| matches!(a, Print(Notice::Killed { .. }))));
    assert_eq!(cluster.core.next_deadline(), None, "it is not killed twice");
}

#[test]
fn shutdown_stops_each_kind_after_the_previous_kind() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let actions_before = cluster.all_actions.len();
    let actions = cluster.apply(Event::End);
    assert_eq!(actions[0], Unpublish);
    assert_eq!(cluster.names(&actions, Terminate), ["proxy-1"]);
    let actions = cluster.exit_process("proxy-1");
    assert_eq!(cluster.names(&actions, Terminate), ["master-1"]);
    // After the master has exited, the replicas must receive its last writes before they stop.
    let actions = cluster.exit_process("master-1");
    assert!(actions.contains(&WatchReplicas));
    assert_eq!(cluster.names(&actions, Terminate), [""; 0]);
    let actions = cluster.apply(Event::ReplicasCaughtUp);
    assert_eq!(cluster.names(&actions, Terminate), ["replica-1"]);
    let actions = cluster.exit_process("replica-1");
    assert_eq!(cluster.names(&actions, Terminate), ["replay-1"]);
    let actions = cluster.exit_process("replay-1");
    assert_eq!(
        cluster.names(&actions, Terminate),
        ["journal-1", "journal-2", "journal-3"]
    );
    cluster.exit_process("journal-2");
    cluster.exit_process("journal-1");
    assert_eq!(cluster.exit_process("journal-3").last(), Some(&Finished));
    assert!(
        !cluster.all_actions[actions_before..].contains(&Publish),
        "published while ending"
    );
}

#[test]
fn the_wait_for_replicas_times_out() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.apply(Event::End);
    cluster.exit_process("proxy-1");
    cluster.exit_process("master-1");
    let actions = cluster.advance_time(LAST_BYTES_WAIT);
    assert!(actions.iter().any(|a| matches!(a, Print(Notice::ReplicasBehind))));
    assert_eq!(cluster.names(&actions, Terminate), ["replica-1"]);
    assert_eq!(cluster.apply(Event::ReplicasCaughtUp), []);
}

#[test]
fn shutdown_skips_the_wait_for_replicas_without_a_quorum() {
    let mut cluster = TestCluster::healthy(RestartPolicy::Never);
    cluster.exit_process("journal-1");
    cluster.exit_process("journal-3");
    cluster.apply(Event::End);
    cluster.exit_process("proxy-1");
    let actions = cluster.exit_process("master-1");
    assert_eq!(cluster.names(&actions, Terminate), ["replica-1"]);
}

#[test]
fn shutdown_continues_past_dead_components() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.exit_process("proxy-1");
    cluster.apply(Event::End);
    assert_eq!(
        cluster.core.next_deadline(),
        Some(cluster.now.plus(stop_timeout(ComponentKind::Master))),
        "the proxy waits for no restart"
    );
    cluster.exit_process("replica-1");
    let actions = cluster.exit_process("master-1");
    assert_eq!(cluster.names(&actions, Terminate), ["replay-1"]);
}

#[test]
fn a_second_ctrl_c_kills_everything_at_once() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.apply(Event::End);
    let actions = cluster.apply(Event::KillAll);
    assert_eq!(cluster.names(&actions, Kill).len(), cluster.parts.len());
    let names: Vec<_> = cluster.parts.iter().map(|p| p.name.clone()).collect();
    let last = names
        .iter()
        .map(|name| cluster.exit_process(name))
        .last()
        .unwrap();
    assert_eq!(last.last(), Some(&Finished));
}

#[test]
fn nothing_is_started_while_everything_ends() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.exit_process("proxy-1");
    cluster.apply(Event::End);
    let part = cluster.index_of("proxy-1");
    let actions = cluster.apply(start(part, Ticket(1), false));
    assert!(matches!(actions[..], [Respond(Ticket(1), Err(_))]));
    assert_eq!(cluster.apply(Event::Bootstrapped), []);
}

#[test]
fn starting_is_given_up_when_a_component_keeps_dying() {
    let mut cluster = TestCluster::new(RestartPolicy::After(SECOND));
    cluster.apply(Event::Begin);
    for _ in 1..DEATHS_MAX {
        let died = cluster.exit_process("journal-1");
        assert!(!died.iter().any(|a| matches!(a, GiveUp { .. })));
        cluster.advance_time(SECOND);
    }
    let died = cluster.exit_process("journal-1");
    assert!(died.iter().any(|a| matches!(a, GiveUp { .. })));
    let mut cluster = TestCluster::new(RestartPolicy::Never);
    cluster.apply(Event::Begin);
    let died = cluster.exit_process("journal-1");
    assert!(died.iter().any(|a| matches!(a, GiveUp { .. })));
}

#[test]
fn a_shutdown_before_any_start_finishes_at_once() {
    let mut cluster = TestCluster::new(RestartPolicy::Never);
    assert_eq!(cluster.apply(Event::End), [Unpublish, Finished]);
}
