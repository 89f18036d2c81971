//! Tests the commands of `redoubt mirror`, and the service that clients get in each region.

use super::{SOON, assert_refused, pair, regions, rejoin, wait_for_copy, wait_for_problems};
use futures_util::StreamExt;
use redoubt_tests::regions::{CLIENTS, SENTINEL, STALE_READS, connect_to};
use redoubt_tests::{
    assert_contains, ensure, eventually, exec, query, read_journal_bytes, redoubt, succeeded,
    take_over_and_write, try_exec, wait_for_value, words_of,
};
use redoubt_types::RegionStatus;
use std::time::Duration;

#[tokio::test]
async fn a_mirror_gets_data_and_users_and_sentinel_clients_follow_a_switch() {
    let Some((_link, [mut a, mut b])) = regions(3).await else {
        return;
    };
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    a.start_cell(0, "");
    let (mut old, large) = (a.connect(CLIENTS).await, "x".repeat(3 << 20));
    exec(&mut old, &["SET", "in-base", "1"]).await;
    for user in 0..100 {
        exec(
            &mut old,
            &[
                "ACL",
                "SETUSER",
                &format!("user{user}"),
                "on",
                ">secret",
                "~*",
                "+@all",
            ],
        )
        .await;
    }
    succeeded(a.run("compact").await);
    exec(&mut old, &["SET", "large", &large]).await;
    a.add_mirror(&b).await;
    b.start_cell(0, "");
    wait_for_copy(&b, "in-base", "1").await;
    let refused = async { try_exec(&mut connect_to(&b.address(CLIENTS)).await?, &["SET", "k", "v"]).await };
    assert!(refused.await.is_err(), "the mirror has taken a write");
    tokio::join!(wait_for_problems(&a, &[]), wait_for_problems(&b, &[]));
    assert_refused(&b, "settings off", "is a mirror").await;

    eventually("the other region's Sentinel", SOON, || async {
        let listed: Vec<Vec<String>> = query(
            &mut connect_to(&a.address(SENTINEL)).await.unwrap(),
            ("SENTINEL", "SENTINELS", "mymaster"),
        )
        .await;
        ensure(
            listed.concat().iter().any(|field| field == "10.2.0.2"),
            format!("{listed:?}"),
        )
    })
    .await;

    // The client knows only the old region's Sentinel.
    let sentinel = redis::Client::open(format!("redis://{}", a.address(SENTINEL))).unwrap();
    let mut events = sentinel.get_async_pubsub().await.unwrap();
    events.subscribe("+switch-master").await.unwrap();
    exec(&mut old, &["ACL", "DELUSER", "user0"]).await;
    exec(&mut old, &["CONFIG", "SET", "maxmemory-policy", "allkeys-lfu"]).await;
    assert_contains(&succeeded(a.run("mirror switch").await), &[&b.address(CLIENTS)]);
    let login = async |user: &str| connect_to(&format!("{user}:secret@{}", b.address(CLIENTS))).await;
    let mut new = login("user99").await.unwrap();
    assert!(login("user0").await.is_err(), "a deleted user can log in");
    assert!(query::<String>(&mut new, &["GET", "large"]).await == large);
    assert_eq!(
        query::<Vec<String>>(&mut new, &["CONFIG", "GET", "maxmemory-policy"]).await[1],
        "allkeys-lfu"
    );
    let event = tokio::time::timeout(6 * SOON, events.on_message().next())
        .await
        .unwrap()
        .unwrap();
    assert_contains(
        &event.get_payload::<String>().unwrap(),
        &["10.1.0.2 6380 10.2.0.2 6380"],
    );

    assert_contains(&succeeded(a.run("mirror switch").await), &["nothing was changed"]);
    exec(&mut new, &["SET", "later", "2"]).await;
    wait_for_copy(&a, "later", "2").await;
    succeeded(b.run("compact").await);
    let base = b.client().describe(SOON).await.unwrap().base;
    eventually("the source's base", SOON, || async {
        ensure(
            a.client().describe(SOON).await.unwrap().base == base,
            "another base",
        )
    })
    .await;
    tokio::join!(wait_for_problems(&a, &[]), wait_for_problems(&b, &[]));
}

