//! Measures compactions with three cells: a standby's time and memory beside those of a scratch server, and a failover during a compaction.

use super::cluster::{Cluster, SAMPLE_EVERY};
use super::report::Report;
use super::stock::Stock;
use crate::bases::poll_until;
use crate::cpu;
use crate::open::mib;
use crate::targets::median_of;
use redoubt_tests::{connect, ensure, exec, info_field, memory, redoubt};
use std::cell::Cell;
use std::time::{Duration, Instant};

pub(super) const TIME_COLUMNS: &str = "dataset | stream after the base | a stock SAVE, s | limit, s | from a standby, s | CPU, s | \
    from a scratch server, s | CPU, s | reached";
pub(super) const MEMORY_COLUMNS: &str = "dataset | one server, MiB | idle: from a standby, MiB | idle: from a scratch server, MiB | \
    under writes: a stock BGSAVE, MiB | under writes: the standby and the replay, MiB | longest hold, ms | reached";
pub(super) const FAILOVER_COLUMNS: &str = "dataset | at other times, s | during a compaction, s | reached";

const ROUNDS: usize = 3;
const MIB: u64 = 1 << 20;

/// The cost of one compaction, on all hosts together.
struct Cost {
    seconds: f64,
    cpu_seconds: f64,
    bytes: u64,
}

/// Returns the memory of all processes, without the cache of files.
fn used_memory() -> u64 {
    let text = std::fs::read_to_string("/proc/meminfo").expect("/proc is mounted");
    let fields = text
        .lines()
        .filter(|line| line.starts_with("AnonPages:") || line.starts_with("PageTables:"));
    let sizes = fields.filter_map(|line| line.split_whitespace().nth(1)?.parse::<u64>().ok());
    1024 * sizes.sum::<u64>()
}

