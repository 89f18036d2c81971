//! Tests the mirror of a sharded dataset. `journal/src/mirror/slots/tests.rs` tries the orders of moves and copies.

use super::{SOON, assert_refused, regions, wait_for_problems};
use redoubt_client::RegionAction;
use redoubt_tests::regions::{CLIENTS, Link, Region, connect_to};
use redoubt_tests::{assert_catches, assert_contains, eventually, succeeded, try_query};
use redoubt_types::HolderId;

/// The keys are in the slots 3300, 7365 and 15495.
const KEYS: [&str; 3] = ["b", "c", "a"];

async fn run(region: &Region, words: &str) -> String {
    succeeded(region.run_at_nodes(words).await)
}

async fn add_mirror(source: &Region, mirror: &Region) {
    run(
        source,
        &format!("mirror add --dataset d --timeout 1m --to {}", mirror.endpoints()),
    )
    .await;
}

/// Returns two regions with the paired shards `d-1` and `d-2`, and without cells.
async fn pair() -> Option<(Link, [Region; 2])> {
    let (link, [mut a, mut b]) = regions(1).await?;
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    run(&a, "shards create d --shards 2").await;
    add_mirror(&a, &b).await;
    (a.journal, b.journal) = ("d-1", "d-1");
    Some((link, [a, b]))
}

/// Increments each key at its shard in `owners`, and returns the counts.
async fn count(region: &Region, owners: [u16; 3]) -> Vec<u32> {
    let mut counts = Vec::new();
    for (key, shard) in KEYS.into_iter().zip(owners) {
        let mut conn = eventually("the key's shard", SOON, || async {
            let mut conn = connect_to(&region.address(CLIENTS + shard)).await?;
            try_query(&mut conn, ("EXISTS", key)).await.map(|_: bool| conn)
        })
        .await;
        counts.push(try_query(&mut conn, ("INCR", key)).await.unwrap());
    }
    counts
}

/// Starts both regions' cells, counts once, and waits until the mirror has those writes.
async fn mirror_first_counts(source: &mut Region, mirror: &mut Region) {
    for region in [&mut *source, &mut *mirror] {
        (1..=2).for_each(|number| region.start_shard("d", number));
    }
    assert_eq!(count(source, [1, 1, 2]).await, [1; 3]);
    add_mirror(source, mirror).await;
}

#[tokio::test]
async fn a_mirrored_dataset_grows_switches_and_shrinks() {
    let Some((_link, [mut a, mut b])) = pair().await else {
        return;
    };
    (1..=2).for_each(|number| a.start_shard("d", number));
    assert_eq!(count(&a, [1, 1, 2]).await, [1; 3]);
    run(&a, "shards add d --shards 3 --no-rebalance --yes").await;
    a.start_shard("d", 3);
    let move_b = "shards move d --slots 3300 --to d-3 --yes";
    assert_contains(
        &a.run_at_nodes(&format!("{move_b} --timeout 1s")).await.2,
        &["d-3 has no mirror yet"],
    );
    assert_contains(&a.run_at_nodes("health").await.1, &["This shard has no mirror"]);
    add_mirror(&a, &b).await;
    assert_eq!(run(&b, "shards list").await.matches(" mirror ").count(), 3);
    (1..=3).for_each(|number| b.start_shard("d", number));
    assert_contains(&b.run_at_nodes(move_b).await.2, &["dataset d is a mirror"]);
    run(&a, move_b).await;
    assert_eq!(count(&a, [3, 1, 2]).await, [2; 3]);
    wait_for_problems(&b, &[]).await;

    run(&a, "mirror switch --dataset d").await;
    assert_eq!(count(&b, [3, 1, 2]).await, [3; 3]);
    let mut old = connect_to(&a.address(CLIENTS + 1)).await.unwrap();
    let moved = redoubt_tests::try_exec(&mut old, ("GET", "b")).await.unwrap_err();
    assert_eq!(moved.redirect_node(), Some((&*b.address(CLIENTS + 3), 3300)));
    let mut old = connect_to(&a.address(CLIENTS + 2)).await.unwrap();
    let ranges: Vec<(u16, u16, (String, u16, String))> =
        try_query(&mut old, ("CLUSTER", "SLOTS")).await.unwrap();
    let ranges = ranges
        .iter()
        .map(|(first, last, (host, port, _))| (*first, *last, format!("{host}:{port}")));
    let expected = [(0, 3299, 1), (3301, 8191, 1), (8192, 16383, 2), (3300, 3300, 3)];
    assert_eq!(
        Vec::from_iter(ranges),
        expected.map(|(first, last, shard)| (first, last, b.address(CLIENTS + shard)))
    );
    run(&b, "shards remove d-3 --yes").await;
    run(&b, "mirror switch --dataset d").await;
    assert_eq!(count(&a, [1, 1, 2]).await, [4; 3]);
    let deleted = a.run_at_nodes("journal delete d-3 --confirm d-3").await;
    assert_contains(&deleted.2, &["journal d-3 is a mirror"]);
    succeeded(deleted);
    tokio::join!(wait_for_problems(&a, &[]), wait_for_problems(&b, &[]));
}