#[tokio::test]
async fn a_wrong_request_changes_nothing_and_names_the_cause() {
    let Some((_link, [mut a, mut b])) = regions(1).await else {
        return;
    };
    (a.journal, b.journal) = ("used", "used");
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    take_over_and_write(&b.client(), b"key", b"value").await;
    assert_refused(&a, &format!("mirror add --to {}", b.endpoints()), "has data").await;
    assert_refused(
        &a,
        &format!("mirror add --to {}", a.endpoints()),
        "its own mirror",
    )
    .await;
    assert_refused(&a, "mirror switch", "has no mirror").await;
    for region in [&a, &b] {
        assert_eq!(region.client().region(SOON).await.unwrap().status.own.revision, 0);
    }

    (a.journal, b.journal) = ("default", "default");
    a.add_mirror(&b).await;
    a.add_mirror(&b).await;
    assert_refused(
        &b,
        &format!("mirror add --to {}", a.endpoints()),
        "must name the source",
    )
    .await;
    assert_refused(&b, "mirror promote --accept-loss", "the source still answers").await;
    assert_refused(&a, "mirror promote --accept-loss", "the source already").await;
    assert_refused(&b, "mirror switch", &a.endpoints()).await;
    assert_refused(&b, "mirror remove", "the source's --endpoints").await;
    assert_refused(&a, "mirror rejoin --save /dev/null", "is the source").await;
    assert_eq!(a.client().region(SOON).await.unwrap().status.own.revision, 1);
}

#[tokio::test]
async fn a_removed_mirror_stays_read_only_and_can_be_added_again() {
    let Some((_link, [a, b])) = pair(1, [""; 2]).await else {
        return;
    };
    succeeded(a.run("mirror remove").await);
    wait_for_problems(&b, &["no_source"]).await;
    take_over_and_write(&a.client(), b"key", b"value").await;
    assert_refused(&b, "mirror promote", "--accept-loss").await;
    let rejoin = format!(
        "mirror rejoin --timeout 0s --save {}",
        b.dir.join("saved").display()
    );
    assert_refused(&b, &rejoin, "run `redoubt mirror add` there").await;
    assert_eq!(read_journal_bytes(&b.client()).await, b"");
    a.add_mirror(&b).await;
    assert_eq!(
        read_journal_bytes(&b.client()).await,
        read_journal_bytes(&a.client()).await
    );
}

#[tokio::test]
async fn a_removed_mirror_serves_by_itself_only_under_another_master_name() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    b.start_cell(1, "--sentinel-master copy");
    exec(&mut a.connect(CLIENTS).await, ("SET", "key", "kept")).await;
    wait_for_copy(&b, "key", "kept").await;
    b.wait_for("both names", |status| status.own.master_name_crcs.len() == 2)
        .await;
    succeeded(a.run("mirror remove").await);
    // A new leader must wait for the cells' reports.
    b.kill("node").await;
    b.start_ended();
    assert_refused(&b, "mirror promote --accept-loss", "another --sentinel-master").await;
    // The refusal needs only the first cell's report, and that cell's name must not be the one name below.
    b.wait_for("both names", |status| status.own.master_name_crcs.len() == 2)
        .await;
    b.kill("proxy-0").await;
    b.wait_for("one name", |status| status.own.master_name_crcs.len() == 1)
        .await;
    succeeded(b.run("mirror promote --accept-loss").await);
    wait_for_value(&b.connect(CLIENTS + 1).await, "key", "kept", SOON).await;
    succeeded(b.run("mirror remove").await);
    for region in [&a, &b] {
        let has_forgotten = |it: &RegionStatus| it.own.former_partner.is_none() && it.rival.is_none();
        region.wait_for("an independent journal", has_forgotten).await;
    }
    wait_for_problems(&a, &[]).await;
}

