//! Puts a command that fails on replicas, or a master that differs, before the problems that it causes. Their usual remedies would restart
//! or replace the master, which has the only copy of a write (H36).

use crate::{Facts, Kind, Problem};

pub(crate) fn put_first(facts: &Facts<'_>, problems: &mut Vec<Problem>) {
    let Some(first) = problems.iter().position(|it| it.kind == Kind::FailedCommand) else {
        return put_differing_master_first(problems);
    };
    let mut failed = problems.remove(first);
    let mut regions = facts.regions();
    if regions.any(|region| !region.own.role.leads()) {
        failed.remedy = format!("Mend the source, and this mirror follows. {}", failed.remedy);
    }
    // Several replays find the same command, and no compaction gets past it.
    problems.retain(|it| {
        !matches!(
            it.kind,
            Kind::FailedCommand | Kind::CompactionFails | Kind::MasterDiffers
        )
    });
    for problem in problems.iter_mut() {
        match problem.kind {
            Kind::NoWriter => failed.level = problem.level,
            Kind::CellUnfit | Kind::FewStandbys | Kind::TaskFails | Kind::ReplicaDiffers => {}
            Kind::NotServed | Kind::WritesFail | Kind::VersionsDiffer | Kind::Setting => {}
            _ => continue,
        }
        problem.remedy = format!(
            "Mend the failed command first, and don't restart the master until then. {}",
            problem.remedy
        );
    }
    problems.insert(0, failed);
}

/// The master may also be listed as a replica that differs.
fn put_differing_master_first(problems: &mut [Problem]) {
    let Some(master) = problems.iter().position(|it| it.kind == Kind::MasterDiffers) else {
        return;
    };
    if let Some(replica) = problems[..master]
        .iter()
        .position(|it| it.kind == Kind::ReplicaDiffers)
    {
        problems[replica..=master].rotate_right(1);
    }
    for problem in problems.iter_mut().filter(|it| it.kind == Kind::ReplicaDiffers) {
        problem.remedy = format!("Mend the master's difference first. {}", problem.remedy);
    }
}
