//! A cluster under load, for tests that send it bad input.

use crate::{DevCluster, Options, Server, Tokens, Watched, connect, query, wait_equal};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(10);

/// A cluster under load that must stay unaffected by a test's bad input.
pub struct Abused {
    /// The cluster.
    pub cluster: DevCluster,
    /// The clients that produce the load.
    pub tokens: Tokens,
    /// How many bytes the memory of each Redoubt process may grow after the start.
    pub grown_max: u64,
    watched: Watched,
}

impl Abused {
    /// Starts a cluster and its load.
    pub async fn start(grown_max: u64) -> Abused {
        Self::of(DevCluster::start(Options::default()).await, grown_max).await
    }

    /// Starts the load on a running cluster.
    pub async fn of(cluster: DevCluster, grown_max: u64) -> Abused {
        let tokens = Tokens::start(cluster.port("proxy-1"), 4, "abused");
        tokens.progress(300, SOON * 3).await;
        let watched = Watched::new(&cluster);
        Abused {
            cluster,
            tokens,
            grown_max,
            watched,
        }
    }

    /// Asserts that the load was never interrupted, no write was lost, no process restarted, memory stayed bounded, and none of `keys`
    /// exists.
    ///
    /// # Panics
    /// When one of these checks fails.
    pub async fn unhurt(mut self, keys: &[&str]) {
        self.tokens.progress(300, SOON).await;
        let outcome = self.tokens.stop().await;
        assert_eq!(outcome.broken, 0, "a lawful client's connection was closed");
        println!("{}", self.watched.assert_unhurt(&self.cluster, self.grown_max));
        let mut proxy = connect(self.cluster.port("proxy-1")).await;
        outcome.assert_kept_by(&mut proxy).await;
        for key in keys {
            let there: bool = query(&mut proxy, ("EXISTS", key)).await;
            assert!(!there, "{key} is there");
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
