//! Tests connections between two programs while their certificates change.
#![allow(
    clippy::disallowed_methods,
    reason = "the tests write real files, and TLS reads the real clock"
)]

use super::*;
use crate::{Authority, Pem, Subject};
use redoubt_env::net::{Conn, Net};
use std::fs;
use std::time::Duration;
use time::OffsetDateTime;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

/// A CA, and the directory of the files that it signs.
struct Ca {
    pem: Pem,
    dir: tempfile::TempDir,
}

fn now() -> OffsetDateTime {
    std::time::SystemTime::now().into()
}

impl Ca {
    fn new(name: &str) -> Ca {
        Ca {
            pem: Authority::create(name, now()).unwrap(),
            dir: tempfile::tempdir().unwrap(),
        }
    }

    /// Issues a certificate that is valid for a day from `signed_at`.
    fn sign(&self, name: &str, signed_at: OffsetDateTime) -> ClusterTls {
        let subject = Subject {
            name: name.to_owned(),
            role: Role::Node,
            hosts: vec!["127.0.0.1".to_owned()],
            days: 1,
        };
        let authority = Authority::open(&self.pem).unwrap();
        let signed = authority.sign(&subject, signed_at).unwrap();
        let write = |kind: &str, text: &str| {
            let path = self.dir.path().join(format!("{name}.{kind}"));
            fs::write(&path, text).unwrap();
            Some(path)
        };
        ClusterTls {
            cluster_ca: write("ca", &self.pem.cert),
            cluster_cert: write("cert", &signed.cert),
            cluster_key: write("key", &signed.key),
        }
    }

    fn revoke(&self, tls: &ClusterTls) -> io::Result<String> {
        let pem = fs::read(tls.cluster_cert.as_ref().unwrap()).unwrap();
        Authority::open(&self.pem).unwrap().revoke(&pem, now())
    }
}

fn write_ca(tls: &ClusterTls, parts: &[&str]) {
    fs::write(tls.cluster_ca.as_ref().unwrap(), parts.concat()).unwrap();
}

fn server(tls: &ClusterTls) -> TlsServer {
    tls.of_node(&Env::real()).unwrap().unwrap()
}

fn client(tls: &ClusterTls) -> TlsNet {
    tls.net(&Env::real()).unwrap().unwrap().awaiting_greeting()
}

/// Both ends of a connection.
struct Pair {
    accepted: Box<dyn Conn>,
    connected: Box<dyn Conn>,
}

/// Connects `client` to `server`. On failure, returns the errors of both sides. The server sends one byte, because reading that byte makes
/// the client also receive the TLS session tickets.
async fn connect(server: &TlsServer, client: &TlsNet) -> Result<Pair, [String; 2]> {
    let mut listener = client.listen("127.0.0.1:0").await.unwrap();
    let address = listener.local_addr();
    let accept = async {
        let mut conn = server.accept(listener.accept().await?.0).await?;
        conn.write_u8(0).await.map(|()| conn)
    };
    match tokio::join!(accept, client.connect(&address)) {
        (Ok(accepted), Ok(mut connected)) => {
            connected.read_u8().await.unwrap();
            Ok(Pair { accepted, connected })
        }
        (a, b) => Err([a, b].map(|end| end.err().map(|error| error.to_string()).unwrap_or_default())),
    }
}

impl Pair {
    async fn works(&mut self) -> bool {
        self.connected.write_u8(7).await.is_ok() && self.accepted.read_u8().await.is_ok_and(|byte| byte == 7)
    }
}

/// Waits in a read until `conn` is closed, and checks that the error contains `reason`.
async fn assert_closes(conn: &mut Box<dyn Conn>, reason: &str) {
    let read = tokio::time::timeout(Duration::from_secs(30), conn.read_u8()).await;
    let error = read.expect("the connection is closed").unwrap_err();
    assert!(error.to_string().contains(reason), "{error}");
}

#[tokio::test]
async fn a_replaced_ca_closes_its_idle_connections_and_no_others() {
    let (old, new) = (Ca::new("old"), Ca::new("new"));
    let node = new.sign("node", now());
    let [old_client, new_client] = [&old, &new].map(|ca| ca.sign("admin", now()));
    write_ca(&node, &["\u{feff}", &old.pem.cert, &new.pem.cert]);
    write_ca(&old_client, &[&new.pem.cert]);
    let (server, old_client, new_client) = (server(&node), client(&old_client), client(&new_client));
    let mut old_pair = connect(&server, &old_client).await.unwrap();
    let mut new_pair = connect(&server, &new_client).await.unwrap();

    write_ca(&node, &[&new.pem.cert]);
    assert_closes(&mut old_pair.accepted, "UnknownIssuer").await;
    assert!(old_pair.accepted.write_u8(0).await.is_err());
    assert!(connect(&server, &old_client).await.is_err());
    assert!(new_pair.works().await);
}

