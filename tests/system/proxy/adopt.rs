//! Tests adoption: a new journal copies the data of a running Redis server, which keeps serving. The data can later be exported to a plain
//! Redis again.

mod check;
mod configuration;
mod managed;
mod memory;
mod sentinels;

use redis::aio::MultiplexedConnection;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_tests::{
    Program, REDIS_SERVER, Scrape, Server, TokenWriters, assert_catches, client_config, connect, ensure,
    env_number, eventually, free_address, query, redoubt, run_commands, server_summary, stock_server,
    succeeded, summary, try_connect, try_query, wait_for_log, words_of, write_all_types,
};
use redoubt_types::Offset;
use rustix::process::Signal;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);
/// The time allowed to read the server's dataset and upload it to three nodes.
const ADOPT_TIMEOUT: Duration = Duration::from_secs(300);
const ADOPTING_METRIC: &str = "redoubt_journal_adopting";

/// An empty journal of three nodes, with a replay. A test adds the proxy.
struct Journal {
    dir: tempfile::TempDir,
    endpoints: String,
    replay: String,
    /// The metrics address of the first node.
    metrics: String,
    _programs: Vec<Program>,
}

impl Journal {
    async fn start() -> Journal {
        Journal::start_with("").await
    }

    async fn start_with(replay_flags: &str) -> Journal {
        let dir = tempfile::tempdir().unwrap();
        let path = |name: &str| dir.path().join(name);
        let addresses: Vec<String> = (0..3).map(|_| free_address()).collect();
        let metrics = free_address();
        let mut programs = Vec::new();
        for (n, address) in addresses.iter().enumerate() {
            let name = format!("journal-{n}");
            let data = path(&name).to_string_lossy().into_owned();
            let mut args = vec!["--name", &name, "--listen", address, "--dir", &data];
            if n == 0 {
                args.extend(["--metrics", &metrics]);
            }
            programs.push(Program::start(
                "redoubt-journal",
                &args,
                &path(&format!("{name}.log")),
            ));
        }
        let (endpoints, replay) = (addresses.join(","), free_address());
        succeeded(redoubt(&["bootstrap", "--endpoints", &endpoints]).await);
        let compact_dir = dir.path().to_string_lossy().into_owned();
        let args =
            format!("--listen {replay} --endpoints {endpoints} --compact-dir {compact_dir} {replay_flags}");
        let args = words_of(args.trim_end());
        programs.push(Program::start("redoubt-replay", &args, &path("replay.log")));
        Journal {
            dir,
            endpoints,
            replay,
            metrics,
            _programs: programs,
        }
    }

    fn client(&self) -> Client {
        let config = client_config(self.endpoints.split(',').map(str::to_owned).collect(), "default");
        Client::new(Env::real(), config)
    }

    /// Starts a proxy in front of `server`. Returns the proxy and its client port.
    fn proxy(&self, server: &Server, name: &str) -> (Program, u16) {
        self.proxy_at(&server.address(), name, &[])
    }

    fn proxy_at(&self, upstream: &str, name: &str, flags: &[&str]) -> (Program, u16) {
        let listen = free_address();
        let args = ["--name", name, "--listen", &listen, "--upstream", upstream];
        let journal = ["--endpoints", &self.endpoints, "--replay", &self.replay];
        let args = [&args[..], &journal, flags].concat();
        let log = self.dir.path().join(format!("{name}.log"));
        let port = listen.rsplit(':').next().unwrap().parse().unwrap();
        (Program::start("redoubt-proxy", &args, &log), port)
    }

    /// Starts `redoubt adopt`.
    fn adopt(&self, server: &Server) -> Program {
        let (address, dir) = (server.address(), self.dir.path().to_string_lossy().into_owned());
        let args = ["adopt", "--endpoints", &self.endpoints, &address, "--dir", &dir];
        Program::start("redoubt", &args, &self.dir.path().join("adopt.log"))
    }

    async fn status(&self) -> String {
        redoubt(&["status", "--endpoints", &self.endpoints]).await.1
    }