#[tokio::test]
async fn regions_with_two_authorities_need_the_certificate_of_a_mirror() {
    let Some((_link, mut both)) = regions(1).await else {
        return;
    };
    let certs = [0, 1].map(|at| both[at].dir.join("certs").display().to_string());
    let files = |prefix: &str, dir: String| {
        ["ca", "cert", "key"]
            .map(|file| format!("--{prefix}-{file} {dir}/{file}.pem"))
            .join(" ")
    };
    let node_flags = |at: usize, name: &str| {
        let own = files("cluster", format!("{}/node-10.{}.0.2", certs[at], at + 1));
        format!("{own} {}", files("remote", format!("{}/{name}", certs[1 - at])))
    };
    for (at, dir) in certs.iter().enumerate() {
        succeeded(
            redoubt(&words_of(&format!(
                "certs {dir} --node 10.{}.0.2 --reader reader --mirror other",
                at + 1
            )))
            .await,
        );
        both[at].flags = files("cluster", format!("{dir}/admin"));
    }
    let ([a, b], flags) = (&mut both, [node_flags(0, "reader"), node_flags(1, "other")]);
    tokio::join!(a.start_nodes(&flags[0]), b.start_nodes(&flags[1]));
    let add = format!("mirror add --to {} --to-admin {}/admin", b.endpoints(), certs[1]);
    // The source will need the users after a switch.
    assert_refused(a, &add, "redoubt certs --mirror").await;
    assert_refused(b, "mirror switch", "has no mirror").await;
    succeeded(a.run_at_nodes("shards create d --shards 1").await);
    assert_refused(a, &format!("{add} --dataset d"), "redoubt certs --mirror").await;
    assert!(!succeeded(b.run_at_nodes("journal list").await).contains("d-1"));
    a.kill("node").await;
    a.start_node(0, &node_flags(0, "other"));
    succeeded(a.run(&add).await);
    succeeded(a.run("mirror switch").await);
    b.flags = files("cluster", format!("{}/other", certs[1]));
    assert_refused(b, "mirror remove", "the role admin").await;
}

/// A rejoin changes the cluster id of clients, but a new member needs that of Raft.
#[tokio::test]
async fn a_region_is_fenced_after_its_removal_and_takes_a_new_member_after_its_rejoin() {
    let Some((link, [mut a, mut b])) = regions(1).await else {
        return;
    };
    (a.journal, b.journal) = ("carts", "carts");
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    let (journals, add) = (["default", "carts"], format!("mirror add --to {}", a.endpoints()));
    for journal in journals {
        (a.journal, b.journal) = (journal, journal);
        a.add_mirror(&b).await;
    }
    link.set_cut(true);
    let promote = |journal| b.run_at_nodes(&format!("mirror promote --accept-loss --journal {journal}"));
    for result in futures_util::future::join_all(journals.map(promote)).await {
        succeeded(result);
    }
    for journal in journals {
        (a.journal, b.journal) = (journal, journal);
        take_over_and_write(&a.client(), b"key", b"lost").await;
    }
    succeeded(b.run("mirror remove").await);
    link.set_cut(false);
    wait_for_problems(&a, &["fenced", "no_source"]).await;
    assert_contains(
        &a.run_at_nodes("journal list").await.1,
        &["carts: this journal is fenced"],
    );
    assert_refused(&b, &add, "mirror rejoin").await;
    for journal in journals {
        a.journal = journal;
        assert_eq!(rejoin(&a, journal).await.last().unwrap()[1..], ["key", "lost"]);
    }
    let nodes = redoubt_tests::journal_client(&[a.endpoints()], "default");
    let id = nodes.describe(SOON).await.unwrap().cluster.to_string();
    assert_contains(&succeeded(a.run_at_nodes("bootstrap").await), &[&id]);
    a.start_node(1, "");
    let add_member = format!("member add {}", a.address(7101));
    redoubt_tests::wait_for_log("listening", SOON, || a.program("node-1").log()).await;
    succeeded(a.run_at_nodes(&add_member).await);
    assert_contains(&succeeded(a.run_at_nodes("journal list").await), &["carts"]);
    wait_for_problems(&a, &[]).await;
}

