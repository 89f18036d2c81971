//! Tests HAProxy in front of two cells, with the configuration from docs/setup/high-availability.md.

use redoubt_tests::{
    DevCluster, Options, Program, ensure, eventually, free_port, on_path, try_connect, try_query,
};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const DOCUMENT: &str = include_str!("../../../docs/setup/high-availability.md");

/// Returns the document's configuration, adapted to a cluster on this machine.
fn configuration(cluster: &DevCluster, port: u16) -> String {
    let begins = DOCUMENT.find("    defaults\n").expect("a configuration");
    let lines = DOCUMENT[begins..]
        .lines()
        .take_while(|line| line.is_empty() || line.starts_with("    "));
    let mut text: String = lines
        .map(|line| format!("{}\n", line.strip_prefix("    ").unwrap_or(line)))
        .collect();
    let metrics = |proxy: &str| {
        let at = cluster.component(proxy).metrics.unwrap();
        at.rsplit_once(':').unwrap().1.to_owned()
    };
    for (documented, local) in [
        ("bind :6379".to_owned(), format!("bind 127.0.0.1:{port}")),
        (
            "10.0.0.1:6379".to_owned(),
            format!(
                "127.0.0.1:{} port {}",
                cluster.port("proxy-1"),
                metrics("proxy-1")
            ),
        ),
        (
            "10.0.0.2:6379".to_owned(),
            format!(
                "127.0.0.1:{} port {}",
                cluster.port("proxy-2"),
                metrics("proxy-2")
            ),
        ),
    ] {
        assert_eq!(text.matches(&documented).count(), 1, "{documented} in\n{text}");
        text = text.replace(&documented, &local);
    }
    text
}

async fn increment(port: u16) -> i64 {
    eventually("a write through HAProxy", SOON, || async {
        let mut conn = try_connect(port).await.map_err(|e| e.to_string())?;
        let counted = tokio::time::timeout(Duration::from_secs(2), async {
            try_query::<i64>(&mut conn, ("INCR", "n")).await
        });
        counted
            .await
            .map_err(|e| e.to_string())?
            .map_err(|e| e.to_string())
    })
    .await
}

#[tokio::test]
async fn haproxy_follows_the_cell_that_serves() {
    let mut cluster = DevCluster::start(Options::default().cells(2)).await;
    let (dir, port) = (tempfile::tempdir().unwrap(), free_port());
    let file = dir.path().join("haproxy.cfg");
    std::fs::write(&file, configuration(&cluster, port)).unwrap();
    let args = ["-db", "-f", &file.to_string_lossy()];
    let program = on_path("haproxy");
    let haproxy = Program::start(program.to_str().unwrap(), &args, &dir.path().join("haproxy.log"));
    let first = increment(port).await;
    let endpoints = cluster.endpoints().join(",");
    for _ in 0..2 {
        eventually("a handover", SOON, || async {
            let (code, out, err) = cluster.redoubt(&["failover", "--endpoints", &endpoints]).await;
            ensure(code == 0, format!("{out}{err}"))
        })
        .await;
        assert!(increment(port).await > first);
    }
    haproxy.stop().await;
    cluster.down().await;
}
