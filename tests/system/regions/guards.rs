//! Tests the guards of a switch and of a promotion (R12 to R14), a leader that is cut off from the other region, the
//! servers' settings after a rejoin, and the note on the age of a mirror's data.

use super::{SOON, assert_refused, pair, rejoin, wait_for_copy};
use redoubt_client::{Cell, RegionAction};
use redoubt_tests::regions::{CLIENTS, Region, SERVER, connect_to};
use redoubt_tests::{
    assert_contains, ensure, eventually, exec, query, succeeded, take_over_and_write, try_exec,
    wait_for_value,
};
use redoubt_types::RegionRole;
use rustix::process::Signal;
use std::collections::BTreeMap;
use std::path::Path;

/// Returns the number of the node that leads.
async fn leader(region: &Region) -> u16 {
    let reading = region.wait_for("a leader", |_| true).await;
    reading.journal.node_name["node-".len()..].parse().unwrap()
}

/// Waits until the source's leader answers the check of a switch with `text`. The command would repeat a refused request for some seconds.
async fn wait_for_check(source: &Region, text: &str) {
    let (client, revision) = (
        source.client(),
        source.wait_for("a leader", |_| true).await.status.own.revision,
    );
    eventually("the check of a switch", SOON, || async {
        let checked = client.check_region_change(revision, RegionAction::Switch).await;
        let answer = format!("{checked:?}");
        ensure(answer.contains(text), answer)
    })
    .await;
}

async fn wait_for_health(region: &Region, text: &str) {
    eventually("the verdict", SOON, || async {
        let health = region.run("health").await.1;
        ensure(health.contains(text), health)
    })
    .await;
}

pub(super) fn copy_folder(from: &Path, to: &Path) {
    assert!(
        std::process::Command::new("cp")
            .arg("-a")
            .args([from, to])
            .status()
            .unwrap()
            .success()
    );
}

/// Takes over 10 s, because it follows the verdict's remedy through a promotion.
#[tokio::test]
async fn r12_a_source_from_a_snapshot_gets_no_switch_and_the_remedy_keeps_both_regions_writes() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    let (data, snapshot) = (a.dir.join("node-0/data"), a.dir.join("snapshot"));
    a.kill("node").await;
    copy_folder(&data, &snapshot);
    a.start_cell(0, "");
    b.start_cell(0, "");
    let value = "x".repeat(1000);
    exec(&mut a.connect(CLIENTS).await, ("SET", "early", &value)).await;
    wait_for_copy(&b, "early", &value).await;
    a.kill("").await;
    std::fs::remove_dir_all(&data).unwrap();
    copy_folder(&snapshot, &data);
    a.start_ended();
    exec(&mut a.connect(CLIENTS).await, ("SET", "late", "1")).await;
    for region in [&a, &b] {
        region
            .wait_for("an unknown lag", |it| {
                it.remote.is_some() && it.lag().is_none() && it.lag_bytes().is_none()
            })
            .await;
        wait_for_health(region, "The source lacks writes that the mirror has").await;
    }
    wait_for_check(&a, "the source lacks writes").await;

    a.kill("").await;
    succeeded(b.run("mirror promote --accept-loss").await);
    wait_for_value(&b.connect(CLIENTS).await, "early", &value, SOON).await;
    a.start_ended();
    assert_eq!(rejoin(&a, "saved").await, [["SET", "late", "1"]]);
}

#[tokio::test]
async fn r13_the_sources_followers_prevent_a_promotion() {
    let Some((link, [a, b])) = pair(3, [""; 2]).await else {
        return;
    };
    link.block_port(7100 + leader(&a).await);
    assert_refused(&b, "mirror promote --accept-loss", "the source still answers").await;
}

/// Takes over 10 s, because the leader first waits for its own link.
#[tokio::test]
async fn r13_one_node_that_reaches_the_promoted_region_fences_the_source_and_takes_over() {
    let Some((link, [mut a, b])) = pair(3, [""; 2]).await else {
        return;
    };
    link.set_cut(true);
    // No program listens at that port. The first leader keeps its endpoints, and returns as a follower.
    let (first, closed) = (leader(&a).await, b.address(7199));
    let cut_off_the_leader = async {
        a.kill(&format!("node-{first}")).await;
        for node in (0..3).filter(|node| *node != first) {
            a.restart_with(&format!("node-{node}"), "--remote-endpoints", &closed)
                .await;
        }
        leader(&a).await;
        a.start_ended();
    };
    succeeded(tokio::join!(b.run("mirror promote --accept-loss"), cut_off_the_leader).0);
    link.set_cut(false);
    a.wait_for("the fence", |it| it.own.role == RegionRole::Fenced)
        .await;
    a.wait_for("a leader that reaches the other region", |it| {
        it.answering_remote().is_some()
    })
    .await;
}

