//! Tests who may access the agent's port. Also tests cells that use TLS and a password.

use super::harness::*;
use crate::lab::{WAIT_TIMEOUT, isolated};
use redoubt_security::ClusterTls;
use redoubt_tests::{Program, eventually, redoubt, redoubt_with_env};
use redoubt_workload::{Action, Site};
use rustix::process::Signal;
use serde_json::json;
use std::fs;
use std::path::Path;

/// Runs `redoubt certs`. Returns a function that maps the name of a certificate to its files.
async fn certificates(dir: &Path, flags: &[&str]) -> impl Fn(&str) -> ClusterTls + use<> {
    let (code, _, errors) = redoubt(&[&["certs", dir.to_str().unwrap()], flags].concat()).await;
    assert_eq!(code, 0, "{errors}");
    let dir = dir.to_owned();
    move |name| ClusterTls {
        cluster_ca: Some(dir.join(name).join("ca.pem")),
        cluster_cert: Some(dir.join(name).join("cert.pem")),
        cluster_key: Some(dir.join(name).join("key.pem")),
    }
}

async fn wait_for_observe_error(site: &impl Site, reason: &str) {
    eventually(reason, WAIT_TIMEOUT, || async {
        let why = site.observe().await.unwrap_err().to_string();
        why.contains(reason).then_some(()).ok_or(why)
    })
    .await;
}

async fn wait_for_log(agent: &Program, text: &str) {
    wait_for(text, || agent.log().contains(text)).await;
}

