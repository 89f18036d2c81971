//! A rebuild feeds the journal to an empty server over a replication link, and then detaches the server.

use crate::common::journal::{FakeJournal, FakeNode, replid};
use crate::common::redis::{Redis, until};
use redoubt_client::{Client, ClientConfig};
use redoubt_env::Env;
use redoubt_env::ports::free_port;
use redoubt_replay::{Moment, RebuildError, RebuildReport, Unfit, rebuild};
use redoubt_types::{Offset, WallTime};
use std::collections::BTreeMap;
use std::sync::Mutex;
use std::time::Duration;

async fn rebuild_into(node: &FakeNode, target: &str) -> Result<RebuildReport, RebuildError> {
    rebuild_at(node, target, Moment::Tail).await
}

async fn rebuild_at(node: &FakeNode, target: &str, moment: Moment) -> Result<RebuildReport, RebuildError> {
    let env = Env::real();
    let config = ClientConfig {
        endpoints: vec![node.endpoint.clone()],
        journal: Default::default(),
        cluster: None,
    };
    let client = Client::new(env.clone(), config);
    rebuild(env, client, target, moment, |_| {}).await
}

fn address(redis: &Redis) -> String {
    format!("127.0.0.1:{}", redis.port)
}

async fn filled_journal() -> (FakeJournal, FakeNode, u64) {
    let (journal, node) = FakeJournal::promoted().await;
    journal.append(&[
        &["SELECT", "0"],
        &["SET", "a", "1"],
        &["MULTI"],
        &["SET", "b", "2"],
        &["EXEC"],
    ]);
    let tail = journal.append(&[&["SELECT", "5"], &["RPUSH", "list", "x", "y"]]);
    (journal, node, tail)
}

#[tokio::test]
async fn an_empty_server_becomes_equal_to_the_tail() {
    let (journal, node, tail) = filled_journal().await;
    let redis = Redis::start(&["--masterauth", "its-own"]).await;
    let report = rebuild_into(&node, &address(&redis)).await.unwrap();
    assert_eq!(
        redis.call(&["CONFIG", "GET", "masterauth"]).await,
        "masterauth\nits-own"
    );
    assert_eq!(
        report,
        RebuildReport {
            at: Offset::new(tail),
            captured: None,
            replid: replid('b'),
            keys: 3
        }
    );
    assert_eq!(redis.call(&["GET", "b"]).await, "2");
    assert_eq!(
        redis.call(&["-n", "5", "LRANGE", "list", "0", "-1"]).await,
        "x\ny"
    );
    assert_eq!(redis.replication("role").await, "master");
    assert_eq!(redis.replication("master_repl_offset").await, tail.to_string());
    // The server is no longer a replica, so later writes do not reach it.
    journal.append(&[&["SELECT", "0"], &["SET", "later", "1"]]);
    assert_eq!(redis.call(&["EXISTS", "later"]).await, "0");
}

#[tokio::test]
async fn a_server_that_refuses_config_is_rebuilt_too() {
    let (_journal, node, _) = filled_journal().await;
    let redis = Redis::start(&["--rename-command", "CONFIG", "HIDDEN"]).await;
    assert_eq!(rebuild_into(&node, &address(&redis)).await.unwrap().keys, 3);
}

#[tokio::test]
async fn an_empty_journal_gives_an_empty_server() {
    let journal = FakeJournal::new('a');
    let node = journal.node("journal-1", None).await;
    let redis = Redis::start(&[]).await;
    let report = rebuild_into(&node, &address(&redis)).await.unwrap();
    assert_eq!(
        (report.at, report.replid, report.keys),
        (Offset::ZERO, replid('a'), 0)
    );
    assert_eq!(redis.replication("role").await, "master");
}

#[tokio::test]
async fn an_emptied_replica_is_not_continued_but_rebuilt() {
    let (_journal, node, tail) = filled_journal().await;
    let redis = Redis::start(&[]).await;
    rebuild_into(&node, &address(&redis)).await.unwrap();
    // The server knows the journal's replid up to the tail, so its PSYNC would normally get +CONTINUE.
    redis.call(&["FLUSHALL"]).await;
    let report = rebuild_into(&node, &address(&redis)).await.unwrap();
    assert_eq!((report.at, report.keys), (Offset::new(tail), 3));
    assert_eq!(redis.full_syncs(), 2);
}

