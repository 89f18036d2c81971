//! H32: users and parameters that clients change survive failovers, restarts, compaction and restores.

mod like_stock;
mod revocation;
mod size;

use redis::aio::MultiplexedConnection;
use redoubt_client::{Client, ClientConfig, Reason, WriterError};
use redoubt_tests::{
    DevCluster, LONG_LEASE, Options, RawClient, assert_catches, assert_contains, connect, ensure, eventually,
    exec, query, succeeded, try_connect, try_connect_as, try_exec, try_query, words_of,
};
use serde_json::{Value, json};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const CREATE_ANN: &str = "ACL SETUSER ann on >open-sesame ~a* +@all -flushall (~b* +get)";

fn two_cells() -> Options {
    let options = Options::default().cells(2).replicas(0).restart("100ms");
    options.flags("proxy", LONG_LEASE)
}

/// Returns a connection on which a cell has answered.
async fn client(cluster: &DevCluster) -> MultiplexedConnection {
    eventually("a serving cell", SOON, || async {
        let mut client = try_connect(cluster.port("proxy-1")).await?;
        try_exec(&mut client, "DBSIZE").await.map(|()| client)
    })
    .await
}

async fn run(client: &mut MultiplexedConnection, lines: &[&str]) {
    for line in lines {
        exec(client, words_of(line)).await;
    }
}

async fn answer(client: &mut MultiplexedConnection, line: &str) -> String {
    query::<Vec<String>>(client, words_of(line)).await.join(" ")
}

async fn settings(cluster: &DevCluster, line: &str) -> String {
    let tls = cluster.certificate("admin").arguments();
    let tls = tls
        .iter()
        .filter(|_| cluster.dir.join("tls").exists())
        .map(|arg| arg.to_str().unwrap());
    let args = ["settings"].into_iter().chain(line.split(' ')).chain(tls);
    succeeded(cluster.admin(&Vec::from_iter(args)).await)
}

async fn listed(cluster: &DevCluster) -> Value {
    serde_json::from_str(&settings(cluster, "list --output=json").await).unwrap()
}

/// Returns the names of the serving cell's server and of the standby's server.
async fn servers(cluster: &DevCluster) -> (&'static str, &'static str) {
    match cluster.describe(SOON).await.writer.holder_name.as_str() {
        "proxy-1" => ("master-1", "master-2"),
        _ => ("master-2", "master-1"),
    }
}

async fn wait_for_users(cluster: &DevCluster, server: &str, expected: &str) {
    eventually("the server's users", SOON, || async {
        let users = answer(&mut cluster.connect(server).await, "ACL USERS").await;
        ensure(users == expected, users)
    })
    .await;
}

async fn wait_until_well(cluster: &DevCluster) {
    eventually("the verdict well", SOON, || async {
        let (code, health, _) = cluster.admin(&["health"]).await;
        ensure(code == 0, health)
    })
    .await;
}

async fn hand_over(cluster: &DevCluster) {
    wait_until_well(cluster).await;
    succeeded(cluster.admin(&["failover"]).await);
}

#[tokio::test]
async fn the_stock_sync_delay_is_removed_on_the_master_and_the_standby() {
    const GET: &str = "CONFIG GET repl-diskless-sync-delay";
    let cluster = DevCluster::start(two_cells().flags("master", "--repl-diskless-sync-delay 5")).await;
    let mut admin = client(&cluster).await;
    let (_, standby) = servers(&cluster).await;
    assert_eq!(answer(&mut admin, GET).await, "repl-diskless-sync-delay 0");
    eventually("no delay on the standby", SOON, || async {
        let delay = answer(&mut cluster.connect(standby).await, GET).await;
        ensure(delay.ends_with(" 0"), delay)
    })
    .await;
}

