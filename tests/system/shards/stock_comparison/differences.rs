//! Checks the differences between both systems against the table in the manual.

use super::client::{CLOSED, SILENT};
use super::facts::Facts;
use super::probes::Probes;
use super::systems::Step;
use std::collections::{BTreeMap, BTreeSet};

const MANUAL: &str = include_str!("../../../../docs/setup/shards.md");

/// The known differences: the row of the manual, a part of the fact's subject, and a part of Redoubt's value.
#[rustfmt::skip]
const KNOWN: &[(&str, &str, &str)] = &[
    ("Changing the topology", "the change ", "refused by Redoubt"),
    ("Changing the topology", "NOSUCH at a master", "refused by Redoubt"),
    ("Nodes", "CLUSTER NODES: bus port", "0"),
    ("Nodes", "CLUSTER LINKS", "*[]"),
    ("Epochs", "after Handover, cluster_current_epoch", "Equal"),
    ("Epochs", "after Handover, cluster_my_epoch", "Equal"),
    ("Epochs", "after Handover, the own epoch", "Equal"),
    ("Epochs", "after Kill, ", "Equal"),
    ("Topology in a script", "EVAL $firstport 0 at a master", "the port of no node"),
    ("Topology in a script", "EVAL $firstport 0 at a replica", "the port of no node"),
    ("A new master", "of shard 1 during Handover", CLOSED),
    ("A new master", "of shard 2 during Kill", CLOSED),
    ("A dead master", "CLUSTER NODES: 2a", "slave,fail 2b"),
    ("A dead master", "CLUSTER SHARDS: 2a", "health fail"),
    ("A dead master", "$2a at", "is not a master"),
    ("A dead master", "$2b at", "slave,fail 2b"),
    ("Replicas", "WATCH $own, UNWATCH at a replica after READONLY", "-MOVED"),
    ("Replicas", "EVAL $get 1 $own at a replica after READONLY", "-MOVED"),
    ("Replicas", "EVAL $set 1 $own at a replica after READONLY", "-MOVED"),
    ("Replicas", "EVAL $flush 0 at a replica", "read-only scripts"),
    ("Replicas", "GET $own, CLUSTER MYID, EXEC at a replica after READONLY", "a replica can't"),
    ("Replicas", "CLIENT PAUSE", "a replica can't"),
    ("Replicas", "CLIENT TRACKING ON REDIRECT", "a replica can't"),
    ("Replicas", "SCRIPT DEBUG", "a replica runs no debugger"),
    ("Replicas", "CLUSTER SLOT-STATS SLOTSRANGE $nextslot $nextslot at a replica", "key-count :0"),
    ("Pub/Sub", "PUBSUB ", "*["),
    ("Pub/Sub", "PUBSUB NUMPAT at a replica", ":0"),
    ("Pub/Sub", "PUBLISH news", ":4"),
    ("Pub/Sub", "SPUBLISH $event", ":4"),
    ("Users and parameters", "ACL USERS", "*[app default]"),
    ("Client-side caching", "a caching client of shard 1 during Move", CLOSED),
];
/// The rows about an unfinished move, or about a write that closes a shard's connections. The tests in `shards::hazards` cause those.
const ROWS_OF_OTHER_TESTS: [&str; 3] = ["A moving slot", "Keys during a move", "Scripts and modules"];

struct Difference<'a> {
    subject: &'a str,
    place: &'a str,
    ours: &'a str,
    stock: &'a str,
}

/// The differences of a whole run.
#[derive(Default)]
pub(super) struct Differences {
    /// The steps and places of each difference that is not known.
    unknown: BTreeMap<String, (BTreeSet<Step>, BTreeSet<String>)>,
    /// The positions in [`KNOWN`] of the differences that have occurred.
    seen: BTreeSet<usize>,
}

impl Difference<'_> {
    fn position_in_known(&self) -> Option<usize> {
        let mut known = KNOWN.iter();
        let position =
            known.position(|&(_, subject, ours)| self.subject.contains(subject) && self.ours.contains(ours));
        position.filter(|_| !self.stock.contains(SILENT))
    }
}

/// Silence is never right, so it counts even if both systems are silent.
fn differences_in([ours, stock]: &[Facts; 2]) -> Vec<Difference<'_>> {
    let mut differences = Vec::new();
    for key in BTreeSet::from_iter(ours.keys().chain(stock.keys())) {
        let ours = ours.get(key).map_or("nothing", String::as_str);
        let stock = stock.get(key).map_or("nothing", String::as_str);
        if ours != stock || ours.contains(SILENT) {
            differences.push(Difference {
                subject: &key.0,
                place: &key.1,
                ours,
                stock,
            });
        }
    }
    differences
}

pub(super) fn are_listed(facts: &[Facts; 2]) -> bool {
    differences_in(facts)
        .iter()
        .all(|difference| difference.position_in_known().is_some())
}

/// Returns the first column of the manual's table.
fn documented_rows() -> BTreeSet<&'static str> {
    let (_, section) = MANUAL.split_once("## Differences from a stock cluster").unwrap();
    let lines = section.lines().take_while(|line| !line.starts_with("## "));
    let cells = lines.filter_map(|line| line.strip_prefix("| ")?.split(" |").next());
    cells.skip(1).collect()
}

impl Differences {
    pub(super) fn record(&mut self, step: Step, facts: [Facts; 2]) {
        for difference in differences_in(&facts) {
            if let Some(position) = difference.position_in_known() {
                self.seen.insert(position);
                continue;
            }
            let Difference {
                subject,
                place,
                ours,
                stock,
            } = difference;
            let text = format!("{subject}\n     ours {ours}\n    stock {stock}");
            let (steps, places) = self.unknown.entry(text).or_default();
            steps.insert(step);
            places.insert(place.to_owned());
        }
    }

    fn describe_unknown(&self) -> Vec<String> {
        Vec::from_iter(self.unknown.iter().map(|(text, (steps, places))| {
            let places = Vec::from_iter(places.iter().map(String::as_str)).join(" ");
            format!("the manual does not list {text}\n    after {steps:?}, at node/RESP {places}")
        }))
    }

    /// Returns all reasons for the test to fail.
    pub(super) fn problems(self, probes: &Probes) -> Vec<String> {
        let mut problems = self.describe_unknown();
        for (position, &(row, subject, ours)) in KNOWN.iter().enumerate() {
            if !self.seen.contains(&position) && probes.fits_server(subject) {
                problems.push(format!(
                    "the row {row:?} lists {ours:?} for {subject:?}, which does not occur"
                ));
            }
        }
        let known = BTreeSet::from_iter(KNOWN.iter().map(|&(row, _, _)| row).chain(ROWS_OF_OTHER_TESTS));
        let documented = documented_rows();
        for row in known.difference(&documented) {
            problems.push(format!("the manual lacks the row {row:?}"));
        }
        for row in documented.difference(&known) {
            problems.push(format!("no difference belongs to the manual's row {row:?}"));
        }
        for subcommand in probes.forgotten_subcommands() {
            problems.push(format!("no probe sends CLUSTER {subcommand}"));
        }
        problems
    }
}

impl Drop for Differences {
    /// Shows the differences so far if a step has failed.
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("{}", self.describe_unknown().join("\n"));
        }
    }
}