    /// Asserts that `redoubt export` produces the dataset that `server` holds.
    async fn assert_exports(&self, server: &Server, name: &str) {
        let file = self.dir.path().join(name);
        let path = file.to_string_lossy().into_owned();
        let args = [
            "export",
            "--endpoints",
            &self.endpoints,
            &path,
            "--redis-server",
            REDIS_SERVER,
        ];
        succeeded(redoubt(&args).await);
        let (exported, expected) = (summary(&file), server_summary(server).await);
        assert_eq!(
            (exported.meaning, exported.keys_by_db),
            (expected.meaning, expected.keys_by_db)
        );
    }
}

async fn connect_when_serving(port: u16) -> MultiplexedConnection {
    eventually("the proxy serves", SOON, || async {
        let mut conn = try_connect(port).await?;
        try_query::<String>(&mut conn, "PING").await?;
        Ok::<_, redis::RedisError>(conn)
    })
    .await
}

/// Returns the number of keys that the server holds before the adoption. The keys cycle through all types.
fn keys() -> usize {
    env_number("ADOPT_KEYS").map_or(20_000, |n| n as usize)
}

async fn fill(conn: &mut MultiplexedConnection, keys: usize) {
    for chunk in (0..keys).collect::<Vec<_>>().chunks(5000) {
        let mut pipe = redis::pipe();
        for n in chunk {
            let key = format!("key:{n}");
            match n % 7 {
                0 => pipe.cmd("SET").arg(key).arg(n),
                1 => pipe.cmd("SET").arg(key).arg(n).arg("EX").arg(100_000 + n),
                2 => pipe.cmd("RPUSH").arg(key).arg(&["a", "b", "c"]),
                3 => pipe.cmd("SADD").arg(key).arg(&[*n, n + 1, n + 2]),
                4 => pipe.cmd("ZADD").arg(key).arg(n).arg("m").arg(1.5).arg("o"),
                5 => pipe.cmd("HSET").arg(key).arg("f").arg(n).arg("g").arg("v"),
                _ => pipe.cmd("XADD").arg(key).arg("*").arg("f").arg(n),
            }
            .ignore();
        }
        pipe.query_async::<()>(conn).await.unwrap();
    }
}

/// Writes directly to the server until the returned flag is set.
fn start_load(port: u16) -> Arc<AtomicBool> {
    let stop = Arc::new(AtomicBool::new(false));
    let stopped = stop.clone();
    tokio::spawn(async move {
        let mut conn = connect(port).await;
        let mut n = 0_u64;
        while !stopped.load(Ordering::Relaxed) {
            let mut pipe = redis::pipe();
            for _ in 0..50 {
                n += 1;
                pipe.cmd("SET").arg(format!("load:{}", n % 5000)).arg(n).ignore();
                pipe.cmd("INCR").arg("count").ignore();
                pipe.cmd("SPOP")
                    .arg(format!("key:{}", 7 * (n % 1000) + 3))
                    .ignore();
            }
            if pipe.query_async::<()>(&mut conn).await.is_err() {
                return;
            }
        }
    });
    stop
}

