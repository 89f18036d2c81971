//! Tests a server that requires a password. The proxy logs in as a separate user, and clients authenticate as they would without the proxy.

use crate::support::second_proxy::{Standby, start_without_proxy};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, RawClient, Server, assert_catches, ensure, eventually, exec, query, stock_server,
    try_connect_as, try_exec, try_query, wait_equal, words_of,
};
use rustix::process::Signal;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// The time allowed for a promotion, including the expiry of a killed proxy's lease.
const PROMOTION_TIMEOUT: Duration = Duration::from_secs(60);
const PASSWORD: &str = "of-the-default-user";
const PROXY_PASSWORD: &str = "of-the-proxys-user";
/// The ACL rules that docs/run/operations.md lists.
const RIGHTS: &str = "+info +client|info +client|kill +client|unblock +config|get +config|set +command +replicaof +replconf +psync +ping \
     +acl|list +acl|setuser +acl|deluser";

/// Starts a cluster whose replay feeds the cells of these tests without a password.
async fn start_cluster() -> DevCluster {
    start_without_proxy(Options::default().arg("replay", "--allow-no-login")).await
}

/// A cell whose server has a password. The test starts this cell in addition to the cells that `redoubt dev up` starts.
struct Cell {
    server: Server,
    proxy: Standby,
    password_file: PathBuf,
    _dir: tempfile::TempDir,
}

impl Cell {
    async fn start(cluster: &DevCluster, program: &Path, proxy_password: &str, extra_flags: &[&str]) -> Cell {
        let replay = cluster.port("replay-1").to_string();
        let password_rule = format!(">{PROXY_PASSWORD}");
        let mut args = vec!["--replicaof", "127.0.0.1", &replay, "--masterauth", "whatever"];
        args.extend([
            "--enable-debug-command",
            "local",
            "--user",
            "redoubt",
            "on",
            &password_rule,
        ]);
        args.extend(RIGHTS.split(' '));
        let server = Server::start_with_password(program, &args, PASSWORD).await;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let password_file = dir.path().join("password");
        std::fs::write(&password_file, format!("{proxy_password}\n")).expect("a file");
        let file = password_file.to_string_lossy().into_owned();
        let args = format!("--upstream-user redoubt --upstream-password-file {file} --lease-ms 1000");
        let args = words_of(&args);
        let proxy = Standby::start_with(cluster, server.port, None, &[&args[..], extra_flags].concat()).await;
        Cell {
            server,
            proxy,
            password_file,
            _dir: dir,
        }
    }

    /// Waits until the cell serves, and returns an authenticated client.
    async fn client(&self) -> MultiplexedConnection {
        eventually("a client is served", PROMOTION_TIMEOUT, || async {
            let mut client = try_connect_as(self.proxy.port, "", PASSWORD).await?;
            try_query::<String>(&mut client, "PING").await?;
            redis::RedisResult::Ok(client)
        })
        .await
    }

    /// Returns a direct connection to the server.
    async fn direct(&self) -> MultiplexedConnection {
        let direct = try_connect_as(self.server.port, "", PASSWORD).await;
        direct.expect("the server takes its password")
    }
}

async fn write(client: &mut MultiplexedConnection, key: &str, count: usize) {
    for _ in 0..count {
        exec(client, ("INCR", key)).await;
    }
}

async fn value(client: &mut MultiplexedConnection, key: &str) -> usize {
    query(client, ("GET", key)).await
}

