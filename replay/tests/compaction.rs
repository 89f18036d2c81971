//! Tests compaction. A temporary Redis (the scratch server) makes a base from the journal, and the replay compares that base with a live
//! replica.

use crate::common::bases::chain_of;
use crate::common::journal::{FakeJournal, FakeNode};
use crate::common::redis::{Redis, until};
use crate::common::{RunningReplay, compacting_replay, replay, until_full_syncs_reported};
use redoubt_env::ports::free_port;
use redoubt_proto::v1::FoldState;
use redoubt_replay::{CompactionConfig, ScratchConfig};
use redoubt_test_server::eventually;
use redoubt_types::{BaseChecksum, Offset};
use std::path::Path;
use std::time::Duration;
use tempfile::TempDir;
use tokio::process::Command;

const DEBUG: [&str; 2] = ["--enable-debug-command", "local"];
/// By default a replica waits 5 s before it sends its RDB.
const NO_SYNC_DELAY: [&str; 2] = ["--repl-diskless-sync-delay", "0"];

/// A journal with one node, a replay that compacts, and the directory for that replay's scratch servers.
struct Fixture {
    journal: FakeJournal,
    _node: FakeNode,
    replay: RunningReplay,
    dir: TempDir,
}

impl Fixture {
    async fn new() -> Self {
        let journal = FakeJournal::new('a');
        journal.promote('b');
        journal.set_server("redis 7.0.15, 16 databases");
        let node = journal.node("journal-1", None).await;
        let dir = tempfile::tempdir().unwrap();
        let compaction = CompactionConfig {
            compare_master_every: Duration::ZERO,
            tls: None,
            scratch: ScratchConfig {
                server: "redis-server".into(),
                modules: Vec::new(),
                dir: dir.path().to_owned(),
            },
            bytes_per_second_max: None,
            auth: None,
        };
        let replay = compacting_replay("127.0.0.1:0", &[&node], Some(compaction)).await;
        Fixture {
            journal,
            _node: node,
            replay,
            dir,
        }
    }

    async fn replica(&self, args: &[&str]) -> Redis {
        let master = format!("127.0.0.1 {}", self.replay.port);
        let args = [&["--replicaof", &master][..], &DEBUG, &NO_SYNC_DELAY, args].concat();
        Redis::start(&args).await
    }

    /// Returns the outcome of each finished compaction.
    fn outcomes(&self) -> Vec<(FoldState, String)> {
        let offers = self.journal.bases.offers();
        let ended = offers
            .into_iter()
            .filter(|o| matches!(o.state(), FoldState::Done | FoldState::Failed));
        ended.map(|o| (o.state(), o.message)).collect()
    }

    /// Lets the replay compact, and waits until the compaction ends. Returns its error, if any.
    async fn compact(&self) -> Result<(), String> {
        let before = self.outcomes().len();
        self.journal.bases.set_may_compact(true);
        let outcome = || async {
            let progress = self.journal.bases.offers().pop().map(|offer| offer.message);
            let outcome = self.outcomes().into_iter().nth(before);
            outcome.ok_or(format!("the last offer is {progress:?}"))
        };
        let (state, message) =
            eventually("the end of the compaction", Duration::from_secs(60), outcome).await;
        assert!(is_empty_dir(self.dir.path()), "something is left of the fold");
        match state {
            FoldState::Done => Ok(()),
            _ => Err(message),
        }
    }
}

/// Waits until the replica holds `tail` and the replay reports it as online. A replica sends its first acknowledgement up to a second after
/// it has loaded its base. A compaction during that second would find no live replica.
async fn wait_until_following(journal: &FakeJournal, replica: &Redis, tail: u64) {
    replica.wait_for_offset(tail).await;
    let address = format!("127.0.0.1:{}", replica.port);
    let is_online = async || {
        journal
            .reports()
            .iter()
            .any(|r| r.address == address && r.state == "online")
    };
    until("the replica is reported online", is_online).await;
}

fn is_empty_dir(dir: &Path) -> bool {
    std::fs::read_dir(dir).unwrap().next().is_none()
}

/// Writes keys of several kinds to database 3, and leaves that database selected. Returns the journal's tail.
fn write_keys(journal: &FakeJournal, from: u32) -> u64 {
    journal.append(&[&["SELECT", "3"]]);
    for i in from..from + 200 {
        let large = format!("{i}-").repeat(300);
        journal.append(&[
            &["SET", &format!("k{i}"), &large],
            &["RPUSH", "list", &format!("e{i}")],
            &["ZADD", "zset", "1.5", &format!("m{i}")],
            &["SET", &format!("t{i}"), "v", "PXAT", "33000000000000"],
        ]);
    }
    journal.append(&[&["INCR", "count"]])
}