#[tokio::test]
async fn r14_a_source_whose_proxy_has_stopped_does_not_switch_to_a_mirror_without_a_cell() {
    let Some((_link, [mut a, _b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    exec(&mut a.connect(CLIENTS).await, ("SET", "key", "kept")).await;
    a.program("proxy-0").signal(Signal::TERM);
    eventually("a released lease", SOON, || async {
        ensure(
            a.client().describe(SOON).await.unwrap().writer.released,
            "it is held",
        )
    })
    .await;
    wait_for_check(&a, "no cell of the mirror can take over").await;
}

#[tokio::test]
async fn r14_another_maxmemory_in_the_mirror_prevents_a_switch_until_the_source_sets_it() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    b.restart_with("server-0", "--maxmemory", "8mb").await;
    let mut master = a.connect(CLIENTS).await;
    let difference = "`maxmemory 8388608` instead of `maxmemory 0`";
    wait_for_check(&a, difference).await;
    tokio::join!(wait_for_health(&a, difference), wait_for_health(&b, difference));
    exec(&mut master, ("CONFIG", "SET", "maxmemory", 0)).await;
    wait_for_check(&a, "Ok(").await;
    succeeded(a.run("mirror switch").await);
}

/// Starts a cell whose server has the user `app` in its configuration, and listens on all addresses of its region's namespace.
async fn start_cell_with_user(region: &mut Region, cell: u16) {
    region.start_cell(cell, "");
    for (flag, value) in [
        ("--bind", "0.0.0.0"),
        ("--protected-mode", "no"),
        ("--user app on", ">old"),
    ] {
        region.restart_with(&format!("server-{cell}"), flag, value).await;
    }
}

/// Returns the values of `timeout` and `hz`, and the rules of `app`, at the server of `cell`.
async fn settings_at(region: &Region, cell: u16) -> String {
    let mut server = connect_to(&region.address(SERVER + cell)).await.unwrap();
    let parameters: BTreeMap<String, String> = query(&mut server, ("CONFIG", "GET", "timeout", "hz")).await;
    let user: redis::Value = query(&mut server, ("ACL", "GETUSER", "app")).await;
    // Redis 7.0 lists `sanitize-payload` only after a reset, so this leaves out the flags.
    format!(
        "{parameters:?} {:?}",
        user.as_sequence().map(|fields| &fields[2..])
    )
}

async fn wait_for_settings(region: &Region, cell: u16, wanted: &str) {
    eventually("a server's settings", SOON, || async {
        let found = settings_at(region, cell).await;
        ensure(found == wanted, format!("{found} instead of {wanted}"))
    })
    .await;
}

/// Takes over 10 s, because a promotion first waits for the source.
#[tokio::test]
async fn a_rejoin_undoes_the_first_change_of_a_configured_user_and_of_a_parameter() {
    let Some((link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    start_cell_with_user(&mut a, 0).await;
    start_cell_with_user(&mut a, 1).await;
    start_cell_with_user(&mut b, 0).await;
    let mut old = a.connect(CLIENTS).await;
    a.wait_for("a fit standby", |it| it.own.fit_cells == 1).await;
    exec(&mut old, ("SET", "key", 1)).await;
    exec(&mut old, ("CONFIG", "SET", "hz", 11)).await;
    a.add_mirror(&b).await;
    link.set_cut(true);
    exec(&mut old, ("CONFIG", "SET", "timeout", 777)).await;
    exec(&mut old, ("ACL", "SETUSER", "app", "resetpass", ">new")).await;
    eventually("both servers have the changes", SOON, || async {
        let found = [settings_at(&a, 0).await, settings_at(&a, 1).await];
        ensure(found[0] == found[1], format!("{found:?}"))
    })
    .await;
    // Only the servers keep running during the rejoin.
    a.kill("proxy").await;
    a.kill("replay").await;
    succeeded(b.run("mirror promote --accept-loss").await);
    b.connect(CLIENTS).await;
    link.set_cut(false);
    a.wait_for("the fence", |it| it.own.role == RegionRole::Fenced)
        .await;
    assert_contains(
        &a.run("settings list").await.2,
        &["is fenced", "Its stream ends at"],
    );

    let rejoined = a
        .run(&format!("mirror rejoin --save {}", a.dir.join("saved").display()))
        .await;
    assert_contains(&rejoined.2, &["unmirrored user app", "had revoked a password"]);
    succeeded(rejoined);
    a.start_ended();
    let wanted = settings_at(&b, 0).await;
    assert_contains(&wanted, &[r#""hz": "11", "timeout": "0""#]);
    for cell in [0, 1] {
        wait_for_settings(&a, cell, &wanted).await;
    }
}

#[test]
fn catches_a_rejoin_that_keeps_unmirrored_values() {
    redoubt_tests::assert_catches(
        "a_rejoin_undoes_the_first_change_of_a_configured_user_and_of_a_parameter",
        "rejoin_keeps_unmirrored_values",
    );
}

#[tokio::test]
async fn each_command_that_reads_a_mirror_says_how_old_its_data_is() {
    let Some((link, [a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    take_over_and_write(&a.client(), b"key", b"value").await;
    a.add_mirror(&b).await;
    assert!(!a.run("tail").await.2.contains("its data"));
    assert_contains(&b.run("tail").await.2, &["is a mirror, and its data may be"]);
    link.set_cut(true);
    b.kill("node").await;
    b.start_ended();
    let file = |name| b.dir.join(name).display().to_string();
    let export = format!("export --to rdb {}", file("exported.rdb"));
    let restore = format!("restore --rdb {}", file("restored.rdb"));
    for refused in [
        export.clone(),
        format!("{restore} --latest"),
        format!("{restore} --to-time 2099-01-01T00:00:00Z"),
    ] {
        assert_refused(&b, &refused, "--accept-old-data").await;
    }
    for command in [
        "tail".to_owned(),
        "tail --key key".to_owned(),
        "settings list".to_owned(),
        "events".to_owned(),
        format!("{export} --accept-old-data"),
        format!("{restore} --latest --accept-old-data"),
    ] {
        let (code, out, err) = b.run(&command).await;
        assert!(code == 0 && !out.contains("is a mirror"), "{command}: {out}{err}");
        assert_contains(&err, &["the age of its data is unknown"]);
    }
}

async fn keep_changing_users(source: &Region) {
    for number in 0_u64..u64::MAX {
        if let Ok(mut master) = connect_to(&source.address(CLIENTS)).await {
            let _may_fail = try_exec(&mut master, ("ACL", "SETUSER", format!("user-{number}"))).await;
        }
        tokio::time::sleep(std::time::Duration::from_millis(50)).await;
    }
}

#[tokio::test]
async fn r14_a_new_leader_compares_the_settings_while_users_keep_changing() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    b.start_cell(0, "");
    b.restart_with("server-0", "--maxmemory", "8mb").await;
    a.connect(CLIENTS).await;
    let check = async {
        let client = b.client();
        eventually("a cell without settled settings", SOON, || async {
            let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
            let mut cells = statuses.flat_map(|status| status.cells);
            ensure(
                cells.any(|(it, _)| it.unfit.is_empty() && it.settings.is_empty()),
                "none",
            )
        })
        .await;
        b.kill("node").await;
        b.start_ended();
        b.wait_for("a fit cell", |it| it.own.fit_cells == 1).await;
        wait_for_check(&a, "`maxmemory 8388608` instead of `maxmemory 0`").await;
    };
    tokio::select! {
        biased;
        () = check => {}
        () = keep_changing_users(&a) => {}
    }
}

#[tokio::test]
async fn r14_unsettled_users_prevent_a_switch_until_they_are_equal() {
    let Some((_link, [mut a, mut b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    start_cell_with_user(&mut b, 0).await;
    let mut master = a.connect(CLIENTS).await;
    // The changes keep the settings of both cells unsettled.
    tokio::select! {
        biased;
        () = wait_for_check(&a, "has not shown the master") => {}
        () = keep_changing_users(&a) => {}
    }
    wait_for_check(&a, "other users or passwords").await;
    exec(&mut master, ("ACL", "SETUSER", "app", "on", ">old")).await;
    succeeded(a.run("mirror switch").await);
}

/// Waits for a report of the cell `cell-1` that is `wanted`.
async fn wait_for_report(region: &Region, wanted: impl Fn(&Cell) -> bool) -> Cell {
    let client = region.client();
    eventually("the cell's report", SOON, || async {
        let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
        let mut cells = statuses.flat_map(|status| status.cells).map(|(cell, _)| cell);
        cells
            .find(|cell| cell.name == "cell-1" && wanted(cell))
            .ok_or("none yet")
    })
    .await
}

#[tokio::test]
async fn r14_a_cell_reports_its_settings_as_soon_as_it_is_fit() {
    let Some((_link, [mut a, _b])) = pair(1, [""; 2]).await else {
        return;
    };
    a.start_cell(0, "");
    exec(&mut a.connect(CLIENTS).await, ("ACL", "SETUSER", "app")).await;
    // Without its replay, the cell sums up its users before it gets those of the journal.
    a.start_cell(1, "");
    a.kill("replay-1").await;
    wait_for_report(&a, |cell| !cell.settings.is_empty()).await;
    a.start_ended();
    let fit = wait_for_report(&a, |cell| cell.unfit.is_empty()).await;
    assert_contains(&fit.settings.join(" "), &["users=app,"]);
}

#[tokio::test]
async fn an_unfinished_adoption_is_neither_switched_nor_promoted() {
    let Some((link, [a, b])) = pair(1, [""; 2]).await else {
        return;
    };
    let server = redoubt_tests::Server::start(&[]).await;
    exec(&mut server.connect().await, ("SET", "key", 1)).await;
    let line = format!("adopt {} --dir {}", server.address(), a.dir.display());
    // No proxy runs, so the adoption never ends. Dropping the command interrupts it.
    tokio::select! {
        biased;
        ended = a.run(&line) => panic!("{ended:?}"),
        _ = b.wait_for("the adopted dataset", |it| it.own.tail.get() > 0 && it.own.lag.is_some()) => {}
    }
    assert_refused(&a, "mirror switch", "is unfinished").await;
    link.set_cut(true);
    for flags in ["", "--accept-loss --accept-old-data"] {
        assert_refused(&b, &format!("mirror promote {flags}"), "is unfinished").await;
    }
    for region in [a, b] {
        region.wait_for("the first roles", |it| it.own.rank == 0).await;
    }
}
