//! Client libraries with their default settings share a connection to the server, and the metrics say why other clients don't.
//!
//! The test replays the commands that `make record-greetings` has recorded.

use crate::support::LONG_LEASE;
use redis::aio::MultiplexedConnection;
use redoubt_resp::reply::{Value, parse_frame};
use redoubt_resp::stream::encoded;
use redoubt_tests::{DevCluster, Options, RawClient, Scrape, ensure, eventually, exec, query, words_of};
use std::time::Duration;

const RECORDED: &str = include_str!("../../clients/greetings/recorded.txt");
const SOON: Duration = Duration::from_secs(10);
const DEDICATED: &str = "redoubt_proxy_dedicated_clients";
/// A client that has logged in shares after at most so many plain commands. It stays dedicated while the proxy opens the shared connection
/// for its login.
const PLAIN_AFTER_LOGIN_MAX: usize = 10;
/// Any client without state shares after so many plain commands.
const PLAIN_STREAK: usize = 20;

/// A client of the proxy.
struct Client {
    title: &'static str,
    conn: RawClient,
}

impl Client {
    async fn connect(cluster: &DevCluster, title: &'static str) -> Client {
        let conn = RawClient::connect(cluster.port("proxy-1")).await;
        Client { title, conn }
    }

    /// Sends a line in the format of the recordings, in one write. Returns the number of its commands.
    async fn send(&mut self, line: &str) -> usize {
        let commands = Vec::from_iter(line.split(" | ").map(|command| encoded(&arguments(command))));
        assert!(
            self.conn.send_bytes(&commands.concat()).await,
            "{}: {line}",
            self.title
        );
        commands.len()
    }

    /// Sends a line, and returns its replies.
    async fn run(&mut self, line: &str) -> Vec<Value> {
        let count = self.send(line).await;
        let (mut replies, mut input) = (Vec::new(), Vec::new());
        while replies.len() < count {
            if let Some((reply, length)) = parse_frame(&input).unwrap() {
                input.drain(..length);
                replies.push(reply);
            } else {
                let bytes = self.conn.read(SOON).await.unwrap_or_default();
                assert!(!bytes.is_empty(), "{}: {line} got only {replies:?}", self.title);
                input.extend(bytes);
            }
        }
        replies
    }

    /// Runs each line. The server may refuse only subcommands that it does not know.
    async fn replay(&mut self, lines: &str) {
        for line in lines.lines().filter(|line| !matches!(*line, "" | "(idle)")) {
            for error in self.run(line).await.iter().filter_map(Value::as_error) {
                assert!(
                    error.starts_with("ERR unknown subcommand"),
                    "{}: {line}: {error}",
                    self.title
                );
            }
        }
    }

    async fn run_plain(&mut self, count: usize) {
        self.replay(&"GET key\n".repeat(count)).await;
    }
}

/// Splits a command at its spaces, except those in double quotes.
fn arguments(command: &str) -> Vec<&[u8]> {
    let parts = command.split('"').enumerate();
    let words = parts.flat_map(|(index, part)| match index % 2 {
        0 => Vec::from_iter(part.split_whitespace()),
        _ => vec![part],
    });
    words.map(str::as_bytes).collect()
}

/// Observes the clients' connections, at the server and in the proxy's metrics.
struct Observer {
    metrics: String,
    server: MultiplexedConnection,
    monitor: RawClient,
}

impl Observer {
    async fn new(cluster: &DevCluster) -> Observer {
        let mut monitor = RawClient::connect(cluster.port("master-1")).await;
        monitor.send(&[b"MONITOR"]).await;
        monitor.expect_prefix("+OK\r\n", SOON).await;
        Observer {
            metrics: cluster.component("proxy-1").metrics.unwrap(),
            server: cluster.connect("master-1").await,
            monitor,
        }
    }

    /// Returns the number of dedicated clients whose reason begins with `reason`.
    async fn dedicated(&self, reason: &str) -> usize {
        let scrape = Scrape::fetch(&self.metrics).await.unwrap();
        scrape.sum_of(DEDICATED, &format!("reason=\"{reason}")) as usize
    }

    async fn wait_for_dedicated(&self, reason: &str, wanted: usize) {
        let description = format!("a count of {wanted} dedicated clients for the reason `{reason}*`");
        eventually(&description, SOON, || async {
            let count = self.dedicated(reason).await;
            ensure(count == wanted, count)
        })
        .await;
    }

    /// Whether the server gets the client's next command on a shared connection.
    async fn shares(&mut self, client: &mut Client) -> bool {
        const PROBE: &str = "] \"STRLEN\"";
        client.replay("STRLEN key").await;
        let mut seen = String::new();
        while !seen.contains(PROBE) {
            let bytes = self.monitor.read(SOON).await.unwrap_or_default();
            assert!(
                !bytes.is_empty(),
                "{}: the server has not shown the command",
                client.title
            );
            seen += &String::from_utf8_lossy(&bytes);
        }
        let address = seen.split(PROBE).next().unwrap().rsplit(' ').next().unwrap();
        let list: String = query(&mut self.server, ("CLIENT", "LIST")).await;
        let line = list
            .lines()
            .find(|line| line.contains(&format!(" addr={address} ")));
        line.is_some_and(|line| line.contains(" name=redoubt-shared "))
    }

