//! Tests a pair of regions in which one has lost its quorum, its space, or much of the stream.

use super::{SOON, assert_refused, pair, regions, wait_for_copy};
use redoubt_tests::regions::{CLIENTS, Region, SENTINEL, connect_to};
use redoubt_tests::{
    Program, assert_contains, ensure, eventually, exec, query, read_journal_bytes, succeeded,
    take_over_and_write, wait_for_log, words_of,
};
use redoubt_types::HolderId;

async fn write_mebibytes(source: &Region, count: u8) {
    let mut conn = source.connect(CLIENTS).await;
    for key in 0..count {
        exec(&mut conn, ("SET", key, vec![key; 1 << 20])).await;
    }
}

#[tokio::test]
async fn a_mirror_reads_a_backlog_on_several_connections() {
    let Some((_link, [mut a, mut b])) = regions(1).await else {
        return;
    };
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    a.start_cell(0, "");
    write_mebibytes(&a, 16).await;
    a.kill("proxy").await;
    a.add_mirror(&b).await;
    assert!(read_journal_bytes(&b.client()).await == read_journal_bytes(&a.client()).await);
    let sockets = std::fs::read_to_string(format!("/proc/{}/net/tcp", b.program("node-0").pid())).unwrap();
    // The kernel prints an established connection to 10.1.0.2:7100 like this.
    assert!(
        sockets.matches("0200010A:1BBC 01").count() > redoubt_proto::lanes::COUNT,
        "{sockets}"
    );
}

#[tokio::test]
async fn a_mirror_that_has_never_caught_up_needs_consent_to_its_old_data() {
    let Some((_link, [mut a, mut b])) = regions(1).await else {
        return;
    };
    (a.journal, b.journal) = ("carts", "carts");
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    succeeded(b.run_at_nodes("journal quota carts --disk-quota 32MiB").await);
    a.start_cell(0, "");
    write_mebibytes(&a, 48).await;
    succeeded(
        a.run(&format!("mirror add --timeout 0s --to {}", b.endpoints()))
            .await,
    );
    b.wait_for("the first writes", |status| status.own.transactions > 0)
        .await;
    let feed = format!(
        "--endpoints {} --journal carts --until-tail --into redis://{}",
        b.endpoints(),
        b.address(CLIENTS)
    );
    let feeder = Program::start("redoubt-replay", &words_of(&feed), &b.dir.join("feeder.log"));
    wait_for_log("--until-tail waits", SOON, || feeder.log()).await;
    succeeded(a.run("mirror remove").await);
    a.kill("node").await;
    b.kill("node").await;
    b.start_ended();
    assert!(b.wait_for("the restart", |_| true).await.is_catching_up());
    a.start_ended();
    assert_refused(&b, "mirror promote --accept-loss", "--accept-old-data").await;
    let promoted = b
        .run("mirror promote --accept-loss --accept-old-data --timeout 0s")
        .await;
    assert_contains(&promoted.1, &["the promotion has kept"]);
}

#[tokio::test]
async fn a_recovered_source_still_counts_as_answering() {
    let Some((_link, [mut a, b])) = pair(3, [""; 2]).await else {
        return;
    };
    a.kill("node").await;
    let data = a.dir.join("node-0/data");
    succeeded(redoubt_tests::redoubt(&["recover", data.to_str().unwrap(), "--force-new-cluster"]).await);
    a.start_ended();
    a.kill("node-1").await;
    a.kill("node-2").await;
    a.wait_for("the recovered journal", |_| true).await;
    assert_refused(&b, "mirror promote --accept-loss", "was recovered").await;
    succeeded(a.run("mirror remove").await);
    succeeded(b.run("mirror promote --accept-loss").await);
}

#[tokio::test]
async fn a_region_without_a_quorum_sends_its_clients_to_the_promoted_one() {
    let Some((link, [mut a, mut b])) = pair(3, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    let mut old = a.connect(CLIENTS).await;
    exec(&mut old, ("ACL", "SETUSER", "app", "on")).await;
    a.add_mirror(&b).await;
    link.set_cut(true);
    exec(&mut old, ("CONFIG", "SET", "timeout", 777)).await;
    exec(&mut old, ("ACL", "DELUSER", "app")).await;
    a.kill("node-0").await;
    a.kill("node-1").await;
    link.set_cut(false);
    succeeded(b.run("mirror promote --accept-loss").await);
    eventually("the new master", SOON, || async {
        let mut sentinel = connect_to(&a.address(SENTINEL)).await.unwrap();
        let named: Vec<String> =
            query(&mut sentinel, ("SENTINEL", "GET-MASTER-ADDR-BY-NAME", "mymaster")).await;
        ensure(named.join(":") == b.address(CLIENTS), format!("{named:?}"))
    })
    .await;
    assert_contains(&a.run("health").await.1, &["The other region was promoted"]);
    a.start_ended();
    let rejoined = a
        .run(&format!("mirror rejoin --save {}", a.dir.join("saved").display()))
        .await;
    assert_contains(
        &rejoined.2,
        &["unmirrored parameter timeout", "had deleted user app"],
    );
    assert_contains(&succeeded(rejoined), &["no write that the source lacks"]);
}

#[tokio::test]
async fn a_promoted_journal_keeps_users_although_its_first_session_has_stored_none() {
    let Some((_link, [a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    take_over_and_write(&a.client(), b"key", b"value").await;
    a.add_mirror(&b).await;
    succeeded(a.run("mirror remove").await);
    b.start_cell(0, "");
    succeeded(b.run("mirror promote --accept-loss").await);
    exec(&mut b.connect(CLIENTS).await, ("ACL", "SETUSER", "app")).await;
    let stored = b.client().settings(SOON).await.unwrap();
    assert!(
        stored.entries.iter().any(|it| it.name.as_bytes() == b"app"),
        "{stored:?}"
    );
}

#[tokio::test]
async fn one_surviving_node_keeps_a_rebuilt_region_from_serving() {
    let Some((_link, [mut a, mut b])) = pair(3, [""; 2]).await else {
        return;
    };
    take_over_and_write(&a.client(), b"key", b"value").await;
    a.add_mirror(&b).await;
    for node in ["node-0", "node-1"] {
        b.kill(node).await;
    }
    a.kill("node").await;
    for node in a.names() {
        std::fs::remove_dir_all(a.dir.join(node).join("data")).unwrap();
    }
    a.start_nodes("").await;
    let refused = a
        .client()
        .acquire(HolderId::new(7).unwrap(), "test", SOON, 3 * SOON)
        .await;
    assert_contains(
        &refused.unwrap_err().to_string(),
        &["the other region has the data"],
    );
}

#[tokio::test]
async fn a_full_mirror_has_no_fit_cell_and_still_names_its_newer_server() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    [a.server, b.server] = ["redis-7.2.4", "valkey-9.1.2"].map(redoubt_tests::stock_server);
    a.start_cell(0, "");
    b.start_cell(0, "");
    write_mebibytes(&a, 33).await;
    exec(&mut a.connect(CLIENTS).await, ("SET", "last", 1)).await;
    wait_for_copy(&b, "last", "1").await;
    b.wait_for("a fit cell", |status| status.own.fit_cells == 1).await;
    succeeded(b.run_at_nodes("journal quota default --disk-quota 32MiB").await);
    // A source without a writer needs no fit cell for a switch, but it needs consent to the server.
    b.wait_for("a full journal", |status| {
        status.own.fit_cells == 0 && status.own.newer_server.is_some()
    })
    .await;
}