#[tokio::test]
async fn a_promotion_keeps_the_keys_of_a_move_that_only_one_mirror_has_seen() {
    let Some((link, [mut a, mut b])) = pair().await else {
        return;
    };
    mirror_first_counts(&mut a, &mut b).await;
    // Only the mirror of the move's source copies again.
    run(&a, "mirror remove --dataset d").await;
    b.journal = "d-2";
    wait_for_problems(&b, &["no_source"]).await;
    run(&a, "shards move d --slots 3300 --to d-2 --yes").await;
    assert_eq!(count(&a, [2, 1, 2]).await, [2; 3]);
    succeeded(
        a.run(&format!("mirror add --timeout 0s --to {}", b.endpoints()))
            .await,
    );
    eventually("the wait for the other shard", SOON, || async {
        let health = b.run_at_nodes("health").await.1;
        redoubt_tests::ensure(health.contains("has the slots 3300"), health)
    })
    .await;

    link.set_cut(true);
    run(&b, "mirror promote --dataset d --accept-loss").await;
    assert_eq!(count(&b, [1, 1, 2]).await, [2; 3]);
}

#[tokio::test]
async fn a_promotion_names_the_keys_that_a_move_has_left_at_its_source() {
    let Some((_link, [mut a, mut b])) = pair().await else {
        return;
    };
    mirror_first_counts(&mut a, &mut b).await;
    assert_contains(
        &b.run_at_nodes("shards discard d-1 --yes").await.2,
        &["dataset d is a mirror"],
    );
    // Only the mirror of the move's target copies again.
    run(&a, "mirror remove --dataset d").await;
    wait_for_problems(&b, &["no_source"]).await;
    run(&a, "shards move d --slots 3300 --to d-2 --yes").await;
    a.journal = "d-2";
    a.add_mirror(&b).await;
    run(&a, "mirror remove --dataset d").await;
    let promoted = run(&b, "mirror promote --dataset d --accept-loss").await;
    assert_contains(
        &promoted,
        &["keys (1) in the slots 3300", "redoubt shards discard d-1"],
    );
    run(&b, "shards discard d-1 --yes").await;
    assert_eq!(count(&b, [2, 1, 2]).await, [2; 3]);
}

