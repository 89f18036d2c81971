//! Counts the refusals that real clients get from the server's own state. This module is pure.
//!
//! The server counts its errors in `INFO errorstats`, so the clients' path does no extra work. These counts show the faults that the probe
//! misses: a server that is near its memory limit refuses only some writes, and the proxy's user may lack the right to the probe's write.

use super::fault::{PATIENCE, Refusal};
use crate::session::upstream::Upstream;
use crate::session::upstream::cause::Cause;
use crate::session::upstream::remedy;
use redoubt_resp::info::parse_info;
use redoubt_types::BootTime;
use redoubt_types::warning::{Topic, Warning};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Refusals that are further apart than this don't belong to one series.
const GAP_MAX: Duration = Duration::from_secs(4);

/// The number of refusals of each kind since the proxy's start, indexed by [`Refusal`].
pub(crate) type RefusalTotals = Arc<[AtomicU64; Refusal::ALL.len()]>;

/// Follows the counts of one session's server.
#[derive(Debug)]
pub(super) struct RefusalCounter {
    totals: RefusalTotals,
    /// The server's last counts, plus the probe's own refusals since.
    known: Option<[u64; Refusal::ALL.len()]>,
    /// The newest refusal, with the times of the first and the last refusal of its series.
    series: Option<(Refusal, BootTime, BootTime)>,
}

impl RefusalCounter {
    pub(super) fn new(totals: RefusalTotals) -> Self {
        RefusalCounter {
            totals,
            known: None,
            series: None,
        }
    }

    /// Takes the server's reply to `INFO errorstats`.
    pub(super) fn read(&mut self, errorstats: &[u8], now: BootTime) {
        let count = |refusal: Refusal| {
            let value = parse_info(errorstats).get(&format!("errorstat_{}", refusal.code()))?;
            value.strip_prefix("count=")?.split(',').next()?.parse().ok()
        };
        let counts: [u64; Refusal::ALL.len()] = Refusal::ALL.map(|refusal| count(refusal).unwrap_or(0));
        let known = self.known.replace(counts).unwrap_or(counts);
        self.series = self.series.filter(|(_, _, last)| now.since(*last) <= GAP_MAX);
        for refusal in Refusal::ALL {
            // `CONFIG RESETSTAT` lowers the counts.
            let new = counts[refusal as usize].saturating_sub(known[refusal as usize]);
            if new > 0 {
                self.totals[refusal as usize].fetch_add(new, Ordering::Relaxed);
            }
            // The probe finds the other refusals even without its write. And a script may return an error of its own that begins with `READONLY`.
            if new > 0 && matches!(refusal, Refusal::Oom | Refusal::NoReplicas | Refusal::ClusterDown) {
                let first = self.series.map_or(now, |(_, first, _)| first);
                self.series = Some((refusal, first, now));
            }
        }
    }

    /// Records a refusal of the probe, which is no client's.
    pub(super) fn add_own(&mut self, refusal: Refusal) {
        if let Some(known) = &mut self.known {
            known[refusal as usize] += 1;
        }
    }

    /// Ends the series, because the probe reports the fault. The warning then does not outlast that fault.
    pub(super) fn end_series(&mut self) {
        self.series = None;
    }

    /// Returns a warning if `server` keeps refusing commands.
    pub(super) fn warning(&self, server: &Upstream) -> Option<Warning> {
        let (refusal, first, last) = self.series?;
        // The text begins like the server's own error, so it has the same cause.
        let error = format!("{} errors", refusal.code());
        let remedy = remedy::for_cause(&Cause::of(&error), server);
        (last.since(first) >= PATIENCE)
            .then(|| Warning::new(Topic::Refusals, format!("clients keep getting {error}"), remedy))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_lasting_refusals_of_real_clients_are_reported() {
        let totals = RefusalTotals::default();
        let mut counter = RefusalCounter::new(totals.clone());
        // Each step has the second, the server's count, whether the probe is refused afterwards, and whether a warning is due.
        for (second, count, is_own, warns) in [
            (0, 70, true, false),
            (2, 71, true, false),
            (4, 72, false, false),
            (5, 75, false, false),
            (8, 76, false, true),
            (9, 0, false, true),
            (13, 0, false, false),
        ] {
            let info = format!("errorstat_ERR:count={second}\r\nerrorstat_OOM:count={count}\r\n");
            counter.read(info.as_bytes(), BootTime::new(Duration::from_secs(second)));
            if is_own {
                counter.add_own(Refusal::Oom);
            }
            let warning = counter.warning(&"host:1".to_owned().into());
            assert_eq!(
                warning.is_some_and(|it| it.remedy.contains("maxmemory")),
                warns,
                "{second}"
            );
        }
        assert_eq!(totals[Refusal::Oom as usize].load(Ordering::Relaxed), 4);
    }
}
