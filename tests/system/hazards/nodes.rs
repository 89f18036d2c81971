//! Tests H6 with real processes: a node that lost its disk is a new node, and a cluster is bootstrapped only once.

use bytes::BytesMut;
use redoubt_proto::v1;
use redoubt_proto::v1::cluster_client::ClusterClient;
use redoubt_resp::stream::encode_command;
use redoubt_tests::{
    Component, DevCluster, Options, Program, Server, TokenWriters, append_start, eventually, free_address,
    journal_client, read_journal_bytes, redoubt, succeeded, wait_equal,
};
use redoubt_types::{HolderId, WallTime};
use std::time::{Duration, Instant};

const SOON: Duration = Duration::from_secs(10);
/// Long enough for three elections.
const ELECTIONS: Duration = Duration::from_secs(10);

async fn identify(address: &str) -> v1::IdentifyResponse {
    eventually(address, SOON, || async {
        let mut node = ClusterClient::connect(format!("http://{address}"))
            .await
            .map_err(|e| e.to_string())?;
        let response = node.identify(v1::IdentifyRequest {}).await;
        response
            .map(|response| response.into_inner())
            .map_err(|e| e.to_string())
    })
    .await
}

/// Sends a bootstrap request to one node. Returns the message if the node refuses.
async fn send_bootstrap(address: &str, request: &v1::BootstrapRequest) -> Option<String> {
    let mut node = ClusterClient::connect(format!("http://{address}"))
        .await
        .expect("the node listens");
    let response = node.bootstrap(request.clone()).await.expect("an answer");
    response.into_inner().refused.map(|r| r.message)
}

/// Asserts that, for the time of three elections, no node leads or confirms a tail, and no write is acknowledged.
async fn assert_no_quorum(cluster: &DevCluster, tokens: &TokenWriters) {
    let (journal, acked) = (cluster.journal(), tokens.acked());
    let end = Instant::now() + ELECTIONS;
    while Instant::now() < end {
        for (node, status) in journal.status().await {
            let Ok(status) = status else { continue };
            assert_ne!(status.role, "leader", "{node} leads");
            let confirmed = status.description.is_some_and(|d| d.confirmed);
            assert!(!confirmed, "{node} found a quorum");
        }
        assert_eq!(tokens.acked(), acked, "a write was acknowledged without a quorum");
        tokio::time::sleep(Duration::from_millis(100)).await;
    }
}

/// The role of each journal node in the scenario.
struct NodeRoles {
    /// The node that loses its disk and returns.
    wiped: Component,
    /// The node that misses some entries while the other two nodes commit them. Later, only this node and the wiped node are running.
    lagging: Component,
    /// The node that has all entries and dies.
    dying: Component,
}

impl NodeRoles {
    /// Assigns the roles. `lagging_is_leader` says whether the lagging node is the current leader.
    async fn assign(cluster: &DevCluster, lagging_is_leader: bool) -> NodeRoles {
        let leader = cluster.leader().await;
        let (mut leading, mut following): (Vec<_>, Vec<_>) = cluster
            .components_of_kind("journal")
            .into_iter()
            .partition(|j| j.name == leader);
        let mut next = |leads: bool| if leads { leading.pop() } else { following.pop() };
        NodeRoles {
            lagging: next(lagging_is_leader).expect("a node that lags"),
            dying: next(!lagging_is_leader).expect("a node that dies"),
            wiped: next(false).expect("a node that is wiped"),
        }
    }

    /// Returns the endpoints of the wiped node and the lagging node.
    fn remaining_endpoints(&self) -> String {
        format!("{},{}", self.wiped.address, self.lagging.address)
    }
}

/// Runs this scenario: two nodes commit entries that the third lacks. One of the two restarts without its data, and the other dies. The
/// third node then restarts, and `attempt_repair` tries to repair the cluster as an administrator would.
async fn a_wiped_node_returns_while_a_peer_dies(
    lagging_is_leader: bool,
    attempt_repair: impl AsyncFn(&NodeRoles),
) {
    let mut cluster = DevCluster::start(Options::default()).await;
    let tokens = TokenWriters::start(cluster.port("proxy-1"), 4, "h06");
    tokens.wait_for_progress(50, SOON).await;
    let roles = NodeRoles::assign(&cluster, lagging_is_leader).await;
    let (wiped, lagging, dying) = (&roles.wiped, &roles.lagging, &roles.dying);
    // If the lagging node is the leader, the test checks that this node does not resume as leader after a restart. That check needs the
    // node's disk to still name the node as leader, which openraft records in the stored vote. A clean stop would hand over the leadership
    // and change that vote. So kill the node before `stop` can stop it cleanly.
    cluster.kill(&lagging.name);
    cluster.dev("stop", &lagging.name).await;
    tokens.wait_for_progress(100, Duration::from_secs(30)).await;
    let old = identify(&wiped.address).await;

    cluster.kill(&wiped.name);
    cluster.dev("stop", &wiped.name).await;
    let data = cluster.dir.join(&wiped.name).join("data");
    std::fs::remove_dir_all(data).expect("a data directory");
    cluster.dev("start", &wiped.name).await;
    let new = identify(&wiped.address).await;
    assert_eq!((&new.name, &new.address), (&old.name, &old.address));
    cluster.kill(&dying.name);
    cluster.dev("stop", &dying.name).await;
    cluster.dev("start", &lagging.name).await;
    identify(&lagging.address).await;
    attempt_repair(&roles).await;
    assert_no_quorum(&cluster, &tokens).await;
    assert_ne!(
        new.node_id, old.node_id,
        "an empty disk has the identity of what was lost"
    );

    // The dead node has all entries. Together with the lagging node it is a majority of the original three.
    cluster.dev("start", &dying.name).await;
    tokens.wait_for_progress(100, Duration::from_secs(60)).await;
    let outcome = tokens.stop().await;
    let fresh = Server::start(&[]).await;
    let endpoints = format!("{},{}", lagging.address, dying.address);
    let (code, out, err) = redoubt(&["rebuild", "--endpoints", &endpoints, "--into", &fresh.address()]).await;
    assert_eq!(code, 0, "redoubt rebuild: {out}{err}");
    let mut fresh = fresh.connect().await;
    outcome.assert_kept_by(&mut fresh).await;
    wait_equal(&mut cluster.connect("master-1").await, &mut fresh).await;
    cluster.down().await;
}

