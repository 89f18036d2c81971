use super::super::layout::Layout;
use super::*;

/// A core and a clock, with processes numbered from 100.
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
        for event in [
            Event::Begin,
            Event::Bootstrapped,
            Event::ReplayListens,
            Event::Healthy,
        ] {
            cluster.apply_event(event);
        }
        cluster
    }

    /// Passes an event to the core, and starts the processes that it requests.
    fn apply_event(&mut self, event: Event) -> Vec<Action> {
        let mut actions = Vec::new();
        let mut events = vec![event];
        while let Some(event) = events.pop() {
            for action in self.core.step(self.now, event) {
                if let Action::Spawn(part) = action {
                    self.next_pid += 1;
                    events.push(Event::Spawned {
                        part,
                        pid: self.next_pid,
                    });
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
        self.apply_event(Event::Exited {
            part,
            exit_reason: "it was ended by signal 9".into(),
        })
    }

    fn advance_time(&mut self, time: Duration) -> Vec<Action> {
        self.now = self.now.plus(time);
        self.apply_event(Event::Tick)
    }

    fn pid(&self, name: &str) -> Option<u32> {
        self.core.pid(self.index_of(name))
    }

    /// Returns the names of the components that `select` selects from `actions`.
    fn names(&self, actions: &[Action], select: impl Fn(&Action) -> Option<usize>) -> Vec<&str> {
        actions
            .iter()
            .filter_map(select)
            .map(|p| self.parts[p].name.as_str())
            .collect()
    }

    fn terminated(&self, actions: &[Action]) -> Vec<&str> {
        self.names(actions, |a| {
            if let Action::Terminate(p) = a {
                Some(*p)
            } else {
                None
            }
        })
    }

    fn spawned(&self, actions: &[Action]) -> Vec<&str> {
        self.names(
            actions,
            |a| if let Action::Spawn(p) = a { Some(*p) } else { None },
        )
    }

    fn killed(&self, actions: &[Action]) -> Vec<&str> {
        self.names(actions, |a| if let Action::Kill(p) = a { Some(*p) } else { None })
    }
}

#[test]
fn servers_start_only_after_the_replay_listens() {
    let mut cluster = TestCluster::new(RestartPolicy::After(SECOND));
    let journals = cluster.apply_event(Event::Begin);
    assert_eq!(
        cluster.spawned(&journals),
        ["journal-1", "journal-2", "journal-3"]
    );
    let replay = cluster.apply_event(Event::Bootstrapped);
    assert_eq!(cluster.spawned(&replay), ["replay-1"]);
    let rest = cluster.apply_event(Event::ReplayListens);
    assert_eq!(cluster.spawned(&rest), ["master-1", "replica-1", "proxy-1"]);
    assert!(
        !cluster.all_actions.contains(&Action::Publish),
        "published before all was healthy"
    );
    assert_eq!(cluster.apply_event(Event::Healthy), [Action::Publish]);
}

#[test]
fn a_death_and_the_delayed_restart_are_both_published() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let died = cluster.exit_process("master-1");
    assert!(died.contains(&Action::Publish));
    assert_eq!(cluster.pid("master-1"), None);
    assert_eq!(cluster.core.next_deadline(), Some(cluster.now.plus(SECOND)));
    assert_eq!(cluster.advance_time(SECOND / 2), []);
    let again = cluster.advance_time(SECOND / 2);
    assert_eq!(cluster.spawned(&again), ["master-1"]);
    assert_eq!(again.last(), Some(&Action::Publish));
    assert!(cluster.pid("master-1").is_some());
}

fn start(part: usize, ticket: Ticket, dying: bool) -> Event {
    Event::Start { part, ticket, dying }
}

#[test]
fn starting_a_dying_component_spawns_a_new_process() {
    for restart in [RestartPolicy::Never, RestartPolicy::After(SECOND)] {
        let mut cluster = TestCluster::healthy(restart);
        let (part, old) = (cluster.index_of("journal-2"), cluster.pid("journal-2"));
        assert_eq!(cluster.apply_event(start(part, Ticket(1), true)), []);
        assert!(matches!(
            cluster.apply_event(start(part, Ticket(2), true))[..],
            [Action::Respond(Ticket(2), Err(_))]
        ));
        let gone = cluster.exit_process("journal-2");
        assert!(gone.contains(&Action::Spawn(part)), "at once: {gone:?}");
        let is_success_response = |a: &Action| matches!(a, Action::Respond(Ticket(1), Ok(_)));
        assert!(gone.iter().any(is_success_response), "{gone:?}");
        assert!(cluster.pid("journal-2").is_some() && cluster.pid("journal-2") != old);
    }
}

#[test]
fn a_pending_start_fails_when_the_component_is_stopped() {
    let mut cluster = TestCluster::healthy(RestartPolicy::Never);
    let part = cluster.index_of("journal-2");
    cluster.apply_event(start(part, Ticket(1), true));
    cluster.apply_event(Event::Stop {
        part,
        ticket: Ticket(2),
    });
    let gone = cluster.exit_process("journal-2");
    assert!(
        gone.iter()
            .any(|a| matches!(a, Action::Respond(Ticket(1), Err(_))))
    );
    assert!(
        gone.iter()
            .any(|a| matches!(a, Action::Respond(Ticket(2), Ok(_))))
    );
    assert_eq!(cluster.pid("journal-2"), None);
}

#[test]
fn restart_never_waits_for_a_start_request() {
    let mut cluster = TestCluster::healthy(RestartPolicy::Never);
    cluster.exit_process("journal-2");
    assert_eq!(cluster.core.next_deadline(), None);
    assert_eq!(cluster.advance_time(SECOND * 100), []);
    let part = cluster.index_of("journal-2");
    let actions = cluster.apply_event(start(part, Ticket(1), false));
    assert_eq!(cluster.spawned(&actions), ["journal-2"]);
    assert!(
        actions
            .iter()
            .any(|a| matches!(a, Action::Respond(Ticket(1), Ok(_))))
    );
}

#[test]
fn a_stop_responds_after_the_exit_and_prevents_restarts() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let part = cluster.index_of("proxy-1");
    let actions = cluster.apply_event(Event::Stop {
        part,
        ticket: Ticket(7),
    });
    assert_eq!(actions, [Action::Terminate(part)]);
    let gone = cluster.exit_process("proxy-1");
    let responded = gone
        .iter()
        .position(|a| matches!(a, Action::Respond(Ticket(7), Ok(_))));
    let published = gone.iter().position(|a| *a == Action::Publish);
    assert!(published.is_some() && published < responded, "{gone:?}");
    assert_eq!(cluster.advance_time(SECOND * 100), []);
    assert_eq!(cluster.pid("proxy-1"), None);
}

