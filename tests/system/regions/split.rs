//! Tests that two regions that have parted notice it, and that the verdicts' commands make them a pair again (R12, R15).

use super::guards::copy_folder;
use super::hazards::write;
use super::{SOON, assert_refused, pair, saved_commands, wait_for_copy, wait_for_problems_except};
use futures_util::future::join_all;
use redoubt_tests::regions::{CLIENTS, Link, Region};
use redoubt_tests::{
    ensure, eventually, exec, journal_client, read_journal_bytes, redoubt, succeeded, words_of,
};

/// Waits for a problem of this `kind`, and runs the command with this `index` in its remedy. Returns the values that the command has saved.
async fn follow_remedy(region: &Region, kind: &str, index: usize) -> Vec<String> {
    let remedy = eventually(kind, SOON, || async {
        let status: serde_json::Value =
            serde_json::from_str(&region.run("status --output json").await.1).unwrap();
        let problems = status["verdict"]["problems"].as_array().unwrap();
        let mut remedies = problems
            .iter()
            .filter(|it| it["kind"] == kind)
            .filter_map(|it| it["remedy"].as_str());
        remedies
            .find(|it| it.contains("`redoubt mirror"))
            .map(str::to_owned)
            .ok_or(format!("{problems:?}"))
    })
    .await;
    let file = region.dir.join(format!("saved-{kind}"));
    let command = remedy
        .split("`redoubt ")
        .nth(index + 1)
        .unwrap()
        .split('`')
        .next()
        .unwrap();
    let line = command.replace("FILE", file.to_str().unwrap());
    succeeded(match line.contains("--endpoints") {
        true => redoubt(&words_of(&line)).await,
        false => region.run_at_nodes(&line).await,
    });
    let saved = if file.exists() {
        saved_commands(&file)
    } else {
        Vec::new()
    };
    Vec::from_iter(saved.into_iter().filter_map(|mut command| command.pop()))
}

/// Most of these tests write without a cell, so their sources have no writer in between.
async fn wait_for_problems(region: &Region, kinds: &[&str]) {
    wait_for_problems_except(region, kinds, &["no_writer"]).await;
}

async fn wait_for_both(regions: [&Region; 2], kinds: &[&str]) {
    join_all(regions.map(|region| wait_for_problems(region, kinds))).await;
}

async fn assert_is_pair(regions: [&Region; 2]) {
    wait_for_both(regions, &[]).await;
    assert_eq!(
        read_journal_bytes(&regions[0].client()).await,
        read_journal_bytes(&regions[1].client()).await
    );
}

/// Gives both journals their first write.
async fn write_and_copy(source: &Region, mirror: &Region, value: &str) {
    write(&source.client(), value, 1).await;
    mirror
        .wait_for("the write", |status| status.own.transactions == 1)
        .await;
}

/// Cuts the link, and follows both verdicts' advice. Each region then takes a write.
async fn part(link: &Link, a: &Region, b: &Region) {
    write_and_copy(a, b, "shared").await;
    link.set_cut(true);
    succeeded(a.run("mirror remove").await);
    succeeded(b.run("mirror promote --accept-loss").await);
    write(&a.client(), "east", 1).await;
    write(&b.client(), "west", 1).await;
}

#[tokio::test]
async fn r15_one_command_saves_the_writes_and_ends_a_split() {
    let Some((link, [mut a, b])) = pair(1, [""; 2]).await else {
        return;
    };
    part(&link, &a, &b).await;
    // A restart must not forget the former partner.
    a.kill("node").await;
    link.set_cut(false);
    a.start_ended();
    wait_for_both([&a, &b], &["two_writers"]).await;
    assert_refused(&a, "mirror rejoin --save /dev/null", "--give-up").await;
    assert_refused(&a, "mirror rejoin --save /dev/null/file --give-up", "can't write").await;
    wait_for_both([&a, &b], &["two_writers"]).await;
    assert_eq!(follow_remedy(&b, "two_writers", 0).await, ["east"]);
    assert_is_pair([&a, &b]).await;
}

