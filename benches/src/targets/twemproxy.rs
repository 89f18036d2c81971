//! Runs twemproxy (`nutcracker`), which shows what a plain proxy costs.

use std::process::Stdio;
use std::time::Duration;
use tempfile::TempDir;
use tokio::net::TcpStream;
use tokio::process::{Child, Command};

/// How long twemproxy may take to listen.
const START_MAX: Duration = Duration::from_secs(10);

/// A twemproxy process in front of one server. Dropping this value kills it.
pub(crate) struct Twemproxy {
    pub(crate) port: u16,
    child: Child,
    _dir: TempDir,
}

impl Twemproxy {
    /// Starts twemproxy in front of the server at the port `server`.
    pub(crate) async fn start(server: u16) -> Self {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let config = dir.path().join("nutcracker.yml");
        // `free_port` reserves only the port for clients. The port for statistics is assumed to be free, and is not checked.
        let port = redoubt_tests::free_port();
        let stats = port + 101;
        let text = format!(
            "pool:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n   - 127.0.0.1:{server}:1\n"
        );
        std::fs::write(&config, text).expect("its configuration is written");
        let child = Command::new("nutcracker")
            .arg("-c")
            .arg(&config)
            // Debian's build logs to a folder that exists only if its package is installed.
            .arg("-o")
            .arg(dir.path().join("log"))
            .args(["-a", "127.0.0.1", "-s", &stats.to_string()])
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .kill_on_drop(true)
            .spawn()
            .expect("nutcracker runs: `make bench` installs it");
        let listens = async {
            while TcpStream::connect(("127.0.0.1", port)).await.is_err() {
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        };
        tokio::time::timeout(START_MAX, listens)
            .await
            .expect("nutcracker listens");
        Twemproxy {
            port,
            child,
            _dir: dir,
        }
    }

    /// Returns the process id.
    pub(crate) fn pid(&self) -> u32 {
        self.child.id().expect("it runs")
    }
}