#[tokio::test]
async fn h06_a_wiped_node_is_not_counted_and_not_bootstrapped_again() {
    // The lagging node is the leader when it is killed. So this test also checks that the node does not resume as leader when it restarts.
    a_wiped_node_returns_while_a_peer_dies(true, async |roles| {
        let (code, out, err) = redoubt(&["bootstrap", "--endpoints", &roles.remaining_endpoints()]).await;
        assert_eq!(code, 1, "{out}{err}");
        let named = err.contains(&format!("`{}`", roles.wiped.name));
        assert!(named && err.contains("wiped or replaced"), "{err}");
    })
    .await;
}

#[tokio::test]
async fn h06_a_wiped_node_bootstrapped_by_hand_has_no_vote_in_the_old_cluster() {
    a_wiped_node_returns_while_a_peer_dies(false, async |roles| {
        // Force a bootstrap of the same cluster, with the new node id in place of the old one.
        let new = identify(&roles.wiped.address).await;
        let known = identify(&roles.lagging.address).await;
        let mut members = known.members.clone();
        for member in members.iter_mut().filter(|m| m.name == new.name) {
            member.node_id = new.node_id;
        }
        members.sort_by_key(|m| m.node_id);
        let request = v1::BootstrapRequest {
            cluster_id: known.cluster_id.expect("a cluster"),
            replid: known.replid.expect("a replid"),
            members,
        };
        assert_eq!(send_bootstrap(&roles.wiped.address, &request).await, None);
    })
    .await;
}

/// Starts a single journal node.
fn node(dir: &std::path::Path, name: &str, address: &str) -> Program {
    let data = dir.join(name);
    let data = data.to_string_lossy().into_owned();
    let log = dir.join(format!("{name}.log"));
    let args = ["--name", name, "--listen", address, "--dir", &data];
    Program::start("redoubt-journal", &args, &log)
}

#[tokio::test]
async fn h06_an_interrupted_bootstrap_is_completed_with_the_same_identity() {
    let dir = tempfile::tempdir().unwrap();
    let addresses: Vec<_> = (0..3).map(|_| free_address()).collect();
    let names = ["n1", "n2", "n3"];
    let mut nodes: Vec<_> = names
        .iter()
        .zip(&addresses)
        .map(|(n, a)| Some(node(dir.path(), n, a)))
        .collect();
    let mut members = Vec::new();
    for address in &addresses {
        let response = identify(address).await;
        assert_eq!(response.cluster_id, None);
        members.push(v1::Member {
            node_id: response.node_id,
            name: response.name,
            address: response.address,
        });
    }
    members.sort_by_key(|m| m.node_id);
    let first_request = v1::BootstrapRequest {
        cluster_id: "ab".repeat(16),
        replid: "c".repeat(40),
        members,
    };
    // Only one of the three nodes gets the request. That node is then killed and restarted.
    assert_eq!(send_bootstrap(&addresses[1], &first_request).await, None);
    nodes[1].take().expect("it runs").kill().await;
    nodes[1] = Some(node(dir.path(), names[1], &addresses[1]));

    let endpoints = addresses.join(",");
    for _ in 0..2 {
        let out = succeeded(redoubt(&["bootstrap", "--endpoints", &endpoints]).await);
        assert!(
            out.contains(&first_request.cluster_id),
            "another cluster was begun: {out}"
        );
    }
    for address in &addresses {
        let response = identify(address).await;
        assert_eq!(
            response.cluster_id.as_ref(),
            Some(&first_request.cluster_id),
            "{address}"
        );
        assert_eq!(response.replid.as_ref(), Some(&first_request.replid), "{address}");
        assert_eq!(response.members, first_request.members, "{address}");
    }
    assert_one_journal(&addresses, &first_request.replid).await;
    for node in nodes.into_iter().flatten() {
        node.kill().await;
    }
}

/// Asserts that the nodes form one journal that begins under `replid`. It appends one write, and checks that each node serves it.
async fn assert_one_journal(addresses: &[String], replid: &str) {
    let journal = journal_client(addresses, "default");
    let holder = HolderId::new(7).unwrap();
    let grant = journal
        .acquire(holder, "test", Duration::from_secs(10), Duration::from_secs(30))
        .await;
    let grant = grant.expect("an epoch");
    assert_eq!(grant.epoch.get(), 1);
    assert_eq!(grant.lineage.last().replid.to_string(), replid);
    let mut bytes = BytesMut::new();
    encode_command(&[b"SET", b"k", b"v"], &mut bytes);
    let bytes = bytes.freeze();
    let mut appender = journal.appender(append_start(&grant));
    appender.push(bytes.clone(), WallTime::from_ms(1));
    appender.next().await.expect("an append");
    for address in addresses {
        let node = journal_client(std::slice::from_ref(address), "default");
        assert!(read_journal_bytes(&node).await == bytes, "{address}");
    }
}
