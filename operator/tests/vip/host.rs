//! Tests the virtual IPs on the master's host. The agent asks a single Sentinel for the master. That Sentinel can't fail over, so it always
//! names a1.

use super::sentinels::start_sentinel;
use super::*;
use crate::lab::{A1, A2};
use redoubt_tests::ensure;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The Sentinel runs on a1, so that it still answers the agent while a1's link is down.
const SENTINEL: &str = "--sentinels=127.0.0.1:26379";

async fn wait_for_metric(sample: &str) {
    eventually(sample, WAIT_TIMEOUT, || async {
        let (mut stream, mut page) = (A1.tcp("127.0.0.1:9100").await?, String::new());
        stream.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").await?;
        stream.read_to_string(&mut page).await?;
        ensure(page.contains(sample), std::io::Error::other(page))
    })
    .await;
}

/// Runs `release-addresses` with the agent's directory mounted read-only. Only this command sees the mount, since each command on a host
/// has its own mount namespace.
fn release_on_a_read_only_disk(lab: &Lab) {
    let script = r#"mount --bind -o ro "$1" "$1" && "$0" --name a1 --dir "$1" release-addresses"#;
    output_of(
        A1.command("sh")
            .args(["-c", script])
            .arg(binary("redoubt-agent"))
            .arg(lab.agent_dir(A1)),
    );
}

#[tokio::test]
async fn announcements_repeat_and_a_dead_link_loses_the_address() {
    let Some(lab) = Lab::enter() else { return };
    start_sentinel(&lab, A1, A1, "");
    let flags = [
        &virtual_ip_flag("sentinel:orders"),
        SENTINEL,
        "--metrics=127.0.0.1:9100",
    ];
    lab.start_agent(A1, &flags).await;
    wait_until_held_by(&[A1], "the start").await;
    wait_for_metric(r#"redoubt_agent_virtual_ip_held{name="orders",address="fd77::100"} 1"#).await;
    point_client_at(A2, "reachable");
    wait_for_announcement(A1).await;

    A1.unplug();
    wait_until_held_by(&[], "a pulled cable").await;
    wait_for_metric(r#"virtual_ip_held{name="orders",address="10.77.0.100"} 0"#).await;
    wait_for_metric(r#"virtual_ip_failing{name="orders",address="10.77.0.100"} 1"#).await;
    wait_for_metric(r#"virtual_ip_verdict{name="orders",address="10.77.0.100",verdict="here"} 1"#).await;
    point_client_at(A2, "reachable");
    A1.heal();
    wait_for_announcement(A1).await;

    A1.freeze();
    wait_until_held_by(&[], "a hung agent").await;
    point_client_at(A2, "reachable");
    A1.thaw();
    wait_for_announcement(A1).await;
}

#[tokio::test]
async fn only_a_stop_for_maintenance_leaves_the_address_in_place() {
    let Some(lab) = Lab::enter() else { return };
    raise_priority();
    start_sentinel(&lab, A1, A1, "");
    let flags = [&virtual_ip_flag("sentinel:orders"), SENTINEL, "--leave-addresses"];
    let agent = lab.start_agent(A1, &flags[..2]).await;
    wait_until_held_by(&[A1], "the start").await;
    agent.stop().await;
    assert!(A1.virtual_ips().is_empty(), "a clean stop removes them");

    let agent = lab.start_supervised_agent(A1, &flags).await;
    wait_until_held_by(&[A1], "a restart").await;
    let monitor = Monitor::start(&lab, A1).await;
    // `release-addresses` must not remove the addresses of a running agent.
    release_on_a_read_only_disk(&lab);
    agent.stop().await;
    tokio::time::sleep(LONGER_THAN_A_LIFETIME).await;
    let agent = lab.start_supervised_agent(A1, &flags).await;
    point_client_at(A2, "reachable");
    wait_for_announcement(A1).await;
    monitor.assert_nothing_was_removed();
    agent.kill().await;
    assert!(A1.virtual_ips().is_empty(), "the supervisor removes them");

    let agent = lab.start_agent(A1, &flags).await;
    wait_until_held_by(&[A1], "a restart").await;
    agent.signal(rustix::process::Signal::KILL);
    release_on_a_read_only_disk(&lab);
    assert!(A1.virtual_ips().is_empty(), "a release just after a kill works");
    agent.wait_for_exit().await;

    let agent = lab.start_agent(A1, &flags).await;
    wait_until_held_by(&[A1], "a restart").await;
    agent.stop().await;
    lab.start_agent(A1, &[]).await;
    wait_until_held_by(&[], "a restart without the addresses").await;
}

#[tokio::test]
async fn the_hosts_own_addresses_and_connections_are_left_alone() {
    let Some(lab) = Lab::enter() else { return };
    start_sentinel(&lab, A1, A1, "");
    A1.run_ip("route add default via 10.77.0.254");
    let listing = || A1.run_ip("-oneline address show scope global") + &A1.run_ip("route");
    let before = listing();
    let mistakes = "--virtual-ip=sentinel:orders=10.77.0.11/24,sentinel:unknown=fd77::11/64";
    let flags = [&virtual_ip_flag("sentinel:orders"), SENTINEL, mistakes];
    let agent = lab.start_supervised_agent(A1, &flags).await;
    wait_until_held_by(&[A1], "the start").await;
    // These peers share a longer prefix with the virtual IP than with the host's own address. The kernel must still choose the host's own
    // address as the source.
    for (peer, host_ip) in [
        ("10.77.0.101", A1.ip()),
        ("10.78.0.1", A1.ip()),
        ("fd77::101", A1.ipv6()),
    ] {
        let route = A1.run_ip(&format!("route get {peer}"));
        assert!(route.contains(&format!("src {host_ip} ")), "{route}");
    }
    agent.stop().await;
    assert_eq!(listing(), before);
    assert!(agent.log().contains("one of the host's own addresses"));
}

#[tokio::test]
async fn only_the_connections_on_the_address_are_reset() {
    let Some(lab) = Lab::enter() else { return };
    raise_priority();
    start_sentinel(&lab, A1, A1, "");
    let flags = [&virtual_ip_flag("sentinel:orders"), SENTINEL];
    let agent = lab.start_agent(A1, &flags).await;
    wait_until_held_by(&[A1], "the start").await;
    // The kernel lists the IPv4 connections of a dual-stack listener with IPv4-mapped IPv6 addresses. The test covers that case too.
    let _listeners =
        ["[::]:1", "10.77.0.100:2"].map(|at| A1.run_in_network(|| std::net::TcpListener::bind(at).unwrap()));
    let connect = async |address| CLIENT.tcp(address).await.unwrap();
    let host_connections = [connect("10.77.0.11:1").await, connect("[fd77::11]:1").await];
    let mut clients = Vec::new();
    // Open so many connections that the kernel needs several datagrams to list their sockets.
    for address in ["10.77.0.100:1", "[fd77::100]:1", "10.77.0.100:2"].repeat(50) {
        clients.push(connect(address).await);
    }
    agent.stop().await;
    for mut client in clients {
        let read = tokio::time::timeout(WAIT_TIMEOUT, client.read_u8())
            .await
            .unwrap();
        assert_eq!(read.unwrap_err().kind(), std::io::ErrorKind::ConnectionReset);
    }
    for connection in host_connections {
        assert!(connection.take_error().unwrap().is_none());
    }
    lab.start_agent(A1, &flags).await;
    wait_until_held_by(&[A1], "a restart").await;
    connect("10.77.0.100:2").await;
}
