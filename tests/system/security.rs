//! Tests TLS between Redoubt's programs, and the permissions that each certificate grants.
//!
//! The modules below this file test the other parts of security, such as passwords, secrets, limits and the record of admin actions.

mod admin_actions;
mod between_cells;
mod control_characters;
mod expiry;
mod limits;
mod private_files;
pub(crate) mod protected_mode;
mod replay_guards;
mod secrets;
mod server_password;
mod tls;
mod tls_burst;

use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_env::net::tls::{ClientFiles, Identity, TlsNet};
use redoubt_security::{Authority, Caller, ClusterTls, Pem, Role, Subject};
use redoubt_tests::{
    DevCluster, Options, assert_contains, certificate, client_config, ensure, eventually, exec, free_port,
    query, redoubt_with_env, words_of,
};
use redoubt_types::{HolderId, JournalName};
use std::path::Path;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use time::OffsetDateTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const SOON: Duration = Duration::from_secs(30);

/// Returns a client that presents the certificate `tls`.
fn client(endpoints: Vec<String>, tls: &ClusterTls) -> Client {
    let config = client_config(endpoints, "default");
    Client::new(tls.towards_nodes(&Env::real()).unwrap(), config)
}

/// Runs `redoubt ARGS` with the certificate `tls`.
async fn redoubt(tls: &ClusterTls, args: &[&str]) -> (i32, String) {
    let (code, out, err) = redoubt_with_env(&tls.variables(), args).await;
    (code, out + &err)
}

/// Returns the error that a client with the certificate `tls` gets from the nodes.
async fn refused(cluster: &DevCluster, tls: &ClusterTls) -> String {
    let stranger = client(cluster.endpoints(), tls);
    let refused = stranger.describe(Duration::from_secs(2)).await;
    refused.expect_err("a stranger was answered").to_string()
}

/// Whether the node accepts a connection for Raft entries from a client with the certificate `tls`. The connection uses *frames*, the
/// node's own transport that does not use HTTP/2.
async fn accepts_frames(node: &str, tls: &ClusterTls) -> bool {
    const GREETING: &[u8] = b"redoubt.v1.Raft/AppendEntries 1\r\n\r\n";
    let env = tls.towards_nodes(&Env::real()).unwrap();
    let mut conn = env.net_to_nodes().connect(node).await.unwrap();
    conn.write_all(GREETING).await.unwrap();
    let mut output = Vec::new();
    while let Ok(byte) = conn.read_u8().await {
        output.push(byte);
        if output.ends_with(GREETING) {
            return true;
        }
    }
    false
}

async fn certs(dir: &Path, args: &[&str]) {
    let dir = dir.to_str().unwrap();
    let (code, output) = redoubt(&ClusterTls::default(), &[&["certs", dir], args].concat()).await;
    assert_eq!(code, 0, "{output}");
}

#[tokio::test]
async fn certs_neither_leaves_its_directory_nor_overwrites_another_role() {
    let outer = tempfile::tempdir().unwrap();
    let dir = outer.path().join("certs");
    certs(&dir, &["--reader", "reports"]).await;
    let admins_key = || std::fs::read(dir.join("admin/key.pem")).unwrap();
    let before = admins_key();
    for (flag, name) in [
        ("--reader", "admin"),
        ("--reader", "../x"),
        ("--admin", ".."),
        ("--admin", "reports"),
    ] {
        let (code, output) = redoubt(
            &ClusterTls::default(),
            &["certs", dir.to_str().unwrap(), flag, name],
        )
        .await;
        assert!(code == 1 && output.contains(name), "{flag} {name}: {output}");
    }
    assert_eq!(admins_key(), before);
    assert_eq!(std::fs::read_dir(outer.path()).unwrap().count(), 1);
    certs(&dir, &["--admin", "admin"]).await;
    assert_ne!(admins_key(), before, "a renewal replaces the key");
}

/// Returns a certificate for 127.0.0.1 that is valid for one day. The authority in `dir` signed it `days_ago` days ago.
fn sign_certificate(dir: &Path, role: Role, days_ago: i64) -> ClusterTls {
    let read = |name: &str| std::fs::read_to_string(dir.join(name)).unwrap();
    let authority = Authority::open(&Pem {
        cert: read("ca.pem"),
        key: read("ca-key.pem"),
    });
    let subject = Subject {
        name: format!("{role}-{days_ago}"),
        role,
        hosts: vec!["127.0.0.1".to_owned()],
        days: 1,
    };
    let signed_at = OffsetDateTime::now_utc() - time::Duration::days(days_ago);
    let pem = authority.unwrap().sign(&subject, signed_at).unwrap();
    let cert_dir = dir.join(&subject.name);
    std::fs::create_dir_all(&cert_dir).unwrap();
    for (name, text) in [
        ("ca.pem", &read("ca.pem")),
        ("cert.pem", &pem.cert),
        ("key.pem", &pem.key),
    ] {
        std::fs::write(cert_dir.join(name), text).unwrap();
    }
    certificate(dir, &subject.name)
}