#[tokio::test]
async fn h22_a_server_that_is_not_empty_is_left_unchanged() {
    let (_journal, node, _) = filled_journal().await;
    let redis = Redis::start(&[]).await;
    redis.call(&["-n", "9", "SET", "mine", "1"]).await;
    let unfit = async || match rebuild_into(&node, &address(&redis)).await {
        Err(RebuildError::Unfit { why, .. }) => why,
        other => panic!("not refused: {other:?}"),
    };
    assert_eq!(unfit().await, Unfit::HasKeys(1));
    // The server may be a proxy of the serving cluster.
    let advice = Unfit::HasKeys(1).to_string();
    assert!(
        advice.contains("--into redis://") && !advice.contains("FLUSH"),
        "{advice}"
    );
    assert_eq!(redis.call(&["-n", "9", "GET", "mine"]).await, "1");
    redis.call(&["FLUSHALL"]).await;
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    redis.call(&["FUNCTION", "LOAD", library]).await;
    assert_eq!(unfit().await, Unfit::HasFunctions(1));
    assert_eq!(redis.call(&["FCALL", "f", "0"]).await, "1");
    redis.call(&["FUNCTION", "FLUSH"]).await;
    redis.call(&["REPLICAOF", "127.0.0.1", "1"]).await;
    assert_eq!(unfit().await, Unfit::IsReplica("127.0.0.1:1".to_owned()));
    assert_eq!(redis.full_syncs(), 0);
}

#[tokio::test]
async fn an_unreachable_server_is_reported() {
    let (_journal, node, _) = filled_journal().await;
    let nowhere = format!("127.0.0.1:{}", free_port());
    assert!(matches!(
        rebuild_into(&node, &nowhere).await,
        Err(RebuildError::Unreachable { .. })
    ));
}

#[tokio::test]
async fn a_rebuild_ignores_writes_made_after_it_began() {
    let (journal, node, _) = filled_journal().await;
    let redis = Redis::start(&[]).await;
    let counts = Mutex::new(BTreeMap::new());
    let writing = async {
        for n in 1..u64::MAX {
            let tail = journal.append(&[&["INCR", "count"]]);
            counts.lock().unwrap().insert(tail, n);
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
    };
    let target = address(&redis);
    let report = tokio::select! {
        biased; // the end of the rebuild first
        report = rebuild_into(&node, &target) => report.unwrap(),
        () = writing => unreachable!(),
    };
    let counts = counts.into_inner().unwrap();
    let expected = counts.get(&report.at.get()).copied().unwrap_or(0);
    let held: u64 = redis
        .call(&["-n", "5", "GET", "count"])
        .await
        .parse()
        .unwrap_or(0);
    assert_eq!(held, expected);
    assert!(
        counts.len() as u64 > expected,
        "nothing was written meanwhile: this proves nothing"
    );
}

#[tokio::test]
async fn a_failed_rebuild_detaches_the_server_and_reports_it() {
    let journal = FakeJournal::new('a');
    // The only copy of the second record is damaged: the server can't be fed to the tail.
    let node = journal.node("journal-1", Some(1)).await;
    journal.promote('b');
    journal.append(&[&["SET", "a", "1"]]);
    journal.append(&[&["SET", "b", "1"]]);
    let redis = Redis::start(&[]).await;
    let target = address(&redis);
    let cut = async {
        let fed = async || redis.call(&["EXISTS", "a"]).await == "1";
        until("the first record is there", fed).await;
        // The rebuild loses its connection to the server.
        redis.call(&["CLIENT", "KILL", "TYPE", "NORMAL"]).await;
        std::future::pending::<()>().await;
    };
    let failed = tokio::select! {
        biased; // the end of the rebuild first
        report = rebuild_into(&node, &target) => report.unwrap_err(),
        () = cut => unreachable!(),
    };
    let text = failed.to_string();
    assert!(
        text.contains("NOT equal to the journal") && text.contains("sent REPLICAOF NO ONE"),
        "{text}"
    );
    assert_eq!(redis.replication("role").await, "master");
    assert_eq!(redis.call(&["EXISTS", "b"]).await, "0");
}

/// The unread part of the stream may hold a clock's jump.
#[tokio::test]
async fn a_read_error_after_the_wanted_time_is_reported() {
    let (journal, node, _) = filled_journal().await;
    let (redis, early) = (Redis::start(&[]).await, Moment::Time(WallTime::from_ms(1)));
    let refusal = async || {
        rebuild_at(&node, &address(&redis), early)
            .await
            .unwrap_err()
            .to_string()
    };
    assert!(refusal().await.contains("nothing had been written"));
    journal.append_garbage();
    let text = refusal().await;
    assert!(text.contains("not a valid replication stream"), "{text}");
}
