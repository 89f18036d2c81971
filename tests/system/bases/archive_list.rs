//! Tests what `redoubt archive list` says about a location with no cluster, with one, and with several.

use redoubt_tests::{
    DevCluster, Options, assert_contains, ensure, eventually, redoubt, run_commands, succeeded, tail_of,
    words_of,
};
use serde_json::Value;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

/// Runs a new cluster until the archive has the effects of `commands`, and `users` users. Returns the cluster's id.
async fn archive_a_cluster(url: &str, commands: &str, users: u64) -> String {
    let options = Options::default().replicas(0).no_sync_delay();
    let options = options
        .flags("replay", "--archive-every 100ms --archive")
        .arg("replay", url);
    let mut cluster = DevCluster::start(options).await;
    run_commands(&mut cluster.connect("proxy-1").await, commands).await;
    let id = cluster.describe(SOON).await.cluster.to_string();
    let tail = tail_of(&cluster.journal(), SOON).await.get();
    eventually("an archive up to the tail", SOON, || async {
        let (_, out, err) = redoubt(&["archive", "list", url, "--cluster", &id, "--output", "json"]).await;
        let listed: Value = serde_json::from_str(&out).map_err(|_| err)?;
        ensure(
            listed["to"].as_u64() >= Some(tail) && listed["users"] == users,
            out,
        )
    })
    .await;
    cluster.down().await;
    id
}

#[tokio::test]
async fn a_mistyped_directory_is_named_and_not_created() {
    let dir = tempfile::tempdir().unwrap();
    let (empty, missing) = (dir.path().to_str().unwrap(), dir.path().join("archvie"));
    let missing = missing.to_str().unwrap();
    for (args, expected_code, text) in [
        (["archive", "list", missing], 1, "has no directory"),
        (["archive", "verify", missing], 2, "has no directory"),
        (["tail", "--archive", missing], 1, "has no directory"),
        (["archive", "list", empty], 1, "the replay's setting `archive`"),
    ] {
        let (code, _, err) = redoubt(&args).await;
        assert_eq!(code, expected_code, "{err}");
        assert_contains(&err, &[args[2], text]);
    }
    assert_eq!(std::fs::read_dir(dir.path()).unwrap().count(), 0);
}

#[tokio::test]
async fn each_cluster_of_a_location_is_shown_with_its_dates() {
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().to_str().unwrap();
    let old = archive_a_cluster(url, "ACL SETUSER ann on >secret|SET k 1", 1).await;
    let out = succeeded(redoubt(&["archive", "list", url]).await);
    assert_contains(&out, &[&old, "the archive begins at 20", " s ago", "users (1)"]);

    let new = archive_a_cluster(url, "SET k 2", 0).await;
    let json = succeeded(redoubt(&["archive", "list", url, "--output", "json"]).await);
    let listed: Value = serde_json::from_str(&json).unwrap();
    let field = |index: usize, name: &str| listed["archives"][index][name].as_str().expect(&json).to_owned();
    assert_eq!(
        (field(0, "cluster"), field(1, "cluster")),
        (old.clone(), new.clone())
    );
    let dates =
        [(0, "since"), (0, "time"), (1, "since"), (1, "time")].map(|(index, name)| field(index, name));
    assert!(dates.is_sorted(), "{json}");

    let out = succeeded(redoubt(&["archive", "list", url]).await);
    assert_contains(&out, &[&old, &new, &dates[0], &dates[3]]);
    let suggested = out
        .lines()
        .last()
        .unwrap()
        .trim()
        .strip_prefix("redoubt ")
        .unwrap();
    let out = succeeded(redoubt(&words_of(suggested)).await);
    assert_contains(&out, &[&new, "no users or parameters"]);

    let (to_the_second, unknown) = (&dates[1][..19], "0123456789abcdef0123456789abcdef");
    for line in [
        format!("archive verify {url}"),
        format!("tail --archive {url}"),
        format!("tail --archive {url} --cluster {unknown}"),
    ] {
        let (code, _, err) = redoubt(&words_of(&line)).await;
        assert_ne!(code, 0, "{line}");
        assert_contains(&err, &["--cluster", &old, &new, to_the_second]);
    }
}