/// Runs `work`, and returns how far `level` has risen meanwhile.
async fn with_peak<T>(level: impl Fn() -> u64, work: impl Future<Output = T>) -> (T, u64) {
    let (before, mut peak) = (level(), 0);
    let watching = async {
        loop {
            peak = peak.max(level());
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
    };
    let result = tokio::select! {
        biased;
        result = work => result,
        never = watching => never,
    };
    (result, peak.saturating_sub(before))
}

/// Runs `redoubt compact`, and checks who has made the base.
async fn compact(cluster: &Cluster, is_from_standby: bool) -> Result<Cost, String> {
    let count_before = cluster.standby_compactions().await?;
    let (endpoints, began, cpu_before) = (cluster.nodes.endpoints(), Instant::now(), cpu::busy_seconds());
    let command = ["compact", "--timeout", "30m", "--endpoints", &endpoints];
    let ((code, out, err), bytes) = with_peak(used_memory, redoubt(&command)).await;
    let cost = Cost {
        seconds: began.elapsed().as_secs_f64(),
        cpu_seconds: cpu::busy_seconds() - cpu_before,
        bytes,
    };
    ensure(code == 0, format!("{out}{err}"))?;
    poll_until("the compaction's end", async || {
        (!cluster.sample().await.ok()?.is_compacting).then_some(())
    })
    .await?;
    let was_from_standby = cluster.standby_compactions().await? > count_before;
    ensure(
        was_from_standby == is_from_standby,
        "the wrong server has made the base".to_owned(),
    )?;
    Ok(cost)
}

/// `cluster` has three cells and its whole dataset, and compacts only on request.
pub(super) async fn time_and_memory(cluster: &Cluster, [time, used]: [&mut Report; 2]) -> Result<(), String> {
    let (writer, dataset) = (&cluster.writer, cluster.writer.dataset);
    // The first compaction qualifies one standby, and the second one the other.
    cluster.wait_for_standbys().await?;
    compact(cluster, false).await?;
    let stock = Stock::load_base(&cluster.client).await?;
    let (mut saves, mut costs, mut stream) = (Vec::new(), Vec::new(), String::new());
    for round in 0..ROUNDS {
        // The last stream overwrites half of the dataset.
        writer
            .write(if round + 1 < ROUNDS { 1 } else { dataset.keys() / 2 })
            .await?;
        cluster.wait_for_standbys().await?;
        let (mut conn, began) = (connect(stock.port).await, Instant::now());
        exec(&mut conn, "SAVE").await;
        saves.push(began.elapsed().as_secs_f64());
        stream = cluster.sample().await?.stream();
        costs.push(compact(cluster, true).await?);
        eprintln!(
            "{dataset}: SAVE {:.2} s, compaction {:.2} s",
            saves[round], costs[round].seconds
        );
    }
    // The cells' servers also hold a backlog.
    let server_bytes = info_field(&mut connect(stock.port).await, "memory", "used_memory_rss").await;
    let server_bytes = server_bytes.parse::<u64>().map_err(|error| error.to_string())?;
    drop(stock);
    let (snapshot_bytes, host_bytes) = memory_under_writes(cluster).await?;

    cluster.wait_for_standbys().await?;
    compact(cluster, true).await?;
    writer.write(1).await?;
    for standby in cluster.standbys().await? {
        let mut server = connect(standby.server_port).await;
        // This command ends a standby's qualification.
        exec(&mut server, ("CONFIG", "SET", "replica-read-only", "yes")).await;
    }
    let scratch = compact(cluster, false).await?;

    let (save, slowest) = (
        median_of(saves),
        costs.iter().map(|it| it.seconds).fold(0.0, f64::max),
    );
    let cpu_seconds = median_of(costs.iter().map(|it| it.cpu_seconds));
    let figures = [
        save,
        1.0 + 3.0 * save,
        slowest,
        cpu_seconds,
        scratch.seconds,
        scratch.cpu_seconds,
    ];
    let cells = [dataset.to_string(), format!("up to {stream}")].into_iter();
    time.add(
        cells.chain(figures.map(|it| format!("{it:.2}"))).collect(),
        slowest <= 1.0 + 3.0 * save,
    );

    let idle_bytes = costs.iter().map(|it| it.bytes).max().unwrap_or(0);
    let figures = [
        server_bytes,
        idle_bytes,
        scratch.bytes,
        snapshot_bytes,
        host_bytes,
    ];
    let mut cells = vec![dataset.to_string()];
    cells.extend(figures.map(|bytes| format!("{:.0}", mib(bytes))));
    cells.push(format!("{:.0}", 1e3 * cluster.longest_hold().await?));
    used.add(
        cells,
        idle_bytes * 10 <= server_bytes * 3 && host_bytes <= 2 * snapshot_bytes + 64 * MIB,
    );
    Ok(())
}

/// Returns the further memory that a standby's host needs under writes: for a `BGSAVE`, and for a compaction.
async fn memory_under_writes(cluster: &Cluster) -> Result<(u64, u64), String> {
    let standbys = cluster.standbys().await?;
    let copied = async |port| {
        let text = info_field(&mut connect(port).await, "persistence", "rdb_last_cow_size").await;
        text.parse::<u64>().map_err(|error| error.to_string())
    };
    let measuring = async {
        let mut server = connect(standbys[0].server_port).await;
        exec(&mut server, "BGSAVE").await;
        while info_field(&mut server, "persistence", "rdb_bgsave_in_progress").await != "0" {
            tokio::time::sleep(SAMPLE_EVERY).await;
        }
        let snapshot_bytes = copied(standbys[0].server_port).await?;
        let replays = || {
            standbys
                .iter()
                .map(|it| memory(it.replay.program().pid(), "RssAnon"))
                .sum()
        };
        let (cost, replay_bytes) = with_peak(replays, compact(cluster, true)).await;
        cost?;
        let server_bytes = copied(standbys[0].server_port)
            .await?
            .max(copied(standbys[1].server_port).await?);
        Ok((snapshot_bytes, server_bytes + replay_bytes))
    };
    let (rate, is_over) = (cluster.writer.full_rate().await? / 4.0, Cell::new(false));
    let measuring = async {
        let measured = measuring.await;
        is_over.set(true);
        measured
    };
    let (written, measured) = tokio::join!(cluster.writer.write_at(rate, || !is_over.get()), measuring);
    written.and(measured)
}

/// Kills the master, in turn between compactions and during one, and times the next write.
pub(super) async fn failover(cluster: &mut Cluster, report: &mut Report) -> Result<(), String> {
    let mut seconds = [Vec::new(), Vec::new()];
    for round in 0..2 * ROUNDS {
        cluster.wait_for_standbys().await?;
        cluster.writer.write(1).await?;
        compact(cluster, true).await?;
        if round % 2 == 1 {
            cluster.writer.write(1).await?;
            cluster
                .client
                .compact(SAMPLE_EVERY * 10)
                .await
                .map_err(|it| it.to_string())?;
            // The kill hits the hold, and then the standbys' saves.
            tokio::time::sleep(Duration::from_millis(5) * (round * round * round) as u32).await;
        }
        seconds[round % 2].push(cluster.kill_master().await?);
        cluster.settle().await?;
    }
    let longest = seconds
        .each_ref()
        .map(|all| all.iter().copied().fold(0.0, f64::max));
    let mut cells = vec![cluster.writer.dataset.to_string()];
    cells.extend(seconds.map(|all| format!("{all:.2?}")));
    report.add(cells, longest[1] <= longest[0] + 1.0);
    Ok(())
}
