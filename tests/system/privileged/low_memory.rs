//! A replay starts no scratch server that would not fit. Each replay runs in a mount namespace, whose `/proc/meminfo` shows a full host.

use crate::support::cells::{Cells, Maker};
use redoubt_tests::{
    CellProcesses, DEBUGGABLE, Process, REDIS_SERVER, assert_contains, binary, connect, ensure, eventually,
    exec, info_field, on_path, redoubt, write_all_types,
};
use std::time::Duration;

fn fill_the_memory(cell: &mut CellProcesses) {
    let file = cell.dir().join("meminfo");
    std::fs::write(&file, "MemTotal: 1000000 kB\nMemAvailable: 10 kB\n").unwrap();
    let script = format!(
        "mount --bind {} /proc/meminfo && exec \"$0\" \"$@\"",
        file.display()
    );
    let replay = binary("redoubt-replay").display().to_string();
    let wrapper = ["--mount", "sh", "-c", &script, &replay].map(str::to_owned);
    let unshare = on_path("unshare").display().to_string();
    let mut wrapped = Process::new(&unshare, "", cell.dir().join("replay.log"));
    wrapped.args = [&wrapper[..], &cell.replay.args].concat();
    cell.replay = wrapped;
    cell.server.add_flags(DEBUGGABLE);
}

#[tokio::test]
async fn a_full_sync_qualifies_a_standby_where_a_scratch_server_would_not_fit() {
    let cells = Cells::start(3, &on_path(REDIS_SERVER), fill_the_memory).await;
    write_all_types(&mut cells.client().await).await;
    for _ in 0..2 {
        assert_eq!(cells.compact().await, Maker::Standby);
        assert_eq!(cells.logged("gets a full sync"), 1);
    }
    cells.assert_base_is_right().await;
}

/// This test may take more than 10 s, because a replay waits 4 s for a standby before it declines its turn.
#[tokio::test]
async fn the_first_compaction_after_a_full_sync_or_a_handover_goes_to_the_standbys_replay() {
    let cells = Cells::start(2, &on_path(REDIS_SERVER), fill_the_memory).await;
    write_all_types(&mut cells.client().await).await;
    for hands_over in [false, false, true, false] {
        if hands_over {
            cells.nodes.hand_over("default", None).await;
        }
        assert_eq!(cells.compact().await, Maker::Standby);
    }
}

#[tokio::test]
async fn a_single_cell_names_the_memory_that_its_compaction_lacks() {
    let cells = Cells::start(1, &on_path(REDIS_SERVER), fill_the_memory).await;
    exec(&mut cells.client().await, ("SET", "large", "v".repeat(5 << 20))).await;
    let (code, out, err) = redoubt(&["compact", "--endpoints", &cells.nodes.endpoints()]).await;
    assert_eq!(code, 1, "{out}{err}");
    let parts = [
        "MiB of memory, but only 0 MiB are free",
        "Free that memory on the replay's host",
    ];
    assert_contains(&err, &parts);
}

#[tokio::test]
async fn h36_the_verdict_says_that_the_master_is_not_compared_for_lack_of_memory() {
    let cells = Cells::start(1, &on_path(REDIS_SERVER), |cell| {
        cell.replay.set_flag("--compare-master-every", "1s");
        fill_the_memory(cell);
    })
    .await;
    exec(&mut cells.client().await, ("SET", "large", "v".repeat(5 << 20))).await;
    let mut server = connect(cells.all[0].server_port).await;
    eventually("the warning", Duration::from_secs(10), || async {
        let (_, verdict, _) = redoubt(&["health", "--endpoints", &cells.nodes.endpoints()]).await;
        ensure(
            verdict.contains("the master is not compared with the journal: a scratch server needs"),
            verdict,
        )
    })
    .await;
    let forks = info_field(&mut server, "stats", "total_forks").await;
    tokio::time::sleep(Duration::from_secs(2)).await;
    assert_eq!(info_field(&mut server, "stats", "total_forks").await, forks);

    // The remedy for a fault needs no copy.
    cells.nodes.run(&["compact", "--from-master"]).await;
}
