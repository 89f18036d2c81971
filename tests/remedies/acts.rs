//! The things that a client or an administrator does to a cell.

use crate::deployment::{Deployment, Mode, SOON};
use redoubt_tests::sharded::{CellOptions, ClusterClient, ShardCell};
use redoubt_tests::{NodeSet, ensure, eventually, words_of};
use std::path::PathBuf;
use std::time::Duration;
use tokio::process::Command;

/// Sends a command on a new connection, and follows `MOVED` in a shard. `""` stands for an empty argument, and `_` for a space.
pub(crate) async fn try_send(port: u16, line: &str) -> Result<(), String> {
    let words = Vec::from_iter(
        line.split(' ')
            .map(|word| word.trim_matches('"').replace('_', " ")),
    );
    let mut client = ClusterClient::new([port]);
    match tokio::time::timeout(Duration::from_secs(2), client.try_query::<()>(words)).await {
        Ok(reply) => reply.map_err(|error| error.to_string()),
        Err(_) => Err("no reply".to_owned()),
    }
}

/// Repeats a command until it succeeds.
pub(crate) async fn send(port: u16, line: &str) {
    eventually(line, SOON, || try_send(port, line)).await;
}

/// Waits until a health check of the cell's proxy has this status.
pub(crate) async fn wait_for_status(cell: &ShardCell, path: &str, status: u16) {
    let url = format!("http://127.0.0.1:{}{path}", cell.metrics_port);
    eventually(&format!("{status} for {url}"), SOON, || async {
        let mut curl = Command::new("curl");
        let output = curl
            .args(words_of("--silent --max-time 5 --write-out %{http_code}"))
            .arg(&url);
        let answer = String::from_utf8(output.output().await.unwrap().stdout).unwrap();
        ensure(answer.ends_with(&status.to_string()), answer)
    })
    .await;
}

/// Like [`Deployment::start`], after `change` has adjusted each cell.
pub(crate) async fn start_with(
    mode: Mode,
    options: CellOptions,
    change: impl FnMut(&mut ShardCell),
) -> Deployment {
    let mut deployment = Deployment::prepare(NodeSet::start("").await, mode, options).await;
    deployment.cells.iter_mut().for_each(change);
    deployment.start_cells().await;
    deployment.wait_until_well().await;
    deployment
}

/// A file system of 4 MB for a server's files. The test must have its own mount namespace.
pub(crate) struct SmallDisk(PathBuf);

impl SmallDisk {
    /// Gives the cell's server the disk for its next start.
    pub(crate) fn mount(cell: &mut ShardCell) {
        let dir = SmallDisk::of(cell).0;
        std::fs::create_dir(&dir).unwrap();
        let mut mount = std::process::Command::new("mount");
        assert!(
            mount
                .args(words_of("-t tmpfs -o size=4m tmpfs"))
                .arg(&dir)
                .status()
                .unwrap()
                .success()
        );
        cell.server.set_flag("--dir", dir.display());
    }

    pub(crate) fn of(cell: &ShardCell) -> SmallDisk {
        SmallDisk(cell.dir().join("disk"))
    }

    pub(crate) fn fill(&self) {
        std::fs::write(self.0.join("filler"), vec![0; 8 << 20]).unwrap_err();
    }

    pub(crate) fn free(&self) {
        std::fs::remove_file(self.0.join("filler")).unwrap();
    }
}

/// Returns a write that needs a new block of the append-only file.
pub(crate) fn large_write() -> String {
    format!("SET large {}", "x".repeat(20_000))
}

/// Gives the cell's server the `save` points that a server has by default.
pub(crate) fn save_by_default(cell: &mut ShardCell) {
    cell.server.remove_flag("--save");
}
