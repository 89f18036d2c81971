//! A standby makes the base if a second server proves it. Otherwise a scratch server decides.
//!
//! A new leader collects offers for 3 s, and each test compacts several times. So some tests take more than ten seconds.

use crate::support::LONG_LEASE;
use crate::support::cells::{Cells, Maker};
use redoubt_tests::{
    CellProcesses, DEBUGGABLE, REDIS_SERVER, TokenWriters, bloom_module, connect, ensure, eventually, exec,
    info_field, on_path, query, redoubt, redoubt_until_success, run_commands, stock_server, try_query,
    wait_for_key, write_all_types,
};
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

async fn start(count: usize, program: &Path, flags: &str) -> Cells {
    let cells = Cells::start(count, program, |cell| {
        cell.server.add_flags(&format!("{DEBUGGABLE} {flags}"));
        cell.proxy.add_flags(LONG_LEASE);
    })
    .await;
    write_all_types(&mut cells.client().await).await;
    assert_eq!(
        cells.compact().await,
        Maker::Scratch,
        "no standby is qualified yet"
    );
    cells
}

async fn forks(cell: &CellProcesses) -> String {
    info_field(&mut connect(cell.server_port).await, "stats", "total_forks").await
}

async fn makes_bases_after_handovers_and_under_load(program: &Path) {
    let cells = start(3, program, "--maxmemory 100mb --maxmemory-policy allkeys-lfu").await;
    // After a change of the users, each proxy tries its rights at its server.
    exec(&mut cells.client().await, ("ACL", "SETUSER", "new")).await;
    assert_eq!(cells.compact().await, Maker::Standby);
    assert_eq!(forks(cells.roles().await.0).await, "0");
    // After the second handover, only the former master can be qualified.
    for next in cells.roles().await.1 {
        cells.wait_for_offers(2, Some(2)).await;
        cells.nodes.hand_over("default", Some(&next.name)).await;
        cells.wait_for_offers(2, Some(1)).await;
        assert_eq!(cells.compact().await, Maker::Standby, "{}", next.name);
    }
    // The stream has selected another database than 0 at the base.
    let mut client = cells.client().await;
    run_commands(&mut client, "SELECT 3|SET before 1").await;
    cells.nodes.run(&["compact"]).await;
    run_commands(&mut client, "SET after 1").await;
    cells.assert_base_is_right().await;
    assert_eq!(cells.logged("uses a scratch server"), 1);
    // Under writes, a busy machine may end each hold early. So either server may make this base.
    let tokens = TokenWriters::start(cells.roles().await.0.port, 4, "standbys");
    tokens.wait_for_progress(20, SOON).await;
    cells.compact().await;
    tokens
        .stop()
        .await
        .assert_kept_by(&mut cells.client().await)
        .await;
    cells.assert_base_is_right().await;
}

#[tokio::test]
async fn standbys_of_redis_7_0_make_bases() {
    makes_bases_after_handovers_and_under_load(&on_path(REDIS_SERVER)).await;
}

#[tokio::test]
async fn standbys_of_the_newest_servers_make_bases() {
    let [redis, valkey] = ["redis-8.8.0", "valkey-9.1.2"].map(stock_server);
    tokio::join!(
        makes_bases_after_handovers_and_under_load(&redis),
        makes_bases_after_handovers_and_under_load(&valkey)
    );
}

#[tokio::test]
async fn a_single_standby_is_compared_with_the_master_once_its_snapshot_has_ended() {
    let cells = start(2, &on_path(REDIS_SERVER), "--rdb-key-save-delay 30000").await;
    let (master, standbys) = cells.roles().await;
    // The standby notices the end of the first compaction's snapshot only at its next periodic check.
    eventually("the end of the first snapshot", SOON, || async {
        let mut server = connect(standbys[0].server_port).await;
        let saving = info_field(&mut server, "persistence", "rdb_bgsave_in_progress").await;
        ensure(saving == "0", "it still runs")
    })
    .await;
    for cell in [master, standbys[0]] {
        exec(&mut connect(cell.server_port).await, "BGSAVE").await;
    }
    assert_eq!(cells.compact().await, Maker::Standby);
    assert_eq!(cells.logged("the compaction tries again"), 0);
    cells.assert_base_is_right().await;
}

#[tokio::test]
async fn h19_a_master_that_differs_is_named_and_gets_a_full_sync_after_a_failover() {
    let cells = start(2, &on_path(REDIS_SERVER), "").await;
    let port = cells.roles().await.0.server_port;
    // No replay repairs so many keys by itself.
    let script = "redis.set_repl(redis.REPL_NONE) redis.call('SET', 'ghost', 1) for i = 1, 1000 do redis.call('SET', 'ghost' .. i, 1) end";
    exec(&mut connect(port).await, ("EVAL", script, 0)).await;
    assert_eq!(cells.compact().await, Maker::Scratch);
    eventually("the master's name", SOON, || async {
        let named = cells
            .journal
            .status()
            .await
            .remove(0)
            .1
            .unwrap()
            .compaction
            .unwrap()
            .differing;
        ensure(named == [format!("127.0.0.1:{port}")], format!("{named:?}"))
    })
    .await;
    cells.nodes.hand_over("default", None).await;
    eventually("the full sync", SOON, || async {
        let count: Result<u64, _> = try_query(&mut connect(port).await, ("EXISTS", "ghost")).await;
        ensure(matches!(count, Ok(0)), format!("{count:?}"))
    })
    .await;
}

