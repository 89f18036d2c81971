//! Tests H37 with real processes: no guarantee depends on the server sending one reply for each command.

use crate::failover::planned::cells::{SOON, client_of, hand_over, steady_cells, wait_for_roles};
use redoubt_tests::{
    DevCluster, Options, RawClient, ensure, eventually, exec, info_field, query, stock_server, wait_for_log,
};
use rustix::process::Signal;
use std::time::Duration;

/// Redis from 7.2 on sends no reply to this login, because the earlier replies are unsent.
const OUTDATED_LOGIN: &[u8] = b"SELECT 1\r\nSELECT 0\r\nAUTH app outdated\r\n";
/// Redis 8.8 quotes the argument in its error, with any line breaks.
const QUOTING_SCRIPT: &[u8] = b"error('not a number: ' .. ARGV[1])";
/// Every server quotes this option in its error, with the line break.
const BROKEN_OPTION: &[u8] = b"#!lua \"a\\r\\nb\"\nreturn 1";
const SILENCE: Duration = Duration::from_secs(1);

async fn start(options: Options, server: &str) -> DevCluster {
    let cluster = DevCluster::start(options.server(stock_server(server))).await;
    let rights = ["on", ">pw", "~*", "+@all"];
    let mut admin = cluster.connect("proxy-1").await;
    exec(&mut admin, ("ACL", "SETUSER", "app", &rights)).await;
    exec(&mut admin, ("ACL", "SETUSER", "mute", &rights, "-ping")).await;
    cluster
}

/// Returns a client of `user` whose last command has got no reply from the server. The proxy may have closed it.
async fn client_that_missed_a_reply(cluster: &DevCluster, user: &str) -> RawClient {
    let mut client = client_of(cluster, "proxy-1").await;
    client
        .exchange(&[b"AUTH", user.as_bytes(), b"pw"], "+OK\r\n", SOON)
        .await;
    client.send_bytes(OUTDATED_LOGIN).await;
    client.read(SOON).await.expect("replies or a close");
    client
}

#[tokio::test]
async fn h37_after_a_missing_reply_no_write_is_acknowledged_or_read_without_a_quorum() {
    let cluster = start(Options::default().replicas(0), "redis-8.8.0").await;
    let mut clients = Vec::new();
    for command in [&b"SET balance new\r\n"[..], b"GET balance\r\n"] {
        for user in ["app", "mute"] {
            let mut client = client_that_missed_a_reply(&cluster, user).await;
            client.send(&[b"GET", b"other"]).await;
            client.read(SOON).await.expect("a reply or a close");
            clients.push((client, command));
        }
    }
    cluster.set_quorum_stopped(true);
    for (mut client, command) in clients {
        client.send_bytes(command).await;
        let reply = client.read(SILENCE).await.unwrap_or_default();
        assert_eq!(reply.escape_ascii().to_string(), "", "{}", command.escape_ascii());
    }
}

#[tokio::test]
async fn h37_a_client_with_too_few_or_too_many_replies_is_closed() {
    let cluster = start(Options::default().replicas(0), "redis-8.8.0").await;
    let (mut missing, mut quoting, mut large) = tokio::join!(
        cluster.client_with_key(SOON),
        cluster.client_with_key(SOON),
        cluster.client_with_key(SOON)
    );
    missing.send_bytes(OUTDATED_LOGIN).await;
    quoting.exchange(&[b"WATCH", b"k"], "+OK\r\n", SOON).await;
    quoting.send(&[b"EVAL", QUOTING_SCRIPT, b"0", b"12\r\n+OK"]).await;
    large
        .send(&[b"SET", b"k", &vec![b'v'; 2 << 20], b"GET", b"IFDEQ", b"12"])
        .await;
    for (mut client, name) in [
        (missing, "the login"),
        (quoting, "the script"),
        (large, "the large SET"),
    ] {
        client.read_until_closed(SOON, name).await;
    }
    wait_for_log("too few or too many replies", SOON, || cluster.log("proxy-1")).await;
}

#[tokio::test]
async fn h37_a_missing_reply_does_not_stall_a_handover() {
    let options = steady_cells().arg("proxy", "--keep-clients=all");
    let cluster = start(options, "redis-8.8.0").await;
    let [serving, _] = wait_for_roles(&cluster).await;
    // A subscriber gets no receipts, so the fault stays unnoticed until the handover.
    let mut client = client_of(&cluster, serving.proxy).await;
    client.replies_to("HELLO 3|SUBSCRIBE news", SOON).await;
    client.send_bytes(OUTDATED_LOGIN).await;
    client.expect("+OK\r\n+OK\r\n", SOON).await;
    hand_over(&cluster).await;
    client.assert_closed_without_data(SOON, "the client").await;
    // The drain has found the fault, and has not waited for the missing reply.
    let log = cluster.log(serving.proxy);
    assert!(log.contains("too few or too many replies"), "{log}");
}