#[tokio::test]
async fn h22_a_server_is_adopted_under_writes_and_is_not_durable_before() {
    let journal = Journal::start_with("--compare-master-every 0s").await;
    let server = Server::start(&[]).await;
    let mut direct = server.connect().await;
    write_all_types(&mut direct).await;
    fill(&mut direct, keys()).await;
    let stop = start_load(server.port);
    let tokens = TokenWriters::start(server.port, 2, "direct");
    // The proxy waits for an administrator to decide about the server's data.
    let (proxy, port) = journal.proxy(&server, "cell-1");
    wait_for_log("redoubt adopt", SOON, || proxy.log()).await;
    let adopting = journal.adopt(&server);
    eventually("status and monitoring say so", SOON, || async {
        let (status, scrape) = (
            journal.status().await,
            Scrape::fetch(&journal.metrics).await.unwrap(),
        );
        let is_reported = status.contains("NOTHING IS DURABLE YET") && scrape.value(ADOPTING_METRIC) == 1.0;
        if is_reported { Ok(()) } else { Err(status) }
    })
    .await;
    assert!(adopting.wait_for_exit(ADOPT_TIMEOUT).await.success());
    assert_eq!(
        Scrape::fetch(&journal.metrics)
            .await
            .unwrap()
            .value(ADOPTING_METRIC),
        0.0
    );
    let mut client = connect_when_serving(port).await;
    run_commands(&mut client, "SET through proxy|INCR count").await;
    // The journal also records writes of clients that are still connected directly to the server.
    let outcome = tokens.stop().await;
    stop.store(true, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(1)).await;
    run_commands(&mut client, "SET last 1").await;
    let described = journal.client().describe(SOON).await.unwrap();
    let base = described.base.expect("a base");
    assert!(base.at() > Offset::ZERO && described.beginning == base.at());
    assert_eq!(
        described.lineage.len(),
        1,
        "the journal is the server's own history"
    );
    journal.assert_exports(&server, "adopted.rdb").await;

    // From now on, failover works as usual. A second server gets its data only from the journal, and takes over.
    let replay = journal.replay.split_once(':').unwrap();
    let next = Server::start(&["--replicaof", replay.0, replay.1]).await;
    drop(server);
    let (_proxy, port) = journal.proxy(&next, "cell-2");
    let mut client = connect_when_serving(port).await;
    outcome.assert_kept_by(&mut client).await;
    let through: String = query(&mut client, ("GET", "through")).await;
    assert_eq!(through, "proxy");
    journal.assert_exports(&next, "taken-over.rdb").await;
    let left = std::fs::read_dir(journal.dir.path()).unwrap().flatten();
    let left: Vec<_> = left
        .filter(|e| e.file_name().to_string_lossy().starts_with("redoubt-"))
        .collect();
    assert!(left.is_empty(), "{left:?}");
}

#[tokio::test]
async fn h32_an_adopted_server_brings_its_users_and_parameters() {
    let journal = Journal::start().await;
    let server = Server::start(&words_of(
        "--user app on >old ~* +@all --user gone on >old --maxmemory 100mb --repl-diskless-sync-delay 0",
    ))
    .await;
    let adopting = journal.adopt(&server);
    wait_for_log("the journal has caught up with the server", SOON, || {
        adopting.log()
    })
    .await;
    // Clients can change the server until a proxy serves it.
    run_commands(
        &mut server.connect().await,
        "ACL SETUSER app resetpass >new|ACL DELUSER gone",
    )
    .await;
    let _adopted = journal.proxy(&server, "cell-1");
    wait_for_log("(users: 1, parameters: ", SOON, || adopting.log()).await;

    let replay = journal.replay.split_once(':').unwrap();
    let next = Server::start(&["--replicaof", replay.0, replay.1, "--hz", "20"]).await;
    drop(server);
    let (_proxy, port) = journal.proxy(&next, "cell-2");
    let mut client = connect_when_serving(port).await;
    for (line, expected) in [
        ("ACL USERS", ["app", "default"]),
        ("CONFIG GET maxmemory", ["maxmemory", "104857600"]),
        ("CONFIG GET hz", ["hz", "20"]),
    ] {
        assert_eq!(query::<Vec<String>>(&mut client, words_of(line)).await, expected);
    }
    run_commands(&mut client, "AUTH app new").await;
}

#[tokio::test]
async fn h32_a_proxy_serves_no_adopted_server_whose_users_it_may_not_read() {
    let journal = Journal::start().await;
    let flags = "--user default on nopass ~* &* +@all -acl|deluser --repl-diskless-sync-delay 0";
    let server = Server::start(&words_of(flags)).await;
    let adopting = journal.adopt(&server);
    wait_for_log("the journal has caught up with the server", SOON, || {
        adopting.log()
    })
    .await;
    let (_proxy, port) = journal.proxy(&server, "cell-1");
    let remedy = eventually("the remedy", SOON, || async {
        let status = journal.status().await;
        let remedy = status
            .split('`')
            .find(|part| part.starts_with("ACL SETUSER default"));
        remedy.map(str::to_owned).ok_or(status)
    })
    .await;
    query::<()>(&mut server.connect().await, words_of(&remedy)).await;
    connect_when_serving(port).await;
    assert!(adopting.wait_for_exit(ADOPT_TIMEOUT).await.success());
}

