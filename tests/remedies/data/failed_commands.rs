//! A script makes a command fail on every replica (H36). Redoubt heals that by itself. If too many keys differ, the printed remedies lead
//! back to `well`.
//!
//! Each test waits until a replay has noticed the crashed standby, so it takes over ten seconds. The other combinations of a fault and a
//! situation are marked `ignore`.

use crate::deployment::{Deployment, Mode, SOON};
use redis::aio::MultiplexedConnection;
use redoubt_tests::sharded::CellOptions;
use redoubt_tests::{
    NodeSet, REDIS_SERVER, Server, assert_contains, connect, ensure, eventually, exec, on_path, query,
    redoubt, run_commands, stock_server, succeeded, summary, try_connect, try_query, words_of,
};
use redoubt_types::Quota;
use std::path::PathBuf;
use std::time::{Duration, Instant};

/// Runs each argument as a command. No proxy mends a command that a script's text does not name.
const SCRIPT: &str = "for _, line in ipairs(ARGV) do
                        local words = {}
                        for word in line:gmatch('%S+') do words[#words + 1] = word end
                        redis.call(unpack(words))
                      end";

/// Commands that replace the value of `{t}x` on the master, and fail on replicas.
#[derive(Clone, Copy)]
struct Fault {
    server: fn() -> PathBuf,
    /// The commands of each script. The scripts run some milliseconds apart.
    scripts: &'static [&'static [&'static str]],
    /// The command that fails.
    command: &'static str,
    /// Whether the new value has expired, so that the next master deletes it.
    has_expired: bool,
}

const BITFIELD: Fault = Fault {
    server: || on_path(REDIS_SERVER),
    scripts: &[&["BITFIELD {t}k OVERFLOW FAIL INCRBY u8 0 -1", "RENAME {t}k {t}x"]],
    command: "RENAME",
    has_expired: false,
};
const SORT: Fault = Fault {
    server: || on_path(REDIS_SERVER),
    scripts: &[&[
        "ZADD {t}z 1 low 9 high",
        "RPUSH {t}k 2.5 1.5",
        "ZREMRANGEBYSCORE {t}z 4.9E-324 5",
        "ZADD {t}z 9 high",
        "SORT {t}k STORE {t}x",
    ]],
    command: "SORT",
    has_expired: false,
};
const HDEL: Fault = Fault {
    server: || stock_server("valkey-9.1.2"),
    scripts: &[
        &["HSET {t}k overdue 1 live 2", "HPEXPIRE {t}k 1 FIELDS 1 overdue"],
        &["HDEL {t}k overdue live", "RENAME {t}k {t}x"],
    ],
    command: "RENAME",
    has_expired: true,
};

#[derive(Clone, Copy, PartialEq, Eq)]
enum Situation {
    MasterLives,
    JournalIsFull,
    MasterIsGone,
}

struct Case {
    deployment: Deployment,
    fault: Fault,
    dir: tempfile::TempDir,
    /// The journal's tail before the fault.
    before: String,
    /// The values of `{t}x` before and after the fault.
    values: [Option<Vec<u8>>; 2],
}

impl Case {
    /// Causes the fault, after the master has got so many `extra_keys` that the journal lacks.
    async fn begin(fault: Fault, mode: Mode, extra_keys: u32) -> Case {
        let nodes = NodeSet::start("--editlog-bytes 4MiB --reserve-bytes 8MiB").await;
        let options = CellOptions::default().server((fault.server)());
        let options = options.flags("server", "--maxmemory 256mb --enable-debug-command yes");
        let mut deployment = Deployment::prepare(
            nodes,
            mode,
            options.flags("proxy", "--release-deadline-ms 120000"),
        )
        .await;
        deployment.start_cells().await;
        deployment.wait_until_well().await;
        let master = &deployment.cells[deployment.serving().await];
        // A master deletes an overdue field within 100 ms. This keeps the field for the script.
        exec(
            &mut connect(master.server_port).await,
            ("DEBUG", "SET-ACTIVE-EXPIRE", 0),
        )
        .await;
        let mut client = client_of(master.port, mode).await;
        run_commands(&mut client, "SET {t}x before").await;
        let before = deployment
            .nodes
            .client(&deployment.journal)
            .describe(SOON)
            .await
            .unwrap();
        let old: Option<Vec<u8>> = query(&mut client, ("DUMP", "{t}x")).await;
        // The master does not replicate these keys.
        let populate = ("DEBUG", "POPULATE", extra_keys, "{t}extra");
        exec(&mut connect(master.server_port).await, populate).await;
        for commands in fault.scripts {
            exec(
                &mut client,
                ("EVAL", SCRIPT, 3, "{t}k", "{t}x", "{t}z", *commands),
            )
            .await;
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        let value = query(&mut client, ("DUMP", "{t}x")).await;
        assert_ne!(value, old);
        run_commands(&mut client, "COPY {t}x {t}derived|SET {t}after 1").await;
        Case {
            deployment,
            fault,
            dir: tempfile::tempdir().unwrap(),
            before: before.position.tail.to_string(),
            values: [old, value],
        }
    }

    /// Runs a command that builds a dataset. `FILE` in it stands for the new file `name`.
    async fn build(&self, line: &str, name: &str) -> (i32, String, String) {
        let (deployment, file) = (&self.deployment, self.dir.path().join(name));
        let mut line = line.replace("FILE", file.to_str().unwrap());
        line += &format!(
            " --endpoints {} --journal {}",
            deployment.nodes.endpoints(),
            deployment.journal
        );
        if !line.starts_with("rebuild") {
            line += &format!(" --redis-server {}", (self.fault.server)().display());
        }
        redoubt(&Vec::from_iter(line.split_whitespace())).await
    }

    async fn assert_moment_before_is_restored(&self, name: &str) {
        succeeded(
            self.build(&format!("restore --to-offset {} --rdb FILE", self.before), name)
                .await,
        );
        assert_eq!(summary(&self.dir.path().join(name)).keys, 1);
    }

    /// Checks that each command that builds a dataset needs consent, and then names the suspect keys.
    async fn assert_datasets_need_consent(&self) {
        let failed = format!("{} at offset", self.fault.command);
        let suspects = [&*failed, "suspect: key \"{t}x\"", "suspect: key \"{t}derived\""];
        for (name, line) in [
            ("export", "export FILE"),
            ("restore", "restore --latest --rdb FILE"),
            ("rebuild", "rebuild --into"),
        ] {
            for (consent, expected) in [("", 1), (" --skip-failed-commands", 0)] {
                let target = Server::start_program(&(self.fault.server)(), &[]).await;
                let into = if name == "rebuild" {
                    target.address()
                } else {
                    String::new()
                };
                let (code, _, err) = self.build(&format!("{line} {into}{consent}"), name).await;
                assert_eq!(code, expected, "{err}");
                match expected {
                    0 => assert_contains(&err, &suspects),
                    _ => assert_contains(&err, &[&failed, "--skip-failed-commands"]),
                }
                assert!(!err.contains("{t}after"), "{err}");
            }
        }
    }

    /// Starts each server that has ended, as its service manager would.
    fn start_ended_servers(&mut self) {
        for cell in &mut self.deployment.cells {
            if !cell.server.is_started() || cell.server.has_ended() {
                cell.server.start();
            }
        }
    }

    /// Returns the value of `key` at the serving cell.
    async fn dump(&self, key: &str, mode: Mode) -> Option<Vec<u8>> {
        let port = self.deployment.cells[self.deployment.serving().await].port;
        query(&mut client_of(port, mode).await, ("DUMP", key)).await
    }
}

/// Connects to the database of the tests. A master's RDB may name the wrong one, unless that is 0.
async fn client_of(port: u16, mode: Mode) -> MultiplexedConnection {
    let mut client = connect(port).await;
    if mode == Mode::Plain {
        run_commands(&mut client, "SELECT 3").await;
    }
    client
}

/// Only starts the servers that end, as their service manager would.
async fn heal(fault: Fault, mode: Mode) {
    let mut case = Case::begin(fault, mode, 0).await;
    let (journal, began) = (
        case.deployment.nodes.client(&case.deployment.journal),
        Instant::now(),
    );
    loop {
        case.start_ended_servers();
        let base = journal.describe(SOON).await.unwrap().base;
        let problems = case.deployment.problems().await;
        let logs = String::from_iter(case.deployment.cells.iter().map(|cell| cell.replay.log()));
        let is_logged = logs.contains(&format!(
            "master's data, because the command {} at",
            fault.command
        ));
        if base.is_some_and(|it| it.repair().is_some()) && is_logged && problems.is_empty() {
            break;
        }
        assert!(began.elapsed() < Duration::from_secs(60), "{problems:#?}");
        tokio::time::sleep(Duration::from_secs(1)).await;
    }
    case.assert_moment_before_is_restored("before").await;
    for cell in &mut case.deployment.cells {
        cell.server.kill().await;
    }
    case.start_ended_servers();
    let db = if mode == Mode::Plain { 3 } else { 0 };
    let value: Option<Vec<u8>> = eventually("a cell that serves", SOON, || async {
        let mut client = try_connect(case.deployment.cells[case.deployment.serving().await].port).await?;
        try_query::<()>(&mut client, ("SELECT", db)).await?;
        try_query(&mut client, ("DUMP", "{t}x")).await
    })
    .await;
    assert!(
        value == case.values[1] || (fault.has_expired && value.is_none()),
        "{value:?}"
    );
}

async fn follow_remedies(fault: Fault, situation: Situation, mode: Mode) {
    let mut case = Case::begin(fault, mode, 1001).await;
    let (master, journal) = (case.deployment.serving().await, case.deployment.journal.clone());
    let mut late_writes = None;
    match situation {
        Situation::MasterLives => {}
        Situation::JournalIsFull => {
            let nodes = &case.deployment.nodes;
            nodes.set_quota(&journal, Some(Quota::DISK_BYTES_MIN), None).await;
            let mut client = client_of(case.deployment.cells[master].port, mode).await;
            late_writes = Some(tokio::spawn(async move {
                let mut write = redis::pipe();
                write
                    .set("{t}large", vec![b'x'; 500_000])
                    .ignore()
                    .incr("{t}count", 1);
                for count in 1..=Quota::DISK_BYTES_MIN / 500_000 + 10 {
                    assert_eq!(write.query_async(&mut client).await, Ok((count,)));
                }
            }));
            let is_full = || nodes.ensure_full(&journal, Quota::DISK_BYTES_MIN);
            eventually("a full journal", Duration::from_secs(60), is_full).await;
        }
        Situation::MasterIsGone => {
            case.deployment.cells[master].server.kill().await;
            case.start_ended_servers();
        }
    }
    let problem = (case.deployment)
        .wait_for("failed_command", &format!("{} at offset", fault.command))
        .await;
    assert_contains(&problem.message, &["\"{t}k\"", "\"{t}x\""]);
    problem.advises("Don't restart the master");
    if situation == Situation::MasterLives {
        let obstacle =
            "not repaired automatically, because the master differs from the journal in more than 1000 keys";
        case.deployment.wait_for("setting", obstacle).await;
    }
    case.assert_moment_before_is_restored("first").await;
    let (from_master, skip) = (
        "redoubt compact --from-master",
        "redoubt compact --skip-failed-commands",
    );
    if situation == Situation::MasterIsGone {
        case.assert_datasets_need_consent().await;
        let printed = case.deployment.run(problem.quoted(skip)).await;
        assert_contains(
            &printed,
            &["suspect: key \"{t}x\"", "suspect: key \"{t}derived\""],
        );
    } else {
        let endpoints = case.deployment.nodes.endpoints();
        let (code, _, err) =
            redoubt(&[&words_of(problem.quoted(skip))[1..], &["--endpoints", &endpoints]].concat()).await;
        assert!(code == 1 && err.contains("a master serves"), "{err}");
        case.deployment.run(problem.quoted(from_master)).await;
    }
    if let Some(writes) = late_writes {
        writes.await.unwrap();
    }
    case.start_ended_servers();
    // The verdict names a saved file a moment after its cell is fit, so it may be `well` in between.
    match situation {
        Situation::MasterIsGone => case.deployment.give_up_saved_files().await,
        _ => case.deployment.wait_until_well().await,
    }
    let events = case
        .deployment
        .run(&format!("redoubt events --journal {journal}"))
        .await;
    assert_contains(&events, &["without a second witness"]);

    // The other server has the data from the journal alone, and the next base has a witness again.
    case.deployment
        .run(&format!("redoubt failover --journal {journal}"))
        .await;
    let is_kept = situation != Situation::MasterIsGone;
    let value = case.dump("{t}x", mode).await;
    assert!(
        value == case.values[usize::from(is_kept)] || (is_kept && fault.has_expired && value.is_none()),
        "{value:?}"
    );
    assert!(case.dump("{t}after", mode).await.is_some());
    match situation {
        Situation::MasterIsGone => case.deployment.give_up_saved_files().await,
        _ => case.deployment.wait_until_well().await,
    }
    let port = case.deployment.cells[case.deployment.serving().await].port;
    if situation == Situation::JournalIsFull {
        let count: u64 = query(&mut client_of(port, mode).await, ("GET", "{t}count")).await;
        assert_eq!(count, Quota::DISK_BYTES_MIN / 500_000 + 10);
    } else {
        case.assert_moment_before_is_restored("second").await;
    }
    eventually("a write", SOON, || async {
        let written: redis::RedisResult<()> = try_query(
            &mut try_connect(port).await.map_err(|e| e.to_string())?,
            ("SET", "{t}last", 1),
        )
        .await;
        ensure(written.is_ok(), format!("{written:?}"))
    })
    .await;
    case.deployment
        .run(&format!("redoubt compact --journal {journal}"))
        .await;
}

#[tokio::test]
async fn h36_a_failed_command_heals_and_a_restart_loses_nothing() {
    heal(BITFIELD, Mode::Plain).await;
}

#[tokio::test]
#[ignore = "repeats the test above in a shard, and with the other faults"]
async fn each_failed_command_heals() {
    for (fault, mode) in [(BITFIELD, Mode::Shard), (SORT, Mode::Plain), (HDEL, Mode::Plain)] {
        heal(fault, mode).await;
    }
}

#[tokio::test]
async fn h36_a_base_from_the_master_loses_no_write() {
    follow_remedies(SORT, Situation::MasterLives, Mode::Plain).await;
}

#[tokio::test]
async fn h36_a_full_journal_gets_a_base_from_the_master() {
    follow_remedies(HDEL, Situation::JournalIsFull, Mode::Plain).await;
}

#[tokio::test]
async fn h36_the_cells_serve_again_after_the_masters_death() {
    follow_remedies(BITFIELD, Situation::MasterIsGone, Mode::Plain).await;
}

#[tokio::test]
#[ignore = "repeats the tests above with the other faults"]
async fn each_fault_is_mended_in_each_situation() {
    for (fault, situation) in [
        (BITFIELD, Situation::MasterLives),
        (HDEL, Situation::MasterLives),
        (BITFIELD, Situation::JournalIsFull),
        (SORT, Situation::JournalIsFull),
        (SORT, Situation::MasterIsGone),
        (HDEL, Situation::MasterIsGone),
    ] {
        follow_remedies(fault, situation, Mode::Plain).await;
    }
}

#[tokio::test]
#[ignore = "repeats the tests above in a shard"]
async fn a_shard_is_mended_too() {
    for situation in [Situation::MasterLives, Situation::MasterIsGone] {
        follow_remedies(BITFIELD, situation, Mode::Shard).await;
    }
}
