//! Counts the reads at the standbys by the proxies' metrics. A standby that sent every read to the master would pass all other checks.

use super::RECOVERY_TIMEOUT;
use super::shared_state::SharedState;
use redoubt_tests::{DevCluster, Scrape};
use std::collections::BTreeMap;
use std::time::{Duration, Instant};

/// `redoubt dev up` opens a proxy's stale-reads port at this distance from its client port.
pub const PORT_OFFSET: u16 = 4;
/// The number of reads that standbys must answer themselves between two faults.
const OWN_READS_BETWEEN_FAULTS: u64 = 100;
const SCRAPE_EVERY: Duration = Duration::from_millis(100);

/// The reads that each proxy process has answered itself, and those that it has sent to the master, by process id.
#[derive(Default)]
pub struct StandbyReads(BTreeMap<u32, [u64; 2]>);

impl StandbyReads {
    /// Waits until a standby answers further reads itself. After a takeover, the former master must first catch up.
    ///
    /// # Panics
    /// When that takes too long, or a client has failed.
    pub async fn wait_for_more(&mut self, cluster: &DevCluster, state: &SharedState) {
        self.scrape(cluster).await;
        let (wanted, began) = (self.totals()[0] + OWN_READS_BETWEEN_FAULTS, Instant::now());
        while self.totals()[0] < wanted {
            assert_eq!(state.failure(), None);
            let is_in_time = began.elapsed() < RECOVERY_TIMEOUT;
            assert!(is_in_time, "no standby answers reads itself: {:?}", self.0);
            tokio::time::sleep(SCRAPE_EVERY).await;
            self.scrape(cluster).await;
        }
    }

    /// Returns the sums of all processes. A killed process takes the reads since its last scrape with it.
    pub fn totals(&self) -> [u64; 2] {
        [0, 1].map(|index| self.0.values().map(|counts| counts[index]).sum::<u64>())
    }

    async fn scrape(&mut self, cluster: &DevCluster) {
        for proxy in cluster.components_of_kind("proxy") {
            let address = proxy.metrics.expect("a proxy has metrics");
            // A proxy that has just restarted may not listen yet.
            if let (Some(pid), Ok(metrics)) = (proxy.pid, Scrape::fetch(&address).await) {
                let count = |answered_by: &str| {
                    let name = format!("redoubt_proxy_standby_reads_total{{answered_by=\"{answered_by}\"}}");
                    metrics.get(&name).unwrap_or_default() as u64
                };
                self.0.insert(pid, ["standby", "master"].map(count));
            }
        }
    }
}
