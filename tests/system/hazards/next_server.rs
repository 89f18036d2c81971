//! Tests an upgrade to a release that Redoubt has never seen (H17, H24). `tests/make-next-server` describes that server.

use redoubt_client::Client;
use redoubt_tests::sharded::{Sharded, key_in_slot};
use redoubt_tests::{
    CellOptions, CellPlan, CellProcesses, NodeSet, Program, RawClient, Server, TokenWriters, assert_catches,
    assert_contains, connect, ensure, eventually, exec, next_server, query, redoubt_with_env, run_commands,
    server_summary, stock_server, succeeded, summary, try_exec, wait_for_log, words_of, write_all_types,
};
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
/// Makes the parser treat a small sorted set as a type that it does not know.
const UNKNOWN_TYPE: (&str, &str) = ("REDOUBT_UNKNOWN_RDB_TYPE", "17");
const BY_SERVER: &str = "a scratch server compares the new base";

/// Runs `redoubt` with the arguments in `line`. Its parser lacks the unknown type.
async fn redoubt(line: &str) -> (i32, String, String) {
    redoubt_with_env(&[(UNKNOWN_TYPE.0, UNKNOWN_TYPE.1.to_owned())], &words_of(line)).await
}

async fn upgrade(cell: &mut CellProcesses) {
    for process in [&mut cell.proxy, &mut cell.replay] {
        process.env.push((UNKNOWN_TYPE.0, UNKNOWN_TYPE.1.to_owned()));
    }
    cell.restart_with_server(&next_server()).await;
}

/// Starts the next server from an RDB file.
async fn load(rdb: &Path) -> Server {
    let (dir, name) = (rdb.parent().unwrap(), rdb.file_name().unwrap());
    let line = format!("--dir {} --dbfilename {}", dir.display(), name.display());
    Server::start_program(&next_server(), &words_of(&line)).await
}

/// Waits until the cells called `names` could take over with a server of this version, or have done so.
async fn wait_until_fit(journal: &Client, names: &[&str], version: &str) {
    eventually("fit cells", SOON, || async {
        let statuses = journal.status().await.into_iter().flat_map(|(_, status)| status);
        let cells = Vec::from_iter(statuses.flat_map(|status| status.cells));
        let is_fit = |name: &&str| {
            let mut reports = cells
                .iter()
                .map(|(cell, _)| cell)
                .filter(|cell| cell.name == *name);
            reports.any(|cell| {
                cell.server.contains(version) && cell.unfit.is_empty() && !cell.settings.is_empty()
            })
        };
        ensure(names.iter().all(is_fit), format!("{cells:?}"))
    })
    .await;
}

/// One node, and the cells `a`, `b` and `c` with the default server. Cell `a` serves at first.
struct Deployment {
    cells: Vec<CellProcesses>,
    nodes: NodeSet,
}

impl Deployment {
    async fn start(nodes: NodeSet, cells: usize, options: CellOptions) -> Deployment {
        let (mut deployment, names) = (
            Deployment {
                cells: Vec::new(),
                nodes,
            },
            &["a", "b", "c"][..cells],
        );
        for name in names {
            let plan = CellPlan::new(name, &deployment.nodes.endpoints());
            let mut cell = plan.options(options.clone()).in_temp_dir();
            cell.start().await;
            cell.wait_until_serving().await;
            deployment.cells.push(cell);
        }
        wait_until_fit(&deployment.journal(), names, "redis").await;
        deployment
    }

    fn journal(&self) -> Client {
        self.nodes.client("default")
    }

    async fn run(&self, line: &str) -> (i32, String, String) {
        redoubt(&format!("{line} --endpoints {}", self.nodes.endpoints())).await
    }

    async fn upgrade(&mut self, cell: usize) {
        upgrade(&mut self.cells[cell]).await;
        wait_until_fit(&self.journal(), &[&self.cells[cell].name], "8.9.0").await;
    }

    /// Waits until the verdict has `words`, and returns it.
    async fn wait_for_verdict(&self, words: &str) -> String {
        eventually(words, SOON, || async {
            let verdict = self.run("health --output json").await.1;
            verdict.contains(words).then(|| verdict.clone()).ok_or(verdict)
        })
        .await
    }

