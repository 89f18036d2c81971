//! Tests blocked clients, and the commands that they have sent behind the blocking command.

use super::cells::{SOON, client_of, hand_over, restart, steady_cells, wait_for_blocked, wait_for_roles};
use redoubt_tests::{DevCluster, RawClient, ensure, eventually, exec, query, wait_for_log};

const RIGHT: &str = "+client|unblock";

/// Returns two clients of `proxy` that are blocked, with a write behind the blocking command. One has sent both commands together, and
/// the other has sent the write once it was blocked.
async fn block_with_a_write_behind(cluster: &DevCluster, proxy: &str) -> [RawClient; 2] {
    let [serving, _] = wait_for_roles(cluster).await;
    let mut together = client_of(cluster, proxy).await;
    let mut later = client_of(cluster, proxy).await;
    together.send_bytes(b"BRPOP jobs 0\r\nINCR behind\r\n").await;
    later.send(&[b"BRPOP", b"jobs", b"0"]).await;
    wait_for_blocked(cluster, &serving, 2).await;
    later.send(&[b"INCR", b"behind"]).await;
    [together, later]
}

async fn assert_no_write_ran(cluster: &DevCluster, context: &str) {
    let [serving, _] = wait_for_roles(cluster).await;
    let count: Option<u64> = query(&mut cluster.connect(serving.proxy).await, ("GET", "behind")).await;
    assert_eq!(count, None, "{context}");
}

#[tokio::test]
async fn a_planned_event_runs_no_command_behind_a_blocked_command() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    // Each event has the cell that the clients connect to, and the cell that stops. 0 is the serving cell.
    for (event, used, stopped) in [
        ("a handover", 0, None),
        ("a handover with forwarded clients", 1, None),
        ("the standby's stop", 1, Some(1)),
        ("the serving proxy's stop", 0, Some(0)),
    ] {
        let proxies = wait_for_roles(&cluster).await.map(|cell| cell.proxy);
        let clients = block_with_a_write_behind(&cluster, proxies[used]).await;
        match stopped {
            Some(cell) => restart(&cluster, proxies[cell]).await,
            None => hand_over(&cluster).await,
        }
        let mut blocked = clients.len();
        for mut client in clients {
            if (used, stopped) != (1, None) {
                client.assert_closed_without_data(SOON, event).await;
                continue;
            }
            // The standby keeps its clients. They block at the new master, until they leave.
            wait_for_blocked(&cluster, &wait_for_roles(&cluster).await[0], blocked).await;
            blocked -= 1;
        }
        wait_for_blocked(&cluster, &wait_for_roles(&cluster).await[0], 0).await;
        assert_no_write_ran(&cluster, event).await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn commands_behind_a_blocked_command_run_in_order() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let mut producer = cluster.connect(serving.proxy).await;
    for proxy in [serving.proxy, standby.proxy] {
        let mut client = client_of(&cluster, proxy).await;
        let pipeline = "INCR n\r\nBRPOP jobs 0\r\nINCR n\r\nBRPOP empty 0.05\r\nINCR n\r\nBRPOP jobs 0\r\n";
        client.send_bytes(pipeline.as_bytes()).await;
        client.expect(":1\r\n", SOON).await;
        wait_for_blocked(&cluster, &serving, 1).await;
        client.send_bytes(b"INCR n\r\nDEL n\r\n").await;
        for (job, replies) in [("a", ":2\r\n*-1\r\n:3\r\n"), ("b", ":4\r\n:1\r\n")] {
            exec(&mut producer, ("LPUSH", "jobs", job)).await;
            let replies = format!("*2\r\n$4\r\njobs\r\n$1\r\n{job}\r\n{replies}");
            client.expect(&replies, SOON).await;
        }
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_client_that_leaves_while_it_is_blocked_takes_no_element() {
    let mut cluster = DevCluster::start(steady_cells()).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let mut producer = cluster.connect(serving.proxy).await;
    for proxy in [serving.proxy, standby.proxy] {
        drop(block_with_a_write_behind(&cluster, proxy).await);
        wait_for_blocked(&cluster, &serving, 0).await;
        exec(&mut producer, ("LPUSH", "jobs", "job")).await;
        let left: Option<String> = query(&mut producer, ("RPOP", "jobs")).await;
        assert_eq!(left.as_deref(), Some("job"), "at {proxy}");
        assert_no_write_ran(&cluster, proxy).await;
    }
    cluster.down().await;
}

#[tokio::test]
async fn a_proxy_that_may_not_unblock_clients_warns_and_hands_over() {
    let options = steady_cells().flags("master", "--user default on nopass ~* &* +@all -client|unblock");
    let mut cluster = DevCluster::start(options).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    wait_for_log(RIGHT, SOON, || cluster.log(serving.proxy)).await;
    eventually("a warning in the status", SOON, || async {
        let (_, status, _) = cluster.admin(&["status"]).await;
        ensure(status.contains(RIGHT), status)
    })
    .await;

    let clients = block_with_a_write_behind(&cluster, serving.proxy).await;
    hand_over(&cluster).await;
    for mut client in clients {
        client.assert_closed_without_data(SOON, "a blocked client").await;
    }
    assert_eq!(wait_for_roles(&cluster).await[0].proxy, standby.proxy);
    assert_no_write_ran(&cluster, "a handover").await;
    let log = cluster.log(serving.proxy);
    assert!(!log.contains("some clients still wait for replies"), "{log}");
    cluster.down().await;
}