#[tokio::test]
async fn h19_a_base_matches_the_stream_and_keeps_the_selected_database() {
    let fixture = Fixture::new().await;
    let journal = &fixture.journal;
    let first = fixture.replica(&[]).await;
    let mut previous = None;
    for round in 0..3 {
        let tail = write_keys(journal, round * 200);
        wait_until_following(journal, &first, tail).await;
        let (replid, at, chain, transactions, db) = journal.tail_position();
        fixture.compact().await.unwrap();
        let (base, from) = journal.bases.commits()[round as usize].clone();
        assert_eq!(from, previous, "it names what it was made from");
        previous = Some(base.name);
        assert_eq!(
            (
                base.replid,
                base.at().get(),
                base.chain,
                base.groups,
                base.db.get()
            ),
            (replid, at, chain, transactions, db)
        );
        assert_eq!(base.chain, chain_of(&journal.bytes()));
        let rdb = journal.bases.rdb(base.name);
        assert_eq!(
            (base.bytes, base.name.checksum),
            (rdb.len() as u64, BaseChecksum::default().extend(&rdb).get())
        );
        assert_eq!(base.keys, 3 + 400 * u64::from(round + 1));
        assert_eq!(base.server, "redis 7.0.15");
        assert_eq!(base.captured.ms(), 1_700_000_000_000);
        journal.trim(at);
    }
    // A new replica starts from the last base, and continues in the database that was selected there.
    let second = fixture.replica(&[]).await;
    let tail = journal.append(&[&["SET", "after", "1"], &["APPEND", "k7", "tail"]]);
    for redis in [&first, &second] {
        redis.wait_for_offset(tail).await;
        assert_eq!(redis.call(&["-n", "3", "GET", "after"]).await, "1");
    }
    let digest = async |redis: &Redis| redis.call(&["DEBUG", "DIGEST"]).await;
    assert_eq!(digest(&first).await, digest(&second).await);
    assert_eq!(first.full_syncs(), 1, "nobody was bothered by the folds");
}

#[tokio::test]
async fn h20_expired_keys_stay_in_a_base_until_the_stream_deletes_them() {
    let fixture = Fixture::new().await;
    let journal = &fixture.journal;
    let first = fixture.replica(&[]).await;
    let tail = journal.append(&[&["SELECT", "0"], &["SET", "cnt", "5", "PXAT", "1600000000000"]]);
    wait_until_following(journal, &first, tail).await;
    fixture.compact().await.unwrap();
    journal.trim(tail);
    let tail = journal.append(&[&["INCR", "cnt"], &["PERSIST", "cnt"]]);
    wait_until_following(journal, &first, tail).await;
    fixture.compact().await.unwrap();
    journal.trim(tail);
    let second = fixture.replica(&[]).await;
    second.wait_for_offset(tail).await;
    for redis in [&first, &second] {
        assert_eq!(redis.call(&["GET", "cnt"]).await, "6");
    }
}

#[tokio::test]
async fn h19_a_replica_that_was_written_to_is_named_and_gets_a_full_sync() {
    let fixture = Fixture::new().await;
    let journal = &fixture.journal;
    let replica = fixture.replica(&["--replica-read-only", "no"]).await;
    let tail = write_keys(journal, 0);
    wait_until_following(journal, &replica, tail).await;
    assert_eq!(replica.call(&["-n", "3", "SET", "k7", "tampered"]).await, "OK");
    let why = fixture.compact().await.unwrap_err();
    let address = format!("127.0.0.1:{}", replica.port);
    assert!(why.contains(&address) && why.contains("differs"), "{why}");
    assert_eq!(journal.bases.commits(), [], "nothing comes of it");
    until("it is named", async || {
        journal.differing().contains(&vec![address.clone()])
    })
    .await;
    until_full_syncs_reported(journal, &replica, 2).await;
    wait_until_following(journal, &replica, tail).await;
    assert_ne!(replica.call(&["-n", "3", "GET", "k7"]).await, "tampered");
    until("it is not named any more", async || {
        journal.differing().last().is_some_and(Vec::is_empty)
    })
    .await;
    fixture.compact().await.unwrap();
    assert_eq!(journal.bases.commits().len(), 1);
}

