//! The stream does not reproduce the master (H36). `tests/remedies/data/failed_commands.rs` shows the repairs of a command that fails.
//!
//! A new leader collects offers for 3 s, and a replay looks for a fault every few seconds. So most tests take about ten seconds.

use crate::support::LONG_LEASE;
use crate::support::cells::Cells;
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    CellProcesses, DEBUGGABLE, REDIS_SERVER, Scrape, assert_contains, connect, ensure, eventually, exec,
    free_address, info_field, on_path, query, redoubt, run_commands, stock_server, succeeded, summary,
    try_connect, try_query, wait_equal, words_of,
};
use std::cell::RefCell;
use std::path::PathBuf;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(15);
/// Creates the key `k` on the master only.
const CREATE: &str = "BITFIELD k OVERFLOW FAIL INCRBY u8 0 -1";
/// Redoubt heals a fault within this time.
const MINUTE: Duration = Duration::from_secs(60);

async fn run(cells: &Cells, words: &[&str]) -> (i32, String, String) {
    redoubt(&[words, &["--endpoints", &cells.nodes.endpoints()]].concat()).await
}

/// Waits until the verdict has a problem of this `kind` with `words`, and returns the whole verdict.
async fn wait_for_problem(cells: &Cells, kind: &str, words: &str) -> String {
    eventually(kind, MINUTE, || async {
        let (_, verdict, _) = run(cells, &["health", "--output", "json"]).await;
        ensure(verdict.contains(kind) && verdict.contains(words), verdict.clone()).map(|()| verdict)
    })
    .await
}

/// These clusters have only one node, which is a problem too.
async fn wait_until_well(cells: &Cells) {
    eventually("a verdict without another problem", MINUTE, || async {
        let status: serde_json::Value =
            serde_json::from_str(&run(cells, &["status", "--output", "json"]).await.1).unwrap();
        let problems = status["verdict"]["problems"].as_array().unwrap();
        ensure(
            problems.iter().all(|it| it["kind"] == "few_members"),
            format!("{problems:?}"),
        )
    })
    .await;
}

async fn wait_for_key(port: u16, key: &str, expected: bool) {
    eventually(key, SOON, || async {
        let exists: bool = try_query(&mut try_connect(port).await?, ("EXISTS", key)).await?;
        let wrong = redis::RedisError::from((redis::ErrorKind::Client, "the key's state differs"));
        (exists == expected).then_some(()).ok_or(wrong)
    })
    .await;
}

async fn fail_on_replicas(client: &mut MultiplexedConnection) {
    run_unmended(client, CREATE).await;
    run_commands(client, "RENAME k x").await;
}

/// No proxy mends a command that a script takes from its arguments.
async fn run_unmended(client: &mut MultiplexedConnection, command: &str) {
    exec(
        client,
        ("EVAL", "return redis.call(unpack(ARGV))", 0, words_of(command)),
    )
    .await;
}

/// Runs `script` directly on the master, which replicates none of its writes.
async fn tamper(cells: &Cells, script: &str) {
    let script = format!("redis.set_repl(redis.REPL_NONE) {script}");
    exec(
        &mut connect(cells.roles().await.0.server_port).await,
        ("EVAL", script, 0),
    )
    .await;
}

/// Gives the replay a user that may only read, as the manual of 0.1.3 did. That replay can't rewrite a key.
fn restrict_the_replay(cell: &mut CellProcesses) {
    let file = cell.dir().join("replay-password");
    std::fs::write(&file, "secret").unwrap();
    cell.server
        .add_flags("--user replay on >secret +ping +replconf +psync +info --masterauth secret");
    cell.replay.set_flag("--listen-password-file", file.display());
    cell.replay.set_flag("--replica-user", "replay");
    cell.replay.set_flag("--replica-password-file", file.display());
}

/// Waits until the replays have made `count` repairs by themselves.
async fn wait_for_repairs(cells: &Cells, count: usize) {
    eventually("an automatic repair", MINUTE, || async {
        ensure(cells.logged("the journal is repaired") >= count, "it is late")
    })
    .await;
}