#[test]
fn a_stop_cancels_a_pending_restart() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.exit_process("proxy-1");
    let part = cluster.index_of("proxy-1");
    let actions = cluster.apply_event(Event::Stop {
        part,
        ticket: Ticket(7),
    });
    assert!(matches!(actions[..], [Action::Respond(Ticket(7), Ok(_))]));
    assert_eq!(cluster.advance_time(SECOND * 100), []);
}

#[test]
fn a_component_that_ignores_a_stop_is_killed_and_reported() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let part = cluster.index_of("replay-1");
    cluster.apply_event(Event::Stop {
        part,
        ticket: Ticket(1),
    });
    assert_eq!(
        cluster.advance_time(stop_timeout(ComponentKind::Replay) - SECOND),
        []
    );
    let late = cluster.advance_time(SECOND);
    assert_eq!(cluster.killed(&late), ["replay-1"]);
    assert!(
        late.iter()
            .any(|a| matches!(a, Action::Print(Notice::Killed { .. })))
    );
    assert_eq!(cluster.core.next_deadline(), None, "it is not killed twice");
}

#[test]
fn shutdown_stops_each_kind_after_the_previous_kind() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    let actions_before = cluster.all_actions.len();
    let actions = cluster.apply_event(Event::End);
    assert_eq!(actions[0], Action::Unpublish);
    assert_eq!(cluster.terminated(&actions), ["master-1"]);
    // After the master has exited, the replicas must receive its last writes before they stop.
    let actions = cluster.exit_process("master-1");
    assert!(actions.contains(&Action::WatchReplicas));
    assert_eq!(cluster.terminated(&actions), [""; 0]);
    let actions = cluster.apply_event(Event::ReplicasCaughtUp);
    assert_eq!(cluster.terminated(&actions), ["replica-1"]);
    let actions = cluster.exit_process("replica-1");
    assert_eq!(cluster.terminated(&actions), ["proxy-1"]);
    let actions = cluster.exit_process("proxy-1");
    assert_eq!(cluster.terminated(&actions), ["replay-1"]);
    let actions = cluster.exit_process("replay-1");
    assert_eq!(
        cluster.terminated(&actions),
        ["journal-1", "journal-2", "journal-3"]
    );
    cluster.exit_process("journal-2");
    cluster.exit_process("journal-1");
    assert_eq!(cluster.exit_process("journal-3").last(), Some(&Action::Finished));
    assert!(
        !cluster.all_actions[actions_before..].contains(&Action::Publish),
        "published while ending"
    );
}