#[tokio::test]
async fn a_mirrors_client_port_completes_a_handshake_and_refuses_a_write() {
    let Some((_link, [_a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    b.start_cell(0, "");
    assert_refused(
        &b,
        &format!("adopt {}", b.address(CLIENTS)),
        "this journal is a mirror",
    )
    .await;
    for protocol in [2, 3] {
        let address = format!("app:secret@{}/1?protocol={protocol}", b.address(CLIENTS));
        let mut conn = eventually("a handshake", SOON, || connect_to(&address)).await;
        let info: redis::InfoDict = redoubt_tests::query(&mut conn, &["INFO"]).await;
        assert_eq!(info.get::<String>("role").unwrap(), "slave");
        let refused = try_exec(&mut conn, ("SET", "key", 1)).await.unwrap_err();
        assert_eq!(refused.code(), Some("READONLY"));
    }
}

#[tokio::test]
async fn a_switch_to_a_region_whose_cell_has_died_can_be_undone() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    exec(&mut a.connect(CLIENTS).await, ("SET", "key", "kept")).await;
    b.wait_for("a fit cell", |status| status.own.fit_cells == 1).await;
    let client = b.client();
    let report = eventually("a fit cell's settings", SOON, || async {
        let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
        let mut cells = statuses.flat_map(|status| status.cells).map(|(cell, _)| cell);
        cells
            .find(|it| it.unfit.is_empty() && !it.settings.is_empty())
            .ok_or("none yet")
    })
    .await;
    b.kill("proxy").await;
    // The cell's last report stays fresh, as if it had died just after the check.
    let repeat_report = async {
        loop {
            client.report_cell(&report, SOON).await.unwrap();
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
    };
    tokio::select! {
        biased;
        (_, _, error) = a.run("mirror switch --timeout 4s") => {
            assert_contains(&error, &["this region has stopped taking writes, but"]);
        }
        () = repeat_report => {}
    }
    a.kill("proxy").await;
    a.start_ended();
    a.wait_for("the new role", |status| status.own.rank == 2).await;
    succeeded(b.run("mirror switch").await);
    wait_for_value(&a.connect(CLIENTS).await, "key", "kept", SOON).await;
}

#[tokio::test]
async fn a_switch_to_a_newer_server_needs_consent() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    [a.server, b.server] = ["redis-7.2.4", "valkey-9.1.2"].map(redoubt_tests::stock_server);
    a.start_cell(0, "");
    b.start_cell(0, "");
    exec(&mut a.connect(CLIENTS).await, ("SET", "key", "kept")).await;
    wait_for_copy(&b, "key", "kept").await;
    tokio::join!(
        assert_refused(&a, "mirror switch", "a newer server (valkey 9.1.2"),
        assert_refused(&a, "mirror switch", "valkey 9.1.3 mends that"),
        assert_refused(&b, "compact", "which the master's redis 7.2.4 can't load"),
    );
    succeeded(a.run("mirror switch --accept-newer-server").await);
    wait_for_value(&b.connect(CLIENTS).await, "key", "kept", SOON).await;
    assert_contains(&a.run("events").await.2, &["this journal is a mirror"]);
}

#[tokio::test]
async fn both_verdicts_name_the_cells_that_cannot_load_a_newer_standbys_base() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    [a.server, b.server] = ["redis-7.2.4"; 2].map(redoubt_tests::stock_server);
    a.start_cell(0, "");
    exec(&mut a.connect(CLIENTS).await, ("SET", "key", "kept")).await;
    a.server = redoubt_tests::stock_server("redis-8.8.0");
    a.start_cell(1, "");
    a.kill("replay-0").await;
    // This replay now compacts as if a disk were short.
    a.restart_with_bugs("replay-1", "h24_newer_replay_compacts").await;
    a.connect(STALE_READS + 1).await;
    assert_contains(&succeeded(a.run("compact").await), &["redis 8.8.0"]);
    eventually("the mirror's base", SOON, || async {
        b.client().describe(SOON).await.unwrap().base.ok_or("none yet")
    })
    .await;
    b.start_cell(0, "");
    for region in [&a, &b] {
        eventually("the problem", SOON, || async {
            let health = region.run("health").await.1;
            ensure(
                health.contains("cell-0 runs redis 7.2.4, which can't load the base that redis 8.8.0"),
                health,
            )
        })
        .await;
    }
}

#[tokio::test]
async fn dev_up_runs_two_regions_and_keeps_their_roles_across_a_restart() {
    let Some(dir) = redoubt_tests::isolated() else {
        return;
    };
    let up = format!(
        "dev up --dir {} --journals 1 --replicas 0",
        dir.join("dev").display()
    );
    for (count, flags, nodes, port) in [(1, " --regions 2", 7101, 7500), (2, "", 7601, 7000)] {
        let log = dir.join(format!("up-{count}.log"));
        let supervisor = redoubt_tests::Program::start("redoubt", &words_of(&format!("{up}{flags}")), &log);
        redoubt_tests::wait_for_log("the second region", SOON, || supervisor.log()).await;
        succeeded(redoubt(&words_of(&format!("mirror switch --endpoints 127.0.0.1:{nodes}"))).await);
        let mut conn = connect_to(&format!("127.0.0.1:{port}")).await.unwrap();
        let counted: u32 = query(&mut conn, ("INCR", "count")).await;
        assert_eq!(counted, count);
        assert!(supervisor.stop().await.success());
    }
}
