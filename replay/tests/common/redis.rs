//! Runs stock redis-servers on loopback, each in a temporary directory. Dropping a server kills its process.

use redoubt_env::planted::patience;
use redoubt_test_server::{REDIS_SERVER, ServerProcess, ensure, eventually};
use std::process::Stdio;
use std::time::Duration;
use tokio::process::Command;

/// A running redis-server. Dropping it kills the process and removes its files.
pub struct Redis {
    pub port: u16,
    process: ServerProcess,
}

impl Redis {
    /// Starts a server with the extra command-line arguments `args`, and waits until it answers.
    pub async fn start(args: &[&str]) -> Redis {
        let process = ServerProcess::spawn(REDIS_SERVER, args, None);
        let port = process.port;
        let redis = Redis { port, process };
        redis.wait_until_ready().await;
        redis
    }

    async fn wait_until_ready(&self) {
        until("the server answers", async || {
            self.call(&["PING"]).await == "PONG"
        })
        .await;
    }

    /// Saves and stops the server, and starts it again on the same files.
    pub async fn restart(&mut self, args: &[&str]) {
        self.call(&["SHUTDOWN", "SAVE"]).await;
        while !self.process.has_exited() {
            tokio::time::sleep(Duration::from_millis(5)).await;
        }
        self.process.respawn(args);
        self.wait_until_ready().await;
    }

    /// Runs SAVE and returns the RDB file.
    pub async fn rdb(&self) -> Vec<u8> {
        assert_eq!(self.call(&["SAVE"]).await, "OK");
        self.process.rdb()
    }

    /// Runs one command and returns what redis-cli prints.
    pub async fn call(&self, args: &[&str]) -> String {
        let mut cli = Command::new("redis-cli");
        cli.args(["-p", &self.port.to_string()])
            .args(args)
            .stderr(Stdio::null())
            .kill_on_drop(true);
        let output = tokio::time::timeout(patience(Duration::from_secs(10)), cli.output()).await;
        String::from_utf8_lossy(&output.expect("redis-cli hung").unwrap().stdout)
            .trim()
            .to_owned()
    }

    /// Returns one field of `INFO replication`.
    pub async fn replication(&self, field: &str) -> String {
        let info = self.call(&["INFO", "replication"]).await;
        let found = info
            .lines()
            .find_map(|l| l.trim().strip_prefix(field)?.strip_prefix(':').map(str::to_owned));
        found.unwrap_or_default()
    }

    /// Waits until the server's link to its master is up and the server's replication offset equals `offset`.
    pub async fn wait_for_offset(&self, offset: u64) {
        let has_offset = async || {
            self.replication("master_link_status").await == "up"
                && self.replication("master_repl_offset").await == offset.to_string()
        };
        until(&format!("the replica holds {offset} bytes"), has_offset).await;
    }

    /// Counts the full syncs in the server's log.
    pub fn full_syncs(&self) -> usize {
        self.log().matches("Full resync from master").count()
    }

    /// Counts the partial resyncs in the server's log.
    pub fn partial_resyncs(&self) -> usize {
        self.log()
            .matches("Successful partial resynchronization with master")
            .count()
    }

    /// Returns the server's log.
    pub fn log(&self) -> String {
        self.process.log()
    }
}

/// Waits until `f` returns true.
///
/// # Panics
/// When that takes too long.
pub async fn until(description: &str, f: impl AsyncFn() -> bool) {
    let check = || async { ensure(f().await, "not yet") };
    eventually(description, Duration::from_secs(20), check).await;
}
