//! Tests how a running agent manages processes.

use super::harness::*;
use crate::lab::isolated;
use redoubt_tests::{Scrape, binary};
use redoubt_workload::{Action, SettingsCheck, Site, Status};
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::os::unix::fs::MetadataExt;

#[tokio::test]
async fn a_plain_server_is_changed_restarted_revived_and_removed() {
    let Some(scratch) = isolated() else { return };
    let host = Host::new(&scratch, 1);
    let _agent = host.start(&["--metrics=127.0.1.1:9100"]).await;
    host.perform(plain("cache", &[])).await;
    let first = host.wait_running("cache").await;
    assert_eq!(first.address.as_deref(), Some("127.0.1.1:6379"));
    wait_for_redis_output(1, &["set", "k", "lost"], "READONLY").await;
    wait_for_redis_output(1, &["replicaof", "no", "one"], "OK").await;
    wait_for_redis_output(1, &["set", "k", "kept"], "OK").await;
    wait_for_redis_output(1, &["config", "rewrite"], "OK").await;

    host.signal("cache", "server", Signal::KILL);
    host.wait_ended("cache", "server was killed by signal 9").await;
    host.perform(revive("cache")).await;
    assert!(!matches!(host.status("cache").await, Status::Ended(_)));
    let second = host.wait_running("cache").await;
    assert_ne!(second.incarnation, first.incarnation);
    wait_for_redis_output(1, &["set", "k", "lost"], "READONLY").await;

    // Neither of the next two actions restarts the process. The first only changes the workload's description. The second requests a
    // restart of `first`, a process that has already ended.
    host.perform(plain("cache", &["maxmemory 77000000"])).await;
    host.perform(restart("cache", &first)).await;
    let changed = host.container("cache").await.unwrap();
    assert!(
        changed.outdated && changed.status == Status::Running && changed.incarnation == second.incarnation
    );

    host.signal("cache", "server", Signal::STOP);
    host.perform(restart("cache", &second)).await;
    assert!(!host.wait_running("cache").await.outdated);
    let log = fs::read_to_string(host.file("cache", "server.log")).unwrap();
    assert!(log.contains("Received SIGTERM"));
    wait_for_redis_output(1, &["config", "get", "maxmemory"], "77000000").await;
    wait_for_redis_output(1, &["get", "k"], "kept").await;

    let metrics = Scrape::fetch("127.0.1.1:9100").await.unwrap();
    assert_eq!(
        metrics.value("redoubt_agent_workload_running{workload=\"cache\"}"),
        1.0
    );
    assert_eq!(metrics.value("redoubt_agent_process_failures_total"), 1.0);

    let pid = host.pid("cache", "server");
    host.perform(remove("cache")).await;
    host.wait_removed("cache").await;
    wait_for_end(pid).await;
    assert!(!host.dir.join("aside").exists());
}

#[tokio::test]
async fn a_failed_start_reports_its_cause_and_a_new_description_fixes_it() {
    let Some(scratch) = isolated() else { return };
    let host = Host::new(&scratch, 1);
    let _agent = host
        .start(&["--etcd=no-such-etcd", "--secrets-dir", scratch.to_str().unwrap()])
        .await;
    let node = json!({ "listen": "127.0.1.1:7100", "settings": { "colour": "red" } });
    let locked = json!({ "port": 6380, "endpoints": [], "secret": "missing" });
    for (name, action, reason) in [
        (
            "cache",
            plain("cache", &["colour red"]),
            "server exited with code 1 (last log line: Bad directive",
        ),
        (
            "node",
            apply("node", "node", node),
            "unexpected argument '--colour'",
        ),
        ("etcd", etcd("etcd"), "can't run no-such-etcd"),
        (
            "locked",
            apply("locked", "plain", locked),
            "server can't start: can't read the secret",
        ),
    ] {
        host.perform(action).await;
        assert!(!host.wait_ended(name, reason).await.has_data);
    }
    host.perform(plain("cache", &[])).await;
    wait_for_redis_output(1, &["ping"], "PONG").await;
}

#[tokio::test]
async fn a_member_restarts_automatically_and_removal_moves_its_data_aside() {
    let Some(scratch) = isolated() else { return };
    let host = Host::new(&scratch, 1);
    let _agent = host.start(&[]).await;
    host.perform(etcd("etcd-1")).await;
    let first = host
        .wait_for_container("etcd-1", |container| container.has_data)
        .await;

    host.signal("etcd-1", "etcd", Signal::STOP);
    fs::rename(host.file("etcd-1", "data"), scratch.join("lost")).unwrap();
    host.wait_for_container("etcd-1", |container| !container.has_data)
        .await;
    host.signal("etcd-1", "etcd", Signal::KILL);
    host.wait_for_container("etcd-1", |container| {
        container.has_data && container.incarnation != first.incarnation
    })
    .await;

    host.perform(remove("etcd-1")).await;
    host.wait_removed("etcd-1").await;
    let mut entries = fs::read_dir(host.dir.join("aside")).unwrap();
    let aside = entries.next().unwrap().unwrap();
    assert!(aside.path().join("data/member/wal").exists());
}

