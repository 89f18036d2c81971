//! Runs three nodes and two cells. Each node and each cell can run either the earlier or the later version of Redoubt.
//!
//! Both versions get the same command lines, so the command lines use only flags that the earlier version knows.

use redoubt_client::Client;
use redoubt_tests::{
    Program, Server, contains, eventually, free_address, free_port, journal_client, try_connect, try_query,
    words_of,
};
use redoubt_types::JournalName;
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const SOON: Duration = Duration::from_secs(120);

/// The four programs of one commit.
#[derive(Clone)]
pub(super) struct Version {
    name: &'static str,
    dir: PathBuf,
}

impl Version {
    pub(super) fn new(name: &'static str, dir: &Path) -> Version {
        let dir = std::path::absolute(dir).unwrap();
        Version { name, dir }
    }

    /// Returns the path of `redoubt-KIND`.
    pub(super) fn program(&self, kind: &str) -> String {
        format!("{}/redoubt-{kind}", self.dir.display())
    }

    pub(super) async fn has_node_flag(&self, flag: &str) -> bool {
        let help = tokio::process::Command::new(self.program("journal"))
            .arg("--help")
            .output()
            .await;
        contains(&help.unwrap().stdout, flag.as_bytes())
    }
}

/// The index of the leading node, and the index of the serving cell.
pub(super) struct Roles {
    pub(super) leader: usize,
    pub(super) writer: usize,
}

struct Cell {
    proxy: Program,
    server: Server,
    replay: Program,
}

pub(super) struct Cluster {
    nodes: [Option<Program>; 3],
    cells: [Option<Cell>; 2],
    endpoints: [String; 3],
    proxy_ports: [u16; 2],
    // This field must be dropped last, because the programs of a failed test print their logs from this directory.
    dir: tempfile::TempDir,
}

impl Cluster {
    pub(super) async fn start(version: &Version) -> Cluster {
        let mut cluster = Cluster {
            nodes: Default::default(),
            cells: Default::default(),
            endpoints: std::array::from_fn(|_| free_address()),
            proxy_ports: std::array::from_fn(|_| free_port()),
            dir: tempfile::tempdir().unwrap(),
        };
        for node in 0..3 {
            cluster.start_node(node, version);
        }
        cluster.run(version, &["bootstrap"]).await;
        for cell in 0..2 {
            cluster.start_cell(cell, version).await;
        }
        cluster.wait_until_healthy(version).await;
        cluster
    }

    pub(super) fn proxy_port(&self, cell: usize) -> u16 {
        self.proxy_ports[cell]
    }

    pub(super) fn servers(&self) -> impl Iterator<Item = &Server> {
        self.cells.iter().map(|cell| &cell.as_ref().unwrap().server)
    }

    pub(super) fn start_node(&mut self, node: usize, version: &Version) {
        // Editlogs are small and none is retained, so each compaction trims the journal.
        let flags = format!(
            "--listen {} --segment-bytes 65536 --retain-seconds 0 --retain-bytes 0",
            self.endpoints[node]
        );
        self.nodes[node] = Some(self.spawn(version, "journal", node, "--dir", &flags));
    }

    pub(super) async fn stop_node(&mut self, node: usize) {
        stop(self.nodes[node].take().unwrap()).await;
    }

    pub(super) async fn wipe_and_replace(&mut self, node: usize, version: &Version, cli: &Version) {
        let name = format!("journal-{node}");
        self.stop_node(node).await;
        std::fs::remove_dir_all(self.dir.path().join(&name)).unwrap();
        self.start_node(node, version);
        let (client, address) = (self.client(JournalName::DEFAULT), &self.endpoints[node]);
        eventually("the empty node", SOON, || client.identify(address)).await;
        self.run(cli, &["member", "replace", &name, address, "--timeout", "2m"])
            .await;
    }

    pub(super) fn client(&self, journal: &str) -> Client {
        self.client_of(0..3, journal)
    }

    pub(super) fn client_of(&self, nodes: std::ops::Range<usize>, journal: &str) -> Client {
        journal_client(&self.endpoints[nodes], journal)
    }

    async fn start_cell(&mut self, cell: usize, version: &Version) {
        let (endpoints, port) = (self.endpoints.join(","), free_port().to_string());
        let flags = format!("--endpoints {endpoints} --listen 127.0.0.1:{port}");
        let replay = self.spawn(version, "replay", cell, "--fold-dir", &flags);
        let line = format!("--replicaof 127.0.0.1 {port} --repl-diskless-sync-delay 0");
        let server = Server::start(&words_of(&line)).await;
        let flags = format!(
            "--endpoints {endpoints} --listen 127.0.0.1:{} --upstream {} --replay 127.0.0.1:{port}",
            self.proxy_ports[cell],
            server.address()
        );
        let proxy = self.spawn(version, "proxy", cell, "--aside-dir", &flags);
        self.cells[cell] = Some(Cell {
            proxy,
            server,
            replay,
        });
    }

