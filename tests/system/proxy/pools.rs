//! Each connection of an application's pool serves reads, transactions and blocking pops in turn. It must get a plain server's replies, and
//! its reads must not wait for writes to other keys.

use crate::proxy::compare::drive::{Connection, encode_array};
use crate::proxy::compare::frame::Frame;
use crate::support::LONG_LEASE;
use redoubt_tests::{
    DevCluster, Options, Random, RawClient, Server, assert_catches, differences_ignoring_times, env_number,
    env_seed, exec, stock_server, wait_for_value, words_of,
};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(20);
/// The rights of the users. Two more connections don't log in.
const USERS: [&str; 4] = ["+@all", "+@all -multi", "+@all -exec", "+@all -incr"];
/// The commands inside and outside transactions. `K` stands for a digit.
const COMMANDS: [&str; 8] = [
    "GET nK",
    "GET nK",
    "INCR nK",
    "SET nK K",
    "RPUSH lK K",
    "LPOP lK",
    "INCR lK",
    "PING",
];
/// Commands that a server or the proxy refuses, or that need a dedicated connection.
const RARE_COMMANDS: [&str; 5] = [
    "GET",
    "NO-SUCH-COMMAND",
    MIGRATE,
    "BLPOP lK 0.001",
    "EVAL return(K) 0",
];
/// The proxy refuses this command. A server would find no key to move.
const MIGRATE: &str = "MIGRATE 127.0.0.1 1 no-key 0 1";
/// The ways to end a transaction.
const ENDS: [&str; 2] = ["DISCARD", "EXEC now"];

fn encode(commands: &[String]) -> Vec<u8> {
    let args = |line: &String| Vec::from_iter(line.split(' ').map(|word| word.as_bytes().to_vec()));
    commands
        .iter()
        .flat_map(|line| encode_array(&args(line)))
        .collect()
}

/// One client at a plain server and at the proxy.
struct Pair {
    plain: Connection,
    proxied: Connection,
    /// The commands that the client sends later, to end its transaction.
    rest: Vec<String>,
}

impl Pair {
    /// Sends `commands` in one piece to each side, and compares the replies.
    fn compare(&mut self, commands: &[String]) {
        // An unknown command has the effect of a refused one.
        let for_plain = Vec::from_iter(commands.iter().map(|it| it.replace(MIGRATE, "REFUSED")));
        self.plain.send(&encode(&for_plain));
        self.proxied.send(&encode(commands));
        let end = Instant::now() + SOON;
        for command in commands {
            let (wanted, got) = (self.plain.read_frame(end), self.proxied.read_frame(end));
            let is_refused = command == MIGRATE && got.as_ref().is_some_and(Frame::is_error);
            assert!(
                is_refused || (got.is_some() && got == wanted),
                "{command} in {commands:?}: {:?} instead of {:?}",
                got.map(|it| it.show()),
                wanted.map(|it| it.show())
            );
        }
    }
}

/// Returns some commands and whole transactions.
fn draw(rng: &mut Random) -> Vec<String> {
    let mut commands = Vec::new();
    for _ in 0..=rng.below(12) {
        let is_transaction = rng.percent(50);
        commands.extend(is_transaction.then_some("MULTI"));
        for _ in 0..rng.below(4) {
            commands.push(match rng.index(250) {
                0 => rng.pick(&RARE_COMMANDS),
                1 => MIGRATE,
                _ => rng.pick(&COMMANDS),
            });
        }
        let end = if rng.index(200) == 0 {
            rng.pick(&ENDS)
        } else {
            "EXEC"
        };
        commands.extend(is_transaction.then_some(end));
    }
    let with_digit = |command: &str| command.replace('K', &rng.below(3).to_string());
    commands.into_iter().map(with_digit).collect()
}

