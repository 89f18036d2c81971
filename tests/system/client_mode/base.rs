//! Tests that, in client mode, an empty target server starts from the journal's base if the journal has been trimmed
//! (docs/guides/client-mode.md).

use crate::support::client_mode::{Feed, POSITION_KEY, expire_short_ttls, field_expiry_times};
use redoubt_tests::{
    DevCluster, Options, Server, assert_contains, ensure, eventually, query, run_commands, stock_server,
    write_all_types,
};
use redoubt_types::Offset;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(20);

/// Starts a cluster that retains no history before its base.
async fn cluster(server: Option<PathBuf>) -> DevCluster {
    let options = Options::default()
        .flags("journal", "--retain-seconds=0 --editlog-bytes=65536")
        .no_sync_delay();
    DevCluster::start(Options { server, ..options }).await
}

/// Compacts the journal and waits until it is trimmed. This function first writes padding to fill several editlogs, because the log can be
/// trimmed only at the boundary between two editlogs.
async fn compact_and_trim(cluster: &DevCluster) {
    let mut client = cluster.connect("proxy-1").await;
    for _ in 0..20 {
        run_commands(&mut client, &format!("SET pad {}", "x".repeat(20_000))).await;
    }
    cluster.compact().await;
    let journal = cluster.journal();
    let base = journal.describe(SOON).await.unwrap().base.expect("a base");
    eventually("the nodes have trimmed", SOON, || async {
        match journal.bases().await {
            Ok((bases, beginning)) if beginning > Offset::ZERO && bases.len() == 1 => Ok(()),
            other => Err(format!("{other:?}, behind {}", base.at())),
        }
    })
    .await;
}

async fn dbsize(server: &Server) -> u64 {
    query(&mut server.connect().await, "DBSIZE").await
}

#[tokio::test]
async fn an_empty_target_begins_from_the_journals_base() {
    for name in ["redis-7.0", "redis-8.2.3", "valkey-9.1.2"] {
        let program = match name {
            "redis-7.0" => PathBuf::from("redis-server"),
            name => stock_server(name),
        };
        let has_field_expiry = name != "redis-7.0";
        let mut cluster = cluster(has_field_expiry.then(|| program.clone())).await;
        let mut client = cluster.connect("proxy-1").await;
        write_all_types(&mut client).await;
        run_commands(
            &mut client,
            "SET cnt 5 PX 1500|SET gone g PX 1500|SET kept k PX 4000000|HSET h a 1 b 2 c 3|PEXPIRE h 5000000",
        )
        .await;
        if has_field_expiry {
            run_commands(
                &mut client,
                "HSET f a 1 b 2 c 3 d 4|HPEXPIRE f 1500 FIELDS 2 a b|HPEXPIRE f 5000000 FIELDS 1 c|PEXPIRE f 6000000",
            )
            .await;
        }
        compact_and_trim(&cluster).await;
        // The master runs these commands before the keys expire. The target runs them long afterwards.
        run_commands(
            &mut client,
            "INCR cnt|PERSIST cnt|SELECT 3|APPEND elsewhere w|SELECT 0",
        )
        .await;
        if has_field_expiry {
            run_commands(&mut client, "HINCRBY f a 5|HPEXPIRE f 5000000 FIELDS 1 a").await;
        }
        tokio::time::sleep(Duration::from_millis(1600)).await;
        expire_short_ttls(&mut client).await;

        let feed = Feed::new(&cluster, Server::start_debuggable(&program, &[]).await);
        let (succeeded, log) = feed.run(&["--until-tail"]).await;
        assert!(
            succeeded && log.contains("loading the journal's base"),
            "{name}: {log}"
        );
        feed.assert_equal_at_the_end(&cluster).await;
        if has_field_expiry {
            let of_master = field_expiry_times(&mut cluster.connect("master-1").await).await;
            assert_eq!(
                of_master,
                field_expiry_times(&mut feed.server.connect().await).await,
                "{name}"
            );
        }

        // If the target can't read the base, the replay reports the problem and writes nothing to the target (H24).
        if name.starts_with("valkey") {
            let feed = Feed::new(&cluster, Server::start(&[]).await);
            let (succeeded, log) = feed.run(&["--until-tail"]).await;
            assert!(!succeeded && log.contains("is redis 7.0"), "{log}");
            assert!(log.contains("valkey 9.1.2 wrote as RDB version 80"), "{log}");
            assert_eq!(dbsize(&feed.server).await, 0);
        }
        cluster.down().await;
    }
}

#[tokio::test]
async fn a_target_behind_the_trim_is_refused_and_a_half_loaded_target_is_never_detached() {
    let mut cluster = cluster(None).await;
    let mut client = cluster.connect("proxy-1").await;
    write_all_types(&mut client).await;
    let old = Feed::new(
        &cluster,
        Server::start_program(Path::new("redis-server"), &[]).await,
    );
    let (succeeded, log) = old.run(&["--until-tail"]).await;
    assert!(succeeded && !log.contains("base"), "{log}");
    for n in 0..200 {
        run_commands(&mut client, &format!("SET k{n} {n}")).await;
    }
    compact_and_trim(&cluster).await;
    old.assert_fails(
        &["--until-tail"],
        &["Empty the target (FLUSHALL, FUNCTION FLUSH)"],
    )
    .await;

    // The limit of 20 commands per second makes the replay so slow that it is still loading the base when it is killed.
    let feed = Feed::new(&cluster, Server::start(&[]).await);
    let slowly = ["--max-commands-per-second", "20"];
    let replay = feed.start(&slowly);
    eventually("a part of the base", SOON, || async {
        let keys = dbsize(&feed.server).await;
        ensure(keys > 20, format!("{keys} keys"))
    })
    .await;
    replay.kill().await;
    let mut target = feed.server.connect().await;
    let position: String = query(&mut target, ("GET", POSITION_KEY)).await;
    assert_contains(&position, &[" offset=0 ", " stage=loading:"]);
    feed.assert_fails(&["--let-go"], &["only a part of the base"])
        .await;

    // A new compaction replaces that base before the replay resumes, so the replay must remove the partly loaded data.
    run_commands(&mut client, "DEL k7 s|FUNCTION FLUSH|SET new 1").await;
    compact_and_trim(&cluster).await;
    feed.assert_succeeds(&["--until-tail"]).await;
    feed.assert_equal_at_the_end(&cluster).await;
    cluster.down().await;
}