#[tokio::test]
async fn every_revocation_list_in_a_ca_file_counts_for_clients_and_for_servers() {
    let ca = Ca::new("ca");
    let [node, ann, bob, eve] = ["node", "ann", "bob", "eve"].map(|name| ca.sign(name, now()));
    let (server, clients) = (server(&node), [&ann, &bob, &eve].map(client));
    let mut pairs = Vec::new();
    for client in &clients {
        pairs.push(connect(&server, client).await.unwrap());
    }

    // Each revocation list must apply, despite a missing line break, a byte order mark, and a missing key file.
    let [bob_list, eve_list] = [&bob, &eve].map(|tls| ca.revoke(tls).unwrap());
    write_ca(&node, &[ca.pem.cert.trim_end(), &bob_list, "\u{feff}", &eve_list]);
    fs::remove_file(node.cluster_key.as_ref().unwrap()).unwrap();
    assert!(server.read_again().is_err());
    for (pair, client) in pairs.iter_mut().zip(&clients).skip(1) {
        assert_closes(&mut pair.accepted, "revoked").await;
        let errors = connect(&server, client).await.err().unwrap();
        assert!(
            errors.iter().all(|error| error.contains("as revoked")),
            "{errors:?}"
        );
    }
    assert!(pairs[0].works().await);

    write_ca(&ann, &[&ca.pem.cert, &ca.revoke(&node).unwrap()]);
    clients[0].read_again().unwrap();
    assert_closes(&mut pairs[0].connected, "revoked").await;
    let [_, error] = connect(&server, &clients[0]).await.err().unwrap();
    assert!(error.contains("as revoked"), "{error}");

    let foreign = Ca::new("other").revoke(&ann).unwrap_err();
    assert!(foreign.to_string().contains("another CA"), "{foreign}");
}

#[tokio::test]
async fn an_expired_client_loses_its_connection_and_resumes_no_session() {
    let ca = Ca::new("ca");
    let server = server(&ca.sign("node", now()));
    let client = client(&ca.sign("admin", now() - DAY + Duration::from_secs(4)));
    let mut pair = connect(&server, &client).await.unwrap();
    assert_closes(&mut pair.accepted, "certificate expired").await;
    let [error, _] = connect(&server, &client).await.err().unwrap();
    assert!(error.contains("certificate expired"), "{error}");
}

#[tokio::test]
async fn an_expired_client_loses_its_connection_while_the_disk_hangs() {
    let ca = Ca::new("ca");
    let node = ca.sign("node", now());
    let server = server(&node);
    // Opening a named pipe blocks for as long as it has no writer.
    let pipe = ca.dir.path().join("pipe");
    let made = std::process::Command::new("mkfifo").arg(&pipe).status();
    assert!(made.unwrap().success());
    fs::rename(pipe, node.cluster_ca.unwrap()).unwrap();
    let client = client(&ca.sign("admin", now() - DAY + Duration::from_secs(4)));
    let mut pair = connect(&server, &client).await.unwrap();
    assert_closes(&mut pair.accepted, "certificate expired").await;
}

#[tokio::test]
async fn a_wrong_clock_is_explained_with_dates_on_both_sides() {
    let ca = Ca::new("ca");
    let date = |at: OffsetDateTime| format!("{}-{:02}-{:02}T", at.year(), u8::from(at.month()), at.day());
    let (ahead, behind) = (now() + 9 * DAY, now() - 9 * DAY);
    let valid_from = ahead - Duration::from_secs(3600);
    for (signed_at, expected) in [
        (
            ahead,
            format!("not valid yet: it is valid from {}", date(valid_from)),
        ),
        (
            behind,
            format!("expired: it was valid until {}", date(behind + DAY)),
        ),
    ] {
        let server = server(&ca.sign("node", now()));
        let client = client(&ca.sign("admin", signed_at));
        let [server_error, client_error] = connect(&server, &client).await.err().unwrap();
        assert!(
            server_error.contains(&expected) && server_error.contains("clock shows 2"),
            "{server_error}"
        );
        assert!(client_error.contains("correct the clocks"), "{client_error}");
    }
}

#[tokio::test]
async fn a_revoked_intermediate_ca_in_the_ca_file_is_not_trusted() {
    let root = Ca::new("root");
    let key = rcgen::KeyPair::generate().unwrap();
    let mut params = rcgen::CertificateParams::default();
    params.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let root_key = rcgen::KeyPair::from_pem(&root.pem.key).unwrap();
    let issuer = rcgen::Issuer::from_ca_cert_pem(&root.pem.cert, root_key).unwrap();
    let mut intermediate = Ca::new("unused");
    intermediate.pem = Pem {
        cert: params.signed_by(&key, &issuer).unwrap().pem(),
        key: key.serialize_pem(),
    };
    let (node, admin) = (root.sign("node", now()), intermediate.sign("admin", now()));
    let both = [&*root.pem.cert, &intermediate.pem.cert].concat();
    write_ca(&node, &[&both]);
    write_ca(&admin, &[&both]);
    let (server, client) = (server(&node), client(&admin));
    let mut pair = connect(&server, &client).await.unwrap();

    let authority = Authority::open(&root.pem).unwrap();
    assert!(authority.revoke(root.pem.cert.as_bytes(), now()).is_err());
    let list = authority.revoke(intermediate.pem.cert.as_bytes(), now()).unwrap();
    write_ca(&node, &[&both, &list]);
    server.read_again().unwrap();
    assert_closes(&mut pair.accepted, "UnknownIssuer").await;
}

#[test]
fn every_address_except_loopback_needs_tls_or_consent() {
    let plain = ClusterTls::default();
    let with_tls = ClusterTls {
        cluster_ca: Some("ca.pem".into()),
        ..ClusterTls::default()
    };
    for address in ["127.0.0.1:7101", "localhost:1", "[::1]:7101", "127.8.0.1:2"] {
        assert_eq!(plain.check_port(address, false, "read"), Ok(()));
    }
    for address in ["0.0.0.0:7101", "10.0.0.3:1", "[::]:7101", "journal-1:2"] {
        let refusal = plain.check_port(address, false, "read").unwrap_err();
        assert!(refusal.contains("--allow-plaintext"), "{refusal}");
        assert_eq!(plain.check_port(address, true, "read"), Ok(()));
        assert_eq!(with_tls.check_port(address, false, "read"), Ok(()));
    }
}