#[tokio::test]
async fn actions_need_an_admin_and_the_client_checks_the_agent() {
    let Some(scratch) = isolated() else { return };
    let tls = certificates(&scratch.join("certs"), &["--cell=127.0.1.1", "--node=127.0.1.2"]).await;
    let host = Host::with_tls(&scratch, 1, &tls("admin"));
    let agent = host.spawn(&tls("cell-127.0.1.1").variables(), &[]);
    host.wait_for_agent().await;
    host.perform(remove("cache")).await;
    wait_for_log(&agent, r#"caller="admin" address="127."#).await;

    let writer = Host::with_tls(&scratch, 1, &tls("cell-127.0.1.1"));
    writer.wait_for_agent().await;
    assert_refused(writer.try_perform(&remove("cache")).await, "needs the role admin");
    assert!(Host::new(&scratch, 1).site.observe().await.is_err());
    let mut foreign = certificates(&scratch.join("foreign"), &["--node=127.0.1.2"]).await("admin");
    foreign.cluster_ca = tls("admin").cluster_ca;
    wait_for_observe_error(&Host::with_tls(&scratch, 1, &foreign).site, "alert").await;

    for (certificate, reason) in [
        ("node-127.0.1.2", "an agent needs the role writer"),
        ("cell-127.0.1.1", "not valid for name"),
    ] {
        let other = Host::with_tls(&scratch, 2, &tls("admin"));
        let agent = other.spawn(&tls(certificate).variables(), &[]);
        wait_for_observe_error(&other.site, reason).await;
        agent.kill().await;
    }

    agent.signal(Signal::HUP);
    wait_for_log(&agent, "the agent port's certificates were read again").await;
}

#[tokio::test]
async fn an_agent_without_tls_or_consent_keeps_its_workloads_and_obeys_nobody() {
    let Some(scratch) = isolated() else { return };
    let host = Host::new(&scratch, 1);
    let agent = host.start(&[]).await;
    host.perform(plain("cache", &[])).await;
    wait_for_redis_output(1, &["ping"], "PONG").await;
    let before = host.wait_running("cache").await;
    agent.kill().await;

    let agent = host.spawn(&[], &[]);
    wait_for_log(&agent, "obeys no operator").await;
    host.wait_for_agent().await;
    assert_refused(host.try_perform(&remove("cache")).await, "--allow-plaintext");
    let Action::Apply(changed) = plain("cache", &["hz 5"]) else {
        unreachable!()
    };
    assert_refused(host.site.check(&changed).await.map(drop), "--allow-plaintext");
    assert_eq!(host.wait_running("cache").await, before);
}

#[tokio::test]
async fn bad_flags_bad_requests_and_excess_connections_are_refused() {
    let Some(scratch) = isolated() else { return };
    let (config, log) = (scratch.join("redoubt.toml"), scratch.join("refused.log"));
    for (line, reason) in [
        ("", "--allow-plaintext"),
        ("allow-plaintext = true", "--advertise"),
    ] {
        let text = format!("[agent]\nname = 'a1'\nlisten = '0.0.0.0:7500'\ndir = {scratch:?}\n{line}");
        fs::write(&config, text).unwrap();
        let agent = Program::start("redoubt-agent", &["--config", config.to_str().unwrap()], &log);
        assert_eq!(agent.wait_for_exit(WAIT_TIMEOUT).await.code(), Some(2));
        assert!(fs::read_to_string(&log).unwrap().contains(reason));
    }

    let host = Host::new(&scratch, 1);
    let agent = host.start(&[]).await;
    let misnamed = site("b1", "127.0.1.1:7500", &ClusterTls::default());
    wait_for_observe_error(&misnamed, r#"this agent is "a1""#).await;
    let Action::Apply(mut pair) = plain("cache", &[]) else {
        unreachable!()
    };
    pair.containers = 2;
    for (action, reason) in [
        (plain("../cache", &[]), "not a valid name"),
        (remove("../records"), "not a valid name"),
        (Action::Apply(pair), "one container"),
        (plain("cache", &["replicaof no one"]), "can't set replicaof"),
        (plain("cache", &["hz 5"; 10_000]), "too large"),
        (revive("cache"), "has no workload"),
    ] {
        assert_refused(host.try_perform(&action).await, reason);
    }
    assert_eq!(fs::read_dir(host.dir.join("records")).unwrap().count(), 0);

    let idle: Vec<_> = (0..260)
        .map(|_| std::net::TcpStream::connect("127.0.1.1:7500").unwrap())
        .collect();
    wait_for_log(&agent, "was refused").await;
    drop(idle);
    Host::new(&scratch, 1).wait_for_agent().await;
}

#[tokio::test]
async fn cells_with_tls_and_a_password_serve_compact_and_stop_in_order() {
    const PASSWORD: &str = r#"sesame "ö' \n"#;
    let Some(scratch) = isolated() else { return };
    let owners = ["--node=127.0.1.1", "--cell=127.0.1.1", "--cell=127.0.1.2"];
    let tls = certificates(&scratch.join("certs"), &owners).await;
    fs::write(scratch.join("password"), PASSWORD).unwrap();
    let hosts = [1, 2].map(|number| Host::with_tls(&scratch, number, &tls("admin")));
    let flags = ["--secrets-dir", scratch.to_str().unwrap()];
    let agents = [1, 2]
        .map(|number| hosts[number - 1].spawn(&tls(&format!("cell-127.0.1.{number}")).variables(), &flags));
    let mut variables = tls("admin").variables();
    variables.push(("REDOUBT_ENDPOINTS", "127.0.1.1:7100".to_owned()));
    let cli = async |args: &[&str]| {
        eventually(args[0], WAIT_TIMEOUT, || async {
            let (code, _, errors) = redoubt_with_env(&variables, args).await;
            (code == 0).then_some(()).ok_or(errors)
        })
        .await;
    };

    let (host, node_tls) = (&hosts[0], tls("node-127.0.1.1"));
    let settings = json!({
        "cluster-cert": node_tls.cluster_cert,
        "cluster-key": node_tls.cluster_key,
        "editlog-bytes": "4MiB",
        "reserve-bytes": "4MiB",
    });
    host.wait_for_agent().await;
    let node = json!({ "listen": "127.0.1.1:7100", "settings": settings });
    host.perform(apply("journal-1", "node", node)).await;
    host.wait_for_container("journal-1", |container| container.has_data)
        .await;
    cli(&["bootstrap"]).await;
    cli(&["journal", "create", "orders"]).await;
    let cell = json!({ "server": { "port": 6379, "secret": "password", "endpoints": ["127.0.1.1:7100"] } });
    for host in &hosts {
        host.wait_for_agent().await;
        host.perform(apply("orders", "cell", cell.clone())).await;
    }
    wait_for_redis_output(1, &["-a", PASSWORD, "set", "k", "kept"], "OK").await;
    wait_for_redis_output(2, &["-a", PASSWORD, "get", "k"], "kept").await;
    wait_for_redis_output(2, &["get", "k"], "NOAUTH").await;
    cli(&["compact", "--journal=orders"]).await;

    let pids = || ["replay", "server", "proxy"].map(|process| host.pid("orders", process));
    let (before, old_pids) = (host.wait_running("orders").await, pids());
    let command_lines = old_pids.map(|pid| format!("/proc/{pid}/cmdline").into());
    let record = host.dir.join("records/orders.json");
    for file in command_lines.into_iter().chain([record]) {
        assert!(!fs::read_to_string(&file).unwrap().contains("sesame"), "{file:?}");
    }

    host.signal("orders", "proxy", Signal::KILL);
    host.wait_ended("orders", "proxy was killed").await;
    host.perform(revive("orders")).await;
    assert_eq!(host.wait_running("orders").await, before);
    assert_eq!(pids()[..2], old_pids[..2]);

    host.perform(remove("orders")).await;
    host.wait_removed("orders").await;
    let log = agents[0].log();
    let stopped: Vec<_> = log
        .lines()
        .filter_map(|line| Some(line.split_once(" stopped ")?.1))
        .collect();
    assert_eq!(stopped, ["proxy", "server", "replay"]);
    wait_for_redis_output(2, &["-a", PASSWORD, "get", "k"], "kept").await;
}