#[tokio::test]
async fn cells_whose_servers_have_passwords_serve_and_fail_over() {
    let cluster = start_cluster().await;
    let plain = Path::new("redis-server");
    let first = Cell::start(&cluster, plain, PROXY_PASSWORD, &[]).await;
    let mut client = first.client().await;
    write(&mut client, "n", 200).await;
    // The client has logged in with `requirepass`, and moves to a shared connection. The server's slow log names the connection of a command.
    let mut direct = first.direct().await;
    exec(&mut direct, ("CONFIG", "SET", "slowlog-log-slower-than", 0)).await;
    eventually("the client shares a connection", SOON, || async {
        value(&mut client.clone(), "n").await;
        let log: Vec<redis::Value> = query(&mut direct.clone(), ("SLOWLOG", "GET", 50)).await;
        let mut entries = log.iter().map(|entry| format!("{entry:?}"));
        let is_shared = entries.any(|entry| entry.contains("\"GET\"") && entry.contains("redoubt-shared"));
        ensure(is_shared, format!("{log:?}"))
    })
    .await;
    assert_eq!(
        try_query::<String>(&mut client, ("ACL", "WHOAMI")).await,
        Ok("default".to_owned())
    );
    // The proxy forwards commands that change the server's users, unless they change the proxy's own user.
    let setuser = |name: &'static str| {
        redis::cmd("ACL")
            .arg(&["SETUSER", name, "on", ">pw", "~a*", "+get", "+set", "+ping"])
            .to_owned()
    };
    setuser("app")
        .exec_async(&mut client)
        .await
        .expect("users of the clients' own may be set");
    let refused = setuser("redoubt")
        .exec_async(&mut client)
        .await
        .expect_err("not that one");
    assert!(refused.to_string().contains("refused by Redoubt"), "{refused}");
    let mut app = try_connect_as(first.proxy.port, "app", "pw")
        .await
        .expect("it may authenticate");
    exec(&mut app, ("SET", "a", "1")).await;
    let forbidden = try_exec(&mut app, ("SET", "n", "1"))
        .await
        .expect_err("and not that");
    assert!(
        forbidden.to_string().to_uppercase().contains("NOPERM"),
        "{forbidden}"
    );
    // Change the proxy's password while the proxy serves clients. Existing connections continue. For new connections, the proxy reads the
    // password file again.
    std::fs::write(&first.password_file, "another").expect("a file");
    exec(
        &mut direct,
        ("ACL", "SETUSER", "redoubt", "resetpass", ">another"),
    )
    .await;
    write(&mut first.client().await, "n", 10).await;
    // The proxy authenticates again after its connections are cut.
    for filter in [["TYPE", "replica"], ["USER", "redoubt"]] {
        exec(&mut direct, ("CLIENT", "KILL", &filter)).await;
        write(&mut first.client().await, "n", 10).await;
    }

    let second = Cell::start(&cluster, plain, PROXY_PASSWORD, &["--shared-upstream", "true"]).await;
    let in_step = || async {
        let first = value(&mut first.direct().await, "n").await;
        // The second server has no such key before its first sync.
        let second = try_query::<usize>(&mut second.direct().await, ("GET", "n")).await;
        ensure(
            first == 230 && second == Ok(230),
            format!("{first} and {second:?}"),
        )
    };
    eventually("the second server is fed", SOON, in_step).await;
    drop(first.server);
    first.proxy.kill().await;
    let mut client = second.client().await;
    assert_eq!(value(&mut client, "n").await, 230);
    write(&mut client, "n", 100).await;
    let rebuilt = cluster.rebuild_new_server().await;
    wait_equal(&mut second.direct().await, &mut rebuilt.connect().await).await;
}

/// Sends `words` on a new connection, and returns the first bytes of the reply.
async fn first_reply(port: u16, words: &[&str]) -> String {
    let mut raw = RawClient::connect(port).await;
    let args: Vec<&[u8]> = words.iter().map(|w| w.as_bytes()).collect();
    assert!(raw.send(&args).await);
    let bytes = raw.read(SOON).await.unwrap_or_default();
    String::from_utf8_lossy(&bytes).into_owned()
}

/// Sends every command without logging in, both to the proxy and directly to the server. Asserts that the two replies are equal, unless the
/// proxy refuses the command.
async fn assert_login_required(cell: &Cell) {
    let mut client = cell.client().await;
    let names: Vec<String> = query(&mut client, ("COMMAND", "LIST")).await;
    assert!(names.len() > 200, "{names:?}");
    let (mut noauth_count, mut refused) = (0, Vec::new());
    for name in &names {
        let mut words = vec![name.as_str()];
        let info: Vec<(String, i64)> =
            query::<Vec<Vec<redis::Value>>>(&mut client, ("COMMAND", "INFO", name.as_str()))
                .await
                .iter()
                .filter_map(|c| {
                    Some((
                        redis::from_redis_value_ref(c.first()?).ok()?,
                        redis::from_redis_value_ref(c.get(1)?).ok()?,
                    ))
                })
                .collect();
        let arity = info.first().map_or(1, |(_, arity)| arity.unsigned_abs() as usize);
        words.resize(arity.max(1), "x");
        let (plain, proxied) = (
            first_reply(cell.server.port, &words).await,
            first_reply(cell.proxy.port, &words).await,
        );
        if proxied.contains("refused by Redoubt") {
            refused.push(name.as_str());
            continue;
        }
        // The replies must match, also for commands that need no authentication, such as HELLO and QUIT.
        assert_eq!(plain, proxied, "{words:?}");
        noauth_count += usize::from(proxied.starts_with("-NOAUTH"));
    }
    println!(
        "{noauth_count} of {} commands are answered with NOAUTH; refused in any case: {refused:?}",
        names.len()
    );
    assert!(noauth_count > 150, "{noauth_count} of {}", names.len());
}

