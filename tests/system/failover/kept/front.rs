//! A front or a standby answers or closes within its deadline, and says why it is not ready.

use super::{SOON, call, client_of, keeping_cells, wait_for_roles, wait_for_route};
use redoubt_tests::{
    CellPlan, DevCluster, NodeSet, Options, Program, RawClient, assert_contains, ensure, eventually,
    free_port, isolated, on_path, redoubt, succeeded, wait_for_successor, words_of,
};
use rustix::process::Signal;
use std::process::Command;
use std::time::Duration;

const SHORT_DEADLINE: &str = "--release-deadline-ms 3200";
/// Only the default deadline would take longer. The simulator checks how exactly a front keeps its deadline.
const IN_TIME: Duration = Duration::from_secs(9);

/// A front that no supervisor runs.
pub(crate) struct Front {
    pub(crate) port: u16,
    pub(crate) metrics: u16,
    program: Program,
    _dir: tempfile::TempDir,
}

impl Front {
    pub(crate) async fn start(endpoints: &str, flags: &str) -> Front {
        Front::start_at("127.0.0.1", endpoints, flags).await
    }

    pub(crate) async fn start_at(host: &str, endpoints: &str, flags: &str) -> Front {
        let (port, metrics, dir) = (free_port(), free_port(), tempfile::tempdir().unwrap());
        let line = format!(
            "--front --listen {host}:{port} --metrics 127.0.0.1:{metrics} --endpoints {endpoints} {flags}"
        );
        let program = Program::start(
            "redoubt-proxy",
            &words_of(line.trim_end()),
            &dir.path().join("front.log"),
        );
        eventually("the front's port", SOON, || {
            tokio::net::TcpStream::connect(("127.0.0.1", metrics))
        })
        .await;
        wait_for_route(metrics, "/ready", 200).await;
        Front {
            port,
            metrics,
            program,
            _dir: dir,
        }
    }

    /// Returns a client that has been served.
    pub(crate) async fn client(&self) -> RawClient {
        let mut client = RawClient::connect(self.port).await;
        call(&mut client, "EXISTS nothing", ":0\r\n").await;
        client
    }

    pub(crate) async fn wait_for_reason(&self, reason: &str) {
        eventually(reason, SOON, || async {
            let response = wait_for_route(self.metrics, "/ready", 503).await;
            ensure(response.contains(reason), response)
        })
        .await;
    }

    async fn wait_for_log(&self, text: &str) {
        eventually(text, SOON, || async {
            ensure(self.program.log().contains(text), self.program.log())
        })
        .await;
    }
}

fn run(line: &str) -> String {
    let words = words_of(line);
    let output = Command::new(on_path(words[0]))
        .args(&words[1..])
        .output()
        .unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    String::from_utf8(output.stdout).unwrap()
}

/// The log gets a reason only after it has lasted for 3 s, so this test takes about 10 s.
#[tokio::test]
async fn a_front_names_lost_nodes_and_a_recovery() {
    let mut nodes = NodeSet::start("").await;
    let mut cell = CellPlan::new("cell-1", &nodes.endpoints()).in_temp_dir();
    cell.start().await;
    let front = Front::start(&nodes.endpoints(), SHORT_DEADLINE).await;
    let mut client = front.client().await;
    nodes.kill_all().await;
    front.wait_for_reason("reaches no quorum").await;
    succeeded(
        redoubt(&[
            "recover",
            nodes.data_dir(0).to_str().unwrap(),
            "--force-new-cluster",
            "--accept-loss",
        ])
        .await,
    );
    nodes.start_node(0);
    cell.proxy.kill().await;
    cell.start().await;
    cell.wait_until_serving().await;
    client.send(&[b"SET", b"k", b"v"]).await;
    client
        .assert_closed_without_data(IN_TIME, "a client of the former cluster")
        .await;
    front.wait_for_reason("restart the front").await;
    front.wait_for_log("restart the front").await;
}

