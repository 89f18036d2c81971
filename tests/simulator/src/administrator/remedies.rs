//! Asks for the verdicts, and does what their remedies say. It takes each `redoubt mirror` command from the remedy's text.

use super::mirror::{self, Command};
use super::{disturb, journals, recovery, survey, writes};
use crate::cluster::{Cluster, Journal};
use crate::machine;
use crate::machine::random::Random;
use crate::monitor::{self, describe};
use redoubt_verdict::{Kind, Level, Problem};
use std::time::Duration;

pub(super) const FOLLOWS: &str = "a remedy is followed";

/// How long the administrator gives a restarted cell.
const START_TIME: Duration = Duration::from_secs(8);
const USE_ANOTHER_SERVER: &str = "point this proxy at another server";

/// Follows the remedies while the faults go on. The administrator takes a silent region for lost in half of the cases.
pub(crate) async fn follow_now(cluster: &'static Cluster, random: &mut Random) {
    let takes_for_lost = random.one_in(2);
    let _may_have_problems = follow(cluster, random, takes_for_lost).await;
}

/// Follows the remedies after the faults. Returns the problems, unless every verdict is `well`.
pub(super) async fn follow_after_faults(
    cluster: &'static Cluster,
    random: &mut Random,
) -> Result<(), String> {
    let _turn = cluster.admin.lock().await;
    follow(cluster, random, cluster.administrator.lost_region.get().is_some()).await
}

async fn follow(cluster: &'static Cluster, random: &mut Random, takes_for_lost: bool) -> Result<(), String> {
    let (mut journals, mut result) = (journals(cluster), Ok(()));
    let first = random.below(journals.len());
    journals.rotate_left(first);
    for (number, journal) in journals {
        let survey = survey(&cluster.env, cluster, journal.members).await;
        if survey.is_well(&journal.name) {
            continue;
        }
        let problems = &survey.problems[&journal.name];
        tracing::info!("VERDICT on journal {number}: {}", describe(problems));
        result = Err(format!("journal {number}: {}", describe(problems)));
        let of_kind = |kind| problems.iter().find(|problem| problem.kind == kind);
        if let Some(problem) = of_kind(Kind::OldCluster) {
            let keeps_old = problem.level == Level::Down && random.one_in(2);
            recovery::choose(cluster, keeps_old, &problem.message).await;
        } else if of_kind(Kind::FewMembers).is_some() {
            recovery::add_empty_nodes(cluster).await;
        } else if let Some((problem, words)) = mirror_step(problems, takes_for_lost) {
            tracing::info!("REMEDY: {}", problem.remedy);
            let (endpoints, own) = (
                words.split_once("--endpoints "),
                journal.members.lock()[0].address(),
            );
            let region = number ^ usize::from(endpoints.is_some_and(|(_, list)| !list.contains(&own)));
            mirror::run(cluster, region, parse(words)).await;
        } else {
            monitor::follow_remedies(&cluster.env, cluster, &survey).await;
            mend_cells(cluster, journal, problems).await;
            continue;
        }
        machine::count(FOLLOWS);
    }
    result
}

/// Follows the remedies for a cell that a recovery or a rejoin has left behind.
async fn mend_cells(cluster: &Cluster, journal: &Journal, problems: &[Problem]) {
    // A rejoin that comes before the master's proxy has seen the fence leaves a server whose replids the journal may not know.
    let has_rejoined = machine::counts().contains_key(crate::regions::REJOINS);
    let is_recovered = recovery::has_happened(cluster);
    let has_foreign_server = problems.iter().any(|it| it.remedy.contains(USE_ANOTHER_SERVER));
    if !(is_recovered || has_rejoined && has_foreign_server) {
        return;
    }
    let statuses = journal.client(&cluster.env).status().await;
    let shown = Vec::from_iter(
        statuses
            .iter()
            .flat_map(|(_, status)| status)
            .flat_map(|it| &it.cells),
    );
    let says = |words: &str| problems.iter().any(|it| it.remedy.contains(words));
    for cell in journal.cells.get() {
        let is_unlisted = shown.iter().all(|(it, _)| it.name != cell.name);
        let of_cell = |it: &&Problem| it.message.starts_with(&format!("Cell {} ", cell.name));
        let remedy = problems.iter().find(of_cell).map_or("", |it| &it.remedy);
        if remedy.contains(USE_ANOTHER_SERVER) {
            tracing::info!(
                "{} gets another server, and the first one keeps its data",
                cell.name
            );
            cluster.administrator.saved.lock().extend(writes::on_server(cell));
            cell.server.kill();
            cell.server.disk.set(cluster.new_disk());
        } else if is_unlisted && says("does not show a running cell") || remedy.contains("redoubt-replay") {
            tracing::info!("the proxy and the replay of {} restart", cell.name);
            disturb(cluster, async {
                cell.proxy.kill();
                cell.replay.kill();
                cluster.env.sleep(START_TIME).await;
            })
            .await;
        }
    }
}

/// Returns the first `redoubt mirror` command that applies. Some are only for a region that is lost for good.
fn mirror_step(problems: &[Problem], takes_for_lost: bool) -> Option<(&Problem, &str)> {
    let applies = |problem: &&Problem| match problem.kind {
        Kind::RemoteSilent => takes_for_lost,
        _ if takes_for_lost && problems.iter().any(|it| it.kind == Kind::RemoteSilent) => false,
        Kind::NoQuorum => false,
        _ => !problem.remedy.starts_with("Fix"),
    };
    problems.iter().filter(applies).find_map(|problem| {
        let words = problem.remedy.split_once("`redoubt mirror ")?.1;
        Some((problem, words.split('`').next()?))
    })
}

fn parse(words: &str) -> Command {
    match words.split(' ').next() {
        Some("add") => Command::Add,
        Some("remove") => Command::Remove,
        Some("switch") => Command::Switch,
        Some("promote") => Command::Promote,
        Some("rejoin") => Command::Rejoin {
            gives_up: words.contains("--give-up"),
        },
        _ => crate::simulation::fail(&format!("a remedy names an unknown command: {words}")),
    }
}
