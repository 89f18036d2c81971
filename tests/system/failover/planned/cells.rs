//! Observes the roles of two cells, and causes planned events.

use crate::support::LONG_LEASE;
use crate::support::scripts::slow_script;
use redoubt_tests::{DevCluster, Options, RawClient, ensure, eventually, info_field};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

pub(crate) const SOON: Duration = Duration::from_secs(30);

/// The names of a cell's programs.
pub(crate) struct Cell {
    pub(crate) proxy: &'static str,
    pub(crate) server: &'static str,
    pub(crate) replay: &'static str,
}

const CELLS: [Cell; 2] = [
    Cell {
        proxy: "proxy-1",
        server: "master-1",
        replay: "replay-1",
    },
    Cell {
        proxy: "proxy-2",
        server: "master-2",
        replay: "replay-2",
    },
];

pub(crate) fn two_cells() -> Options {
    Options::default().cells(2).replicas(0)
}

/// Like [`two_cells`], for a test in which no proxy crashes and the nodes keep their quorum. Only the test then changes the master.
pub(crate) fn steady_cells() -> Options {
    two_cells().flags("proxy", LONG_LEASE)
}

/// Checks that a proxy answers `route` with 200.
async fn check_route(cluster: &DevCluster, cell: &Cell, route: &str) -> Result<(), String> {
    let mut response = String::new();
    let fetch = async {
        let mut stream = TcpStream::connect(cluster.component(cell.proxy).metrics.unwrap()).await?;
        let request = format!("GET {route} HTTP/1.1\r\nHost: localhost\r\nConnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await?;
        stream.read_to_string(&mut response).await
    };
    fetch.await.map_err(|error| format!("{}: {error}", cell.proxy))?;
    ensure(response.starts_with("HTTP/1.1 200"), response)
}

/// Waits until one cell serves and the other could take over. Returns them in that order.
pub(crate) async fn wait_for_roles(cluster: &DevCluster) -> [Cell; 2] {
    eventually("a master and a fit standby", SOON, || async {
        let mut cells = CELLS;
        if check_route(cluster, &cells[0], "/primary").await.is_err() {
            cells.reverse();
        }
        check_route(cluster, &cells[0], "/primary").await?;
        let is_standby = check_route(cluster, &cells[1], "/primary").await.is_err();
        ensure(is_standby, "the roles are changing")?;
        check_route(cluster, &cells[1], "/caught-up").await?;
        Ok::<_, String>(cells)
    })
    .await
}

/// Runs `redoubt failover` until the leader accepts the standby.
pub(crate) async fn hand_over(cluster: &DevCluster) {
    eventually("a handover", SOON, || async {
        let (code, out, err) = cluster.admin(&["failover"]).await;
        ensure(code == 0, format!("{out}{err}"))
    })
    .await;
}

/// Sends SIGTERM to a program, waits for its exit, and starts it again.
pub(crate) async fn restart(cluster: &DevCluster, name: &str) {
    cluster.dev("stop", name).await;
    cluster.dev("start", name).await;
}

/// Returns a client that `proxy` has served.
pub(crate) async fn client_of(cluster: &DevCluster, proxy: &str) -> RawClient {
    let mut client = RawClient::connect(cluster.port(proxy)).await;
    client.exchange(&[b"EXISTS", b"nothing"], ":0\r\n", SOON).await;
    client
}

/// Occupies the serving cell's server with a slow read. The returned client is due `+OK`.
pub(crate) async fn start_slow_read(cluster: &DevCluster, serving: &Cell, seconds: &str) -> RawClient {
    let mut reader = client_of(cluster, serving.proxy).await;
    let script = slow_script("", seconds, "redis.status_reply('OK')");
    reader.send(&[b"EVAL_RO", script.as_bytes(), b"0"]).await;
    eventually("an occupied server", SOON, || async {
        let mut server = RawClient::connect(cluster.port(serving.server)).await;
        server.send(&[b"PING"]).await;
        let reply = server.read(Duration::from_millis(100)).await;
        ensure(reply.is_none(), "it answers")
    })
    .await;
    reader
}

/// Waits until a cell's server has exactly `count` blocked clients.
pub(crate) async fn wait_for_blocked(cluster: &DevCluster, cell: &Cell, count: usize) {
    eventually("the number of blocked clients", SOON, || async {
        let blocked = info_field(
            &mut cluster.connect(cell.server).await,
            "clients",
            "blocked_clients",
        )
        .await;
        ensure(blocked == count.to_string(), blocked)
    })
    .await;
}