#[tokio::test]
async fn a_process_inherits_no_privilege_has_a_bounded_log_and_leaves_no_child() {
    let Some(scratch) = isolated() else { return };
    let host = Host::new(&scratch, 1);
    let script =
        "sleep 1000 & echo $! >child; env >seen; cat /proc/$$/status >>seen; head -c 9000000 /dev/zero; wait";
    let _agent = tokio::process::Command::new("setpriv")
        .args(["--inh-caps=+net_admin", "--ambient-caps=+net_admin"])
        .arg(binary("redoubt-agent"))
        .args([
            "--name=a1",
            "--listen=127.0.1.1:7500",
            "--allow-plaintext",
            "--log-level=error",
            &fake_etcd(&scratch, script),
        ])
        .env_clear()
        .env("REDOUBT_AGENT_DIR", &host.dir)
        .env("NOTIFY_SOCKET", scratch.join("notify"))
        .env("AWS_REGION", "north")
        .spawn()
        .unwrap();
    host.wait_for_agent().await;
    host.perform(etcd("noisy")).await;

    wait_for("the rotation", || host.file("noisy", "etcd.log.1").exists()).await;
    let size = |file| host.file("noisy", file).metadata().unwrap().len();
    assert!(size("etcd.log") < 1 << 20 && size("etcd.log.1") == 8 << 20);
    let read = |file| fs::read_to_string(host.file("noisy", file)).unwrap();
    let seen = read("seen");
    assert!(
        seen.contains("AWS_REGION=north") && seen.contains("CapAmb:\t0000000000000000"),
        "{seen}"
    );
    assert!(
        !seen.contains("REDOUBT_") && !seen.contains("NOTIFY_SOCKET"),
        "{seen}"
    );

    let child = read("child").trim().parse().unwrap();
    host.signal("noisy", "etcd", Signal::KILL);
    wait_for_end(child).await;
}

#[tokio::test]
async fn a_check_names_a_wrong_setting_and_leaves_the_running_server_alone() {
    let Some(scratch) = isolated() else { return };
    let host = Host::new(&scratch, 1);
    let _agent = host.start(&["--secrets-dir", scratch.to_str().unwrap()]).await;
    let socket = scratch.join("live.sock");
    let socket_line = format!("unixsocket {}", socket.display());
    host.perform(plain("cache", &[&socket_line])).await;
    wait_for_redis_output(1, &["ping"], "PONG").await;
    fs::write(host.file("cache", "data/users"), "user default on nopass +@all\n").unwrap();
    let state = || {
        let config = fs::read(host.file("cache", "server.conf")).unwrap();
        (
            host.pid("cache", "server"),
            socket.metadata().unwrap().ino(),
            config,
        )
    };
    let before = state();

    let config = |line| plain("cache", &[&socket_line, line]);
    let cell = |program: &str, flags| {
        let server = json!({ "port": 7000, "endpoints": ["127.0.1.1:7100"] });
        apply("orders", "cell", json!({ "server": server, program: flags }))
    };
    let locked = json!({ "port": 6379, "endpoints": [], "secret": "missing" });
    for (action, expected) in [
        (config("maxmemory 100mb"), "Passed"),
        (config("loglevel warning"), "Passed"),
        (config("aclfile users"), "Passed"),
        (config("maxmemmory 100mb"), "config line 2 (maxmemmory)"),
        (config("maxmemory much"), "config line 2 (maxmemory)"),
        (config("requirpass hunter2"), "config line 2 (requirpass)"),
        (config("user app on hunter2"), "config line 2 (user)"),
        (config("aclfile missing"), "config line 2 (aclfile)"),
        (
            config("loadmodule /missing.so hunter2"),
            "config line 2 (loadmodule)",
        ),
        (config("port 1"), "`config` can't set port"),
        (apply("cache", "plain", locked), "secret: can't read"),
        (cell("proxy", json!({ "lease-ms": "2s" })), "Passed"),
        (cell("proxy", json!({ "lease-ms": "soon" })), "--lease-ms"),
        (
            cell("replay", json!({ "colour": "red" })),
            "replay: error: unexpected argument '--colour'",
        ),
    ] {
        let Action::Apply(workload) = action else {
            unreachable!()
        };
        let result = format!("{:?}", host.site.check(&workload).await.unwrap());
        assert!(
            result.contains(expected) && !result.contains("hunter2"),
            "{expected}: {result}"
        );
    }
    assert_eq!(state(), before);
    assert!(!host.container("cache").await.unwrap().outdated);
    assert!(!host.dir.join("trial").exists() && !host.file("orders", "").exists());

    // The settings that a host holds already are not tried again, so a failover can always send them.
    host.perform(config("aclfile missing")).await;
    let Action::Apply(held) = config("aclfile missing") else {
        unreachable!()
    };
    assert!(matches!(host.site.check(&held).await, Ok(SettingsCheck::Passed)));
}
