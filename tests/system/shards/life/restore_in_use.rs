//! Restores into a sharded dataset that is in use.

use super::restore::{archiving_to, now, wait_until_archived};
use super::{EACH_TYPE, SLOTS, SOON, assert_exports, assert_refused, run, write};
use redoubt_tests::sharded::{CellOptions, Sharded, key_in_slot};
use redoubt_tests::{
    DevCluster, Options, Server, assert_contains, connect, ensure, eventually, exec, query, redoubt,
    run_commands, succeeded, try_connect_as, words_of,
};

/// Returns the command that restores into `dataset`, through the master of its second shard.
async fn restore_line(dataset: &Sharded, flags: &str) -> String {
    let (port, dir) = (dataset.port(2).await, dataset.nodes.dir().display());
    format!("restore --into redis://127.0.0.1:{port} --dir {dir} {flags}")
}

async fn get(dataset: &Sharded, key: &str) -> Option<String> {
    dataset.client().query(("GET", key)).await
}

#[tokio::test]
async fn s16_a_key_comes_back_from_its_owner_then_to_its_owner_now() {
    let dataset = Sharded::start(2, 1, CellOptions::default()).await;
    let [moved, stays, _] = SLOTS.map(|slot| key_in_slot(slot, "s"));
    write(&dataset, &Server::start(&[]).await, "SET s old").await;
    let (moment, first) = (now().await, dataset.journal(1));
    let txid = first.describe(SOON).await.unwrap().position.groups;
    dataset.move_slots(1, 2, SLOTS[0]).await;
    write(&dataset, &Server::start(&[]).await, "SET s new").await;

    let flags = format!("--dataset data --to-time {moment} --replace");
    let line = restore_line(&dataset, &flags).await;
    let planned = run(&dataset, &format!("{line} --dry-run")).await;
    assert_contains(&planned, &["0 keys would be created, 3 replaced"]);
    run(&dataset, &format!("{line} --only-key {stays}")).await;
    assert_eq!(get(&dataset, &stays).await.as_deref(), Some("old"));
    assert_eq!(get(&dataset, &moved).await.as_deref(), Some("new"));

    let line = restore_line(&dataset, &format!("--only-key {moved} --replace --journal")).await;
    run(&dataset, &format!("{line} data-1 --to-txid {txid}")).await;
    assert_eq!(get(&dataset, &moved).await.as_deref(), Some("old"));
    assert_refused(
        &dataset,
        &format!("{line} data-1 --latest"),
        "was in another shard",
    )
    .await;
    assert_refused(&dataset, &format!("{line} data --latest"), "--dataset data").await;
}

#[tokio::test]
async fn one_command_refills_a_new_sharded_deployment_of_the_same_name() {
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().to_str().unwrap();
    let (old, plain) = (
        Sharded::start(1, 1, archiving_to(url)).await,
        Server::start(&[]).await,
    );
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    for mut conn in [old.connect(1).await, plain.connect().await] {
        exec(&mut conn, ("FUNCTION", "LOAD", library)).await;
        exec(&mut conn, words_of("ACL SETUSER app on >secret +@all ~*")).await;
    }
    let expected = write(&old, &plain, EACH_TYPE).await;
    wait_until_archived(&old, 1, url).await;
    let line = format!("settings list --archive {url} --journal data-1");
    eventually("an archived user", SOON, || async {
        let users = run(&old, &line).await;
        ensure(users.contains("app"), users)
    })
    .await;
    drop(old);

    let new = Sharded::start(2, 1, archiving_to(url)).await;
    let key = key_in_slot(SLOTS[2], "newer");
    new.client().exec(("SET", &key, 1)).await;
    let line = restore_line(
        &new,
        &format!("--dataset data --archive {url} --latest --with-settings"),
    )
    .await;
    assert_refused(&new, &line, "it holds 1 keys").await;
    new.client().exec(("DEL", &key)).await;
    wait_until_archived(&new, 2, url).await;
    assert_contains(
        &run(&new, &line).await,
        &["restored 21 keys", "the state is from"],
    );
    assert_exports(&new, "data", &expected).await;
    for shard in 1..=2 {
        let mut app = try_connect_as(new.port(shard).await, "app", "secret")
            .await
            .unwrap();
        assert_eq!(query::<u8>(&mut app, ("FCALL", "f", 0)).await, 1);
    }
}