#[tokio::test]
async fn r15_two_removals_and_a_link_in_one_direction_hide_no_split() {
    let Some((link, [a, b])) = pair(1, [""; 2]).await else {
        return;
    };
    part(&link, &a, &b).await;
    succeeded(b.run("mirror remove").await);
    link.block_port(7100);
    link.set_cut(false);
    wait_for_both([&a, &b], &["two_writers"]).await;
    assert_eq!(follow_remedy(&a, "two_writers", 0).await, ["east"]);
    wait_for_problems(&a, &["no_source"]).await;
}

#[tokio::test]
async fn r15_a_promoted_region_with_cells_can_give_up() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "--sentinel-master copy");
    let mut kept = a.connect(CLIENTS).await;
    exec(&mut kept, ("SET", "key", "shared")).await;
    wait_for_copy(&b, "key", "shared").await;
    succeeded(a.run("mirror remove").await);
    succeeded(b.run("mirror promote --accept-loss").await);
    exec(&mut b.connect(CLIENTS).await, ("SET", "key", "west")).await;
    exec(&mut kept, ("SET", "key", "east")).await;
    assert_eq!(follow_remedy(&a, "two_writers", 1).await, ["west"]);
    follow_remedy(&b, "no_source", 0).await;
    b.kill("").await;
    b.start_ended();
    wait_for_copy(&b, "key", "east").await;
    assert_refused(&a, "mirror rejoin --save /dev/null --give-up", "role is mirror").await;
}

#[tokio::test]
async fn the_mirror_of_a_recovered_source_saves_its_writes_and_follows_that_source() {
    let Some((_link, [mut a, b])) = pair(3, [""; 2]).await else {
        return;
    };
    let data = |node: u16| a.dir.join(format!("node-{node}/data"));
    let (survivor, lost) = (data(0), [1, 2].map(data));
    eventually("the pair at the first node", SOON, || async {
        let first = journal_client(&[a.address(7100)], "default");
        let mut statuses = first.status().await.into_iter().flat_map(|(_, status)| status);
        ensure(statuses.any(|it| it.vitals.region.is_some()), "not yet")
    })
    .await;
    a.kill("node-0").await;
    write_and_copy(&a, &b, "lost").await;
    a.kill("node").await;
    lost.iter().for_each(|dir| std::fs::remove_dir_all(dir).unwrap());
    succeeded(redoubt(&["recover", survivor.to_str().unwrap(), "--force-new-cluster"]).await);
    a.start_ended();
    a.kill("node-1").await;
    a.kill("node-2").await;
    wait_for_problems(&b, &["no_source"]).await;
    assert_eq!(follow_remedy(&a, "mirror_lags", 0).await, ["lost"]);
    assert_is_pair([&a, &b]).await;
}

#[tokio::test]
async fn r12_a_source_from_a_snapshot_that_has_written_past_its_mirror_is_noticed() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    let (data, snapshot) = (a.dir.join("node-0/data"), a.dir.join("snapshot"));
    a.kill("node").await;
    copy_folder(&data, &snapshot);
    a.start_ended();
    write_and_copy(&a, &b, "lost").await;
    a.kill("node").await;
    std::fs::remove_dir_all(&data).unwrap();
    std::fs::rename(&snapshot, &data).unwrap();
    a.start_ended();
    // These writes add no replid, and one of them ends at the mirror's tail.
    write(&a.client(), "anew", 3).await;
    b.kill("node").await;
    b.start_ended();
    for region in [&b, &a] {
        region.wait_for("other bytes", |it| it.has_diverged).await;
    }
    assert_eq!(follow_remedy(&b, "mirror_lags", 0).await, ["lost"]);
    assert_is_pair([&a, &b]).await;
}
