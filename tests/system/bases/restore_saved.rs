//! Brings back the writes that a saved server holds and the journal lacks. A master whose proxy is dead plays that server.

use super::restore_keys::{failed, get, restore_through};
use redis::aio::MultiplexedConnection;
use redoubt_tests::{
    DevCluster, Options, assert_contains, ensure, eventually, exec, free_port, query, run_commands,
    succeeded, try_connect, try_exec,
};
use std::path::Path;
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);

/// A cluster after a failover, and its former master, which nobody has demoted.
struct Forked {
    cluster: DevCluster,
    proxy: String,
    client: MultiplexedConnection,
    former: MultiplexedConnection,
}

impl Forked {
    /// Runs `commands` before the fork.
    async fn after(commands: &str) -> Forked {
        let cluster = DevCluster::start(Options::default().cells(2).replicas(0).restart("never")).await;
        run_commands(&mut cluster.connect("proxy-1").await, commands).await;
        let serving = cluster.describe(SOON).await.writer.holder_name;
        let proxy = if serving == "proxy-1" {
            "proxy-2"
        } else {
            "proxy-1"
        };
        cluster.kill(&serving);
        let port = cluster.port(proxy);
        eventually("a failover", SOON, || async {
            let writer = cluster.describe(SOON).await.writer;
            ensure(writer.serves() && writer.holder_name == proxy, "no new master")
        })
        .await;
        eventually("a new master", SOON, || async {
            try_exec(&mut try_connect(port).await?, "DBSIZE").await
        })
        .await;
        let mut former = cluster.connect(&serving.replace("proxy", "master")).await;
        run_commands(&mut former, "CONFIG SET min-replicas-to-write 0").await;
        Forked {
            client: cluster.connect(proxy).await,
            proxy: proxy.to_owned(),
            cluster,
            former,
        }
    }

    async fn merge(&self, file: &str, flags: &str) -> (i32, String, String) {
        let flags = format!("--saved {file} {flags}");
        restore_through(&self.cluster, &self.proxy, flags.trim_end()).await
    }
}

/// Saves the server's dataset, and returns the file's path.
async fn save(server: &mut MultiplexedConnection) -> String {
    exec(server, "SAVE").await;
    let (_, dir): (String, String) = query(server, ("CONFIG", "GET", "dir")).await;
    Path::new(&dir).join("dump.rdb").to_string_lossy().into_owned()
}

#[tokio::test]
async fn the_lost_writes_come_back_and_later_writes_stay() {
    let mut forked = Forked::after("MSET changed 1 deleted 1 both 1 later 1 expiring 1|RPUSH list a").await;
    let lost =
        "MSET changed 2 both 2 created 2|DEL deleted|EXPIRE expiring 5000|RPUSH list b|SELECT 3|SET far 2";
    run_commands(&mut forked.former, lost).await;
    let library = "#!lua name=lib\nredis.register_function('f', function() return 7 end)";
    exec(&mut forked.former, ("FUNCTION", "LOAD", library)).await;
    let file = save(&mut forked.former).await;
    let mut client = forked.client.clone();
    run_commands(&mut client, "MSET both 3 later 3").await;

    let planned = failed(forked.merge(&file, "--dry-run").await);
    assert_contains(
        &planned,
        &["would replace \"changed\"", "would delete \"deleted\""],
    );
    assert_eq!(get(&mut client, "created").await, None);
    for counts in [
        "3 keys created, 3 replaced, 1 deleted, 1 in conflict",
        "0 replaced, 7 equal, 1 in conflict",
    ] {
        assert_contains(
            &failed(forked.merge(&file, "").await),
            &[counts, "conflict: kept \"both\""],
        );
        let keys = ["changed", "created", "deleted", "both", "later"];
        let values: Vec<Option<u8>> = query(&mut client, ("MGET", &keys[..])).await;
        assert_eq!(values, [Some(2), Some(2), None, Some(3), Some(3)]);
    }
    assert_eq!(
        query::<Vec<String>>(&mut client, ("LRANGE", "list", 0, -1)).await,
        ["a", "b"]
    );
    assert!(query::<i64>(&mut client, ("TTL", "expiring")).await > 4000);
    assert_eq!(query::<u8>(&mut client, ("FCALL", "f", 0)).await, 7);
    // The key is absent now, as it was at the fork.
    run_commands(&mut client, "DEL created").await;
    assert_contains(
        &failed(forked.merge(&file, "").await),
        &["conflict: kept \"created\""],
    );
    assert_eq!(get(&mut client, "created").await, None);
    // The lost write has deleted the key, and the journal has since written the fork's value again.
    run_commands(&mut client, "SET deleted 1").await;
    assert_contains(
        &failed(forked.merge(&file, "").await),
        &["conflict: kept \"deleted\""],
    );
    assert_contains(&forked.merge(&file, "").await.2, &["may still lack a lost write"]);
    let typo = failed(forked.merge(&file, "--replace --only-key btoh").await);
    assert_contains(&typo, &["no lost write of the key \"btoh\""]);
    succeeded(forked.merge(&file, "--replace").await);
    assert_eq!(
        query::<Vec<u32>>(&mut client, ("MGET", "both", "later")).await,
        [2, 3]
    );
}

#[tokio::test]
async fn a_file_is_merged_only_if_it_continues_the_journal() {
    let mut forked = Forked::after("MSET a 1 b 1 c 1").await;
    let fork = forked.cluster.describe(SOON).await.lineage.last().from;
    let mut client = forked.client.clone();
    let current = save(&mut client).await;
    run_commands(&mut client, "SET b 3").await;
    assert_contains(
        &failed(forked.merge(&current, "").await),
        &["holds no lost write"],
    );

    // A demotion and a promotion give the server a replid that the journal has never had.
    let commands = format!("SET a 2|REPLICAOF 127.0.0.1 {}|REPLICAOF NO ONE", free_port());
    run_commands(&mut forked.former, &commands).await;
    let file = save(&mut forked.former).await;
    assert_contains(
        &failed(forked.merge(&file, "").await),
        &["another cluster", "--to-offset"],
    );
    let tail = forked.cluster.describe(SOON).await.position.tail;
    failed(forked.merge(&file, &format!("--to-offset {tail}")).await);
    assert_eq!(query::<Vec<u8>>(&mut client, ("MGET", "a", "b")).await, [1, 3]);
    let named = format!("--to-offset {fork}");
    succeeded(forked.merge(&file, &named).await);

    run_commands(&mut forked.former, "FLUSHALL|SET foreign 1").await;
    save(&mut forked.former).await;
    assert_contains(&failed(forked.merge(&file, &named).await), &["lacks most keys"]);
    let bytes = std::fs::read(&file).unwrap();
    std::fs::write(&file, &bytes[..bytes.len() - 9]).unwrap();
    assert_contains(
        &failed(forked.merge(&file, &named).await),
        &["left as it was", &file],
    );
    let values: Vec<Option<u8>> = query(&mut client, ("MGET", "a", "b", "c", "foreign")).await;
    assert_eq!(values, [Some(2), Some(3), Some(1), None]);
}
