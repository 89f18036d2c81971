//! Runs three nodes and two cells. Each node and each cell can run either the earlier or the later version of Redoubt.
//!
//! Both versions get the same command lines, so the command lines use only flags that the earlier version knows.

use redoubt_client::Client;
use redoubt_tests::{
    CellPlan, CellProcesses, DEBUGGABLE, Launcher, Process, contains, eventually, free_port, journal_client,
    try_connect, try_query,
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

    /// Returns a launcher of this version, for the node or cell called `name`.
    fn launcher(&self, name: &str, dir: &Path) -> Launcher {
        println!("{name} starts: {} version", self.name);
        Launcher::new(dir).programs(&self.dir)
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

pub(super) struct Cluster {
    nodes: [Option<Process>; 3],
    cells: [Option<CellProcesses>; 2],
    node_ports: [u16; 3],
    endpoints: [String; 3],
    proxy_ports: [u16; 2],
    // This field must be dropped last, because the programs of a failed test print their logs from this directory.
    dir: tempfile::TempDir,
}

impl Cluster {
    pub(super) async fn start(version: &Version) -> Cluster {
        let node_ports = std::array::from_fn(|_| free_port());
        let mut cluster = Cluster {
            nodes: Default::default(),
            cells: Default::default(),
            node_ports,
            endpoints: node_ports.map(|port| format!("127.0.0.1:{port}")),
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

    pub(super) fn server_ports(&self) -> impl Iterator<Item = u16> {
        self.cells.iter().map(|cell| cell.as_ref().unwrap().server_port)
    }

    pub(super) fn start_node(&mut self, node: usize, version: &Version) {
        // Editlogs are small and none is retained, so each compaction trims the journal.
        let flags = "--segment-bytes 65536 --retain-seconds 0 --retain-bytes 0";
        let name = format!("journal-{node}");
        let launcher = version.launcher(&name, self.dir.path());
        self.nodes[node]
            .insert(launcher.node(&name, self.node_ports[node], flags))
            .start();
    }

    pub(super) async fn stop_node(&mut self, node: usize) {
        self.nodes[node].take().unwrap().stop_cleanly().await;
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

    async fn start_cell(&mut self, number: usize, version: &Version) {
        let name = format!("cell-{number}");
        let (dir, ports) = (
            self.dir.path().join(&name),
            [self.proxy_ports[number], free_port(), free_port()],
        );
        let plan = CellPlan::at(&name, &self.endpoints.join(","), ports);
        let cell = self.cells[number].insert(version.launcher(&name, &dir).cell(plan));
        cell.replay.remove_flag("--compact-dir");
        cell.replay.set_flag("--fold-dir", dir.display());
        cell.proxy.set_flag("--aside-dir", dir.display());
        // A new server must not find the file of its predecessor.
        cell.server
            .add_flags(&format!("{DEBUGGABLE} --dbfilename {}.rdb", ports[1]));
        cell.start().await;
    }

    /// Replaces a cell. The new server starts empty, so it has to load the journal's base.
    pub(super) async fn replace_cell(&mut self, number: usize, version: &Version) {
        let mut cell = self.cells[number].take().unwrap();
        cell.proxy.stop_cleanly().await;
        cell.server.kill().await;
        cell.replay.stop_cleanly().await;
        self.start_cell(number, version).await;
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
            for port in self.server_ports() {
                // A promotion closes this connection.
                let info_request = async {
                    let mut conn = try_connect(port).await?;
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
