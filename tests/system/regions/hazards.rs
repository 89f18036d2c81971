//! Tests the hazards of docs/internals/regions.md that need processes. `journal/src/mirror/tests.rs` has the others.

use super::{SOON, assert_refused, pair, rejoin, wait_for_copy, wait_for_problems};
use redis::aio::MultiplexedConnection;
use redoubt_client::{Client, ClientError, Reason, RecoveryWatch, TailEvent, WriterError};
use redoubt_env::Env;
use redoubt_resp::stream::encoded;
use redoubt_tests::regions::{CLIENTS, Region, STALE_READS, connect_to};
use redoubt_tests::{
    append_start, assert_catches, ensure, eventually, exec, query, read_journal_bytes, succeeded, try_exec,
    try_query, words_of,
};
use redoubt_types::{HolderId, Offset, RegionRole};
use std::time::{Duration, Instant};

const HOLDER: HolderId = HolderId::new(7).unwrap();

/// Appends `count` entries through the gRPC API.
pub(super) async fn write(journal: &Client, value: &str, count: usize) {
    let grant = journal
        .acquire(HOLDER, "test", Duration::from_secs(1), SOON)
        .await
        .unwrap();
    let mut appender = journal.appender(append_start(&grant));
    for key in 0..count {
        appender.push(
            encoded(&[b"SET", key.to_string().as_bytes(), value.as_bytes()]),
            Env::real().wall(),
        );
        appender.next().await.unwrap();
    }
}

#[tokio::test]
async fn r02_a_switch_waits_for_the_lease_of_a_writer_that_does_not_stop() {
    let Some((_link, [a, _b])) = pair(1, [""; 2]).await else {
        return;
    };
    let (asked_at, lease) = (Instant::now(), Duration::from_secs(4));
    a.client().acquire(HOLDER, "test", lease, SOON).await.unwrap();
    succeeded(a.run("mirror switch").await);
    assert!(
        asked_at.elapsed() >= lease,
        "the old writer may still answer reads"
    );
}

/// Creates the key `k` on the master only. No proxy mends a command that a script takes from its arguments.
async fn create_unreplicated(client: &mut MultiplexedConnection) {
    let command = words_of("BITFIELD k OVERFLOW FAIL INCRBY u8 0 -1");
    exec(client, ("EVAL", "return redis.call(unpack(ARGV))", 0, command)).await;
}

#[tokio::test]
async fn h36_both_regions_heal_after_a_failed_command() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    a.start_cell(1, "");
    b.start_cell(0, "");
    let mut client = a.connect(CLIENTS).await;
    exec(&mut client, ("SET", "x", "before")).await;
    wait_for_copy(&b, "x", "before").await;
    create_unreplicated(&mut client).await;
    exec(&mut client, ("RENAME", "k", "x")).await;
    let minute = Duration::from_secs(60);
    eventually("a repair in both regions", minute, || async {
        for region in [&a, &b] {
            let base = region.client().describe(SOON).await.unwrap().base;
            ensure(
                base.is_some_and(|it| it.repair().is_some()),
                "it has no such base".to_owned(),
            )?;
            let status = region.run("status --output json").await.1;
            let kinds = ["failed_command", "cell_unfit", "mirror_lags"];
            ensure(!kinds.iter().any(|kind| status.contains(kind)), status)?;
        }
        Ok::<_, String>(())
    })
    .await;
    for region in [&mut a, &mut b] {
        region.kill("server").await;
        region.start_ended();
    }
    for address in [a.address(CLIENTS), b.address(STALE_READS)] {
        eventually("the master's value", minute, || async {
            let read = async { try_query(&mut connect_to(&address).await?, ("GET", "x")).await };
            let value: redis::RedisResult<String> = read.await;
            ensure(value.as_deref() == Ok("\0"), format!("{value:?}"))
        })
        .await;
    }
}

/// A mirror's standby gets the stream before the repair's base. Only that base has the key.
#[tokio::test]
async fn h36_a_mirror_reloads_after_a_repair_in_its_source() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    let mut client = a.connect(CLIENTS).await;
    create_unreplicated(&mut client).await;
    exec(&mut client, ("APPEND", "k", "v")).await;
    wait_for_copy(&b, "k", "v").await;
    assert_refused(&b, "compact --from-master", "run the command there").await;
    succeeded(a.run("compact --from-master").await);
    eventually("the master's value", SOON, || async {
        let read = async { try_query(&mut connect_to(&b.address(STALE_READS)).await?, ("GET", "k")).await };
        let value: redis::RedisResult<String> = read.await;
        ensure(value.as_deref() == Ok("\0v"), format!("{value:?}"))
    })
    .await;
    succeeded(a.run("mirror switch").await);
    assert_eq!(
        query::<String>(&mut b.connect(CLIENTS).await, ("GET", "k")).await,
        "\0v"
    );
}

