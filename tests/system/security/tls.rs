//! Tests the proxy's TLS towards clients and towards the server, with `redis-cli` and the server's own TLS.

use crate::support::second_proxy::{Standby, start_without_proxy};
use redoubt_env::Env;
use redoubt_env::net::Net;
use redoubt_env::net::tls::{ClientFiles, Identity, ServerFiles, TlsNet, TlsServer};
use redoubt_tests::{
    Authority, DevCluster, Options, Server, ensure, eventually, exec, free_base, query, try_connect,
    wait_equal, words_of,
};
use rustix::process::Signal;
use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(30);

/// Runs `redis-cli` over TLS. Returns the reply or the connection error.
async fn cli(port: u16, tls: &[&str], command: &[&str]) -> String {
    let mut cli = tokio::process::Command::new("redis-cli");
    cli.args(["-p", &port.to_string(), "--tls"])
        .args(tls)
        .args(command);
    let output = tokio::time::timeout(SOON, cli.kill_on_drop(true).output()).await;
    let output = output.expect("redis-cli ends").expect("redis-cli is there");
    let text = [output.stdout, output.stderr].concat();
    String::from_utf8_lossy(&text).trim().to_owned()
}

/// A cell that uses TLS on both sides, with its certificate authority.
struct Cell {
    cluster: DevCluster,
    server: Server,
    proxy: Standby,
    authority: Authority,
    /// The TLS port for clients.
    port: u16,
    /// The paths of a client's certificate and key.
    client: (String, String),
    dir: tempfile::TempDir,
}

impl Cell {
    async fn start(extra_args: &[&str]) -> Cell {
        let cluster = start_without_proxy(Options::default()).await;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let authority = Authority::new(dir.path(), "first");
        let (server_cert, server_key) = authority.sign("server");
        let (proxy_cert, proxy_key) = authority.sign("proxy");
        let (link_cert, link_key) = authority.sign("link");
        let client = authority.sign("client");
        let (ca, replay) = (authority.ca(), cluster.port("replay-1").to_string());
        // No other test process uses the ports `base + 1` and `base + 301`.
        let base = free_base();
        let (port, tls_port) = (base + 1, base + 301);
        let tls_port_arg = tls_port.to_string();
        let line = format!("--replicaof 127.0.0.1 {replay} --enable-debug-command local");
        let mut args = words_of(&line);
        let line = format!("--tls-port {tls_port_arg} --tls-ca-cert-file {ca} --tls-auth-clients yes");
        args.extend(words_of(&line));
        args.extend(["--tls-cert-file", &server_cert, "--tls-key-file", &server_key]);
        let server = Server::start_program(Path::new("redis-server"), &args).await;
        let listen = format!("127.0.0.1:{port}");
        let line = format!(
            "--tls-listen {listen} --tls-cert {proxy_cert} --tls-key {proxy_key} --tls-client-ca {ca}"
        );
        let mut args = words_of(&line);
        let line = format!(
            "--upstream-tls --upstream-ca {ca} --upstream-cert {link_cert} --upstream-key {link_key}"
        );
        args.extend(words_of(&line));
        args.extend(extra_args);
        let upstream = format!("127.0.0.1:{tls_port}");
        let proxy = Standby::start_with_address(&cluster, &upstream, None, &args).await;
        let cell = Cell {
            cluster,
            server,
            proxy,
            authority,
            port,
            client,
            dir,
        };
        eventually("it serves", SOON, || async {
            match cell.cli(&["PING"]).await {
                pong if pong == "PONG" => Ok(()),
                other => Err(format!("{other}\n{}", cell.proxy.log())),
            }
        })
        .await;
        cell
    }

    async fn cli(&self, command: &[&str]) -> String {
        let ca = self.authority.ca();
        cli(
            self.port,
            &["--cacert", &ca, "--cert", &self.client.0, "--key", &self.client.1],
            command,
        )
        .await
    }

    fn net(&self) -> TlsNet {
        let env = Env::real();
        let files = ClientFiles {
            ca: self.authority.ca().into(),
            identity: Some(Identity {
                cert: self.client.0.clone().into(),
                key: self.client.1.clone().into(),
            }),
        };
        TlsNet::new(Arc::clone(env.net()), Arc::clone(env.files()), files, None).expect("the files are well")
    }
}

