//! Compares `CLIENT LIST`, `CLIENT INFO` and `CLIENT KILL` with those of a plain server, for clients on every kind of connection.

use crate::support::LONG_LEASE;
use redoubt_tests::{DevCluster, Options, RawClient, Server, on_path, stock_server};
use std::collections::BTreeMap;
use std::path::Path;
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(10);
/// The fields that must be equal. The others depend on the time, or on the connection to the server.
const COMPARED: [&str; 8] = [
    "name", "user", "db", "resp", "lib-name", "lib-ver", "flags", "sub",
];
/// The name and the first commands of each client. The first three then share a connection.
const CLIENTS: [(&str, &str); 6] = [
    ("shared", "PING"),
    ("resp3", "HELLO 3|PING"),
    ("logged-in", "AUTH app pw|SELECT 2|PING|PING"),
    ("pinned", "CLIENT ID"),
    ("watching", "WATCH key"),
    ("subscriber", "SUBSCRIBE channel"),
];

type Line = BTreeMap<String, String>;

/// Sends a command as an array, which a shared connection accepts, and returns the reply.
async fn call(client: &mut RawClient, command: &str) -> String {
    client
        .send(&Vec::from_iter(command.split(' ').map(str::as_bytes)))
        .await;
    let mut reply = Vec::new();
    while redoubt_resp::reply::ReplyScanner::new()
        .next_frame(&reply)
        .unwrap()
        .is_none()
    {
        let bytes = client.read(SOON).await.filter(|bytes| !bytes.is_empty());
        reply.extend(bytes.unwrap_or_else(|| panic!("{command} gets no reply")));
    }
    String::from_utf8(reply).unwrap()
}

fn lines_of(reply: &str) -> Vec<Line> {
    let field = |field: &str| {
        field
            .split_once('=')
            .map(|(name, value)| (name.to_owned(), value.to_owned()))
    };
    let lines = reply.lines().filter(|line| line.starts_with("id="));
    lines
        .map(|line| line.split(' ').filter_map(field).collect())
        .collect()
}

/// Returns the compared fields of a reply's lines, or else the reply.
fn compared(reply: &str) -> String {
    let show = |line: &Line| format!("{:?} of {}", COMPARED.map(|name| line.get(name)), line.len());
    // The list also has the server's direct connections, which have no name.
    let mut lines = Vec::from_iter(
        lines_of(reply)
            .iter()
            .filter(|line| !line["name"].is_empty())
            .map(show),
    );
    lines.sort();
    if lines.is_empty() {
        reply.to_owned()
    } else {
        lines.join("\n")
    }
}

async fn connect_all(port: u16) -> BTreeMap<&'static str, RawClient> {
    let mut clients = BTreeMap::new();
    for (name, commands) in CLIENTS {
        // The test kills each address twice. A direct client of the server with the same address would rightly end the second time.
        let mut client = RawClient::connect_from_unique_address(port).await;
        let greeting = format!(
            "CLIENT SETNAME {name}|CLIENT SETINFO LIB-NAME tests|CLIENT SETINFO LIB-VER 1.2|{commands}"
        );
        for command in greeting.split('|') {
            call(&mut client, command).await;
        }
        clients.insert(name, client);
    }
    clients
}

