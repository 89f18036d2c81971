//! Tests `redoubt dev up --shards`. It needs more ports than a test can reserve, so it runs in its own network.

use super::{SOON, assert_keys, write_keys};
use redoubt_tests::sharded::ClusterClient;
use redoubt_tests::{Program, assert_contains, ensure, eventually, isolated, redoubt, succeeded, words_of};
use std::path::Path;

async fn run(dir: &Path, line: &str) -> (i32, String, String) {
    let line = match line.starts_with("dev") {
        true => format!("{line} --dir {}", dir.display()),
        false => format!("{line} --endpoints 127.0.0.1:7101"),
    };
    redoubt(&words_of(&line)).await
}

async fn start(dir: &Path, flags: &str) -> Program {
    let line = format!("dev up --dir {} --journals 1 {flags}", dir.display());
    let mut up = Program::start("redoubt", &words_of(&line), &dir.join(flags));
    eventually("the banner", SOON, || {
        assert!(!up.has_ended());
        std::future::ready(ensure(up.log().contains("Ctrl-C stops"), "it starts"))
    })
    .await;
    up
}

/// This test may take over 10 s, because it starts and stops a whole cluster twice.
#[tokio::test]
async fn a_restart_keeps_the_keys_and_adds_new_and_removed_shards() {
    let Some(dir) = &isolated() else { return };
    let up = start(dir, "--shards 2 --cells 2").await;
    assert_contains(&up.log(), &["redis-cli -c -p 7000", "shards rebalance dev"]);
    write_keys(ClusterClient::new([7000])).await;
    succeeded(run(dir, "shards remove dev-1 --yes --batch 8192").await);
    succeeded(run(dir, "dev stop master-3").await);
    succeeded(run(dir, "dev start master-3").await);
    assert!(up.stop().await.success());

    let (code, _, err) = run(dir, "dev up --shards 1").await;
    assert_eq!(code, 1);
    assert_contains(&err, &["dev-2 owns slots"]);

    let up = start(dir, "--shards 3").await;
    assert_contains(&up.log(), &["dev-1 is new", "dev-3 is new"]);
    let out = succeeded(run(dir, "shards rebalance dev --yes --batch 8192").await);
    assert_contains(&out, &["10922 of 10922 slots have moved"]);
    assert_keys(ClusterClient::new([7050])).await;
    assert!(up.stop().await.success());
}
