//! Names each wall clock that differs from that of most hosts.

use crate::{Facts, Kind, Problem, is_silent, nodes};
use redoubt_types::warning::rough_duration;
use redoubt_types::{ClockVote, HostPort, WallTime};
use std::time::Duration;

/// A standby's own warning has these words. That standby can't tell which of the two clocks is wrong.
const BEHIND_THE_WRITER: &str = "behind the serving cell's";

/// The wall clock of one program.
struct Clock<'a> {
    kind: &'static str,
    name: &'a str,
    host: &'a str,
    wall: WallTime,
}

fn clocks<'a>(facts: &Facts<'a>) -> Vec<Clock<'a>> {
    let clock = |kind, name: &'a String, address: &'a String, wall: WallTime| {
        let host = HostPort::host_of(address);
        Clock {
            kind,
            name,
            host,
            wall,
        }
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

fn vote(clocks: &[Clock<'_>]) -> Option<ClockVote> {
    ClockVote::among(&Vec::from_iter(clocks.iter().map(|it| (it.host, it.wall))))
}

/// Whether most hosts agree with the clock of the cell `name`.
pub fn has_common_clock(facts: &Facts<'_>, name: &str) -> bool {
    let clocks = clocks(facts);
    let own = clocks.iter().find(|it| it.kind == "cell" && it.name == name);
    own.zip(vote(&clocks))
        .is_some_and(|(own, vote)| vote.has_majority && vote.accepts(own.wall))
}

/// Adds a problem for each odd clock. These replace the standbys' own warnings.
pub(crate) fn add_problems(facts: &Facts<'_>, problems: &mut Vec<Problem>) {
    let clocks = clocks(facts);
    let Some(vote) = vote(&clocks) else {
        return;
    };
    let common = &clocks[vote.winner];
    for odd in clocks.iter().filter(|it| !vote.accepts(it.wall)) {
        problems.retain(|problem| odd.kind != "cell" || !problem.message.contains(BEHIND_THE_WRITER));
        // Without the added seconds, a late report would turn two hours into one.
        let difference = rough_duration(Duration::from_millis(
            odd.wall.ms().abs_diff(common.wall.ms()).saturating_add(5000),
        ));
        let direction = if vote.is_far_ahead(odd.wall) {
            "ahead of"
        } else {
            "behind"
        };
        let (other, hosts) = match vote.has_majority {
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
