//! The table of situations, each with all its steps and the plan that remains.

use super::fault::Fault::{self, *};
use super::simulation::{BAD, Simulation, file};
use crate::Service::{self, Etcd, Journal};
use crate::step::Plan;
use Given::*;

const BOTH: &[Service] = &[Journal, Etcd];
const SETTLED: &str = "Settled";

/// What happens to the settled members `a1 b2 c3` before the steps are recorded.
enum Given {
    /// The hosts are empty instead.
    Nothing,
    File(&'static str),
    Setting(&'static str),
    /// A fault on each of these hosts.
    On(&'static [usize], Fault),
    /// The operator works for some seconds.
    Run(u32),
    /// The next step ends after so many requests.
    Interrupted(usize),
    /// The file gives no member a host.
    NoHosts,
    NamedJournalsStall,
    /// The member `c` has the disk of another cluster.
    ForeignDisk,
}

/// The situation, the services, what is given, the steps, and a part of the last plan. `+d4` stands for the steps that bring in `d4`.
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

    ("new settings", BOTH, &[Setting("1")], "change a1, restart a1, change b2, restart b2, change c3, restart c3", SETTLED),
    ("new settings while one lags", BOTH, &[On(&[3], Lag), Setting("1")], "", "c is not well"),
    ("bad settings reach one member", BOTH, &[Setting(BAD), Run(15), Setting("")], "change a1", SETTLED),

    ("the file is cut short", BOTH, &[File("a1")], "", "keeps only 1 of the 3 voters:"),
    ("all are swapped at once", BOTH, &[File("d4 e5 f6")], "", "keeps only 0 of the 3 voters:"),
    ("the wrong member is dropped", BOTH, &[On(&[2], CutOff), File("a1 b2 d4")], "", "keeps only 1 of the 3 voters alive"),
    ("hung under a refused file", BOTH, &[File("a1"), On(&[3], Hang)], "restart c3", "Refuse"),
    ("an unknown host", BOTH, &[File("a1 b2 c0")], "", "h0 of c is not in the declaration"),
    ("two clusters", BOTH, &[ForeignDisk], "", "different clusters"),
];

#[test]
fn design_3_each_situation_has_its_steps() {
    for (situation, services, givens, expected, end) in ROWS {
        for &service in *services {
            let mut simulation = Simulation::new(service, "a1 b2 c3");
            assert_eq!(simulation.run(99).1, Plan::Settled);
            givens.iter().for_each(|given| arrange(&mut simulation, given));
            let (steps, plan) = simulation.run(50);
            let steps: Vec<_> = steps.iter().map(|step| abbreviate(&step.to_string())).collect();
            let expected: Vec<_> = expected.split(", ").map(|step| expand(service, step)).collect();
            assert_eq!(steps.join(", "), expected.join(", "), "{service:?}: {situation}");
            assert!(
                format!("{plan:?}").contains(end),
                "{service:?}: {situation}: {plan:?}"
            );
        }
    }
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
