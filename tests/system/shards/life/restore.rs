//! Exports and restores moments around a move, from the nodes and from an archive.

use super::{EACH_TYPE, SLOTS, SOON, assert_exports, assert_refused, run, write};
use redoubt_client::Session;
use redoubt_env::Env;
use redoubt_shards::Change;
use redoubt_tests::sharded::{CellOptions, Sharded, even_slots, key_in_slot};
use redoubt_tests::{
    PausePoint, Server, assert_catches, assert_contains, ensure, eventually, exec, format_time, redoubt,
    succeeded, tail_of, try_connect_as, wait_for_log, words_of,
};
use redoubt_types::limits::LEASE;
use redoubt_types::{HolderId, RunId};
use std::time::Duration;

pub(super) fn archiving_to(url: &str) -> CellOptions {
    CellOptions::default().flags("replay", &format!("--archive {url} --archive-every 100ms"))
}

pub(super) async fn wait_until_archived(dataset: &Sharded, shard: usize, url: &str) {
    let tail = tail_of(&dataset.journal(shard), SOON).await.get();
    let cluster = dataset.journal(shard).describe(SOON).await.unwrap().cluster;
    let line = format!(
        "archive list {url} --cluster {cluster} --journal {} --output json",
        dataset.journal_name(shard)
    );
    eventually("an archive up to the tail", SOON, || async {
        let (_, out, err) = redoubt(&words_of(&line)).await;
        let listed: serde_json::Value = serde_json::from_str(&out).map_err(|_| err)?;
        ensure(listed["to"].as_u64() >= Some(tail), out)
    })
    .await;
}

/// Returns a time that separates earlier writes from later writes.
pub(super) async fn now() -> String {
    let time = Env::real().wall();
    tokio::time::sleep(Duration::from_millis(2)).await;
    format_time(time)
}

#[tokio::test]
async fn s16_a_moment_inside_a_move_has_each_key_once() {
    let (dir, pause) = (tempfile::tempdir().unwrap(), PausePoint::new("pause_before_give"));
    let url = dir.path().to_str().unwrap();
    let mut dataset = Sharded::start(2, 1, archiving_to(url).bugs(pause.planted())).await;
    let (plain, too_early) = (Server::start(&[]).await, now().await);
    let before = write(&dataset, &plain, EACH_TYPE).await;

    pause.hold();
    let opened = dataset.open_move(1, 2, "0-99").await;
    wait_for_log("held at pause_before_give", SOON, || dataset.cells[0].proxy.log()).await;
    let inside = now().await;
    // The target's archive ends with the copies and without Take. The source's archive will end after the copies are deleted.
    wait_until_archived(&dataset, 2, url).await;
    dataset.cell(2, 1).replay.kill().await;
    pause.release();
    dataset.wait_for_move(opened).await.unwrap();
    wait_until_archived(&dataset, 1, url).await;
    let out = assert_exports(&dataset, &format!("data --archive {url} --lag-max 1h"), &before).await;
    assert_contains(
        &out,
        &[
            "data-1: reading the keys of 100 slots",
            "these slots moved to another shard",
        ],
    );

    let after = write(&dataset, &plain, "DEL h|INCR s").await;
    assert_exports(&dataset, &format!("data --to-time {inside}"), &before).await;
    assert_exports(&dataset, "data", &after).await;
    succeeded(redoubt(&["archive", "verify", url, "--journal", "data-1"]).await);

    dataset
        .client()
        .exec(("SET", key_in_slot(SLOTS[1], "later"), 1))
        .await;
    wait_until_archived(&dataset, 1, url).await;
    let strict = format!("shards export data {url}/x --archive {url} --lag-max 1ms");
    assert_refused(&dataset, &strict, "the archive of the slots 8192-16383 ends").await;
    let early = format!("shards export data {url}/x --to-time {too_early}");
    assert_refused(&dataset, &early, "nothing had been written").await;
    assert_refused(
        &dataset,
        &format!("shards export other {url}/x"),
        "no dataset other",
    )
    .await;
    let second = dataset.journal(2).describe(SOON).await.unwrap().cluster;
    let partial = format!("shards export data {url}/x --archive {url} --skip {second}");
    assert_refused(&dataset, &partial, "the slots 8192-16383 have no owner").await;
    let (_, _, err) = dataset
        .admin(&["export", "--journal", "data-1", &format!("{url}/x")])
        .await;
    assert_contains(&err, &["is one shard", "`redoubt shards export data`"]);
}

