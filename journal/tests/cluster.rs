//! Runs journal nodes in this process, on loopback.
#![allow(
    unreachable_pub,
    dead_code,
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "shared by several test binaries, each of which uses a part; what fails here fails a test"
)]

pub mod power;
pub mod writer;

use redoubt_env::ports::free_address;
use redoubt_env::{Env, Task};
use redoubt_journal::compaction::Retention;
use redoubt_journal::config::{NodeConfig, NodeError};
use redoubt_journal::raft::CheckpointEvery;
use redoubt_journal::server;
use redoubt_journal::storage::Options;
use redoubt_proto::v1;
use redoubt_proto::v1::cluster_client::ClusterClient;
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_test_server::eventually;
use redoubt_types::{Chain, payload_crc};
use std::path::Path;
use std::time::Duration;
use tokio::sync::oneshot;
use tonic::transport::Channel;

pub const REPLID: &str = "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa";
pub const RUN_ID: &str = "cccccccccccccccccccccccccccccccccccccccc";
/// The longest time that an awaited event takes on an idle machine.
pub const SOON: Duration = Duration::from_secs(20);

/// Returns a node's entry for a list of members.
pub async fn member(client: &mut ClusterClient<Channel>) -> v1::Member {
    let id = message(client.identify(v1::IdentifyRequest {})).await;
    v1::Member {
        node_id: id.node_id,
        name: id.name,
        address: id.address,
    }
}

/// Returns the request that bootstraps the cluster `cluster_id` with `members`.
pub fn first_membership(cluster_id: &str, mut members: Vec<v1::Member>) -> v1::BootstrapRequest {
    members.sort_by_key(|m| m.node_id);
    v1::BootstrapRequest {
        cluster_id: cluster_id.to_owned(),
        replid: REPLID.into(),
        members,
    }
}

/// Returns the settings that the tests' nodes have in common.
pub fn node_config(name: &str, address: &str, dir: &Path) -> NodeConfig {
    NodeConfig {
        checkpoint_every: CheckpointEvery {
            entries: 8,
            bytes: 4096,
        },
        ..NodeConfig::new(name.to_owned(), address.to_owned(), dir.to_owned())
    }
}

/// Awaits a gRPC call that must succeed, and returns its message.
pub async fn message<T>(call: impl Future<Output = tonic::Result<tonic::Response<T>>>) -> T {
    call.await.unwrap().into_inner()
}

pub struct RunningNode {
    pub address: String,
    stop: Option<oneshot::Sender<()>>,
    task: Option<Task<Result<(), NodeError>>>,
}

impl RunningNode {
    async fn start(env: &Env, name: &str, dir: &Path, address: String, retention: Retention) -> RunningNode {
        let config = NodeConfig {
            storage: Options {
                editlog_bytes: 1 << 20,
                zero_ahead_bytes: 1 << 16,
                scrub_every: Duration::from_secs(1),
                ..Options::default()
            },
            retention,
            ..node_config(name, &address, dir)
        };
        let (stop, stopped) = oneshot::channel::<()>();
        let run = server::start(env.clone(), config, Box::pin(async move { drop(stopped.await) }));
        let node = RunningNode {
            address,
            stop: Some(stop),
            task: Some(env.spawn(run)),
        };
        node.wait_listening().await;
        node
    }

    async fn wait_listening(&self) {
        let connect = || tokio::net::TcpStream::connect(&self.address);
        eventually("a listening node", SOON, connect).await;
    }

    /// Stops the node gracefully.
    pub async fn stop(&mut self) {
        drop(self.stop.take());
        if let Some(task) = self.task.take() {
            task.await.expect("the node panicked").expect("the node failed");
        }
    }

    pub async fn journal(&self) -> JournalClient<Channel> {
        JournalClient::connect(format!("http://{}", self.address))
            .await
            .unwrap()
    }

    pub async fn cluster(&self) -> ClusterClient<Channel> {
        ClusterClient::connect(format!("http://{}", self.address))
            .await
            .unwrap()
    }
}

/// Three nodes that form one cluster.
pub struct Trio {
    pub env: Env,
    pub nodes: Vec<RunningNode>,
    pub dirs: Vec<tempfile::TempDir>,
    pub cluster_id: String,
    pub retention: Retention,
}

impl Trio {
    pub async fn start() -> Trio {
        Self::start_with(Retention::default()).await
    }

    /// Starts node `i` again, on its directory and at its address.
    pub async fn start_again(&mut self, i: usize) {
        let (dir, address) = (self.dirs[i].path(), self.nodes[i].address.clone());
        self.nodes[i] = RunningNode::start(&self.env, &format!("n{i}"), dir, address, self.retention).await;
    }

    /// Stops and starts the nodes, one at a time.
    pub async fn restart_each(&mut self) {
        for i in 0..3 {
            self.nodes[i].stop().await;
            self.start_again(i).await;
        }
    }

    pub async fn stop_all(&mut self) {
        for node in &mut self.nodes {
            node.stop().await;
        }
    }

    /// Asserts that every node serves exactly `stream`.
    pub async fn assert_all_serve(&self, stream: &[u8]) {
        for node in &self.nodes {
            let served = bytes(&tail(node, 0).await);
            assert!(served == stream, "{} serves something else", node.address);
        }
    }

