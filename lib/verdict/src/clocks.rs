//! Names each wall clock that differs from that of most hosts.

use crate::{Facts, Kind, Problem, is_silent, nodes};
use redoubt_types::limits::CLOCK_DIFFERENCE_MAX;
use redoubt_types::warning::rough_duration;
use redoubt_types::{HostPort, WallTime};
use std::collections::BTreeSet;
use std::time::Duration;

/// A standby's own warning has these words. That standby can't tell which of the two clocks is wrong.
const BEHIND_THE_WRITER: &str = "behind the serving cell's";

/// The wall clock of one program.
struct Clock<'a> {
    kind: &'static str,
    name: &'a str,
    host: &'a str,
    ms: u64,
}

impl Clock<'_> {
    fn agrees_with(&self, other: &Clock<'_>) -> bool {
        Duration::from_millis(self.ms.abs_diff(other.ms)) <= CLOCK_DIFFERENCE_MAX
    }
}

fn clocks<'a>(facts: &Facts<'a>) -> Vec<Clock<'a>> {
    let clock = |kind, name: &'a String, address: &'a String, wall: WallTime| {
        let (host, ms) = (HostPort::host_of(address), wall.ms());
        Clock { kind, name, host, ms }
    };
    let (mut clocks, leader) = (
        Vec::new(),
        nodes::confirmed_leader(facts).map(|(leader, _)| leader.identity.node),
    );
    for status in facts.statuses() {
        let node = &status.identity;
        clocks.extend(
            status
                .vitals
                .wall
                .map(|wall| clock("node", &node.name, &node.address, wall)),
        );
        for (cell, age) in status
            .cells
            .iter()
            .filter(|(_, age)| leader == Some(node.node) && !is_silent(*age))
        {
            let wall = cell.details.wall_after(*age);
            clocks.extend(wall.map(|wall| clock("cell", &cell.name, &cell.address, wall)));
        }
    }
    clocks
}

/// Returns the clock with which the most hosts agree, and whether those are a majority. Among equals, the number of programs decides.
fn reference<'c, 'a>(clocks: &'c [Clock<'a>]) -> Option<(&'c Clock<'a>, bool)> {
    let support = |clock: &Clock<'_>| {
        let agreeing = clocks.iter().filter(|it| it.agrees_with(clock));
        (
            BTreeSet::from_iter(agreeing.clone().map(|it| it.host)).len(),
            agreeing.count(),
        )
    };
    let best = clocks.iter().rev().max_by_key(|clock| support(clock))?;
    let hosts = BTreeSet::from_iter(clocks.iter().map(|it| it.host)).len();
    Some((best, 2 * support(best).0 > hosts))
}

/// Whether most hosts agree with the clock of the cell `name`.
pub fn has_common_clock(facts: &Facts<'_>, name: &str) -> bool {
    let clocks = clocks(facts);
    let own = clocks.iter().find(|it| it.kind == "cell" && it.name == name);
    own.zip(reference(&clocks))
        .is_some_and(|(own, (common, has_majority))| has_majority && own.agrees_with(common))
}

/// Adds a problem for each odd clock. These replace the standbys' own warnings.
pub(crate) fn add_problems(facts: &Facts<'_>, problems: &mut Vec<Problem>) {
    let clocks = clocks(facts);
    let Some((common, has_majority)) = reference(&clocks) else {
        return;
    };
    for odd in clocks.iter().filter(|it| !it.agrees_with(common)) {
        problems.retain(|problem| odd.kind != "cell" || !problem.message.contains(BEHIND_THE_WRITER));
        // Without the added seconds, a late report would turn two hours into one.
        let difference = rough_duration(Duration::from_millis(
            odd.ms.abs_diff(common.ms).saturating_add(5000),
        ));
        let direction = if odd.ms > common.ms { "ahead of" } else { "behind" };
        let (other, hosts) = match has_majority {
            true => ("most hosts".to_owned(), format!("its host {}", odd.host)),
            false => (
                format!("{} {}", common.kind, common.name),
                "both hosts".to_owned(),
            ),
        };
        problems.push(Problem::new(
            Kind::Clock,
            format!(
                "The clock of {} {} is {difference} {direction} that of {other}.",
                odd.kind, odd.name
            ),
            format!("Run NTP on {hosts}, for example with `timedatectl set-ntp true`."),
        ));
    }
}
