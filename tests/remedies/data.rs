//! Problems of the data: compaction, quotas, replicas and archives.

mod archive;
mod compaction;
mod failed_commands;
mod replay;

use crate::deployment::{Deployment, SOON};
use redoubt_tests::sharded::Process;
use redoubt_tests::{eventually, try_connect, try_connect_as, try_query, words_of};

/// Changes the settings of all replays, and restarts them.
async fn restart_replays(deployment: &mut Deployment, change: impl Fn(&mut Process)) {
    deployment.restart_all(|cell| &mut cell.replay, change).await;
}

/// Runs a server's command at `port`. An empty `password` means none.
async fn send(port: u16, password: &str, command: &str) {
    eventually(&format!("{command:.60}"), SOON, || async {
        let mut conn = match password {
            "" => try_connect(port).await?,
            _ => try_connect_as(port, "", password).await?,
        };
        try_query::<redis::Value>(&mut conn, words_of(command)).await
    })
    .await;
}

/// Runs a command through the serving proxy.
async fn send_to_master(deployment: &Deployment, password: &str, command: &str) {
    send(
        deployment.cells[deployment.serving().await].port,
        password,
        command,
    )
    .await;
}

/// Writes a file, and returns its path.
fn write_file(dir: &tempfile::TempDir, name: &str, content: &str) -> String {
    let path = dir.path().join(name);
    std::fs::write(&path, content).unwrap();
    path.display().to_string()
}
