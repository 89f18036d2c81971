//! Measures how bases are made and used, with a dataset of one gigabyte:
//!
//! - The duration of a compaction, and its effect on clients.
//! - The sync of a new replica and of a returning replica, compared with Redis' own replication.
//! - The outage after the master is killed.

use crate::load::{ClientSet, Load, Run, Target, Test, Timing, fill, local, ms};
use crate::open::mib;
use crate::targets::markdown;
use redoubt_tests::{
    DevCluster, Options, Server, connect, free_port, info_field, memory, try_connect, try_exec,
};
use std::future::Future;
use std::time::{Duration, Instant};

const KEYS: u64 = 1_000_000;
const BYTES: usize = 1000;
/// The number of keys that are rewritten while a replica is disconnected. These writes add about 200 MB to the stream.
const AWAY_KEYS: u64 = 200_000;
/// Operations per second during the compaction. At this rate a machine with two cores has CPU time left to compact.
const RATE: u32 = 1_000;
const BASELINE_TIMING: Timing = Timing {
    warm_up: Duration::from_secs(2),
    measured: Duration::from_secs(10),
};
/// The timeout of every wait.
const TIMEOUT: Duration = Duration::from_secs(300);
const POLL: Duration = Duration::from_millis(20);

/// Runs the benchmark and prints the table.
///
/// # Errors
/// When a step fails or times out.
pub(crate) async fn run() -> Result<(), String> {
    let options = Options::default()
        .arg("replica", "--repl-diskless-sync-delay")
        .arg("replica", "0");
    let cluster = DevCluster::start(options).await;
    let target = |port, keys| Target {
        address: local(port),
        waits: false,
        keys,
    };
    let proxy = cluster.port("proxy-1");
    fill(target(proxy, KEYS), BYTES).await;
    let mut table = markdown(["what", "with Redoubt", "Redis by itself"]);

    let (quiet, compacting, took, replay) = measure_compaction(&cluster, target(proxy, KEYS)).await?;
    let all = |run: &Run| {
        let mut all = run.sets.clone();
        all.add(&run.gets).map_err(|e| e.to_string())?;
        Ok::<_, String>(format!(
            "p50 {:.2}, p99 {:.2}, longest {:.1}",
            ms(&all, 0.5),
            ms(&all, 0.99),
            ms(&all, 1.0)
        ))
    };
    table.add_row(["a fold, seconds".to_owned(), format!("{took:.1}"), String::new()]);
    table.add_row([
        "memory of replay meanwhile, MiB at most".to_owned(),
        format!("{:.0}", mib(replay)),
        String::new(),
    ]);
    table.add_row([
        format!("{RATE} operations/s before it, ms"),
        all(&quiet)?,
        String::new(),
    ]);
    table.add_row([
        format!("{RATE} operations/s during it, ms"),
        all(&compacting)?,
        String::new(),
    ]);

    let stock = Server::start(&["--repl-backlog-size", "1gb", "--repl-diskless-sync-delay", "0"]).await;
    fill(target(stock.port, KEYS), BYTES).await;
    let feeder = cluster.port("replay-1");
    let ours = full_sync(feeder, || Box::pin(async { tail(&cluster).await })).await?;
    let theirs = full_sync(stock.port, || {
        Box::pin(async { offset(stock.port, "master_repl_offset").await })
    })
    .await?;
    let shown = |(_, seconds, bytes): &(Server, f64, u64)| format!("{seconds:.1} s, {:.0} MiB", mib(*bytes));
    table.add_row([
        "full sync of a new replica, and its memory".to_owned(),
        shown(&ours),
        shown(&theirs),
    ]);
    let ours = measure_catch_up(&ours.0, feeder, target(proxy, AWAY_KEYS), || {
        Box::pin(async { tail(&cluster).await })
    })
    .await?;
    let end = || Box::pin(async { offset(stock.port, "master_repl_offset").await }) as OffsetFuture<'_>;
    let theirs = measure_catch_up(&theirs.0, stock.port, target(stock.port, AWAY_KEYS), end).await?;
    let shown =
        |(bytes, seconds): (u64, f64)| format!("{:.0} MiB/s ({:.0} MiB)", mib(bytes) / seconds, mib(bytes));
    table.add_row([
        "a replica that was away catches up".to_owned(),
        shown(ours),
        shown(theirs),
    ]);

    let killed = Instant::now();
    cluster.kill("master-1");
    poll_until("served again", || async {
        let mut conn = try_connect(proxy).await.ok()?;
        try_exec(&mut conn, ("SET", "after", 1)).await.ok()
    })
    .await?;
    let seconds = killed.elapsed().as_secs_f64();
    table.add_row([
        "from kill -9 of the master to a write that is acknowledged".to_owned(),
        format!("{seconds:.1} s"),
        String::new(),
    ]);
    println!("{table}");
    Ok(())
}

