//! Runs stock servers.

use crate::bases::poll_until;
use redoubt_client::Client;
use redoubt_tests::{CellOptions, Launcher, Process, ensure, free_port, try_connect, try_query};
use std::io::Write;
use std::time::{Duration, Instant};
use tempfile::TempDir;

const DEADLINE: Duration = Duration::from_secs(60);

/// A server outside the cluster that has loaded the journal's base. Dropping it kills the server.
pub(super) struct Stock {
    pub(super) port: u16,
    /// The time from the server's start to its first answer.
    pub(super) load_seconds: f64,
    _server: Process,
    _dir: TempDir,
}

impl Stock {
    pub(super) async fn load_base(journal: &Client) -> Result<Stock, String> {
        let described = journal.describe(DEADLINE).await.map_err(|e| e.to_string())?;
        let base = described.base.ok_or("the journal has no base")?;
        let dir = tempfile::tempdir().expect("a temporary directory");
        let mut file = std::fs::File::create(dir.path().join("dump.rdb")).expect("a new file");
        let mut download = journal.read_base(&base, 0, DEADLINE);
        while let Some(chunk) = download.next().await.map_err(|e| e.to_string())? {
            file.write_all(&chunk).expect("the RDB is written");
        }
        // Otherwise the kernel would write the file during the measurement.
        file.sync_all().expect("the RDB is synced");

        let port = free_port();
        let flags = format!("--bind 127.0.0.1 --port {port}");
        let mut server = Launcher::new(dir.path()).server(&flags, &CellOptions::default());
        let began = Instant::now();
        server.start();
        let keys = poll_until("a stock server's answer", async || {
            let mut conn = try_connect(port).await.ok()?;
            try_query::<u64>(&mut conn, "DBSIZE").await.ok()
        });
        let (keys, load_seconds) = (keys.await?, began.elapsed().as_secs_f64());
        ensure(
            keys == base.keys,
            format!("a stock server has loaded {keys} of {} keys", base.keys),
        )?;
        Ok(Stock {
            port,
            load_seconds,
            _server: server,
            _dir: dir,
        })
    }
}
