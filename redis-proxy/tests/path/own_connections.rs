//! Tests that the server's reports about clients and commands omit the proxy's own connections.

use crate::fake_journal::{Lab, call};
use redoubt_env::net::Conn;
use redoubt_proxy::upstream::protected_connections::{OwnConnection, Purpose, Registered};
use std::time::Duration;

/// Opens a capture link, which is the replication connection that the proxy reads the stream from. Registers the link as one of the proxy's
/// own connections. The link is the server's only replica.
async fn capture(lab: &Lab) -> (Registered, Box<dyn Conn>) {
    let link = lab.stream(lab.offset().await).await;
    let mut control = lab.server.control(&lab.env).await;
    let list = call(&mut control, "CLIENT LIST TYPE replica").await;
    let own = OwnConnection::of(&list, Purpose::Captures(0)).unwrap();
    (lab.session.peers.register(own), link)
}

async fn info_and_role_hide_the_capture_link() {
    let lab = Lab::committing().await;
    let (_registered, _link) = capture(&lab).await;
    let mut direct = lab.direct_client().await;
    direct.send("INFO replication\r\n").await;
    assert!(direct.read_bulk().await.contains("\nslave0:ip=127.0.0.1,"));
    let mut client = lab.client().await;
    for command in ["INFO replication\r\n", "INFO\r\n", "INFO EVERYTHING\r\n"] {
        client.send(command).await;
        let info = client.read_bulk().await;
        assert!(
            info.contains("connected_slaves:0") && !info.contains("slave0"),
            "{info}"
        );
        client.exchange("ROLE\r\n", "*3\r\n$6\r\nmaster\r\n:").await;
        client.read_line().await;
        client.expect("*0\r\n").await;
    }
    client.send("MULTI\r\nPING\r\nROLE\r\nEXEC\r\n").await;
    client
        .expect_line("+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n+PONG\r\n*3\r\n$6\r\nmaster\r\n:")
        .await;
    client.expect("*0\r\n").await;
}

async fn client_list_shows_clients() {
    let lab = Lab::committing().await;
    let (_registered, _link) = capture(&lab).await;
    let (mut client, mut other) = (lab.client().await, lab.client().await);
    other.exchange("SUBSCRIBE c\r\n", "*3\r\n").await;
    client.send("CLIENT SETNAME me\r\nCLIENT ID\r\n").await;
    client.expect_line("+OK\r\n:").await;
    // Get the list of the proxy's connections before CLIENT LIST runs. A connection that opens later may not be registered in time, so
    // CLIENT LIST may show it.
    let own = lab.session.peers.own();
    assert!(own.len() >= 2, "{own:?}");
    client.send("CLIENT LIST\r\n").await;
    let list = client.read_bulk().await;
    for shown in ["name=me ", " sub=1 "] {
        assert!(list.lines().any(|line| line.contains(shown)), "{list}");
    }
    for own in own.iter().filter(|own| own.purpose != Purpose::Shared) {
        assert!(!list.contains(&format!("id={} ", own.id)), "{own:?} in {list}");
    }
}

async fn the_slow_log_shows_only_client_commands() {
    let lab = Lab::committing().await;
    let (_registered, _link) = capture(&lab).await;
    let mut client = lab.client().await;
    client
        .send("CONFIG SET slowlog-log-slower-than 0\r\nSLOWLOG RESET\r\n")
        .await;
    client.expect("+OK\r\n+OK\r\n").await;
    for n in 1..=3 {
        let mut other = lab.client().await;
        other
            .send(format!("SET k {n}\r\nWAIT 1 0\r\nMULTI\r\nGET k\r\nEXEC\r\n"))
            .await;
        other.expect("+OK\r\n:1\r\n+OK\r\n+QUEUED\r\n*1\r\n").await;
    }
    lab.env.sleep(Duration::from_millis(100)).await;
    client
        .send("CONFIG SET slowlog-log-slower-than -1\r\nSLOWLOG LEN\r\nSLOWLOG GET 100\r\n")
        .await;
    client.expect("+OK\r\n:").await;
    let len: usize = client.read_line().await.parse().unwrap();
    client.expect(format!("*{len}\r\n")).await;
    let mut commands = Vec::new();
    for _ in 0..len {
        client.expect("*6\r\n:").await;
        for _ in 0..3 {
            client.read_line().await;
        }
        let count: usize = client.read_line().await[1..].parse().unwrap();
        let mut words = Vec::new();
        for _ in 0..count {
            words.push(client.read_bulk().await);
        }
        commands.push(words.join(" "));
        client.read_bulk().await;
        client.read_bulk().await;
    }
    commands.reverse();
    let mut want = vec!["SLOWLOG RESET".to_owned()];
    for n in 1..=3 {
        want.extend([
            format!("SET k {n}"),
            "WAIT 1 0".to_owned(),
            "MULTI".to_owned(),
            "GET k".to_owned(),
        ]);
    }
    assert_eq!(commands, want);
}

async fn the_capture_link_is_hidden_from_former_subscribers_too() {
    let lab = Lab::committing().await;
    let (_registered, _link) = capture(&lab).await;
    let mut client = lab.client().await;
    client.send("SUBSCRIBE c\r\nUNSUBSCRIBE c\r\n").await;
    client
        .expect("*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n*3\r\n$11\r\nunsubscribe\r\n$1\r\nc\r\n:0\r\n")
        .await;
    client.exchange("ROLE\r\n", "*3\r\n$6\r\nmaster\r\n:").await;
    client.read_line().await;
    client.expect("*0\r\n").await;
    client.send("PING\r\nEXISTS k\r\nGET k\r\nPING x\r\n").await;
    client.expect("+PONG\r\n:0\r\n$-1\r\n$1\r\nx\r\n").await;
    client.send("MULTI\r\nROLE\r\nEXEC\r\n").await;
    client
        .expect_line("+OK\r\n+QUEUED\r\n*1\r\n*3\r\n$6\r\nmaster\r\n:")
        .await;
    client.expect("*0\r\n").await;
    client.send("INFO replication\r\n").await;
    let info = client.read_bulk().await;
    assert!(info.contains("connected_slaves:0"), "{info}");
}

crate::mode::in_both_modes! {
    info_and_role_hide_the_capture_link,
    client_list_shows_clients,
    the_slow_log_shows_only_client_commands,
    the_capture_link_is_hidden_from_former_subscribers_too,
}
