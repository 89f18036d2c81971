//! Injects the faults of a server's own state, and the commands of an administrator who bypasses the proxy.

use super::{Injection, Target};
use crate::cluster::ServerSetup;
use crate::cluster::programs::SERVER_PORT;
use crate::machine::{self, host::Host};
use crate::plan::Kind;
use redoubt_resp_client::Connection;
use redoubt_server_model::Fault;
use std::time::Duration;

impl Injection {
    /// Sends `commands` at once, and waits a moment for the first reply.
    async fn send_to_server(&self, commands: &[&[&str]]) {
        self.send_to_server_on(self.host, commands).await;
    }

    pub(super) async fn send_to_server_on(&self, host: Host, commands: &[&[&str]]) {
        let (env, address) = (&self.cluster.env, format!("{}:{SERVER_PORT}", host.ip()));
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
        self.cluster.has_direct_role_changes.set(true);
        self.send_to_server(commands).await;
        self.last().await;
        // A proxy does not touch a server whose history it does not know. So the administrator restarts the server.
        cell.server.kill();
    }

    /// Closes the capture link, and writes more than the backlog holds. The proxy can't capture that write.
    pub(super) async fn overrun_backlog(&self) {
        if let Target::Cell(cell) = self.target {
            self.begin(&format!("{} overruns its backlog", cell.server.name));
            let value = "v".repeat(48 * 1024);
            self.send_to_server(&[
                &["MULTI"],
                &["CONFIG", "SET", "repl-backlog-size", "16384"],
                &["CLIENT", "KILL", "TYPE", "replica"],
                &["SET", "overrun", &value, "PX", "500"],
                &["EXEC"],
            ])
            .await;
        }
    }

    /// Lets a client's script write a key that the stream lacks.
    pub(super) async fn write_unreplicated(&self) {
        let (journal, fails) = (self.journal, self.fault.kind == Kind::FailingWrite);
        self.begin(&format!(
            "the master of {} gets {:?}",
            journal.name, self.fault.kind
        ));
        let _may_get_no_answer = crate::repairs::write(self.cluster, journal, self.fault.number, fails).await;
    }

    pub(super) async fn evict_keys(&self) {
        if let Target::Cell(cell) = self.target
            && let Some(server) = cell.model.get()
        {
            self.begin(&format!("{} evicts keys", cell.server.name));
            server.begin_fault(Fault::Eviction);
            self.last().await;
            server.end_fault(Fault::Eviction);
        }
    }

    /// Holds the master's stream back for a moment, as if the proxy's capture were slower than its clients.
    pub(super) async fn stall_stream(&mut self) {
        if let Target::Cell(cell) = self.target
            && let Some(server) = cell.model.get()
        {
            let time = self.random.millis(64..=2047);
            self.begin(&format!("the stream of {} stalls for {time:?}", cell.server.name));
            server.begin_fault(Fault::StalledReplicas);
            self.cluster.env.sleep(time).await;
            server.end_fault(Fault::StalledReplicas);
        }
    }

    pub(super) async fn start_unfit_server(&mut self) {
        let setups = match self.cluster.setup.is_sharded {
            true => [
                "--bind 0.0.0.0",
                "--cluster-node-timeout 15000",
                "--cluster-replica-no-failover no",
            ]
            .map(ServerSetup::Unfit),
            false => [
                ServerSetup::Unfit("--databases 15"),
                ServerSetup::Unfit("--replica-ignore-maxmemory no"),
                ServerSetup::TooOld,
            ],
        };
        let setup = self.random.pick(&setups);
        self.misconfigure_server(setup).await;
    }

    /// Starts a server with wrong arguments. [`crate::check::masters`] checks what the proxy does with it.
    pub(super) async fn misconfigure_server(&self, setup: ServerSetup) {
        let Target::Cell(cell) = self.target else {
            return;
        };
        // The first master decides which servers are fit.
        let has_served = cell
            .model
            .get()
            .is_some_and(|_| self.journal.record.lock().has_data());
        if !has_served || cell.server_setup.get() != ServerSetup::Usual {
            return;
        }
        self.begin(&format!("{} starts again as {setup:?}", cell.server.name));
        cell.server_setup.set(setup);
        cell.server.kill();
        cell.model.set(None);
        machine::count("a server has wrong arguments");
        self.last().await;
        cell.server_setup.set(ServerSetup::Usual);
        cell.server.kill();
    }

    /// Fails the snapshot or the AOF of one server process.
    pub(super) async fn fail_persistence(&self, fault: Fault) {
        let Target::Cell(cell) = self.target else {
            return;
        };
        let Some(server) = cell.model.get() else {
            return;
        };
        self.begin(&format!("{} gets {fault:?}", cell.server.name));
        // A replica ends at its master's next write, if its proxy has not changed its settings yet.
        cell.server.may_fail.set(true);
        server.begin_fault(fault);
        self.last().await;
        server.end_fault(fault);
    }

    /// Lets all servers of the journal reach `maxmemory`.
    pub(super) async fn exhaust_memory(&self) {
        let journal = self.journal;
        let servers = || {
            journal
                .cells
                .get()
                .into_iter()
                .filter_map(|cell| cell.model.get())
        };
        self.begin(&format!("the servers of {} have no memory left", journal.name));
        *journal.memory_faults.lock() += 1;
        servers().for_each(|server| server.begin_fault(Fault::OutOfMemory));
        self.last().await;
        *journal.memory_faults.lock() -= 1;
        servers().for_each(|server| server.end_fault(Fault::OutOfMemory));
    }
}
