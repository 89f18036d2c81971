//! Tests that a cell without a standby can compact the journal. Its master forks to produce the base.

use futures_util::future::join_all;
use redoubt_tests::{
    Cell, DevCluster, NodeSet, Options, assert_equal, connect, eventually, exec, info_field, query,
    run_commands, try_connect, try_query, write_all_types,
};
use redoubt_types::Quota;
use rustix::process::Signal;
use std::time::Duration;

async fn single_cell() -> DevCluster {
    let settings = "--repl-diskless-sync-delay 0 --min-replicas-to-write 1";
    let options = Options::default().replicas(0).flags("master", settings);
    DevCluster::start(options).await
}

#[tokio::test]
async fn h19_a_single_cell_compacts_while_it_is_written_to() {
    let cluster = single_cell().await;
    // Before its promotion, the master was a replica of the replay (the process that serves the journal to Redis servers). Restart the
    // replay, to test that compaction also works in a new replay process, to which the master has never connected as a replica.
    cluster.dev("stop", "replay-1").await;
    cluster.dev("start", "replay-1").await;
    let mut client = cluster.connect("proxy-1").await;
    write_all_types(&mut client).await;
    let journal = cluster.journal();
    let describe = async || journal.describe(Duration::from_secs(10)).await.unwrap();
    let before = describe().await;
    let writes = async {
        for count in 1_u64.. {
            let mut pipeline = redis::pipe();
            pipeline.cmd("INCR").arg("written").cmd("WAIT").arg(&[1, 0]);
            assert_eq!(pipeline.query_async(&mut client).await, Ok((count, 1)));
        }
    };
    tokio::select! {
        biased;
        () = cluster.compact() => {}
        () = writes => {}
    }
    // The loop's last write may still be in flight. This reply arrives only after that write's reply.
    run_commands(&mut client, "SET after 1").await;
    let after = describe().await;
    assert!(after.base.is_some());
    assert_eq!(
        (after.writer.epoch, after.lineage),
        (before.writer.epoch, before.lineage)
    );
    let mut master = cluster.connect("master-1").await;
    assert_equal(
        &mut master,
        &mut cluster.rebuild_new_server().await.connect().await,
    )
    .await;
}

#[tokio::test]
async fn h19_a_master_that_differs_gives_no_base_and_keeps_its_data() {
    let cluster = single_cell().await;
    let mut client = cluster.connect("proxy-1").await;
    run_commands(&mut client, "SET k journaled").await;
    let mut master = cluster.connect("master-1").await;
    // No replay repairs so many keys by itself.
    let script = "redis.set_repl(redis.REPL_NONE) redis.call('SET', 'k', 'unreplicated') for i = 1, 1000 do redis.call('SET', i, 1) end";
    exec(&mut master, ("EVAL", script, 0)).await;
    let (code, out, err) = cluster.admin(&["compact", "--timeout", "60s"]).await;
    let expected_error = format!("master {} differs", cluster.component("master-1").address);
    assert!(code == 1 && err.contains(&expected_error), "{out}{err}");
    for (_, status) in cluster.journal().status().await {
        let status = status.unwrap();
        assert_eq!(status.description.unwrap().base, None);
        assert!(
            status
                .compaction
                .is_none_or(|compaction| compaction.differing.is_empty()),
            "a reload is planned"
        );
    }
    assert_eq!(info_field(&mut master, "replication", "role").await, "master");
    let value = try_query(&mut client, ("GET", "k")).await;
    assert_eq!(value, Ok("unreplicated".to_owned()));
}

/// Takes over 10 s, because the journal must fill up before the leader asks the replay to compact.
#[tokio::test]
async fn h19_a_single_cell_compacts_a_full_journal_despite_an_uncommitted_write() {
    let (nodes, cell) = cell_with_quota("0").await;
    write_beyond_quota(&nodes, &cell, async {
        let mut client = connect(cell.port).await;
        let mut write = redis::pipe();
        write.cmd("SET").arg(("k", vec![b'x'; 500_000])).ignore();
        write.cmd("INCR").arg("count");
        for count in 1..=Quota::DISK_BYTES_MIN / 500_000 + 20 {
            assert_eq!(write.query_async(&mut client).await, Ok((count,)));
        }
    })
    .await;
}

/// Together, the clients have three times as many bytes in flight as the backlog holds. Takes as long as the test above.
#[tokio::test]
async fn h13_a_single_cell_with_16_mb_compacts_a_full_journal_and_keeps_its_clients() {
    let (nodes, cell) = cell_with_quota("16mb").await;
    let write = async |_| {
        let (mut client, value) = (connect(cell.port).await, vec![b'x'; 50_000]);
        for _ in 0..Quota::DISK_BYTES_MIN / 50_000 / 60 + 4 {
            exec(&mut client, ("SET", "k", &value)).await;
        }
    };
    write_beyond_quota(&nodes, &cell, join_all((0..60).map(write))).await;
}

/// Takes over 10 s, because a compaction must fail first, and the leader pauses for 5 s after that.
#[tokio::test]
async fn h13_a_single_cell_compacts_a_full_journal_although_one_write_overruns_its_backlog() {
    let (nodes, cell) = cell_with_quota("16mb").await;
    let (value, count) = (vec![b'x'; 2_000_000], Quota::DISK_BYTES_MIN / 2_000_000 + 3);
    let (mut attempts, port) = (0, cell.port);
    write_beyond_quota(&nodes, &cell, async {
        for number in 0..count {
            eventually("an acknowledged write", Duration::from_secs(60), || {
                attempts += 1;
                let mut write = redis::pipe();
                write.atomic().set("k", &value).sadd("written", number);
                async move { write.exec_async(&mut try_connect(port).await?).await }
            })
            .await;
        }
    })
    .await;
    assert!(attempts > count, "no write has overrun the backlog");
    let written: u64 = query(&mut connect(cell.port).await, ("SCARD", "written")).await;
    assert_eq!(written, count);
}

async fn cell_with_quota(maxmemory: &str) -> (NodeSet, Cell) {
    let nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
    nodes.create(&["full"]).await;
    nodes.set_quota("full", Some(Quota::DISK_BYTES_MIN), None).await;
    let cell = Cell::start_with(&nodes, "full", "full", &["--release-deadline-ms=60000"]).await;
    cell.wait_until_serving().await;
    exec(
        &mut connect(cell.port).await,
        ("CONFIG", "SET", "maxmemory", maxmemory),
    )
    .await;
    (nodes, cell)
}

/// Keeps the cell's replay from compacting until `writes` have filled the journal.
async fn write_beyond_quota(nodes: &NodeSet, cell: &Cell, writes: impl Future) {
    cell.replay.signal(Signal::STOP);
    let is_full = || nodes.ensure_full("full", Quota::DISK_BYTES_MIN);
    let resumes = async {
        eventually("a full journal", Duration::from_secs(60), is_full).await;
        cell.replay.signal(Signal::CONT);
    };
    tokio::join!(resumes, writes);
}