    /// Waits until a cell other than `former` serves, and returns its name.
    async fn successor_of(&self, former: &str) -> String {
        eventually("another master", SOON, || async {
            let writer = self.journal().describe(SOON).await.unwrap().writer;
            let is_new = writer.serves() && writer.holder_name != former;
            is_new
                .then(|| writer.holder_name.clone())
                .ok_or(writer.holder_name)
        })
        .await
    }
}

/// It takes longer than 10 s, because it waits for two leases to lapse.
#[tokio::test]
async fn h17_a_newer_standby_takes_over_only_when_no_older_cell_can() {
    let mut deployment = Deployment::start(NodeSet::start_single("").await, 3, CellOptions::default()).await;
    let tokens = TokenWriters::start(deployment.cells[1].port, 2, "next");
    deployment.upgrade(1).await;
    let verdict = deployment.wait_for_verdict("has reached 1 of 3 cells: b").await;
    assert_contains(&verdict, &["Upgrade the server of cell c next"]);
    assert!(!verdict.contains("redoubt failover"), "{verdict}");

    deployment.cells[0].kill().await;
    assert_eq!(deployment.successor_of("a").await, "c");
    tokens.wait_for_progress(100, SOON).await;
    deployment.cells[2].kill().await;
    assert_eq!(deployment.successor_of("c").await, "b");
    tokens.wait_for_progress(100, SOON).await;
    let events = succeeded(deployment.run("events").await);
    assert_eq!(events.matches("can no longer take over").count(), 1, "{events}");
    assert_contains(&events, &["b promotes redis 8.9.0", "it is newer than redis 7."]);
    tokens
        .stop()
        .await
        .assert_kept_by(&mut connect(deployment.cells[1].port).await)
        .await;
}

/// The next test's consent is needed because of this fault.
#[tokio::test]
async fn h24_redis_8_8_0_crashes_on_a_stream_value_from_redis_7_0() {
    let dir = tempfile::tempdir().unwrap();
    let line = format!(
        "--dir {} --dbfilename dump.rdb --crash-log-enabled no",
        dir.path().display()
    );
    let old = Server::start(&words_of(&line)).await;
    let mut client = old.connect().await;
    exec(&mut client, ("XADD", "s", "1-0", "f", "x".repeat(16_378))).await;
    run_commands(&mut client, "XADD s 2-0 f v|SAVE").await;
    let new = Server::start_program(&stock_server("redis-8.8.0"), &words_of(&line)).await;
    let mut client = new.connect().await;
    assert_eq!(query::<u64>(&mut client, ("XLEN", "s")).await, 2);
    assert!(try_exec(&mut client, ("XRANGE", "s", "-", "+")).await.is_err());
}

/// It takes longer than 10 s, because it waits for a lease to lapse.
#[tokio::test]
async fn h24_a_release_that_misreads_values_needs_consent_unless_no_other_cell_can_serve() {
    const MEND: &str = "redis 8.8.5 mends that";
    let mut deployment = Deployment::start(NodeSet::start_single("").await, 2, CellOptions::default()).await;
    // The two releases list these rules in different orders.
    let user = "ACL SETUSER app on nopass +set +get +del +incr +echo +append +type +ttl";
    run_commands(&mut connect(deployment.cells[0].port).await, user).await;
    deployment.cells[1]
        .restart_with_server(&stock_server("redis-8.8.0"))
        .await;
    wait_until_fit(&deployment.journal(), &["a"], "redis 7.").await;
    wait_until_fit(&deployment.journal(), &["b"], "8.8.0").await;
    eventually("a verdict that names the mend, and no users", SOON, || async {
        let verdict = deployment.run("health").await.1;
        ensure(verdict.contains(MEND) && !verdict.contains("users="), verdict)
    })
    .await;
    for line in ["failover", "failover --to b"] {
        let (code, _, refusal) = deployment.run(line).await;
        assert_eq!(code, 1, "{refusal}");
        assert_contains(&refusal, &[MEND, "--accept-newer-server"]);
    }

    deployment.cells[0].kill().await;
    assert_eq!(deployment.successor_of("a").await, "b");
    assert_contains(&succeeded(deployment.run("events").await), &[MEND]);
}

