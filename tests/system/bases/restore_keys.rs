//! Restores single keys into the running cluster, shows a restore before it is made, and refuses a wrong target before any work.

use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, Server, assert_contains, exec, free_address, query, redoubt, run_commands,
    succeeded, words_of,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

pub(super) async fn get(conn: &mut MultiplexedConnection, key: &str) -> Option<String> {
    query(conn, ("GET", key)).await
}

/// Runs `redoubt restore` with `flags`, into the proxy `proxy`.
pub(super) async fn restore_through(cluster: &DevCluster, proxy: &str, flags: &str) -> (i32, String, String) {
    let (port, dir) = (cluster.port(proxy), cluster.dir.display());
    let line = format!("restore --into redis://127.0.0.1:{port} --dir {dir} {flags}");
    cluster.admin(&words_of(&line)).await
}

/// Asserts the exit code 1, and returns all output.
pub(super) fn failed((code, out, err): (i32, String, String)) -> String {
    assert_eq!(code, 1, "{out}{err}");
    out + &err
}

async fn last_txid(cluster: &DevCluster) -> u64 {
    cluster.describe(SOON).await.position.groups
}

#[tokio::test]
async fn only_the_named_keys_come_back() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let mut client = cluster.connect("proxy-1").await;
    run_commands(
        &mut client,
        "MSET user:42 old user:420 old gone old|SELECT 3|MSET far old twin old|SELECT 0|SET twin old",
    )
    .await;
    let txid = last_txid(&cluster).await;
    run_commands(
        &mut client,
        "MSET user:42 new user:420 new|DEL gone|SELECT 3|MSET far new twin new|SELECT 0|SET twin new",
    )
    .await;
    let restore = async |flags: &str| {
        let flags = format!("--to-txid {txid} {flags}");
        restore_through(&cluster, "proxy-1", &flags).await
    };

    let refusal = failed(restore("--only-key gone --only-key user:42").await);
    assert_contains(&refusal, &["left as it was", "\"user:42\"", "--replace"]);
    assert_eq!(get(&mut client, "gone").await, None);
    let out = succeeded(restore("--only-key user:42 --replace").await);
    assert_contains(&out, &["restored \"user:42\" of database 0", "restored 1 keys"]);
    assert_eq!(get(&mut client, "user:42").await.as_deref(), Some("old"));
    assert_eq!(get(&mut client, "user:420").await.as_deref(), Some("new"));

    assert!(!out.contains("the state is from"), "{out}");
    let refusal = failed(restore("--only-key twin --replace").await);
    assert_contains(&refusal, &["left as it was", "databases 0, 3", "--only-db"]);
    succeeded(restore("--only-key twin --only-db 3 --replace").await);
    assert_eq!(get(&mut client, "twin").await.as_deref(), Some("new"));

    let output = failed(restore("--only-key gone --only-key never --only-key far").await);
    assert_contains(
        &output,
        &["\"never\" did not exist", "\"far\" of database 3 exists"],
    );
    assert_eq!(get(&mut client, "gone").await.as_deref(), Some("old"));
}

#[tokio::test]
async fn a_dry_run_tells_equal_values_from_different_ones_and_writes_nothing() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let mut client = cluster.connect("proxy-1").await;
    // Two servers list the members of a large set in different orders.
    let members = Vec::from_iter((0..1000).map(|n| format!("member-{n}")));
    exec(&mut client, ("SADD", "same", &members)).await;
    run_commands(&mut client, "MSET changed old deleted old expiring v").await;
    let txid = last_txid(&cluster).await;
    run_commands(&mut client, "SET changed new|DEL deleted|EXPIRE expiring 5000").await;

    for (flag, verb, counts) in [
        (
            "--replace",
            "would replace",
            "1 keys would be created, 2 replaced, 1 equal",
        ),
        (
            "--keep",
            "would keep",
            "0 replaced, 2 different and kept, 1 equal",
        ),
    ] {
        let flags = format!("--to-txid {txid} --dry-run {flag}");
        let out = succeeded(restore_through(&cluster, "proxy-1", &flags).await);
        let (changed, expiring) = (format!("{verb} \"changed\""), format!("{verb} \"expiring\""));
        let equal = "\"same\" of database 0, which is equal";
        assert_contains(
            &out,
            &[&changed, &expiring, "would create \"deleted\"", equal, counts],
        );
    }
    let journal = succeeded(cluster.admin(&["tail"]).await).to_lowercase();
    assert!(!journal.contains("restor"), "{journal}");
}

#[tokio::test]
async fn a_wrong_target_or_file_is_named_before_the_source_is_read() {
    let server = Server::start(&[]).await;
    let users =
        "ACL SETUSER reader on >secret ~* +@read +info|ACL SETUSER writer on >secret ~* +@all -acl|SET k v";
    run_commands(&mut server.connect().await, users).await;
    let dir = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &str| {
        let path = dir.path().join(name);
        std::fs::write(&path, content).unwrap();
        format!("--password-file {}", path.display())
    };
    let (good, address) = (file("good", "\u{feff}secret\r\n"), server.address());
    for (flags, expected) in [
        (format!("redis://{}", free_address()), "can't be reached"),
        (format!("redis://{address}"), "it holds 1 keys"),
        (
            format!("redis://reader@{address} {}", file("wrong", "other")),
            "WRONGPASS",
        ),
        (
            format!("redis://reader@{address} {}", file("empty", "\n")),
            "the file is empty",
        ),
        (
            format!("redis://reader@{address} {}", file("two", "secret\nmore")),
            "more than one line",
        ),
        (
            format!("redis://reader@{address} {good} --keep"),
            "the user reader lacks a right",
        ),
        (
            format!("redis://writer@{address} {good} --keep --with-settings"),
            "--with-settings needs",
        ),
        (
            format!("redis://{address} --dataset data --cluster {:032}", 1),
            "--skip",
        ),
        (format!("{address} --dry-run"), "pass --into redis://"),
    ] {
        // The source is an empty directory, so an error about the target proves that the target was tried first.
        let line = format!(
            "restore --latest --archive {} --into {flags}",
            dir.path().display()
        );
        assert_contains(&failed(redoubt(&words_of(&line)).await), &[expected]);
    }
}