#[tokio::test]
async fn a_killed_adoption_resumes_and_the_journal_refuses_other_servers() {
    let journal = Journal::start().await;
    let server = Server::start(&[]).await;
    let mut direct = server.connect().await;
    write_all_types(&mut direct).await;
    let stop = start_load(server.port);
    // Kill the adoption at different times, before and after the journal has its base.
    for pause in [0, 300, 900, 1700] {
        let adopting = journal.adopt(&server);
        tokio::time::sleep(Duration::from_millis(pause)).await;
        adopting.kill().await;
    }
    let adopting = journal.adopt(&server);
    let (_proxy, port) = journal.proxy(&server, "cell-1");
    assert!(adopting.wait_for_exit(ADOPT_TIMEOUT).await.success());
    let mut client = connect_when_serving(port).await;
    stop.store(true, Ordering::Relaxed);
    tokio::time::sleep(Duration::from_secs(1)).await;
    run_commands(&mut client, "SET last 1").await;
    journal.assert_exports(&server, "adopted.rdb").await;

    // The journal has no history from before the adoption. The error must give that reason, and must not say that the history was trimmed.
    let before = journal
        .dir
        .path()
        .join("before.rdb")
        .to_string_lossy()
        .into_owned();
    let args = [
        "restore",
        "--endpoints",
        &journal.endpoints,
        "--to-time",
        "2020-01-01T00:00:00Z",
        "--rdb",
        &before,
    ];
    let (code, out, err) = redoubt(&args).await;
    assert!(
        code == 1 && err.contains("the adopted server") && !err.contains("trimmed"),
        "{out}{err}"
    );
    assert!(!Path::new(&before).exists());

    let other = Server::start(&[]).await;
    let replica = Server::start(&["--replicaof", "127.0.0.1", &server.port.to_string()]).await;
    let old = Server::start_program(&stock_server("redis-6.2.5"), &[]).await;
    for (server, why) in [
        (&other, "already holds other data"),
        (&replica, "adopt its master"),
        (&old, "needs 7.0 or later"),
    ] {
        let args = ["adopt", "--endpoints", &journal.endpoints, &server.address()];
        let (code, _, err) = redoubt(&args).await;
        assert!(code == 1 && err.contains(why), "{why}: {err}");
    }
}

/// Release candidates of Redis 5.0 could write streams whose stored length differs from their number of entries. All later servers load
/// such streams.
#[tokio::test]
async fn a_stream_with_a_wrong_length_is_adopted_compacted_and_exported() {
    let dir = tempfile::tempdir().unwrap();
    let at = dir.path().to_string_lossy().into_owned();
    let plain = Server::start(&["--dir", &at]).await;
    for id in 1..=3 {
        run_commands(
            &mut plain.connect().await,
            &format!("XADD stream {id}-77 field value"),
        )
        .await;
    }
    run_commands(&mut plain.connect().await, "SAVE").await;
    drop(plain);
    let file = dir.path().join("dump.rdb");
    let mut rdb = std::fs::read(&file).unwrap();
    // The stream's length, last id and first id.
    let numbers = [3, 3, 0x40, 77, 1, 0x40, 77];
    let length = rdb
        .windows(numbers.len())
        .position(|bytes| bytes == numbers)
        .unwrap();
    rdb[length] = 5;
    let checksum = rdb.len() - 8;
    rdb[checksum..].fill(0);
    std::fs::write(&file, rdb).unwrap();

    let server = Server::start(&["--dir", &at]).await;
    let journal = Journal::start().await;
    let adopting = journal.adopt(&server);
    let (_proxy, port) = journal.proxy(&server, "cell-1");
    assert!(adopting.wait_for_exit(ADOPT_TIMEOUT).await.success());
    let mut client = connect_when_serving(port).await;
    run_commands(&mut client, "XADD stream 4-0 field value").await;
    let replay = journal.replay.split_once(':').unwrap();
    let replica = Server::start(&["--replicaof", replay.0, replay.1]).await;
    for holder in [&server, &replica] {
        let conn = holder.connect().await;
        eventually("its length is as wrong as before", SOON, || async {
            let mut conn = conn.clone();
            match try_query(&mut conn, ("XLEN", "stream")).await {
                Ok(6_u32) => Ok(()),
                other => Err(format!("{other:?}")),
            }
        })
        .await;
    }
    eventually("the replica is known to follow", SOON, || async {
        let status = journal.status().await;
        ensure(status.contains(" online "), status)
    })
    .await;
    let compact = ["compact", "--endpoints", &journal.endpoints, "--timeout", "60s"];
    succeeded(redoubt(&compact).await);
    journal.assert_exports(&server, "wrong-length.rdb").await;
}