#[tokio::test]
async fn h19_two_standbys_with_the_same_direct_write_make_no_base() {
    let cells = start(3, &on_path(REDIS_SERVER), "").await;
    assert_eq!(cells.compact().await, Maker::Standby);
    let standbys = cells.roles().await.1;
    for standby in &standbys {
        let commands = "CONFIG SET replica-read-only no|SET s tampered|CONFIG SET replica-read-only yes";
        run_commands(&mut connect(standby.server_port).await, commands).await;
    }
    exec(&mut cells.client().await, ("SET", "another", 1)).await;
    // Each failed attempt reloads a standby. A request ends the pause after a failure.
    eventually("two right standbys", SOON, || async {
        let _may_have_nothing_to_do = cells.journal.compact(SOON).await;
        for standby in &standbys {
            let value: Result<String, _> =
                try_query(&mut connect(standby.server_port).await, ("GET", "s")).await;
            ensure(
                value.as_deref() == Ok("v"),
                format!("{}: {value:?}", standby.name),
            )?;
        }
        Ok::<_, String>(())
    })
    .await;
    cells.assert_base_is_right().await;
}

/// A comparison ignores the count that a HyperLogLog caches, but `PFCOUNT` answers with it.
#[tokio::test]
async fn h19_a_writable_standby_supplies_no_base_although_its_witness_is_qualified() {
    let mut cells = start(3, &on_path(REDIS_SERVER), "").await;
    let elements = Vec::from_iter(0..100);
    exec(&mut cells.client().await, ("PFADD", "visitors", elements)).await;
    assert_eq!(cells.compact().await, Maker::Standby);
    cells.wait_for_offers(2, Some(2)).await;
    let names = Vec::from_iter(cells.roles().await.1.iter().map(|cell| cell.name.clone()));
    // The leader prefers the replay with fewer replicas, so the writable standby's replay compacts.
    let other = cells.all.iter_mut().find(|cell| cell.name == names[1]).unwrap();
    let _replicas = [other.start_replica().await, other.start_replica().await];
    let mut writable = connect(cells.roles().await.1[0].server_port).await;
    run_commands(&mut writable, "CONFIG SET replica-read-only no").await;
    exec(
        &mut writable,
        ("SETRANGE", "visitors", 8, &7_u64.to_le_bytes()[..]),
    )
    .await;
    // The other replay may compact until its next offer has told the leader of its replicas.
    eventually("a base from a scratch server", Duration::from_secs(5), || async {
        ensure(
            cells.compact().await == Maker::Scratch,
            "a standby has made the base",
        )
    })
    .await;
    let loaded = cells.roles().await.0.start_replica().await;
    wait_for_key(&loaded.connect().await, "visitors", SOON).await;
    let expected: u64 = query(&mut cells.client().await, ("PFCOUNT", "visitors")).await;
    assert_eq!(
        query::<u64>(&mut loaded.connect().await, ("PFCOUNT", "visitors")).await,
        expected
    );
}

#[test]
fn catches_an_unqualified_standby_that_supplies_a_base() {
    redoubt_tests::assert_catches(
        "h19_a_writable_standby_supplies_no_base_although_its_witness_is_qualified",
        "h19_unqualified_standby_supplies",
    );
}

#[tokio::test]
async fn h24_a_module_that_only_the_standbys_have_makes_no_base() {
    let (module, program) = (bloom_module().display().to_string(), stock_server("redis-7.4.1"));
    let mut cells = Cells::start(2, &program, |_| {}).await;
    let name = cells.roles().await.1[0].name.clone();
    for cell in &mut cells.all {
        cell.replay.set_flag("--redis-module", &module);
        cell.replay.restart().await;
        if cell.name == name {
            cell.server.set_flag("--loadmodule", &module);
            cell.server.restart().await;
        }
    }
    cells.wait_for_offers(1, None).await;
    let (code, _, err) = redoubt(&["compact", "--endpoints", &cells.nodes.endpoints()]).await;
    assert!(code == 1 && err.contains("has the module bf"), "{err}");
    assert_eq!(cells.journal.describe(SOON).await.unwrap().base, None);
    cells.nodes.hand_over("default", None).await;
    exec(&mut cells.client().await, ("SET", "k", 1)).await;
    redoubt_until_success(&["compact", "--endpoints", &cells.nodes.endpoints()], SOON).await;
}

#[tokio::test]
async fn a_scratch_server_makes_the_bases_of_a_dataset_with_a_modules_value() {
    let module = bloom_module().display().to_string();
    let cells = Cells::start(2, &stock_server("redis-7.4.1"), |cell| {
        cell.server.set_flag("--loadmodule", &module);
        cell.replay.set_flag("--redis-module", &module);
    })
    .await;
    assert_eq!(cells.compact().await, Maker::Scratch);
    assert_eq!(cells.compact().await, Maker::Standby);
    let _: i64 = query(&mut cells.client().await, ("BF.ADD", "filter", "a")).await;
    assert_eq!(cells.compact().await, Maker::Scratch);
    let master = cells.roles().await.0;
    let before = forks(master).await;
    assert_eq!(cells.compact().await, Maker::Scratch);
    assert_eq!(forks(master).await, before, "the master is no witness in vain");
}