fn saved_files(cell: &CellProcesses) -> Vec<PathBuf> {
    rdb_files(cell, "aside-")
}

fn rdb_files(cell: &CellProcesses, prefix: &str) -> Vec<PathBuf> {
    let files = std::fs::read_dir(cell.dir())
        .unwrap()
        .map(|entry| entry.unwrap().path());
    let is_saved = |path: &PathBuf| {
        path.file_name().unwrap().to_str().unwrap().starts_with(prefix) && path.extension().unwrap() == "rdb"
    };
    files.filter(is_saved).collect()
}

/// The standby skips the command, and restarts from its own file while its replay is down. No counter shows the failure then, and its offset
/// is past the new base.
#[tokio::test]
async fn h36_a_server_from_before_a_repair_reloads_even_after_restarts_and_a_later_base() {
    let archive = tempfile::tempdir().unwrap();
    let mut cells = Cells::start(2, &on_path(REDIS_SERVER), |cell| {
        cell.server.set_flag("--propagation-error-behavior", "ignore");
        cell.replay.set_flag("--archive", archive.path().display());
        cell.replay.set_flag("--archive-every", "200ms");
    })
    .await;
    let (mut client, name) = (cells.client().await, cells.roles().await.1[0].name.clone());
    let standby = cells.all.iter().position(|cell| cell.name == name).unwrap();
    let port = cells.all[standby].server_port;
    // No replay repairs so many keys by itself.
    tamper(&cells, "for i = 1, 1000 do redis.call('SET', i, 1) end").await;
    fail_on_replicas(&mut client).await;
    wait_for_problem(&cells, "failed_command", "RENAME at offset").await;

    // The master itself feeds the standby past the offset of the repair, as a replay that has not heard of the repair would.
    cells.all[standby].proxy.kill().await;
    cells.all[standby].replay.kill().await;
    let (master, own_replay) = (cells.all[1 - standby].server_port, cells.all[standby].replay_port);
    let mut server = connect(port).await;
    exec(&mut server, ("REPLICAOF", "127.0.0.1", master)).await;
    cells.nodes.run(&["compact", "--from-master"]).await;
    run_commands(&mut client, "SET later 1").await;
    wait_for_key(port, "later", true).await;
    exec(&mut server, ("REPLICAOF", "127.0.0.1", own_replay)).await;
    exec(&mut server, "SAVE").await;
    wait_for_key(port, "x", false).await;
    cells.all[standby].server.kill().await;
    cells.compact().await;
    let base = cells.journal.describe(SOON).await.unwrap().base.unwrap();
    let repair = base.repair().expect("the later base carries the mark");
    assert!(repair.at < base.at());

    cells.all[standby].start().await;
    wait_for_key(port, "x", true).await;
    wait_until_well(&cells).await;
    let (url, file) = (
        archive.path().to_str().unwrap(),
        archive.path().join("export.rdb"),
    );
    eventually("the archive's copy of the base", SOON, || async {
        let restore = [
            "restore",
            "--archive",
            url,
            "--to-offset",
            &repair.at.to_string(),
            "--rdb",
            file.to_str().unwrap(),
        ];
        let (code, _, err) = redoubt(&restore).await;
        ensure(code == 0, err)
    })
    .await;
    assert_eq!(summary(&file).keys, 1002);
}