#[tokio::test]
async fn h24_a_newer_standbys_replay_compacts_only_when_space_is_short() {
    let nodes = NodeSet::start_single("--editlog-bytes 64KiB").await;
    let mut deployment =
        Deployment::start(nodes, 2, CellOptions::default().flags("replay", "--compact off")).await;
    deployment.cells[1].replay.set_flag("--compact", "on");
    deployment.upgrade(1).await;
    let mut client = connect(deployment.cells[0].port).await;
    exec(&mut client, ("SET", "key", "kept")).await;
    let (code, _, refusal) = deployment.run("compact --timeout 1m").await;
    assert!(
        code == 1 && refusal.contains("writes RDB version 15, which the master's redis 7."),
        "{refusal}"
    );
    let verdict = deployment
        .wait_for_verdict("compactions wait for the servers' upgrade")
        .await;
    assert!(!verdict.contains("compaction_fails"), "{verdict}");
    assert_eq!(deployment.journal().describe(SOON).await.unwrap().base, None);

    deployment.nodes.set_quota("default", Some(32 << 20), None).await;
    eventually("a base", SOON, || async {
        // The journal holds a write while it lacks the space.
        let _held = tokio::time::timeout(
            Duration::from_secs(1),
            try_exec(&mut client.clone(), ("SET", "large", vec![7_u8; 2 << 20])),
        )
        .await;
        deployment
            .journal()
            .describe(SOON)
            .await
            .unwrap()
            .base
            .ok_or("none yet")
    })
    .await;
    deployment
        .wait_for_verdict("can't load the base that redis 8.9.0 has written")
        .await;
}

#[test]
fn catches_a_newer_replay_that_compacts() {
    assert_catches(
        "h24_a_newer_standbys_replay_compacts_only_when_space_is_short",
        "h24_newer_replay_compacts",
    );
}

