//! Runs the cells of the recovery tests. A cell has a password, knows all nodes, and knows no cluster id.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{CellPlan, CellProcesses, eventually, try_connect_as, try_exec, words_of};
use std::time::Duration;

pub(super) const SOON: Duration = Duration::from_secs(60);
pub(super) const PASSWORD: &str = "secret";

/// Prepares a cell. Its proxy saves a server in the folder `proxy` of the cell's directory, and its replay in the folder `replay`.
pub(super) fn prepare(plan: CellPlan) -> CellProcesses {
    let mut cell = plan.in_temp_dir();
    let (password_file, dir) = (cell.require_password(PASSWORD), cell.dir().to_owned());
    cell.server.set_flag("--masterauth", PASSWORD);
    cell.replay.set_flag("--compact", "off");
    cell.replay
        .set_flag("--replica-password-file", password_file.display());
    for (program, folder) in [(&mut cell.proxy, "proxy"), (&mut cell.replay, "replay")] {
        std::fs::create_dir(dir.join(folder)).unwrap();
        program.set_flag("--aside-dir", dir.join(folder).display());
    }
    cell
}

/// Kills the proxy and the replay. The server keeps running.
pub(super) async fn kill_programs(cell: &mut CellProcesses) {
    cell.proxy.kill().await;
    cell.replay.kill().await;
}

/// Repeats a command until the proxy acknowledges it.
pub(super) async fn write(cell: &CellProcesses, command: &str) {
    eventually("an acknowledged write", SOON, || async {
        let mut conn = try_connect_as(cell.port, "", PASSWORD).await?;
        try_exec(&mut conn, words_of(command)).await
    })
    .await;
}

/// Connects to the cell's own server.
pub(super) async fn direct(cell: &CellProcesses) -> MultiplexedConnection {
    eventually("the server", SOON, || {
        try_connect_as(cell.server_port, "", PASSWORD)
    })
    .await
}
