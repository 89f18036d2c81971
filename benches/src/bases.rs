//! Measures how bases (snapshots of the dataset) are made and used. The dataset has one gigabyte. The benchmark measures:
//!
//! - The duration of a compaction, and its effect on clients.
//! - The time that a new replica and a reconnected replica need to sync, compared with Redis' own replication.
//! - The outage after the master is killed.

use crate::load::{ClientSet, Load, Target, Test, Timing, fill, ms};
use crate::open::mib;
use crate::targets::markdown;
use hdrhistogram::Histogram;
use redoubt_tests::{
    DevCluster, Options, Server, connect, ensure, free_port, info_field, memory, try_connect, try_exec,
};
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
    // No compaction starts by itself, so the benchmark measures only the one that it requests.
    let options = Options::default().flags("journal", crate::nodes::NO_COMPACTIONS);
    let options = options.no_sync_delay();
    let cluster = DevCluster::start(options).await;
    let proxy = cluster.port("proxy-1");
    fill(Target::local(proxy, KEYS), BYTES).await;
    let mut table = markdown("what | with Redoubt | Redis by itself");

    let (quiet, compacting, took, replay) = measure_compaction(&cluster, Target::local(proxy, KEYS)).await?;
    let latencies = |histogram: &Histogram<u64>| {
        let [p50, p99, longest] = [0.5, 0.99, 1.0].map(|quantile| ms(histogram, quantile));
        format!("p50 {p50:.2}, p99 {p99:.2}, longest {longest:.1}")
    };
    table.add_row(["a fold, seconds", &format!("{took:.1}"), ""]);
    let label = "memory of replay meanwhile, MiB at most";
    table.add_row([label, &format!("{:.0}", mib(replay)), ""]);
    for (when, histogram) in [("before", quiet), ("during", compacting)] {
        let label = format!("{RATE} operations/s {when} it, ms");
        table.add_row([label, latencies(&histogram), String::new()]);
    }

    let stock = Server::start(&["--repl-backlog-size", "1gb", "--repl-diskless-sync-delay", "0"]).await;
    fill(Target::local(stock.port, KEYS), BYTES).await;
    let feeder = cluster.port("replay-1");
    let our_end = async || tail(&cluster).await;
    let their_end = async || offset(stock.port, "master_repl_offset").await;
    let ours = full_sync(feeder, &our_end).await?;
    let theirs = full_sync(stock.port, &their_end).await?;
    let shown = |(_, seconds, bytes): &(Server, f64, u64)| format!("{seconds:.1} s, {:.0} MiB", mib(*bytes));
    let label = "full sync of a new replica, and its memory";
    table.add_row([label, &shown(&ours), &shown(&theirs)]);
    let written = |port| Target::local(port, AWAY_KEYS);
    let ours = measure_catch_up(&ours.0, feeder, written(proxy), our_end).await?;
    let theirs = measure_catch_up(&theirs.0, stock.port, written(stock.port), their_end).await?;
    let shown =
        |(bytes, seconds): (u64, f64)| format!("{:.0} MiB/s ({:.0} MiB)", mib(bytes) / seconds, mib(bytes));
    table.add_row(["a replica that was away catches up", &shown(ours), &shown(theirs)]);

    let killed = Instant::now();
    cluster.kill("master-1");
    poll_until("served again", async || {
        let mut conn = try_connect(proxy).await.ok()?;
        try_exec(&mut conn, ("SET", "after", 1)).await.ok()
    })
    .await?;
    let seconds = killed.elapsed().as_secs_f64();
    let label = "from kill -9 of the master to a write that is acknowledged";
    table.add_row([label, &format!("{seconds:.1} s"), ""]);
    println!("{table}");
    Ok(())
}

/// Runs the same load before and during a compaction. Returns the latencies of both, the duration of the compaction in seconds, and the peak
/// memory of the `replay-1` process.
async fn measure_compaction(
    cluster: &DevCluster,
    target: Target,
) -> Result<(Histogram<u64>, Histogram<u64>, f64, u64), String> {
    let load = Load::new(Test::Mix, 16, BYTES).at_rate(RATE);
    let client_set = ClientSet::connect(target, load.clients).await;
    let quiet = client_set.run(load, target, BASELINE_TIMING, &[]).await;
    let endpoints = cluster.endpoints().join(",");
    let compact = async {
        let begun = Instant::now();
        let (code, out, err) = cluster.redoubt(&["compact", "--endpoints", &endpoints]).await;
        let took = begun.elapsed().as_secs_f64();
        ensure(code == 0, format!("{out}{err}")).map(|()| took)
    };
    let client_set = ClientSet::connect(target, load.clients).await;
    let (compacting, took) = client_set.run_during(load, target, compact).await?;
    let replay = cluster.component("replay-1").pid.ok_or("replay is dead")?;
    Ok((quiet.latencies(), compacting, took?, memory(replay, "VmHWM")))
}

pub(crate) async fn tail(cluster: &DevCluster) -> u64 {
    let described = cluster.journal().describe(TIMEOUT).await;
    described.map_or(u64::MAX, |d| d.position.tail.get())
}

pub(crate) async fn offset(port: u16, field: &str) -> u64 {
    let Ok(mut conn) = try_connect(port).await else {
        return 0;
    };
    let value = info_field(&mut conn, "replication", field).await;
    value.parse().unwrap_or(0)
}

/// Repeats `check` until it returns a value.
pub(crate) async fn poll_until<T>(
    description: &str,
    check: impl AsyncFn() -> Option<T>,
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
async fn wait_for_replica(port: u16, end: impl AsyncFn() -> u64) -> Result<(), String> {
    let end = end().await;
    poll_until("a replica", async || {
        // During a full sync, a replica already reports the offset that it will have afterwards.
        let mut conn = try_connect(port).await.ok()?;
        let up = info_field(&mut conn, "replication", "master_link_status").await == "up";
        (up && offset(port, "slave_repl_offset").await >= end).then_some(())
    })
    .await
}

/// Starts a new replica of the server at the port `master`. Returns the replica, the seconds of its full sync and its peak memory.
async fn full_sync(master: u16, end: impl AsyncFn() -> u64) -> Result<(Server, f64, u64), String> {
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

/// Disconnects the replica, writes to the master, and reconnects the replica. Returns the number of bytes that the replica missed, and the
/// seconds that it needed to catch up.
async fn measure_catch_up(
    replica: &Server,
    master: u16,
    written: Target,
    end: impl AsyncFn() -> u64,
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
