//! Tests that one command replaces a node that has lost its disk, and that clients are served during the replacement.

use redoubt_tests::{
    DevCluster, NodeSet, Options, Program, TokenWriters, assert_contains, certificate, connect, ensure,
    eventually, free_address, redoubt, succeeded, wait_for_log, words_of, write_all_types,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(30);

#[tokio::test]
async fn h06_a_wiped_node_rejoins_under_a_new_id_after_catching_up() {
    let options = Options::default()
        .flags("journal", "--retain-seconds=0 --editlog-bytes=65536")
        .no_sync_delay();
    let mut cluster = DevCluster::start(options).await;
    let port = cluster.port("proxy-1");
    write_all_types(&mut connect(port).await).await;
    let tokens = TokenWriters::start(port, 4, "members");
    tokens.wait_for_progress(500, SOON).await;
    let endpoints = cluster.endpoints().join(",");
    succeeded(cluster.redoubt(&["compact", "--endpoints", &endpoints]).await);
    eventually("the others have trimmed", SOON, || async {
        let (_, beginning) = cluster.journal().bases().await.map_err(|e| e.to_string())?;
        ensure(beginning.get() > 0, "not yet".to_owned())
    })
    .await;
    // Replace a follower, and then the leader.
    let leader = cluster.leader().await;
    let [follower, third]: [String; 2] = cluster.other_nodes(&leader).try_into().unwrap();
    for name in [&follower, &leader] {
        let address = cluster.component(name).address;
        let journal = cluster.journal();
        let before = journal.identify(&address).await.unwrap();
        cluster.wipe(name).await;
        let after = eventually("the empty node", SOON, || journal.identify(&address)).await;
        assert_ne!(before.node, after.node, "another incarnation");
        assert_eq!(after.cluster, None, "which is of no cluster");
        tokens.wait_for_progress(100, SOON).await;
        let replace = ["member", "replace", "--endpoints", &endpoints, name, &address];
        let (code, out, err) = cluster.redoubt(&replace).await;
        assert_eq!(code, 0, "{out}{err}");
        assert!(out.contains(&format!("and replaces {name}")), "{out}");
        let (code, again, err) = cluster.redoubt(&replace).await;
        assert_eq!((code, &again), (0, &out), "{err}");
        let description = journal.describe_node(&address, false).await.unwrap();
        assert!(description.holds_base, "it holds the base");
        let status = journal.status().await;
        for (endpoint, status) in status {
            let members: Vec<_> = status.unwrap().members.into_iter().map(|m| m.node).collect();
            assert_eq!(members.len(), 3, "{endpoint}");
            assert!(
                !members.contains(&before.node) && members.contains(&after.node),
                "{endpoint}"
            );
        }
    }
    // The two new nodes form a majority.

    cluster.dev("stop", &third).await;
    tokens.wait_for_progress(200, Duration::from_secs(60)).await;
    cluster.dev("start", &third).await;
    let address = cluster.component(&third).address;
    let journal = cluster.journal();
    eventually("the third one", SOON, || journal.identify(&address)).await;
    let replace = format!("member replace --endpoints {endpoints} {follower} {address}");
    let replace = words_of(&replace);
    let (code, _, err) = cluster.redoubt(&replace).await;
    assert!(code == 1 && err.contains("is a voter already"), "{err}");
    let outcome = tokens.stop().await;
    cluster.assert_nothing_lost(&outcome).await;
    succeeded(cluster.redoubt(&["verify", "--endpoints", &endpoints]).await);
    // The new members survive a clean restart.
    cluster.down().await;
    cluster.up().await;
    cluster.assert_nothing_lost(&outcome).await;
    cluster.down().await;
}

#[tokio::test]
async fn a_working_member_is_not_replaced_by_the_namesake_of_a_missing_one() {
    let mut nodes = NodeSet::start("").await;
    nodes.kill(2).await;
    std::fs::remove_dir_all(nodes.data_dir(2)).unwrap();
    nodes.start_node(2);
    let (endpoints, wiped, client) = (nodes.endpoints(), nodes.address(2), nodes.client("default"));
    eventually("the empty node", SOON, || client.identify(wiped)).await;
    let member = async |line: String| redoubt(&words_of(&format!("{line} --endpoints {endpoints}"))).await;

    let (code, _, err) = member(format!("member replace {} {wiped}", NodeSet::name(1))).await;
    let meant = format!("member replace {} {wiped}", NodeSet::name(2));
    assert!(code == 1 && err.contains(&meant), "{err}");
    assert_eq!(client.identify(wiped).await.unwrap().cluster, None);
    succeeded(member(meant).await);

    let nowhere = free_address();
    let (code, _, err) = member(format!("member add {nowhere}")).await;
    assert!(
        code == 3 && err.contains(&format!("answers at {nowhere}")),
        "{err}"
    );
}

#[tokio::test]
async fn a_writer_is_told_to_use_the_administrators_certificate() {
    let dir = tempfile::tempdir().unwrap();
    let (certs, address) = (dir.path().join("certs"), free_address());
    let line = format!("certs {} --node 127.0.0.1 --cell 127.0.0.1", certs.display());
    succeeded(redoubt(&words_of(&line)).await);
    let line = format!(
        "--name n --listen {address} --dir {}",
        dir.path().join("data").display()
    );
    let variables = certificate(&certs, "node-127.0.0.1").variables();
    let node = Program::start_with_env(
        &variables,
        "redoubt-journal",
        &words_of(&line),
        &dir.path().join("log"),
    );
    wait_for_log("listening", SOON, || node.log()).await;
    let run = async |holder: &str, command: &str| {
        let tls = certificate(&certs, holder).arguments().join(" ".as_ref());
        redoubt(&words_of(&format!(
            "{command} --endpoints {address} {}",
            tls.display()
        )))
        .await
    };
    succeeded(run("admin", "bootstrap").await);
    for command in [format!("member add {address}"), "member remove n".to_owned()] {
        let (code, _, err) = run("cell-127.0.0.1", &command).await;
        assert_eq!(code, 1, "{err}");
        assert_contains(&err, &["role admin", "--config DIR/admin/redoubt.toml"]);
    }
}
