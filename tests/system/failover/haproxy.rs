//! Tests HAProxy in front of two cells, with the configuration from docs/setup/high-availability.md.

use super::planned::cells::{
    SOON, hand_over, restart, steady_cells, two_cells, wait_for_blocked, wait_for_roles,
};
use crate::support::queue_load::QueueLoad;
use redoubt_tests::{DevCluster, Program, RawClient, Scrape, ensure, eventually, free_port, on_path};
use rustix::process::Signal;
use tokio::net::TcpStream;

const DOCUMENT: &str = include_str!("../../../docs/setup/high-availability.md");

/// Returns the document's configuration, adapted to a cluster on this machine.
fn configuration(cluster: &DevCluster, port: u16) -> String {
    let begins = DOCUMENT.find("    defaults\n").expect("a configuration");
    let lines = DOCUMENT[begins..]
        .lines()
        .take_while(|line| line.is_empty() || line.starts_with("    "));
    let mut text: String = lines
        .map(|line| format!("{}\n", line.strip_prefix("    ").unwrap_or(line)))
        .collect();
    text = text.replace("bind :6379", &format!("bind 127.0.0.1:{port}"));
    for (documented, proxy) in [("10.0.0.1:6379", "proxy-1"), ("10.0.0.2:6379", "proxy-2")] {
        let proxy = cluster.component(proxy);
        let metrics = proxy.metrics.unwrap();
        let metrics_port = metrics.rsplit_once(':').unwrap().1;
        text = text.replace(documented, &format!("{} port {metrics_port}", proxy.address));
    }
    assert!(!text.contains(":6379\n"), "an address is left in\n{text}");
    text
}

/// A running HAProxy.
pub(super) struct Haproxy {
    pub(super) port: u16,
    program: Program,
    _dir: tempfile::TempDir,
}

impl Haproxy {
    pub(super) async fn start(cluster: &DevCluster) -> Haproxy {
        let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
        let file = dir.path().join("haproxy.cfg");
        std::fs::write(&file, configuration(cluster, port)).unwrap();
        let args = ["-db", "-f", &file.to_string_lossy()];
        let log = dir.path().join("haproxy.log");
        let program = Program::start(on_path("haproxy").to_str().unwrap(), &args, &log);
        eventually("HAProxy's start", SOON, || {
            TcpStream::connect(("127.0.0.1", port))
        })
        .await;
        Haproxy {
            port,
            program,
            _dir: dir,
        }
    }

    pub(super) async fn stop(self) {
        self.program.stop().await;
    }

    fn start_load(&self) -> QueueLoad {
        let mut load = QueueLoad::default();
        load.add_all_roles(&format!("127.0.0.1:{}", self.port));
        load
    }

    /// Waits until new clients avoid the standby, and returns such clients.
    async fn direct_clients(&self, cluster: &DevCluster) -> Vec<RawClient> {
        let [_, standby] = wait_for_roles(cluster).await;
        let metrics = cluster.component(standby.proxy).metrics.unwrap();
        eventually("clients that avoid the standby", SOON, || async {
            let mut clients = Vec::new();
            for _ in 0..4 {
                let mut client = RawClient::connect(self.port).await;
                client
                    .exchange(&[b"SET", b"key", b"value"], "+OK\r\n", SOON)
                    .await;
                clients.push(client);
            }
            let forwarded = Scrape::fetch(&metrics).await?.value("redoubt_proxy_clients");
            ensure(forwarded == 0.0, format!("it has {forwarded}")).map(|()| clients)
        })
        .await
    }
}

#[tokio::test]
async fn haproxy_follows_the_cell_that_serves() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let haproxy = Haproxy::start(&cluster).await;
    for _ in 0..2 {
        hand_over(&cluster).await;
        haproxy.direct_clients(&cluster).await;
    }
    haproxy.stop().await;
    cluster.down().await;
}

#[tokio::test]
async fn haproxy_cuts_no_command_in_a_handover_or_when_a_proxy_stops() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let haproxy = Haproxy::start(&cluster).await;
    let load = haproxy.start_load();
    load.wait_for_progress().await;
    for _ in 0..2 {
        hand_over(&cluster).await;
        load.wait_for_progress().await;
        wait_for_roles(&cluster).await;
    }
    for cell in wait_for_roles(&cluster).await {
        restart(&cluster, cell.proxy).await;
        load.wait_for_progress().await;
        wait_for_roles(&cluster).await;
    }
    load.assert_all_answered(&cluster.connect("proxy-1").await).await;
    haproxy.stop().await;
    cluster.down().await;
}

#[tokio::test]
async fn haproxy_closes_the_clients_of_a_frozen_proxy() {
    let mut cluster = DevCluster::start(two_cells()).await;
    let haproxy = Haproxy::start(&cluster).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let mut worker = haproxy.direct_clients(&cluster).await.remove(0);
    worker.send(&[b"BRPOP", b"jobs", b"0"]).await;
    wait_for_blocked(&cluster, &serving, 1).await;
    cluster.signal(serving.proxy, Signal::STOP);
    worker.assert_closed_without_data(SOON, "a blocked client").await;
    let mut client = RawClient::connect(haproxy.port).await;
    client.exchange(&[b"INCR", b"n"], ":1\r\n", SOON).await;
    cluster.signal(serving.proxy, Signal::CONT);
    haproxy.stop().await;
    cluster.down().await;
}
