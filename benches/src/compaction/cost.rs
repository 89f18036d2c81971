//! Measures the throughput that compactions take from a steady load, and the bytes that they write.
//!
//! A *cycle* lasts from the commit of one base to the commit of the next. The rates count the commands that the journal has committed.

use super::cluster::{COMPACTION_TIMEOUT, Cluster, SAMPLE_EVERY, Sample};
use super::report::Report;
use futures_util::future::try_join_all;
use std::cell::Cell;
use std::time::Duration;

pub(super) const COLUMNS: &str = "dataset | pipeline | compactions | mean duration, s | mean cycle, s | \
                                  SET/s without a compaction | SET/s in all | cost, % | bytes per byte of stream | limits | reached";
const CLIENTS: usize = 50;
/// The measurement ends with the first cycle that reaches this number or this time.
const ENOUGH_CYCLES: usize = 5;
const ENOUGH_TIME: Duration = Duration::from_secs(30);
const PERCENT_MAX: f64 = 15.0;
const BYTES_RATIO_END: f64 = 2.0;

pub(super) async fn run(cluster: &Cluster, pipeline: u32, report: &mut Report) -> Result<(), String> {
    // The first cycle begins when this compaction ends. The measured load would need longer to cause one.
    cluster.write_until_compacting().await?;
    let batch = Cell::new(u64::from(pipeline));
    let clients = try_join_all((0..CLIENTS).map(|_| cluster.writer.run_client(1, || batch.get())));
    let sampling = async { sample_cycles(cluster).await.inspect(|_| batch.set(0)) };
    let (_, samples) = tokio::try_join!(clients, sampling)?;

    let cost = Cost::of(&samples);
    let percent = 100.0 * (1.0 - cost.rate / cost.quiet_rate);
    let cells = vec![
        cluster.writer.dataset.to_string(),
        pipeline.to_string(),
        cost.compactions.to_string(),
        format!("{:.1}", cost.compaction_seconds),
        format!("{:.1}", cost.cycle_seconds),
        format!("{:.0}", cost.quiet_rate),
        format!("{:.0}", cost.rate),
        format!("{percent:.1}"),
        format!("{:.2}", cost.bytes_ratio),
        format!("≤ {PERCENT_MAX}, < {BYTES_RATIO_END}"),
    ];
    report.add(
        cells,
        percent <= PERCENT_MAX && cost.bytes_ratio < BYTES_RATIO_END,
    );
    Ok(())
}

/// Returns the samples of whole cycles. The first and the last sample each show a new base.
async fn sample_cycles(cluster: &Cluster) -> Result<Vec<Sample>, String> {
    let mut samples = vec![cluster.sample().await?];
    sample_until_new_base(cluster, &mut samples).await?;
    samples.drain(..samples.len() - 1);
    for _ in 0..ENOUGH_CYCLES {
        sample_until_new_base(cluster, &mut samples).await?;
        if samples[0].at.elapsed() >= ENOUGH_TIME {
            break;
        }
    }
    Ok(samples)
}

async fn sample_until_new_base(cluster: &Cluster, samples: &mut Vec<Sample>) -> Result<(), String> {
    let first = samples[samples.len() - 1];
    while first.at.elapsed() < COMPACTION_TIMEOUT {
        tokio::time::sleep(SAMPLE_EVERY).await;
        let sample = cluster.sample().await?;
        samples.push(sample);
        if sample.base != first.base {
            return Ok(());
        }
    }
    Err(format!("there is no new base after {COMPACTION_TIMEOUT:?}"))
}

#[derive(Debug, PartialEq)]
struct Cost {
    compactions: usize,
    /// The mean time for which the leader shows a compaction as running.
    compaction_seconds: f64,
    cycle_seconds: f64,
    /// Commands per second while no compaction runs.
    quiet_rate: f64,
    /// Commands per second in all.
    rate: f64,
    /// The bytes of the bases divided by those of the stream. Each node writes both, and the scratch server writes each base once more.
    bytes_ratio: f64,
}

impl Cost {
    fn of(samples: &[Sample]) -> Cost {
        let (mut compactions, mut rdb_bytes, mut compacting_seconds) = (0_usize, 0_u64, 0.0_f64);
        let (mut quiet_commands, mut quiet_seconds) = (0_u64, 0.0_f64);
        for (from, to) in samples.iter().zip(&samples[1..]) {
            let seconds = (to.at - from.at).as_secs_f64();
            if from.is_compacting {
                compacting_seconds += seconds;
            }
            if from.base != to.base {
                compactions += 1;
                rdb_bytes += to.rdb_bytes;
            } else if !from.is_compacting && !to.is_compacting {
                quiet_commands += to.tail.commands - from.tail.commands;
                quiet_seconds += seconds;
            }
        }
        let (first, last) = (samples[0], samples[samples.len() - 1]);
        let seconds = (last.at - first.at).as_secs_f64();
        let stream_bytes = last.tail.bytes - first.tail.bytes;
        Cost {
            compactions,
            compaction_seconds: compacting_seconds / compactions as f64,
            cycle_seconds: seconds / compactions as f64,
            quiet_rate: quiet_commands as f64 / quiet_seconds,
            rate: (last.tail.commands - first.tail.commands) as f64 / seconds,
            bytes_ratio: rdb_bytes as f64 / stream_bytes as f64,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::cluster::Place;
    use super::*;
    use std::time::Instant;

    #[test]
    fn the_quiet_rate_leaves_out_every_interval_that_touches_a_compaction() {
        let began = Instant::now();
        let place = |commands: u64| Place {
            bytes: 10 * commands,
            commands,
        };
        let sample = |second, tail, base, is_compacting| Sample {
            at: began + Duration::from_secs(second),
            tail: place(tail),
            base: place(base),
            rdb_bytes: 1200,
            is_compacting,
            is_uploading: false,
            is_requested: false,
        };
        let samples = [
            sample(0, 100, 50, false),
            sample(1, 200, 50, false),
            sample(2, 290, 50, true),
            sample(3, 350, 50, true),
            sample(4, 420, 280, false),
        ];
        let wanted = Cost {
            compactions: 1,
            compaction_seconds: 2.0,
            cycle_seconds: 4.0,
            quiet_rate: 100.0,
            rate: 80.0,
            bytes_ratio: 0.375,
        };
        assert_eq!(Cost::of(&samples), wanted);
    }
}
