//! The serving cell's probe: a fault of the server's own state is named or prevented, and the cell gives way only where that helps.

use crate::acts::{SmallDisk, large_write, save_by_default, send, start_with, try_send, wait_for_status};
use crate::deployment::{Deployment, Mode, SOON};
use redoubt_tests::sharded::{CellOptions, ClusterClient};
use redoubt_tests::{
    LONG_LEASE, RawClient, Scrape, connect, ensure, eventually, exec, free_port, info_field, isolated,
    master_offset, query,
};
use std::collections::BTreeMap;

async fn epoch(deployment: &Deployment) -> u64 {
    let journal = deployment.nodes.client(&deployment.journal).describe(SOON).await;
    journal.unwrap().writer.epoch.unwrap().get()
}

async fn wait_for_writer(deployment: &Deployment, cell: usize) {
    eventually("a handover", SOON, || async {
        ensure(deployment.serving().await == cell, "the former cell serves")
    })
    .await;
}

/// Waits until each server has rewritten its append-only file after its first sync. If the disk fills during that rewrite, Redis 7.0 keeps
/// refusing writes even after space is freed.
async fn wait_for_append_only_files(deployment: &Deployment) {
    deployment.wait_until_well().await;
    for cell in &deployment.cells {
        eventually("a rewritten append-only file", SOON, || async {
            let info: String = query(&mut connect(cell.server_port).await, ("INFO", "persistence")).await;
            let fields = [
                "aof_enabled:1",
                "aof_rewrite_in_progress:0",
                "aof_rewrite_scheduled:0",
            ];
            ensure(fields.iter().all(|field| info.contains(field)), info)
        })
        .await;
    }
}

#[tokio::test]
async fn a_failed_snapshot_refuses_no_write_and_crashes_no_standby() {
    let Some(_) = isolated() else { return };
    let deployment = start_with(
        Mode::Plain,
        CellOptions::default().flags("proxy", LONG_LEASE),
        |cell| {
            save_by_default(cell);
            SmallDisk::mount(cell);
        },
    )
    .await;
    let (port, first_epoch) = (deployment.cells[0].port, epoch(&deployment).await);
    for cell in &deployment.cells {
        SmallDisk::of(cell).fill();
        send(cell.server_port, "BGSAVE").await;
        eventually("a failed snapshot", SOON, || async {
            let status = info_field(
                &mut connect(cell.server_port).await,
                "persistence",
                "rdb_last_bgsave_status",
            )
            .await;
            ensure(status == "err", status)
        })
        .await;
    }
    exec(&mut connect(port).await, ("SET", "k", "v")).await;
    let problem = deployment.wait_for("setting", "snapshots fail").await;
    send(port, problem.quoted("CONFIG SET")).await;
    deployment.wait_until_well().await;
    assert_eq!(epoch(&deployment).await, first_epoch);
}

async fn a_cell_with_a_failing_append_only_file_gives_way(mode: Mode) {
    let options = CellOptions::default()
        .flags("proxy", LONG_LEASE)
        .flags("server", "--appendonly yes");
    let deployment = start_with(mode, options, SmallDisk::mount).await;
    wait_for_append_only_files(&deployment).await;
    let (first, second) = (deployment.serving().await, deployment.standby().await);
    let cell = &deployment.cells[first];
    SmallDisk::of(cell).fill();
    send(cell.port, &large_write()).await;
    wait_for_writer(&deployment, second).await;
    send(cell.port, "SET after 1").await;
    let problem = deployment.wait_for("cell_unfit", "MISCONF").await;
    wait_for_status(cell, "/caught-up", 503).await;
    problem.advises(&format!("127.0.0.1:{}", cell.server_port));
    send(cell.server_port, problem.quoted("CONFIG SET")).await;
    deployment.wait_until_well().await;
    let mut client = ClusterClient::new([cell.port]);
    assert_eq!(client.query::<usize>(("STRLEN", "large")).await, 20_000);
}

#[tokio::test]
async fn a_cell_whose_disk_is_full_gives_way() {
    let Some(_) = isolated() else { return };
    a_cell_with_a_failing_append_only_file_gives_way(Mode::Plain).await;
}

#[tokio::test]
#[ignore = "it repeats a test for a shard"]
async fn a_shards_cell_whose_disk_is_full_gives_way() {
    let Some(_) = isolated() else { return };
    a_cell_with_a_failing_append_only_file_gives_way(Mode::Shard).await;
}

