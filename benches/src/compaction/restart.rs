//! Measures the time from the start of all processes to the first acknowledged write.

use super::cluster::{COMPACTION_TIMEOUT, Cluster, SAMPLE_EVERY, Sample};
use super::dataset::Dataset;
use super::report::Report;
use super::stock::Stock;
use redoubt_tests::ensure;
use std::cell::Cell;
use std::time::Instant;

pub(super) const COLUMNS: &str = "dataset | million writes | a stock server loads, s | limit, s | \
    killed at full load (stream after the base) | reached at full load | killed after the load, at the longest stream | reached";

pub(super) const LOADED_COLUMNS: &str = "dataset | a stock server loads, s | limit, s | share of the full rate | writes/s | \
    killed just before a new base (stream after the base) | reached";

/// The longest stream is approached in steps of this part of the keys, or of this many writes.
const STEP_DIVISOR: u64 = 40;
const STEP_WRITES_MIN: u64 = 50_000;
const MILLION: u64 = 1_000_000;

pub(super) struct Restart {
    dataset: Dataset,
    /// The number of writes since the dataset was complete.
    writes: u64,
    /// The journal just before the kill.
    before: Sample,
    seconds: f64,
}

impl std::fmt::Display for Restart {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{:.2} s ({})", self.seconds, self.before.stream())
    }
}

/// Writes at full speed until the history has `millions` of writes, and restarts at once. Writes at least one million, because other parts
/// may have made the history long enough already.
pub(super) async fn at_once(cluster: &mut Cluster, millions: u32) -> Result<Restart, String> {
    let end = cluster.writer.dataset.keys() + u64::from(millions) * MILLION;
    let count = end.saturating_sub(cluster.writer.sent()).max(MILLION);
    cluster.writer.write(count).await?;
    let before = cluster.sample().await?;
    measure(cluster, before).await
}

/// Restarts with a longer stream than a journal keeps after its load has ended. The compactions catch up by themselves. Then the stream
/// grows in steps, until the next one has begun.
pub(super) async fn at_longest_stream(cluster: &mut Cluster) -> Result<Restart, String> {
    cluster.settle().await?;
    let step = (cluster.writer.dataset.keys() / STEP_DIVISOR).max(STEP_WRITES_MIN);
    let began = Instant::now();
    while began.elapsed() < COMPACTION_TIMEOUT {
        cluster.writer.write(step).await?;
        let before = cluster.pause().await?;
        if before.is_compacting {
            return measure(cluster, before).await;
        }
    }
    Err(format!("no compaction has begun after {COMPACTION_TIMEOUT:?}"))
}

/// Restarts one of three cells under a steady load. The kill comes during a compaction's upload, when the stream is longest. `share` is the
/// part of the full rate.
pub(super) async fn under_load(cluster: &mut Cluster, share: f64, report: &mut Report) -> Result<(), String> {
    cluster.catch_up().await?;
    let load_seconds = Stock::load_base(&cluster.client).await?.load_seconds;
    let (writer, is_over) = (&cluster.writer, Cell::new(false));
    let rate = writer.full_rate().await? * share;
    let watching = async {
        let (mut bases, began) = (vec![cluster.sample().await?.base], Instant::now());
        // The leader still reports an upload for a moment after its base is committed.
        let mut is_upload_new = false;
        // The first base ends the stream that the full rate has left.
        let before = loop {
            tokio::time::sleep(SAMPLE_EVERY).await;
            let sample = cluster.sample().await?;
            if bases.last() != Some(&sample.base) {
                bases.push(sample.base);
                is_upload_new = false;
            }
            is_upload_new |= !sample.is_uploading;
            if bases.len() > 2 && sample.is_uploading && is_upload_new {
                break sample;
            }
            let is_in_time = began.elapsed() < COMPACTION_TIMEOUT;
            ensure(
                is_in_time,
                format!("no third upload after {COMPACTION_TIMEOUT:?}"),
            )?;
        };
        is_over.set(true);
        Ok(before)
    };
    let (first, began) = (writer.sent(), Instant::now());
    let ((), before) = tokio::try_join!(writer.write_at(rate, || !is_over.get()), watching)?;
    let rate = (writer.sent() - first) as f64 / began.elapsed().as_secs_f64();
    let restart = measure(cluster, before).await?;
    let limit = 3.0 + 2.0 * load_seconds;
    let mut cells = vec![restart.dataset.to_string()];
    cells.extend([load_seconds, limit, share].map(|it| format!("{it:.2}")));
    cells.extend([format!("{rate:.0}"), restart.to_string()]);
    report.add(cells, restart.seconds <= limit);
    cluster.cells.iter_mut().for_each(|cell| cell.start_processes());
    cluster.wait_for_standbys().await
}

async fn measure(cluster: &mut Cluster, before: Sample) -> Result<Restart, String> {
    let dataset = cluster.writer.dataset;
    let writes = cluster.writer.sent() - dataset.keys();
    let seconds = cluster.restart().await?;
    let restart = Restart {
        dataset,
        writes,
        before,
        seconds,
    };
    eprintln!("{dataset}: restarted after {writes} writes in {restart}");
    Ok(restart)
}

pub(super) fn add_row(at_once: &Restart, longest: &Restart, load_seconds: f64, report: &mut Report) {
    let limit = 3.0 + 2.0 * load_seconds;
    let cells = vec![
        at_once.dataset.to_string(),
        (at_once.writes / MILLION).to_string(),
        format!("{load_seconds:.2}"),
        format!("{limit:.2}"),
        at_once.to_string(),
        String::from(if at_once.seconds <= limit { "yes" } else { "no" }),
        longest.to_string(),
    ];
    report.add(cells, longest.seconds <= limit);
}
