//! Runs nodes, two cells and a client that writes all the time.

use crate::privileged::net::{self, Host, IP};
use redoubt_client::Client;
use redoubt_proto::v1::ListJournalsRequest;
use redoubt_proto::v1::catalog_client::CatalogClient;
use redoubt_tests::{
    CellPlan, CellProcesses, Launcher, Process, Server, TokenWriters, ensure, free_port, journal_client,
    query, redoubt, succeeded, try_connect, try_exec, words_of,
};
use serde::Deserialize;
use std::error::Error;
use std::fmt::Display;
use std::path::PathBuf;
use std::time::{Duration, Instant};
use tempfile::TempDir;

/// The limit of each wait whose length is not under test.
pub(super) const SOON: Duration = Duration::from_secs(60);
/// Small files keep a node's directory quick to create and to copy.
const NODE_FLAGS: &str = "--editlog-bytes 4MiB --reserve-bytes 4MiB";
const LARGE_KEYS: [&str; 3] = ["large-1", "large-2", "large-3"];
const LARGE_BYTES: usize = 4096;

/// Repeats `check` until it succeeds, and prints the time. Unlike [`redoubt_tests::eventually`], it never waits beyond `limit`.
pub(super) async fn within<T, E, F>(limit: Duration, event: &str, mut check: impl FnMut() -> F) -> T
where
    E: Display,
    F: Future<Output = Result<T, E>>,
{
    let (began, mut failure) = (Instant::now(), "no answer came".to_owned());
    let attempts = async {
        loop {
            match check().await {
                Ok(value) => return value,
                Err(error) => failure = error.to_string(),
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    };
    let result = tokio::time::timeout(limit, attempts).await;
    let value = result.unwrap_or_else(|_| panic!("waited {limit:?} for {event}: {failure}"));
    println!("{event} after {:.1?}", began.elapsed());
    value
}

/// The leading node and its Raft term. Two equal values show that no other node has led between them.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Leader {
    pub(super) node: usize,
    term: u64,
}

/// A problem, as `redoubt health` prints it.
#[derive(Clone, Debug, Deserialize)]
pub(super) struct Problem {
    pub(super) kind: String,
    pub(super) message: String,
    pub(super) remedy: String,
}

/// The programs of one journal. Dropping the handle kills them.
pub(super) struct Cluster {
    /// One client that sends each write after the reply to the last one, and one client that reads.
    pub(super) writers: TokenWriters,
    pub(super) client: Client,
    pub(super) nodes: Vec<Process>,
    pub(super) addresses: Vec<String>,
    journal: &'static str,
    /// The port of the cell that served first. That cell forwards its clients once the other cell serves.
    port: u16,
    has_large_values: bool,
    pub(super) cells: Vec<CellProcesses>,
    // This field is dropped last, because the nodes of a failed test print their logs from this directory.
    dir: TempDir,
}

impl Cluster {
    /// Builds the network, and starts a node on each host. The test must run in a private network.
    pub(super) async fn on_hosts(hosts: &[Host], journal: &'static str) -> Cluster {
        net::build_with(hosts);
        net::limit_packets(hosts);
        let place = |host: &Host| (format!("{IP} netns exec {}", host.name), host.address());
        Cluster::start(hosts.iter().map(place).collect(), journal, &[]).await
    }

    /// Starts three nodes on loopback, with extra environment variables.
    pub(super) async fn on_loopback(env: &[(&'static str, String)]) -> Cluster {
        Cluster::start(vec![(String::new(), "127.0.0.1".to_owned()); 3], "default", env).await
    }

    /// Each place is the command that enters a node's namespace, and the node's IP address. Returns once the verdict is `well`.
    async fn start(
        places: Vec<(String, String)>,
        journal: &'static str,
        env: &[(&'static str, String)],
    ) -> Cluster {
        let dir = tempfile::tempdir().unwrap();
        let (mut nodes, mut addresses) = (Vec::new(), Vec::new());
        for (node, (namespace, ip)) in places.iter().enumerate() {
            let (launcher, port) = (Launcher::new(dir.path()).namespace(namespace).ip(ip), free_port());
            let mut process = launcher.node(&Cluster::name(node), port, NODE_FLAGS);
            process.env.extend_from_slice(env);
            process.start();
            nodes.push(process);
            addresses.push(format!("{ip}:{port}"));
        }
        let endpoints = addresses.join(",");
        succeeded(admin(&endpoints, "bootstrap").await);
        if journal != "default" {
            succeeded(admin(&endpoints, &format!("journal create {journal}")).await);
        }
        let mut cells = Vec::new();
        for name in ["cell-1", "cell-2"] {
            let mut cell = CellPlan::new(name, &endpoints).journal(journal).in_temp_dir();
            let address = cell.address();
            cell.proxy.set_flag("--advertise", address);
            cell.start().await;
            cells.push(cell);
        }
        wait_until_well(&endpoints, journal).await;
        let client = journal_client(&addresses, journal);
        let writer = client.describe(SOON).await.unwrap().writer.holder_name;
        let port = cells.iter().find(|cell| cell.name == writer).unwrap().port;
        let cluster = Cluster {
            writers: TokenWriters::start(port, 1, "lasting"),
            client,
            nodes,
            addresses,
            journal,
            port,
            has_large_values: false,
            cells,
            dir,
        };
        cluster.wait_for_writes(SOON).await;
        cluster
    }

    pub(super) fn name(node: usize) -> String {
        format!("journal-{}", node + 1)
    }

    pub(super) fn data_dir(&self, node: usize) -> PathBuf {
        self.dir.path().join(Cluster::name(node))
    }

    /// Returns all nodes except `node`.
    pub(super) fn others(&self, node: usize) -> Vec<usize> {
        (0..self.nodes.len()).filter(|other| *other != node).collect()
    }

    /// Runs `redoubt LINE` against all nodes.
    pub(super) async fn admin(&self, line: &str) -> (i32, String, String) {
        admin(&self.addresses.join(","), line).await
    }

    pub(super) async fn problems(&self) -> Vec<Problem> {
        problems(&self.addresses.join(","), self.journal).await
    }

    pub(super) async fn wait_until_well(&self) {
        wait_until_well(&self.addresses.join(","), self.journal).await;
    }

    /// Waits for a leader that a quorum confirms.
    pub(super) async fn leader(&self) -> Leader {
        within(SOON, "a leader", || self.find_leader()).await
    }

    async fn find_leader(&self) -> Result<Leader, Box<dyn Error>> {
        let described = self.client.describe(Duration::from_secs(10)).await?;
        let address = described.leader.ok_or("no node knows a leader")?;
        let node = self.addresses.iter().position(|it| *it == address).unwrap();
        let mut catalog = CatalogClient::connect(format!("http://{address}")).await?;
        let listed = catalog.list_journals(ListJournalsRequest::default()).await?;
        let mut journals = listed.into_inner().journals.into_iter();
        let copy = journals.find(|it| it.name == self.journal).and_then(|it| it.copy);
        let term = copy
            .filter(|it| it.role == "leader")
            .ok_or("the leader has just changed")?
            .term;
        Ok(Leader { node, term })
    }

    /// Waits for three more acknowledged writes. Only the first of them can have been sent before this call.
    pub(super) async fn wait_for_writes(&self, limit: Duration) {
        let before = self.writers.acked();
        within(limit, "three acknowledged writes", || async {
            let count = self.writers.acked() - before;
            ensure(count >= 3, format!("{count} were acknowledged"))
        })
        .await;
    }

    /// Writes values that need large packets, one after the other, until one connection has all of them acknowledged.
    pub(super) async fn write_large_values(&mut self, limit: Duration) {
        let (port, value) = (self.port, "x".repeat(LARGE_BYTES));
        within(limit, "acknowledged writes of large values", || async {
            let mut conn = try_connect(port).await?;
            for key in LARGE_KEYS {
                try_exec(&mut conn, ("SET", key, &value)).await?;
            }
            Ok::<(), redis::RedisError>(())
        })
        .await;
        self.has_large_values = true;
    }

    /// Asserts that writes still go on, and that a server rebuilt from the leader's journal has every acknowledged write.
    pub(super) async fn assert_nothing_lost(self) {
        self.wait_for_writes(SOON).await;
        let leader = self.leader().await.node;
        let outcome = self.writers.stop().await;
        let fresh = Server::start(&[]).await;
        let rebuild = format!("rebuild --journal {} --into {}", self.journal, fresh.address());
        succeeded(admin(&self.addresses[leader], &rebuild).await);
        let mut conn = fresh.connect().await;
        outcome.assert_kept_by(&mut conn).await;
        if self.has_large_values {
            for key in LARGE_KEYS {
                let len: usize = query(&mut conn, ("STRLEN", key)).await;
                assert_eq!(len, LARGE_BYTES, "{key} was acknowledged and lost");
            }
        }
    }
}

async fn admin(endpoints: &str, line: &str) -> (i32, String, String) {
    redoubt(&words_of(&format!("{line} --endpoints {endpoints}"))).await
}

/// Returns the verdict's problems in order, except the warning that nodes on other hosts have no TLS.
async fn problems(endpoints: &str, journal: &str) -> Vec<Problem> {
    let (_, out, err) = admin(endpoints, &format!("health --output json --journal {journal}")).await;
    let survey: serde_json::Value = serde_json::from_str(&out).expect(&err);
    let mut problems =
        Vec::<Problem>::deserialize(&survey["journals"][0]["verdict"]["problems"]).expect(&out);
    problems.retain(|it| !it.message.starts_with("Any host that reaches"));
    problems
}

async fn wait_until_well(endpoints: &str, journal: &str) {
    within(SOON, "the verdict `well`", || async {
        let problems = problems(endpoints, journal).await;
        ensure(problems.is_empty(), format!("the problems are {problems:#?}"))
    })
    .await;
}