/// A future that returns the offset that a replica must reach.
type OffsetFuture<'a> = std::pin::Pin<Box<dyn Future<Output = u64> + 'a>>;

/// Runs the same load before and during a compaction. Returns both runs, the compaction's seconds and the replay's peak memory.
async fn measure_compaction(cluster: &DevCluster, target: Target) -> Result<(Run, Run, f64, u64), String> {
    let load = Load {
        test: Test::Mix,
        clients: 16,
        pipeline: 1,
        bytes: BYTES,
        rate: Some(RATE),
    };
    let client_set = ClientSet::connect(target.address, load.clients).await;
    let (quiet, ()) = client_set
        .run_load(load, target, BASELINE_TIMING, &[], || ())
        .await;
    let endpoints = cluster.endpoints().join(",");
    let begun = Instant::now();
    let compact = async {
        let (code, out, err) = cluster.redoubt(&["compact", "--endpoints", &endpoints]).await;
        let took = begun.elapsed().as_secs_f64();
        if code == 0 {
            Ok(took)
        } else {
            Err(format!("{out}{err}"))
        }
    };
    // A compaction of this size is known to take at least this long.
    let during = Timing {
        warm_up: Duration::ZERO,
        measured: Duration::from_secs(15),
    };
    let client_set = ClientSet::connect(target.address, load.clients).await;
    let (took, (compacting, ())) =
        tokio::join!(compact, client_set.run_load(load, target, during, &[], || ()));
    let replay = cluster.component("replay-1").pid.ok_or("replay is dead")?;
    Ok((quiet, compacting, took?, memory(replay, "VmHWM")))
}

pub(crate) async fn tail(cluster: &DevCluster) -> u64 {
    let described = cluster.journal().describe(TIMEOUT).await;
    described.map_or(u64::MAX, |d| d.position.tail.get())
}

pub(crate) async fn offset(port: u16, field: &str) -> u64 {
    let Ok(mut conn) = try_connect(port).await else {
        return 0;
    };
    info_field(&mut conn, "replication", field)
        .await
        .parse()
        .unwrap_or(0)
}

async fn poll_until<T, F: Future<Output = Option<T>>>(
    description: &str,
    mut check: impl FnMut() -> F,
) -> Result<T, String> {
    let begun = Instant::now();
    loop {
        if let Some(found) = check().await {
            return Ok(found);
        }
        if begun.elapsed() > TIMEOUT {
            return Err(format!("{description}: not within {TIMEOUT:?}"));
        }
        tokio::time::sleep(POLL).await;
    }
}

/// Waits until the replica at `port` has reached the current end of the stream.
async fn wait_for_replica<'a>(port: u16, end: impl Fn() -> OffsetFuture<'a>) -> Result<(), String> {
    let end = end().await;
    poll_until("a replica", || async move {
        // During a full sync, a replica already reports the offset that it will have afterwards.
        let mut conn = try_connect(port).await.ok()?;
        let up = info_field(&mut conn, "replication", "master_link_status").await == "up";
        (up && offset(port, "slave_repl_offset").await >= end).then_some(())
    })
    .await
}

/// Starts a new replica of the server at the port `master`. Returns the replica, the seconds of its full sync and its peak memory.
async fn full_sync<'a>(
    master: u16,
    end: impl Fn() -> OffsetFuture<'a>,
) -> Result<(Server, f64, u64), String> {
    let replica = Server::start(&[]).await;
    let begun = Instant::now();
    follow(&replica, master).await;
    wait_for_replica(replica.port, end).await?;
    let seconds = begun.elapsed().as_secs_f64();
    let bytes = memory(replica.pid(), "VmHWM");
    Ok((replica, seconds, bytes))
}

pub(crate) async fn follow(replica: &Server, master: u16) {
    let mut conn = connect(replica.port).await;
    let mut replicaof = redis::cmd("REPLICAOF");
    replicaof.arg("127.0.0.1").arg(master);
    replicaof.exec_async(&mut conn).await.expect("REPLICAOF");
}

/// Disconnects the replica, writes, and reconnects it. Returns the bytes that it missed and the seconds that it took to catch up.
async fn measure_catch_up<'a>(
    replica: &Server,
    master: u16,
    written: Target,
    end: impl Fn() -> OffsetFuture<'a>,
) -> Result<(u64, f64), String> {
    // Nothing listens on this port, so the replica stays disconnected.
    follow(replica, free_port()).await;
    let before = end().await;
    fill(written, BYTES).await;
    let bytes = end().await - before;
    let begun = Instant::now();
    follow(replica, master).await;
    wait_for_replica(replica.port, &end).await?;
    Ok((bytes, begun.elapsed().as_secs_f64()))
}