#[tokio::test]
async fn a_restore_outlasts_a_failover_and_a_move() {
    const KEYS: u64 = 20_000;
    let mut dataset = Sharded::start(2, 2, CellOptions::default()).await;
    let (mut first, mut pipe) = (dataset.connect(1).await, redis::pipe());
    for n in 0..KEYS {
        pipe.set(key_in_slot(SLOTS[n as usize % 2], n), n).ignore();
    }
    pipe.query_async::<()>(&mut first).await.unwrap();
    let flags = format!("--dataset data --to-time {}", now().await);
    exec(&mut first, "FLUSHALL").await;
    let line = restore_line(&dataset, &flags).await;
    let line = format!("{line} --endpoints {}", dataset.nodes.endpoints());
    let words = words_of(&line);
    let disturb = async {
        eventually("the first keys", SOON, || async {
            ensure(query::<u64>(&mut first.clone(), "DBSIZE").await > 1, "none")
        })
        .await;
        dataset.serving(1).await.kill().await;
        dataset.wait_until_serving().await;
        dataset.move_slots(1, 2, SLOTS[0]).await;
    };
    let ((code, out, err), ()) = tokio::join!(redoubt(&words), disturb);
    assert_eq!(code, 0, "{out}{err}");
    for (shard, slot) in [(2, SLOTS[0]), (1, SLOTS[1])] {
        let count: u64 = query(
            &mut dataset.connect(shard).await,
            ("CLUSTER", "COUNTKEYSINSLOT", slot),
        )
        .await;
        assert_eq!(count, KEYS / 2);
    }
}

#[tokio::test]
async fn a_saved_shard_deletes_no_key_of_a_slot_that_may_have_moved() {
    let mut dataset = Sharded::start(2, 2, CellOptions::default()).await;
    let [changed, deleted, alone] =
        [(5, "changed"), (5, "deleted"), (6, "alone")].map(|(slot, name)| key_in_slot(slot, name));
    let commands = format!("MSET {changed} old {deleted} old|SET {alone} old");
    run_commands(&mut dataset.connect(1).await, &commands).await;
    let cell = dataset.serving(1).await;
    cell.proxy.kill().await;
    let (mut former, file) = (connect(cell.server_port).await, cell.dir().join("dump.rdb"));
    let commands =
        format!("CONFIG SET min-replicas-to-write 0|SET {changed} new|DEL {deleted}|DEL {alone}|SAVE");
    run_commands(&mut former, &commands).await;
    dataset.wait_until_serving().await;

    let line = restore_line(&dataset, &format!("--journal data-1 --saved {}", file.display())).await;
    let (code, out, err) = dataset.admin(&words_of(&line)).await;
    assert_eq!(code, 1, "{out}{err}");
    assert_contains(
        &out,
        &["1 replaced, 1 deleted, 1 in conflict", "moved to another shard"],
    );
    for (key, value) in [(changed, Some("new")), (deleted, None), (alone, Some("old"))] {
        assert_eq!(get(&dataset, &key).await.as_deref(), value);
    }
}

#[tokio::test]
async fn an_unsharded_journal_is_spread_over_the_shards() {
    let (source, dataset) = tokio::join!(
        DevCluster::start(Options::default().replicas(0)),
        Sharded::start(2, 1, CellOptions::default())
    );
    let (keys, mut client) = (
        SLOTS.map(|slot| key_in_slot(slot, "k")),
        source.connect("proxy-1").await,
    );
    for key in &keys {
        exec(&mut client, ("SET", key, key)).await;
    }
    run_commands(&mut client, "SELECT 3|SET far 1").await;
    let line = restore_line(&dataset, "--latest").await;
    let (code, _, err) = source.admin(&words_of(&line)).await;
    assert!(code == 1 && err.contains("--only-db 0"), "{err}");
    succeeded(source.admin(&words_of(&format!("{line} --only-db 0"))).await);
    for key in &keys {
        assert_eq!(get(&dataset, key).await.as_ref(), Some(key));
    }
}

#[tokio::test]
async fn a_plain_server_gets_a_shard_with_a_warning() {
    let (dataset, plain) = (
        Sharded::start(2, 1, CellOptions::default()).await,
        Server::start(&[]).await,
    );
    write(&dataset, &Server::start(&[]).await, "SET s old").await;
    let (address, dir) = (plain.address(), dataset.nodes.dir().display());
    let line = format!("restore --journal data-1 --latest --into redis://{address} --dir {dir}");
    let (code, out, err) = dataset.admin(&words_of(&line)).await;
    assert!(
        code == 0 && out.contains("restored 2 keys") && err.contains("is one shard"),
        "{out}{err}"
    );
}

#[tokio::test]
async fn a_dataset_whose_own_restore_was_interrupted_is_not_exported() {
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().to_str().unwrap();
    let mut last = String::new();
    for key in ["precious", "redoubt:restoring"] {
        let dataset = Sharded::start(1, 1, archiving_to(url)).await;
        dataset.client().exec(("SET", key, 1)).await;
        wait_until_archived(&dataset, 1, url).await;
        last = dataset
            .journal(1)
            .describe(SOON)
            .await
            .unwrap()
            .cluster
            .to_string();
    }
    let line = format!("shards export data {url}/file --archive {url}");
    let (code, _, err) = redoubt(&words_of(&line)).await;
    assert!(code == 1 && err.contains("was not finished"), "{err}");
    let (code, out, err) = redoubt(&words_of(&format!("{line} --skip {last}"))).await;
    assert!(
        code == 0 && out.lines().last().unwrap().contains("1 keys"),
        "{out}{err}"
    );
    assert_contains(&err, &["the state is from"]);
}