#[tokio::test]
async fn h32_changes_survive_a_failover() {
    let cluster = DevCluster::start(two_cells().flags("master", "--user configured on nopass")).await;
    let mut admin = client(&cluster).await;
    let (master, _) = servers(&cluster).await;
    run(
        &mut admin,
        &[
            CREATE_ANN,
            "ACL DELUSER configured",
            "CONFIG SET maxmemory 100mb masterauth open-sesame",
        ],
    )
    .await;
    // The parameter has two names.
    run(
        &mut admin,
        &[
            "CONFIG SET lua-time-limit 7000",
            "CONFIG SET busy-reply-threshold 5000",
        ],
    )
    .await;
    run(
        &mut admin,
        &[
            "MULTI",
            "CONFIG SET databases 3",
            "DISCARD",
            "MULTI",
            "CONFIG SET hz 15",
            "EXEC",
        ],
    )
    .await;
    cluster.kill_all(&[master]).await;

    let mut admin = client(&cluster).await;
    assert_eq!(answer(&mut admin, "ACL USERS").await, "ann default");
    for (name, value) in [
        ("maxmemory", "104857600"),
        ("hz", "15"),
        ("lua-time-limit", "5000"),
        ("masterauth", ""),
    ] {
        assert_eq!(
            answer(&mut admin, &format!("CONFIG GET {name}")).await,
            format!("{name} {value}")
        );
    }
    let mut ann = try_connect_as(cluster.port("proxy-1"), "ann", "open-sesame")
        .await
        .unwrap();
    run(&mut ann, &["SET a 1", "GET b"]).await;
    let refused = try_exec(&mut ann, ("SET", "b", 1)).await.unwrap_err();
    assert_eq!(refused.code(), Some("NOPERM"));
    assert!(!settings(&cluster, "list").await.contains("open-sesame"));

    // The restarted server gets the same settings, and then a later change.
    run(&mut admin, &["ACL SETUSER bob on"]).await;
    wait_for_users(&cluster, servers(&cluster).await.1, "ann bob default").await;
    wait_until_well(&cluster).await;
}

#[test]
fn catches_a_server_that_serves_without_its_settings() {
    assert_catches("h32_changes_survive_a_failover", "h32_settings_are_not_applied");
}

#[tokio::test]
async fn h32_no_reply_shows_a_change_before_its_commit() {
    // The lease outlasts the outage, so only the change holds the replies.
    let cluster = DevCluster::start(Options::default().replicas(0).flags("proxy", LONG_LEASE)).await;
    let (mut admin, mut reader) = (
        cluster.client_with_key(SOON).await,
        cluster.client_with_key(SOON).await,
    );
    cluster.set_quorum_stopped(true);
    // The second command is hidden from the count of replies.
    admin
        .send_bytes(b"ACL SETUSER ann\r\nCLIENT REPLY SKIP\r\nACL SETUSER bob\r\n")
        .await;
    wait_for_users(&cluster, "master-1", "ann bob default").await;
    reader.send(&[b"ACL", b"USERS"]).await;
    for client in [&mut admin, &mut reader] {
        client
            .assert_silent(Duration::from_millis(300), "without a quorum")
            .await;
    }
    cluster.set_quorum_stopped(false);
    admin.expect("+OK\r\n", SOON).await;
    reader.expect_prefix("*3\r\n", SOON).await;
    assert_contains(
        &settings(&cluster, "list").await,
        &["user ann off", "user bob off"],
    );
}

#[test]
fn catches_a_reply_before_the_commit() {
    assert_catches(
        "h32_no_reply_shows_a_change_before_its_commit",
        "h32_changes_are_not_committed",
    );
}

#[tokio::test]
async fn h32_a_change_that_cannot_be_committed_is_undone() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let mut admin = client(&cluster).await;
    let pattern = format!("~{}", "k".repeat(15 << 20));
    let lost = try_exec(&mut admin, ("ACL", "SETUSER", "huge", pattern))
        .await
        .unwrap_err();
    assert!(lost.is_io_error(), "{lost}");
    assert_eq!(answer(&mut client(&cluster).await, "ACL USERS").await, "default");
}

#[test]
fn catches_an_uncommitted_change_that_stays() {
    assert_catches(
        "h32_a_change_that_cannot_be_committed_is_undone",
        "h32_uncommitted_changes_stay",
    );
}

#[tokio::test]
async fn h32_a_server_that_refuses_a_user_does_not_serve_until_the_user_is_forgotten() {
    let cluster = DevCluster::start(two_cells()).await;
    let mut admin = client(&cluster).await;
    let (master, standby) = servers(&cluster).await;
    run(
        &mut cluster.connect(standby).await,
        &["ACL SETUSER default -acl|setuser"],
    )
    .await;
    run(&mut admin, &[CREATE_ANN]).await;
    cluster.dev("stop", master).await;
    eventually("the reason", SOON, || async {
        let (_, status, _) = cluster.admin(&["status"]).await;
        ensure(status.contains("to apply the journal's user ann"), status)
    })
    .await;
    assert_contains(
        &query::<String>(&mut cluster.connect(standby).await, "INFO").await,
        &["role:slave"],
    );

    settings(&cluster, "forget user ann").await;
    let refused = try_exec(&mut client(&cluster).await, words_of(CREATE_ANN))
        .await
        .unwrap_err();
    assert_contains(
        &refused.to_string(),
        &["a failover would lose it", "+acl|setuser"],
    );
}

