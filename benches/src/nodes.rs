//! Runs journal nodes and cells as processes, appends to nodes, and counts a journal's appends.

use redoubt_client::{Client, TailEvent};
use redoubt_env::Env;
use redoubt_proto::v1;
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_tests::{CellPlan, CellProcesses, Launcher, Process, client_config, redoubt, succeeded};
use redoubt_types::{Chain, HolderId, JournalName, Offset, payload_crc};
use std::collections::VecDeque;
use std::time::{Duration, Instant};
use tempfile::TempDir;
use tokio::sync::mpsc;
use tonic::Streaming;

/// The longest lease allowed. Every append renews the lease, so no separate renewals disturb the measurement.
const LEASE: Duration = Duration::from_secs(600);
const DEADLINE: Duration = Duration::from_secs(60);
/// The flag of nodes that never compact during a benchmark. A compaction would add to the CPU time of some rounds only.
pub(crate) const NO_COMPACTIONS: &str = "--compact-at-bytes 1024GiB";

/// Returns [`NO_COMPACTIONS`] as an environment variable.
pub(crate) fn no_compactions_variable() -> (&'static str, String) {
    ("REDOUBT_NODE_COMPACT_AT_BYTES", "1024GiB".to_owned())
}

/// Forms a cluster from new nodes. `flags` are separated by spaces.
pub(crate) async fn bootstrap(endpoints: &[String], flags: &str) {
    let line = format!("bootstrap --endpoints {} {flags}", endpoints.join(","));
    succeeded(redoubt(&Vec::from_iter(line.split_whitespace())).await);
}

/// Prepares a cell that does not compact, and whose server has the stock settings for full syncs.
pub(crate) fn plain_cell(plan: CellPlan) -> CellProcesses {
    let mut cell = plan.in_temp_dir();
    cell.replay.add_flags("--compact=off");
    cell.server.remove_flag("--repl-diskless-sync-delay");
    cell
}

/// A journal cluster. Its nodes have no metrics and no list of peers, unlike those of a `NodeSet`.
pub(crate) struct Nodes {
    // This field comes first, so that the programs end before their directory is removed.
    programs: Vec<Process>,
    ports: Vec<u16>,
    dir: TempDir,
}

impl Nodes {
    /// Starts `count` nodes and makes them a cluster.
    pub(crate) async fn start(count: u16, base: u16) -> Nodes {
        Nodes::start_with(count, base, "", "").await
    }

    /// Like [`Nodes::start`], with further flags for the nodes and for `redoubt bootstrap`.
    pub(crate) async fn start_with(count: u16, base: u16, flags: &str, admin_flags: &str) -> Nodes {
        let dir = tempfile::tempdir().expect("a directory");
        let ports = Vec::from_iter((1..=count).map(|i| base + 100 + i));
        let prepare = |port: &u16| Launcher::new(dir.path()).node(&format!("node-{port}"), *port, flags);
        let programs = ports.iter().map(prepare).collect();
        let mut nodes = Nodes { programs, ports, dir };
        nodes.boot();
        bootstrap(&nodes.endpoints(), admin_flags).await;
        nodes
    }

    /// Starts the nodes on their existing directories.
    pub(crate) fn boot(&mut self) {
        self.programs.iter_mut().for_each(Process::start);
    }

    /// Stops the nodes, one after the other.
    pub(crate) async fn stop(&mut self) {
        for program in &mut self.programs {
            program.stop().await;
        }
    }

    /// Drops the nodes' files from the page cache, as a restart of the machine would.
    pub(crate) fn drop_page_cache(&self) {
        for port in &self.ports {
            let dir = self.dir.path().join(format!("node-{port}"));
            for entry in std::fs::read_dir(dir).expect("the node's directory").flatten() {
                if entry.file_type().is_ok_and(|t| t.is_file()) {
                    let file = std::fs::File::open(entry.path()).expect("the node's file");
                    rustix::fs::fadvise(file, 0, None, rustix::fs::Advice::DontNeed)
                        .expect("advice is taken");
                }
            }
        }
    }

    /// Returns the nodes' addresses.
    pub(crate) fn endpoints(&self) -> Vec<String> {
        self.ports.iter().map(|p| format!("127.0.0.1:{p}")).collect()
    }

    /// Returns the name and process id of each node. A node's name is its port.
    pub(crate) fn processes(&self) -> Vec<(String, u32)> {
        let named = self.ports.iter().zip(&self.programs);
        named
            .map(|(port, p)| (port.to_string(), p.program().pid()))
            .collect()
    }

    /// Returns a client of the cluster.
    pub(crate) fn client(&self) -> Client {
        Client::new(Env::real(), client_config(self.endpoints(), "default"))
    }