/// It takes longer than 10 s, because it follows a whole upgrade.
#[tokio::test]
async fn an_upgraded_cluster_compacts_archives_fails_over_and_exports() {
    let dir = tempfile::tempdir().unwrap();
    let (archive, server) = (
        dir.path().join("archive").display().to_string(),
        next_server().display().to_string(),
    );
    let options = CellOptions::default().flags("replay", &format!("--archive {archive} --archive-every 1s"));
    let mut deployment = Deployment::start(NodeSet::start_single("").await, 3, options).await;
    write_all_types(&mut connect(deployment.cells[0].port).await).await;
    let tokens = TokenWriters::start(deployment.cells[2].port, 2, "next");
    deployment.upgrade(1).await;
    // An older replay compacts, although it may first be offered the newer standby for its comparison.
    assert_contains(
        &succeeded(deployment.run("compact").await),
        &["written by redis 7."],
    );
    deployment.upgrade(2).await;
    deployment
        .wait_for_verdict("Run `redoubt failover`, and then upgrade the server of cell a")
        .await;
    let (code, _, notes) = deployment.run("failover --to b").await;
    assert!(code == 0 && notes.contains("this handover is one-way"), "{notes}");
    let verdict = deployment
        .wait_for_verdict("can't take over with their older servers: a")
        .await;
    // Cell c may be unfit for a moment, because its server reconnects for the new replid.
    assert!(!verdict.contains("Cell a can't take over"), "{verdict}");
    deployment.upgrade(0).await;
    tokens.wait_for_progress(100, SOON).await;

    let mut client = connect(deployment.cells[1].port).await;
    run_commands(&mut client, "NPUSHX l new").await;
    for _ in 0..2 {
        assert_contains(
            &succeeded(deployment.run("compact").await),
            &["written by redis 8.9.0"],
        );
        tokens.wait_for_progress(100, SOON).await;
    }
    assert!(
        deployment
            .cells
            .iter()
            .any(|cell| cell.replay.log().contains(BY_SERVER))
    );
    let base = deployment.journal().describe(SOON).await.unwrap().base.unwrap();
    assert_eq!((base.rdb_version, base.digest), (15, u128::MAX));
    assert!(base.keys > 15, "{base:?}");

    // The former master starts again from that base.
    deployment.cells[1].kill().await;
    deployment.successor_of("b").await;
    deployment.cells[1].start().await;
    tokens.wait_for_progress(100, SOON).await;
    let outcome = tokens.stop().await;
    let tail = deployment
        .journal()
        .describe(SOON)
        .await
        .unwrap()
        .position
        .tail
        .get();
    eventually("an archive with that base and all writes", SOON, || async {
        let listed = succeeded(redoubt(&format!("archive list {archive} --output json")).await);
        let end = serde_json::from_str::<serde_json::Value>(&listed).unwrap()["to"].as_u64();
        ensure(
            end >= Some(tail) && listed.contains(&base.at().to_string()),
            listed,
        )
    })
    .await;
    succeeded(redoubt(&format!("archive verify {archive}")).await);
    // A later release knows the type.
    succeeded(redoubt_tests::redoubt(&["archive", "verify", &archive]).await);

    let (from_nodes, from_archive) = (dir.path().join("nodes.rdb"), dir.path().join("archive.rdb"));
    succeeded(
        deployment
            .run(&format!(
                "export {} --redis-server {server}",
                from_nodes.display()
            ))
            .await,
    );
    succeeded(
        redoubt(&format!(
            "export {} --archive {archive} --redis-server {server}",
            from_archive.display()
        ))
        .await,
    );
    assert_eq!(summary(&from_nodes).meaning, summary(&from_archive).meaning);
    let loaded = load(&from_archive).await;
    let mut exported = loaded.connect().await;
    outcome.assert_kept_by(&mut exported).await;
    assert_eq!(
        query::<Vec<String>>(&mut exported, ("ZRANGE", "z", 0, -1)).await,
        ["a", "b"]
    );
    assert_eq!(query::<String>(&mut exported, ("LINDEX", "l", 0)).await, "new");

    // This restore needs the parser.
    let target = Server::start_program(&next_server(), &[]).await;
    let into = format!(
        "restore --latest --into redis://{} --redis-server {server}",
        target.address()
    );
    let (code, _, refusal) = deployment.run(&into).await;
    assert!(
        code == 1 && refusal.contains("value type 17") && refusal.contains("--rdb"),
        "{refusal}"
    );
    assert_eq!(query::<u64>(&mut target.connect().await, "DBSIZE").await, 0);
    succeeded(
        deployment
            .run(&format!("restore --latest --into {}", target.address()))
            .await,
    );
    outcome.assert_kept_by(&mut target.connect().await).await;
}

#[tokio::test]
async fn the_next_servers_commands_work_or_are_refused() {
    let options = CellOptions::default().server(next_server());
    let mut deployment = Deployment::start(NodeSet::start_single("").await, 2, options).await;
    let role = ("ACL", "SETROL", "default", "PING");
    let refusal = try_exec(&mut connect(deployment.cells[0].port).await, role).await;
    assert_contains(
        &refusal.unwrap_err().to_string(),
        &["refused by Redoubt", "--allow-subcommand"],
    );

    // A handover must end the blocked command. Otherwise it could pop an element whose reply is then dropped.
    let mut worker = RawClient::connect(deployment.cells[0].port).await;
    worker.exchange(&[b"RPUSH", b"jobs", b"1"], ":1\r\n", SOON).await;
    worker.exchange(&[b"NPUSHX", b"jobs", b"2"], ":2\r\n", SOON).await;
    worker
        .exchange(&[b"NRPOPLPUSH", b"jobs", b"taken", b"0"], "$1\r\n1\r\n", SOON)
        .await;
    worker.send(&[b"NRPOPLPUSH", b"empty", b"taken", b"0"]).await;
    let server = connect(deployment.cells[0].server_port).await;
    let info = async |section: &str| query::<String>(&mut server.clone(), ("INFO", section)).await;
    eventually("a blocked client", SOON, || async {
        let clients = info("clients").await;
        ensure(clients.contains("blocked_clients:1"), clients)
    })
    .await;
    exec(&mut server.clone(), ("CONFIG", "RESETSTAT")).await;
    deployment.cells[0].proxy.stop_cleanly().await;
    assert_contains(&info("commandstats").await, &["cmdstat_client|unblock"]);
    worker.assert_closed_without_data(SOON, "after the stop").await;

    let cell = &mut deployment.cells[1];
    cell.proxy.set_flag("--allow-subcommand", "acl|setrol");
    cell.proxy.restart().await;
    cell.wait_until_serving().await;
    let mut client = connect(cell.port).await;
    exec(&mut client, role).await;
    assert_eq!(query::<Vec<u8>>(&mut client, ("LINDEX", "jobs", 0)).await, b"2");
}