    /// Replaces a cell. The new server starts empty, so it has to load the journal's base.
    pub(super) async fn replace_cell(&mut self, cell: usize, version: &Version) {
        let Cell {
            proxy,
            server,
            replay,
        } = self.cells[cell].take().unwrap();
        stop(proxy).await;
        drop(server);
        stop(replay).await;
        self.start_cell(cell, version).await;
    }

    /// Starts `redoubt-KIND`. Its name, directory and log are the same in every version.
    fn spawn(&self, version: &Version, kind: &str, number: usize, dir_flag: &str, flags: &str) -> Program {
        let name = format!("{kind}-{number}");
        println!("{name} starts: {} version", version.name);
        let dir = self.dir.path().join(&name);
        std::fs::create_dir_all(&dir).unwrap();
        let mut args = vec!["--name", &name, dir_flag, dir.to_str().unwrap()];
        args.extend(flags.split(' '));
        Program::start(&version.program(kind), &args, &dir.with_extension("log"))
    }

    pub(super) async fn compact(&self, cli: &Version) {
        self.run(cli, &["compact", "--timeout", "2m"]).await;
        // Wait until the replay has reported its success. If the test stopped the replay earlier, the compaction would stay assigned to
        // that replay, and the next compaction would fail.
        eventually("the compaction's end", SOON, || async {
            let status = self.try_run(cli, &["status", "--output", "json"]).await?;
            match status.contains(r#""folding""#) {
                true => Err(status),
                false => Ok(()),
            }
        })
        .await;
    }

    /// Waits for a healthy cluster, then makes the standby the writer.
    pub(super) async fn hand_over(&self, cli: &Version) {
        self.wait_until_healthy(cli).await;
        self.run(cli, &["failover"]).await;
    }

    /// Runs a command of `redoubt` that must succeed.
    pub(super) async fn run(&self, cli: &Version, args: &[&str]) {
        let command = format!("{} redoubt {}", cli.name, args[0]);
        match self.try_run(cli, args).await {
            Ok(out) => println!("{command}: {}", out.lines().last().unwrap_or_default()),
            Err(output) => panic!("{command} failed: {output}"),
        }
    }

    async fn try_run(&self, cli: &Version, args: &[&str]) -> Result<String, String> {
        let mut command = tokio::process::Command::new(cli.dir.join("redoubt"));
        command
            .args(args)
            .args(["--endpoints", &self.endpoints.join(",")]);
        let output = tokio::time::timeout(2 * SOON, command.kill_on_drop(true).output()).await;
        let output = output
            .unwrap_or_else(|_| panic!("`redoubt {}` does not end", args[0]))
            .unwrap();
        let out = String::from_utf8_lossy(&output.stdout).into_owned();
        match output.status.success() {
            true => Ok(out),
            false => Err(out + &String::from_utf8_lossy(&output.stderr)),
        }
    }

    /// Waits until all nodes have caught up and hold the base, one cell serves, and the other cell could take over.
    pub(super) async fn wait_until_healthy(&self, cli: &Version) -> Roles {
        eventually("a healthy cluster", SOON, || async {
            // After a cell has stopped, the leader still shows that cell's last report for a while. So also ask the servers directly.
            for server in self.servers() {
                // A promotion closes this connection.
                let info_request = async {
                    let mut conn = try_connect(server.port).await?;
                    try_query::<String>(&mut conn, ("INFO", "replication")).await
                };
                let info = info_request.await.map_err(|e| e.to_string())?;
                if info.contains("master_link_status:down") {
                    return Err(info);
                }
            }
            let out = self.try_run(cli, &["status", "--output", "json"]).await?;
            roles_if_healthy(&serde_json::from_str(&out).unwrap()).ok_or(out)
        })
        .await
    }
}

fn roles_if_healthy(status: &Value) -> Option<Roles> {
    let (nodes, cells) = (status["nodes"].as_array()?, status["cells"].as_array()?);
    let is_level = |node: &Value| node["follows"] == "level" && node["error"].is_null();
    let has_base = status["base"]["held_by"]
        .as_array()
        .is_none_or(|by| by.len() == 3);
    let mut fresh = cells
        .iter()
        .filter(|cell| cell["age_ms"].as_u64().is_some_and(|age| age < 1500));
    let writer = fresh.clone().find(|cell| cell["writes"] == true)?;
    let has_standby = fresh.any(|cell| cell["writes"] == false && cell["unfit"].is_null());
    let leader = nodes.iter().find(|node| node["role"] == "leader")?;
    let number = |component: &Value| {
        component["name"]
            .as_str()?
            .rsplit('-')
            .next()?
            .parse::<usize>()
            .ok()
    };
    (nodes.iter().all(is_level) && has_base && has_standby).then_some(Roles {
        leader: number(leader)?,
        writer: number(writer)?,
    })
}

/// Sends SIGTERM. Asserts that the program was still running, and that it exits cleanly.
async fn stop(mut program: Program) {
    assert!(!program.has_ended(), "a program ended by itself");
    let log = program.log();
    let status = program.stop().await;
    assert!(status.success(), "a program ended with {status}:\n{log}");
}
