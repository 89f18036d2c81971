//! Problems of the cells: their programs, their fitness, their settings and their versions.

use crate::acts::{send, start_with, wait_for_status};
use crate::deployment::{Deployment, Mode};
use redoubt_tests::sharded::CellOptions;
use redoubt_tests::{NodeSet, RawClient, free_port, isolated, stock_server};

#[tokio::test]
async fn a_stopped_or_killed_replay_is_named_on_an_idle_journal() {
    let options = CellOptions::default().flags("server", "--repl-ping-replica-period 3600");
    let mut deployment = Deployment::start(Mode::Plain, options).await;
    let (serving, standby) = (deployment.serving().await, deployment.standby().await);
    deployment.cells[standby].replay.pause();
    deployment.cells[serving].replay.kill().await;
    deployment.wait_for("cell_unfit", "replay").await;
    wait_for_status(&deployment.cells[standby], "/caught-up", 503).await;
    for cell in 0..2 {
        let problem = deployment
            .wait_for("replay_down", &deployment.cells[cell].name)
            .await;
        let listen = format!("--listen 127.0.0.1:{}", deployment.cells[cell].replay_port);
        assert_eq!(problem.quoted("--listen"), listen);
        deployment.cells[cell].replay.restart().await;
    }
    deployment.wait_until_well().await;
}

#[tokio::test]
async fn users_whose_rules_are_listed_in_another_order_are_equal() {
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    for user in 0..100 {
        let line = format!(
            "ACL SETUSER a-long-name-{user} on >secret ~* +@all -@dangerous +info (~x +get +set +del)"
        );
        send(deployment.cells[0].port, &line).await;
    }
    // A new process reads its users at once, and the handover shows that both cells report.
    let standby = deployment.standby().await;
    deployment.cells[standby].server.restart().await;
    deployment.wait_until_well().await;
    deployment.run("redoubt failover --journal data-1").await;
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "the stall must last 2 s"]
async fn a_standby_that_applies_nothing_is_unfit() {
    let deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let standby = &deployment.cells[deployment.standby().await];
    send(standby.server_port, "CLIENT PAUSE 600000 WRITE").await;
    send(standby.port, "SET k v").await;
    let problem = deployment.wait_for("cell_unfit", "stopped feeding").await;
    send(standby.server_port, problem.quoted("CLIENT")).await;
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "the leader forgets a dead cell after a minute"]
async fn missing_cells_are_named_until_they_run() {
    let mut deployment =
        Deployment::prepare(NodeSet::start("").await, Mode::Plain, CellOptions::default()).await;
    for (cell, kind) in [(0, "no_writer"), (1, "few_standbys")] {
        deployment
            .wait_for(kind, "")
            .await
            .advises("`redoubt-proxy` with `--journal data-1`");
        deployment.cells[cell].start().await;
    }
    deployment.wait_until_well().await;

    deployment.cells[1].proxy.kill().await;
    deployment
        .wait_for("cell_silent", "cell-2")
        .await
        .advises("Start that cell's `redoubt-proxy`");
    deployment.cells[1].proxy.start();
    deployment.wait_until_well().await;

    deployment.cells[1].server.kill().await;
    let problem = deployment.wait_for("cell_unfit", "can't be asked").await;
    problem.advises(&format!(
        "Start the server at 127.0.0.1:{}",
        deployment.cells[1].server_port
    ));
    deployment.cells[1].server.start();
    deployment.wait_until_well().await;

    deployment.cells[1].kill().await;
    deployment
        .wait_for("cell_silent", "cell-2")
        .await
        .advises("ends within a minute");
    let problem = deployment
        .wait_within(3 * crate::deployment::SOON, "few_standbys", "")
        .await;
    deployment
        .run(&format!(
            "redoubt health --journal data-1 {}",
            problem.quoted("--standbys")
        ))
        .await;
}