#[test]
fn catches_replicas_that_outlive_a_repair() {
    assert_catches(
        "h36_a_mirror_reloads_after_a_repair_in_its_source",
        "h36_replicas_outlive_a_repair",
    );
}

#[tokio::test]
async fn r03_a_node_pairs_only_with_the_journal_that_the_command_names() {
    let Some((_link, [mut a, mut b])) = super::regions(1).await else {
        return;
    };
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    // A third cluster reaches the source. But the source's `--remote-endpoints` lead to the second one.
    b.start_node(1, "");
    let third = b.address(7101);
    succeeded(redoubt_tests::redoubt(&["bootstrap", "--endpoints", &third]).await);
    assert_refused(&a, &format!("mirror add --to {third}"), "another journal answers").await;
}

#[tokio::test]
async fn r05_r06_after_a_rejoin_no_reader_gets_an_abandoned_byte() {
    let Some((link, [mut a, b])) = pair(1, ["--checkpoint-every-entries 4"; 2]).await else {
        return;
    };
    let old_reader = a.client();
    write(&old_reader, "kept", 10).await;
    b.wait_for("the writes", |status| status.own.transactions == 10)
        .await;
    link.set_cut(true);
    write(&old_reader, "lost", 20).await;
    assert!(succeeded(b.run("mirror promote --accept-loss").await).contains("up to txid 10,"));
    write(&b.client(), "anew", 40).await;
    link.set_cut(false);
    a.wait_for("the fence", |status| status.own.role == RegionRole::Fenced)
        .await;

    let other = a.dir.join("other");
    std::fs::write(&other, "precious").unwrap();
    assert_refused(
        &a,
        &format!("mirror rejoin --save {}", other.display()),
        "other content",
    )
    .await;
    // An interrupted run has begun this file.
    std::fs::write(a.dir.join("saved"), "{\"txid\":11,").unwrap();
    let lost = (0..20).map(|key| ["SET", &key.to_string(), "lost"].map(str::to_owned).to_vec());
    assert_eq!(rejoin(&a, "saved").await, Vec::from_iter(lost));
    let refused = old_reader.describe(SOON).await;
    assert!(
        matches!(
            refused,
            Err(ClientError::Refused {
                reason: Reason::WrongCluster,
                ..
            })
        ),
        "{refused:?}"
    );

    // This watch has never seen the former id, but its process has the old reader.
    let nodes = redoubt_client::ClientConfig {
        endpoints: vec![a.endpoints()],
        journal: old_reader.journal().clone(),
        cluster: None,
    };
    let watch = RecoveryWatch::begin(&Env::real(), nodes, None).await;
    tokio::time::timeout(SOON, watch.wait_for_successor())
        .await
        .unwrap();

    let stream = read_journal_bytes(&b.client()).await;
    assert_serves(&a, &stream).await;
    a.kill("node").await;
    let data = a.dir.join("node-0/data");
    succeeded(redoubt_tests::redoubt(&["verify", data.to_str().unwrap()]).await);
    let recover = [
        "recover",
        data.to_str().unwrap(),
        "--force-new-cluster",
        "--output",
        "json",
    ];
    let (_, report, notes) = redoubt_tests::redoubt(&recover).await;
    let public_id = old_reader.cluster().unwrap().after_rejoins(1).to_string();
    redoubt_tests::assert_contains(&(report + &notes), &[&public_id, "is paired with another region"]);
    // The node must rebuild its index from the log alone.
    std::fs::remove_dir_all(data.join("metadata")).unwrap();
    a.start_ended();
    assert_serves(&a, &stream).await;
}

async fn assert_serves(region: &Region, stream: &[u8]) {
    let client = region.client();
    for from in (0..stream.len()).step_by(97) {
        let (mut tailer, mut read) = (client.tail(Offset::new(from as u64), false), Vec::new());
        loop {
            match tokio::time::timeout(3 * SOON, tailer.next())
                .await
                .unwrap()
                .unwrap()
            {
                TailEvent::Entry(entry) => read.extend(entry.bytes),
                TailEvent::End => break,
                _ => {}
            }
        }
        assert!(read == stream[from..], "the stream from offset {from} differs");
    }
}

/// Writes several editlogs, and compacts them.
async fn fill(source: &Region) {
    let mut conn = source.connect(CLIENTS).await;
    for _ in 0..16 {
        exec(&mut conn, &["SET", "large", &"x".repeat(256 << 10)]).await;
    }
    succeeded(source.run("compact").await);
    exec(&mut conn, &["SET", "last", "1"]).await;
}

async fn beginning(region: &Region) -> Offset {
    region.client().describe(SOON).await.unwrap().beginning
}

async fn wait_for_trim(region: &Region) {
    eventually("a trim", SOON, || async {
        ensure(beginning(region).await > Offset::new(1 << 20), "none yet")
    })
    .await;
}