#[tokio::test]
async fn tls_grants_each_role_its_permissions_and_refuses_strangers() {
    let cluster = DevCluster::start(Options::default().tls(true)).await;
    let endpoints = cluster.endpoints().join(",");
    let mut redis = cluster.connect("proxy-1").await;
    let set: String = query(&mut redis, ("SET", "k", "v")).await;
    assert_eq!(set, "OK");

    let dir = cluster.dir.join("tls");
    certs(&dir, &["--reader", "reporting"]).await;
    let reader = certificate(&dir, "reporting");
    let (code, output) = redoubt(&reader, &["tail", "--endpoints", &endpoints]).await;
    assert!(code == 0 && output.contains(r#""SET" "k" "v""#), "{output}");
    // Neither a reader nor a node may write.
    for (cert_name, tls) in [("reporting", &reader), ("node", &cluster.certificate("node"))] {
        let (me, lease) = (HolderId::new(7).unwrap(), Duration::from_secs(3));
        let attempt = client(cluster.endpoints(), tls);
        let acquired = attempt.acquire(me, "x", lease, Duration::from_secs(2)).await;
        let why = acquired.expect_err("it may not write").to_string();
        assert_contains(&why, &[cert_name, "the role writer"]);
    }
    // An agent has a cell's certificate. It may read the operator's journal, but only an admin may write to that journal.
    let state = JournalName::parse("operator").unwrap();
    let created = cluster
        .journal()
        .create_journal(&state, Default::default(), SOON)
        .await;
    created.unwrap();
    let [agent, operator] = ["cell", "admin"]
        .map(|cert_name| client(cluster.endpoints(), &cluster.certificate(cert_name)).of_journal(&state));
    eventually("a journal that serves", SOON, || agent.describe(SOON)).await;
    let me = HolderId::new(7).unwrap();
    let why = agent
        .acquire(me, "x", SOON, SOON)
        .await
        .expect_err("it may not write");
    assert!(why.to_string().contains("the role admin for operator"), "{why}");
    operator.acquire(me, "x", SOON, SOON).await.unwrap();

    let compact = ["compact", "--endpoints", &endpoints];
    let (code, output) = redoubt(&cluster.certificate("cell"), &compact).await;
    assert!(code != 0 && output.contains("the role admin"), "{output}");
    let (code, output) = redoubt(&cluster.certificate("admin"), &compact).await;
    assert_eq!(code, 0, "{output}");

    for (cert_name, is_node) in [("node", true), ("cell", false), ("reporting", false)] {
        let taken = accepts_frames(&cluster.endpoints()[0], &certificate(&dir, cert_name)).await;
        assert_eq!(taken, is_node, "{cert_name}");
    }

    let why = refused(&cluster, &ClusterTls::default()).await;
    assert!(!why.is_empty());
    let expired = sign_certificate(&dir, Role::Admin, 3);
    let why = refused(&cluster, &expired).await;
    assert!(why.to_lowercase().contains("expired"), "{why}");
    // The node's refusal races with the client's first request. The client must report the refusal every time.
    let node = cluster.endpoints().remove(0);
    for _ in 0..50 {
        let attempt = client(vec![node.clone()], &expired).identify(&node).await;
        let why = attempt.expect_err("it has expired").to_string();
        assert!(why.contains("CertificateExpired"), "{why}");
    }
    // Test a self-signed certificate. An authority's own certificate serves as the example, because it is self-signed.
    let path = tempfile::tempdir().unwrap();
    certs(path.path(), &["--admin", "unused"]).await;
    let self_signed = ClusterTls {
        cluster_ca: reader.cluster_ca.clone(),
        cluster_cert: Some(path.path().join("ca.pem")),
        cluster_key: Some(path.path().join("ca-key.pem")),
    };
    let why = refused(&cluster, &self_signed).await;
    assert!(why.contains("refuses this program's certificate"), "{why}");
    let other = tempfile::tempdir().unwrap();
    certs(other.path(), &["--admin", "mallory"]).await;
    let stranger = ClusterTls {
        cluster_ca: reader.cluster_ca.clone(),
        ..certificate(other.path(), "mallory")
    };
    let why = refused(&cluster, &stranger).await;
    assert!(why.to_lowercase().contains("unknown"), "{why}");
    // A client also rejects a node whose certificate comes from another authority.
    let why = refused(&cluster, &certificate(other.path(), "mallory")).await;
    assert!(why.to_lowercase().contains("issuer"), "{why}");
}

#[tokio::test]
async fn a_revoked_admin_is_locked_out_without_a_restart_and_a_new_certificate_works() {
    let cluster = DevCluster::start(Options::default().tls(true).replicas(0)).await;
    let dir = cluster.dir.join("tls");
    certs(&dir, &["--admin", "ann"]).await;
    let ann = cluster.certificate("ann");
    let connected = client(cluster.endpoints(), &ann);
    connected.describe(SOON).await.unwrap();

    let path = ann.cluster_cert.as_ref().unwrap().to_str().unwrap();
    certs(&dir, &["--revoke", path]).await;
    for node in ["journal-1", "journal-2", "journal-3"] {
        eventually("the node refuses the certificate", SOON, || async {
            let _refused = connected.describe(Duration::from_secs(1)).await;
            let log = cluster.log(node);
            log.contains("lists it as revoked").then_some(()).ok_or(log)
        })
        .await;
    }
    assert!(connected.describe(Duration::from_secs(1)).await.is_err());
    let why = refused(&cluster, &ann).await;
    assert!(why.contains("revoked; get a new certificate"), "{why}");

    certs(&dir, &["--admin", "ann"]).await;
    client(cluster.endpoints(), &ann).describe(SOON).await.unwrap();
}

#[tokio::test]
async fn certificates_reload_and_a_cell_cannot_pose_as_a_node() {
    let cluster = DevCluster::start(Options::default().tls(true).replicas(0)).await;
    let dir = cluster.dir.join("tls");
    let admin = cluster.certificate("admin");
    let files = ClientFiles {
        ca: admin.cluster_ca.clone().unwrap(),
        identity: admin
            .cluster_cert
            .clone()
            .zip(admin.cluster_key.clone())
            .map(|(cert, key)| Identity { cert, key }),
    };
    let (env, seen) = (Env::real(), Arc::new(Mutex::new(Caller::default())));
    let seen_by_check = Arc::clone(&seen);
    let net = TlsNet::new(Arc::clone(env.net()), Arc::clone(env.files()), files, None).unwrap();
    let net = net.demanding(Arc::new(move |shown| {
        *seen_by_check.lock().unwrap() = Caller::of(shown)?;
        Ok(())
    }));
    let node = cluster.endpoints().remove(0);
    let shown = async || {
        net.connect(&node).await.map_err(|e| e.to_string())?;
        Ok::<_, String>(seen.lock().unwrap().name.clone())
    };
    assert_eq!(shown().await.unwrap(), "node");

    // Replace only the certificate. The node keeps using the old certificate until the matching key is there too.
    let new = sign_certificate(&dir, Role::Node, 0);
    let old = cluster.certificate("node");
    let copy_file = |from: &Option<std::path::PathBuf>, to: &Option<std::path::PathBuf>| {
        std::fs::copy(from.as_ref().unwrap(), to.as_ref().unwrap()).unwrap();
    };
    copy_file(&new.cluster_cert, &old.cluster_cert);
    eventually("a word that the files are no pair", SOON, || async {
        shown().await?;
        let log = cluster.log("journal-1");
        ensure(log.contains("the previous values stay in use"), "none".to_owned())
    })
    .await;
    assert_eq!(shown().await.unwrap(), "node");
    copy_file(&new.cluster_key, &old.cluster_key);
    eventually("the new certificate", SOON, || async {
        match shown().await? {
            new if new == "node-0" => Ok(()),
            old => Err(old),
        }
    })
    .await;

    // A program with a cell's certificate can't impersonate a node.
    let cell = sign_certificate(&dir, Role::Writer, 0);
    copy_file(&cell.cluster_cert, &old.cluster_cert);
    copy_file(&cell.cluster_key, &old.cluster_key);
    eventually("a node that shows a cell's certificate", SOON, || async {
        let attempt = client(vec![node.clone()], &admin)
            .describe(Duration::from_secs(1))
            .await;
        match attempt {
            Err(why)
                if why
                    .to_string()
                    .contains("no journal node answers at that address") =>
            {
                Ok(())
            }
            other => Err(format!("{other:?}")),
        }
    })
    .await;
}

#[tokio::test]
async fn a_server_with_tls_replication_is_fed_by_its_replay() {
    let cluster = DevCluster::start(Options::default().replicas(0)).await;
    let dir = tempfile::tempdir().unwrap();
    let authority = redoubt_tests::Authority::new(dir.path(), "replicas");
    let (cert, key) = authority.sign("replay");
    let (own_cert, own_key) = authority.sign("replica");
    let (ca, port) = (authority.ca(), free_port());
    let (listen, endpoints) = (format!("127.0.0.1:{port}"), cluster.endpoints().join(","));
    let tls = format!("--tls-listen {listen} --tls-cert {cert} --tls-key {key} --tls-client-ca {ca}");
    let tls = words_of(&tls);
    let plain = format!("--name secure --listen none --endpoints {endpoints} --compact off");
    let plain = words_of(&plain);
    let replay = redoubt_tests::Program::start(
        "redoubt-replay",
        &[&plain[..], &tls[..]].concat(),
        &dir.path().join("log"),
    );

    let port = port.to_string();
    let follow = format!("--replicaof 127.0.0.1 {port} --tls-replication yes --tls-ca-cert-file {ca}");
    let follow = words_of(&follow);
    let shown = ["--tls-cert-file", &own_cert, "--tls-key-file", &own_key];
    let args = [&follow[..], &shown[..]].concat();
    let server = redoubt_tests::Server::start_program(Path::new("redis-server"), &args).await;
    let mut redis = cluster.connect("proxy-1").await;
    exec(&mut redis, ("SET", "over", "tls")).await;
    eventually("the replica has it", SOON, || async {
        let value: Option<String> = query(&mut server.connect().await, ("GET", "over")).await;
        value
            .filter(|value| value == "tls")
            .map(drop)
            .ok_or_else(|| replay.log())
    })
    .await;
}
