//! Runs all checks of a journal in order, and combines their problems into the verdict.

use crate::{Facts, Kind, Level, Problem, Verdict, cells, data, nodes, recovery, regions, repairs, shards};
use std::cmp::Reverse;

impl Verdict {
    /// Judges a journal.
    pub fn of(facts: &Facts<'_>) -> Verdict {
        let mut problems = Vec::new();
        // Only the leader knows the members' progress, the lease and the cells.
        match nodes::confirmed_leader(facts) {
            Some((leader, journal)) => {
                problems.extend(nodes::member_problems(facts, leader));
                problems.extend(regions::problems(facts, leader));
                problems.extend(cells::problems(facts, leader, &journal.writer));
                problems.extend(data::problems(facts, leader, &journal.writer));
                problems.extend(shards::problems(
                    facts,
                    facts.region_of(leader),
                    journal.writer.renewed_wall,
                ));
            }
            None => problems.extend(regions::without_quorum(facts, nodes::why_no_quorum(facts))),
        }
        problems.extend(nodes::own_problems(facts));
        recovery::add_problem(facts, &mut problems);
        repairs::put_first(facts, &mut problems);
        // The probe only sees the effect of these problems.
        if problems
            .iter()
            .any(|problem| matches!(problem.kind, Kind::NoWriter | Kind::NoSpace))
        {
            problems.retain(|problem| !matches!(problem.kind, Kind::NotServed | Kind::WritesFail));
        }
        Verdict::from(problems)
    }
}

impl From<Vec<Problem>> for Verdict {
    fn from(mut problems: Vec<Problem>) -> Verdict {
        problems.sort_by_key(|problem| Reverse(problem.level));
        let level = problems.first().map_or(Level::Well, |worst| worst.level);
        Verdict { level, problems }
    }
}