#[tokio::test]
async fn r07_r08_a_source_keeps_the_unmirrored_stream_and_the_mirror_admits_its_age() {
    let Some((link, [mut a, mut b])) = pair(1, ["--editlog-bytes 1MiB --retain-seconds 0", ""]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    b.connect(STALE_READS).await;
    link.set_cut(true);
    fill(&a).await;
    tokio::join!(
        wait_for_problems(&a, &["remote_silent"]),
        wait_for_problems(&b, &["remote_silent"])
    );
    let mut reads = connect_to(&b.address(STALE_READS)).await.unwrap();
    assert_eq!(
        try_exec(&mut reads, &["GET", "last"]).await.unwrap_err().code(),
        Some("STALE")
    );
    link.set_cut(false);
    wait_for_copy(&b, "last", "1").await;
    assert_eq!(beginning(&b).await, Offset::ZERO, "the mirror had to begin again");
    wait_for_trim(&a).await;
}

#[tokio::test]
async fn a_mirror_begins_again_at_a_base_if_the_source_had_to_trim() {
    let Some((_link, [mut a, mut b])) = pair(3, ["--editlog-bytes 1MiB --retain-bytes 1MiB", ""]).await
    else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    b.connect(STALE_READS).await;
    b.kill("node").await;
    fill(&a).await;
    wait_for_trim(&a).await;
    b.start_ended();
    wait_for_copy(&b, "last", "1").await;
    assert!(beginning(&b).await > Offset::new(4 << 20));
    succeeded(b.run("verify").await);
}

#[tokio::test]
async fn a_rejoin_exports_the_dataset_if_unmirrored_writes_are_trimmed() {
    let Some((link, [mut a, b])) = pair(1, ["--editlog-bytes 1MiB --retain-bytes 1MiB", ""]).await else {
        return;
    };
    link.set_cut(true);
    a.start_cell(0, "");
    exec(&mut a.connect(CLIENTS).await, &["SET", "trimmed-key", "1"]).await;
    succeeded(tokio::join!(b.run("mirror promote --accept-loss"), fill(&a), wait_for_trim(&a)).0);
    link.set_cut(false);
    assert!(
        rejoin(&a, "saved")
            .await
            .iter()
            .any(|command| command.get(1).is_some_and(|key| key == "last"))
    );
    let mut files = std::fs::read_dir(&a.dir)
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let rdb = files
        .find(|path| path.extension().is_some_and(|it| it == "rdb"))
        .unwrap();
    assert!(redoubt_tests::contains(
        &std::fs::read(rdb).unwrap(),
        b"trimmed-key"
    ));
}

#[tokio::test]
async fn r11_a_rebuilt_region_serves_nothing_until_it_has_the_survivors_data() {
    let Some((_link, [a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    write(&a.client(), "kept", 1).await;
    succeeded(a.run("mirror remove").await);
    b.kill("node").await;
    std::fs::remove_dir_all(b.dir.join("node-0")).unwrap();
    b.start_nodes("").await;
    let refused = b.client().acquire(HOLDER, "test", SOON, SOON).await.unwrap_err();
    assert!(matches!(refused, WriterError::LeaseHeld { .. }), "{refused}");
    b.start_cell(0, "");
    b.start_cell(1, "--stale-reads-max-ms 0");
    wait_for_problems(&b, &["no_source"]).await;
    for (port, code) in [
        (CLIENTS, "READONLY"),
        (STALE_READS, "STALE"),
        (STALE_READS + 1, "STALE"),
    ] {
        let address = b.address(port);
        let mut conn = eventually("a connection", SOON, || connect_to(&address)).await;
        assert_eq!(
            try_exec(&mut conn, ("GET", 0)).await.unwrap_err().code(),
            Some(code),
            "{port}"
        );
    }
    a.add_mirror(&b).await;
    wait_for_copy(&b, "0", "kept").await;
}

#[test]
fn catches_r11() {
    assert_catches(
        "r11_a_rebuilt_region_serves_nothing_until_it_has_the_survivors_data",
        "r11_rebuilt_region_serves",
    );
}

#[test]
fn catches_r02_and_r03() {
    assert_catches(
        "r02_a_switch_waits_for_the_lease_of_a_writer_that_does_not_stop",
        "r02_yields_under_a_lease",
    );
    assert_catches(
        "r03_a_node_pairs_only_with_the_journal_that_the_command_names",
        "r03_reads_any_journal",
    );
}

#[test]
fn catches_r05_and_r06() {
    for bug in ["r05_rejoin_keeps_the_cluster_id", "r06_index_ignores_resets"] {
        assert_catches("r05_r06_after_a_rejoin_no_reader_gets_an_abandoned_byte", bug);
    }
}

#[test]
fn catches_r07() {
    assert_catches(
        "r07_r08_a_source_keeps_the_unmirrored_stream_and_the_mirror_admits_its_age",
        "r07_trims_unmirrored_writes",
    );
}
