//! Provides two test helpers. One is a second proxy, which uses a cluster's journal and a server that the test chooses. The other is a
//! relay that can falsify replies.
#![allow(
    unreachable_pub,
    reason = "part of a test binary; what fails here fails a test"
)]

use redoubt_tests::{DevCluster, Options, Program, eventually, free_port, try_connect};
use std::time::Duration;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;
use tokio::task::JoinHandle;

const SOON: Duration = Duration::from_secs(20);

/// Starts a journal and a replay without a serving proxy. The cluster has no replicas, even if `options` asks for some.
pub async fn start_without_proxy(options: Options) -> DevCluster {
    let cluster = DevCluster::start(options.replicas(0)).await;
    cluster.dev("stop", "proxy-1").await;
    cluster
}

/// A `redoubt-proxy` in front of a server that the test chose.
pub struct Standby {
    /// The port for clients.
    pub port: u16,
    proxy: Program,
    dir: tempfile::TempDir,
}

impl Standby {
    /// Starts a proxy in front of the server on port `upstream`. The proxy uses the replay on port `replay`. If `replay` is `None`, the
    /// proxy uses the cluster's replay.
    pub async fn start(cluster: &DevCluster, upstream: u16, replay: Option<u16>) -> Standby {
        Self::start_with(cluster, upstream, replay, &[]).await
    }

    /// Like `start`, with extra arguments.
    pub async fn start_with(
        cluster: &DevCluster,
        upstream: u16,
        replay: Option<u16>,
        extra_args: &[&str],
    ) -> Standby {
        let upstream = format!("127.0.0.1:{upstream}");
        Self::start_with_address(cluster, &upstream, replay, extra_args).await
    }

    /// Like `start_with`, but `upstream` is a full address.
    pub async fn start_with_address(
        cluster: &DevCluster,
        upstream: &str,
        replay: Option<u16>,
        extra_args: &[&str],
    ) -> Standby {
        let port = free_port();
        let dir = tempfile::tempdir().expect("a temporary directory");
        let listen = format!("127.0.0.1:{port}");
        let endpoints = cluster.endpoints().join(",");
        let replay = replay.map(|port| format!("127.0.0.1:{port}"));
        let replay = replay.unwrap_or_else(|| cluster.component("replay-1").address);
        let args = ["--name", "standby", "--listen", &listen, "--upstream", upstream];
        let args = [
            &args[..],
            &["--endpoints", &endpoints, "--replay", &replay],
            extra_args,
        ]
        .concat();
        let proxy = Program::start("redoubt-proxy", &args, &dir.path().join("proxy.log"));
        eventually("the proxy listens", SOON, || async {
            let reached = TcpStream::connect(("127.0.0.1", port)).await;
            reached.map(drop)
        })
        .await;
        Standby { port, proxy, dir }
    }

    /// Returns the proxy's log.
    pub fn log(&self) -> String {
        self.proxy.log()
    }

    /// Waits until the proxy has logged `expected`.
    ///
    /// # Panics
    /// Panics if the proxy logs `forbidden`, or does not log `expected` in time.
    pub async fn wait_for_log(&self, expected: &str, forbidden: &str) {
        eventually(expected, SOON, || {
            let log = self.log();
            assert!(!log.contains(forbidden), "it says {forbidden:?}:\n{log}");
            std::future::ready(if log.contains(expected) { Ok(()) } else { Err(log) })
        })
        .await;
    }

    /// Stops the proxy with SIGTERM. Returns its exit status and its log.
    pub async fn stop(self) -> (std::process::ExitStatus, String) {
        let status = self.proxy.stop().await;
        let log = std::fs::read_to_string(self.dir.path().join("proxy.log"));
        (status, log.expect("its log"))
    }

    /// Sends a signal to the proxy.
    pub fn signal(&self, signal: rustix::process::Signal) {
        self.proxy.signal(signal);
    }

