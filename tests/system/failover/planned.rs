//! With a working journal, a planned event answers every command that ran.

mod blocked;
pub(crate) mod cells;
pub(super) mod queues;
mod slow_clients;

use crate::support::queue_load::{QueueLoad, Role};
use cells::{
    SOON, client_of, hand_over, restart, start_slow_read, steady_cells, wait_for_blocked, wait_for_roles,
};
use redoubt_tests::{DevCluster, RawClient, assert_catches, exec, query, wait_for_key};

/// Writers and workers reach the master through the standby. Producers push at the master, so jobs arrive while the standby stops.
#[tokio::test]
async fn a_stopping_standby_answers_its_forwarded_clients() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let [direct, forwarded] = [&serving, &standby].map(|cell| cluster.component(cell.proxy).address);
    let mut load = QueueLoad::default();
    load.add(2, Role::Writer, &forwarded);
    load.add(8, Role::Worker, &forwarded);
    load.add(2, Role::Producer, &direct);
    for _ in 0..3 {
        load.wait_for_progress().await;
        restart(&cluster, standby.proxy).await;
    }
    load.wait_for_progress().await;
    load.assert_all_answered(&cluster.connect(serving.proxy).await)
        .await;
    cluster.down().await;
}

#[tokio::test]
async fn a_stopping_serving_proxy_answers_the_clients_of_both_cells() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let mut load = QueueLoad::default();
    for proxy in cluster.components_of_kind("proxy") {
        load.add_all_roles(&proxy.address);
    }
    load.wait_for_progress().await;
    let mut reader = start_slow_read(&cluster, &serving, "1.5").await;
    restart(&cluster, serving.proxy).await;
    reader.expect("+OK\r\n", SOON).await;
    load.wait_for_progress().await;
    load.assert_all_answered(&cluster.connect(standby.proxy).await)
        .await;
    cluster.down().await;
}

#[tokio::test]
async fn a_handover_during_a_slow_read_loses_no_job() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    for is_forwarded in [false, true] {
        let [serving, standby] = wait_for_roles(&cluster).await;
        let proxy = if is_forwarded {
            standby.proxy
        } else {
            serving.proxy
        };
        let mut worker = client_of(&cluster, proxy).await;
        let mut producer = client_of(&cluster, proxy).await;
        worker.send(&[b"BRPOP", b"jobs", b"0"]).await;
        wait_for_blocked(&cluster, &serving, 1).await;
        let mut reader = start_slow_read(&cluster, &serving, "1.5").await;
        producer.send(&[b"LPUSH", b"jobs", b"job"]).await;
        hand_over(&cluster).await;

        reader.expect("+OK\r\n", SOON).await;
        producer.expect(":1\r\n", SOON).await;
        // A standby keeps its worker, which then gets the job from one master or the other.
        let delivered = match is_forwarded {
            true => worker.read(SOON).await.unwrap(),
            false => worker.read_until_closed(SOON, "the worker").await,
        };
        let delivered = String::from_utf8(delivered).unwrap();
        let left: Option<String> = query(&mut cluster.connect(standby.proxy).await, ("RPOP", "jobs")).await;
        let expected = match left {
            Some(_) if !is_forwarded => "",
            _ => "*2\r\n$4\r\njobs\r\n$3\r\njob\r\n",
        };
        assert_eq!(delivered, expected, "at {proxy}, with {left:?} in the list");
        assert!(left.is_none() || delivered.is_empty(), "the job is doubled");
    }
    cluster.down().await;
}

/// The read lasts longer than the handover's other steps wait for the server.
#[tokio::test]
async fn a_handover_waits_for_a_read_of_four_seconds() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let mut reader = start_slow_read(&cluster, &serving, "4").await;
    hand_over(&cluster).await;
    reader.expect("+OK\r\n", SOON).await;
    cluster.down().await;
}

#[test]
fn catches_a_handover_that_does_not_wait() {
    assert_catches(
        "a_handover_waits_for_a_read_of_four_seconds",
        "handover_does_not_wait",
    );
}

#[tokio::test]
async fn a_handover_waits_for_no_subscriber_paused_client_or_client_that_reads_nothing() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let mut admin = cluster.connect(serving.proxy).await;
    // The replies must not fit into the sockets' buffers.
    exec(&mut admin, ("SETRANGE", "large", 8 << 20, "x")).await;
    let (mut non_readers, mut closed) = (Vec::new(), Vec::new());
    for proxy in [serving.proxy, standby.proxy] {
        let mut non_reader = RawClient::connect_with_small_buffer(cluster.port(proxy)).await;
        let pipeline = format!("GET large\r\nGET large\r\nSET {proxy} sent\r\n");
        non_reader.send_bytes(pipeline.as_bytes()).await;
        wait_for_key(&admin, proxy, SOON).await;
        non_readers.push(non_reader);
        let mut subscriber = client_of(&cluster, proxy).await;
        subscriber.subscribe("news", SOON).await;
        closed.push(subscriber);
    }
    exec(&mut admin, ("CLIENT", "PAUSE", 60_000, "WRITE")).await;
    for proxy in [serving.proxy, standby.proxy] {
        let mut paused = client_of(&cluster, proxy).await;
        paused.send(&[b"INCR", b"paused"]).await;
        closed.push(paused);
    }
    let (mut kept, mut subscriber) = (closed.pop().unwrap(), closed.remove(1));
    hand_over(&cluster).await;

    // The pause ends with its master. The standby has kept its clients.
    kept.expect(":1\r\n", SOON).await;
    subscriber
        .exchange(&[b"PING"], "*2\r\n$4\r\npong\r\n$0\r\n\r\n", SOON)
        .await;
    for mut client in closed {
        client
            .assert_closed_without_data(SOON, "a subscriber or a paused client")
            .await;
    }
    let runs: u64 = query(&mut cluster.connect(standby.proxy).await, ("GET", "paused")).await;
    assert_eq!(runs, 1, "a paused write ran without a reply");
    let log = cluster.log(serving.proxy);
    assert!(!log.contains("some clients still wait for replies"), "{log}");
    drop(non_readers);
    cluster.down().await;
}