#[tokio::test]
async fn an_outage_that_no_standby_would_end_shows_everywhere() {
    let Some(_) = isolated() else { return };
    let (options, mut sentinels) = (
        CellOptions::default()
            .flags("proxy", LONG_LEASE)
            .flags("server", "--appendonly yes"),
        Vec::new(),
    );
    let deployment = start_with(Mode::Plain, options, |cell| {
        SmallDisk::mount(cell);
        sentinels.push(free_port());
        cell.proxy
            .set_flag("--sentinel", format!("127.0.0.1:{}", sentinels.last().unwrap()));
        cell.proxy.set_flag("--sentinel-master", "main");
    })
    .await;
    wait_for_append_only_files(&deployment).await;
    let (serving, standby) = (deployment.serving().await, deployment.standby().await);
    let first_epoch = epoch(&deployment).await;
    let wait_for_flags = async |flags: &str| {
        eventually("the master's flags", SOON, || async {
            let command = ("SENTINEL", "MASTER", "main");
            let master: BTreeMap<String, String> =
                query(&mut connect(sentinels[standby]).await, command).await;
            ensure(master["flags"] == flags, master["flags"].clone())
        })
        .await
    };
    for (cell, kind) in [(standby, "cell_unfit"), (serving, "not_served")] {
        SmallDisk::of(&deployment.cells[cell]).fill();
        send(deployment.cells[serving].port, &large_write()).await;
        deployment.wait_for(kind, "MISCONF").await;
    }
    let problem = deployment.wait_for("not_served", "MISCONF").await;
    assert_eq!(problem.level, "down");
    wait_for_status(&deployment.cells[serving], "/primary", 503).await;
    wait_for_status(&deployment.cells[standby], "/ready", 503).await;
    wait_for_flags("s_down,o_down,master,disconnected").await;
    assert_eq!(epoch(&deployment).await, first_epoch);

    problem.advises("free space");
    for cell in [serving, standby] {
        SmallDisk::of(&deployment.cells[cell]).free();
    }
    deployment.wait_until_well().await;
    wait_for_status(&deployment.cells[standby], "/ready", 200).await;
    wait_for_flags("master").await;
}

