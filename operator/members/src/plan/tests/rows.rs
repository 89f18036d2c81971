//! A table of situations. Each row lists all expected steps, and the plan that remains after them.

use super::fault::Fault::{self, *};
use super::simulation::{BAD, MUTE, Simulation, file};
use crate::Service::{self, Etcd, Journal};
use crate::step::Plan;
use Given::*;
use std::time::Duration;

const BOTH: &[Service] = &[Journal, Etcd];
const SETTLED: &str = "Settled";

/// An event that happens before the steps are recorded. Each row starts with the settled members `a1 b2 c3`.
enum Given {
    /// The row starts with empty hosts instead.
    Nothing,
    File(&'static str),
    Setting(&'static str),
    /// A fault on each of these hosts.
    On(&'static [usize], Fault),
    /// The operator works for some seconds.
    Run(u32),
    /// The next step is interrupted after this many requests.
    Interrupted(usize),
    /// The file gives no member a host.
    NoHosts,
    NamedJournalsStall,
    /// The member `c` has the disk of another cluster.
    ForeignDisk,
    /// `redoubt recover` makes `c` a cluster of its own.
    Recovered,
    /// Another operator works for some seconds.
    OtherOperator(u32),
    Instances,
    /// `replace-after` is so long that it never expires.
    Patient,
    /// The steps are recorded for this many seconds, instead of 50.
    Within(u32),
}

/// A row holds the situation, the services, the preconditions, the expected steps, and a part of the last plan's text. `+d4` stands for the
/// steps that add the member `d` on the host `h4`.
type Row = (
    &'static str,
    &'static [Service],
    &'static [Given],
    &'static str,
    &'static str,
);

#[rustfmt::skip]
const ROWS: &[Row] = &[
    ("all is well", BOTH, &[], "", SETTLED),

    ("a new journal", &[Journal], &[Nothing], "start a1, start b2, start c3, bootstrap", SETTLED),
    ("a new etcd", &[Etcd], &[Nothing], "bootstrap a1, seal a1, +b2, +c3, restart a1", SETTLED),
    ("a bootstrap reached one node", &[Journal], &[Nothing, Run(3), Interrupted(1)], "finish", SETTLED),
    ("a bootstrap reached two nodes", &[Journal], &[Nothing, Run(3), Interrupted(2)], "finish", SETTLED),
    ("a node is wiped during the bootstrap", &[Journal], &[Nothing, Run(3), Interrupted(1), On(&[3], Wipe)], "finish, remove c, add c, promote c", SETTLED),
    ("the first file had a bad setting", &[Journal], &[Nothing, Setting(BAD), Run(9), Setting("")], "change a1, change b2, change c3, bootstrap", SETTLED),
    ("the first file had a bad setting", &[Etcd], &[Nothing, Setting(BAD), Run(9), File("a1")], "seal a1, change a1, discard a1, bootstrap a1, seal a1, restart a1", SETTLED),
    ("new, but an unlisted host is silent", BOTH, &[Nothing, On(&[9], SilenceAgent)], "", "h9 is silent and may have data"),
    ("new, but members without hosts are silent", BOTH, &[Nothing, NoHosts], "", "a has no host and may have data"),
    ("data on unlisted hosts", &[Etcd], &[On(&[1, 2, 3], Corrupt), Run(230), File("d4")], "", "a on h1 may have data"),
    ("data on unlisted hosts", &[Journal], &[On(&[1, 2, 3], Corrupt), Run(230), File("d4")], "start d4", "a on h1 may have data"),
    ("new, but instances run", &[Journal], &[Nothing, Instances], "start a1, start b2, start c3", "a journal has existed"),
    ("instances don't hold up a bootstrap that has begun", &[Journal], &[Nothing, Run(3), Interrupted(1), Instances], "finish", SETTLED),
    ("the founder's agent falls silent", &[Etcd], &[Nothing, Run(1), On(&[1], SilenceAgent)], "", "h1 is silent"),
    ("a majority is wiped", BOTH, &[On(&[1, 2], Wipe)], "", "no quorum"),

    ("grow", BOTH, &[File("a1 b2 c3 d4 e5")], "+d4, +e5", SETTLED),
    ("shrink", BOTH, &[File("a1 b2")], "remove c, discard c3", SETTLED),
    ("swap", BOTH, &[File("a1 b2 d4")], "+d4, remove c, discard c3", SETTLED),
    ("swap one that is killed", BOTH, &[On(&[3], Kill), File("a1 b2 d4")], "revive c3, +d4, remove c, discard c3", SETTLED),
    ("another host", BOTH, &[File("a1 b2 c4")], "+c4, remove c, discard c3", SETTLED),
    ("another port", BOTH, &[File("a1 b2 c3'")], "remove c, discard c3, +c3", SETTLED),
    ("another name", BOTH, &[File("a1 b2 d3")], "remove c, discard c3, +d3", SETTLED),
    ("swap one of nine", BOTH, &[File("a1 b2 c3 d4 e5 f6 g7 h8 i9"), Run(99), File("a1 b2 c3 d4 e5 f6 g7 h8 j1'")], "remove i, discard i9, +j1", SETTLED),
    ("an edit is undone halfway", BOTH, &[File("a1 b2 d4"), Run(2), On(&[4], Lag), Run(2), File("a1 b2 c3")], "remove d, discard d4", SETTLED),
    ("a removal is undone too late", BOTH, &[File("a1 b2"), Run(1), File("a1 b2 c3")], "discard c3, +c3", SETTLED),
    ("a learner lags", BOTH, &[File("a1 b2 d4"), Run(2), On(&[4], Lag), Run(2)], "", "d is not well"),
    ("the successor's host is silent", BOTH, &[On(&[4], CutOff), File("a1 b2 d4")], "", "h4 is silent"),
    ("shrink while another lags", BOTH, &[On(&[1], Lag), File("a1 b2")], "", "a is not well"),
    ("named journals are behind", &[Journal], &[File("a1 b2"), Run(1), NamedJournalsStall, File("a1 b2 d4")], "", "a named journal"),
    ("they need a removed node", &[Journal], &[File("a1 b2"), Run(1), NamedJournalsStall, On(&[3], Hang)], "restart c3", "a named journal"),

    ("killed", BOTH, &[On(&[3], Kill)], "revive c3", SETTLED),
    ("hung", BOTH, &[On(&[3], Hang)], "restart c3", SETTLED),
    ("a majority hangs", BOTH, &[On(&[2, 3], Hang)], "restart b2, restart c3", SETTLED),
    ("wiped", &[Journal], &[On(&[3], Wipe)], "remove c, add c, promote c", SETTLED),
    ("wiped", &[Etcd], &[On(&[3], Wipe)], "remove c, discard c3, +c3", SETTLED),
    ("crashes at every start", BOTH, &[On(&[3], Corrupt)], "revive c3, revive c3, revive c3, remove c, discard c3, +c3", SETTLED),
    ("a host is reinstalled", BOTH, &[On(&[3], Reinstall)], "remove c, +c3", SETTLED),
    ("a host is away", BOTH, &[On(&[3], CutOff)], "", "give c another host"),
    ("it returns after a long time", BOTH, &[On(&[3], CutOff), Run(99), On(&[3], Hang), On(&[3], Heal)], "restart c3", SETTLED),
    ("its member is moved", BOTH, &[On(&[3], CutOff), File("a1 b2 c4")], "remove c, +c4", SETTLED),
    ("it returns with a leftover", BOTH, &[On(&[3], CutOff), File("a1 b2 c4"), Run(99), On(&[3], Heal)], "discard c3", SETTLED),
    ("a member without a host is dead", BOTH, &[NoHosts, On(&[3], Reinstall)], "", "c is not well"),
    ("a silent look keeps the time to the restart", BOTH, &[On(&[3], Hang), Run(5), On(&[3], SilenceAgent), Run(1), On(&[3], Heal), Within(2)], "restart c3", SETTLED),
    ("and to the replacement", BOTH, &[On(&[3], Corrupt), Run(19), On(&[3], SilenceAgent), Run(99), On(&[3], Heal), Within(2)], "remove c", "c is not well"),
    ("so does a look without a quorum", BOTH, &[On(&[3], Reinstall), Run(19), On(&[1], CutOff), Run(1), On(&[1], Heal), Within(2)], "remove c", "c is not well"),
    ("a paused outage does not hold up a move", BOTH, &[On(&[3], Hang), Run(2), On(&[3], CutOff), File("a1 b2 c4")], "remove c, +c4", SETTLED),

    ("all hang", BOTH, &[On(&[1, 2, 3], Hang), Patient], "restart a1, restart b2, restart c3", SETTLED),
    ("a restart for new settings is no trial", BOTH, &[Setting("1"), Run(2), On(&[1], Hang), On(&[3], CutOff)], "restart a1", "h3 is silent"),
    ("the operator reaches only a follower", &[Journal], &[On(&[1, 2], Firewall)], "", "its leader does not answer this operator"),
    ("it reaches only the leader", &[Journal], &[On(&[2, 3], Firewall)], "", "b is not well"),
    ("it reaches no member", BOTH, &[On(&[1, 2, 3], Firewall), Patient, Within(999)], "restart a1", "it does not answer"),
    ("the trial's answer is lost", BOTH, &[On(&[1, 2, 3], Firewall), Patient, Run(5), Interrupted(0)], "", "it does not answer"),
    ("its agent falls silent", BOTH, &[On(&[1, 2, 3], Firewall), Patient, Run(6), On(&[1], SilenceAgent)], "", "h1 is silent"),
    ("its member fails to start", BOTH, &[On(&[1, 2, 3], Firewall), Patient, Run(6), On(&[1], Corrupt)], "revive a1, revive a1", "it exited"),
    ("the next trial comes after replace-after", BOTH, &[On(&[1, 2, 3], Firewall), Within(40)], "restart a1, restart b2", "it does not answer"),

    ("a discard keeps failing", BOTH, &[On(&[3], Wipe), On(&[3], ReadOnly), File("a1 b2 d4")], "remove c, discard c3, +d4, discard c3", "has failed to discard it"),
    ("settings pass a failing discard", BOTH, &[File("a1 b2 c3 d4"), Run(99), On(&[4], ReadOnly), Setting("1"), Within(40)], "remove d, discard d4, change a1, restart a1, change b2, restart b2, change c3, restart c3", "has failed to discard it"),
    ("a seal keeps failing", &[Etcd], &[File("a1 b2 d4"), Run(2), On(&[4], ReadOnly), File("a1 b2 e5"), Within(30)], "seal d4, remove d, discard d4, +e5, remove c, discard c3", "has failed to discard it"),
    ("no learner votes without its seal", &[Etcd], &[File("a1 b2 d4"), Run(2), On(&[4], ReadOnly), Within(3)], "seal d4, change d4, change d4", ""),
    ("no founder grows without its seal", &[Etcd], &[Nothing, Run(1), On(&[1], ReadOnly), Within(3)], "seal a1, seal a1, seal a1", ""),
    ("a start keeps failing", &[Journal], &[On(&[4], ReadOnly), File("a1 b2 c3 d4 e5"), Within(4)], "start d4, +e5", ""),

    ("a copy has failed", &[Journal], &[On(&[3], FailCopy('x')), File("a1 b2 c3 d4")], "restart c3, +d4", SETTLED),
    ("most copies have failed", &[Journal], &[On(&[2, 3], FailCopy('x'))], "restart b2, restart c3", SETTLED),
    ("a copy has failed while another node lags", &[Journal], &[On(&[3], FailCopy('x')), On(&[1], Lag)], "", "a copy has failed"),
    ("another journal needs its node", &[Journal], &[On(&[3], FailCopy('x')), On(&[2], FailCopy('y'))], "", "a copy has failed"),
    ("a copy never opens", &[Journal], &[On(&[3], BreakCopy('x'))], "restart c3, restart c3, restart c3", "a copy has failed"),
    ("its node is moved", &[Journal], &[On(&[3], BreakCopy('x')), File("a1 b2 c4")], "restart c3, remove c, discard c3, +c4", SETTLED),
    ("a restart opens it for the move", &[Journal], &[On(&[3], FailCopy('x')), File("a1 b2 c4")], "restart c3, +c4, remove c, discard c3", SETTLED),
    ("no agent can restart it for the move", &[Journal], &[On(&[3], FailCopy('x')), On(&[3], SilenceAgent), File("a1 b2 c4")], "remove c, +c4", SETTLED),
    ("new settings may open it", &[Journal], &[On(&[3], BreakCopy('x')), Setting("1"), Within(20)], "restart c3, change c3, restart c3", "a copy has failed"),
    ("the host of one of two voters fails the restart", &[Journal], &[File("a1 b2"), Run(99), On(&[2], FailCopy('x')), On(&[2], ReadOnly), Run(6), On(&[2], Heal)], "restart b2", SETTLED),
    ("two voters get one restart within replace-after", &[Journal], &[File("a1 b2"), Run(99), On(&[2], BreakCopy('x')), Patient], "restart b2", "a copy has failed"),
    ("another operator's restart counts", &[Journal], &[On(&[2, 3], BreakCopy('x')), Run(5), OtherOperator(6), Within(8)], "restart c3", "has just been restarted"),
    ("it stays while that journal has no quorum", &[Journal], &[On(&[2, 3], BreakCopy('x')), File("a1 b2 c4"), Within(45)], "restart b2, restart c3, restart b2, restart c3", "a copy has failed"),

    ("new settings", BOTH, &[Setting("1")], "change a1, restart a1, change b2, restart b2, change c3, restart c3", SETTLED),
    ("new settings while one lags", BOTH, &[On(&[3], Lag), Setting("1")], "", "c is not well"),
    ("bad settings reach one member", BOTH, &[Setting(BAD), Run(15), Setting("")], "change a1", SETTLED),
    ("it runs with them, but does not work", BOTH, &[Setting(MUTE), Run(12), Setting(""), Patient], "change a1, restart a1", SETTLED),
    ("a hung member does not get them", BOTH, &[Setting(MUTE), Patient, Run(60), On(&[2], Hang), Within(9)], "restart b2", "a is not well"),
    ("no new node works with them", &[Journal], &[Nothing, Setting(MUTE), Run(9), Setting(""), Patient], "change a1, restart a1, restart b2, change b2, restart b2, restart c3, change c3, restart c3, bootstrap", SETTLED),
    ("restarts keep their distance", &[Journal], &[Setting("1"), Within(8)], "change a1, restart a1, change b2", "has just been restarted"),

    ("the file is cut short", BOTH, &[File("a1")], "", "keeps only 1 of the 3 voters:"),
    ("all are swapped at once", BOTH, &[File("d4 e5 f6")], "", "keeps only 0 of the 3 voters:"),
    ("the wrong member is dropped", BOTH, &[On(&[2], CutOff), File("a1 b2 d4")], "", "keeps only 1 of the 3 voters alive"),
    ("hung under a refused file", BOTH, &[File("a1"), On(&[3], Hang)], "restart c3", "Refuse"),
    ("an unknown host", BOTH, &[File("a1 b2 c0")], "", "h0 of c is not in the declaration"),
    ("two clusters", BOTH, &[ForeignDisk], "", "different clusters"),

    ("a recovery", &[Journal], &[On(&[1, 2], CutOff), Recovered, File("c3 d4 e5")], "+d4, +e5", SETTLED),
    ("the lost nodes return", &[Journal], &[On(&[1, 2], CutOff), Recovered, Run(1), On(&[1, 2], Heal)], "", "different clusters"),
    ("only they answer", &[Journal], &[On(&[1, 2], CutOff), Recovered, Run(1), On(&[1, 2], Heal), On(&[3], Corrupt)], "revive c3, revive c3, revive c3, revive c3", "the cluster 1, not 2"),
    ("they return before the first look", &[Journal], &[Recovered, Run(1), On(&[3], Corrupt)], "revive c3, revive c3, revive c3, revive c3", "the cluster 1, not 2"),
    ("the survivor hangs beside them", &[Journal], &[Recovered, Run(1), On(&[3], Hang)], "restart c3", "different clusters"),
    ("the survivor's host is silent", &[Journal], &[On(&[1, 2], CutOff), Recovered, Run(1), On(&[1, 2], Heal), On(&[3], CutOff)], "", "the cluster 1, not 2"),
    ("another operator has begun anew", BOTH, &[On(&[1, 2, 3], Reinstall), File("a1 d4 e5"), OtherOperator(99)], "", SETTLED),
];

#[test]
fn design_3_each_situation_has_its_steps() {
    let mut wrong = Vec::new();
    for (situation, services, givens, expected, end) in ROWS {
        for &service in *services {
            let mut simulation = Simulation::new(service, "a1 b2 c3");
            assert_eq!(simulation.run(99).1, Plan::Settled);
            givens.iter().for_each(|given| arrange(&mut simulation, given));
            let (steps, plan) = simulation.run(match givens.last() {
                Some(Within(seconds)) => *seconds,
                _ => 50,
            });
            let steps: Vec<_> = steps.iter().map(|step| abbreviate(&step.to_string())).collect();
            let expected: Vec<_> = expected.split(", ").map(|step| expand(service, step)).collect();
            if steps.join(", ") != expected.join(", ") || !format!("{plan:?}").contains(end) {
                wrong.push(format!(
                    "{service:?}: {situation}: {}; then {plan:?}",
                    steps.join(", ")
                ));
            }
        }
    }
    assert!(wrong.is_empty(), "{}", wrong.join("\n"));
}

#[test]
fn design_3_a_failed_copy_is_left_to_the_acting_operator_at_first() {
    let mut simulation = Simulation::new(Journal, "a1 b2 c3");
    simulation.run(99);
    FailCopy('x').strike(&mut simulation, 3);
    let needs_lease = (0..15).map(|_| match simulation.plan(simulation.look()) {
        Plan::Take { step, .. } => Some(step.needs_lease()),
        _ => None,
    });
    assert_eq!(
        Vec::from_iter(needs_lease),
        [[None; 5], [Some(true); 5], [Some(false); 5]].concat()
    );
}

fn arrange(simulation: &mut Simulation, given: &Given) {
    let service = simulation.service;
    match *given {
        Nothing => *simulation = Simulation::new(service, "a1 b2 c3"),
        File(words) => simulation.file = file(service, words, "").unwrap(),
        Setting(value) => simulation.file = file(service, "a1 b2 c3", value).unwrap(),
        On(hosts, fault) => hosts.iter().for_each(|host| fault.strike(simulation, *host)),
        Run(seconds) => drop(simulation.run(seconds)),
        Interrupted(requests) => match simulation.plan(simulation.look()) {
            Plan::Take { step, .. } => simulation.perform(&step, requests),
            plan => panic!("there is nothing to interrupt: {plan:?}"),
        },
        NoHosts => simulation
            .file
            .members
            .iter_mut()
            .for_each(|listed| listed.host = None),
        NamedJournalsStall => simulation.unfinished = u32::MAX,
        Recovered => simulation.recover(),
        OtherOperator(seconds) => {
            let memory = std::mem::take(&mut simulation.memory);
            simulation.run(seconds);
            simulation.memory = memory;
        }
        Instances => simulation.has_instances = true,
        Patient => simulation.file.replace_after = Duration::MAX,
        Within(_) => {}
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
