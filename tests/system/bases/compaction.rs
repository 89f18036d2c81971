//! Compaction bounds the journal's size. Every base equals a replay of the stream from its first byte, and clients and replicas are not
//! affected.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, Program, Random, RecordedStream, Server, TokenWriters,
    assert_any_moment_is_restored, assert_catches, assert_equal, connect, ensure, env_number, env_seed,
    eventually, info_field, journal_client, run_commands, succeeded, try_query, wait_equal, words_of,
    write_all_types,
};
use redoubt_types::{Base, BaseName};
use rustix::process::Signal;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// The time allowed for one compaction under load. During it, a replica forks and sends its RDB, a temporary scratch server receives the
/// journal, and three nodes receive the new base.
const COMPACTION_TIMEOUT: Duration = Duration::from_secs(90);
/// The number of bytes after which a compaction is due.
const COMPACT_AT_BYTES: u64 = 2 << 20;
/// The size of the values that are constantly overwritten.
const VALUE_BYTES: usize = 1024;
/// The number of keys of each kind.
const KEYS: u32 = 2000;
/// The number of rounds of writes in one pipeline. Each pipeline costs the nodes one append, so the load sends several rounds at once.
const ROUNDS_PER_PIPELINE: u32 = 6;
/// The longest time to live of the short-lived keys.
const SHORT_LIVED: Duration = Duration::from_secs(3);

/// Returns options for a cluster that compacts often. `retain` is the nodes' retention flag.
fn options(retain: &str) -> Options {
    let flags = format!("{retain} --compact-at-bytes={COMPACT_AT_BYTES} --editlog-bytes=262144");
    Options::default().flags("journal", &flags).no_sync_delay()
}

/// Returns the number of cells in the two tests of `make folds`. With the variable `FOLD_CELLS`, standbys make most bases.
fn cells() -> usize {
    env_number("FOLD_CELLS").map_or(1, |n| n as usize)
}

/// Asserts that standbys have made bases, if there are any.
fn assert_standbys_have_compacted(cluster: &DevCluster) {
    let logs = String::from_iter((1..=cells()).map(|cell| cluster.log(&format!("replay-{cell}"))));
    let [all, from_standbys] =
        ["the compaction is done", "without a scratch server"].map(|text| logs.matches(text).count());
    println!("standbys have made {from_standbys} of {all} bases");
    assert_eq!(from_standbys * 2 > all, cells() > 1);
}

/// Connects to the serving cell's server.
async fn master(cluster: &DevCluster) -> MultiplexedConnection {
    let proxy = cluster.describe(SOON).await.writer.holder_name;
    cluster.connect(&proxy.replace("proxy", "master")).await
}

/// A load that writes keys of all types until it is dropped, so that compaction sees varied data.
struct Load(Arc<AtomicBool>);