#[test]
fn the_wait_for_replicas_times_out() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.apply_event(Event::End);
    cluster.exit_process("master-1");
    let actions = cluster.advance_time(LAST_BYTES_WAIT);
    assert!(
        actions
            .iter()
            .any(|a| matches!(a, Action::Print(Notice::ReplicasBehind { .. })))
    );
    assert_eq!(cluster.terminated(&actions), ["replica-1"]);
    assert_eq!(cluster.apply_event(Event::ReplicasCaughtUp), []);
}

#[test]
fn shutdown_skips_the_wait_for_replicas_without_a_quorum() {
    let mut cluster = TestCluster::healthy(RestartPolicy::Never);
    cluster.exit_process("journal-1");
    cluster.exit_process("journal-3");
    cluster.apply_event(Event::End);
    let actions = cluster.exit_process("master-1");
    assert_eq!(cluster.terminated(&actions), ["replica-1"]);
}

#[test]
fn shutdown_continues_past_dead_components() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.exit_process("proxy-1");
    cluster.apply_event(Event::End);
    assert_eq!(
        cluster.core.next_deadline(),
        Some(cluster.now.plus(stop_timeout(ComponentKind::Master))),
        "the proxy waits for no restart"
    );
    cluster.exit_process("replica-1");
    let actions = cluster.exit_process("master-1");
    assert_eq!(cluster.terminated(&actions), ["replay-1"]);
}

#[test]
fn a_second_ctrl_c_kills_everything_at_once() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.apply_event(Event::End);
    let actions = cluster.apply_event(Event::KillAll);
    assert_eq!(cluster.killed(&actions).len(), cluster.parts.len());
    let names: Vec<_> = cluster.parts.iter().map(|p| p.name.clone()).collect();
    let last = names
        .iter()
        .map(|name| cluster.exit_process(name))
        .last()
        .unwrap();
    assert_eq!(last.last(), Some(&Action::Finished));
}

#[test]
fn nothing_is_started_while_everything_ends() {
    let mut cluster = TestCluster::healthy(RestartPolicy::After(SECOND));
    cluster.exit_process("proxy-1");
    cluster.apply_event(Event::End);
    let part = cluster.index_of("proxy-1");
    let actions = cluster.apply_event(start(part, Ticket(1), false));
    assert!(matches!(actions[..], [Action::Respond(Ticket(1), Err(_))]));
    assert_eq!(cluster.apply_event(Event::Bootstrapped), []);
}

#[test]
fn starting_is_given_up_when_a_component_keeps_dying() {
    let mut cluster = TestCluster::new(RestartPolicy::After(SECOND));
    cluster.apply_event(Event::Begin);
    for _ in 1..DEATHS_MAX {
        let died = cluster.exit_process("journal-1");
        assert!(!died.iter().any(|a| matches!(a, Action::GiveUp { .. })));
        cluster.advance_time(SECOND);
    }
    let died = cluster.exit_process("journal-1");
    assert!(died.iter().any(|a| matches!(a, Action::GiveUp { .. })));
    let mut cluster = TestCluster::new(RestartPolicy::Never);
    cluster.apply_event(Event::Begin);
    assert!(
        cluster
            .exit_process("journal-1")
            .iter()
            .any(|a| matches!(a, Action::GiveUp { .. }))
    );
}

#[test]
fn a_shutdown_before_any_start_finishes_at_once() {
    let mut cluster = TestCluster::new(RestartPolicy::Never);
    assert_eq!(
        cluster.apply_event(Event::End),
        [Action::Unpublish, Action::Finished]
    );
}
