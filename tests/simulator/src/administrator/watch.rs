//! Checks once a second that two writers don't go on unnoticed, and that no cell leaves a healthy quorum.

use super::{SURVEY_EVERY, calm_since, journals, recovery, survey, writes};
use crate::cluster::{Cluster, Journal, Stage};
use crate::machine::{self, clock, process};
use crate::monitor::describe;
use crate::simulation::fail;
use redoubt_env::Env;
use redoubt_verdict::Level;
use std::time::Duration;

pub(super) const TWO_WRITERS: &str = "two writers are down in both verdicts";

/// How soon the verdicts must show two writers, once the programs reach both.
const NOTICE_BOUND: Duration = Duration::from_secs(10);
/// How soon a promotion or a recovery must end the other writer, once the programs reach both.
const FENCE_BOUND: Duration = Duration::from_secs(15);

/// Runs on the monitor's host, which no fault hits.
pub(super) fn start(cluster: &'static Cluster) {
    for journal in cluster.journals.get() {
        process::start("monitor", cluster.monitor.host, &cluster.new_disk(), |env, _| {
            Box::pin(async move {
                watch(&env, cluster, journal).await;
                Ok(())
            })
        });
    }
}

async fn watch(env: &Env, cluster: &Cluster, journal: &Journal) {
    let (name, mut one_writer_at) = (&journal.name, clock::now());
    while *cluster.stage.borrow() < Stage::Checks {
        env.sleep(SURVEY_EVERY).await;
        let writers = writes::writers(cluster, name);
        recovery::check_no_cell_has_left(cluster, name, &writers);
        if writers.len() < 2 || cluster.administrator.are_independent.get() {
            one_writer_at = clock::now();
        }
        let lasted = || clock::now().saturating_sub(one_writer_at.max(calm_since(cluster)));
        if lasted() > FENCE_BOUND && !cluster.administrator.lacks_fence.get() {
            fail(&format!(
                "two writers go on: those of {name}, for {:.1?}",
                lasted()
            ));
        }
        if lasted() <= NOTICE_BOUND {
            continue;
        }
        let problems = &survey(env, cluster, journal.members).await.problems[name];
        // The administrator may have ended the split during the survey.
        let has_ended = lasted() <= NOTICE_BOUND || cluster.admin.try_lock().is_err();
        match problems.iter().any(|problem| problem.level == Level::Down) {
            true => machine::count(TWO_WRITERS),
            false if has_ended || has_just_ended(env, cluster, journal).await => {}
            false => fail(&format!(
                "two writers stay unnoticed: {} says {}",
                journal.members.lock()[0].name,
                describe(problems)
            )),
        }
    }
}

/// A master still counts as a writer for a moment after its last acknowledgement.
async fn has_just_ended(env: &Env, cluster: &Cluster, journal: &Journal) -> bool {
    env.sleep(writes::RECENT).await;
    writes::writers(cluster, &journal.name).len() < 2
}

/// Keeps the administrator from ending a split before its checks are due.
pub(super) async fn wait_for_a_verdict_on_two_writers(cluster: &Cluster) {
    cluster.env.sleep(NOTICE_BOUND / 2).await;
    if has_two_writers(cluster) {
        cluster.env.sleep(FENCE_BOUND).await;
    }
}

/// Whether a journal has two writers that the administrator does not want.
pub(super) fn has_two_writers(cluster: &Cluster) -> bool {
    let has_two = |(_, journal): (usize, &Journal)| writes::writers(cluster, &journal.name).len() > 1;
    !cluster.administrator.are_independent.get() && journals(cluster).into_iter().any(has_two)
}
