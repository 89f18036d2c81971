//! Runs two cells beside a stock master with a replica, and gives both systems the same data.

use crate::proxy::compare::generate::SentCommand;
use crate::proxy::compare::values::LIBRARIES;
use crate::support::LONG_LEASE;
use crate::support::read_ports::{Mode, ReadPorts, wait_for_replica};
use redoubt_tests::{Options, Server, connect, exec, words_of};
use std::path::Path;

/// The first user has few rights. It may run `EVAL` but not `EVAL_RO`.
const USERS: [&str; 2] = [
    "ACL SETUSER reader on >pw ~k +get +eval +@connection +@transaction",
    "ACL SETUSER single on >pw ~* +@all -multi",
];
/// The keys of the fixed conversations, and keys that the generator's own writes lack.
const WRITES: [&str; 9] = [
    "SET k 1",
    "HSET h f 1",
    "RPUSH l a b c",
    "XADD x 1-1 f v",
    "XGROUP CREATE x g 0",
    "XREADGROUP GROUP g c STREAMS x >",
    "XREADGROUP GROUP g c STREAMS x 0",
    "SET n:0 expiring EX 1000000",
    "COPY k s:0 DB 1",
];
/// The length of a key that has itself as its value.
pub(super) const LONG_KEY_BYTES: usize = 8000;

pub(super) struct Systems {
    pub(super) cells: ReadPorts,
    pub(super) replica: Server,
    master: Server,
    mode: Mode,
}

impl Systems {
    pub(super) async fn start(mode: Mode, server: &Path) -> Systems {
        let master = Server::start_debuggable(server, &["--repl-diskless-sync-delay", "0"]).await;
        let replicaof = ["--replicaof", "127.0.0.1", &master.port.to_string()];
        let replica = Server::start_debuggable(server, &replicaof).await;
        let options = Options::default().server(server).flags("proxy", LONG_LEASE);
        let cells = ReadPorts::start(mode, options).await;
        wait_for_replica(master.port, replica.port).await;
        // A stock master does not replicate its users.
        for user in USERS {
            exec(&mut replica.connect().await, words_of(user)).await;
        }
        let systems = Systems {
            cells,
            replica,
            master,
            mode,
        };
        let long_key = "k".repeat(LONG_KEY_BYTES);
        let mut writes = vec![vec!["SET", &long_key, &long_key]];
        writes.extend(USERS.map(words_of));
        writes.extend(LIBRARIES[..3].iter().map(|code| vec!["FUNCTION", "LOAD", code]));
        writes.extend(WRITES.map(words_of));
        let writes = Vec::from_iter(writes.iter().map(|words| SentCommand::from_words(words)));
        systems.write(&writes).await;
        systems.cells.wait_for_standby().await;
        systems
    }

    /// Sends commands to both masters, and waits until reads must show them. Current reads must do so at once.
    pub(super) async fn write(&self, commands: &[SentCommand]) {
        let mut pipeline = redis::pipe();
        for sent in commands {
            pipeline.add_command(redis::Cmd::new().arg(&sent.args).clone());
            // Redis 7.0 does not replicate how many entries a group has read. The generator's groups read only the first entry.
            if sent.name == "xreadgroup" {
                let (key, group) = (&sent.args[sent.args.len() - 2], &sent.args[2]);
                pipeline
                    .cmd("XGROUP")
                    .arg(("SETID", key, group, "1-1", "ENTRIESREAD", 1));
            }
        }
        // `PFCOUNT` stores its result in the value, on the server that runs it. After this, every server has the same value.
        for key in ["p:0", "p:1", "p:2"] {
            pipeline.cmd("PFCOUNT").arg(key);
        }
        pipeline
            .exec_async(&mut self.master.connect().await)
            .await
            .unwrap();
        wait_for_replica(self.master.port, self.replica.port).await;
        let mut proxy = connect(self.cells.serving.clients).await;
        pipeline.exec_async(&mut proxy).await.unwrap();
        if self.mode == Mode::MayBeOld {
            self.cells.wait_for_standby().await;
        }
    }
}