#[tokio::test]
async fn a_full_memory_is_down_causes_no_handover_and_counts_the_clients_refusals() {
    let deployment = Deployment::start(Mode::Plain, CellOptions::default().flags("proxy", LONG_LEASE)).await;
    let (cell, first_epoch) = (
        &deployment.cells[deployment.serving().await],
        epoch(&deployment).await,
    );
    send(cell.port, "CONFIG SET maxmemory 1").await;
    let problem = deployment.wait_for("writes_fail", "OOM").await;
    for _ in 0..3 {
        try_send(cell.port, "SET k v").await.unwrap_err();
    }
    eventually("the count of refusals", SOON, || async {
        let metrics = Scrape::fetch(&format!("127.0.0.1:{}", cell.metrics_port)).await?;
        let count = metrics.get(r#"redoubt_proxy_refusals_total{journal="data-1",error="OOM"}"#);
        ensure(count == Some(3.0), format!("{metrics:?}"))
    })
    .await;
    // Reads, deletions and the remedy must still reach the cell.
    wait_for_status(cell, "/primary", 200).await;
    send(cell.port, &problem.quoted("CONFIG SET").replace("SIZE", "1gb")).await;
    deployment.wait_until_well().await;
    assert_eq!(epoch(&deployment).await, first_epoch);
}

#[tokio::test]
async fn the_probe_changes_no_key_and_adds_nothing_to_the_stream() {
    let options = CellOptions::default()
        .flags("proxy", LONG_LEASE)
        .flags("server", "--repl-ping-replica-period 3600");
    let deployment = Deployment::start(Mode::Plain, options).await;
    let mut server = connect(deployment.cells[deployment.serving().await].server_port).await;
    for value in [None, Some("mine")] {
        if let Some(value) = value {
            send(deployment.cells[0].port, &format!("SET redoubt:probe {value}")).await;
        }
        let offset = master_offset(&mut server).await;
        exec(&mut server, ("CONFIG", "RESETSTAT")).await;
        eventually("two probes", SOON, || async {
            let stats: String = query(&mut server.clone(), ("INFO", "commandstats")).await;
            ensure(
                stats.contains("cmdstat_setrange") && !stats.contains("cmdstat_setrange:calls=1,"),
                stats,
            )
        })
        .await;
        assert_eq!(master_offset(&mut server).await, offset);
        assert_eq!(
            query::<Option<String>>(&mut server, ("GET", "redoubt:probe"))
                .await
                .as_deref(),
            value
        );
    }
}

#[tokio::test]
async fn a_small_output_limit_survives_a_handover() {
    let check = async |mode| {
        let deployment = Deployment::start(mode, CellOptions::default().flags("proxy", LONG_LEASE)).await;
        let port = deployment.cells[0].port;
        send(port, "CONFIG SET client-output-buffer-limit normal_64kb_0_0").await;
        deployment.run("redoubt failover --journal data-1").await;
        send(port, "SET k v").await;
        assert_eq!(
            ClusterClient::new([port]).query::<String>(("GET", "k")).await,
            "v"
        );
        deployment.wait_until_well().await;
        let log = deployment.cells[deployment.serving().await].proxy.log();
        assert!(!log.contains("COMMAND lists no commands"), "{log}");
    };
    tokio::join!(check(Mode::Plain), check(Mode::Shard));
}

#[tokio::test]
#[ignore = "each fault must last 3 s"]
async fn a_pause_and_a_script_are_named_and_cause_no_handover() {
    let options = CellOptions::default().flags("server", "--busy-reply-threshold 100");
    let mut deployment = Deployment::start(Mode::Plain, options).await;
    let (serving, first_epoch) = (deployment.serving().await, epoch(&deployment).await);
    let (port, server) = (
        deployment.cells[serving].port,
        deployment.cells[serving].server_port,
    );
    send(port, "CLIENT PAUSE 600000 WRITE").await;
    send(
        port,
        deployment
            .wait_for("writes_fail", "paused")
            .await
            .quoted("CLIENT"),
    )
    .await;
    deployment.wait_until_well().await;

    let mut client = RawClient::connect(port).await;
    client.send(&[b"EVAL", b"while true do end", b"0"]).await;
    send(
        server,
        deployment.wait_for("not_served", "script").await.quoted("SCRIPT"),
    )
    .await;
    deployment.wait_until_well().await;
    assert_eq!(epoch(&deployment).await, first_epoch);

    client
        .send(&[b"EVAL", b"redis.call('SET', 'k', 1) while true do end", b"0"])
        .await;
    let problem = deployment.wait_for("not_served", "script").await;
    // The server ends without a reply.
    try_send(server, problem.quoted("SHUTDOWN")).await.unwrap_err();
    eventually("the server's end", SOON, || {
        std::future::ready(ensure(deployment.cells[serving].server.has_ended(), "it runs"))
    })
    .await;
    deployment.cells[serving].server.start();
    deployment.wait_until_well().await;
    assert_eq!(
        query::<Option<String>>(&mut connect(port).await, ("GET", "k")).await,
        None
    );
}

#[tokio::test]
#[ignore = "the fault must last 3 s"]
async fn a_cell_with_less_memory_gives_way_even_to_a_standby_that_was_paused() {
    let options = CellOptions::default().flags("server", "--repl-ping-replica-period 3600");
    let deployment = Deployment::start(Mode::Plain, options).await;
    let (first, second) = (deployment.serving().await, deployment.standby().await);
    send(deployment.cells[second].server_port, "CLIENT PAUSE 600000 WRITE").await;
    send(deployment.cells[first].server_port, "CONFIG SET maxmemory 1").await;
    wait_for_writer(&deployment, second).await;
    let port = deployment.cells[first].port;
    send(port, "SET k v").await;
    let problem = deployment.wait_for("setting", "maxmemory=1").await;
    send(port, problem.quoted("CONFIG SET maxmemory 0")).await;
    deployment.wait_until_well().await;
    assert_eq!(deployment.serving().await, second);
}

#[tokio::test]
#[ignore = "the refusals must last 3 s"]
async fn the_clients_refusals_are_named_if_the_probe_may_not_write() {
    let options = CellOptions::default().flags("server", "--user default on nopass ~* &* +@all -setrange");
    let deployment = Deployment::start(Mode::Plain, options).await;
    let port = deployment.cells[0].port;
    send(port, "CONFIG SET maxmemory 1").await;
    let writes = async {
        loop {
            try_send(port, "SET k v").await.unwrap_err();
            tokio::time::sleep(SOON / 100).await;
        }
    };
    let problem = tokio::select! {
        biased;
        problem = deployment.wait_for("commands_refused", "OOM") => problem,
        never = writes => never,
    };
    send(port, &problem.quoted("CONFIG SET").replace("SIZE", "1gb")).await;
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "each fault must last 3 s"]
async fn a_shard_names_slots_that_its_server_does_not_serve() {
    let mut deployment = Deployment::start(Mode::Shard, CellOptions::default()).await;
    let (serving, standby) = (deployment.serving().await, deployment.standby().await);
    deployment.cells[standby].kill().await;
    let (port, server) = (
        deployment.cells[serving].port,
        deployment.cells[serving].server_port,
    );
    // Without this right the proxy can't open the slots again.
    send(server, "ACL SETUSER default -cluster|addslotsrange").await;
    send(server, "CLUSTER DELSLOTS 7").await;
    let problem = deployment.wait_for("commands_refused", "slots").await;
    send(server, "CONFIG SET cluster-require-full-coverage yes").await;
    // The server judges its state only after a change of its slots.
    send(server, "CLUSTER DELSLOTS 8").await;
    let outage = deployment.wait_for("not_served", "CLUSTERDOWN").await;
    assert!(try_send(port, "SET k v").await.is_err());

    send(server, outage.quoted("CONFIG SET")).await;
    send(
        server,
        &problem
            .quoted("ACL")
            .replace("USER +COMMAND", "default +cluster|addslotsrange"),
    )
    .await;
    deployment.cells[standby].start().await;
    deployment.wait_until_well().await;
    send(
        port,
        &format!("SET {} v", redoubt_tests::sharded::key_in_slot(7, "k")),
    )
    .await;
}
