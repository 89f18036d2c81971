//! Runs three nodes, and two cells for each journal. Each node and each cell can run either the earlier or the later version of Redoubt.
//!
//! Both versions get the same command lines, so the command lines use only flags that the earlier version knows.

use redoubt_tests::{
    CellPlan, CellProcesses, DEBUGGABLE, LONG_LEASE, Launcher, Process, certificate, ensure, eventually,
    free_port, succeeded, try_connect, try_query, words_of,
};
use serde_json::Value;
use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::time::Duration;

pub(super) const SOON: Duration = Duration::from_secs(120);
/// Every other journal with cells is a shard.
pub(super) const DEFAULT: &str = "default";
/// The cells of a journal need the same peer port, so each has its own address. Clients reach all cells at 127.0.0.1.
const CELL_HOSTS: [&str; 2] = ["127.0.0.2", "127.0.0.3"];

/// The four programs of one commit.
#[derive(Clone)]
pub(super) struct Version {
    pub(super) name: &'static str,
    dir: PathBuf,
}

impl Version {
    pub(super) fn new(name: &'static str, dir: &Path) -> Version {
        let dir = std::path::absolute(dir).unwrap();
        Version { name, dir }
    }

    /// Returns a launcher of this version, for the program or cell called `name`.
    pub(super) fn launcher(&self, name: &str, dir: &Path) -> Launcher {
        println!("{name} starts: {} version", self.name);
        Launcher::new(dir).programs(&self.dir)
    }

    /// Runs `redoubt` in `dir`. Returns the exit code, stdout and stderr.
    pub(super) async fn redoubt(
        &self,
        dir: &Path,
        env: &[(&str, String)],
        line: &str,
    ) -> (i32, String, String) {
        let mut command = tokio::process::Command::new(self.dir.join("redoubt"));
        command.args(words_of(line)).envs(env.to_vec()).current_dir(dir);
        let output = tokio::time::timeout(2 * SOON, command.kill_on_drop(true).output()).await;
        let output = output.unwrap_or_else(|_| panic!("`redoubt {line}` does not end"));
        let (output, text) = (output.unwrap(), |bytes| String::from_utf8(bytes).unwrap());
        let code = output.status.code().unwrap_or(-1);
        (code, text(output.stdout), text(output.stderr))
    }
}

/// The index of the leading node, and the index of the serving cell.
pub(super) struct Roles {
    pub(super) leader: usize,
    pub(super) writer: usize,
}

/// The two cells of a journal, and the ports that stay when a cell is replaced.
struct Cells {
    running: [Option<CellProcesses>; 2],
    proxy_ports: [u16; 2],
    peer_port: u16,
}

pub(super) struct Cluster {
    /// Further flags for the nodes that start from now on.
    pub(super) node_flags: String,
    /// Further flags for the replays that start from now on.
    pub(super) replay_flags: String,
    nodes: [Option<Process>; 3],
    cells: BTreeMap<&'static str, Cells>,
    node_ports: [u16; 3],
    has_tls: bool,
    // This field must be dropped last, because the programs of a failed test print their logs from this directory.
    dir: tempfile::TempDir,
}

