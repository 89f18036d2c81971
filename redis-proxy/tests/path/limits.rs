//! The server enforces its own limits: clients get its current settings and its own error messages.

use crate::fake_journal::{Client, Lab, QUIET_PERIOD, SUBSCRIBED};

async fn config(direct: &mut Client, name: &str, value: &str) {
    direct.send(format!("CONFIG SET {name} {value}\r\n")).await;
    direct.expect("+OK\r\n").await;
}

/// Returns the start of an ECHO command. Its argument has `bytes` bytes, of which only the first `sent` are included.
fn partial_echo(bytes: usize, sent: usize) -> Vec<u8> {
    let mut out = format!("*2\r\n$4\r\nECHO\r\n${bytes}\r\n").into_bytes();
    out.resize(out.len() + sent, b'x');
    out
}

async fn the_servers_setting_limits_an_arguments_length() {
    let lab = Lab::committing().await;
    let mut direct = lab.direct_client().await;
    for (limit, bytes, is_accepted) in [
        ("512mb", 512 * 1024 * 1024, true),
        ("512mb", 512 * 1024 * 1024 + 1, false),
        ("1mb", 1024 * 1024 + 1, false),
        ("1gb", 600_000_000, true),
        ("4gb", 3_000_000_000, true),
    ] {
        config(&mut direct, "proto-max-bulk-len", limit).await;
        // The server reports the error as soon as it has the length, whether or not more bytes follow.
        for sent in [0, 1, 70_000] {
            let mut client = lab.pinged_client().await;
            client.send_raw(partial_echo(bytes, sent)).await;
            if is_accepted {
                client.expect_silence().await;
            } else {
                assert_eq!(
                    client.read_to_end().await,
                    b"-ERR Protocol error: invalid bulk length\r\n"
                );
            }
        }
    }
}

async fn a_command_may_have_as_many_arguments_as_the_server_takes() {
    let lab = Lab::committing().await;
    let mut client = lab.client().await;
    let keys = 1_200_000;
    let mut bytes = format!("SET k v\r\n*{}\r\n$3\r\nDEL\r\n", keys + 1).into_bytes();
    bytes.extend(b"$1\r\nk\r\n".repeat(keys));
    client.send_raw(bytes).await;
    client.expect("+OK\r\n:1\r\n").await;
    let (mut direct, mut client) = (lab.direct_client().await, lab.client().await);
    for bad in [
        "*2147483648\r\n",
        "*-2147483649\r\nPING\r\n*99999999999999999999\r\n",
    ] {
        direct.send_raw(bad).await;
        client.send_raw(bad).await;
        let want = direct.read_to_end().await;
        assert!(want.ends_with(b"-ERR Protocol error: invalid multibulk length\r\n"));
        assert_eq!(client.read_to_end().await, want);
        (direct, client) = (lab.direct_client().await, lab.client().await);
    }
}

async fn a_query_beyond_the_servers_buffer_closes_the_connection() {
    let lab = Lab::committing().await;
    let mut direct = lab.direct_client().await;
    config(&mut direct, "client-query-buffer-limit", "1mb").await;
    for mut client in [lab.direct_client().await, lab.client().await] {
        let mut bytes = b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$4000000\r\n".to_vec();
        bytes.resize(bytes.len() + 3_000_000, b'x');
        client.send_ignoring_close(&bytes).await;
        client.expect_end().await;
    }
    direct.exchange("EXISTS k\r\n", ":0\r\n").await;
}

async fn a_client_beyond_maxclients_gets_the_servers_error() {
    let lab = Lab::committing().await;
    let mut served = lab.client().await;
    served.exchange("SUBSCRIBE c\r\n", SUBSCRIBED).await;
    lab.env.sleep(QUIET_PERIOD).await;
    let mut direct = lab.direct_client().await;
    direct.send("INFO clients\r\n").await;
    let connected = loop {
        if let Some(n) = direct.read_line().await.strip_prefix("connected_clients:") {
            break n.to_owned();
        }
    };
    while !direct.read_line().await.is_empty() {}
    config(&mut direct, "maxclients", &connected).await;
    // When clients share server connections, the proxy keeps a spare connection to the server. So one more client may be accepted before
    // the first refusal.
    let mut others = Vec::new();
    loop {
        let mut other = lab.client().await;
        other
            .send_ignoring_close(b"*2\r\n$9\r\nSUBSCRIBE\r\n$1\r\nd\r\n")
            .await;
        let line = other.read_line().await;
        if line.starts_with('-') {
            assert_eq!(line, "-ERR max number of clients reached");
            other.expect_end().await;
            break;
        }
        others.push(other);
        assert!(others.len() < 3, "nobody is turned away");
    }
    config(&mut direct, "maxclients", "1000").await;
    let mut other = lab.client().await;
    other.exchange("SUBSCRIBE d\r\n", "*3\r\n").await;
}