#[tokio::test]
async fn only_accepted_commands_are_kept_and_only_while_the_journal_keeps_settings() {
    let cluster = DevCluster::start(Options::default().replicas(0).tls(true)).await;
    let mut admin = client(&cluster).await;
    run(&mut admin, &[CREATE_ANN]).await;
    settings(&cluster, "off").await;
    run(
        &mut admin,
        &["ACL SETUSER weak on nopass +ping", "CONFIG SET hz 20"],
    )
    .await;
    settings(&cluster, "on").await;
    let mut weak = RawClient::connect(cluster.port("proxy-1")).await;
    weak.exchange(&[b"AUTH", b"weak", b"any"], "+OK\r\n", SOON).await;
    weak.send(&[b"ACL", b"DELUSER", b"ann"]).await;
    weak.expect_prefix("-NOPERM", SOON).await;
    try_query::<String>(&mut admin, words_of("CONFIG SET maxmemory much"))
        .await
        .unwrap_err();
    try_exec(&mut admin, ("ACL", "SETUSER", "odd", "+select|0 +@all"))
        .await
        .unwrap_err();
    run(&mut admin, &["CONFIG SET hz 20"]).await;
    let kept = listed(&cluster).await;
    assert_eq!(
        (&kept["users"], &kept["parameters"]),
        (&json!({}), &json!({ "hz": "20" }))
    );

    let journal_as = |owner| {
        let env = cluster
            .certificate(owner)
            .towards_nodes(&redoubt_env::Env::real())
            .unwrap();
        Client::new(
            env,
            ClientConfig {
                endpoints: cluster.endpoints(),
                journal: Default::default(),
                cluster: None,
            },
        )
    };
    // A node has the rights of a reader.
    let by_reader = journal_as("node").settings(SOON).await;
    let by_cell = journal_as("cell").change_settings(None, SOON, |_| true).await;
    for result in [by_reader, by_cell] {
        assert!(
            matches!(
                result,
                Err(WriterError::Refused {
                    reason: Reason::Forbidden,
                    ..
                })
            ),
            "{result:?}"
        );
    }
}

#[tokio::test]
async fn h32_changes_survive_a_trim_and_come_back_from_the_archive() {
    let dir = tempfile::tempdir().unwrap();
    let [archive, file] = ["archive", "users"].map(|name| dir.path().join(name).display().to_string());
    let options = Options::default()
        .no_sync_delay()
        .flags("journal", "--editlog-bytes=65536 --retain-seconds=0");
    let mut cluster = DevCluster::start(
        options
            .flags("replay", "--archive-every 1s --archive")
            .arg("replay", &archive),
    )
    .await;
    let mut admin = client(&cluster).await;
    run(&mut admin, &[CREATE_ANN]).await;
    for _ in 0..8 {
        exec(&mut admin, ("SET", "ballast", vec![b'v'; 40_000])).await;
    }
    eventually("the user in the archive", SOON, || async {
        let (_, out, err) = cluster
            .redoubt(&["settings", "list", "--archive", &archive])
            .await;
        ensure(out.contains("user ann on"), err)
    })
    .await;
    cluster.compact().await;
    for node in cluster.endpoints() {
        eventually("a trim", SOON, || async {
            let beginning = cluster
                .journal()
                .describe_node(&node, false)
                .await
                .unwrap()
                .beginning;
            ensure(beginning.get() > 0, beginning)
        })
        .await;
    }
    cluster.down().await;
    succeeded(
        cluster
            .redoubt(&["settings", "export", "--archive", &archive, &file])
            .await,
    );
    cluster.up().await;
    assert_eq!(
        answer(&mut connect(cluster.port("proxy-1")).await, "ACL USERS").await,
        "ann default"
    );

    let users = listed(&cluster).await["users"].take();
    settings(&cluster, "off").await;
    settings(&cluster, &format!("import {file}")).await;
    assert_eq!(listed(&cluster).await["users"], users);
}