/// After an adoption has stopped, new writes exist only on the server. So no proxy may overwrite that server's data.
#[tokio::test]
async fn h22_a_server_keeps_its_data_after_an_abandoned_adoption() {
    let journal = Journal::start().await;
    let server = Server::start(&[]).await;
    let mut direct = server.connect().await;
    write_all_types(&mut direct).await;
    let adopting = journal.adopt(&server);
    wait_for_log("has caught up with the server", SOON, || adopting.log()).await;
    let (host, port) = journal.replay.split_once(':').unwrap();
    let replica = Server::start(&["--replicaof", host, port]).await;
    adopting.kill().await;
    // Write more than the server's backlog holds.
    run_commands(&mut direct, "CONFIG SET repl-backlog-size 16384|SET kept 1").await;
    fill(&mut direct, 5000).await;

    for (server, name) in [(&server, "cell-1"), (&replica, "cell-2")] {
        let (proxy, _) = journal.proxy(server, name);
        wait_for_log("no proxy has served the adopted server yet", SOON, || proxy.log()).await;
        tokio::time::sleep(Duration::from_secs(4)).await;
        proxy.kill().await;
    }
    run_commands(&mut direct, "SET on 1").await;
    let kept: (String, i32) = (
        info_role(&mut direct).await,
        query(&mut direct, ("GET", "kept")).await,
    );
    assert_eq!(kept, ("master".to_owned(), 1));
    let (code, _, err) = redoubt(&["adopt", "--endpoints", &journal.endpoints, &server.address()]).await;
    assert!(code == 1 && err.contains("bootstrap the journal anew"), "{err}");
}

/// This test is slow because the command tries for 5 s to reach the lost server, and then waits 5 s for a writer.
#[tokio::test]
async fn h22_an_adoption_that_loses_its_stream_after_a_proxy_has_served_keeps_its_journal() {
    let journal = Journal::start().await;
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let mut direct = server.connect().await;
    run_commands(&mut direct, "SET old 1").await;
    let adopting = journal.adopt(&server);
    wait_for_log("has caught up with the server", SOON, || adopting.log()).await;
    adopting.signal(Signal::STOP);
    let (proxy, port) = journal.proxy(&server, "cell-1");
    run_commands(&mut connect_when_serving(port).await, "SET acknowledged 1").await;
    proxy.kill().await;
    drop(server);
    adopting.signal(Signal::CONT);
    wait_for_log("that it acknowledges are durable", Duration::from_secs(7), || {
        adopting.log()
    })
    .await;
    wait_for_log("Keep the journal", SOON, || adopting.log()).await;
    assert_eq!(adopting.wait_for_exit(SOON).await.code(), Some(3));
}

/// This test is slow because the command waits 5 s for a writer.
#[tokio::test]
async fn a_repeated_adoption_succeeds_only_while_a_proxy_serves() {
    let journal = Journal::start().await;
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let (proxy, _) = journal.proxy_at(&server.address(), "cell-1", &["--wait-for-adoption"]);
    for _ in 0..2 {
        assert!(
            journal
                .adopt(&server)
                .wait_for_exit(ADOPT_TIMEOUT)
                .await
                .success()
        );
        assert!(proxy.log().contains("serving epoch="), "{}", proxy.log());
    }
    proxy.kill().await;
    let (code, out, err) = redoubt(&["adopt", "--endpoints", &journal.endpoints, &server.address()]).await;
    assert!(
        code == 3 && out.is_empty() && err.contains("no cell serves clients"),
        "{code}: {out}{err}"
    );
}