#[tokio::test]
async fn a_cell_speaks_tls_to_its_clients_and_to_its_server() {
    let cell = Cell::start(&[]).await;
    assert_eq!(cell.cli(&["SET", "k", "v"]).await, "OK");
    assert_eq!(cell.cli(&["GET", "k"]).await, "v");
    // The proxy knows only the server's TLS port, so all its connections use TLS, including capture.
    let mut direct = cell.server.connect().await;
    let list: String = query(&mut direct, ("CLIENT", "LIST", "TYPE", "replica")).await;
    assert_eq!(list.lines().count(), 1, "{list}");
    // Capture reconnects after a cut.
    exec(&mut direct, ("CLIENT", "KILL", "TYPE", "replica")).await;
    assert_eq!(cell.cli(&["SET", "k2", "v"]).await, "OK");

    // The connection fails without a client certificate, or if either side does not trust the other's authority.
    let stranger = Authority::new(cell.dir.path(), "stranger");
    let (cert, key) = stranger.sign("stranger");
    let ca = cell.authority.ca();
    for tls in [
        &["--cacert", &ca][..],
        &["--cacert", &ca, "--cert", &cert, "--key", &key],
        &["--cacert", &stranger.ca()],
    ] {
        let output = cli(cell.port, tls, &["PING"]).await;
        assert!(!output.contains("PONG"), "{tls:?}: {output}");
    }

    // Send large commands in a pipeline, and read the large replies late.
    let mut conn = cell
        .net()
        .connect(&format!("localhost:{}", cell.port))
        .await
        .expect("it is taken");
    let value = "v".repeat(1_000_000);
    let set = format!("*3\r\n$3\r\nSET\r\n$5\r\nlarge\r\n$1000000\r\n{value}\r\n");
    conn.write_all(set.as_bytes()).await.expect("it is sent");
    conn.write_all("GET large\r\n".repeat(20).as_bytes())
        .await
        .expect("it is sent");
    conn.flush().await.expect("it is sent");
    tokio::time::sleep(Duration::from_secs(1)).await;
    let mut expected = b"+OK\r\n".to_vec();
    for _ in 0..20 {
        expected.extend(format!("$1000000\r\n{value}\r\n").as_bytes());
    }
    let mut got = vec![0; expected.len()];
    tokio::time::timeout(SOON, conn.read_exact(&mut got))
        .await
        .expect("in time")
        .expect("all of it");
    assert!(got == expected, "the answers are not what was written");
    drop(conn);

    let rebuilt = cell.cluster.rebuild_new_server().await;
    wait_equal(&mut direct, &mut rebuilt.connect().await).await;
    let (status, log) = cell.proxy.stop().await;
    assert!(status.success(), "{log}");
}

#[tokio::test]
async fn a_slow_handshake_does_not_delay_other_clients() {
    let cell = Cell::start(&[]).await;
    // A stall can spoil one attempt. A proxy that waits for the end of a slow handshake is late in every attempt.
    let slow = eventually("a reply before the slow handshakes end", SOON, || async {
        let (began, mut slow) = (Instant::now(), Vec::new());
        for n in 0..100 {
            let mut conn = TcpStream::connect(("127.0.0.1", cell.port))
                .await
                .expect("it is accepted");
            if n % 2 == 0 {
                conn.write_all(b"\x16\x03\x01").await.expect("it is sent");
            }
            slow.push(conn);
        }
        assert_eq!(cell.cli(&["SET", "k", "v"]).await, "OK");
        let took = began.elapsed();
        ensure(
            took < redoubt_types::limits::HANDSHAKE_DEADLINE,
            format!("{took:?}"),
        )
        .map(|()| slow)
    })
    .await;
    for mut conn in slow {
        let mut rest = Vec::new();
        let ended = tokio::time::timeout(SOON, conn.read_to_end(&mut rest)).await;
        assert!(ended.is_ok(), "a handshake has no end");
    }
    // Input that is not a handshake ends the connection at once. The plain port still works.
    let mut non_tls = TcpStream::connect(("127.0.0.1", cell.port))
        .await
        .expect("it is accepted");
    non_tls.write_all(b"PING\r\n").await.expect("it is sent");
    let mut rest = Vec::new();
    let _ = tokio::time::timeout(SOON, non_tls.read_to_end(&mut rest))
        .await
        .expect("it ends");
    assert!(!rest.starts_with(b"+PONG"));
    let plain = try_connect(cell.proxy.port).await;
    plain.expect("the plain port is open");
}

