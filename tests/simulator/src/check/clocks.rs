//! Checks the three rules about one wrong clock, against the true time: no history is deleted early, the verdict names that clock and no
//! other, and a restore by time is right or refuses.

use crate::cluster::restores::{compare, restore};
use crate::cluster::{Cluster, Journal, Shared, Stage, clients};
use crate::machine::{self, random};
use crate::plan::clocks::RETENTION;
use crate::simulation::fail;
use redoubt_archive::{ENDPOINT, Focus, serve_for};
use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_replay::Moment;
use redoubt_types::limits::CLOCK_DIFFERENCE_MAX;
use redoubt_types::{Offset, WallTime};
use redoubt_verdict::Kind;
use std::time::Duration;

const SAMPLE_EVERY: Duration = Duration::from_millis(250);
/// The record may lag by this time, after the node that it reads from was killed.
const SLACK: Duration = Duration::from_secs(6);
/// The verdict names a wrong clock within this time, even if a program restarts meanwhile.
const NOTICE_BOUND: Duration = Duration::from_secs(12);

/// The end of the record at each true time.
static ENDS: Shared<Vec<(WallTime, u64)>> = Shared::new(Vec::new());
/// The largest jump so far that the programs may tolerate.
static TOLERATED: Shared<Duration> = Shared::new(Duration::ZERO);

/// Returns the journal's end at the true time `time`, if that time has been sampled.
fn end_at(time: WallTime) -> Option<u64> {
    let ends = ENDS.lock();
    ends.get(ends.partition_point(|(at, _)| *at < time))
        .map(|(_, end)| *end)
}

fn before(time: WallTime, duration: Duration) -> WallTime {
    WallTime::from_ms(time.ms() - duration.as_millis() as u64)
}

fn tolerance() -> Duration {
    SLACK + TOLERATED.get()
}

pub(crate) fn start(cluster: &'static Cluster) {
    let journal = cluster.journal(0);
    cluster.bucket.may_delete.set(Some(true));
    cluster.spawn(async move {
        while *cluster.stage.borrow() < Stage::Checks {
            ENDS.lock()
                .push((cluster.env.wall(), journal.record.lock().end()));
            cluster.env.sleep(SAMPLE_EVERY).await;
        }
    });
    clients::start(cluster, "restore", move |env| async move {
        let (mut random, began) = (random::sequence("restores by time"), env.wall());
        loop {
            env.sleep(random.millis(2048..=8191)).await;
            let wanted = WallTime::from_ms(random.within(began.ms()..=env.wall().ms()));
            let Some(archive) = archive_client(&env, cluster, journal, wanted).await else {
                continue;
            };
            for node in journal.members.get() {
                check_history(&env, &node.name, &journal.client_at(&env, node)).await;
            }
            check_history(&env, "the archive", &archive).await;
            let client = if random.one_in(2) {
                archive
            } else {
                journal.client(&env)
            };
            check_restore(&env, cluster, client, wanted).await;
        }
    });
}

async fn archive_client(env: &Env, cluster: &Cluster, journal: &Journal, wanted: WallTime) -> Option<Client> {
    let archive = cluster.archive.journal_archive(journal.id, &journal.name);
    let config = ClientConfig {
        endpoints: vec![ENDPOINT.to_owned()],
        ..journal.client_config()
    };
    Some(Client::new(
        serve_for(env, archive, Focus::Time(wanted)).await.ok()?,
        config,
    ))
}

async fn check_history(env: &Env, name: &str, client: &Client) {
    let Ok((bases, beginning)) = client.bases().await else {
        return;
    };
    let oldest = bases.iter().map(|base| base.at()).find(|at| *at >= beginning);
    let Some(oldest) = oldest.filter(|_| beginning > Offset::ZERO) else {
        return;
    };
    let needed = end_at(before(env.wall(), RETENTION).plus(tolerance())).unwrap_or(u64::MAX);
    if oldest.get() > needed {
        fail(&format!(
            "history is deleted early: {name} restores from {oldest}, and must from {needed}"
        ));
    }
    machine::count(match name {
        "the archive" => "an archive has expired history",
        _ => "a node has expired history",
    });
}

async fn check_restore(env: &Env, cluster: &'static Cluster, client: Client, wanted: WallTime) {
    let journal = cluster.journal(0);
    let Some((at, dataset)) = restore(env, cluster, client, Moment::Time(wanted)).await else {
        return machine::count("a restore by time fails");
    };
    let earliest = end_at(before(wanted, tolerance())).unwrap_or(0);
    let latest = end_at(wanted.plus(tolerance())).unwrap_or(u64::MAX);
    if !(earliest..=latest).contains(&at.get()) {
        fail(&format!(
            "a restore gives another time: it stops at {at}, and not in {earliest}..={latest}"
        ));
    }
    machine::count("a restore by time is right");
    compare(env, journal, at, &dataset).await;
}

/// Runs while one clock is wrong by `seconds`. The verdict has `name` for its program, unless that is the archiver.
pub(crate) async fn check_verdict(cluster: &'static Cluster, name: Option<String>, seconds: i64) {
    let error = Duration::from_secs(seconds.unsigned_abs());
    if error <= CLOCK_DIFFERENCE_MAX + Duration::from_secs(1) {
        TOLERATED.set(TOLERATED.get().max(error));
    }
    let mut is_due = name.is_some() && error > CLOCK_DIFFERENCE_MAX + SLACK;
    let until = machine::clock::now() + NOTICE_BOUND;
    loop {
        let survey = cluster.monitor.next_survey().await;
        for problem in survey
            .problems
            .values()
            .flatten()
            .filter(|it| it.kind == Kind::Clock)
        {
            // Without a majority, the message names both clocks, in either order.
            let names = |name: &String| {
                problem.message.starts_with(&format!("The clock of {name} is"))
                    || problem.message.ends_with(&format!("that of {name}."))
            };
            if !name.as_ref().is_some_and(names) {
                fail(&format!("the verdict blames a right clock: {}", problem.message));
            }
            is_due = false;
            machine::count("the verdict names a wrong clock");
        }
        if is_due && survey.began > until {
            fail(&format!("the verdict hides a wrong clock: that of {name:?}"));
        }
    }
}