/// Lists and kills the clients at `port` in every way. Returns each step with its result.
async fn transcript(port: u16) -> Vec<String> {
    let mut admin = RawClient::connect_from_unique_address(port).await;
    let mut stranger = RawClient::connect_from_unique_address(port).await;
    call(&mut admin, "CLIENT SETNAME admin").await;
    call(
        &mut admin,
        "ACL SETUSER app on >pw ~* &* +@all -client|kill -client|list",
    )
    .await;
    call(&mut stranger, "AUTH app pw").await;
    let mut results = Vec::new();
    for kill in [
        "ID {id}",
        "ADDR {addr}",
        "{addr}",
        "ID {id} ADDR {addr} LADDR {laddr} TYPE {type}",
        "ID {id} in a transaction",
    ] {
        let mut clients = connect_all(port).await;
        for filter in ["", " TYPE normal", " TYPE pubsub", " TYPE other"] {
            results.push(compared(&call(&mut admin, &format!("CLIENT LIST{filter}")).await));
        }
        let lines = lines_of(&call(&mut admin, "CLIENT LIST").await);
        for (name, client) in &mut clients {
            let line = lines.iter().find(|line| line["name"] == *name);
            let line = line.unwrap_or_else(|| panic!("{name} is not in {lines:#?}"));
            assert_eq!(line["addr"], client.address(), "{name}");
            let alone = lines_of(&call(&mut admin, &format!("CLIENT LIST ID {}", line["id"])).await);
            assert_eq!(Vec::from_iter(alone.iter().map(|it| &it["name"])), [name]);
            if *name == "shared" && kill == "ID {id}" {
                // The client changes its connection between the list and the kill.
                call(client, "WATCH key").await;
            }
            let filters = kill
                .replace("{id}", &line["id"])
                .replace("{addr}", &line["addr"])
                .replace("{laddr}", &line["laddr"]);
            let filters = filters.replace("{type}", if line["sub"] == "0" { "normal" } else { "pubsub" });
            let command = format!("CLIENT KILL {}", filters.trim_end_matches(" in a transaction"));
            let misses = format!(
                "CLIENT KILL ID {} USER {}",
                line["id"],
                if line["user"] == "app" { "default" } else { "app" }
            );
            assert!(call(&mut stranger, &command).await.starts_with("-NOPERM"));
            assert_eq!(call(&mut admin, &misses).await, ":0\r\n");
            assert!(
                call(client, "PING").await.to_lowercase().contains("pong"),
                "{name}"
            );

            let commands = if kill.ends_with("transaction") {
                format!("MULTI|PING|{command}|EXEC")
            } else {
                command.clone()
            };
            for command in commands.split('|') {
                results.push(format!("{kill} of {name}: {}", call(&mut admin, command).await));
            }
            client.assert_closed_without_data(SOON, name).await;
            results.push(compared(&call(&mut admin, "CLIENT LIST").await));
            results.push(call(&mut admin, &command).await);
        }
    }
    let mut nameless = RawClient::connect_from_unique_address(port).await;
    call(&mut nameless, "PING").await;
    for filter in ["NAME", "LIB-NAME", "NOT-LIB-VER"] {
        // The last argument is empty.
        let command = format!("CLIENT KILL ADDR {} {filter} ", nameless.address());
        results.push(call(&mut admin, &command).await);
    }
    let mut clients = connect_all(port).await;
    let lines = lines_of(&call(&mut admin, "CLIENT LIST").await);
    let unblock = format!(
        "CLIENT UNBLOCK {}",
        lines.iter().find(|line| line["name"] == "shared").unwrap()["id"]
    );
    clients
        .get_mut("shared")
        .unwrap()
        .send(&[b"BLPOP", b"empty", b"0"])
        .await;
    let began = Instant::now();
    while call(&mut admin, &unblock).await != ":1\r\n" {
        assert!(began.elapsed() < SOON, "the listed id unblocks nobody");
    }
    assert_eq!(
        lines_of(&call(&mut admin, "CLIENT INFO").await)[0]["addr"],
        admin.address()
    );
    for own in ["ADDR ", ""] {
        let command = format!("CLIENT KILL {own}{}", admin.address());
        results.push(call(&mut admin, &command).await);
    }
    admin.assert_closed_without_data(SOON, "its own kill").await;
    results
}

/// Kills the addresses that the server sees for the shared and the dedicated connections. A client that has left may have had any of them.
async fn assert_no_connection_from_the_proxy_is_named(cluster: &DevCluster) {
    let mut clients = connect_all(cluster.port("proxy-1")).await;
    let mut admin = RawClient::connect_from_unique_address(cluster.port("proxy-1")).await;
    let mut direct = RawClient::connect(cluster.port("master-1")).await;
    let lines = lines_of(&call(&mut direct, "CLIENT LIST").await);
    let named = Vec::from_iter(lines.iter().filter(|line| !line["name"].is_empty()));
    assert!(
        named.iter().any(|line| line["name"] == "redoubt-shared"),
        "{lines:#?}"
    );
    for (name, address) in named.iter().map(|line| (&line["name"], &line["addr"])) {
        let (by_filter, by_address) = (
            format!("CLIENT KILL ADDR {address}"),
            format!("CLIENT KILL {address}"),
        );
        assert_eq!(call(&mut admin, &by_filter).await, ":0\r\n", "{name}");
        assert_eq!(
            call(&mut admin, &by_address).await,
            "-ERR No such client\r\n",
            "{name}"
        );
    }
    assert_eq!(
        call(clients.get_mut("pinned").unwrap(), "PING").await,
        "+PONG\r\n"
    );
    let command = format!("CLIENT KILL ADDR {}", direct.address());
    assert_eq!(call(&mut admin, &command).await, ":1\r\n");
    direct.assert_closed_without_data(SOON, "the direct client").await;
}

async fn compare(program: &Path) {
    let mut cluster = DevCluster::start(
        Options::default()
            .replicas(0)
            .flags("proxy", LONG_LEASE)
            .server(program),
    )
    .await;
    let plain = Server::start_program(program, &[]).await;
    let (expected, found) = (
        transcript(plain.port).await,
        transcript(cluster.port("proxy-1")).await,
    );
    for (step, (expected, found)) in expected.iter().zip(&found).enumerate() {
        assert_eq!(found, expected, "step {step}");
    }
    assert_no_connection_from_the_proxy_is_named(&cluster).await;
    cluster.down().await;
}

#[tokio::test]
async fn clients_are_listed_and_killed_as_by_redis_7_0() {
    compare(&on_path("redis-server")).await;
}

#[tokio::test]
async fn clients_are_listed_and_killed_as_by_redis_8_8() {
    compare(&stock_server("redis-8.8.0")).await;
}

#[tokio::test]
async fn clients_are_listed_and_killed_as_by_valkey_9_1() {
    compare(&stock_server("valkey-9.1.2")).await;
}
