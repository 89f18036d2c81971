//! Tests the upgrade and the downgrade of a deployment with mutual TLS, two shards, fronts, an archive, and kept users.
//!
//! A front of each version runs all the time. The command lines of both versions work at each of these stages:
//!
//! | stage | nodes | cells |
//! |---|---|---|
//! | 1 | one follower is replaced | none is replaced |
//! | 2 | all are replaced | none is replaced |
//! | 3 | all are replaced | one of each journal is replaced |

use super::cluster::{Cluster, DEFAULT, SOON, Version};
use super::{Load, assert_nothing_lost, versions};
use redis::aio::MultiplexedConnection;
use redoubt_tests::sharded::{ClusterClient, key_in_slot};
use redoubt_tests::{
    Outcome, Process, Server, assert_contains, connect, ensure, eventually, free_port, query, run_commands,
    succeeded, summary, try_connect, try_exec, try_query,
};

const SHARDS: [&str; 2] = ["data-1", "data-2"];
const JOURNALS: [&str; 3] = [DEFAULT, SHARDS[0], SHARDS[1]];
/// The first two slots move to the second shard and back. Each shard always keeps one of the others.
const SLOTS: [u16; 4] = [0, 1, 100, 16_000];

/// A front, and a client whose connection must stay open through all handovers and restarts.
struct Front {
    port: u16,
    client: MultiplexedConnection,
    _process: Process,
}

impl Front {
    async fn start(cluster: &Cluster, version: &Version) -> Front {
        let (port, peer_port) = (free_port(), cluster.peer_port(DEFAULT));
        let name = format!("front-{port}");
        let line = format!("--front --listen 127.0.0.1:{port} --peer-port {peer_port}");
        let launcher = version.launcher(&name, cluster.dir());
        let mut process = launcher.process(&name, "redoubt-proxy", &line);
        process.env = cluster.variables("front");
        process.start();
        let client = eventually("a front that serves", SOON, || async {
            let mut client = try_connect(port).await?;
            try_exec(&mut client, ("CLIENT", "SETNAME", "kept"))
                .await
                .map(|()| client)
        });
        Front {
            port,
            client: client.await,
            _process: process,
        }
    }
}

struct Deployment {
    fronts: Vec<Front>,
    cluster: Cluster,
    /// The users that the journal `default` must keep.
    users: Vec<String>,
    /// The acknowledged keys of the sharded dataset. Each holds its own name.
    keys: Vec<String>,
    /// The acknowledged writes of the journal `default`.
    outcomes: Vec<Outcome>,
}

impl Deployment {
    async fn start(earlier: &Version, today: &Version) -> Deployment {
        let mut cluster = Cluster::with_tls(earlier).await;
        cluster.replay_flags = format!("--archive {}/archive --archive-every 1s", cluster.dir().display());
        cluster.start_nodes(earlier).await;
        cluster.run(earlier, "shards create data --shards 2").await;
        for journal in JOURNALS {
            cluster.start_cells(journal, [earlier; 2]).await;
        }
        cluster.wait_until_well(earlier).await;
        Deployment {
            fronts: vec![
                Front::start(&cluster, earlier).await,
                Front::start(&cluster, today).await,
            ],
            cluster,
            users: Vec::new(),
            keys: Vec::new(),
            outcomes: Vec::new(),
        }
    }

