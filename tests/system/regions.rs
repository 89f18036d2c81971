//! Tests a journal with a mirror in another region, 100 ms away.
//!
//! Several tests take more than 10 s, because a promotion first waits 5 s for the source.

mod chaos;
mod commands;
mod disasters;
mod guards;
mod hazards;
mod planned;
mod readers;
mod shards;
mod split;

use redoubt_tests::regions::{Link, Region, STALE_READS, connect_to};
use redoubt_tests::{assert_contains, ensure, eventually, isolated, succeeded, try_query};
use std::collections::BTreeSet;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);

/// Returns two empty regions, or `None` in the process that has started the test again in its namespaces.
async fn regions(nodes: u16) -> Option<(Link, [Region; 2])> {
    Some(Link::start(&isolated()?, nodes).await)
}

/// Like [`regions`], with a paired journal. The nodes of each region have its `flags`.
async fn pair(nodes: u16, flags: [&str; 2]) -> Option<(Link, [Region; 2])> {
    let (link, [mut a, mut b]) = regions(nodes).await?;
    tokio::join!(a.start_nodes(flags[0]), b.start_nodes(flags[1]));
    a.add_mirror(&b).await;
    Some((link, [a, b]))
}

async fn assert_refused(region: &Region, words: &str, cause: &str) {
    let (code, out, err) = region.run(words).await;
    assert_eq!(code, 1, "{words}: {out}{err}");
    assert_contains(&err, &[cause]);
}

/// Waits until the verdict has exactly these kinds of problems. The tests have few nodes and cells, and no passwords.
async fn wait_for_problems(region: &Region, kinds: &[&str]) {
    wait_for_problems_except(region, kinds, &[]).await;
}

async fn wait_for_problems_except(region: &Region, kinds: &[&str], ignored: &[&str]) {
    eventually("the verdict", SOON, || async {
        let status: serde_json::Value =
            serde_json::from_str(&region.run("status --output json").await.1).unwrap();
        let problems = status["verdict"]["problems"].as_array().unwrap();
        let found = problems.iter().map(|problem| problem["kind"].as_str().unwrap());
        let found = BTreeSet::from_iter(found.filter(|kind| {
            !["few_members", "few_standbys", "setting"].contains(kind) && !ignored.contains(kind)
        }));
        ensure(found == kinds.iter().copied().collect(), format!("{problems:?}"))
    })
    .await;
}

/// Waits until the stale-reads port has `value`. The port answers `STALE` for a moment whenever the mirror copies a takeover. It closes its
/// clients when the source's first users arrive (H32).
async fn wait_for_copy(mirror: &Region, key: &str, value: &str) {
    mirror.connect(STALE_READS).await;
    let read = async || {
        try_query::<Option<String>>(&mut connect_to(&mirror.address(STALE_READS)).await?, ("GET", key)).await
    };
    eventually(&format!("{key} = {value}"), SOON, || async {
        let found = read().await;
        if let Err(error) = &found {
            assert!(
                error.code() == Some("STALE") || error.is_connection_dropped(),
                "{error:?}"
            );
        }
        ensure(found == Ok(Some(value.to_owned())), format!("{found:?}"))
    })
    .await;
}

/// Rejoins, and returns the arguments of the saved commands.
async fn rejoin(region: &Region, file: &str) -> Vec<Vec<String>> {
    let path = region.dir.join(file);
    succeeded(
        region
            .run(&format!("mirror rejoin --timeout 1m --save {}", path.display()))
            .await,
    );
    saved_commands(&path)
}

fn saved_commands(path: &std::path::Path) -> Vec<Vec<String>> {
    let arguments = |line: &str| {
        serde_json::from_value(serde_json::from_str::<serde_json::Value>(line).unwrap()["args"].take())
            .unwrap()
    };
    let text = std::fs::read_to_string(path).unwrap();
    text.lines().map(arguments).collect()
}