async fn compare_pool(server: Option<&str>) {
    let seed = env_seed("COMPARE_SEED");
    let wanted = env_number("COMPARE_COMMANDS").map_or(4_000, |commands| commands / 8);
    let (plain, options) = match server.map(stock_server) {
        Some(program) => (
            Server::start_debuggable(&program, &[]).await,
            Options::default().server(program),
        ),
        None => (Server::start(&[]).await, Options::default()),
    };
    let mut cluster = DevCluster::start(options.replicas(0).flags("proxy", LONG_LEASE)).await;
    let mut servers = [plain.connect().await, cluster.connect("master-1").await];
    let mut pairs = Vec::from_iter((0..USERS.len() * 2 + 2).map(|_| Pair {
        plain: Connection::open(plain.port, false),
        proxied: Connection::open(cluster.port("proxy-1"), false),
        rest: Vec::new(),
    }));
    for (user, rights) in USERS.iter().enumerate() {
        let rule = format!("ACL SETUSER u{user} on >pw ~* &* {rights}");
        for server in &mut servers {
            exec(server, words_of(&rule)).await;
        }
        for pair in &mut pairs[user * 2..][..2] {
            pair.compare(&[format!("AUTH u{user} pw")]);
        }
    }
    let (mut rng, mut compared, mut is_full) = (Random::new(seed, 0), 0, false);
    while compared < wanted {
        if rng.percent(if is_full { 20 } else { 4 }) {
            is_full = !is_full;
            for server in &mut servers {
                exec(server, ("CONFIG", "SET", "maxmemory", u8::from(is_full))).await;
            }
        }
        let index = rng.index(pairs.len());
        let pair = &mut pairs[index];
        let mut commands = std::mem::take(&mut pair.rest);
        commands.extend(draw(&mut rng));
        if rng.percent(10) {
            pair.rest = commands.split_off(rng.index(commands.len() + 1));
        }
        pair.compare(&commands);
        compared += commands.len() as u64;
    }
    for pair in &mut pairs {
        let rest = std::mem::take(&mut pair.rest);
        pair.compare(&rest);
    }
    let [plain_conn, master] = &mut servers;
    let differences = differences_ignoring_times(plain_conn, master).await.unwrap();
    assert!(differences.is_empty(), "COMPARE_SEED={seed}: {differences:#?}");
    println!("{compared} replies compared, 0 differences (COMPARE_SEED={seed})");
    cluster.down().await;
}

#[tokio::test]
async fn a_pool_is_answered_as_by_a_plain_server() {
    compare_pool(None).await;
}

#[tokio::test]
async fn a_pool_is_answered_as_by_the_newest_redis() {
    compare_pool(Some("redis-8.8.0")).await;
}

#[tokio::test]
async fn a_pool_is_answered_as_by_the_newest_valkey() {
    compare_pool(Some("valkey-9.1.2")).await;
}

/// Sends the commands, which `|` separates, in one piece.
async fn send(client: &mut RawClient, commands: &str) {
    let commands = Vec::from_iter(commands.split('|').map(str::to_owned));
    assert!(client.send_bytes(&encode(&commands)).await);
}

#[tokio::test]
async fn whole_transactions_use_no_connection_of_their_own() {
    let mut cluster = DevCluster::start(Options::default().replicas(0)).await;
    let mut master = Connection::open(cluster.port("master-1"), false);
    let mut client = RawClient::connect(cluster.port("proxy-1")).await;
    // The slow log shows the connection of each queued command.
    master.call(&["CONFIG", "SET", "slowlog-log-slower-than", "0"]);
    let mut is_shared = async |client: &mut RawClient| {
        send(client, "MULTI|DEL gone|EXEC").await;
        client.expect("+OK\r\n+QUEUED\r\n*1\r\n:0\r\n", SOON).await;
        let log = master.call(&["SLOWLOG", "GET", "100"]);
        let is_del = |entry: &&Frame| entry.items()[3].items()[0].has_text("DEL");
        log.items().iter().find(is_del).unwrap().items()[5].has_text("redoubt-shared")
    };
    assert!(is_shared(&mut client).await);
    client.exchange(&[b"MULTI"], "+OK\r\n", SOON).await;
    client.exchange(&[b"EXEC"], "*0\r\n", SOON).await;
    for _ in 0..16 {
        assert!(!is_shared(&mut client).await);
    }
    assert!(is_shared(&mut client).await);
    cluster.down().await;
}