#[test]
fn catches_a_new_blocking_command_that_is_not_ended() {
    assert_catches(
        "the_next_servers_commands_work_or_are_refused",
        "only_listed_commands_block",
    );
}

#[tokio::test]
async fn h19_a_difference_in_a_servers_digests_stops_the_compaction_and_reloads_no_server() {
    let options = CellOptions::default()
        .server(next_server())
        .flags("replay", "--compact off");
    let mut deployment = Deployment::start(NodeSet::start_single("").await, 2, options).await;
    deployment.cells[1].replay.set_flag("--compact", "on");
    deployment.upgrade(1).await;
    let (mut client, mut standby) = (
        connect(deployment.cells[0].port).await,
        connect(deployment.cells[1].server_port).await,
    );
    run_commands(&mut client, "ZADD z 1 a").await;
    // A compaction prefers a standby to the master once the standby is online.
    eventually("the standby's key", SOON, || async {
        let statuses = deployment
            .journal()
            .status()
            .await
            .into_iter()
            .flat_map(|(_, status)| status);
        let is_online = statuses
            .flat_map(|status| status.replicas)
            .any(|(replay, report, _)| replay == "b" && report.state == "online");
        ensure(
            is_online && query::<bool>(&mut standby.clone(), ("EXISTS", "z")).await,
            "not yet",
        )
    })
    .await;
    run_commands(
        &mut standby,
        "CONFIG SET replica-read-only no|ZADD z 2 a|CONFIG SET replica-read-only yes",
    )
    .await;
    let (code, _, refusal) = deployment.run("compact").await;
    assert!(
        code == 1 && refusal.contains("key \"z\" of database 0 has a different value"),
        "{refusal}"
    );
    assert_eq!(query::<f64>(&mut standby, ("ZSCORE", "z", "a")).await, 2.0);
    run_commands(&mut client, "DEL z|ZADD z 1 a").await;
    succeeded(deployment.run("compact").await);
}

#[tokio::test]
async fn the_next_server_is_adopted_with_an_unknown_type() {
    let (nodes, server) = (
        NodeSet::start_single("").await,
        Server::start_program(&next_server(), &["--repl-diskless-sync-delay", "0"]).await,
    );
    write_all_types(&mut server.connect().await).await;
    let mut cell = CellPlan::new("a", &nodes.endpoints())
        .options(CellOptions::default().server(next_server()))
        .in_temp_dir();
    let line = format!(
        "adopt {} --endpoints {} --dir {}",
        server.address(),
        nodes.endpoints(),
        cell.dir().display()
    );
    let env = [(UNKNOWN_TYPE.0, UNKNOWN_TYPE.1.to_owned())];
    let adopting = Program::start_with_env(&env, "redoubt", &words_of(&line), &cell.dir().join("adopt.log"));
    let journal = nodes.client("default");
    let base = eventually("the first base", SOON, || async {
        journal.describe(SOON).await.unwrap().base.ok_or("none yet")
    })
    .await;
    cell.proxy.set_flag("--upstream", server.address());
    cell.start().await;
    assert!(adopting.wait_for_exit(SOON).await.success());
    let expected = server_summary(&server).await;
    assert_eq!(
        (base.rdb_version, base.digest, base.keys),
        (15, u128::MAX, expected.keys)
    );
    let file = cell.dir().join("export.rdb");
    let export = format!(
        "export {} --endpoints {} --redis-server {}",
        file.display(),
        nodes.endpoints(),
        next_server().display()
    );
    succeeded(redoubt(&export).await);
    assert_eq!(summary(&file).meaning, expected.meaning);
}