#[tokio::test]
#[ignore = "it restarts a server five times"]
async fn a_standby_whose_takeover_would_fail_is_unfit() {
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let standby = deployment.standby().await;
    let server = deployment.cells[standby].server_port;
    send(server, "CONFIG SET min-replicas-to-write 2").await;
    send(
        server,
        deployment
            .wait_for("cell_unfit", "NOREPLICAS")
            .await
            .quoted("CONFIG"),
    )
    .await;
    deployment.wait_until_well().await;

    send(server, "ACL SETUSER default -psync").await;
    let problem = deployment.wait_for("cell_unfit", "psync").await;
    send(server, problem.quoted("ACL")).await;
    deployment.wait_until_well().await;

    let mut holder = redoubt_tests::connect(server).await;
    redoubt_tests::exec(&mut holder, ("CONFIG", "SET", "maxclients", 1)).await;
    let problem = deployment.wait_for("cell_unfit", "max number of clients").await;
    problem.advises("restart the server with a larger `maxclients`");
    deployment.cells[standby].server.restart().await;
    deployment.wait_until_well().await;

    for (flags, words, advice) in [
        (
            "--rename-command REPLICAOF hidden",
            "unknown command",
            "Remove that command's `rename-command`",
        ),
        ("--replica-read-only no", "read-only", "`replica-read-only yes`"),
    ] {
        let server = &mut deployment.cells[standby].server;
        let before = server.args.clone();
        server.args.extend(flags.split(' ').map(str::to_owned));
        server.restart().await;
        deployment.wait_for("cell_unfit", words).await.advises(advice);
        deployment.cells[standby].server.args = before;
        deployment.cells[standby].server.restart().await;
        deployment.wait_until_well().await;
    }
}

#[tokio::test]
#[ignore = "a refused server is inspected every 3 s"]
async fn a_shards_standby_whose_takeover_would_fail_is_unfit() {
    let mut deployment = Deployment::start(Mode::Shard, CellOptions::default()).await;
    let standby = deployment.standby().await;
    let server = deployment.cells[standby].server_port;
    send(server, "CONFIG SET cluster-require-full-coverage yes").await;
    let problem = deployment.wait_for("cell_unfit", "coverage").await;
    problem.advises("`cluster-require-full-coverage no` into the server's configuration file, and restart");
    deployment.cells[standby].server.restart().await;
    deployment.wait_until_well().await;

    let cell = &mut deployment.cells[standby];
    cell.proxy
        .set_flag("--shard-bus", format!("127.0.0.1:{}", free_port()));
    cell.proxy.restart().await;
    let problem = deployment.wait_for("cell_unfit", "--shard-bus").await;
    problem.advises("Stop the server, delete its nodes.conf and its RDB file, and start it again");
    let cell = &mut deployment.cells[standby];
    cell.server.kill().await;
    for file in ["nodes.conf", "dump.rdb"] {
        std::fs::remove_file(cell.dir().join(file)).unwrap();
    }
    cell.server.start();
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "a cell reads its server's settings every 5 s"]
async fn differing_settings_are_named_with_the_command_that_ends_them() {
    let deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let standby = &deployment.cells[deployment.standby().await];
    send(standby.server_port, "CONFIG SET maxmemory 1gb").await;
    send(
        standby.port,
        deployment.wait_for("setting", "maxmemory").await.quoted("CONFIG"),
    )
    .await;
    deployment.wait_until_well().await;

    send(standby.server_port, "ACL SETUSER ann on >secret +get").await;
    let problem = deployment.wait_for("setting", "users=ann").await;
    send(
        standby.port,
        &format!("{} ann on >secret +get", problem.quoted("ACL SETUSER")),
    )
    .await;
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "it restarts all programs"]
async fn an_unsafe_setting_is_named_with_the_flags_that_end_it() {
    // The test has its own network, so the open port reaches no other host.
    let Some(dir) = redoubt_tests::isolated() else {
        return;
    };
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    for cell in &mut deployment.cells {
        cell.proxy.set_flag("--listen", format!("0.0.0.0:{}", cell.port));
        cell.proxy.set_flag("--advertise", cell.address());
        send(cell.server_port, "CONFIG SET protected-mode no").await;
        cell.proxy.restart().await;
    }
    let open = deployment.wait_for("setting", "has no password").await;
    let file = dir.join("password");
    std::fs::write(&file, "secret").unwrap();
    let flag = |start: &str| {
        format!(
            "--{}",
            open.quoted(start)
                .split(' ')
                .next()
                .unwrap()
                .trim_start_matches('-')
        )
    };
    for cell in &mut deployment.cells {
        cell.kill().await;
        cell.server.set_flag(&flag("requirepass"), "secret");
        cell.server.set_flag(&flag("masterauth"), "secret");
        cell.replay
            .set_flag(&flag("--listen-password-file"), file.display());
        cell.proxy
            .set_flag(&flag("--upstream-password-file"), file.display());
        cell.replay
            .set_flag(&flag("--replica-password-file"), file.display());
        cell.start().await;
    }
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "it needs another server version"]
async fn a_half_finished_upgrade_is_named_with_its_next_step() {
    let mut deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let program = stock_server("redis-8.8.0");
    let (first, second) = (deployment.serving().await, deployment.standby().await);
    deployment.cells[second].restart_with_server(&program).await;
    let problem = deployment.wait_for("versions_differ", "8.8.0").await;
    deployment.run(problem.quoted("redoubt")).await;
    problem.advises(&format!(
        "upgrade the server of cell {}",
        deployment.cells[first].name
    ));
    deployment.cells[first].restart_with_server(&program).await;
    deployment.wait_until_well().await;
}