impl Cluster {
    /// Prepares a cluster without TLS, and starts nothing.
    fn new() -> Cluster {
        Cluster {
            node_flags: String::new(),
            replay_flags: String::new(),
            nodes: Default::default(),
            cells: BTreeMap::new(),
            node_ports: std::array::from_fn(|_| free_port()),
            has_tls: false,
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Prepares a cluster with its own CA, and starts nothing. Each program gets a certificate with only the role that it needs.
    pub(super) async fn with_tls(cli: &Version) -> Cluster {
        let mut cluster = Cluster::new();
        let ([first, second], others) = (CELL_HOSTS, "--front front --reader reader --mirror mirror");
        let line = format!("certs tls --node 127.0.0.1 --cell {first} --cell {second} {others}");
        succeeded(cli.redoubt(cluster.dir(), &[], &line).await);
        cluster.has_tls = true;
        cluster
    }

    /// Starts a cluster without TLS, and waits until its journal `default` is healthy.
    pub(super) async fn start(version: &Version) -> Cluster {
        let mut cluster = Cluster::new();
        // Editlogs are small and none is retained, so each compaction trims the journal.
        cluster.node_flags = "--editlog-bytes 65536 --retain-seconds 0 --retain-bytes 0".to_owned();
        cluster.start_nodes(version).await;
        cluster.start_cells(DEFAULT, [version; 2]).await;
        cluster.wait_until_healthy(DEFAULT, version).await;
        cluster
    }

    pub(super) fn dir(&self) -> &Path {
        self.dir.path()
    }

    pub(super) fn addresses(&self) -> [String; 3] {
        self.node_ports.map(|port| format!("127.0.0.1:{port}"))
    }

    pub(super) fn proxy_ports(&self, journal: &str) -> [u16; 2] {
        self.cells[journal].proxy_ports
    }

    pub(super) fn peer_port(&self, journal: &str) -> u16 {
        self.cells[journal].peer_port
    }

    pub(super) fn server_ports(&self, journal: &str) -> [u16; 2] {
        let cells = self.cells[journal].running.each_ref();
        cells.map(|cell| cell.as_ref().unwrap().server_port)
    }

    /// Returns the variables that name the nodes and, with TLS, the certificate of `owner`.
    pub(super) fn variables(&self, owner: &str) -> Vec<(&'static str, String)> {
        let mut variables = vec![("REDOUBT_ENDPOINTS", self.addresses().join(","))];
        if self.has_tls {
            variables.extend(certificate(&self.dir().join("tls"), owner).variables());
        }
        variables
    }

    /// Starts and bootstraps all nodes.
    pub(super) async fn start_nodes(&mut self, version: &Version) {
        (0..3).for_each(|node| self.start_node(node, version));
        self.run(version, "bootstrap").await;
    }

    pub(super) fn start_node(&mut self, node: usize, version: &Version) {
        let name = format!("journal-{node}");
        let launcher = version.launcher(&name, self.dir());
        let mut process = launcher.node(&name, self.node_ports[node], &self.node_flags);
        process.env = self.variables("node-127.0.0.1");
        self.nodes[node].insert(process).start();
    }

    pub(super) async fn stop_node(&mut self, node: usize) {
        self.nodes[node].take().unwrap().stop_cleanly().await;
    }

    /// Restarts a node with its data.
    pub(super) async fn restart_node(&mut self, node: usize, version: &Version) {
        self.stop_node(node).await;
        self.start_node(node, version);
        self.wait_until_healthy(DEFAULT, version).await;
    }

    pub(super) async fn wipe_and_replace(&mut self, node: usize, version: &Version, cli: &Version) {
        let (name, address) = (format!("journal-{node}"), &self.addresses()[node]);
        self.stop_node(node).await;
        std::fs::remove_dir_all(self.dir().join(&name)).unwrap();
        self.start_node(node, version);
        self.run_until_success(cli, &format!("member replace {name} {address} --timeout 2m"))
            .await;
    }

    /// Starts both cells of a journal, and kills its earlier cells.
    pub(super) async fn start_cells(&mut self, journal: &'static str, versions: [&Version; 2]) {
        let cells = Cells {
            running: Default::default(),
            proxy_ports: std::array::from_fn(|_| free_port()),
            peer_port: free_port(),
        };
        self.cells.insert(journal, cells);
        for (number, version) in versions.into_iter().enumerate() {
            self.start_cell(journal, number, version).await;
        }
    }

    async fn start_cell(&mut self, journal: &str, number: usize, version: &Version) {
        let (name, host) = (format!("{journal}-cell-{number}"), CELL_HOSTS[number]);
        let ports @ [port, server_port, _] = [self.proxy_ports(journal)[number], free_port(), free_port()];
        let mut plan = CellPlan::at(&name, &self.addresses().join(","), ports).journal(journal);
        if journal != DEFAULT {
            plan.description.shard_buses = Some((free_port().into(), free_port().into()));
        }
        if self.has_tls {
            // Nothing listens at the advertised address, so the other proxies must use the peer port.
            plan.description.advertise = Some(format!("{host}:{port}"));
            plan.description.peer_listen = Some(format!("{host}:{}", self.peer_port(journal)));
        }
        let mut cell = version.launcher(&name, &self.dir().join(&name)).cell(plan);
        for process in [&mut cell.proxy, &mut cell.replay] {
            process.env.extend(self.variables(&format!("cell-{host}")));
        }
        cell.proxy.add_flags(LONG_LEASE);
        cell.replay.add_flags(&self.replay_flags);
        // A new server must not find the files of its predecessor.
        cell.server.add_flags(&format!(
            "{DEBUGGABLE} --dbfilename {server_port}.rdb --cluster-config-file {server_port}.conf"
        ));
        cell.start().await;
        self.cells.get_mut(journal).unwrap().running[number] = Some(cell);
    }

    /// Replaces a cell. The new server starts empty, so it has to load the journal's base.
    pub(super) async fn replace_cell(&mut self, journal: &str, number: usize, version: &Version) {
        let mut cell = self.cells.get_mut(journal).unwrap().running[number]
            .take()
            .unwrap();
        cell.proxy.stop_cleanly().await;
        cell.server.kill().await;
        cell.replay.stop_cleanly().await;
        self.start_cell(journal, number, version).await;
    }

    pub(super) async fn compact(&self, journal: &str, cli: &Version) {
        self.run(cli, &format!("compact --journal {journal} --timeout 2m"))
            .await;
        // Wait until the replay has reported its success. If the test stopped the replay earlier, the compaction would stay assigned to
        // that replay, and the next compaction would fail.
        eventually("the compaction's end", SOON, || async {
            let status = self.status(journal, cli).await?;
            ensure(!status.contains(r#""folding""#), status)
        })
        .await;
    }

    /// Waits for a healthy journal, then makes the standby the writer.
    pub(super) async fn hand_over(&self, journal: &str, cli: &Version) {
        self.wait_until_healthy(journal, cli).await;
        self.run(cli, &format!("failover --journal {journal}")).await;
    }

    /// Runs a command of `redoubt` as the administrator. The command must succeed. Returns its stdout.
    pub(super) async fn run(&self, cli: &Version, line: &str) -> String {
        let command = format!("{} redoubt {line}", cli.name);
        let out = self.try_run("admin", cli, line).await;
        let out = out.unwrap_or_else(|output| panic!("{command} failed: {output}"));
        println!("{command}: {}", out.lines().last().unwrap_or_default());
        out
    }

    /// Repeats an administrator's command that fails while a node is slow to answer, or while a mirror lags.
    pub(super) async fn run_until_success(&self, cli: &Version, line: &str) {
        let command = format!("{} redoubt {line}", cli.name);
        let out = eventually(&command, SOON, || self.try_run("admin", cli, line)).await;
        println!("{command}: {}", out.lines().last().unwrap_or_default());
    }

    /// Runs a command of `redoubt` with the certificate of `owner`.
    pub(super) async fn try_run(&self, owner: &str, cli: &Version, line: &str) -> Result<String, String> {
        match cli.redoubt(self.dir(), &self.variables(owner), line).await {
            (0, out, _) => Ok(out),
            (code, out, err) => Err(format!("exit code {code}: {out}{err}")),
        }
    }

    pub(super) async fn status(&self, journal: &str, cli: &Version) -> Result<String, String> {
        self.try_run(
            "reader",
            cli,
            &format!("status --journal {journal} --output json"),
        )
        .await
    }

    /// Waits until `redoubt health` calls every journal well.
    pub(super) async fn wait_until_well(&self, cli: &Version) {
        eventually("the verdict `well`", SOON, || {
            self.try_run("reader", cli, "health")
        })
        .await;
    }

    /// Waits until all nodes have caught up and hold the base, one cell serves, and the other cell could take over. The leader must have
    /// recent reports from both proxies, and from the standby's replay.
    pub(super) async fn wait_until_healthy(&self, journal: &str, cli: &Version) -> Roles {
        let server_ports = self.server_ports(journal);
        eventually("a healthy cluster", SOON, || async {
            // After a cell has stopped, the leader still shows that cell's last report for a while. So also ask the servers directly.
            for port in server_ports {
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
            let out = self.status(journal, cli).await?;
            roles_if_healthy(&serde_json::from_str(&out).unwrap(), server_ports).ok_or(out)
        })
        .await
    }
}

fn roles_if_healthy(status: &Value, server_ports: [u16; 2]) -> Option<Roles> {
    let nodes = status["nodes"].as_array()?;
    let is_level = |node: &Value| node["follows"] == "level" && node["error"].is_null();
    let has_base = status["base"]["held_by"]
        .as_array()
        .is_none_or(|by| by.len() == 3);
    let recent = |list: &str| {
        let reports = status[list].as_array().into_iter().flatten();
        reports.filter(|report| report["age_ms"].as_u64().is_some_and(|age| age < 1500))
    };
    let number = |component: &Value| {
        component["name"]
            .as_str()?
            .rsplit('-')
            .next()?
            .parse::<usize>()
            .ok()
    };
    let leader = number(nodes.iter().find(|node| node["role"] == "leader")?)?;
    let writer = number(recent("cells").find(|cell| cell["writes"] == true)?)?;
    let has_standby = recent("cells").any(|cell| cell["writes"] == false && cell["unfit"].is_null());
    let standby_server = format!("127.0.0.1:{}", server_ports[1 - writer]);
    let has_replica = recent("replicas").any(|it| it["address"] == standby_server && it["state"] == "online");
    (nodes.iter().all(is_level) && has_base && has_standby && has_replica).then_some(Roles { leader, writer })
}