#[tokio::test]
async fn a_compaction_waits_for_a_replica_that_is_about_to_follow() {
    let fixture = Fixture::new().await;
    let journal = &fixture.journal;
    let tail = write_keys(journal, 0);
    let replica = fixture.replica(&[]).await;
    wait_until_following(journal, &replica, tail).await;
    assert_eq!(
        replica
            .call(&["REPLICAOF", "127.0.0.1", &free_port().to_string()])
            .await,
        "OK"
    );
    until("nobody follows", async || journal.reports().is_empty()).await;
    let returns = async {
        let offers = || journal.bases.offers().into_iter();
        let waits = async || offers().any(|offer| offer.message.contains("waiting for a live replica"));
        until("the compaction waits", waits).await;
        replica
            .call(&["REPLICAOF", "127.0.0.1", &fixture.replay.port])
            .await
    };
    assert_eq!(
        tokio::join!(fixture.compact(), returns),
        (Ok(()), "OK".to_owned())
    );
}

#[tokio::test]
async fn h19_a_master_gives_a_base_only_once_its_offset_is_committed() {
    let fixture = Fixture::new().await;
    let journal = &fixture.journal;
    // The master gets its data from a second journal. The second journal holds the same stream as the first, plus further writes that the
    // first journal has not committed.
    let (written, node) = FakeJournal::promoted().await;
    let feeding = replay("127.0.0.1:0", &[&node]).await;
    let feed = format!("127.0.0.1 {}", feeding.port);
    let master = Redis::start(&[&["--replicaof", &feed][..], &NO_SYNC_DELAY].concat()).await;
    journal.set_master(format!("127.0.0.1:{}", master.port));
    write_keys(journal, 0);
    write_keys(&written, 0);
    let compact_ahead = async |while_waiting: &dyn Fn()| {
        let offset = written.append(&[&["INCR", "count"]]);
        master.wait_for_offset(offset).await;
        let waits = format!("waiting until offset {offset} is committed");
        let meanwhile = async {
            let offers = || journal.bases.offers();
            until("it waits", async || {
                offers().iter().any(|offer| offer.message == waits)
            })
            .await;
            while_waiting();
        };
        (tokio::join!(fixture.compact(), meanwhile).0, offset)
    };
    let commits = || _ = journal.append(&[&["INCR", "count"]]);
    let (outcome, committed) = compact_ahead(&commits).await;
    assert_eq!(outcome, Ok(()));
    // Another cell takes over, and its writes reach the same offset.
    let takes_over = || {
        journal.promote('c');
        commits();
    };
    let why = compact_ahead(&takes_over).await.0.unwrap_err();
    assert!(why.contains("not committed"), "{why}");
    let committed_bases = journal.bases.commits();
    let bases: Vec<_> = committed_bases.iter().map(|(base, _)| base.at().get()).collect();
    assert_eq!(bases, [committed]);
}

/// Fails over while a compaction waits for the RDB of the former master, which is empty. That server then gets the command `end_wait`.
async fn assert_finds_the_new_master(end_wait: &[&str]) {
    let fixture = Fixture::new().await;
    let journal = &fixture.journal;
    let (written, node) = FakeJournal::promoted().await;
    let feeding = replay("127.0.0.1:0", &[&node]).await;
    let feed = format!("127.0.0.1 {}", feeding.port);
    let master = Redis::start(&[&["--replicaof", &feed][..], &NO_SYNC_DELAY].concat()).await;
    write_keys(journal, 0);
    master.wait_for_offset(write_keys(&written, 0)).await;

    let (_empty, node) = FakeJournal::promoted().await;
    let feeding = replay("127.0.0.1:0", &[&node]).await;
    let feed = format!("127.0.0.1 {}", feeding.port);
    let former = Redis::start(&["--replicaof", &feed, "--repl-diskless-sync-delay", "3600"]).await;
    former.wait_for_offset(0).await;
    let next_report = async || {
        let reports = journal.differing().len();
        until("a report", async || journal.differing().len() > reports).await;
    };
    journal.set_master(format!("127.0.0.1:{}", former.port));
    next_report().await;
    let fail_over = async {
        let is_asked = async || former.replication("connected_slaves").await == "1";
        until("the compaction asks for the RDB", is_asked).await;
        // The replay learns of the failover only from the response to its next report, so the compaction must wait for that response.
        next_report().await;
        journal.set_master(format!("127.0.0.1:{}", master.port));
        assert!(is_asked().await, "the compaction has left the former master");
        former.call(end_wait).await;
    };
    assert_eq!(tokio::join!(fixture.compact(), fail_over).0, Ok(()));
}

#[tokio::test]
async fn a_compaction_right_after_a_failover_finds_the_new_master() {
    assert_finds_the_new_master(&["SHUTDOWN", "NOSAVE", "NOW"]).await;
}

