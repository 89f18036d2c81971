//! Runs a master with two replicas and three real Sentinels, beside two cells that wait for its adoption.

use super::{Journal, SOON};
use redoubt_test_server::ServerProcess;
use redoubt_tests::{
    Program, REDIS_SERVER, Server, connect, ensure, eventually, free_port, info_field, redoubt, run_commands,
    try_connect, try_query, wait_for_log, words_of,
};
use std::path::Path;
use std::process::Stdio;
use tokio::process::{Child, Command};

/// Parameters that users of Sentinel have.
const MASTER_FLAGS: &str = "--repl-diskless-sync-delay 0 --min-replicas-to-write 1 --save 900 1 --replica-priority 50 \
                            --replica-announce-ip 127.0.0.1";

pub(super) struct Sentinel {
    pub(super) port: u16,
    _process: Child,
}

pub(super) struct Managed {
    pub(super) journal: Journal,
    pub(super) master: ServerProcess,
    pub(super) replicas: Vec<ServerProcess>,
    pub(super) sentinels: Vec<Sentinel>,
    /// The proxy `a` of the old master, and the proxy `b` of an empty server. Each comes with its port.
    pub(super) proxies: [(Program, u16); 2],
    _standby: Server,
}

impl Sentinel {
    /// The Sentinel fails over by itself only if the master is silent for `down_after_ms`.
    async fn start(dir: &Path, master: u16, down_after_ms: u32) -> Sentinel {
        let port = free_port();
        let file = dir.join(format!("sentinel-{port}.conf"));
        let config = format!(
            "port {port}\nbind 127.0.0.1\nsentinel monitor orders 127.0.0.1 {master} 1\n\
             sentinel down-after-milliseconds orders {down_after_ms}\nsentinel failover-timeout orders 2000\n"
        );
        std::fs::write(&file, config).unwrap();
        let mut command = Command::new(REDIS_SERVER);
        command.arg(&file).arg("--sentinel").current_dir(dir);
        let process = command.stdout(Stdio::null()).kill_on_drop(true).spawn().unwrap();
        let mut conn = eventually("a Sentinel", SOON, || try_connect(port)).await;
        let faster = "SENTINEL DEBUG info-period 200 publish-period 200 ping-period 200 ask-period 200 tilt-period 300";
        run_commands(&mut conn, faster).await;
        Sentinel {
            port,
            _process: process,
        }
    }

    /// Repeats a command until the Sentinel accepts it.
    pub(super) async fn tell(&self, command: &str) {
        eventually(command, SOON, || async {
            try_query::<()>(&mut try_connect(self.port).await?, words_of(command)).await
        })
        .await;
    }

    /// Waits until the Sentinel names a master whose port satisfies `condition`, and returns that port.
    pub(super) async fn wait_for_master(&self, condition: impl Fn(u16) -> bool) -> u16 {
        eventually("the Sentinel names the master", SOON, || async {
            let question = words_of("SENTINEL get-master-addr-by-name orders");
            let (_, port): (String, u16) = try_query(&mut connect(self.port).await, question).await.unwrap();
            ensure(condition(port), port).map(|()| port)
        })
        .await
    }

    /// Waits until the Sentinel's line about the master contains `part`.
    async fn wait_for_info(&self, part: &str) {
        eventually(part, SOON, || async {
            let line = info_field(&mut connect(self.port).await, "sentinel", "master0").await;
            ensure(line.contains(part), line)
        })
        .await;
    }

    /// Waits until the Sentinel lists the replica at `port`, and has asked it for its role.
    async fn wait_for_replica(&self, port: u16) {
        eventually("the Sentinel knows the replica", SOON, || async {
            let question = words_of("SENTINEL replicas orders");
            let replicas: Vec<Vec<String>> =
                try_query(&mut connect(self.port).await, question).await.unwrap();
            let has = |fields: &[String], name: &str, is_expected: &dyn Fn(&str) -> bool| {
                fields
                    .chunks(2)
                    .any(|pair| pair[0] == name && is_expected(&pair[1]))
            };
            let is_known = replicas.iter().any(|fields| {
                has(fields, "port", &|value| value == port.to_string())
                    && has(fields, "runid", &|id| !id.is_empty())
            });
            ensure(is_known, format!("{replicas:?}"))
        })
        .await;
    }
}

impl Managed {
    pub(super) async fn start(more_master_flags: &str) -> Managed {
        let journal = Journal::start().await;
        let flags = format!("{MASTER_FLAGS} {more_master_flags}");
        let master = ServerProcess::start(REDIS_SERVER, &Vec::from_iter(flags.split_whitespace()), None);
        let flags = format!(
            "--repl-diskless-sync-delay 0 --replicaof 127.0.0.1 {}",
            master.port
        );
        let replicas =
            Vec::from_iter((0..2).map(|_| ServerProcess::start(REDIS_SERVER, &words_of(&flags), None)));
        let (host, port) = journal.replay.split_once(':').unwrap();
        let standby = Server::start(&["--replicaof", host, port]).await;
        let upstreams = [
            ("a", format!("127.0.0.1:{}", master.port)),
            ("b", standby.address()),
        ];
        let proxies = upstreams.map(|(name, at)| journal.proxy_at(&at, name, &["--wait-for-adoption"]));
        let mut sentinels = Vec::new();
        // Only the first Sentinel starts failovers, so no election ends in a split vote.
        for down_after_ms in [3_000, 600_000, 600_000] {
            sentinels.push(Sentinel::start(journal.dir.path(), master.port, down_after_ms).await);
        }
        for sentinel in &sentinels {
            sentinel.wait_for_info("slaves=2,sentinels=3").await;
        }
        for (proxy, _) in &proxies {
            wait_for_log("waits for an adoption", SOON, || proxy.log()).await;
        }
        Managed {
            journal,
            master,
            replicas,
            sentinels,
            proxies,
            _standby: standby,
        }
    }

    /// Runs a `redoubt` command against the journal, and returns its exit code and all its output.
    pub(super) async fn redoubt(&self, line: &str) -> (i32, String) {
        let line = format!("{line} --endpoints {}", self.journal.endpoints);
        let (code, out, err) = redoubt(&words_of(&line)).await;
        (code, out + &err)
    }

    /// Adopts the master, and returns the command's output. Waits until `b` stands by, and the Sentinels take `a` for a replica.
    pub(super) async fn adopt(&self) -> String {
        let (port, dir) = (self.master.port, self.journal.dir.path().display());
        let (code, printed) = self.redoubt(&format!("adopt 127.0.0.1:{port} --dir {dir}")).await;
        assert_eq!(code, 0, "{printed}");
        wait_for_log("can't become the writer yet", SOON, || self.proxies[1].0.log()).await;
        self.sentinels[0].wait_for_replica(self.proxies[0].1).await;
        printed
    }

    pub(super) async fn wait_until_serving(&self, cell: &str) {
        let client = self.journal.client();
        eventually("the cell serves", SOON, || async {
            let writer = client.describe(SOON).await.unwrap().writer;
            let has_session = writer
                .session
                .is_some_and(|session| Some(session.epoch) == writer.epoch);
            ensure(has_session && writer.holder_name == cell, writer.holder_name)
        })
        .await;
    }
}