async fn a_server_without_memory_says_so() {
    let lab = Lab::committing().await;
    let (mut direct, mut client) = (lab.direct_client().await, lab.client().await);
    client.exchange("SET k v\r\n", "+OK\r\n").await;
    config(&mut direct, "maxmemory", "1").await;
    direct.send("SET k w\r\n").await;
    let want = direct.read_line().await;
    assert!(want.starts_with("-OOM "), "{want}");
    client
        .send("SET k w\r\nGET k\r\nWAIT 1 0\r\nMULTI\r\nSET k w\r\nEXEC\r\n")
        .await;
    assert_eq!(client.read_line().await, want);
    client.expect("$1\r\nv\r\n:1\r\n+OK\r\n").await;
    assert_eq!(client.read_line().await, want);
    client.expect("-EXECABORT ").await;
}

async fn a_subscriber_that_does_not_read_is_dropped_by_the_server_and_no_sooner() {
    let lab = Lab::committing().await;
    let mut direct = lab.direct_client().await;
    direct
        .send_raw("CONFIG SET client-output-buffer-limit \"pubsub 8mb 0 0\"\r\n")
        .await;
    direct.expect("+OK\r\n").await;
    let mut slow = lab.client().await;
    slow.exchange("SUBSCRIBE c\r\n", SUBSCRIBED).await;
    let message = format!(
        "*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n$1000000\r\n{}\r\n",
        "m".repeat(1_000_000)
    );
    let mut dropped = 0;
    for n in 1..200 {
        direct.send(&message).await;
        if direct.read_line().await == ":0" {
            dropped = n;
            break;
        }
    }
    // The socket buffers also hold some messages, so more than the limit of 8 MB may be published before the server drops the client.
    assert!((8..100).contains(&dropped), "it was dropped at {dropped} MB");
    let got = slow.read_to_end().await;
    assert!(got.starts_with(b"*3\r\n$7\r\nmessage\r\n"));
    assert!(got.len() < dropped * 1_000_100, "{} bytes", got.len());
}

/// Returns how many connections wait until the listener at `address` accepts them.
fn accept_queue(address: &str) -> usize {
    let port = address.parse::<std::net::SocketAddr>().unwrap().port();
    let sockets = std::fs::read_to_string("/proc/net/tcp").unwrap();
    let (_, listener) = sockets
        .split_once(&format!(":{port:04X} 00000000:0000 0A 00000000:"))
        .unwrap();
    usize::from_str_radix(&listener[..8], 16).unwrap()
}

async fn many_new_clients_do_not_overflow_the_servers_backlog() {
    let lab = Lab::with(|options| options.clients_max = 200).await;
    lab.commit_forever();
    let (mut direct, mut clients) = (lab.direct_client().await, Vec::new());
    direct.send("DEBUG SLEEP 0.5\r\n").await;
    for _ in 0..200 {
        let mut client = lab.client().await;
        client.send("SELECT 1\r\n").await;
        clients.push(client);
    }
    lab.env.sleep(QUIET_PERIOD).await;
    let waiting = accept_queue(&lab.server.addr);
    assert!(waiting <= 128, "{waiting} connections wait");
    for client in &mut clients {
        client.expect("+OK\r\n").await;
    }
}

crate::mode::in_both_modes! {
    many_new_clients_do_not_overflow_the_servers_backlog,
    the_servers_setting_limits_an_arguments_length,
    a_command_may_have_as_many_arguments_as_the_server_takes,
    a_query_beyond_the_servers_buffer_closes_the_connection,
    a_client_beyond_maxclients_gets_the_servers_error,
    a_server_without_memory_says_so,
    a_subscriber_that_does_not_read_is_dropped_by_the_server_and_no_sooner,
}