impl Load {
    fn start(port: u16) -> Load {
        let stop = Arc::new(AtomicBool::new(false));
        let stopped = stop.clone();
        tokio::spawn(async move {
            let mut n = 0_u32;
            while !stopped.load(Ordering::Relaxed) {
                // After an error during a failover, retry on a new connection.
                let mut conn = connect(port).await;
                while !stopped.load(Ordering::Relaxed) && write(&mut conn, n).await.is_ok() {
                    n += ROUNDS_PER_PIPELINE;
                    tokio::time::sleep(Duration::from_millis(20)).await;
                }
                tokio::time::sleep(Duration::from_millis(100)).await;
            }
        });
        Load(stop)
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

async fn write(conn: &mut MultiplexedConnection, first: u32) -> redis::RedisResult<()> {
    let mut pipe = redis::pipe();
    (first..first + ROUNDS_PER_PIPELINE).for_each(|n| add_round(&mut pipe, n));
    pipe.query_async::<()>(conn).await
}

fn add_round(pipe: &mut redis::Pipeline, n: u32) {
    let key = |kind: &str| format!("{kind}:{}", n % KEYS);
    let value = format!("{n}-").repeat(VALUE_BYTES / 8);
    pipe.cmd("SET").arg((key("s"), value)).ignore();
    pipe.cmd("SET").arg((key("t"), n, "EX", 10_000)).ignore();
    pipe.cmd("HSET").arg((key("h"), n % 7, n)).ignore();
    pipe.cmd("ZADD").arg((key("z"), n, n % 5)).ignore();
    pipe.cmd("LPUSH").arg((key("l"), n));
    pipe.cmd("LTRIM").arg((key("l"), 0, 9)).ignore();
    pipe.cmd("XADD")
        .arg((key("x"), "MAXLEN", 5, "*", "f", n))
        .ignore();
    // Some keys are deleted and some expire, possibly during a compaction.
    let ttl_ms = 1 + n % SHORT_LIVED.as_millis() as u32;
    pipe.cmd("SET").arg((key("gone"), n, "PX", ttl_ms)).ignore();
    pipe.cmd("DEL").arg(format!("h:{}", (n * 7) % KEYS)).ignore();
}

/// Returns the numbers of the first and the last editlog in a finished file of this name.
fn editlogs_in(name: &str) -> Option<(u32, u32)> {
    let numbers = name.strip_prefix("editlog-")?;
    let (first, last) = numbers.split_once('-').unwrap_or((numbers, numbers));
    first.parse().ok().zip(last.parse().ok())
}

/// Returns the size of the files below `dir`, and counts each editlog once. A merge stores editlogs twice for a while: it copies
/// them into a `.new` file, renames that file, and only then removes the original files. So the size leaves out the `.new` file before the
/// rename, and the original files after the rename.
fn size_of(dir: &Path) -> u64 {
    let Ok(entries) = std::fs::read_dir(dir) else {
        return 0;
    };
    let name_of = |entry: &std::fs::DirEntry| entry.file_name().to_string_lossy().into_owned();
    let entries: Vec<_> = entries.flatten().collect();
    let ranges: Vec<_> = entries.iter().filter_map(|e| editlogs_in(&name_of(e))).collect();
    let is_second_copy = |name: &str| match editlogs_in(name) {
        Some(own) => ranges.iter().any(|r| *r != own && r.0 <= own.0 && own.1 <= r.1),
        None => name.starts_with("editlog-") && name.ends_with(".new"),
    };
    let size = |entry: &std::fs::DirEntry| match entry.metadata() {
        Ok(meta) if meta.is_dir() => size_of(&entry.path()),
        Ok(meta) if !is_second_copy(&name_of(entry)) => meta.len(),
        _ => 0,
    };
    entries.iter().map(size).sum()
}

/// Returns the disk usage of the largest node.
fn largest_disk_usage(cluster: &DevCluster) -> u64 {
    let sizes = (1..=3).map(|n| size_of(&cluster.dir.join(format!("journal-{n}/data"))));
    sizes.max().unwrap()
}

async fn base(cluster: &DevCluster) -> Option<Base> {
    cluster.describe(SOON).await.base
}

/// Waits for a base that is not `old`.
async fn next_base(cluster: &DevCluster, old: Option<BaseName>) -> Base {
    eventually("a new base", COMPACTION_TIMEOUT, || async {
        match base(cluster).await {
            Some(base) if Some(base.name) != old => Ok(base),
            _ => Err(cluster
                .log("replay-1")
                .lines()
                .last()
                .unwrap_or_default()
                .to_owned()),
        }
    })
    .await
}

/// Waits until writes have stopped and all `servers` are at the journal's tail, and returns that offset. The first server is the master.
async fn wait_until_idle(cluster: &DevCluster, servers: &mut [MultiplexedConnection]) -> u64 {
    let journal = cluster.journal();
    // An expired key stays until the master notices it, and the master could then add a DEL to the stream at any moment. So wait until all
    // short-lived keys have expired, and then read them to make the master delete them now.
    tokio::time::sleep(SHORT_LIVED).await;
    let mut touch = redis::cmd("EXISTS");
    touch.arg((0..KEYS).map(|n| format!("gone:{n}")).collect::<Vec<_>>());
    assert_eq!(touch.query_async::<u32>(&mut servers[0]).await.unwrap(), 0);
    eventually("rest", SOON, || {
        let (journal, mut servers) = (journal.clone(), servers.to_vec());
        async move {
            let tail = journal.describe(SOON).await.unwrap().position.tail.get();
            tokio::time::sleep(Duration::from_millis(500)).await;
            for server in &mut servers {
                let at = info_field(server, "replication", "master_repl_offset").await;
                if at != tail.to_string() {
                    return Err(format!("somebody is at {at} of {tail}"));
                }
            }
            Ok(tail)
        }
    })
    .await
}

fn rounds() -> u32 {
    env_number("FOLDS").map_or(3, |n| n as u32)
}

#[tokio::test]
async fn a_compacted_journal_stays_bounded_and_equals_a_full_replay() {
    let retain = format!("--retain-bytes={}", 3 * COMPACT_AT_BYTES);
    let mut cluster = DevCluster::start(options(&retain).cells(cells())).await;
    let recording = RecordedStream::start(&cluster.journal());
    let port = cluster.port("proxy-1");
    write_all_types(&mut connect(port).await).await;
    let tokens = TokenWriters::start(port, 4, "fold");
    let load = Load::start(port);
    let (mut last, mut sizes) = (None, Vec::new());
    let full_syncs = cluster.full_syncs();
    for round in 1..=rounds() {
        let base = next_base(&cluster, last).await;
        last = Some(base.name);
        println!(
            "fold {round}: {} bytes at {}, nodes have {}",
            base.bytes,
            base.at(),
            largest_disk_usage(&cluster)
        );
        sizes.push(largest_disk_usage(&cluster));
    }
    assert_eq!(
        cluster.full_syncs(),
        full_syncs,
        "clients and replicas notice nothing"
    );
    // Writes continue while a compaction runs.
    let bytes = recording.len();
    println!("{bytes} bytes were written; nodes have had {sizes:?}");

    // Wipe a journal node, add a replica, wipe the other replica, and kill the master.
    cluster.wipe_and_replace(&cluster.leader().await).await;
    let replay = cluster.component("replay-1").address;
    let (host, replay_port) = replay.split_once(':').unwrap();
    let fresh = Server::start(&["--replicaof", host, replay_port]).await;
    cluster.dev("stop", "replica-1").await;
    for file in std::fs::read_dir(cluster.dir.join("replica-1"))
        .unwrap()
        .flatten()
    {
        if file.path().extension().is_some_and(|e| e == "rdb") {
            std::fs::remove_file(file.path()).unwrap();
        }
    }
    cluster.dev("start", "replica-1").await;
    let acked = tokens.acked();
    cluster.kill_all(&["master-1"]).await;
    tokens.wait_for_progress(200, Duration::from_secs(60)).await;
    println!("served again after {acked} acknowledgements");
    drop(load);
    let outcome = tokens.stop().await;
    assert_standbys_have_compacted(&cluster);
    let mut servers = [
        master(&cluster).await,
        cluster.connect("replica-1").await,
        fresh.connect().await,
    ];
    let tail = wait_until_idle(&cluster, &mut servers).await;
    let replayed = recording.replay_until(tail).await;
    let mut replayed = replayed.server.connect().await;
    for server in &mut servers[1..] {
        assert_equal(server, &mut replayed).await;
    }
    wait_equal(&mut servers[0], &mut replayed).await;
    outcome.assert_kept_by(&mut replayed).await;
    // The size limit covers four things: the retained history, the next base, the writes before the next compaction is due, and the writes
    // during that compaction.
    let largest_size = sizes.iter().max().unwrap();
    assert!(*largest_size < 8 * COMPACT_AT_BYTES, "nodes have {sizes:?} bytes");
    let (bases, beginning) = cluster.journal().bases().await.unwrap();
    let oldest = bases.iter().map(|b| b.at()).find(|at| *at >= beginning);
    let dir = tempfile::tempdir().unwrap();
    let seed = env_seed("REDOUBT_TEST_SEED");
    println!("{} bases to restore from", bases.len());
    let mut rng = Random::new(seed, 0);
    let oldest = oldest.unwrap().get();
    assert_any_moment_is_restored(&cluster, &recording, oldest, dir.path(), &mut rng).await;
    cluster.down().await;
}

/// Returns the scratch server's process id, if one runs.
fn scratch_server_pid(cluster: &DevCluster) -> Option<u32> {
    cluster.scratch_servers().pop()
}

/// Returns the scratch directories that compactions have left behind.
fn leftover_directories(cluster: &DevCluster) -> Vec<String> {
    let list = |cell| std::fs::read_dir(cluster.dir.join(format!("replay-{cell}"))).unwrap();
    let entries = (1..=cells()).flat_map(list);
    let names = entries.flatten().map(|e| e.file_name().display().to_string());
    names.filter(|n| n.starts_with("redoubt-scratch")).collect()
}

/// Asserts that every node that claims to hold the journal's base serves all of it, with the right digest.
async fn assert_bases_are_whole(cluster: &DevCluster) {
    for endpoint in cluster.endpoints() {
        let node = journal_client(std::slice::from_ref(&endpoint), "default");
        let Ok(description) = node.describe_node(&endpoint, false).await else {
            continue;
        };
        let Some(base) = description.base.filter(|_| description.holds_base) else {
            continue;
        };
        let mut rdb = redoubt_rdb::RdbReader::new();
        let mut reader = node.read_base(&base, 0, SOON);
        loop {
            match reader.next().await {
                Ok(Some(chunk)) => rdb.feed(&chunk).unwrap(),
                Ok(None) => break,
                // The base was trimmed meanwhile, or the node was killed.
                Err(e) => return println!("{endpoint} gave its base in part only: {e}"),
            }
        }
        let summary = rdb.finish().unwrap();
        assert_eq!(summary.digest.to_u128(), base.digest);
    }
}

/// Returns how many processes the test kills. The variable `FOLD_KILLS` overrides the default.
fn kills() -> u32 {
    env_number("FOLD_KILLS").map_or(5, |n| n as u32)
}

#[tokio::test]
async fn kills_during_compaction_lose_nothing_and_leave_no_files_behind() {
    let mut cluster = DevCluster::start(options("--retain-seconds=0").cells(cells())).await;
    let journal = cluster.journal();
    let recording = RecordedStream::start(&journal);
    let port = cluster.port("proxy-1");
    write_all_types(&mut connect(port).await).await;
    let tokens = TokenWriters::start(port, 4, "kills");
    let load = Load::start(port);
    let seed = env_seed("REDOUBT_TEST_SEED");
    let mut rng = Random::new(seed, 0);
    let mut seen_bases = std::collections::BTreeSet::new();
    for round in 0..kills() {
        let last = base(&cluster).await.map(|b| b.name);
        seen_bases.extend(last);
        // Request a compaction, so that it starts without the pause that follows a failed compaction.
        let _unless_no_leader = journal.compact(SOON).await;
        eventually("a fold that runs", COMPACTION_TIMEOUT, || async {
            // A standby's compaction may begin and end between two checks.
            let has_ended = cells() > 1 && base(&cluster).await.map(|b| b.name) != last;
            ensure(
                has_ended || !leftover_directories(&cluster).is_empty(),
                "none runs",
            )
        })
        .await;
        tokens.full_speed_for(Duration::from_secs(2));
        let cell = cells() - rng.below(cells().max(2) as u64 - 1) as usize;
        if cells() == 1 {
            rng.pause(0, 1500).await;
        } else {
            let _unless_no_leader = journal.compact(SOON).await;
            rng.pause(0, 150).await;
        }
        let victim = match rng.below(5) {
            0 => format!("replay-{cell}"),
            1 if cells() > 1 => format!("master-{cell}"),
            1 => "scratch".to_owned(),
            2 => "replica-1".to_owned(),
            3 => cluster.leader().await,
            _ => cluster.other_nodes(&cluster.leader().await).remove(0),
        };
        println!("round {round}: {victim}");
        if victim == "scratch" {
            if let Some(pid) =
                scratch_server_pid(&cluster).and_then(|p| rustix::process::Pid::from_raw(p as i32))
            {
                let _gone = rustix::process::kill_process(pid, rustix::process::Signal::KILL);
            }
        } else {
            cluster.kill_all(&[&victim]).await;
        }
        tokens.wait_for_progress(50, Duration::from_secs(60)).await;
        assert_bases_are_whole(&cluster).await;
    }
    println!("{} bases in {} rounds", seen_bases.len(), kills());
    let last = base(&cluster).await.map(|b| b.name);
    let _unless_no_leader = journal.compact(SOON).await;
    next_base(&cluster, last).await;
    drop(load);
    let outcome = tokens.stop().await;
    assert_standbys_have_compacted(&cluster);
    let mut servers = [master(&cluster).await, cluster.connect("replica-1").await];
    let tail = wait_until_idle(&cluster, &mut servers).await;
    let replayed = recording.replay_until(tail).await;
    let mut replayed = replayed.server.connect().await;
    outcome.assert_kept_by(&mut replayed).await;
    assert_equal(&mut servers[1], &mut replayed).await;
    wait_equal(&mut servers[0], &mut replayed).await;
    // Rebuild a replica, which starts from the last base.
    let rebuilt = cluster.rebuild_new_server().await;
    assert_equal(&mut rebuilt.connect().await, &mut replayed).await;
    eventually("no litter", SOON, || {
        let left = leftover_directories(&cluster);
        std::future::ready(ensure(left.is_empty(), format!("{left:?}")))
    })
    .await;
    cluster.down().await;
}

#[tokio::test]
async fn the_compact_command_compacts_at_once_and_reports_the_result() {
    // A PING would give the empty journal something to compact.
    let options = Options::default().flags("master", "--repl-ping-replica-period 3600");
    let cluster = DevCluster::start(options).await;
    let endpoints = cluster.endpoints().join(",");
    let compact = ["compact", "--endpoints", &endpoints, "--timeout", "60s"];
    let (code, out, err) = cluster.redoubt(&compact).await;
    assert_eq!(code, 1, "there is nothing to fold yet: {out}{err}");
    let mut proxy = cluster.connect("proxy-1").await;
    write_all_types(&mut proxy).await;
    let out = succeeded(cluster.redoubt(&compact).await);
    let base = base(&cluster).await.expect("a base");
    assert!(
        out.contains(&format!("offset {}: {} keys", base.at(), base.keys)),
        "{out}"
    );
    assert_eq!(base.db.get(), 0);

    // A client changes the replica's data. The next compaction must detect the change, name the replica, and make it equal to the master
    // again.
    run_commands(&mut proxy, "SET another 1").await;
    let mut replica = cluster.connect("replica-1").await;
    run_commands(
        &mut replica,
        "CONFIG SET replica-read-only no|SET s tampered|CONFIG SET replica-read-only yes",
    )
    .await;
    let (code, out, err) = cluster.redoubt(&compact).await;
    assert_eq!(code, 1, "{out}{err}");
    let address = cluster.component("replica-1").address;
    assert!(err.contains(&address) && err.contains("differs"), "{err}");
    assert_eq!(self::base(&cluster).await.map(|b| b.name), Some(base.name));
    let mut master = cluster.connect("master-1").await;
    eventually("the replica is equal again", SOON, || async {
        let mut replica = replica.clone();
        let value: String = try_query(&mut replica, ("GET", "s")).await.unwrap_or_default();
        if value == "v" { Ok(()) } else { Err(value) }
    })
    .await;
    wait_equal(&mut replica, &mut master).await;
    // The leader repeats the failed compaction by itself.
    next_base(&cluster, Some(base.name)).await;
    run_commands(&mut proxy, "SET another 2").await;
    succeeded(cluster.redoubt(&compact).await);
}

#[tokio::test]
async fn a_compaction_waits_for_no_paused_replica() {
    let cluster = DevCluster::start(Options::default().no_sync_delay()).await;
    let mut proxy = cluster.connect("proxy-1").await;
    run_commands(&mut proxy, "SET k v").await;
    wait_equal(
        &mut cluster.connect("replica-1").await,
        &mut cluster.connect("master-1").await,
    )
    .await;
    cluster.signal("replica-1", Signal::STOP);
    // A read of that replica would fail only after 60 s.
    let compacted = cluster.admin(&["compact", "--timeout", "40s"]).await;
    cluster.signal("replica-1", Signal::CONT);
    assert!(succeeded(compacted).contains("1 keys"));
}

#[tokio::test]
async fn a_differing_replica_of_another_replay_is_reported_and_rebuilt() {
    let mut options = options("--retain-seconds=0");
    options.args.push(("replay", "--compact=off".to_owned()));
    let cluster = DevCluster::start(options).await;
    let endpoints = cluster.endpoints().join(",");
    let compact = ["compact", "--endpoints", &endpoints, "--timeout", "60s"];
    let mut proxy = cluster.connect("proxy-1").await;
    for i in 0..40 {
        run_commands(&mut proxy, &format!("SET k{i} v")).await;
    }
    // The replay that compacts is not the replay that feeds the replica.
    let dir = cluster.dir.join("replay-2");
    std::fs::create_dir(&dir).unwrap();
    let args = format!("--listen 127.0.0.1:0 --name replay-2 --endpoints {endpoints}");
    let args = words_of(&args);
    let compact_dir = ["--compact-dir", dir.to_str().unwrap()];
    let _replay = Program::start(
        "redoubt-replay",
        &[&args[..], &compact_dir].concat(),
        &dir.join("log"),
    );
    succeeded(cluster.redoubt(&compact).await);
    let before = base(&cluster).await.map(|b| b.name);
    run_commands(&mut proxy, "SET another 1").await;
    let mut replica = cluster.connect("replica-1").await;
    // Make the replica load the base slowly, so that the test can observe the replica while it loads.
    run_commands(
        &mut replica,
        "CONFIG SET key-load-delay 100000|CONFIG SET replica-read-only no|SET k7 tampered|CONFIG SET replica-read-only yes",
    )
    .await;
    let (code, out, err) = cluster.redoubt(&compact).await;
    let address = cluster.component("replica-1").address;
    assert_eq!(code, 1, "{out}{err}");
    assert!(err.contains(&address) && err.contains("differs"), "{err}");
    // The replica can't be promoted while it loads the base. Its replication link is down during that time, and promotion requires the link
    // to be up.
    let alarm = format!("{address} DIFFERS");
    for (description, differs, state) in [
        ("an alarm while it takes the base", true, " sync "),
        ("no alarm once it follows", false, " online "),
    ] {
        eventually(description, SOON, || async {
            let status = cluster.redoubt(&["status", "--endpoints", &endpoints]).await.1;
            let mut lines = status.lines();
            let has_state = lines.any(|line| line.contains(&address) && line.contains(state));
            ensure(has_state && status.contains(&alarm) == differs, status)
        })
        .await;
    }
    wait_equal(&mut replica, &mut cluster.connect("master-1").await).await;
    // The requested compaction is retried automatically.
    next_base(&cluster, before).await;
}

#[test]
fn catches_a_base_that_is_compared_with_itself() {
    assert_catches(
        "the_compact_command_compacts_at_once_and_reports_the_result",
        "h19_compared_with_itself",
    );
}

/// Returns the number of the editlog in which a node's log begins, from the file names in its directory.
fn first_editlog(cluster: &DevCluster, node: &str) -> Option<u32> {
    let names = std::fs::read_dir(cluster.dir.join(node).join("data")).ok()?;
    let number = |name: &str| name.strip_prefix("beginning-")?.parse().ok();
    names
        .flatten()
        .filter_map(|e| number(&e.file_name().to_string_lossy()))
        .max()
}

/// The log gets entries even without writes, because the proxy keeps renewing its lease.
#[tokio::test]
async fn an_idle_journal_does_not_grow() {
    let options = Options::default()
        .flags("journal", "--editlog-bytes=8192 --retain-seconds=0")
        .arg("proxy", "--lease-ms=1000")
        // Turn off the master's pings to its replicas, because they would also enter the journal.
        .flags("master", "--repl-ping-replica-period 3600")
        .no_sync_delay();
    let cluster = DevCluster::start(options).await;
    let mut proxy = cluster.connect("proxy-1").await;
    run_commands(&mut proxy, "SET k v").await;
    cluster.compact().await;
    for node in ["journal-1", "journal-2", "journal-3"] {
        let first = eventually("a first trim", COMPACTION_TIMEOUT, || async {
            first_editlog(&cluster, node).ok_or("none yet")
        })
        .await;
        eventually("the next ones", COMPACTION_TIMEOUT, || async {
            match first_editlog(&cluster, node) {
                Some(now) if now > first + 1 => Ok(()),
                now => Err(format!("{node} begins in {now:?}, after {first}")),
            }
        })
        .await;
    }
}
