//! Sends reads to a master or its standby, while other clients write at the master.

use crate::cpu::Processes;
use crate::load::{ClientSet, Load, Run, Target, Test, Timing};
use redoubt_tests::{Scrape, ensure};

pub(super) const VALUE_BYTES: usize = 100;
/// A load without clients.
pub(super) const NO_WRITES: Load = Load::new(Test::Set, 0, VALUE_BYTES);
const COUNTERS: [[&str; 2]; 3] = [
    ["redoubt_proxy_standby_reads_total", r#"answered_by="standby""#],
    ["redoubt_proxy_standby_reads_total", r#"answered_by="master""#],
    ["redoubt_proxy_standby_read_rounds_total", ""],
];

/// The ports of a master and its standby.
#[derive(Clone, Copy)]
pub(super) struct Pair {
    pub(super) master: Target,
    pub(super) standby: Target,
    /// The port of the standby's metrics. A stock replica has none.
    pub(super) metrics_port: Option<u16>,
}

/// The result of reads that ran beside writes.
pub(super) struct Measurement {
    /// The reads. Their CPU time includes that of the writes.
    pub(super) reads: Run,
    pub(super) writes: Run,
    /// How much each of [`COUNTERS`] grew.
    counts: [f64; 3],
}

impl Measurement {
    /// Formats the share of its reads that the standby answered itself, and the number of reads that shared a round. Both are empty if
    /// the standby counted no read.
    pub(super) fn standby_figures(&self) -> [String; 2] {
        let [by_standby, by_master, rounds] = self.counts;
        let reads = by_standby + by_master;
        if reads < 1.0 {
            return Default::default();
        }
        [
            format!("{:.1} %", 100.0 * by_standby / reads),
            format!("{:.1}", reads / rounds),
        ]
    }
}

impl Pair {
    /// Sends `reads` to `target` and `writes` to the master. Records the CPU time of `processes`.
    ///
    /// # Errors
    /// When a reply is wrong, or no read is answered.
    pub(super) async fn measure(
        &self,
        target: Target,
        [reads, writes]: [Load; 2],
        timing: Timing,
        processes: &Processes,
    ) -> Result<Measurement, String> {
        let readers = ClientSet::connect(target, reads.clients).await;
        let writers = ClientSet::connect(self.master, writes.clients).await;
        let before = self.counters().await?;
        let (reads, writes) = tokio::join!(
            readers.run(reads, target, timing, processes),
            writers.run(writes, self.master, timing, &[]),
        );
        for run in [&reads, &writes] {
            run.first_wrong.clone().map_or(Ok(()), Err)?;
        }
        ensure(reads.operations > 0, "no read was answered in time")?;
        let after = self.counters().await?;
        Ok(Measurement {
            reads,
            writes,
            counts: std::array::from_fn(|index| after[index] - before[index]),
        })
    }

    /// Returns the value of each of [`COUNTERS`].
    pub(super) async fn counters(&self) -> Result<[f64; 3], String> {
        let metrics = match self.metrics_port {
            Some(port) => Scrape::fetch(&format!("127.0.0.1:{port}")).await?,
            None => Scrape::default(),
        };
        Ok(COUNTERS.map(|[name, label]| metrics.sum_of(name, label)))
    }
}
