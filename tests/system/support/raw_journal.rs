//! Provides a cluster that is under load, together with gRPC clients for its journal nodes. Tests use the clients to send invalid requests.
#![allow(unreachable_pub, reason = "part of a test binary")]

use redoubt_client::Description;
use redoubt_proto::v1;
use redoubt_proto::v1::Reason;
use redoubt_proto::v1::append_response::Outcome;
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_proto::v1::reports_client::ReportsClient;
use redoubt_tests::{DevCluster, LoadedCluster, Options};
use redoubt_types::payload_crc;
use std::time::Duration;
use tonic::transport::Channel;

pub const SOON: Duration = Duration::from_secs(10);
pub const OTHER_ID: &str = "0123456789abcdef0123456789abcdef01234567";
pub const OTHER_CLUSTER: &str = "0123456789abcdef0123456789abcdef";
pub const SET: &[u8] = b"*3\r\n$3\r\nSET\r\n$5\r\nevil!\r\n$1\r\nv\r\n";

/// How much more memory a process may use during a test than under the background load alone. The limit allows for a few of the largest
/// messages (16 MB each), because a node receives a message before it checks it. It also allows for the proposals that the log keeps in
/// memory.
const GROWTH_BYTES_MAX: u64 = 160 << 20;

/// A cluster in its second epoch or later, with clients of the leader and of one follower.
pub struct RawJournal {
    pub loaded: LoadedCluster,
    pub leader: JournalClient<Channel>,
    /// The leader's service for reports.
    pub reports: ReportsClient<Channel>,
    pub follower: JournalClient<Channel>,
}

async fn journal_at(address: &str) -> JournalClient<Channel> {
    let client = JournalClient::connect(format!("http://{address}")).await;
    client
        .unwrap_or_else(|e| panic!("{address}: {e}"))
        .max_encoding_message_size(usize::MAX)
}

impl RawJournal {
    pub async fn start() -> RawJournal {
        let cluster = DevCluster::start(Options::default()).await;
        cluster.kill_all(&["proxy-1"]).await;
        let loaded = LoadedCluster::with_cluster(cluster, GROWTH_BYTES_MAX).await;
        let leader = loaded.cluster.leader().await;
        let journals = loaded.cluster.components_of_kind("journal");
        let address_of = |leads: bool| {
            let found = journals.iter().find(|j| (j.name == leader) == leads);
            found.expect("a journal node").address.clone()
        };
        RawJournal {
            leader: journal_at(&address_of(true)).await,
            reports: ReportsClient::connect(format!("http://{}", address_of(true)))
                .await
                .unwrap(),
            follower: journal_at(&address_of(false)).await,
            loaded,
        }
    }

    pub async fn describe(&self) -> Description {
        self.loaded.cluster.describe(SOON).await
    }

    /// Returns an append whose fields are all valid at this moment. A test must make it invalid before sending it.
    pub async fn valid_append(&self) -> v1::AppendRequest {
        let description = self.describe().await;
        v1::AppendRequest {
            request_id: 7,
            cluster_id: description.cluster.to_string(),
            journal: "default".into(),
            entry: Some(v1::Entry {
                epoch: description.writer.epoch.expect("a writer").get(),
                replid: description.lineage.last().replid.to_string(),
                start: description.position.pending_end.get(),
                chain: description.position.pending_chain.get(),
                payload: SET.into(),
                payload_crc: payload_crc(SET),
                captured_wall_ms: 1,
            }),
        }
    }

    /// Asserts that the cluster is unaffected and that no refused write was stored.
    pub async fn assert_unaffected(self) {
        self.loaded.assert_unaffected(&["evil!"]).await;
    }
}

/// Asserts that a request was refused for `reason`, with a message.
pub fn assert_refused(case: &str, refused: Option<&v1::Refusal>, reason: Reason) {
    let refused = refused.unwrap_or_else(|| panic!("{case} was not refused"));
    let got = refused.reason();
    assert_eq!(got, reason, "{case}: {}", refused.message);
    assert!(!refused.message.is_empty(), "{case} is refused without a word");
    println!("{case}: {}", refused.message);
}

/// Sends appends on one stream and returns the responses.
pub async fn append(
    journal: &mut JournalClient<Channel>,
    requests: Vec<v1::AppendRequest>,
) -> Vec<v1::AppendResponse> {
    let count = requests.len();
    let stream = futures_util::stream::iter(requests);
    let mut response_stream = journal
        .append(stream)
        .await
        .expect("an append stream")
        .into_inner();
    let mut responses = Vec::new();
    while responses.len() < count {
        let response = tokio::time::timeout(SOON, response_stream.message())
            .await
            .expect("an answer in time");
        responses.push(response.expect("an answer").expect("an answer to each append"));
    }
    responses
}

pub fn refusal_of(response: &v1::AppendResponse) -> Option<&v1::Refusal> {
    match response.outcome.as_ref() {
        Some(Outcome::Refused(refused)) => Some(refused),
        _ => None,
    }
}

/// Sends a valid append after `modify` has changed it, and returns the response.
pub async fn send_modified_append(
    raw_journal: &mut RawJournal,
    modify: impl Fn(&mut v1::AppendRequest),
) -> v1::AppendResponse {
    let mut request = raw_journal.valid_append().await;
    modify(&mut request);
    let responses = append(&mut raw_journal.leader, vec![request]).await;
    assert_eq!(responses[0].request_id, 7);
    responses.into_iter().next().expect("one answer")
}

pub fn entry(request: &mut v1::AppendRequest) -> &mut v1::Entry {
    request.entry.as_mut().expect("an entry")
}

pub fn set_payload(request: &mut v1::AppendRequest, payload: Vec<u8>) {
    entry(request).payload_crc = payload_crc(&payload);
    entry(request).payload = payload.into();
}

/// Returns a copy of `base` after `change` has modified it.
pub fn changed<T: Clone>(base: &T, change: impl FnOnce(&mut T)) -> T {
    let mut copy = base.clone();
    change(&mut copy);
    copy
}