    /// Replaces all nodes, and then all cells.
    async fn replace_all(&mut self, from: &Version, to: &Version) {
        let mut ports = Vec::from(self.cluster.proxy_ports(DEFAULT));
        ports.extend(self.fronts.iter().map(|front| front.port));
        let load = Load::start_at(&ports, to.name);
        self.change_users(from).await;

        // The first node joins empty, so the leader checks which kinds of entries that node can read.
        let leader = self.cluster.wait_until_healthy(DEFAULT, from).await.leader;
        self.cluster.wipe_and_replace((leader + 1) % 3, to, from).await;
        self.administer(&load, [from, to]).await;

        for node in [leader, (leader + 2) % 3] {
            self.cluster.wait_until_well(to).await;
            self.cluster.restart_node(node, to).await;
        }
        self.administer(&load, [to, from]).await;
        // So far, only replays of the version `from` have written the archive's newest objects.
        self.outcomes.extend(load.stop().await);
        self.assert_restored(to).await;

        let load = Load::start_at(&ports, &format!("{}-cells", to.name));
        let mut remaining = Vec::new();
        for journal in JOURNALS {
            let writer = self.cluster.wait_until_healthy(journal, to).await.writer;
            self.cluster.replace_cell(journal, 1 - writer, to).await;
            remaining.push((journal, writer));
        }
        self.administer(&load, [from, to]).await;

        for (journal, cell) in remaining {
            if self.cluster.wait_until_healthy(journal, to).await.writer == cell {
                self.cluster.hand_over(journal, from).await;
            }
            self.cluster.replace_cell(journal, cell, to).await;
        }
        load.progress().await;
        self.outcomes.extend(load.stop().await);
        self.cluster.wait_until_well(from).await;
        self.assert_users_kept(from).await;
        assert_nothing_lost(&self.cluster, from, &self.outcomes).await;
    }

    /// Does an administrator's work, with both command lines in turn. Only one shard hands over. So at stage 3, slots move between masters of
    /// both versions.
    async fn administer(&mut self, load: &Load, clis: [&Version; 2]) {
        self.cluster.wait_until_well(clis[0]).await;
        load.progress().await;
        self.change_users(clis[0]).await;
        load.hand_over(&self.cluster, clis[0]).await;
        self.cluster.hand_over(SHARDS[0], clis[1]).await;
        for (cli, target, compacted) in [(clis[0], SHARDS[1], SHARDS[0]), (clis[1], SHARDS[0], DEFAULT)] {
            let line = format!("shards move data --slots 0-1 --to {target} --yes");
            let name = |n: usize| key_in_slot(SLOTS[n % SLOTS.len()], self.keys.len() + n);
            let keys = Vec::from_iter((0..20).map(name));
            tokio::join!(self.cluster.run(cli, &line), self.write_keys(&keys));
            self.keys.extend(keys);
            self.cluster.wait_until_healthy(compacted, cli).await;
            self.cluster.compact(compacted, cli).await;
            self.assert_roles_hold(cli).await;
        }
        load.progress().await;
        self.cluster.wait_until_well(clis[1]).await;
        for front in &mut self.fronts {
            let name: String = query(&mut front.client, ("CLIENT", "GETNAME")).await;
            assert_eq!(name, "kept");
        }
    }

    fn shard_client(&self) -> ClusterClient {
        ClusterClient::new(
            SHARDS
                .into_iter()
                .flat_map(|shard| self.cluster.proxy_ports(shard)),
        )
    }

    async fn write_keys(&self, keys: &[String]) {
        for key in keys {
            let write = || async { self.shard_client().try_query::<()>(("SET", key, key)).await };
            eventually("a write to a shard", SOON, write).await;
        }
    }

    /// Adds a user, closes that user's connections, and sets a parameter. The journal has another kind of entry for the second command.
    async fn change_users(&mut self, cli: &Version) {
        let (user, hz) = (format!("user-{}", self.users.len()), 20 + self.users.len());
        let commands =
            format!("ACL SETUSER {user} on >secret +get ~*|CLIENT KILL USER {user}|CONFIG SET hz {hz}");
        run_commands(&mut connect(self.fronts[0].port).await, &commands).await;
        self.users.push(user);
        self.assert_users_kept(cli).await;
    }