#[tokio::test]
async fn a_refused_add_keeps_its_new_journal_only_for_a_waiting_cell() {
    let Some((_link, [a, mut b])) = pair().await else {
        return;
    };
    b.kill("node").await;
    std::fs::remove_dir_all(b.dir.join("node-0")).unwrap();
    b.journal = "default";
    b.start_nodes("").await;
    let add = format!("mirror add --dataset d --to {}", b.endpoints());
    assert_contains(&a.run_at_nodes(&add).await.2, &["already paired"]);
    assert!(!run(&b, "journal list").await.contains("d-1"));
    b.start_shard("d", 1);
    redoubt_tests::wait_for_log("d-1", SOON, || b.program("proxy-1").log()).await;
    assert_contains(&a.run_at_nodes(&add).await.2, &["already paired", "a cell waits"]);
    run(&a, "mirror remove --dataset d").await;
    add_mirror(&a, &b).await;
    b.journal = "d-1";
    b.wait_for("a fit cell", |status| status.own.fit_cells == 1).await;
}

#[tokio::test]
async fn a_lost_dataset_rejoins_with_the_new_sources_slots() {
    let Some((link, [mut a, mut b])) = pair().await else {
        return;
    };
    mirror_first_counts(&mut a, &mut b).await;
    // The move below begins only if the source has read this before the cut.
    for journal in ["d-2", "d-1"] {
        a.journal = journal;
        let revision = a.client().region(SOON).await.unwrap().slots.revision;
        a.wait_for("the mirror's record", |status| {
            status
                .remote
                .as_ref()
                .is_some_and(|it| it.copied_slots == revision)
        })
        .await;
    }
    link.set_cut(true);
    let promotion = run(&b, "mirror promote --dataset d --accept-loss");
    tokio::join!(run(&a, "shards move d --slots 3300 --to d-2 --yes"), promotion);
    assert_eq!(count(&a, [2, 1, 2]).await, [2; 3]);
    link.set_cut(false);
    let file = a.dir.join("saved").display().to_string();
    let rejoined = run(
        &a,
        &format!("mirror rejoin --dataset d --timeout 1m --save {file}"),
    )
    .await;
    assert_contains(&rejoined, &["d-2: slots have moved here"]);
    let saved = |shard| std::fs::read_to_string(format!("{file}.d-{shard}")).unwrap();
    assert_eq!([1, 2].map(|shard| saved(shard).matches("INCR").count()), [1, 2]);
    for (shard, command) in [(1, "UNLINK"), (2, "RESTORE")] {
        assert!(!saved(shard).contains(command), "{}", saved(shard));
        assert_contains(
            &std::fs::read_to_string(format!("{file}.d-{shard}.moves")).unwrap(),
            &[command],
        );
    }
    a.kill("proxy").await;
    a.kill("replay").await;
    a.start_ended();
    run(&b, "shards move d --slots 7365 --to d-2 --yes").await;
    wait_for_problems(&a, &[]).await;
    run(&b, "mirror switch --dataset d").await;
    assert_eq!(count(&a, [1, 2, 2]).await, [2; 3]);
}

#[tokio::test]
async fn r15_a_promoted_dataset_gives_up_and_becomes_the_mirror_again() {
    let Some((_link, [mut a, mut b])) = pair().await else {
        return;
    };
    mirror_first_counts(&mut a, &mut b).await;
    run(&a, "mirror remove --dataset d").await;
    run(&b, "mirror promote --dataset d --accept-loss").await;
    assert_eq!(count(&b, [1, 1, 2]).await, [2; 3]);
    wait_for_problems(&a, &["two_writers"]).await;
    let file = b.dir.join("saved").display().to_string();
    let give_up = format!("mirror rejoin --give-up --save {file}");
    assert_refused(&b, &give_up, "--dataset d").await;
    run(&b, &format!("{give_up} --dataset d")).await;
    let saved = |shard| std::fs::read_to_string(format!("{file}.d-{shard}")).unwrap();
    assert_eq!([1, 2].map(|shard| saved(shard).matches("INCR").count()), [2, 1]);
    add_mirror(&a, &b).await;
    wait_for_problems(&a, &[]).await;
}

