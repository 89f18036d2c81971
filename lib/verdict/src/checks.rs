//! Runs all checks of a journal in order, and combines their problems into the verdict.

use crate::{
    Facts, Kind, Level, Problem, Verdict, cells, clocks, data, nodes, quorum, recovery, regions, repairs,
    shards, slow_disks,
};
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
                // A replay names why it can't feed a server. That server's cell sees only that the link is down.
                let mut data = data::problems(facts, leader, &journal.writer);
                problems.extend(data.extract_if(.., |problem| problem.kind == Kind::TaskFails));
                problems.extend(cells::problems(facts, leader, &journal.writer));
                problems.extend(data);
                problems.extend(shards::problems(
                    facts,
                    leader.vitals.region.as_ref(),
                    journal.writer.renewed_wall,
                ));
                cells::put_path_first(leader, &journal.writer, &mut problems);
            }
            None => problems.extend(without_leader(facts)),
        }
        problems.extend(nodes::own_problems(facts));
        clocks::add_problems(facts, &mut problems);
        slow_disks::put_first(facts, &mut problems);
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

/// Returns the problems if no leader with a quorum answers.
fn without_leader(facts: &Facts<'_>) -> Vec<Problem> {
    let Some((follower, silent_leader)) = quorum::silent_leader(facts) else {
        return quorum::without_quorum(facts);
    };
    // A follower has no reports of the cells. But it knows the journal's role and its writer, and those can prove an outage.
    let mut problems = regions::problems(facts, follower);
    if let Some(journal) = follower.confirmed() {
        problems.extend(cells::problems(facts, follower, &journal.writer));
    }
    problems.retain(|problem| problem.level == Level::Down);
    problems.push(silent_leader);
    problems
}

impl From<Vec<Problem>> for Verdict {
    fn from(mut problems: Vec<Problem>) -> Verdict {
        problems.sort_by_key(|problem| Reverse(problem.level));
        let level = problems.first().map_or(Level::Well, |worst| worst.level);
        Verdict { level, problems }
    }
}
