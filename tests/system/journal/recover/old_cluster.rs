//! The lost majority returns with its cells after a recovery. Cells, commands and the verdict choose the recovered cluster (H26).
//!
//! The test may take more than 10 s: it waits for several takeovers.

use redoubt_tests::{
    NodeSet, Program, REDIS_SERVER, Server, assert_contains, ensure, eventually, free_port, redoubt,
    succeeded, try_connect_as, try_exec, try_query, words_of,
};
use serde_json::Value;
use std::path::{Path, PathBuf};
use std::time::Duration;

const SOON: Duration = Duration::from_secs(60);
const PASSWORD: &str = "secret";

/// A cell that knows all nodes and no cluster id.
struct Cell {
    port: u16,
    /// The name and the arguments of the replay and of the proxy.
    commands: [(&'static str, String); 2],
    programs: Vec<Program>,
    server: Server,
    dir: PathBuf,
}

impl Cell {
    async fn start(nodes: &NodeSet, name: &str) -> Cell {
        let (port, replay, dir) = (free_port(), free_port(), nodes.dir().join(name));
        std::fs::create_dir(&dir).unwrap();
        std::fs::write(dir.join("password"), PASSWORD).unwrap();
        let args =
            format!("--replicaof 127.0.0.1 {replay} --masterauth {PASSWORD} --repl-diskless-sync-delay 0");
        let server = Server::start_with_password(Path::new(REDIS_SERVER), &words_of(&args), PASSWORD).await;
        let (endpoints, upstream, at) = (nodes.endpoints(), server.address(), dir.display());
        let both = format!("--name {name} --endpoints {endpoints} --aside-dir {at} --listen 127.0.0.1");
        let of_replay = format!("{both}:{replay} --compact off --replica-password-file {at}/password");
        let of_proxy = format!(
            "{both}:{port} --upstream {upstream} --replay 127.0.0.1:{replay} --upstream-password-file {at}/password"
        );
        let mut cell = Cell {
            port,
            commands: [("redoubt-replay", of_replay), ("redoubt-proxy", of_proxy)],
            programs: Vec::new(),
            server,
            dir,
        };
        cell.start_programs();
        cell
    }

    fn start_programs(&mut self) {
        for (name, args) in &self.commands {
            let log = self.dir.join(format!("{name}.log"));
            self.programs.push(Program::start(name, &words_of(args), &log));
        }
    }

    async fn kill_programs(&mut self) {
        while let Some(program) = self.programs.pop() {
            program.kill().await;
        }
    }

    /// Repeats a write until the proxy acknowledges it.
    async fn write(&self, key: &str) {
        eventually(key, SOON, || async {
            let mut conn = try_connect_as(self.port, "", PASSWORD).await?;
            try_exec(&mut conn, ("SET", key, 1)).await
        })
        .await;
    }

    /// Waits until the cell's own server has exactly the keys `expected`.
    async fn wait_for_keys(&self, expected: &[&str]) {
        eventually("the keys", SOON, || async {
            let mut conn = try_connect_as(self.server.port, "", PASSWORD).await.unwrap();
            let mut keys: Vec<String> = try_query(&mut conn, ("KEYS", "key-*")).await.unwrap_or_default();
            keys.sort();
            ensure(keys == expected, format!("{keys:?}"))
        })
        .await;
    }
}

/// Waits until the kinds of the problems lack `absent` and include `present`. Returns the journal's view.
async fn wait_for_verdict(endpoints: &str, present: &[&str], absent: &[&str]) -> Value {
    eventually("the verdict", SOON, || async {
        let (_, out, _) = redoubt(&["health", "--endpoints", endpoints, "--output", "json"]).await;
        let view = serde_json::from_str::<Value>(&out).unwrap()["journals"][0].take();
        let problems = view["verdict"]["problems"].as_array().unwrap();
        let has = |kind: &&str| problems.iter().any(|problem| problem["kind"] == **kind);
        ensure(present.iter().all(has) && !absent.iter().any(has), out).map(|()| view.clone())
    })
    .await
}

#[tokio::test]
async fn h26_cells_and_commands_leave_the_old_cluster_for_the_recovered_one() {
    let mut nodes = NodeSet::start("").await;
    let endpoints = nodes.endpoints();
    let mut b = Cell::start(&nodes, "b").await;
    b.write("key-1").await;
    let mut a = Cell::start(&nodes, "a").await;
    a.wait_for_keys(&["key-1"]).await;
    let survivor = nodes.client_at(0, "default");
    let old = eventually("the survivor has the tail", SOON, || survivor.describe(SOON))
        .await
        .cluster;
    a.kill_programs().await;
    b.kill_programs().await;
    nodes.kill_all().await;
    let dir = nodes.data_dir(0);
    succeeded(redoubt(&["recover", dir.to_str().unwrap(), "--force-new-cluster"]).await);
    nodes.start_node(0);
    let recovered = nodes
        .client_at(0, "default")
        .describe(SOON)
        .await
        .unwrap()
        .cluster;
    a.start_programs();
    a.write("key-2").await;

    // The old majority returns with the former master. Its cell passes writes on to the recovered cluster.
    nodes.start_node(1);
    nodes.start_node(2);
    let returned = nodes.client_at(1, "default");
    let before = returned.describe(SOON).await.unwrap();
    assert_eq!(before.cluster, old);
    b.start_programs();
    b.write("key-3").await;
    b.wait_for_keys(&["key-1", "key-2", "key-3"]).await;
    assert!(!a.programs.iter_mut().any(Program::has_ended));
    a.kill_programs().await;
    a.start_programs();
    a.write("key-4").await;
    let all = ["key-1", "key-2", "key-3", "key-4"];
    a.wait_for_keys(&all).await;
    let after = returned.describe(SOON).await.unwrap();
    assert_eq!(
        (after.position, after.writer.epoch),
        (before.position, before.writer.epoch)
    );

    let view = wait_for_verdict(&endpoints, &["old_cluster"], &["no_writer", "no_quorum"]).await;
    assert_eq!(view["cluster"], recovered.to_string());
    let old_nodes = format!("still runs at {}, {}", nodes.address(1), nodes.address(2));
    let (code, out, err) = redoubt(&["status", "--endpoints", &endpoints]).await;
    assert!(
        code == 1 && out.contains(&recovered.to_string()) && !err.contains("leave out"),
        "{out}{err}"
    );
    assert_contains(&err, &[&old_nodes]);
    let (_, out, err) = redoubt(&["tail", "--endpoints", &endpoints]).await;
    assert_contains(&(out + &err), &["key-4", &old_nodes]);
    // The command looks for a journal of this name, and then for a dataset.
    let (_, _, err) = redoubt(&["tail", "--endpoints", &endpoints, "--journal", "orders"]).await;
    assert_eq!(err.matches(&old_nodes).count(), 1, "{err}");

    // A cell that can't reach the recovered node joins the old cluster. It stops once it sees that node, and its write is saved.
    nodes.kill(0).await;
    let mut c = Cell::start(&nodes, "c").await;
    c.write("key-astray").await;
    nodes.start_node(0);
    for program in std::mem::take(&mut c.programs) {
        assert_eq!(program.wait_for_exit(SOON).await.code(), Some(1));
    }
    c.start_programs();
    c.wait_for_keys(&all).await;
    assert_contains(&c.programs[1].log(), &[&old_nodes, "redoubt restore --saved"]);

    // Follow the remedy, one node at a time.
    for node in [1, 2] {
        nodes.kill(node).await;
        std::fs::rename(nodes.data_dir(node), nodes.dir().join(format!("old-{node}"))).unwrap();
        nodes.start_node(node);
        let (client, address) = (nodes.client_at(node, "default"), nodes.address(node));
        eventually("the empty node", SOON, || client.identify(address)).await;
        succeeded(redoubt(&["member", "add", address, "--endpoints", &endpoints]).await);
    }
    let view = wait_for_verdict(
        &endpoints,
        &[],
        &["old_cluster", "few_members", "no_writer", "no_quorum"],
    )
    .await;
    assert_eq!(view["cluster"], recovered.to_string());
    c.write("key-4").await;
}