#[tokio::test]
#[ignore = "each loop must fail for 3 s"]
async fn a_proxy_that_takes_or_passes_on_no_client_is_named() {
    let mut deployment = start_with(Mode::Plain, CellOptions::default(), |cell| {
        cell.proxy.set_flag("--clients-max", 1);
    })
    .await;
    let client = RawClient::connect(deployment.cells[0].port).await;
    let problem = deployment.wait_for("commands_refused", "no new client").await;
    problem.advises("Close clients");
    drop(client);
    deployment.wait_until_well().await;

    for cell in &mut deployment.cells {
        cell.proxy.set_flag("--advertise", redoubt_tests::free_address());
        cell.proxy.restart().await;
    }
    deployment.wait_until_well().await;
    let mut client = RawClient::connect(deployment.cells[deployment.standby().await].port).await;
    client.send(&[b"PING"]).await;
    deployment
        .wait_for("commands_refused", "can't forward its clients")
        .await
        .advises("`--advertise HOST:PORT`");
    for cell in &mut deployment.cells {
        cell.proxy.set_flag("--advertise", cell.address());
        cell.proxy.restart().await;
    }
    deployment.wait_until_well().await;
    send(deployment.cells[deployment.standby().await].port, "SET k v").await;
}

/// The test changes the range of local ports in its own network.
#[tokio::test]
#[ignore = "needs root"]
async fn a_standby_without_a_free_local_port_does_not_blame_the_advertised_address() {
    let Some(_scratch) = isolated() else { return };
    let deployment = Deployment::start(Mode::Plain, CellOptions::default()).await;
    let serving = deployment.serving().await;
    let standby_port = deployment.cells[1 - serving].port;
    let set_ports = |range: &str| std::fs::write("/proc/sys/net/ipv4/ip_local_port_range", range).unwrap();
    set_ports("60000 60199");
    // These connections take all ports towards the serving cell. Connections to other addresses can still use the same ports.
    let connect = || std::net::TcpStream::connect(("127.0.0.1", deployment.cells[serving].port)).ok();
    let _connections = Vec::from_iter(std::iter::from_fn(connect));
    let mut client = RawClient::connect(standby_port).await;
    client.send(&[b"PING"]).await;
    let problem = deployment
        .wait_for("commands_refused", "can't forward its clients")
        .await;
    problem.advises("ip_local_port_range");
    assert!(!problem.remedy.contains("--advertise"), "{problem:?}");
    set_ports("32768 60999");
    deployment.wait_until_well().await;
    send(standby_port, "SET k v").await;
}
