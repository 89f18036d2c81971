//! Tests that the verdict and the drill tell whether an archive restores.

use super::archive::{files, wait_for_archive};
use redoubt_tests::{
    DevCluster, Options, assert_contains, ensure, eventually, exec, flip_bit, succeeded, tail_of, words_of,
};
use serde_json::Value;
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

async fn health(cluster: &DevCluster) -> Value {
    let out = cluster.admin(&["health", "--output", "json"]).await.1;
    serde_json::from_str::<Value>(&out).unwrap()["journals"][0].take()
}

/// Waits for a problem of this `kind` whose message has `words`. Returns its message and its remedy.
pub(super) async fn wait_for_problem(cluster: &DevCluster, kind: &str, words: &str) -> String {
    eventually(words, SOON, || async {
        let verdict = health(cluster).await["verdict"].take();
        let problems = verdict["problems"]
            .as_array()
            .unwrap()
            .iter()
            .filter(|it| it["kind"] == kind);
        let mut texts = problems.map(|it| {
            format!(
                "{} {}",
                it["message"].as_str().unwrap(),
                it["remedy"].as_str().unwrap()
            )
        });
        texts.find(|text| text.contains(words)).ok_or(verdict.to_string())
    })
    .await
}

/// Waits until no problem is about the archive, and returns the journal's health.
pub(super) async fn wait_until_no_archive_problem(cluster: &DevCluster) -> Value {
    eventually("a healthy archive", SOON, || async {
        let journal = health(cluster).await;
        let problems = journal["verdict"]["problems"].to_string();
        ensure(
            !problems.contains("archive") && journal["archive"].is_object(),
            problems,
        )
        .map(|()| journal)
    })
    .await
}

/// Runs the last command in `text` that begins with `words`.
async fn follow(cluster: &DevCluster, text: &str, words: &str) -> (i32, String, String) {
    let command = text.split('`').rfind(|part| part.starts_with(words)).unwrap();
    cluster.redoubt(&words_of(command)[1..]).await
}

/// Starts a cluster whose archive in `dir` has a user, a base and a later write.
async fn start(dir: &Path, flags: &str) -> (DevCluster, String) {
    let url = dir.join("archive").to_str().unwrap().to_owned();
    let options = Options::default()
        .no_sync_delay()
        .flags("replay", flags)
        .arg("replay", "--archive");
    let cluster = DevCluster::start(options.arg("replay", &url)).await;
    let mut client = cluster.connect("proxy-1").await;
    exec(&mut client, ("ACL", "SETUSER", "reader", "on", ">secret", "+get")).await;
    exec(&mut client, ("MSET", "a", 1, "b", 2)).await;
    cluster.compact().await;
    eventually("the archived user", SOON, || async {
        let listed = wait_for_archive(&cluster, &url, 1, 1).await;
        ensure(listed["users"] == 1, listed.to_string())
    })
    .await;
    exec(&mut client, ("SET", "c", 3)).await;
    wait_for_archive(&cluster, &url, tail_of(&cluster.journal(), SOON).await.get(), 1).await;
    (cluster, url)
}

fn remove(url: &str, part: &str) {
    let found = files(Path::new(url)).into_iter();
    found
        .filter(|file| file.to_str().unwrap().contains(part))
        .for_each(|file| std::fs::remove_file(file).unwrap());
}

#[tokio::test]
async fn an_archive_that_has_lost_its_objects_is_reported_and_uploaded_again() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, url) = start(dir.path(), "--archive-every 100ms").await;
    let drill = [
        "archive",
        "drill",
        &url,
        "--dir",
        dir.path().to_str().unwrap(),
        "--output",
        "json",
    ];
    let drilled = async || {
        let (code, out, err) = cluster.redoubt(&drill).await;
        (
            code,
            serde_json::from_str::<Value>(&out).unwrap_or_else(|_| panic!("{err}")),
        )
    };
    let (code, result) = drilled().await;
    assert_eq!(
        (code, &result["keys"], &result["users"]),
        (0, &3.into(), &1.into()),
        "{result}"
    );

    // A bucket's expiry rule removes all objects but the newest.
    cluster.dev("stop", "replay-1").await;
    remove(&url, "/settings/");
    assert!(
        drilled().await.1["failure"]
            .to_string()
            .contains("users and parameters")
    );
    let mut older = files(Path::new(&url));
    older
        .pop_if(|newest| newest.parent().unwrap().ends_with("stream"))
        .unwrap();
    older.iter().for_each(|file| std::fs::remove_file(file).unwrap());
    let (code, out, _) = cluster.redoubt(&["archive", "verify", &url]).await;
    assert!(code == 1 && out.contains("has no base"), "{out}");
    assert_eq!(drilled().await.0, 1);

    // The replay can't upload a base while a folder has the name of its manifest.
    let bases = older[0].parent().unwrap();
    assert!(bases.ends_with("bases"), "{older:?}");
    let name = older[0].file_name().unwrap();
    std::fs::create_dir_all(bases.join(name).join("obstacle")).unwrap();
    cluster.dev("start", "replay-1").await;
    wait_for_problem(&cluster, "archive_damaged", "has no base").await;
    assert!(health(&cluster).await["archive"]["restorable_age_ms"].is_null());
    std::fs::remove_dir_all(bases.join(name)).unwrap();

    let remedy = wait_for_problem(&cluster, "drill_fails", "has no base").await;
    eventually("a drill that passes", SOON, || async {
        let (code, _, err) = follow(&cluster, &remedy, "redoubt archive drill").await;
        ensure(code == 0, err)
    })
    .await;
    let drill = &wait_until_no_archive_problem(&cluster).await["archive"]["drill"];
    assert_eq!(
        (&drill["passed"], &drill["keys"]),
        (&true.into(), &3.into()),
        "{drill}"
    );
    assert_contains(&cluster.admin(&["status"]).await.1, &["passed", "3 keys in"]);
    cluster.down().await;
}