/// It takes longer than 10 s, because it follows a whole upgrade.
#[tokio::test]
async fn upgraded_shards_move_slots_compact_and_export() {
    let mut dataset = Sharded::start(2, 2, CellOptions::default()).await;
    let keys = [7, 10_000].map(|slot| key_in_slot(slot, "z"));
    let (mut client, mut acknowledged) = (dataset.client(), Vec::new());
    client
        .exec(("SET", key_in_slot(7, "ttl"), "v", "PXAT", 9_999_999_999_999_u64))
        .await;
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    exec(&mut dataset.connect(1).await, ("FUNCTION", "LOAD", library)).await;
    let load_forever = async {
        for number in 0_u64..u64::MAX {
            // Each sorted set stays small enough for the unknown type.
            let key = format!("{}:{}", keys[number as usize % 2], number / 100);
            if client
                .try_query::<u64>(("ZADD", &key, number, number))
                .await
                .is_ok()
            {
                acknowledged.push((key, number));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    };
    let endpoints = dataset.nodes.endpoints();
    let run = async |line: &str| succeeded(redoubt(&format!("{line} --endpoints {endpoints}")).await);
    let steps = async {
        for shard in [1, 2] {
            let master = dataset.serving_index(shard).await;
            let (journal, standby) = (dataset.journal(shard), dataset.standby(shard).await);
            upgrade(standby).await;
            wait_until_fit(&journal, &[&standby.name], "8.9.0").await;
            run(&format!("failover --journal data-{shard}")).await;
            upgrade(&mut dataset.cells[master]).await;
            wait_until_fit(&journal, &[&dataset.cells[master].name], "8.9.0").await;
        }
        dataset.move_slots(1, 2, "0-99").await;
        assert_contains(
            &run("compact --journal data-2").await,
            &["written by redis 8.9.0"],
        );
        wait_for_log(BY_SERVER, SOON, || {
            String::from_iter(dataset.cells_of(2).map(|cell| cell.replay.log()))
        })
        .await;
    };
    tokio::select! {
        biased;
        () = steps => {}
        () = load_forever => {}
    }

    let file = dataset.nodes.dir().join("export.rdb");
    run(&format!(
        "shards export data {} --redis-server {}",
        file.display(),
        next_server().display()
    ))
    .await;
    let loaded = load(&file).await;
    let mut exported = loaded.connect().await;
    assert!(acknowledged.len() > 100);
    for (key, number) in acknowledged {
        assert_eq!(
            query::<Option<u64>>(&mut exported, ("ZSCORE", &key, number)).await,
            Some(number),
            "{key}"
        );
    }
    assert_eq!(
        query::<u64>(&mut exported, ("PEXPIRETIME", key_in_slot(7, "ttl"))).await,
        9_999_999_999_999
    );
    assert_eq!(query::<u64>(&mut exported, ("FCALL", "f", 0)).await, 1);
}

#[test]
fn the_script_lists_exactly_what_no_tested_server_has() {
    let check = |program: &Path| {
        let script = Path::new(env!("CARGO_MANIFEST_DIR")).join("check-server");
        let output = std::process::Command::new(script).arg(program).output().unwrap();
        (output.status.success(), String::from_utf8(output.stdout).unwrap())
    };
    for name in [
        "redis-7.2.4",
        "redis-8.2.3",
        "redis-8.6.2",
        "redis-8.8.0",
        "valkey-8.1.8",
        "valkey-9.1.2",
    ] {
        let (is_known, listed) = check(&redoubt_tests::stock_server(name));
        assert!(is_known, "{name}: {listed}");
    }
    let (is_known, listed) = check(&next_server());
    let names = Vec::from_iter(listed.lines().map(|line| line.split(" (").next().unwrap()));
    let expected = [
        "release redis 8.9, RDB version 15",
        "command acl|setrol",
        "command npushx",
        "command nrpoplpush",
    ];
    assert_eq!((is_known, &names[..]), (false, &expected[..]));
}