    /// Acquires a new epoch and returns a writer at the tail.
    pub(crate) async fn writer(&self) -> Writer {
        let client = self.client();
        let holder = HolderId::new(u64::from(std::process::id())).expect("a process id");
        let granted = client.acquire(holder, "bench", LEASE, DEADLINE).await;
        let grant = granted.expect("a quorum grants the epoch");
        let found = client.describe(DEADLINE).await.expect("the journal answers");
        let leader = found.leader.expect("there is a leader");
        let journal = JournalClient::connect(format!("http://{leader}")).await;
        let (requests, stream) = mpsc::channel(1024);
        let stream = futures_util::stream::unfold(stream, |mut rx: mpsc::Receiver<_>| async move {
            Some((rx.recv().await?, rx))
        });
        let responses = journal.expect("the leader listens").append(stream).await;
        Writer {
            leader: leader.rsplit_once(':').expect("host:port").1.to_owned(),
            epoch: grant.epoch.get(),
            replid: grant.lineage.last().replid.to_string(),
            start: grant.position.tail.get(),
            chain: grant.position.tail_chain,
            requests,
            responses: responses.expect("an append stream").into_inner(),
        }
    }
}

/// An append stream to the leader.
pub(crate) struct Writer {
    /// The leader's name in the list of processes.
    pub(crate) leader: String,
    epoch: u64,
    replid: String,
    start: u64,
    chain: Chain,
    requests: mpsc::Sender<v1::AppendRequest>,
    responses: Streaming<v1::AppendResponse>,
}

/// A system that takes entries and acknowledges them in order.
pub(crate) trait Target {
    /// Sends one entry.
    async fn send(&mut self, payload: &bytes::Bytes);
    /// Waits for a response. Returns the number of entries that it acknowledges.
    async fn acknowledged(&mut self) -> u64;
}

impl Target for Writer {
    async fn send(&mut self, payload: &bytes::Bytes) {
        let request = v1::AppendRequest {
            request_id: self.start,
            journal: JournalName::default().as_str().to_owned(),
            entry: Some(v1::Entry {
                epoch: self.epoch,
                replid: self.replid.clone(),
                start: self.start,
                chain: self.chain.get(),
                payload: payload.clone(),
                payload_crc: payload_crc(payload),
                captured_wall_ms: 1,
            }),
            ..Default::default()
        };
        self.start += payload.len() as u64;
        self.chain = self.chain.extend(payload);
        self.requests.send(request).await.expect("the stream goes on");
    }

    async fn acknowledged(&mut self) -> u64 {
        let response = self.responses.message().await.expect("the stream goes on");
        match response.and_then(|a| a.outcome) {
            Some(v1::append_response::Outcome::Admitted(_)) => 1,
            other => panic!("an append was answered with {other:?}"),
        }
    }
}

pub(crate) async fn tail(journal: &Client) -> Result<Offset, String> {
    let described = journal.describe(DEADLINE).await;
    described.map(|d| d.position.tail).map_err(|e| e.to_string())
}

/// Reads the journal from `from` to its tail. Returns the number of transactions, and the number of appends that carried them.
pub(crate) async fn count_appends(journal: &Client, from: Offset) -> Result<(f64, f64), String> {
    let (mut entries, mut transactions, mut appends) = (journal.tail(from, false), 0.0, 0.0);
    loop {
        match entries.next().await.map_err(|e| e.to_string())? {
            TailEvent::Entry(entry) => {
                transactions += f64::from(entry.groups);
                appends += 1.0;
            }
            TailEvent::End => return Ok((transactions, appends)),
            TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
        }
    }
}

/// Returns a SET command of `bytes` bytes.
pub(crate) fn entry(bytes: usize) -> bytes::Bytes {
    let set_command = |value: usize| {
        let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${value}\r\n");
        [head.as_bytes(), &vec![b'x'; value], b"\r\n"].concat()
    };
    // The digits of the value's length count towards the size.
    let value = (0..bytes).rev().find(|value| set_command(*value).len() <= bytes);
    set_command(value.expect("an entry has room for a command")).into()
}

/// The result of a run.
#[derive(Clone, Debug, Default)]
pub(crate) struct AppendStats {
    /// The number of acknowledged entries.
    pub(crate) entries: u64,
    pub(crate) seconds: f64,
    /// The median time from sending an entry to its response.
    pub(crate) p50_ms: f64,
    pub(crate) p99_ms: f64,
}

/// Keeps `depth` entries in flight until `should_stop` returns true. `should_stop` gets the number of entries sent and the elapsed time.
pub(crate) async fn drive(
    target: &mut impl Target,
    payload: &bytes::Bytes,
    depth: usize,
    should_stop: impl Fn(u64, Duration) -> bool,
) -> AppendStats {
    let began = Instant::now();
    let (mut sent, mut in_flight, mut latencies_ms) = (0, VecDeque::new(), Vec::new());
    loop {
        while in_flight.len() < depth && !should_stop(sent, began.elapsed()) {
            in_flight.push_back(Instant::now());
            target.send(payload).await;
            sent += 1;
        }
        if in_flight.is_empty() {
            break;
        }
        for _ in 0..target.acknowledged().await {
            let at = in_flight.pop_front().expect("an answer to an entry");
            latencies_ms.push(at.elapsed().as_secs_f64() * 1e3);
        }
    }
    latencies_ms.sort_by(f64::total_cmp);
    let at = |index: usize| latencies_ms.get(index).copied().unwrap_or_default();
    let quantile = |q: f64| at((latencies_ms.len() as f64 * q) as usize);
    AppendStats {
        entries: sent,
        seconds: began.elapsed().as_secs_f64(),
        p50_ms: quantile(0.5),
        p99_ms: quantile(0.99),
    }
}