#[tokio::test]
async fn h37_a_pop_that_the_server_has_postponed_gets_no_error_in_a_handover() {
    let cluster = DevCluster::start(steady_cells().arg("proxy", "--keep-clients=all")).await;
    let [serving, _] = wait_for_roles(&cluster).await;
    let mut server = cluster.connect(serving.server).await;
    let mut client = client_of(&cluster, serving.proxy).await;
    client.exchange(&[b"WATCH", b"k"], "+OK\r\n", SOON).await;
    exec(&mut server, ("CLIENT", "PAUSE", 10_000, "WRITE")).await;
    client.send(&[b"BLPOP", b"jobs", b"0"]).await;
    eventually("the postponed pop", SOON, || async {
        let clients: String = query(&mut server.clone(), ("CLIENT", "LIST")).await;
        let is_postponed = |line: &str| line.contains(" flags=b") && line.contains("cmd=blpop");
        ensure(clients.lines().any(is_postponed), clients)
    })
    .await;
    hand_over(&cluster).await;
    client.assert_closed_without_data(SOON, "the client").await;
}

/// Sends `script` to `port` together with two other clients' commands, and checks that those get `reply`.
async fn assert_closes_only_its_client(
    cluster: &DevCluster,
    (proxy, port): (&str, u16),
    script: &[&[u8]],
    (command, reply): (&[&[u8]], &str),
) {
    let mut clients = Vec::new();
    for _ in 0..3 {
        let mut client = RawClient::connect(port).await;
        client.exchange(command, reply, SOON).await;
        clients.push(client);
    }
    // The proxy then finds all commands at once, and sends them in one batch.
    cluster.signal(proxy, Signal::STOP);
    for (client, command) in clients.iter_mut().zip([command, script, command]) {
        client.send(command).await;
    }
    cluster.signal(proxy, Signal::CONT);
    clients
        .remove(1)
        .assert_closed_without_data(SOON, "the script's client")
        .await;
    for mut client in clients {
        client.expect(reply, SOON).await;
        client.exchange(command, reply, SOON).await;
    }
}

#[tokio::test]
async fn h37_a_scripts_error_closes_only_its_own_client() {
    let cluster = start(Options::default().replicas(0), "redis-8.8.0").await;
    let port = ("proxy-1", cluster.port("proxy-1"));
    let others: [(&[&[u8]], _); 2] = [
        (&[b"SET", b"k", b"v"], "+OK\r\n"),
        (&[b"EVAL", b"return redis.call('SET', 'k', 'v')", b"0"], "+OK\r\n"),
    ];
    let arguments: [&[u8]; 4] = [
        b"12\r",
        b"\r\n$9\r\n1 redoubt\r\n+",
        b"\r\n-BUSY\r\n:7\r\n-BUSY",
        b"\r\n$99999\r\n",
    ];
    for other in others {
        for argument in arguments {
            assert_closes_only_its_client(&cluster, port, &[b"EVAL", QUOTING_SCRIPT, b"0", argument], other)
                .await;
        }
    }
}

#[tokio::test]
async fn h37_a_line_break_in_a_scripts_option_closes_only_its_own_client_at_the_master_and_at_a_standby() {
    let cluster = DevCluster::start(steady_cells().arg("proxy", "--stale-reads-max-ms=60000")).await;
    let [serving, standby] = wait_for_roles(&cluster).await;
    let write: (&[&[u8]], _) = (&[b"SET", b"k", b"v"], "+OK\r\n");
    let script: &[&[u8]] = &[b"EVAL_RO", BROKEN_OPTION, b"0"];
    assert_closes_only_its_client(
        &cluster,
        (serving.proxy, cluster.port(serving.proxy)),
        script,
        write,
    )
    .await;

    let (port, server) = (
        cluster.port(standby.proxy) + 4,
        cluster.connect(standby.server).await,
    );
    eventually("a read at the standby's server", SOON, || async {
        let reply = RawClient::connect(port).await.replies_to("GET k", SOON).await;
        let hits = info_field(&mut server.clone(), "stats", "keyspace_hits").await;
        ensure(reply == "$1\r\nv\r\n" && hits != "0", reply)
    })
    .await;
    assert_closes_only_its_client(
        &cluster,
        (standby.proxy, port),
        script,
        (&[b"GET", b"k"], "$1\r\nv\r\n"),
    )
    .await;
}