async fn check_servers(programs: &[PathBuf]) {
    let cluster = start_cluster().await;
    let mut written = 0;
    for (nth, program) in programs.iter().enumerate() {
        // Alternate between shared and dedicated connections.
        let shared = if nth % 2 == 0 { "true" } else { "false" };
        let cell = Cell::start(&cluster, program, PROXY_PASSWORD, &["--shared-upstream", shared]).await;
        let mut client = cell.client().await;
        if nth > 0 {
            assert_eq!(value(&mut client, "n").await, written);
        }
        write(&mut client, "n", 10).await;
        written += 10;
        assert_login_required(&cell).await;
        write(&mut client, "n", 10).await;
        written += 10;
        cell.proxy.kill().await;
    }
}

#[tokio::test]
async fn an_unauthenticated_client_gets_the_plain_servers_replies() {
    check_servers(&[
        "redis-server".into(),
        stock_server("redis-7.2.4"),
        stock_server("valkey-8.1.8"),
        stock_server("valkey-9.1.2"),
    ])
    .await;
}

#[tokio::test]
async fn an_unauthenticated_client_gets_the_replies_of_newer_servers() {
    check_servers(&[stock_server("redis-7.4.1"), stock_server("redis-8.2.3")]).await;
}

#[test]
fn catches_a_client_that_is_left_with_the_proxys_login() {
    assert_catches(
        "an_unauthenticated_client_gets_the_plain_servers_replies",
        "client_has_the_proxys_login",
    );
}

#[tokio::test]
async fn after_sighup_the_proxy_never_sends_its_old_password() {
    let cluster = start_cluster().await;
    let cell = Cell::start(&cluster, Path::new("redis-server"), PROXY_PASSWORD, &[]).await;
    write(&mut cell.client().await, "n", 1).await;
    let mut direct = cell.direct().await;
    exec(&mut direct, ("ACL", "SETUSER", "redoubt", ">new")).await;
    std::fs::write(&cell.password_file, "new\n").expect("a file");
    cell.proxy.signal(Signal::HUP);
    cell.proxy.wait_for_log("SIGHUP", "panicked").await;
    exec(
        &mut direct,
        ("ACL", "SETUSER", "redoubt", format!("<{PROXY_PASSWORD}")),
    )
    .await;

    // The proxy must now log in again.
    exec(&mut direct, ("CLIENT", "KILL", "USER", "redoubt")).await;
    eventually("a write in the next session", PROMOTION_TIMEOUT, || async {
        try_exec(&mut cell.client().await, ("INCR", "n")).await
    })
    .await;
    let log = cell.proxy.log();
    assert!(!log.contains("WRONGPASS"), "{log}");
}

#[tokio::test]
async fn the_log_explains_how_to_fix_a_wrong_password() {
    let cluster = start_cluster().await;
    let cell = Cell::start(&cluster, Path::new("redis-server"), "wrong", &[]).await;
    cell.proxy
        .wait_for_log("refuses the proxy's login: WRONGPASS", "panicked")
        .await;
    let log = cell.proxy.log();
    assert!(
        log.contains("--upstream-password-file") && !log.contains("wrong\n"),
        "{log}"
    );
    // After the password file is corrected, the proxy works without a restart.
    std::fs::write(&cell.password_file, PROXY_PASSWORD).expect("a file");
    write(&mut cell.client().await, "n", 1).await;
    cell.proxy.kill().await;

    let server = Server::start_with_password(Path::new("redis-server"), &[], PASSWORD).await;
    let without_password = Standby::start(&cluster, server.port, None).await;
    without_password
        .wait_for_log(
            "NOAUTH Authentication required. The server requires a password",
            "panicked",
        )
        .await;
    let log = without_password.log();
    assert!(log.contains("--upstream-user"), "{log}");
}
