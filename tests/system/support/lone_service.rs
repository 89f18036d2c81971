//! Runs a service without its peers, for tests of its ports and settings.

use redoubt_tests::{Program, free_address, redoubt, wait_for_log};
use std::path::Path;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};

pub(crate) const SOON: Duration = Duration::from_secs(60);
pub(crate) const SERVICES: [&str; 3] = ["redoubt-journal", "redoubt-proxy", "redoubt-replay"];
/// The host that programs connect from.
pub(crate) const LOCAL: &str = "127.0.0.1";

/// A service whose peer addresses are unused ports, so no peer ever answers.
pub(crate) struct Service {
    pub(crate) program: Program,
    pub(crate) listen: String,
    pub(crate) metrics: String,
    _dir: tempfile::TempDir,
}

impl Service {
    /// Starts `name` with extra `flags`, separated by spaces, and waits until it listens.
    pub(crate) async fn start(name: &str, flags: &str) -> Service {
        Service::start_in(&[("RUST_LOG", String::new())], name, flags).await
    }

    pub(crate) async fn start_in(env: &[(&'static str, String)], name: &str, flags: &str) -> Service {
        let dir = tempfile::tempdir().unwrap();
        let (listen, metrics, unused_address) = (free_address(), free_address(), free_address());
        let required_flags = match name {
            "redoubt-journal" => format!("--name n --dir {}/data", dir.path().display()),
            "redoubt-proxy" => {
                format!("--endpoints {unused_address} --upstream {unused_address} --replay {unused_address}")
            }
            _ => format!("--endpoints {unused_address} --compact off"),
        };
        let line = format!("--listen {listen} --metrics {metrics} {required_flags} {flags}");
        let program = Program::start_with_env(env, name, &words(&line), &dir.path().join("log"));
        wait_for_program_log(&program, "metrics are at").await;
        wait_for_program_log(&program, &listen).await;
        Service {
            program,
            listen,
            metrics,
            _dir: dir,
        }
    }
}

pub(crate) fn words(line: &str) -> Vec<&str> {
    line.split_whitespace().collect()
}

/// Waits until the program has logged `text`.
pub(crate) async fn wait_for_program_log(program: &Program, text: &str) {
    wait_for_log(text, SOON, || program.log()).await;
}

/// Runs `redoubt certs DIR FLAGS`.
pub(crate) async fn certs(dir: &Path, flags: &str) {
    let (code, _, error) = redoubt(&words(&format!("certs {} {flags}", dir.display()))).await;
    assert_eq!(code, 0, "{error}");
}

/// Connects from `host`. The service treats each loopback address as a separate host.
pub(crate) async fn connect_from(host: &str, address: &str) -> TcpStream {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(format!("{host}:0").parse().unwrap()).unwrap();
    socket.connect(address.parse().unwrap()).await.unwrap()
}

/// Sends `request` and returns the start of the reply, which is empty if the connection is closed.
pub(crate) async fn ask(conn: &mut (impl AsyncReadExt + AsyncWriteExt + Unpin), request: &str) -> String {
    // The service may close the connection before it has read the whole request, so a failed write is ignored.
    let _ = conn.write_all(request.as_bytes()).await;
    let mut reply = Vec::with_capacity(64 * 1024);
    let _ = tokio::time::timeout(SOON, conn.read_buf(&mut reply))
        .await
        .expect("a reply or the end");
    String::from_utf8_lossy(&reply).into_owned()
}

/// Returns the response to `GET path` with a bearer token.
pub(crate) async fn get(address: &str, path: &str, token: &str) -> String {
    let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nauthorization: Bearer {token}\r\n\r\n");
    ask(&mut connect_from(LOCAL, address).await, &request).await
}