#[test]
fn catches_s16_copies_are_restored() {
    assert_catches(
        "s16_a_moment_inside_a_move_has_each_key_once",
        "s16_copies_are_restored",
    );
}

#[test]
fn catches_s16_source_is_read_after_its_give() {
    assert_catches(
        "s16_a_moment_inside_a_move_has_each_key_once",
        "s16_source_is_read_after_its_give",
    );
}

#[tokio::test]
async fn s16_a_key_is_exported_although_its_slot_later_moved_empty_to_an_idle_shard() {
    let options = CellOptions::default().flags("server", "--repl-ping-replica-period 3600");
    let (dataset, plain) = (Sharded::start(3, 1, options).await, Server::start(&[]).await);
    let (expected, moment) = (write(&dataset, &plain, "SET s 1").await, now().await);
    dataset.move_slots(1, 2, SLOTS[0]).await;
    dataset.client().exec(("DEL", key_in_slot(SLOTS[0], "s"))).await;
    dataset.move_slots(2, 3, SLOTS[0]).await;
    assert_exports(&dataset, &format!("data --to-time {moment}"), &expected).await;
}

#[tokio::test]
async fn an_export_loads_although_the_shards_have_conflicting_libraries() {
    let dataset = Sharded::start(2, 1, CellOptions::default()).await;
    for (shard, first_line, function) in [
        (1, "name=a", "f"),
        (1, "name=b", "g"),
        (2, "name=same_function1", "f"),
        (2, "name=same_function2", "G"),
        (2, r#"NAME="\x61""#, "same_library"),
        (2, "name=A", "other_library"),
    ] {
        let code = format!(
            "#!lua {first_line}\nredis.register_function('{function}', function() return {shard} end)"
        );
        // A library need not be UTF-8.
        let code = [code.as_bytes(), b" -- \xff"].concat();
        exec(&mut dataset.connect(shard).await, ("FUNCTION", "LOAD", code)).await;
    }
    let dir = tempfile::tempdir().unwrap();
    let dir = dir.path().to_str().unwrap();
    let (code, _, err) = dataset
        .admin(&["shards", "export", "data", &format!("{dir}/all.rdb")])
        .await;
    assert_eq!(code, 0, "{err}");
    let plain = Server::start(&["--dir", dir, "--dbfilename", "all.rdb"]).await;
    let mut conn = plain.connect().await;
    for (function, shard) in [("f", 1), ("g", 1), ("other_library", 2)] {
        let call = redis::cmd("FCALL")
            .arg((function, 0))
            .query_async(&mut conn)
            .await;
        assert_eq!(call, Ok(shard));
    }
    assert_contains(
        &err,
        &["same_function1", "same_function2", "Library 'a' already exists"],
    );
}

#[tokio::test]
async fn s18_no_cell_serves_until_an_interrupted_restore_is_repeated() {
    let mut dataset = Sharded::start(1, 1, CellOptions::default()).await;
    dataset.client().exec(("SET", "b", 1)).await;
    let restore = format!(
        "shards restore data --into new --shards 2 --dir {}",
        dataset.nodes.dir().display()
    );
    // The test does the first step of that restore.
    dataset.dataset = "new".to_owned();
    dataset.nodes.create(&[dataset.journal_name(1)]).await;
    let create = Change::CreateLoading(even_slots(1, 2));
    dataset
        .journal(1)
        .change_shard(None, 0, &create, SOON)
        .await
        .unwrap();
    let cell = dataset.add_cell(1);
    cell.start().await;
    wait_for_log("waits for its keys", Duration::from_secs(5), || cell.proxy.log()).await;
    assert_refused(&dataset, "shards create new --shards 2", "being restored").await;
    assert_refused(&dataset, "shards add new --shards 3 --yes", "being restored").await;
    assert_refused(&dataset, "shards restore new --into other", "lacks its keys").await;
    assert_contains(&run(&dataset, "shards list new").await, &["loading"]);
    run(&dataset, &restore).await;
    dataset.wait_until_serving().await;
    assert_eq!(dataset.client().query::<u64>(("INCR", "b")).await, 2);
}

#[tokio::test]
async fn s18_a_restore_that_was_interrupted_in_its_last_step_ends_without_its_source() {
    let dataset = Sharded::start(0, 0, CellOptions::default()).await;
    dataset.create_shard(1, even_slots(1, 2)).await;
    dataset.nodes.create(&[dataset.journal_name(2)]).await;
    let (journal, create) = (
        dataset.journal(2).as_shard_writer(),
        Change::CreateLoading(even_slots(2, 2)),
    );
    journal.change_shard(None, 0, &create, SOON).await.unwrap();
    assert_refused(&dataset, "shards restore gone --into data", "no dataset gone").await;
    let grant = journal
        .acquire(HolderId::new(1).unwrap(), "restore", LEASE, SOON)
        .await
        .unwrap();
    let session = Session {
        epoch: grant.epoch,
        run_id: RunId::from_random([1; 20]),
        at: grant.position.tail,
        server: "redis 7.0.0".to_owned(),
    };
    journal.record_session(&session, SOON).await.unwrap();
    run(&dataset, "shards restore gone --into data").await;
    assert!(!dataset.record(2).await.is_loading);
}

#[test]
fn catches_s18_loading_shard_is_served() {
    assert_catches(
        "s18_no_cell_serves_until_an_interrupted_restore_is_repeated",
        "s18_loading_shard_is_served",
    );
}

#[tokio::test]
async fn a_new_dataset_gets_the_keys_functions_and_users_from_before_a_removal() {
    let dir = tempfile::tempdir().unwrap();
    let url = dir.path().to_str().unwrap();
    let (mut dataset, plain) = (
        Sharded::start(2, 0, archiving_to(url)).await,
        Server::start(&[]).await,
    );
    for shard in 1..=2 {
        run(&dataset, &format!("settings on --journal data-{shard}")).await;
    }
    dataset.start_cells(1..=2, 1).await;
    let library = "#!lua name=lib\nredis.register_function('f', function() return 1 end)";
    for mut conn in [
        dataset.connect(1).await,
        dataset.connect(2).await,
        plain.connect().await,
    ] {
        exec(&mut conn, ("FUNCTION", "LOAD", library)).await;
        exec(&mut conn, words_of("ACL SETUSER app on >secret +@all ~*")).await;
    }
    let (expected, moment) = (write(&dataset, &plain, EACH_TYPE).await, now().await);
    write(&dataset, &plain, "DEL h|INCR s").await;
    for shard in 1..=2 {
        wait_until_archived(&dataset, shard, url).await;
        let line = format!("settings list --archive {url} --journal data-{shard}");
        eventually("an archived user", SOON, || async {
            let users = run(&dataset, &line).await;
            ensure(users.contains("app"), users)
        })
        .await;
    }
    run(&dataset, "shards remove data-2 --yes --batch 8192").await;

    let restore = |rest: &str| format!("shards restore data --dir {url} --shards 3 --into {rest}");
    assert_refused(&dataset, &restore("data"), "data-1 has already been in service").await;
    assert_refused(
        &dataset,
        &restore(&format!("new --to-time {moment}")),
        "use --archive",
    )
    .await;
    let line = restore(&format!("new --to-time {moment} --archive {url}"));
    run(&dataset, &line).await;
    assert_refused(&dataset, &restore("new"), "already holds other data").await;
    run(&dataset, &line).await;

    dataset.dataset = "new".to_owned();
    dataset.start_cells(1..=3, 1).await;
    assert_exports(&dataset, "new", &expected).await;
    for (shard, slot) in (1..).zip(SLOTS) {
        try_connect_as(dataset.port(shard).await, "app", "secret")
            .await
            .unwrap();
        assert_eq!(
            dataset
                .client()
                .query::<u64>(("INCR", key_in_slot(slot, "s")))
                .await,
            2
        );
    }
}