    async fn assert_users_kept(&self, cli: &Version) {
        let hz = (19 + self.users.len()).to_string();
        let listed = self.cluster.run(cli, "settings list").await;
        assert_contains(&listed, &Vec::from_iter(self.users.iter().map(String::as_str)));
        for port in self.cluster.server_ports(DEFAULT) {
            eventually("the users and the parameter at a server", SOON, || async {
                let ask = async {
                    let mut server = try_connect(port).await?;
                    let users: Vec<String> = try_query(&mut server, ("ACL", "USERS")).await?;
                    let (_, hz): (String, String) = try_query(&mut server, ("CONFIG", "GET", "hz")).await?;
                    redis::RedisResult::Ok((users, hz))
                };
                let found = ask.await.map_err(|e| e.to_string())?;
                let has_users = self.users.iter().all(|user| found.0.contains(user));
                ensure(has_users && found.1 == hz, format!("{found:?}"))
            })
            .await;
        }
    }

    /// Asserts that the nodes refuse a reader's commands that need a higher role, and that the command line reports a refusal.
    async fn assert_roles_hold(&self, cli: &Version) {
        for line in ["failover", "settings list"] {
            let refusal = self.cluster.try_run("reader", cli, line).await.unwrap_err();
            assert_contains(&refusal, &["exit code 1", "role"]);
        }
    }

    /// Asserts that the programs of `version` read every acknowledged write from the archive, and from the nodes.
    async fn assert_restored(&self, version: &Version) {
        let (cluster, dir) = (&self.cluster, self.cluster.dir());
        eventually("a complete archive", SOON, || async {
            let out = cluster.try_run("reader", version, "health --output json").await?;
            let health: serde_json::Value = serde_json::from_str(&out).unwrap();
            let mut journals = health["journals"].as_array().unwrap().iter();
            ensure(journals.all(|journal| journal["backup_age_ms"] == 0), out)
        })
        .await;
        // These commands know no node.
        let run = async |line: &str| succeeded(version.redoubt(dir, &[], line).await);
        for journal in JOURNALS {
            run(&format!("archive verify archive --journal {journal}")).await;
        }
        let listed = cluster.run(version, "settings list").await;
        assert_eq!(run("settings list --archive archive").await, listed);

        let servers = [
            Server::start(&[]).await,
            Server::start(&[]).await,
            Server::start(&[]).await,
        ];
        run(&format!(
            "restore --archive archive --latest --into {}",
            servers[0].address()
        ))
        .await;
        // A reader may not report to the leader, and the archive has no leader. A replay must work with both.
        let sources = [
            (format!("--from-archive {}/archive", dir.display()), Vec::new()),
            (String::new(), cluster.variables("reader")),
        ];
        for ((source, variables), server) in sources.into_iter().zip(&servers[1..]) {
            let line = format!("{source} --into redis://{} --until-tail", server.address());
            let mut replay = version
                .launcher("copy", dir)
                .process("copy", "redoubt-replay", &line);
            replay.env = variables;
            replay.start();
            assert!(replay.wait_for_exit(SOON).await.success());
        }
        for server in &servers {
            for outcome in &self.outcomes {
                outcome.assert_kept_by(&mut server.connect().await).await;
            }
        }

        run("shards export data archive.rdb --archive archive").await;
        cluster.run(version, "shards export data nodes.rdb").await;
        let [archived, current] = ["archive.rdb", "nodes.rdb"].map(|file| {
            let found = summary(&dir.join(file));
            std::fs::remove_file(dir.join(file)).unwrap();
            (found.keys, found.meaning)
        });
        assert_eq!((archived, current.0), (current, self.keys.len() as u64));
    }
}

#[tokio::test]
async fn tls_shards_fronts_and_an_archive_work_through_an_upgrade_and_a_downgrade() {
    let (earlier, today) = versions();
    let mut deployment = Deployment::start(&earlier, &today).await;
    deployment.replace_all(&earlier, &today).await;
    deployment.replace_all(&today, &earlier).await;
    let mut client = deployment.shard_client();
    for key in &deployment.keys {
        assert_eq!(&client.query::<String>(("GET", key)).await, key);
    }
}