    pub async fn start_with(retention: Retention) -> Trio {
        Self::start_in(Env::real(), retention).await
    }

    pub async fn start_in(env: Env, retention: Retention) -> Trio {
        let mut trio = Trio {
            env: env.clone(),
            nodes: Vec::new(),
            dirs: Vec::new(),
            cluster_id: "ab".repeat(16),
            retention,
        };
        for i in 0..3 {
            let dir = tempfile::tempdir().unwrap();
            let node =
                RunningNode::start(&env, &format!("n{i}"), dir.path(), free_address(), retention).await;
            trio.nodes.push(node);
            trio.dirs.push(dir);
        }
        let request = trio.bootstrap_request().await;
        for node in &trio.nodes {
            let response = message(node.cluster().await.bootstrap(request.clone())).await;
            assert_eq!(response.refused, None);
        }
        trio
    }

    pub async fn bootstrap_request(&self) -> v1::BootstrapRequest {
        let mut members = Vec::new();
        for node in &self.nodes {
            members.push(member(&mut node.cluster().await).await);
        }
        first_membership(&self.cluster_id, members)
    }

    /// Asks each node in turn until one grants an epoch. Returns that node's index and the grant.
    pub async fn acquire(&self, holder: u64) -> (usize, v1::Grant) {
        use v1::acquire_writer_response::Outcome;
        let ask_all = || async {
            let mut last = String::new();
            for (i, node) in self.nodes.iter().enumerate() {
                let request = v1::AcquireWriterRequest {
                    journal: "default".into(),
                    holder,
                    holder_name: "test".into(),
                    lease_ms: 500,
                    ..Default::default()
                };
                let Ok(mut client) = JournalClient::connect(format!("http://{}", node.address)).await else {
                    continue;
                };
                let response = client.acquire_writer(request).await;
                match response.map(|r| r.into_inner().outcome) {
                    Ok(Some(Outcome::Grant(grant))) => return Ok((i, grant)),
                    other => last = format!("{other:?}"),
                }
            }
            Err(last)
        };
        eventually("a grant", SOON, ask_all).await
    }
}

/// Returns a valid append request.
pub fn append(epoch: u64, replid: &str, start: u64, chain: Chain, payload: &[u8]) -> v1::AppendRequest {
    v1::AppendRequest {
        request_id: start,
        journal: "default".into(),
        entry: Some(v1::Entry {
            epoch,
            replid: replid.into(),
            start,
            chain: chain.get(),
            payload: bytes::Bytes::copy_from_slice(payload),
            payload_crc: payload_crc(payload),
            captured_wall_ms: 1,
        }),
        ..Default::default()
    }
}

/// Sends `requests` on one stream and collects the responses.
pub async fn send(node: &RunningNode, requests: Vec<v1::AppendRequest>) -> Vec<v1::AppendResponse> {
    let n = requests.len();
    let stream = futures_util::stream::iter(requests);
    let mut responses = node.journal().await.append(stream).await.unwrap().into_inner();
    let mut all = Vec::new();
    while all.len() < n {
        match responses.message().await.unwrap() {
            Some(response) => all.push(response),
            None => break,
        }
    }
    all
}

/// Sends one request and returns its [`outcome`].
pub async fn send_one(node: &RunningNode, request: v1::AppendRequest) -> Result<(u64, bool), v1::Reason> {
    outcome(&send(node, vec![request]).await[0])
}

/// If the entry was admitted, returns its end offset and whether it was a duplicate. If the entry was refused, returns the reason.
pub fn outcome(response: &v1::AppendResponse) -> Result<(u64, bool), v1::Reason> {
    use v1::append_response::Outcome;
    match response.outcome.as_ref().unwrap() {
        Outcome::Admitted(a) => Ok((a.end, a.duplicate)),
        Outcome::Refused(r) => Err(r.reason()),
    }
}

/// Returns all events that a node serves from offset `from` to its confirmed tail. Retries while the node is not ready. After a start, a
/// node is not ready until it knows a leader.
pub async fn tail(node: &RunningNode, from: u64) -> Vec<v1::TailResponse> {
    let read = || async {
        let request = v1::TailRequest {
            start: None,
            journal: "default".into(),
            from,
            ..Default::default()
        };
        let mut events = node.journal().await.tail(request).await.unwrap().into_inner();
        let mut all = Vec::new();
        while let Some(event) = events.message().await.unwrap() {
            all.push(event);
        }
        match all.first().and_then(|e| e.event.as_ref()) {
            Some(v1::tail_response::Event::Refused(r)) if r.reason() == v1::Reason::NotReady => {
                Err(format!("{}: {r:?}", node.address))
            }
            _ => Ok(all),
        }
    };
    eventually("a ready node", SOON, read).await
}

/// Returns the stream bytes in `events`.
pub fn bytes(events: &[v1::TailResponse]) -> Vec<u8> {
    let mut all = Vec::new();
    for event in events {
        if let Some(v1::tail_response::Event::Entry(e)) = &event.event {
            all.extend_from_slice(&e.entry.as_ref().unwrap().payload);
        }
    }
    all
}
