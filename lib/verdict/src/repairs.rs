//! Puts a command that fails on replicas before the problems that it causes. Their usual remedies would restart servers, and the master
//! has the only copy of that command's result (H36).

use crate::{Facts, Kind, Problem};

pub(crate) fn put_first(facts: &Facts<'_>, problems: &mut Vec<Problem>) {
    let Some(first) = problems.iter().position(|it| it.kind == Kind::FailedCommand) else {
        return;
    };
    let mut failed = problems.remove(first);
    let mut regions = facts.statuses().filter_map(|node| facts.region_of(node));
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