#[tokio::test]
async fn a_compaction_looks_beyond_a_former_master_that_has_nothing_new() {
    assert_finds_the_new_master(&["CONFIG", "SET", "repl-diskless-sync-delay", "0"]).await;
}

#[tokio::test]
async fn a_failed_compaction_reports_its_reason() {
    let fixture = Fixture::new().await;
    let journal = &fixture.journal;
    // The replay checks the writer's version before its first offer, and again 15 s later. If such a check finds a version that is too new,
    // the replay starts no compaction. This test needs a compaction that starts and then fails, so the test raises the version between the
    // two checks.
    until("the first offer", async || !journal.bases.offers().is_empty()).await;
    journal.set_server("redis 99.0.0, 16 databases");
    let why = fixture.compact().await.unwrap_err();
    assert!(why.contains("redis 99.0.0 or newer"), "{why}");
    journal.set_server("redis 7.0.15, 16 databases");
    let tail = write_keys(journal, 0);
    let replica = fixture.replica(&[]).await;
    wait_until_following(journal, &replica, tail).await;
    drop(replica);
    until("nobody follows", async || journal.reports().is_empty()).await;
    let why = fixture.compact().await.unwrap_err();
    assert!(why.contains("no live replica"), "{why}");
    let replica = fixture.replica(&[]).await;
    wait_until_following(journal, &replica, tail).await;
    journal.set_server("redis 7.0.15, 2 databases");
    let why = fixture.compact().await.unwrap_err();
    assert!(
        why.contains("lacks a module, a database or the new name of a renamed command for SELECT"),
        "{why}"
    );
    journal.set_server("redis 7.0.15, 16 databases");
    fixture.compact().await.unwrap();
    let why = fixture.compact().await.unwrap_err();
    assert!(why.contains("the current base already covers"), "{why}");
    assert_eq!(journal.bases.commits().len(), 1);
    assert_eq!(journal.bases.commits()[0].0.at(), Offset::new(tail));
}

#[tokio::test]
async fn the_next_replay_removes_the_files_of_a_killed_replay() {
    let (journal, node) = FakeJournal::promoted().await;
    let dir = tempfile::tempdir().unwrap();
    let port = free_port().to_string();
    let start = || {
        Command::new(env!("CARGO_BIN_EXE_redoubt-replay"))
            .arg("--allow-no-login")
            .args(["--listen", &format!("127.0.0.1:{port}")])
            .args([
                "--endpoints",
                &node.endpoint,
                "--compact-bytes-per-second",
                "65536",
            ])
            .args(["--redis-server", "redis-server", "--compact-dir"])
            .arg(dir.path())
            .kill_on_drop(true)
            .spawn()
            .unwrap()
    };
    let mut replay = start();
    let replica = Redis::start(&["--replicaof", &format!("127.0.0.1 {port}")]).await;
    // Incompressible data makes the upload slow.
    journal.append(&[&["SELECT", "0"]]);
    for i in 0..200_u64 {
        let noise = |n: u64| {
            format!(
                "{:x}",
                (i * 512 + n).wrapping_mul(0x9e37_79b9_7f4a_7c15).wrapping_pow(7)
            )
        };
        let large: String = (0..512).map(noise).collect();
        journal.append(&[&["SET", &format!("k{i}"), &large]]);
    }
    let tail = journal.append(&[&["SET", "k", "v"]]);
    wait_until_following(&journal, &replica, tail).await;
    journal.bases.set_may_compact(true);
    let is_uploading = async || {
        let offers = journal.bases.offers();
        offers.last().is_some_and(|o| o.message.contains("uploading"))
    };
    until("it uploads", is_uploading).await;
    replay.kill().await.unwrap();
    assert!(!is_empty_dir(dir.path()), "it was within the fold");
    let left = std::fs::read_dir(dir.path()).unwrap().next().unwrap().unwrap();
    journal.bases.set_may_compact(false);
    let _replay = start();
    until("the litter is gone", async || is_empty_dir(dir.path())).await;
    let path = left.path();
    let has_exited = std::fs::read_dir("/proc").unwrap().flatten().all(|process| {
        std::fs::read_link(process.path().join("cwd")).is_ok_and(|cwd| !cwd.starts_with(&path))
            || std::fs::read_link(process.path().join("cwd")).is_err()
    });
    assert!(has_exited, "the scratch server runs on");
    assert_eq!(journal.bases.commits(), [], "nothing of it counts");
}

#[cfg(feature = "planted-bugs")]
#[test]
fn catches_a_base_that_is_compared_with_itself() {
    redoubt_env::planted::assert_catches(
        "h19_a_replica_that_was_written_to_is_named_and_gets_a_full_sync",
        "h19_compared_with_itself",
    );
}
