//! Tests the planner with a table of situations. Each row lists all expected steps, and the plan that remains after them.

use super::fault::Fault::{self, *};
use super::simulation::{FAILS_TO_START, NEVER_RESPONDS, Simulation, file};
use crate::Service::{self, Etcd, Journal};
use crate::step::Plan;
use Precondition::*;
use std::time::Duration;

const BOTH: &[Service] = &[Journal, Etcd];
const SETTLED: &str = "Settled";

/// An event that happens before the steps are recorded. Each row starts with a settled cluster `a1 b2 c3`, where `a1` means the member `a`
/// on the host `h1`.
enum Precondition {
    /// The row starts with empty hosts instead.
    EmptyHosts,
    File(&'static str),
    Setting(&'static str),
    /// A fault on each of these hosts.
    FaultOn(&'static [usize], Fault),
    /// The operator works for some seconds.
    Run(u32),
    /// The next step is interrupted after this many requests.
    Interrupted(usize),
    /// The file lists the members without their hosts.
    NoHosts,
    NamedJournalsStall,
    /// The member `c` has the disk of another cluster.
    ForeignDisk,
    /// `redoubt recover` turns `c` into a separate cluster.
    Recovered,
    /// Another operator works for some seconds.
    OtherOperator(u32),
    Instances,
    /// `replace-after` is so long that it never expires.
    NeverReplace,
    /// The steps are recorded for this many seconds, instead of 50.
    RecordFor(u32),
}

/// A row holds the situation, the services, the preconditions, the expected steps, and a part of the last plan's text. `+d4` stands for the
/// steps that add the member `d` on the host `h4`.
type Row = (
    &'static str,
    &'static [Service],
    &'static [Precondition],
    &'static str,
    &'static str,
);

#[rustfmt::skip]
const ROWS: &[Row] = &[
    ("all is well", BOTH, &[], "", SETTLED),

    ("a new journal", &[Journal], &[EmptyHosts], "start a1, start b2, start c3, bootstrap", SETTLED),
    ("a new etcd", &[Etcd], &[EmptyHosts], "bootstrap a1, seal a1, +b2, +c3, restart a1", SETTLED),
    ("a bootstrap reached one node", &[Journal], &[EmptyHosts, Run(3), Interrupted(1)], "finish", SETTLED),
    ("a bootstrap reached two nodes", &[Journal], &[EmptyHosts, Run(3), Interrupted(2)], "finish", SETTLED),
    ("a node is wiped during the bootstrap", &[Journal], &[EmptyHosts, Run(3), Interrupted(1), FaultOn(&[3], Wipe)], "finish, remove c, add c, promote c", SETTLED),
    ("the first file had a bad setting", &[Journal], &[EmptyHosts, Setting(FAILS_TO_START), Run(9), Setting("")], "change a1, change b2, change c3, bootstrap", SETTLED),
    ("the first file had a bad setting", &[Etcd], &[EmptyHosts, Setting(FAILS_TO_START), Run(9), File("a1")], "seal a1, change a1, discard a1, bootstrap a1, seal a1, restart a1", SETTLED),
    ("new, but an unlisted host is silent", BOTH, &[EmptyHosts, FaultOn(&[9], SilenceAgent)], "", "h9 is silent and may have data"),
    ("new, but members without hosts are silent", BOTH, &[EmptyHosts, NoHosts], "", "a has no host in the members file,"),
    ("data on unlisted hosts", &[Etcd], &[FaultOn(&[1, 2, 3], Corrupt), Run(230), File("d4")], "", "a on h1 may have data"),
    ("data on unlisted hosts", &[Journal], &[FaultOn(&[1, 2, 3], Corrupt), Run(230), File("d4")], "start d4", "a on h1 may have data"),
    ("new, but instances run", &[Journal], &[EmptyHosts, Instances], "start a1, start b2, start c3", "a journal has existed"),
    ("instances don't hold up a bootstrap that has begun", &[Journal], &[EmptyHosts, Run(3), Interrupted(1), Instances], "finish", SETTLED),
    ("the founder's agent falls silent", &[Etcd], &[EmptyHosts, Run(1), FaultOn(&[1], SilenceAgent)], "", "h1 is silent"),
    ("a majority is wiped", BOTH, &[FaultOn(&[1, 2], Wipe)], "", "no quorum"),

    ("grow", BOTH, &[File("a1 b2 c3 d4 e5")], "+d4, +e5", SETTLED),
    ("shrink", BOTH, &[File("a1 b2")], "remove c, discard c3", SETTLED),
    ("swap", BOTH, &[File("a1 b2 d4")], "+d4, remove c, discard c3", SETTLED),
    ("swap one that is killed", BOTH, &[FaultOn(&[3], Kill), File("a1 b2 d4")], "revive c3, +d4, remove c, discard c3", SETTLED),
    ("another host", BOTH, &[File("a1 b2 c4")], "+c4, remove c, discard c3", SETTLED),
    ("another port", BOTH, &[File("a1 b2 c3'")], "remove c, discard c3, +c3", SETTLED),
    ("another name", BOTH, &[File("a1 b2 d3")], "remove c, discard c3, +d3", SETTLED),
    ("swap one of nine", BOTH, &[File("a1 b2 c3 d4 e5 f6 g7 h8 i9"), Run(99), File("a1 b2 c3 d4 e5 f6 g7 h8 j1'")], "remove i, discard i9, +j1", SETTLED),
    ("an edit is undone halfway", BOTH, &[File("a1 b2 d4"), Run(2), FaultOn(&[4], Lag), Run(2), File("a1 b2 c3")], "remove d, discard d4", SETTLED),
    ("a removal is undone too late", BOTH, &[File("a1 b2"), Run(1), File("a1 b2 c3")], "discard c3, +c3", SETTLED),
    ("a learner lags", BOTH, &[File("a1 b2 d4"), Run(2), FaultOn(&[4], Lag), Run(2)], "", "d is not healthy"),
    ("the successor's host is silent", BOTH, &[FaultOn(&[4], CutOff), File("a1 b2 d4")], "", "h4 is silent"),
    ("shrink while another lags", BOTH, &[FaultOn(&[1], Lag), File("a1 b2")], "", "a is not healthy"),
    ("named journals are behind", &[Journal], &[File("a1 b2"), Run(1), NamedJournalsStall, File("a1 b2 d4")], "", "a named journal"),
    ("they need a removed node", &[Journal], &[File("a1 b2"), Run(1), NamedJournalsStall, FaultOn(&[3], Hang)], "restart c3", "a named journal"),

    ("killed", BOTH, &[FaultOn(&[3], Kill)], "revive c3", SETTLED),
    ("hung", BOTH, &[FaultOn(&[3], Hang)], "restart c3", SETTLED),
    ("a majority hangs", BOTH, &[FaultOn(&[2, 3], Hang)], "restart b2, restart c3", SETTLED),
    ("wiped", &[Journal], &[FaultOn(&[3], Wipe)], "remove c, add c, promote c", SETTLED),
    ("wiped", &[Etcd], &[FaultOn(&[3], Wipe)], "remove c, discard c3, +c3", SETTLED),
    ("crashes at every start", BOTH, &[FaultOn(&[3], Corrupt)], "revive c3, revive c3, revive c3, remove c, discard c3, +c3", SETTLED),
    ("a host is reinstalled", BOTH, &[FaultOn(&[3], Reinstall)], "remove c, +c3", SETTLED),
    ("a host is away", BOTH, &[FaultOn(&[3], CutOff)], "", "give c another host"),
    ("it returns after a long time", BOTH, &[FaultOn(&[3], CutOff), Run(99), FaultOn(&[3], Hang), FaultOn(&[3], Heal)], "restart c3", SETTLED),
    ("its member is moved", BOTH, &[FaultOn(&[3], CutOff), File("a1 b2 c4")], "remove c, +c4", SETTLED),
    ("it returns with a leftover", BOTH, &[FaultOn(&[3], CutOff), File("a1 b2 c4"), Run(99), FaultOn(&[3], Heal)], "discard c3", SETTLED),
    ("a member without a host is dead", BOTH, &[NoHosts, FaultOn(&[3], Reinstall)], "", "c is not healthy"),
    ("a silent look keeps the time to the restart", BOTH, &[FaultOn(&[3], Hang), Run(5), FaultOn(&[3], SilenceAgent), Run(1), FaultOn(&[3], Heal), RecordFor(2)], "restart c3", SETTLED),
    ("and to the replacement", BOTH, &[FaultOn(&[3], Corrupt), Run(19), FaultOn(&[3], SilenceAgent), Run(99), FaultOn(&[3], Heal), RecordFor(2)], "remove c", "c is not healthy"),
    ("so does a look without a quorum", BOTH, &[FaultOn(&[3], Reinstall), Run(19), FaultOn(&[1], CutOff), Run(1), FaultOn(&[1], Heal), RecordFor(2)], "remove c", "c is not healthy"),
    ("a paused outage does not hold up a move", BOTH, &[FaultOn(&[3], Hang), Run(2), FaultOn(&[3], CutOff), File("a1 b2 c4")], "remove c, +c4", SETTLED),

    ("all hang", BOTH, &[FaultOn(&[1, 2, 3], Hang), NeverReplace], "restart a1, restart b2, restart c3", SETTLED),
    ("a restart for new settings is no trial", BOTH, &[Setting("1"), Run(2), FaultOn(&[1], Hang), FaultOn(&[3], CutOff)], "restart a1", "h3 is silent"),
    ("the operator reaches only a follower", &[Journal], &[FaultOn(&[1, 2], Firewall)], "", "its leader does not answer this operator"),
    ("it reaches only the leader", &[Journal], &[FaultOn(&[2, 3], Firewall)], "", "b is not healthy"),
    ("it reaches no member", BOTH, &[FaultOn(&[1, 2, 3], Firewall), NeverReplace, RecordFor(999)], "restart a1", "it does not answer"),
    ("the trial's answer is lost", BOTH, &[FaultOn(&[1, 2, 3], Firewall), NeverReplace, Run(5), Interrupted(0)], "", "it does not answer"),
    ("its agent falls silent", BOTH, &[FaultOn(&[1, 2, 3], Firewall), NeverReplace, Run(6), FaultOn(&[1], SilenceAgent)], "", "h1 is silent"),
    ("its member fails to start", BOTH, &[FaultOn(&[1, 2, 3], Firewall), NeverReplace, Run(6), FaultOn(&[1], Corrupt)], "revive a1, revive a1", "it exited"),
    ("the next trial comes after replace-after", BOTH, &[FaultOn(&[1, 2, 3], Firewall), RecordFor(40)], "restart a1, restart b2", "it does not answer"),

    ("a discard keeps failing", BOTH, &[FaultOn(&[3], Wipe), FaultOn(&[3], ReadOnly), File("a1 b2 d4")], "remove c, discard c3, +d4, discard c3", "has failed to discard it"),
    ("settings pass a failing discard", BOTH, &[File("a1 b2 c3 d4"), Run(99), FaultOn(&[4], ReadOnly), Setting("1"), RecordFor(40)], "remove d, discard d4, change a1, restart a1, change b2, restart b2, change c3, restart c3", "has failed to discard it"),
    ("a seal keeps failing", &[Etcd], &[File("a1 b2 d4"), Run(2), FaultOn(&[4], ReadOnly), File("a1 b2 e5"), RecordFor(30)], "seal d4, remove d, discard d4, +e5, remove c, discard c3", "has failed to discard it"),
    ("no learner votes without its seal", &[Etcd], &[File("a1 b2 d4"), Run(2), FaultOn(&[4], ReadOnly), RecordFor(3)], "seal d4, change d4, change d4", ""),
    ("no founder grows without its seal", &[Etcd], &[EmptyHosts, Run(1), FaultOn(&[1], ReadOnly), RecordFor(3)], "seal a1, seal a1, seal a1", ""),
    ("a start keeps failing", &[Journal], &[FaultOn(&[4], ReadOnly), File("a1 b2 c3 d4 e5"), RecordFor(4)], "start d4, +e5", ""),

    ("a copy has failed", &[Journal], &[FaultOn(&[3], FailCopy('x')), File("a1 b2 c3 d4")], "restart c3, +d4", SETTLED),
    ("most copies have failed", &[Journal], &[FaultOn(&[2, 3], FailCopy('x'))], "restart b2, restart c3", SETTLED),
    ("a copy has failed while another node lags", &[Journal], &[FaultOn(&[3], FailCopy('x')), FaultOn(&[1], Lag)], "", "a copy has failed"),
    ("another journal needs its node", &[Journal], &[FaultOn(&[3], FailCopy('x')), FaultOn(&[2], FailCopy('y'))], "", "a copy has failed"),
    ("a copy never opens", &[Journal], &[FaultOn(&[3], BreakCopy('x'))], "restart c3, restart c3, restart c3", "a copy has failed"),
    ("its node is moved", &[Journal], &[FaultOn(&[3], BreakCopy('x')), File("a1 b2 c4")], "restart c3, remove c, discard c3, +c4", SETTLED),
    ("a restart opens it for the move", &[Journal], &[FaultOn(&[3], FailCopy('x')), File("a1 b2 c4")], "restart c3, +c4, remove c, discard c3", SETTLED),
    ("no agent can restart it for the move", &[Journal], &[FaultOn(&[3], FailCopy('x')), FaultOn(&[3], SilenceAgent), File("a1 b2 c4")], "remove c, +c4", SETTLED),
    ("new settings may open it", &[Journal], &[FaultOn(&[3], BreakCopy('x')), Setting("1"), RecordFor(20)], "restart c3, change c3, restart c3", "a copy has failed"),
    ("the host of one of two voters fails the restart", &[Journal], &[File("a1 b2"), Run(99), FaultOn(&[2], FailCopy('x')), FaultOn(&[2], ReadOnly), Run(6), FaultOn(&[2], Heal)], "restart b2", SETTLED),
    ("two voters get one restart within replace-after", &[Journal], &[File("a1 b2"), Run(99), FaultOn(&[2], BreakCopy('x')), NeverReplace], "restart b2", "a copy has failed"),
    ("another operator's restart counts", &[Journal], &[FaultOn(&[2, 3], BreakCopy('x')), Run(5), OtherOperator(6), RecordFor(8)], "restart c3", "has just been restarted"),
    ("it stays while that journal has no quorum", &[Journal], &[FaultOn(&[2, 3], BreakCopy('x')), File("a1 b2 c4"), RecordFor(45)], "restart b2, restart c3, restart b2, restart c3", "a copy has failed"),

    ("new settings", BOTH, &[Setting("1")], "change a1, restart a1, change b2, restart b2, change c3, restart c3", SETTLED),
    ("new settings while one lags", BOTH, &[FaultOn(&[3], Lag), Setting("1")], "", "c is not healthy"),
    ("bad settings reach one member", BOTH, &[Setting(FAILS_TO_START), Run(15), Setting("")], "change a1", SETTLED),
    ("it runs with them, but does not work", BOTH, &[Setting(NEVER_RESPONDS), Run(12), Setting(""), NeverReplace], "change a1, restart a1", SETTLED),
    ("a hung member does not get them", BOTH, &[Setting(NEVER_RESPONDS), NeverReplace, Run(60), FaultOn(&[2], Hang), RecordFor(9)], "restart b2", "a is not healthy"),
    ("no new node works with them", &[Journal], &[EmptyHosts, Setting(NEVER_RESPONDS), Run(9), Setting(""), NeverReplace], "change a1, restart a1, restart b2, change b2, restart b2, restart c3, change c3, restart c3, bootstrap", SETTLED),
    ("restarts keep their distance", &[Journal], &[Setting("1"), RecordFor(8)], "change a1, restart a1, change b2", "has just been restarted"),

    ("the file is cut short", BOTH, &[File("a1")], "", "keeps only 1 of the 3 voters:"),
    ("all are swapped at once", BOTH, &[File("d4 e5 f6")], "", "keeps only 0 of the 3 voters:"),
    ("the wrong member is dropped", BOTH, &[FaultOn(&[2], CutOff), File("a1 b2 d4")], "", "keeps only 1 of the 3 voters alive"),
    ("hung under a refused file", BOTH, &[File("a1"), FaultOn(&[3], Hang)], "restart c3", "Refuse"),
    ("an unknown host", BOTH, &[File("a1 b2 c0")], "", "h0 of member c is not in the declaration"),
    ("two clusters", BOTH, &[ForeignDisk], "", "different clusters"),

    ("a recovery", &[Journal], &[FaultOn(&[1, 2], CutOff), Recovered, File("c3 d4 e5")], "+d4, +e5", SETTLED),
    ("the lost nodes return", &[Journal], &[FaultOn(&[1, 2], CutOff), Recovered, Run(1), FaultOn(&[1, 2], Heal)], "", "different clusters"),
    ("only they answer", &[Journal], &[FaultOn(&[1, 2], CutOff), Recovered, Run(1), FaultOn(&[1, 2], Heal), FaultOn(&[3], Corrupt)], "revive c3, revive c3, revive c3, revive c3", "the cluster 1, not 2"),
    ("they return before the first look", &[Journal], &[Recovered, Run(1), FaultOn(&[3], Corrupt)], "revive c3, revive c3, revive c3, revive c3", "the cluster 1, not 2"),
    ("the survivor hangs beside them", &[Journal], &[Recovered, Run(1), FaultOn(&[3], Hang)], "restart c3", "different clusters"),
    ("the survivor's host is silent", &[Journal], &[FaultOn(&[1, 2], CutOff), Recovered, Run(1), FaultOn(&[1, 2], Heal), FaultOn(&[3], CutOff)], "", "the cluster 1, not 2"),
    ("another operator has begun anew", BOTH, &[FaultOn(&[1, 2, 3], Reinstall), File("a1 d4 e5"), OtherOperator(99)], "", SETTLED),
];

#[test]
fn each_situation_gets_the_expected_steps() {
    let mut mismatches = Vec::new();
    for (situation, services, preconditions, expected, end) in ROWS {
        for &service in *services {
            let mut simulation = Simulation::new(service, "a1 b2 c3");
            assert_eq!(simulation.run(99).1, Plan::Settled);
            preconditions
                .iter()
                .for_each(|precondition| arrange(&mut simulation, precondition));
            let (steps, plan) = simulation.run(match preconditions.last() {
                Some(RecordFor(seconds)) => *seconds,
                _ => 50,
            });
            let steps: Vec<_> = steps.iter().map(|step| abbreviate(&step.to_string())).collect();
            let expected: Vec<_> = expected.split(", ").map(|step| expand(service, step)).collect();
            let steps = steps.join(", ");
            if steps != expected.join(", ") || !format!("{plan:?}").contains(end) {
                mismatches.push(format!("{service:?}: {situation}: {steps}; then {plan:?}"));
            }
        }
    }
    assert!(mismatches.is_empty(), "{}", mismatches.join("\n"));
}

#[test]
fn a_failed_copy_is_left_to_the_acting_operator_at_first() {
    let mut simulation = Simulation::new(Journal, "a1 b2 c3");
    simulation.run(99);
    FailCopy('x').inject(&mut simulation, 3);
    let needs_lease = (0..15).map(|_| match simulation.plan(simulation.observe_hosts()) {
        Plan::Take { step, .. } => Some(step.needs_lease()),
        _ => None,
    });
    let expected = [[None; 5], [Some(true); 5], [Some(false); 5]].concat();
    assert_eq!(Vec::from_iter(needs_lease), expected);
}

/// Returns a cluster whose member `c` runs, but has not worked for ten times `replace-after`. Also returns the last plan.
fn with_slow_member(service: Service) -> (Simulation, Plan) {
    let mut simulation = Simulation::new(service, "a1 b2 c3");
    let (_, mut plan) = simulation.run(99);
    for _ in 0..200 {
        Hang.inject(&mut simulation, 3);
        let steps;
        (steps, plan) = simulation.run(1);
        for step in steps {
            assert_eq!(abbreviate(&step.to_string()), "restart c3");
        }
    }
    (simulation, plan)
}

#[test]
fn a_slow_member_is_replaced_only_after_an_edit() {
    for &service in BOTH {
        let (mut simulation, plan) = with_slow_member(service);
        assert!(format!("{plan:?}").contains("another port or host"), "{plan:?}");
        arrange(&mut simulation, &File("a1 b2 c3'"));
        assert_eq!(simulation.run(99).1, Plan::Settled);
    }
}

#[test]
fn a_reverted_node_is_replaced_although_it_runs() {
    let (mut simulation, _) = with_slow_member(Journal);
    let mut observed = simulation.observe_hosts();
    observed.report.reverted.insert("h3:1".to_owned());
    match simulation.plan(observed) {
        Plan::Take { step, .. } => assert_eq!(abbreviate(&step.to_string()), "remove c"),
        plan => panic!("{plan:?}"),
    }
}

fn arrange(simulation: &mut Simulation, precondition: &Precondition) {
    let service = simulation.service;
    match *precondition {
        EmptyHosts => *simulation = Simulation::new(service, "a1 b2 c3"),
        File(words) => simulation.file = file(service, words, "").unwrap(),
        Setting(value) => simulation.file = file(service, "a1 b2 c3", value).unwrap(),
        FaultOn(hosts, fault) => hosts.iter().for_each(|host| fault.inject(simulation, *host)),
        Run(seconds) => drop(simulation.run(seconds)),
        Interrupted(requests) => match simulation.plan(simulation.observe_hosts()) {
            Plan::Take { step, .. } => simulation.perform(&step, requests),
            plan => panic!("there is nothing to interrupt: {plan:?}"),
        },
        NoHosts => simulation
            .file
            .members
            .iter_mut()
            .for_each(|listed| listed.host = None),
        NamedJournalsStall => simulation.catch_up_seconds = u32::MAX,
        Recovered => simulation.recover(),
        OtherOperator(seconds) => {
            let memory = std::mem::take(&mut simulation.memory);
            simulation.run(seconds);
            simulation.memory = memory;
        }
        Instances => simulation.has_instances = true,
        NeverReplace => simulation.file.replace_after = Duration::MAX,
        RecordFor(_) => {}
        ForeignDisk => simulation.servers[2].disk.as_mut().unwrap().cluster = Some(7),
    }
}

/// "change the settings of a on h1" becomes "change a1".
fn abbreviate(step: &str) -> String {
    match step.split(' ').collect::<Vec<_>>()[..] {
        [verb, "the", "journal" | "bootstrap", ..] => verb.to_owned(),
        [verb, .., name, "on", host] => format!("{verb} {name}{}", &host[1..]),
        [verb, name, ..] => format!("{verb} {name}"),
        _ => panic!("{step} has no object"),
    }
}

fn expand(service: Service, step: &str) -> String {
    let Some(word) = step.strip_prefix('+') else {
        return step.to_owned();
    };
    let name = &word[..1];
    match service {
        Journal => format!("start {word}, add {name}, promote {name}"),
        Etcd => format!("add {name}, start {word}, seal {word}, restart {word}, promote {name}"),
    }
}