#[tokio::test]
async fn r15_no_shard_gives_up_while_a_shard_without_a_counterpart_has_slots() {
    let Some((_link, [mut a, _b])) = pair().await else {
        return;
    };
    run(&a, "mirror remove --dataset d").await;
    run(&a, "shards add d --shards 3 --no-rebalance --yes").await;
    [1, 3].into_iter().for_each(|number| a.start_shard("d", number));
    run(&a, "shards move d --slots 0 --to d-3 --yes").await;
    let refused = a
        .run_at_nodes("mirror rejoin --dataset d --give-up --save /dev/null")
        .await;
    assert_contains(&refused.2, &["nothing was changed", "redoubt shards remove d-3"]);
}

#[tokio::test]
async fn closed_slots_go_only_to_the_shard_that_has_their_keys() {
    let Some((_link, [mut a, mut b])) = regions(1).await else {
        return;
    };
    tokio::join!(a.start_nodes(""), b.start_nodes(""));
    run(&a, "shards create d --shards 2").await;
    (1..=2).for_each(|number| a.start_shard("d", number));
    assert_eq!(count(&a, [1, 1, 2]).await, [1; 3]);
    // The quota stops the first mirror before it reaches the move.
    run(&b, "journal create d-1 --disk-quota 32MiB").await;
    let mut conn = connect_to(&a.address(CLIENTS + 1)).await.unwrap();
    for _ in 0..48 {
        redoubt_tests::exec(&mut conn, ("SET", "{b}large", vec![0_u8; 1 << 20])).await;
    }
    run(&a, "shards move d --slots 0 --to d-2 --yes").await;
    run(
        &a,
        &format!("mirror add --dataset d --timeout 0s --to {}", b.endpoints()),
    )
    .await;
    b.journal = "d-2";
    b.wait_for("the second shard", |status| status.own.lag.is_some())
        .await;
    b.journal = "d-1";
    b.wait_for("the counts", |status| status.own.tail.get() > 1 << 20)
        .await;
    run(&a, "mirror remove --dataset d").await;
    b.wait_for("the removal", |status| {
        status.remote.as_ref().is_some_and(|it| it.partner.is_none())
    })
    .await;
    run(&b, "journal quota d-1 --disk-quota 1GiB").await;
    (1..=2).for_each(|number| b.start_shard("d", number));
    let promoted = b
        .run_at_nodes("mirror promote --dataset d --accept-loss --accept-old-data")
        .await;
    assert_contains(&promoted.2, &["the slots 1-8191 are not served"]);
    let assign = |shard| format!("shards assign d --slots 1-8191 --to d-{shard}");
    assert_contains(&b.run_at_nodes(&(assign(2) + " --yes")).await.2, &[&assign(1)]);
    run(&b, &(assign(1) + " --yes")).await;
    assert_eq!(count(&b, [1, 1, 2]).await, [2; 3]);
}

#[tokio::test]
async fn r10_no_shard_serves_until_all_are_promoted() {
    let Some((_link, [a, b])) = pair().await else {
        return;
    };
    assert_refused(&a, "mirror switch", "--dataset d").await;
    run(&a, "mirror remove --dataset d").await;
    wait_for_problems(&b, &["no_source"]).await;
    assert_contains(&b.run("health").await.1, &["mirror promote --dataset d"]);
    assert_refused(&b, "mirror promote --accept-loss", "--dataset d").await;
    let first = b.client().as_shard_writer();
    let revision = first.region(SOON).await.unwrap().status.own.revision;
    first
        .change_region(revision, RegionAction::Promote)
        .await
        .unwrap();
    let acquire = || first.acquire(HolderId::new(7).unwrap(), "test", SOON, SOON / 10);
    assert!(
        acquire().await.is_err(),
        "a shard serves while another one copies"
    );
    assert_contains(&b.run("health").await.1, &["promotion has not finished"]);
    run(&b, "mirror promote --dataset d --accept-loss").await;
    acquire().await.unwrap();
}

#[test]
fn catches_r10() {
    assert_catches(
        "r10_no_shard_serves_until_all_are_promoted",
        "r10_shard_serves_at_once",
    );
}
