//! Tests `redoubt dev up --shards`.

use super::{SOON, assert_keys, write_keys};
use redoubt_tests::sharded::ClusterClient;
use redoubt_tests::{
    Program, assert_contains, binary, ensure, eventually, free_base, redoubt, succeeded, words_of,
};

/// A cluster's directory. Dropping it ends the cluster's processes.
struct Directory {
    parent: tempfile::TempDir,
    port: u16,
}

impl Directory {
    fn flag(&self) -> String {
        format!("--dir={}/cluster", self.parent.path().display())
    }

    async fn run(&self, line: &str) -> (i32, String, String) {
        let flag = match line.starts_with("dev") {
            true => self.flag(),
            false => format!("--endpoints=127.0.0.1:{}", self.port + 101),
        };
        redoubt(&[&words_of(line)[..], &[&flag]].concat()).await
    }

    async fn up(&self, flags: &str) -> Program {
        let line = format!(
            "dev up {} --port-base {} --journals 1 {flags}",
            self.flag(),
            self.port
        );
        let mut up = Program::start("redoubt", &words_of(&line), &self.parent.path().join(flags));
        eventually("the banner", SOON, || {
            assert!(!up.has_ended());
            std::future::ready(ensure(up.log().contains("Ctrl-C stops"), "it starts"))
        })
        .await;
        up
    }
}

impl Drop for Directory {
    fn drop(&mut self) {
        let mut down = std::process::Command::new(binary("redoubt"));
        drop(down.args(["dev", "down", &self.flag()]).output());
    }
}

/// This test may take over 10 s, because it starts and stops a whole cluster twice.
#[tokio::test]
async fn a_local_dataset_survives_a_stopped_server_and_grows_at_a_restart() {
    let dir = Directory {
        parent: tempfile::tempdir().unwrap(),
        port: free_base(),
    };
    let up = dir.up("--shards 2 --cells 2").await;
    assert_contains(&up.log(), &["redis-cli -c -p", "shards rebalance dev"]);
    write_keys(ClusterClient::new([dir.port])).await;
    succeeded(dir.run("dev stop master-1").await);
    succeeded(dir.run("dev start master-1").await);
    assert!(up.stop().await.success());

    let (code, _, err) = dir.run("dev up --shards 1").await;
    assert_eq!(code, 1);
    assert_contains(&err, &["dev-2 owns slots"]);

    let up = dir.up("--shards 3").await;
    assert_contains(&up.log(), &["dev-3 is new"]);
    let out = succeeded(dir.run("shards rebalance dev --yes --batch 4096").await);
    assert_contains(&out, &["5461 of 5461 slots have moved"]);
    assert_keys(ClusterClient::new([dir.port + 50])).await;
    assert!(up.stop().await.success());
}