#[tokio::test]
async fn h21_a_read_waits_only_for_its_own_keys_whatever_its_connection_did_before() {
    // The lease outlasts the outage, so the replies wait only for the commit.
    let mut cluster = DevCluster::start(Options::default().arg("proxy", "--lease-ms=60000")).await;
    let (mut admin, master) = (
        cluster.connect("proxy-1").await,
        cluster.connect("master-1").await,
    );
    let large = "x".repeat(100_000);
    exec(
        &mut admin,
        ("MSET", "dirty", "old", "clean", "v", "large", &large),
    )
    .await;
    let large = format!("$100000\r\n{large}\r\n");
    let mut clients = Vec::new();
    for (commands, replies) in [
        ("MULTI|PING|EXEC", "+OK\r\n+QUEUED\r\n*1\r\n+PONG\r\n"),
        ("WATCH w|MULTI|EXEC", "+OK\r\n+OK\r\n*0\r\n"),
        ("BLPOP l 0.001", "*-1\r\n"),
        ("SSCAN s 0", "*2\r\n$1\r\n0\r\n*0\r\n"),
        ("GET large", &large),
    ] {
        let mut client = RawClient::connect(cluster.port("proxy-1")).await;
        send(&mut client, commands).await;
        client.expect(replies, SOON).await;
        clients.push(client);
    }

    cluster.set_quorum_stopped(true);
    let mut writer = RawClient::connect(cluster.port("proxy-1")).await;
    send(&mut writer, "SET dirty new").await;
    wait_for_value(&master, "dirty", "new", SOON).await;
    for client in &mut clients {
        send(client, "GET clean|EXISTS clean").await;
        client.expect("$1\r\nv\r\n:1\r\n", SOON).await;
    }
    send(&mut clients[4], "GET large").await;
    clients[4].expect(&large, SOON).await;
    // A clean read follows each reply that shows the write.
    let shown = [
        ("MULTI|GET dirty|EXEC", "+OK\r\n+QUEUED\r\n*1\r\n$3\r\nnew\r\n"),
        ("GET dirty", "$3\r\nnew\r\n"),
        ("GETEX dirty", "$3\r\nnew\r\n"),
        ("MGET clean dirty", "*2\r\n$1\r\nv\r\n$3\r\nnew\r\n"),
        ("SETNX dirty x", ":0\r\n"),
    ];
    for (client, (commands, _)) in clients.iter_mut().zip(shown) {
        send(client, &format!("{commands}|GET clean")).await;
    }
    for (client, (commands, _)) in clients.iter_mut().zip(shown) {
        client.assert_silent(Duration::from_millis(300), commands).await;
    }
    cluster.set_quorum_stopped(false);
    for (client, (_, replies)) in clients.iter_mut().zip(shown) {
        client.expect(&format!("{replies}$1\r\nv\r\n"), SOON).await;
    }
    cluster.down().await;
}

#[test]
fn catches_a_shared_transaction_without_its_exec() {
    assert_catches(
        "a_pool_is_answered_as_by_a_plain_server",
        "shared_transaction_lacks_exec",
    );
}

#[test]
fn catches_a_refused_command_in_a_shared_transaction() {
    assert_catches(
        "a_pool_is_answered_as_by_a_plain_server",
        "shared_transaction_is_not_inspected",
    );
}

#[test]
fn catches_a_reply_that_leaves_as_the_next_read() {
    assert_catches(
        "h21_a_read_waits_only_for_its_own_keys_whatever_its_connection_did_before",
        "h21_reply_takes_keys_of_next_read",
    );
}
