//! Many users are kept, and a full journal refuses only new users.

use super::{SOON, client, hand_over, run, servers, two_cells, wait_until_well};
use redoubt_tests::{DevCluster, assert_contains, ensure, eventually, exec, query, try_connect_as, try_exec};
use std::fs::DirEntry;

#[tokio::test]
async fn h32_a_pipeline_of_a_thousand_users_is_kept_and_handed_over() {
    let cluster = DevCluster::start(two_cells()).await;
    let mut bystander = client(&cluster).await;
    // A standby gives up a connection on which the serving cell takes no bytes for 10 s.
    let mut admin = cluster
        .connect(&cluster.describe(SOON).await.writer.holder_name)
        .await;
    let mut pipeline = redis::pipe();
    for n in 0..1000 {
        let rules =
            format!("SETUSER tenant-{n} on >secret-{n} ~tenant-{n}:* +@read +@write -@dangerous +info");
        pipeline.cmd("ACL").arg(Vec::from_iter(rules.split(' ')));
    }
    let replies: Vec<String> = pipeline.query_async(&mut admin).await.unwrap();
    assert_eq!(replies, vec!["OK"; 1000]);
    run(
        &mut bystander,
        &["ACL SETUSER tenant-1 off", "ACL SETUSER tenant-2 resetpass >new"],
    )
    .await;

    // One barrier would have to commit a whole transaction. No barrier reads the users of a transaction that has not run.
    let mut master = cluster.connect(servers(&cluster).await.0).await;
    exec(&mut master, ("CONFIG", "RESETSTAT")).await;
    pipeline.atomic().cmd("ACL").arg(&["DELUSER", "tenant-999"]);
    let result = pipeline.exec_async(&mut admin).await;
    assert!(
        result.as_ref().is_err_and(|error| !error.is_io_error()),
        "{result:?}"
    );
    let stats: String = query(&mut master, ("INFO", "commandstats")).await;
    let reads = stats.split_once("cmdstat_acl|getuser:calls=");
    let reads = reads.map_or("0", |(_, rest)| rest.split_once(',').unwrap().0);
    assert!(reads.parse::<u32>().unwrap() < 100, "{stats}");

    // The second master has had its users as changes. The third has them from its own session, and from the second.
    for change in ["ACL SETUSER tenant-3 off", "ACL DELUSER tenant-4"] {
        hand_over(&cluster).await;
        run(&mut client(&cluster).await, &[change]).await;
    }
    wait_until_well(&cluster).await;
    for (n, password, may_log_in) in [
        (1, "secret-1", false),
        (2, "secret-2", false),
        (2, "new", true),
        (3, "secret-3", false),
        (4, "secret-4", false),
        (999, "secret-999", true),
    ] {
        let login = try_connect_as(cluster.port("proxy-1"), &format!("tenant-{n}"), password).await;
        assert_eq!(login.is_ok(), may_log_in, "tenant-{n} {password}");
    }
}

/// This test is slow, because every node and server handles 8 MiB of users several times.
#[tokio::test]
async fn h32_a_full_journal_refuses_new_users_but_no_revocation() {
    let options = two_cells().no_sync_delay();
    let cluster =
        DevCluster::start(options.flags("journal", "--editlog-bytes=1MiB --retain-seconds=0")).await;
    let (mut admin, mut bystander) = (client(&cluster).await, client(&cluster).await);
    let pattern = format!("~{}", "k".repeat(60 * 1024));
    let mut count = 0;
    let refusal = loop {
        let user = format!("user-{count}");
        match try_exec(
            &mut admin,
            ("ACL", "SETUSER", user, "on", ">secret", &pattern, "+@all"),
        )
        .await
        {
            Ok(()) => count += 1,
            Err(refusal) => break refusal,
        }
    };
    assert_contains(&refusal.to_string(), &["no space for more users"]);
    assert_eq!(count, 137, "8 MiB");
    run(
        &mut bystander,
        &["ACL SETUSER user-1 off -get", "ACL SETUSER user-2 resetpass >new"],
    )
    .await;
    run(
        &mut admin,
        &["ACL DELUSER user-3 user-4", "ACL SETUSER last on", "SET k v"],
    )
    .await;

    // A trim stores the whole state, and a new node gets it in a snapshot.
    for _ in 0..3 {
        exec(&mut admin, ("SET", "ballast", vec![b'v'; 1 << 20])).await;
    }
    cluster.compact().await;
    for node in ["journal-1", "journal-2", "journal-3"] {
        eventually("a trim", SOON, || async {
            let mut files = std::fs::read_dir(cluster.dir.join(node).join("data"))
                .unwrap()
                .flatten();
            let is_whole_state = |file: DirEntry| {
                file.file_name().to_string_lossy().starts_with("beginning-")
                    && file.metadata().is_ok_and(|it| it.len() > 15 << 20)
            };
            ensure(files.any(is_whole_state), node)
        })
        .await;
    }
    cluster.wipe_and_replace("journal-3").await;
    let (master, standby) = servers(&cluster).await;
    cluster.kill_all(&[master, standby, "journal-1"]).await;
    let users: Vec<String> = query(&mut client(&cluster).await, ("ACL", "USERS")).await;
    assert_eq!(users.len(), count, "without two users, with `last` and `default`");
    assert!(
        try_connect_as(cluster.port("proxy-1"), "user-1", "secret")
            .await
            .is_err()
    );
    try_connect_as(cluster.port("proxy-1"), "user-2", "new")
        .await
        .unwrap();
}
