//! Injects the commands of an administrator who bypasses the proxy, and connects to a cell's server.

use super::{Injection, Target};
use crate::cluster::programs::SERVER_PORT;
use redoubt_resp_client::Connection;
use std::time::Duration;

impl Injection {
    /// Sends `commands` at once, and waits a moment for the first reply.
    async fn send_to_server(&self, commands: &[&[&str]]) {
        let (env, address) = (&self.cluster.env, format!("{}:{SERVER_PORT}", self.host.ip()));
        let send = async {
            let mut connection = Connection::new(env.net().connect(&address).await?, 4096);
            connection.send(commands).await?;
            connection.reply().await
        };
        let _may_fail = env.timeout(Duration::from_secs(1), send).await;
    }

    pub(super) async fn kill_capture_link(&self) {
        if let Target::Cell(cell) = self.target {
            self.begin(&format!("{} closes the links of its replicas", cell.server.name));
            self.send_to_server(&[&["CLIENT", "KILL", "TYPE", "replica"]])
                .await;
        }
    }

    /// Makes a server the replica of an address at which nobody listens. In half of the cases, the server is then promoted again.
    pub(super) async fn demote_server(&mut self) {
        let Target::Cell(cell) = self.target else {
            return;
        };
        let commands: &[&[&str]] = &[&["REPLICAOF", "10.0.9.9", "1"], &["REPLICAOF", "NO", "ONE"]];
        let commands = &commands[..self.random.pick(&[1, 2])];
        self.begin(&format!("{} gets {commands:?}", cell.server.name));
        self.send_to_server(commands).await;
        self.last().await;
        // A proxy does not touch a server whose history it does not know. So the administrator restarts the server.
        cell.server.kill();
    }
}
