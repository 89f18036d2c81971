//! Tests that stalled readers can't make a node exceed its memory budget for readers. They must also not delay other readers or the writer.

use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_proto::v1::{TailRequest, TailResponse};
use redoubt_tests::{Cell, NodeSet, RawClient, Usage, connect, contains, read_journal_bytes, wait_for_log};
use std::time::Duration;
use tonic::Streaming;
use tonic::transport::{Channel, Endpoint};

const SOON: Duration = Duration::from_secs(10);
const MIB: u64 = 1024 * 1024;
const VALUE_BYTES: usize = 4 << 20;
/// The nodes' flags. They turn the cache off, so each tail request reads its own copy of the records.
const FLAGS: &str = "--editlog-bytes 4MiB --reserve-bytes 8MiB --cache-bytes 0 --reader-memory-bytes 16MiB";

/// Opens a connection on which the node can send little more than the first message of each stream.
async fn narrow_connection(address: &str) -> JournalClient<Channel> {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    JournalClient::new(endpoint.initial_stream_window_size(1024).connect().await.unwrap())
}

/// Opens a tail that is never read. Returns `None` if the node has refused the tail or closed its connection.
async fn unread_tail(client: &mut JournalClient<Channel>) -> Option<Streaming<TailResponse>> {
    let request = TailRequest {
        follow: true,
        ..TailRequest::default()
    };
    Some(client.tail(request).await.ok()?.into_inner())
}

/// Encodes an HTTP/2 frame.
fn frame(kind: u8, flags: u8, stream: u32, body: &[u8]) -> Vec<u8> {
    [
        &(body.len() as u32).to_be_bytes()[1..],
        &[kind, flags],
        &stream.to_be_bytes(),
        body,
    ]
    .concat()
}

/// Opens large HTTP/2 flow-control windows, starts `calls` tail requests, and sends `body` in each. The socket is never read after that.
async fn raw_tails(address: &str, calls: u32, body: &[u8], is_whole: bool) -> RawClient {
    const DATA: u8 = 0;
    const HEADERS: u8 = 1;
    const SETTINGS: u8 = 4;
    const WINDOW_UPDATE: u8 = 8;
    const ACK: u8 = 1;
    const END_HEADERS: u8 = 4;
    // These HPACK headers encode the method POST, the scheme http, and the path as a literal.
    let head = b"\x83\x86\x04\x18/redoubt.v1.Journal/Tail";
    let port = address.rsplit(':').next().unwrap().parse().unwrap();
    let mut connection = RawClient::connect_with_small_buffer(port).await;
    let mut bytes = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n".to_vec();
    bytes.extend(frame(SETTINGS, 0, 0, &[0, 4, 64, 0, 0, 0]));
    bytes.extend(frame(WINDOW_UPDATE, 0, 0, &[64, 0, 0, 0]));
    connection.send_bytes(&bytes).await;
    // Wait until the node has enlarged its own flow-control window. Only then may this client send large frames.
    let mut greeting = Vec::new();
    while !contains(&greeting, &frame(WINDOW_UPDATE, 0, 0, &[0; 4])[..9]) {
        let more = connection.read(SOON).await.filter(|bytes| !bytes.is_empty());
        greeting.extend(more.expect("the node's greeting"));
    }
    let mut bytes = frame(SETTINGS, ACK, 0, &[]);
    for stream in (0..calls).map(|call| 2 * call + 1) {
        bytes.extend(frame(HEADERS, END_HEADERS, stream, head));
        bytes.extend(frame(DATA, u8::from(is_whole), stream, body));
    }
    connection.send_bytes(&bytes).await;
    connection
}

/// Three nodes whose journal holds one large value.
struct LoadedCluster {
    cell: Cell,
    nodes: NodeSet,
    memory_before: u64,
}

impl LoadedCluster {
    async fn start() -> LoadedCluster {
        let nodes = NodeSet::start(FLAGS).await;
        let cell = Cell::start(&nodes, "default").await;
        cell.wait_until_serving().await;
        let mut loaded = LoadedCluster {
            cell,
            nodes,
            memory_before: 0,
        };
        loaded.write_and_read(1).await;
        loaded.memory_before = loaded.memory();
        loaded
    }

    fn memory(&self) -> u64 {
        Usage::of_processes(&[self.nodes.program(0).pid()]).memory_bytes
    }

    /// Writes another value. Then reads the whole journal from the first node, and checks that it is large enough to hold `values` values.
    async fn write_and_read(&self, values: usize) {
        let mut set = redis::cmd("SET");
        set.arg("key").arg(vec![b'x'; VALUE_BYTES]);
        set.exec_async(&mut connect(self.cell.port).await).await.unwrap();
        assert!(
            read_journal_bytes(&self.nodes.client_at(0, "default"))
                .await
                .len()
                > values * VALUE_BYTES
        );
    }

    /// Checks that the first node has closed connections to keep within its budget, uses little memory, and serves other clients.
    async fn assert_within_budget(&self) {
        self.write_and_read(2).await;
        let grown = self.memory().saturating_sub(self.memory_before) / MIB;
        assert!(grown < 64, "stalled readers take {grown} MiB");
        wait_for_log("readers have used up their memory", SOON, || {
            self.nodes.program(0).log()
        })
        .await;
    }
}

#[tokio::test]
async fn unread_tails_stay_within_the_budget_and_others_are_served() {
    let loaded = LoadedCluster::start().await;
    let (address, mut unread) = (loaded.nodes.address(0), Vec::new());
    let mut shared = narrow_connection(address).await;
    for _ in 0..150 {
        unread.push(unread_tail(&mut shared).await);
        unread.push(unread_tail(&mut narrow_connection(address).await).await);
    }
    loaded.assert_within_budget().await;
}

#[tokio::test]
async fn unread_sockets_stay_within_the_budget_and_others_are_served() {
    let (loaded, mut unread) = (LoadedCluster::start().await, Vec::new());
    for _ in 0..10 {
        unread.push(raw_tails(loaded.nodes.address(0), 30, &[0; 5], true).await);
    }
    loaded.assert_within_budget().await;
}

#[tokio::test]
async fn unfinished_requests_stay_within_the_budget_and_others_are_served() {
    let (loaded, mut unfinished) = (LoadedCluster::start().await, Vec::new());
    // Half of a message of 1 MiB.
    let half = [&[0, 0, 16, 0, 0], &vec![0; 512 * 1024][..]].concat();
    for _ in 0..20 {
        unfinished.push(raw_tails(loaded.nodes.address(0), 10, &half, false).await);
    }
    loaded.assert_within_budget().await;
}
