//! A cluster under load, for tests that send it bad input.

use crate::{DevCluster, Options, ProcessWatch, Server, TokenWriters, connect, query, wait_equal};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);

/// A cluster under load that must stay unaffected by a test's bad input.
pub struct LoadedCluster {
    /// The cluster.
    pub cluster: DevCluster,
    /// The clients that produce the load.
    pub writers: TokenWriters,
    /// How many bytes the memory of each Redoubt process may grow after the start.
    pub growth_bytes_max: u64,
    process_watch: ProcessWatch,
}

impl LoadedCluster {
    /// Starts a cluster and its load.
    pub async fn start(growth_bytes_max: u64) -> LoadedCluster {
        Self::with_cluster(DevCluster::start(Options::default()).await, growth_bytes_max).await
    }

    /// Starts the load on a running cluster.
    pub async fn with_cluster(cluster: DevCluster, growth_bytes_max: u64) -> LoadedCluster {
        let writers = TokenWriters::start(cluster.port("proxy-1"), 4, "abused");
        writers.wait_for_progress(300, SOON * 3).await;
        let process_watch = ProcessWatch::new(&cluster);
        LoadedCluster {
            cluster,
            writers,
            growth_bytes_max,
            process_watch,
        }
    }

    /// Asserts that the load was never interrupted, no write was lost, no process restarted, memory stayed bounded, and none of `keys`
    /// exists.
    ///
    /// # Panics
    /// When one of these checks fails.
    pub async fn assert_unaffected(mut self, keys: &[&str]) {
        self.writers.wait_for_progress(300, SOON).await;
        let outcome = self.writers.stop().await;
        assert_eq!(outcome.broken, 0, "a lawful client's connection was closed");
        println!(
            "{}",
            self.process_watch
                .assert_all_bounded(&self.cluster, self.growth_bytes_max)
        );
        let mut proxy = connect(self.cluster.port("proxy-1")).await;
        outcome.assert_kept_by(&mut proxy).await;
        for key in keys {
            let exists: bool = query(&mut proxy, ("EXISTS", key)).await;
            assert!(!exists, "{key} is there");
        }
        let mut master = connect(self.cluster.port("master-1")).await;
        wait_equal(&mut master, &mut connect(self.cluster.port("replica-1")).await).await;
        let fresh = Server::start(&[]).await;
        self.cluster.rebuild_into(&fresh).await;
        let mut fresh = fresh.connect().await;
        outcome.assert_kept_by(&mut fresh).await;
        wait_equal(&mut master, &mut fresh).await;
        self.cluster.down().await;
    }
}
