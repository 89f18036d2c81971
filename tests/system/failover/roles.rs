//! A cell tells the truth about the master, also just after its start, and while it can't take over.

use super::read_replica::wait_for_route;
use crate::support::second_proxy::Standby;
use redoubt_tests::{DevCluster, Options, RawClient, assert_contains, free_port};
use std::time::{Duration, Instant};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(30);

/// Starts a proxy that never takes over, and returns the first answer of its Sentinel port about the master.
async fn ask_a_new_sentinel(cluster: &DevCluster) -> String {
    let (port, until) = (free_port(), Instant::now() + SOON);
    let flags = ["--takeover=never", &format!("--sentinel=127.0.0.1:{port}")];
    let ask = async {
        // `eventually` pauses for so long that the proxy could learn the master meanwhile.
        while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
            assert!(Instant::now() < until, "the Sentinel port does not open");
            tokio::time::sleep(Duration::from_millis(1)).await;
        }
        let mut client = RawClient::connect(port).await;
        client
            .send(&[b"SENTINEL", b"get-master-addr-by-name", b"mymaster"])
            .await;
        String::from_utf8(client.read(SOON).await.unwrap()).unwrap()
    };
    let start = Standby::start_with(cluster, cluster.port("replica-1"), None, &flags);
    let (proxy, answer) = tokio::join!(start, ask);
    proxy.kill().await;
    answer
}

#[tokio::test]
async fn a_new_sentinel_names_the_master_in_its_first_answer_even_if_that_master_has_stopped() {
    let cluster = DevCluster::start(Options::default()).await;
    let master = format!("\r\n{}\r\n", cluster.port("proxy-1"));
    let while_serving = ask_a_new_sentinel(&cluster).await;
    cluster.dev("stop", "proxy-1").await;
    assert!(cluster.describe(SOON).await.writer.released);
    let answers = [while_serving, ask_a_new_sentinel(&cluster).await];
    assert!(answers.iter().all(|it| it.contains(&master)), "{answers:?}");
}

#[tokio::test]
async fn a_standby_that_cannot_take_over_is_not_ready_after_the_masters_death() {
    let cluster = DevCluster::start(Options::default().cells(2).replicas(0).restart("never")).await;
    let writer = cluster.describe(SOON).await.writer;
    let is_first = writer.holder_address == Some(cluster.component("proxy-1").address);
    let [master, standby] = if is_first { [1, 2] } else { [2, 1] };
    let metrics = cluster.component(&format!("proxy-{standby}")).metrics.unwrap();
    let port = metrics.rsplit(':').next().unwrap().parse().unwrap();
    cluster.kill(&format!("master-{standby}"));
    wait_for_route(port, "/caught-up", 503).await;
    wait_for_route(port, "/ready", 200).await;

    cluster.kill(&format!("proxy-{master}"));
    assert_contains(&wait_for_route(port, "/ready", 503).await, &["has expired"]);
    assert_eq!(cluster.describe(SOON).await.writer.epoch, writer.epoch);
}