#[tokio::test]
async fn the_periodic_checks_reach_the_verdict_and_the_remedy_ends_the_damage() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, url) = start(
        dir.path(),
        "--archive-every 50ms --archive-verify-every 1s --archive-drill-every 2s",
    )
    .await;
    eventually("a scheduled drill", SOON, || async {
        let archive = health(&cluster).await["archive"].take();
        ensure(archive["drill"]["keys"] == 3, archive.to_string())
    })
    .await;
    let oldest = files(Path::new(&url))
        .into_iter()
        .find(|file| file.parent().unwrap().ends_with("stream"))
        .unwrap();
    let intact = std::fs::read(&oldest).unwrap();
    flip_bit(&oldest, intact.len() as u64 - 1);
    let remedy = wait_for_problem(
        &cluster,
        "archive_damaged",
        oldest.file_name().unwrap().to_str().unwrap(),
    )
    .await;

    cluster.dev("stop", "replay-1").await;
    assert_eq!(follow(&cluster, &remedy, "redoubt archive verify").await.0, 1);
    std::fs::write(&oldest, intact).unwrap();
    let results = || {
        files(Path::new(&url))
            .into_iter()
            .filter(|file| file.parent().unwrap().ends_with("verifications"))
            .count()
    };
    let before = results();
    for _ in 0..2 {
        succeeded(follow(&cluster, &remedy, "redoubt archive verify").await);
        assert_eq!(results(), before + 1, "only the end of the damage is stored");
    }
    cluster.dev("start", "replay-1").await;
    wait_until_no_archive_problem(&cluster).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_drill_fails_if_a_command_does_not_replay_and_a_compaction_mends_that() {
    let dir = tempfile::tempdir().unwrap();
    let (mut cluster, url) = start(dir.path(), "--archive-every 100ms").await;
    // After five recent bases, the archive copies the next one only ten minutes later.
    let mut client = cluster.connect("proxy-1").await;
    for bases in 2..=5 {
        cluster.compact().await;
        exec(&mut client, ("SET", "c", bases)).await;
        wait_for_archive(
            &cluster,
            &url,
            tail_of(&cluster.journal(), SOON).await.get(),
            bases,
        )
        .await;
    }
    // This server lacks a command of the stream, as a server without a module would.
    let lacking = dir.path().join("lacking-server");
    std::fs::write(
        &lacking,
        "#!/bin/sh\nexec redis-server \"$@\" --rename-command SET ''\n",
    )
    .unwrap();
    std::fs::set_permissions(&lacking, std::os::unix::fs::PermissionsExt::from_mode(0o755)).unwrap();
    let drill = async |server: &Path| {
        let line = format!(
            "archive drill {url} --dir {} --redis-server {}",
            dir.path().display(),
            server.display()
        );
        cluster.redoubt(&words_of(&line)).await
    };
    let (code, _, err) = drill(&dir.path().join("missing")).await;
    assert!(code == 2 && err.contains("--redis-server"), "{code}: {err}");
    assert!(
        !files(Path::new(&url))
            .iter()
            .any(|file| file.parent().unwrap().ends_with("drills"))
    );
    let (code, _, err) = drill(&lacking).await;
    assert!(
        code == 1 && err.contains("the new name of a renamed command for SET at offset"),
        "{code}: {err}"
    );

    wait_for_problem(&cluster, "drill_fails", "redoubt compact").await;
    assert!(health(&cluster).await["archive"]["restorable_age_ms"].is_null());
    cluster.compact().await;
    wait_for_archive(&cluster, &url, 1, 6).await;
    succeeded(drill(&lacking).await);
    wait_until_no_archive_problem(&cluster).await;
    cluster.down().await;
}