/// This test is slow because the standby waits 30 s.
#[tokio::test]
async fn h22_the_writes_of_direct_clients_outlast_a_crash_of_the_adopted_servers_proxy() {
    let journal = Journal::start().await;
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let aside = journal.dir.path().display().to_string();
    let start_proxy = || {
        journal.proxy_at(
            &server.address(),
            "cell-1",
            &["--wait-for-adoption", "--aside-dir", &aside],
        )
    };
    let (proxy, _) = start_proxy();
    assert!(
        journal
            .adopt(&server)
            .wait_for_exit(ADOPT_TIMEOUT)
            .await
            .success()
    );
    let replay = journal.replay.split_once(':').unwrap();
    let next = Server::start(&["--replicaof", replay.0, replay.1]).await;
    let (standby, port) = journal.proxy(&next, "cell-2");
    let mut direct = server.connect().await;

    proxy.kill().await;
    run_commands(&mut direct, "SET early 1").await;
    wait_for_log("has the adopted server", SOON, || standby.log()).await;
    let (proxy, _) = start_proxy();
    wait_for_log("serving epoch=", SOON, || proxy.log()).await;
    assert_eq!(
        query::<u64>(&mut connect_when_serving(port).await, ("GET", "early")).await,
        1
    );

    proxy.kill().await;
    run_commands(&mut direct, "SET late 1").await;
    wait_for_log("serving epoch=", SOON * 2, || standby.log()).await;
    let _proxy = start_proxy();
    eventually("the saved file in the verdict", SOON, || async {
        let (_, health, _) = redoubt(&["health", "--endpoints", &journal.endpoints]).await;
        ensure(health.contains("redoubt restore --saved"), health)
    })
    .await;
}

#[tokio::test]
async fn h22_an_adopted_server_that_restarts_with_direct_writes_is_saved() {
    let journal = Journal::start().await;
    let server = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
    let (proxy, _) = journal.proxy_at(&server.address(), "cell-1", &["--wait-for-adoption"]);
    assert!(
        journal
            .adopt(&server)
            .wait_for_exit(ADOPT_TIMEOUT)
            .await
            .success()
    );
    proxy.kill().await;
    let mut direct = server.connect().await;
    run_commands(&mut direct, "SET direct 1|SAVE").await;
    let (_, dir): (String, String) = query(&mut direct, ("CONFIG", "GET", "dir")).await;

    let replay = journal.replay.split_once(':').unwrap();
    let _restarted = Server::start(&["--dir", &dir, "--replicaof", replay.0, replay.1]).await;
    eventually("the saved file in the verdict", SOON, || async {
        let (_, health, _) = redoubt(&["health", "--endpoints", &journal.endpoints]).await;
        ensure(health.contains("redoubt restore --saved"), health)
    })
    .await;
}

async fn info_role(conn: &mut MultiplexedConnection) -> String {
    let role: redis::Value = query(conn, "ROLE").await;
    let redis::Value::Array(role) = role else {
        panic!("{role:?}")
    };
    redis::from_redis_value_ref(&role[0]).unwrap()
}

#[test]
fn catches_a_proxy_that_feeds_a_server_that_is_being_adopted() {
    assert_catches(
        "h22_a_server_keeps_its_data_after_an_abandoned_adoption",
        "h22_demotes_what_is_being_adopted",
    );
}

#[tokio::test]
async fn two_adoptions_that_share_a_directory_keep_their_own_files() {
    let (journals, dir) = (
        tokio::join!(Journal::start(), Journal::start()),
        tempfile::tempdir().unwrap(),
    );
    let (mut adoptions, mut servers) = (Vec::new(), Vec::new());
    for journal in [&journals.0, &journals.1] {
        let server = Server::start(&["--repl-diskless-sync-delay", "0"]).await;
        run_commands(&mut server.connect().await, "SET key value").await;
        let args = [
            "adopt",
            "--endpoints",
            &journal.endpoints,
            &server.address(),
            "--dir",
            dir.path().to_str().unwrap(),
        ];
        adoptions.push(Program::start(
            "redoubt",
            &args,
            &journal.dir.path().join("adopt.log"),
        ));
        servers.push(server);
        let client = journal.client();
        eventually("a first base", SOON, || async {
            client.describe(SOON).await.unwrap().base.ok_or("there is none")
        })
        .await;
    }
    // No proxy has started, so both adoptions still follow their servers.
    let names = std::fs::read_dir(dir.path())
        .unwrap()
        .map(|file| file.unwrap().file_name());
    let streams: Vec<_> = names
        .filter(|name| name.to_string_lossy().ends_with(".stream"))
        .collect();
    assert_eq!(streams.len(), 2, "{streams:?}");
}