#[tokio::test]
async fn a_front_gives_up_a_frozen_cell_without_a_standby() {
    let mut cluster = DevCluster::start(Options::default().replicas(0)).await;
    let front = Front::start(&cluster.endpoints().join(","), SHORT_DEADLINE).await;
    let (mut reads, mut blocks) = (front.client().await, front.client().await);
    blocks.send(&[b"BLPOP", b"jobs", b"0"]).await;
    cluster.signal("proxy-1", Signal::STOP);
    reads.send(&[b"GET", b"k"]).await;
    tokio::join!(
        reads.assert_closed_without_data(IN_TIME, "a read"),
        blocks.assert_closed_without_data(IN_TIME, "a blocked client")
    );
    front.wait_for_reason("has expired").await;
    cluster.signal("proxy-1", Signal::CONT);
    wait_for_route(front.metrics, "/ready", 200).await;
    front.client().await;
    cluster.down().await;
}

#[tokio::test]
async fn a_read_survives_a_firewall_that_forgets_connections() {
    if isolated().is_none() {
        return;
    }
    let mut cluster = DevCluster::start(keeping_cells().flags("proxy", SHORT_DEADLINE)).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let front = Front::start(&cluster.endpoints().join(","), SHORT_DEADLINE).await;
    let mut clients = [front.client().await, client_of(&cluster, standby.proxy).await];
    let port = cluster.port(serving.proxy);
    let sockets = run(&format!("ss -Htn state established dport {port}"));
    // This client's link stays alive, so it may wait beyond the deadline.
    let mut blocks = front.client().await;
    blocks.send(&[b"BLPOP", b"jobs", b"4"]).await;
    run("ip rule add pref 2 lookup local");
    run("ip rule del pref 0");
    for socket in sockets.lines() {
        let (_, own) = socket
            .split_whitespace()
            .nth(2)
            .unwrap()
            .rsplit_once(':')
            .unwrap();
        run(&format!(
            "ip rule add pref 1 ipproto tcp sport {port} dport {own} blackhole"
        ));
    }
    for client in &mut clients {
        client.send(&[b"GET", b"k"]).await;
    }
    for client in &mut clients {
        client.expect("$-1\r\n", IN_TIME).await;
    }
    front.wait_for_log("firewall").await;
    blocks.expect("*-1\r\n", SOON).await;
    cluster.down().await;
}

#[tokio::test]
async fn the_first_handover_needs_no_name_server() {
    let Some(dir) = isolated() else { return };
    let hosts = dir.join("hosts");
    std::fs::write(&hosts, "127.0.0.1 localhost cell-1.test cell-2.test\n").unwrap();
    run(&format!("mount --bind {} /etc/hosts", hosts.display()));
    let nodes = NodeSet::start_single("").await;
    let (endpoints, mut cells) = (nodes.endpoints(), Vec::new());
    for name in ["cell-1", "cell-2"] {
        let mut cell = CellPlan::new(name, &endpoints).in_temp_dir();
        let port = cell.port;
        cell.proxy.set_flag("--advertise", format!("{name}.test:{port}"));
        cell.start().await;
        cell.wait_until_serving().await;
        cells.push(cell);
    }
    wait_for_successor(&nodes.client("default"), None, SOON).await;
    let front = Front::start(&endpoints, "").await;
    let mut client = front.client().await;
    // The front asks for the cells within its first seconds.
    tokio::time::sleep(Duration::from_secs(2)).await;
    std::fs::write(&hosts, "127.0.0.1 localhost\n").unwrap();
    nodes.hand_over("default", None).await;
    call(&mut client, "INCR n", ":1\r\n").await;
}

#[tokio::test]
async fn a_front_finds_out_that_the_cells_demand_the_proxy_protocol() {
    let nodes = NodeSet::start_single("").await;
    let (endpoints, mut cells) = (nodes.endpoints(), Vec::new());
    for name in ["cell-1", "cell-2"] {
        let mut cell = CellPlan::new(name, &endpoints).in_temp_dir();
        cell.proxy.add_flags("--proxy-protocol");
        cell.start().await;
        cells.push(cell);
    }
    let front = Front::start(&endpoints, "").await;
    call(&mut front.client().await, "INCR n", ":1\r\n").await;
}

#[tokio::test]
async fn a_front_warns_of_an_open_port() {
    if isolated().is_none() {
        return;
    }
    let nodes = NodeSet::start_single("").await;
    let mut cell = CellPlan::new("cell", &nodes.endpoints()).in_temp_dir();
    cell.server.add_flags("--protected-mode no");
    cell.start().await;
    let front = Front::start_at("0.0.0.0", &nodes.endpoints(), "").await;
    front.wait_for_log("it has no password").await;
    assert_contains(&front.program.log(), &[&format!("0.0.0.0:{}", front.port)]);
}
