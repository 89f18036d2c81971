//! Helpers for the tests of this folder.
#![allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    reason = "each test binary uses its part"
)]

pub mod bases;
pub mod journal;
pub mod redis;

use journal::{FakeJournal, FakeNode};
use redis::{Redis, until};
use redoubt_env::{Env, Task};
use redoubt_replay::{CompactionConfig, Config, Replay};

/// A replay running inside the test.
pub struct RunningReplay {
    pub address: String,
    pub port: String,
    _task: Task<()>,
}

/// Starts a replay that reads the journal from `nodes` and listens on the address `listen`.
pub async fn replay(listen: &str, nodes: &[&FakeNode]) -> RunningReplay {
    compacting_replay(listen, nodes, None).await
}

/// Like `replay`, with settings for compaction.
pub async fn compacting_replay(
    listen: &str,
    nodes: &[&FakeNode],
    compaction: Option<CompactionConfig>,
) -> RunningReplay {
    let config = Config {
        listen: listen.to_owned(),
        tls: None,
        // The fake journal has no settings.
        access: redoubt_replay::Access {
            allows_no_login: true,
            ..Default::default()
        },
        endpoints: nodes.iter().map(|n| n.endpoint.clone()).collect(),
        journal: Default::default(),
        cluster: None,
        name: "replay-1".to_owned(),
        metrics: None,
        ports: Default::default(),
        compaction,
        checker: None,
        follow_leader: false,
        aside_dir: None,
        replica_login: Default::default(),
    };
    let env = Env::real();
    let replay = Replay::bind(config, env.clone()).await.unwrap();
    let address = replay.local_addr();
    let port = address.rsplit(':').next().unwrap().to_owned();
    RunningReplay {
        address,
        port,
        _task: env.spawn(replay.serve()),
    }
}

impl RunningReplay {
    /// Starts a stock server as this replay's replica.
    pub async fn replica(&self) -> Redis {
        Redis::start(&["--replicaof", &format!("127.0.0.1 {}", self.port)]).await
    }
}

/// Waits until the replay has reported `count` full syncs of the server to the journal.
pub async fn until_full_syncs_reported(journal: &FakeJournal, redis: &Redis, count: u64) {
    let address = format!("127.0.0.1:{}", redis.port);
    let report = || journal.reports().into_iter().find(|r| r.address == address);
    let is_reported = async || report().is_some_and(|r| r.full_syncs == count);
    until(&format!("{count} full syncs are reported"), is_reported).await;
}