#[tokio::test]
async fn certificates_are_read_again_at_sighup() {
    let cell = Cell::start(&[]).await;
    let mut existing_conn = cell
        .net()
        .connect(&format!("127.0.0.1:{}", cell.port))
        .await
        .expect("it is taken");
    let next = Authority::new(cell.dir.path(), "next");
    let next_ca = next.ca();
    let with_next = |command: &'static str| {
        let (cert, key, next_ca) = (cell.client.0.clone(), cell.client.1.clone(), next_ca.clone());
        let port = cell.port;
        async move {
            cli(
                port,
                &["--cacert", &next_ca, "--cert", &cert, "--key", &key],
                &[command],
            )
            .await
        }
    };
    assert!(!with_next("PING").await.contains("PONG"));
    // A half-written certificate changes nothing.
    std::fs::write(
        cell.dir.path().join("proxy.crt"),
        "-----BEGIN CERTIFICATE-----\nMII",
    )
    .expect("a file");
    cell.proxy.signal(Signal::HUP);
    cell.proxy
        .wait_for_log("the previous values stay in use", "panicked")
        .await;
    assert_eq!(cell.cli(&["PING"]).await, "PONG");
    next.sign("proxy");
    cell.proxy.signal(Signal::HUP);
    eventually("the new certificate is shown", SOON, || async {
        match with_next("PING").await {
            pong if pong == "PONG" => Ok(()),
            other => Err(other),
        }
    })
    .await;
    assert!(
        !cell.cli(&["PING"]).await.contains("PONG"),
        "the old one is shown no more"
    );
    // Existing connections stay open.
    existing_conn.write_all(b"PING\r\n").await.expect("it is sent");
    let mut pong = [0; 7];
    tokio::time::timeout(SOON, existing_conn.read_exact(&mut pong))
        .await
        .expect("in time")
        .expect("it is answered");
    assert_eq!(&pong, b"+PONG\r\n");
}

/// Runs `command` with bash in `dir`.
async fn bash(dir: &Path, command: &str) {
    let mut bash = tokio::process::Command::new("bash");
    let output = bash
        .args(["-ec", command])
        .current_dir(dir)
        .output()
        .await
        .expect("bash is there");
    assert!(
        output.status.success(),
        "{}",
        String::from_utf8_lossy(&output.stderr)
    );
}

#[tokio::test]
async fn openssl_certificates_work_or_are_refused_with_an_explanation() {
    let cell = Cell::start(&[]).await;
    let dir = cell.dir.path();
    let new_key = |name: &str, curve: &str| {
        format!(
            "openssl req -new -newkey ec -pkeyopt ec_paramgen_curve:{curve} -nodes -subj /CN={name} -keyout {name}.key"
        )
    };
    let sign = |name: &str, curve: &str, options: &str| {
        let key = new_key(name, curve);
        format!("{key} | openssl x509 -req -CA own.crt -CAkey own.key -out {name}.crt {options}")
    };
    let extension = "-extfile <(echo subjectAltName=DNS:HOST)";
    let script = [
        new_key("own", "P-256") + " -x509 -out own.crt",
        sign("good", "P-256", extension),
        sign("large", "P-521", extension),
        // OpenSSL 3.2 and later make an X.509 version 1 certificate only with the option `-x509v1`.
        "v1=$(openssl req -help 2>&1 | grep -o -m1 -e -x509v1 || echo -x509)".to_owned(),
        new_key("old", "P-256") + " -config /dev/null $v1 -CA own.crt -CAkey own.key -out old.crt",
        "cat own.crt >> first.ca".to_owned(),
    ];
    bash(dir, &script.join("\n")).await;
    let ping = async |name: &str| {
        let [cert, key] = ["crt", "key"].map(|kind| format!("{}/{name}.{kind}", dir.display()));
        let tls = ["--cacert", &cell.authority.ca(), "--cert", &cert, "--key", &key];
        cli(cell.port, &tls, &["PING"]).await
    };
    cell.proxy.signal(Signal::HUP);
    cell.proxy
        .wait_for_log("the TLS port's certificates were read again", "panicked")
        .await;
    assert_eq!(ping("good").await, "PONG");
    for (name, cause) in [("old", "X.509 version 1"), ("large", "P-521 key")] {
        assert_ne!(ping(name).await, "PONG");
        cell.proxy.wait_for_log(cause, "panicked").await;
        // The same certificate is refused with the same explanation when it is used as the proxy's own certificate.
        let identity = Identity {
            cert: dir.join(format!("{name}.crt")),
            key: dir.join(format!("{name}.key")),
        };
        let files = ServerFiles {
            identity,
            client_ca: None,
        };
        let error = TlsServer::new(Arc::clone(Env::real().files()), files)
            .err()
            .expect("it is refused");
        assert!(error.to_string().contains(cause), "{error}");
    }

    let revoke = r"touch index; printf '[ca]\ndefault_ca=own\n[own]\ndatabase=index\ndefault_md=sha256\n' > own.cnf
        ca='openssl ca -config own.cnf -cert own.crt -keyfile own.key'
        $ca -revoke good.crt; $ca -gencrl -crldays 1 >> first.ca";
    bash(dir, revoke).await;
    eventually("the revoked client is refused", SOON, || async {
        match ping("good").await {
            pong if pong == "PONG" => Err(pong),
            _ => Ok(()),
        }
    })
    .await;
    cell.proxy.wait_for_log("lists it as revoked", "panicked").await;
    assert_eq!(cell.cli(&["PING"]).await, "PONG");
}
