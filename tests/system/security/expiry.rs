//! The verdict names each program whose certificate expires soon.

use super::{SOON, redoubt};
use redoubt_security::{Authority, Pem, Role, Subject};
use redoubt_tests::{DevCluster, Options, Program, ensure, eventually, free_address, words_of};
use std::fs;
use time::{Duration, OffsetDateTime};

/// Gives the programs certificates that are valid for 100 days, and that were signed `days_ago` days ago.
fn replace_certificates(cluster: &DevCluster, days_ago: i64) {
    let dir = cluster.dir.join("tls");
    let [cert, key] = ["ca.pem", "ca-key.pem"].map(|name| fs::read_to_string(dir.join(name)).unwrap());
    let authority = Authority::open(&Pem { cert, key }).unwrap();
    for (name, role) in [
        ("node", Role::Node),
        ("cell", Role::Writer),
        ("front", Role::Reader),
        ("admin", Role::Admin),
    ] {
        let subject = Subject {
            name: name.to_owned(),
            role,
            hosts: vec!["127.0.0.1".to_owned()],
            days: 100,
        };
        let signed_at = OffsetDateTime::now_utc() - Duration::days(days_ago);
        let pem = match name {
            "front" => authority.sign_front(&subject, &[], signed_at).unwrap(),
            _ => authority.sign(&subject, signed_at).unwrap(),
        };
        fs::write(dir.join(name).join("cert.pem"), pem.cert).unwrap();
        fs::write(dir.join(name).join("key.pem"), pem.key).unwrap();
    }
}

#[tokio::test]
async fn old_certificates_degrade_a_journal_until_they_are_renewed() {
    let cluster = DevCluster::start(Options::default().tls(true).replicas(0)).await;
    let (admin, endpoints) = (cluster.certificate("admin"), cluster.endpoints().join(","));
    let problems = [
        "Node journal-2: a certificate",
        "Cell proxy-1: a certificate",
        "Replay replay-1: a certificate",
        "cert.pem expires in 4 days",
    ];
    for (days_ago, code, parts) in [(95, 1, &problems[..]), (0, 0, &[])] {
        replace_certificates(&cluster, days_ago);
        eventually("the verdict", SOON, || async {
            let (exit, out) = redoubt(&admin, &["health", "--standbys=0", "--endpoints", &endpoints]).await;
            ensure(exit == code && parts.iter().all(|part| out.contains(part)), out)
        })
        .await;
    }
}

/// This test takes about 10 s, because these programs report every 5 s.
#[tokio::test]
async fn the_verdict_names_the_certificates_of_a_front_an_agent_and_the_operator() {
    let cluster = DevCluster::start(Options::default().tls(true).replicas(0).front()).await;
    replace_certificates(&cluster, 95);
    let (dir, agent, endpoints) = (
        cluster.dir.display(),
        free_address(),
        cluster.endpoints().join(","),
    );
    fs::write(
        cluster.dir.join("hosts.toml"),
        format!("[clusters.east.hosts]\na1 = \"{agent}\"\n"),
    )
    .unwrap();
    let start = |owner: &str, program: &str, line: String| {
        let log = cluster.dir.join(format!("{program}.log"));
        Program::start_with_env(
            &cluster.certificate(owner).variables(),
            program,
            &words_of(&line),
            &log,
        )
    };
    let _programs = [
        start(
            "cell",
            "redoubt-agent",
            format!("--name a1 --listen {agent} --dir {dir}/agent"),
        ),
        start(
            "admin",
            "redoubt-operator",
            format!(
                "--name o1 --declaration {dir}/hosts.toml --endpoints {endpoints} --bases-dir {dir}/bases"
            ),
        ),
    ];
    let admin = cluster.certificate("admin");
    eventually("the verdict", SOON, || async {
        let (_, out) = redoubt(
            &admin,
            &["health", "--journal=default", "--endpoints", &endpoints],
        )
        .await;
        let programs = ["Front at 127.0.0.1", "Agent a1", "Operator o1"];
        ensure(
            programs
                .iter()
                .all(|it| out.contains(&format!("{it}: a certificate needs renewal"))),
            out,
        )
    })
    .await;
}