    /// Asserts that all clients share, without a further command.
    async fn assert_all_share(&mut self, clients: &mut [Client], when: &str) {
        self.wait_for_dedicated("", 0).await;
        let mut dedicated = Vec::new();
        for client in clients {
            if !self.shares(client).await {
                dedicated.push(client.title);
            }
        }
        assert!(
            dedicated.is_empty(),
            "these clients don't share {when}: {dedicated:#?}"
        );
    }

    /// Sends plain commands until no client is dedicated.
    async fn complete_logins(&self, clients: &mut [Client]) {
        for _ in 0..PLAIN_AFTER_LOGIN_MAX {
            for client in &mut *clients {
                client.run_plain(1).await;
            }
            if self.dedicated("").await == 0 {
                return;
            }
        }
    }
}

#[tokio::test]
async fn libraries_share_a_connection_and_the_metrics_say_why_other_clients_do_not() {
    let mut cluster = DevCluster::start(Options::default().replicas(0).flags("proxy", LONG_LEASE)).await;
    let mut admin = cluster.connect("master-1").await;
    for (user, rights) in [
        ("app", "+@all"),
        ("untracked", "-client|tracking"),
        ("no-info", "-info"),
    ] {
        let command = format!("ACL SETUSER {user} on >secret ~* &* +@all {rights}");
        exec(&mut admin, words_of(&command)).await;
    }
    let mut observer = Observer::new(&cluster).await;
    for logs_in in [false, true] {
        recorded_libraries_share(&cluster, &mut observer, logs_in).await;
    }
    a_refused_client_command_leaves_no_state(&cluster, &mut observer).await;
    the_metrics_name_each_reason(&cluster, &mut observer).await;
    cluster.down().await;
}

async fn recorded_libraries_share(cluster: &DevCluster, observer: &mut Observer, logs_in: bool) {
    let (mut clients, mut idle_traffic) = (Vec::new(), Vec::new());
    for paragraph in RECORDED.split("\n\n").skip(1) {
        let (title, lines) = paragraph.split_once('\n').unwrap();
        if title.ends_with("anonymous]") != logs_in {
            let (greeting, rest) = lines.split_once("(idle)").unwrap_or((lines, ""));
            let mut client = Client::connect(cluster, title).await;
            client.replay(greeting).await;
            clients.push(client);
            idle_traffic.push(rest);
        }
    }
    assert!(
        clients.len() >= 9,
        "only {} connections are recorded",
        clients.len()
    );
    if logs_in {
        observer.complete_logins(&mut clients).await;
    }
    observer
        .assert_all_share(&mut clients, "after their greetings")
        .await;

    for (client, lines) in clients.iter_mut().zip(idle_traffic) {
        client.replay(lines).await;
    }
    observer
        .assert_all_share(&mut clients, "after their idle traffic")
        .await;

    for client in &mut clients {
        let name = client.run("CLIENT GETNAME").await;
        assert_eq!(name[0].as_str(), logs_in.then_some("worker"), "{}", client.title);
    }
}

async fn a_refused_client_command_leaves_no_state(cluster: &DevCluster, observer: &mut Observer) {
    let mut clients = Vec::new();
    for (line, error) in [
        ("CLIENT NO-EVICT maybe", "ERR syntax error"),
        ("AUTH untracked secret | CLIENT TRACKING on", "NOPERM"),
    ] {
        let mut client = Client::connect(cluster, line).await;
        let reply = client.run(line).await.pop().unwrap();
        assert!(
            reply.as_error().is_some_and(|text| text.starts_with(error)),
            "{line}: {reply:?}"
        );
        clients.push(client);
    }
    observer.complete_logins(&mut clients).await;
    observer.assert_all_share(&mut clients, "after a refusal").await;
}

async fn the_metrics_name_each_reason(cluster: &DevCluster, observer: &mut Observer) {
    let mut clients = Vec::new();
    for (line, reason) in [
        ("CLIENT NO-EVICT on", "client_command"),
        ("CLIENT TRACKING on", "tracking"),
        ("WATCH key", "transaction"),
        ("HELLO 3 | SUBSCRIBE channel", "subscription"),
        ("SCRIPT DEBUG NO", "other_state"),
        ("AUTH no-info secret", "login"),
    ] {
        let mut client = Client::connect(cluster, line).await;
        client.replay(line).await;
        client.run_plain(PLAIN_STREAK).await;
        observer.wait_for_dedicated(reason, 1).await;
        assert!(!observer.shares(&mut client).await, "{line}");
        clients.push(client);
    }

    let mut worker = Client::connect(cluster, "a worker").await;
    worker.send("BLPOP jobs 0").await;
    observer.wait_for_dedicated("blocked", 1).await;
    exec(&mut cluster.connect("proxy-1").await, ("LPUSH", "jobs", "job")).await;
    worker
        .conn
        .expect("*2\r\n$4\r\njobs\r\n$3\r\njob\r\n", SOON)
        .await;
    observer.wait_for_dedicated("recent_command", 1).await;
    observer.wait_for_dedicated("", clients.len() + 1).await;

    worker.run_plain(PLAIN_STREAK).await;
    drop(clients);
    observer
        .assert_all_share(&mut [worker], "after many plain commands")
        .await;
}