/// The standby has the whole stream and a link, but its replay is frozen, and has not heard of the repair.
#[tokio::test]
async fn h36_a_standby_is_not_promoted_before_its_replay_knows_of_a_repair() {
    let mut cells = Cells::start(2, &on_path(REDIS_SERVER), |_| {}).await;
    let (mut client, name) = (cells.client().await, cells.roles().await.1[0].name.clone());
    let standby = cells.all.iter().position(|cell| cell.name == name).unwrap();
    let port = cells.all[standby].server_port;
    exec(
        &mut connect(cells.all[1 - standby].server_port).await,
        ("CONFIG", "SET", "repl-ping-replica-period", 3600),
    )
    .await;
    run_unmended(&mut client, CREATE).await;
    run_commands(&mut client, "SET last 1").await;
    wait_for_key(port, "last", true).await;
    cells.all[standby].replay.pause();
    cells.nodes.run(&["compact", "--from-master"]).await;
    cells.all[1 - standby].server.kill().await;
    eventually("the takeover's first step at the server", SOON, || async {
        let info: redis::RedisResult<String> =
            try_query(&mut connect(port).await, ("INFO", "replication")).await;
        ensure(
            info.is_ok_and(|it| !it.contains("master_link_status:up")),
            "the link is up",
        )
    })
    .await;
    cells.all[standby].replay.resume();
    assert_eq!(query::<u8>(&mut cells.client().await, ("EXISTS", "k")).await, 1);
}

#[test]
fn catches_a_promotion_before_the_replay_knows_of_a_repair() {
    redoubt_tests::assert_catches(
        "h36_a_standby_is_not_promoted_before_its_replay_knows_of_a_repair",
        "h36_link_is_not_judged_again",
    );
}

#[tokio::test]
async fn h36_the_master_of_three_cells_is_compared_and_keeps_its_values() {
    let mut cells = Cells::start(3, &stock_server("redis-8.8.0"), |cell| {
        cell.server.add_flags(DEBUGGABLE);
        cell.proxy.add_flags(LONG_LEASE);
        cell.replay.set_flag("--compare-master-every", "2s");
        restrict_the_replay(cell);
    })
    .await;
    let (mut client, long) = (cells.client().await, "long name ".repeat(20));
    run_commands(&mut client, "SELECT 2|SET count 0|SET gone 1").await;
    exec(&mut client, ("VADD", &long, "VALUES", 2, 1, 0, "element")).await;
    exec(&mut client, ("EXPIRE", &long, 5000)).await;
    let update = ("VADD", &long, "VALUES", 2, 0, 1, "element");
    exec(
        &mut client,
        ("EVAL", "return redis.call(unpack(ARGV))", 0, update),
    )
    .await;
    run_unmended(&mut client, CREATE).await;
    let master = cells.roles().await.0.server_port;
    let hidden = "redis.call('SELECT', 2) redis.set_repl(redis.REPL_NONE) redis.call('DEL', 'gone') redis.call('INCRBY', 'count', 1000)";
    exec(&mut connect(master).await, ("EVAL", hidden, 0)).await;
    let verdict = wait_for_problem(&cells, "master_differs", "of database 2").await;
    assert_contains(&verdict, &["`redoubt repair-keys`"]);
    wait_for_problem(
        &cells,
        "not repaired automatically",
        "`ACL SETUSER replay +select +eval",
    )
    .await;

    // The finding outlasts a restart of the replay, even without regular comparisons.
    let serving = cells
        .all
        .iter()
        .position(|cell| cell.server_port == master)
        .unwrap();
    let replay = &mut cells.all[serving].replay;
    replay.set_flag("--compare-master-every", "0s");
    replay.restart().await;
    let found = || {
        cells.all[serving]
            .replay
            .log()
            .matches("differs from the journal")
            .count()
    };
    let before = found();
    eventually("the next comparison", SOON, || async {
        ensure(found() > before, "it is late")
    })
    .await;

    let mut count = 1000;
    let writes = async {
        loop {
            count += 1;
            assert_eq!(query::<u64>(&mut client, ("INCR", "count")).await, count);
        }
    };
    let printed = tokio::select! {
        biased;
        printed = run(&cells, &["repair-keys"]) => succeeded(printed),
        () = writes => unreachable!(),
    };
    assert_contains(
        &printed,
        &[
            "rewrote key \"k\"",
            "\"gone\"",
            "\"count\"",
            "\"long name",
            "rewritten keys: 4",
        ],
    );
    wait_until_well(&cells).await;
    cells.nodes.hand_over("default", None).await;
    let mut next = cells.client().await;
    run_commands(&mut next, "SELECT 2").await;
    assert_eq!(
        query::<Vec<u8>>(&mut next, ("VEMB", &long, "element")).await,
        [0, 1]
    );
    assert!(query::<i64>(&mut next, ("TTL", &long)).await > 4000);
    assert_eq!(query::<u8>(&mut next, ("EXISTS", "k", "gone")).await, 1);
    assert!(query::<u64>(&mut next, ("GET", "count")).await >= count - 1);
    wait_until_well(&cells).await;
    let mut former = connect(master).await;
    assert_eq!(
        info_field(&mut former, "stats", "unexpected_error_replies").await,
        "0"
    );
    assert_eq!(cells.all.iter().flat_map(saved_files).count(), 0);
}