    /// Kills the proxy.
    pub async fn kill(self) {
        self.proxy.kill().await;
        assert!(try_connect(self.port).await.is_err());
    }
}

/// How a [`Relay`] handles its connections.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Mode {
    /// Forwards each connection to the program on this port.
    Through(u16),
    /// Answers a replica with a full sync that can't be loaded.
    BadSync { replid: String, offset: String },
}

/// A relay in front of another address. It can change the replies that it forwards. Changing its mode cuts its connections.
pub struct Relay {
    /// The listening port.
    pub port: u16,
    mode: watch::Sender<Mode>,
    accepting: JoinHandle<()>,
}

impl Relay {
    /// Starts a relay that listens on loopback. Each pair in `replacements` holds an original text and its replacement, which must have the
    /// same length. The relay makes these replacements in the replies that it forwards.
    pub async fn start(mode: Mode, replacements: Vec<(String, String)>) -> Relay {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("a free port");
        let port = listener.local_addr().expect("its address").port();
        assert!(
            replacements
                .iter()
                .all(|(original, replacement)| original.len() == replacement.len())
        );
        let (mode, watched) = watch::channel(mode);
        let accepting = tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                tokio::spawn(serve(client, watched.clone(), replacements.clone()));
            }
        });
        Relay {
            port,
            mode,
            accepting,
        }
    }

    /// Changes the mode and cuts the existing connections.
    pub fn set_mode(&self, mode: Mode) {
        self.mode.send_replace(mode);
    }
}

impl Drop for Relay {
    fn drop(&mut self) {
        self.accepting.abort();
    }
}

/// Serves one connection until the mode changes. Both sides are always closed at the end.
async fn serve(client: TcpStream, mut mode: watch::Receiver<Mode>, replacements: Vec<(String, String)>) {
    let now = mode.borrow_and_update().clone();
    let serving = async {
        match now {
            Mode::Through(port) => {
                let Ok(upstream) = TcpStream::connect(("127.0.0.1", port)).await else {
                    return;
                };
                let (near_read, near_write) = client.into_split();
                let (far_read, far_write) = upstream.into_split();
                tokio::select! {
                    biased;
                    () = copy_with_replacements(near_read, far_write, &[]) => {}
                    () = copy_with_replacements(far_read, near_write, &replacements) => {}
                }
            }
            Mode::BadSync { replid, offset } => bad_sync(client, &replid, &offset).await,
        }
    };
    tokio::select! {
        biased;
        _ = mode.changed() => {}
        () = serving => {}
    }
}

async fn copy_with_replacements(
    mut from: impl AsyncRead + Unpin,
    mut to: impl AsyncWrite + Unpin,
    replacements: &[(String, String)],
) {
    let mut buf = vec![0; 64 << 10];
    while let Ok(n @ 1..) = from.read(&mut buf).await {
        let bytes = &mut buf[..n];
        for (original, replacement) in replacements {
            while let Some(at) = bytes
                .windows(original.len())
                .position(|w| w == original.as_bytes())
            {
                bytes[at..at + replacement.len()].copy_from_slice(replacement.as_bytes());
            }
        }
        if to.write_all(&buf[..n]).await.is_err() {
            return;
        }
    }
}

/// Completes a replica's handshake, sends an invalid RDB file, and then sends nothing more.
async fn bad_sync(mut replica: TcpStream, replid: &str, offset: &str) {
    let mut buf = vec![0; 4096];
    while let Ok(n @ 1..) = replica.read(&mut buf).await {
        let text = String::from_utf8_lossy(&buf[..n]).to_ascii_uppercase();
        let mut reply = "+PONG\r\n".repeat(text.matches("PING").count());
        reply += &"+OK\r\n".repeat(text.matches("REPLCONF").count());
        if text.contains("PSYNC\r\n") {
            reply += &format!("+FULLRESYNC {replid} {offset}\r\n$20\r\nthis is no RDB file!");
        }
        if replica.write_all(reply.as_bytes()).await.is_err() {
            return;
        }
    }
}