/// The first failover comes before any comparison, so only the replay can save the former master.
#[tokio::test]
async fn h36_no_failover_discards_the_values_of_a_master_without_a_saved_file() {
    for is_noticed in [false, true] {
        let mut cells = Cells::start(2, &on_path(REDIS_SERVER), |cell| {
            cell.server.add_flags(DEBUGGABLE);
            cell.proxy.add_flags(LONG_LEASE);
            let dir = cell.dir().display().to_string();
            cell.proxy.set_flag("--aside-dir", dir);
            restrict_the_replay(cell);
        })
        .await;
        cells.compact().await;
        let port = cells.roles().await.0.port;
        let former = cells.all.iter().position(|cell| cell.port == port).unwrap();
        run_unmended(&mut cells.client().await, CREATE).await;
        if is_noticed {
            cells.compact().await;
            let verdict = wait_for_problem(&cells, "master_differs", r#"key \"k\" of database 0"#).await;
            assert_contains(&verdict, &["`redoubt failover`"]);
            assert!(verdict.find("master_differs") < verdict.find("replica_differs").or(Some(usize::MAX)));
            // The next process has never fed that server.
            cells.all[former].replay.restart().await;
            let found = || {
                cells.all[former]
                    .replay
                    .log()
                    .matches("differs from the journal")
                    .count()
            };
            let before = found();
            eventually("the next comparison", SOON, || async {
                ensure(found() > before, "it is late")
            })
            .await;
            wait_for_problem(&cells, "master_differs", "not in the journal").await;
        }
        let former = &cells.all[former];
        cells.nodes.hand_over("default", None).await;
        if !is_noticed {
            cells.wait_for_offers(1, None).await;
            let (code, _, err) = run(&cells, &["compact"]).await;
            assert!(code == 1 && err.contains("differs from the journal"), "{err}");
        }
        wait_for_key(former.server_port, "k", false).await;
        let saved = saved_files(former).pop().expect("a saved file");
        let into = format!("redis://{}", cells.roles().await.0.address());
        let dir = former.dir().to_str().unwrap();
        succeeded(
            run(
                &cells,
                &[
                    "restore",
                    "--saved",
                    saved.to_str().unwrap(),
                    "--into",
                    &into,
                    "--dir",
                    dir,
                ],
            )
            .await,
        );
        wait_for_key(former.server_port, "k", true).await;
        let master = cells.roles().await.0.server_port;
        wait_equal(&mut connect(master).await, &mut connect(former.server_port).await).await;
    }
}

#[tokio::test]
async fn h36_a_master_that_differs_is_repaired_after_the_journals_values_are_saved() {
    let metrics = RefCell::new(Vec::new());
    let cells = Cells::start(2, &on_path(REDIS_SERVER), |cell| {
        let address = free_address();
        cell.replay.set_flag("--metrics", &address);
        cell.proxy.add_flags(LONG_LEASE);
        metrics.borrow_mut().push(address);
    })
    .await;
    let mut client = cells.client().await;
    run_commands(
        &mut client,
        "SELECT 2|SET gone journaled|SET changed journaled|SET same 1",
    )
    .await;
    cells.compact().await;
    run_unmended(&mut client, CREATE).await;
    tamper(
        &cells,
        "redis.call('SELECT', 2) redis.call('DEL', 'gone') redis.call('SET', 'changed', 'tampered')",
    )
    .await;
    cells.compact().await;
    wait_for_repairs(&cells, 1).await;
    wait_until_well(&cells).await;
    assert_eq!(
        cells.logged(r#"["changed" of database 2, "gone" of database 2, "k" of database 2]"#),
        1
    );
    let mut counts = [0.0; 2];
    for address in metrics.take() {
        let scrape = Scrape::fetch(&address).await.unwrap();
        counts[0] += scrape.sum_of("redoubt_replay_repairs_total", "master_differs");
        counts[1] += scrape.value("redoubt_replay_repaired_keys_total");
    }
    assert_eq!(counts.map(|count| count as u64), [1, 3]);

    // The next master has its data from the journal alone.
    cells.nodes.hand_over("default", None).await;
    let (mut next, keys) = (cells.client().await, ("MGET", "k", "gone", "changed"));
    run_commands(&mut next, "SELECT 2").await;
    let mut values = async || {
        let values: Vec<Option<String>> = query(&mut next, keys).await;
        Vec::from_iter(values.into_iter().map(Option::unwrap_or_default))
    };
    assert_eq!(values().await, ["\0", "", "tampered"]);

    let files = Vec::from_iter(cells.all.iter().flat_map(|cell| rdb_files(cell, "replaced-")));
    let into = format!("redis://{}", cells.roles().await.0.address());
    let restore = ["restore", "--saved", files[0].to_str().unwrap(), "--into", &into];
    assert_eq!(
        run(&cells, &restore).await.0,
        1,
        "a key with another value is a conflict"
    );
    assert_eq!(values().await, ["\0", "journaled", "tampered"]);
    succeeded(run(&cells, &[&restore[..], &["--replace"]].concat()).await);
    assert_eq!(values().await, ["\0", "journaled", "journaled"]);
}

/// These standbys skip the command, as those of the operator do. Nobody restarts them.
#[tokio::test]
async fn h36_a_standby_that_has_skipped_a_command_can_take_over_after_the_repair() {
    let cells = Cells::start(2, &on_path(REDIS_SERVER), |cell| cell.proxy.add_flags(LONG_LEASE)).await;
    fail_on_replicas(&mut cells.client().await).await;
    wait_for_repairs(&cells, 1).await;
    let port = cells.roles().await.1[0].server_port;
    eventually("a standby without a skipped command", MINUTE, || async {
        let info: redis::RedisResult<String> = try_query(&mut connect(port).await, ("INFO", "stats")).await;
        ensure(
            info.is_ok_and(|it| it.contains("unexpected_error_replies:0")),
            "it is late",
        )
    })
    .await;
    wait_until_well(&cells).await;
    cells.nodes.hand_over("default", None).await;
    assert_eq!(query::<u8>(&mut cells.client().await, ("EXISTS", "x")).await, 1);
}

/// No server of this journal replays the command, so the replay finds it only after its routine pause of 30 s.
#[tokio::test]
async fn h36_a_single_cell_heals_and_restarts() {
    let mut cells = Cells::start(1, &on_path(REDIS_SERVER), |_| {}).await;
    fail_on_replicas(&mut cells.client().await).await;
    wait_for_repairs(&cells, 1).await;
    cells.all[0].server.restart().await;
    wait_for_key(cells.all[0].port, "x", true).await;
}

#[tokio::test]
async fn h36_a_client_that_repeats_a_fault_makes_the_repairs_pause() {
    let cells = Cells::start(1, &on_path(REDIS_SERVER), |cell| {
        cell.replay.set_flag("--compare-master-every", "1s");
    })
    .await;
    let client = cells.client().await;
    let verdict = eventually("a pause", 2 * MINUTE, || async {
        // Both commands reach the journal together, so no comparison finds only the first.
        let script = "redis.call(unpack(ARGV)) redis.call('RENAME', 'k', 'x')";
        exec(&mut client.clone(), ("EVAL", script, 0, words_of(CREATE))).await;
        let (_, verdict, _) = run(&cells, &["health"]).await;
        ensure(verdict.contains("pauses"), verdict.clone()).map(|()| verdict)
    })
    .await;
    assert_contains(&verdict, &["RENAME", "--from-master"]);
    wait_for_repairs(&cells, 2).await;
}

#[tokio::test]
async fn h36_the_verdict_names_a_target_of_client_mode_that_lacks_a_repair() {
    let cells = Cells::start(1, &on_path(REDIS_SERVER), |_| {}).await;
    let (mut client, dir) = (cells.client().await, tempfile::tempdir().unwrap());
    let (target, log) = (redoubt_tests::Server::start(&[]).await, dir.path().join("log"));
    let (url, endpoints) = (format!("redis://{}", target.address()), cells.nodes.endpoints());
    let args = ["--into", &url, "--endpoints", &endpoints, "--until-tail"];
    let start = |args: &[&str]| redoubt_tests::Program::start("redoubt-replay", args, &log);
    let replay = start(&args[..4]);
    run_unmended(&mut client, CREATE).await;
    run_commands(&mut client, "SET later 1").await;
    wait_for_key(target.port, "later", true).await;
    cells.nodes.run(&["compact", "--from-master"]).await;
    let named = format!(
        "the target {} of client mode gets no more writes",
        target.address()
    );
    wait_for_problem(&cells, "task_fails", &named).await;
    drop(replay);
    assert!(!start(&args).wait_for_exit(SOON).await.success());
    wait_for_key(target.port, "later", true).await;
    exec(&mut target.connect().await, "FLUSHALL").await;
    let _replay = start(&args[..4]);
    wait_for_key(target.port, "k", true).await;
}

#[tokio::test]
async fn h36_repair_keys_logs_in_at_the_serving_cell() {
    let (cells, dir) = (
        Cells::start(1, &on_path(REDIS_SERVER), restrict_the_replay).await,
        tempfile::tempdir().unwrap(),
    );
    let (mut client, file) = (cells.client().await, dir.path().join("password"));
    std::fs::write(&file, "secret").unwrap();
    run_unmended(&mut client, CREATE).await;
    run_commands(
        &mut client,
        "ACL SETUSER fixer on >secret ~* +info +select +eval +dump +pexpiretime +restore +set +del",
    )
    .await;
    // The default user has no password, so the server refuses this one.
    let (code, _, err) = run(
        &cells,
        &["repair-keys", "--password-file", file.to_str().unwrap()],
    )
    .await;
    assert!(code == 1 && err.contains("AUTH"), "{err}");
    let into = format!("redis://fixer@{}", cells.all[0].address());
    let printed = run(
        &cells,
        &[
            "repair-keys",
            "--into",
            &into,
            "--password-file",
            file.to_str().unwrap(),
        ],
    )
    .await;
    assert_contains(&succeeded(printed), &["rewritten keys: 1"]);
}

#[tokio::test]
async fn h36_a_missing_name_is_not_taken_for_a_failed_command_and_is_never_skipped() {
    let cells = Cells::start(1, &on_path(REDIS_SERVER), |cell| {
        cell.server.add_flags("--rename-command INCR PLUS")
    })
    .await;
    let mut client = cells.client().await;
    exec(&mut client, ("PLUS", "count")).await;
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("export.rdb");
    let empty = redoubt_tests::Server::start(&[]).await;
    let (code, _, err) = run(
        &cells,
        &["rebuild", "--into", &empty.address(), "--skip-failed-commands"],
    )
    .await;
    assert_eq!(code, 1);
    assert_contains(&err, &["lacks a module, a name or a database for PLUS at offset"]);
    let (code, _, err) = run(
        &cells,
        &["export", file.to_str().unwrap(), "--skip-failed-commands"],
    )
    .await;
    assert!(
        code == 1 && err.contains("the new name of a renamed command for PLUS"),
        "{err}"
    );
}
