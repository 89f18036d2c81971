//! The client finds a node that can answer, and fails by its deadline when no node can.

use crate::fake::{CLUSTER, FakeCluster, replid};
use redoubt_client::{Client, ClientConfig, ClientError, Reason, ReplicaReport, WriterError};
use redoubt_env::Env;
use redoubt_env::net::{BoxFuture, Conn, Listener, Net};
use redoubt_proto::v1;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, Epoch, HolderId, LineageStep, Offset};
use std::io;
use std::sync::Arc;
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(60);
const SHORT_DEADLINE: Duration = Duration::from_millis(400);

fn holder(n: u64) -> HolderId {
    HolderId::new(n).unwrap()
}

#[tokio::test]
async fn a_description_comes_from_a_node_that_has_a_quorum() {
    let mut fake = FakeCluster::cluster(3).await;
    fake.change(|s| s.write(b"abc"));
    fake.nodes[0].faults().unconfirmed = true;
    fake.nodes[1].kill().await;
    let found = fake.client().describe(DEADLINE).await.unwrap();
    assert!(found.confirmed);
    assert_eq!((found.node_name.as_str(), found.cluster), ("n2", CLUSTER));
    assert_eq!(found.position.tail, Offset::new(3));
    let found = fake.client().describe_node(&fake.nodes[0].address, true).await;
    assert!(!found.unwrap().confirmed);
}

#[tokio::test]
async fn a_watch_finds_the_writer_through_an_unlisted_leader() {
    let mut fake = FakeCluster::cluster(3).await;
    fake.change(|s| s.leader = Some(2));
    let mut config = fake.config();
    config.endpoints.truncate(1);
    let client = Client::new(fake.env.clone(), config);
    client.describe(DEADLINE).await.unwrap();
    fake.nodes[0].kill().await;
    fake.change(|s| (s.epoch, s.holder) = (7, 1));
    let writer = fake.env.timeout(DEADLINE, client.watch_writer().next()).await;
    assert_eq!(writer.unwrap().epoch, Epoch::new(7));
}

#[tokio::test]
async fn without_a_quorum_a_call_tries_until_its_deadline_and_names_every_node() {
    let mut fake = FakeCluster::cluster(3).await;
    fake.nodes[0].faults().unconfirmed = true;
    fake.nodes[1].kill().await;
    fake.nodes[2].faults().silent = true;
    let began = fake.env.now();
    let Err(ClientError::Unavailable(why)) = fake.client().describe(SHORT_DEADLINE).await else {
        panic!("no quorum")
    };
    let took = fake.env.now().since(began);
    assert!(took >= SHORT_DEADLINE, "{took:?}");
    assert!(fake.nodes.iter().all(|n| why.contains(&n.address)), "{why}");
}

#[tokio::test(start_paused = true)]
async fn a_network_that_swallows_everything_does_not_hang_a_call() {
    struct BlackHole;
    impl Net for BlackHole {
        fn connect<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Conn>>> {
            Box::pin(std::future::pending())
        }
        fn listen<'a>(&'a self, _: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Listener>>> {
            Box::pin(std::future::pending())
        }
    }
    let env = Env::real().with_tokio_clock().with_net(Arc::new(BlackHole));
    let config = ClientConfig {
        endpoints: vec!["127.0.0.1:1".to_owned(), "127.0.0.1:2".to_owned()],
        journal: redoubt_types::JournalName::default(),
        cluster: Some(CLUSTER),
    };
    let client = Client::new(env.clone(), config);
    let began = env.now();
    let described = client.describe(SHORT_DEADLINE).await;
    assert!(matches!(described, Err(ClientError::Unavailable(_))));
    let renewed = client
        .renew(Epoch::FIRST, holder(1), RPC_DEADLINE, SHORT_DEADLINE)
        .await;
    assert!(matches!(renewed, Err(WriterError::Unavailable(_))));
    let took = env.now().since(began);
    // A timer may end a millisecond late.
    assert!(
        took.abs_diff(2 * SHORT_DEADLINE) <= Duration::from_millis(4),
        "{took:?}"
    );
}

#[tokio::test]
async fn writer_operations_find_the_leader_and_follow_it() {
    let mut fake = FakeCluster::cluster(3).await;
    let client = fake.client();
    let before = fake.env.now();
    let grant = client.acquire(holder(9), "me", DEADLINE, DEADLINE).await.unwrap();
    assert_eq!(grant.epoch.get(), 2);
    assert!(grant.sent_at >= before && grant.sent_at <= fake.env.now());
    let renewed = client
        .renew(grant.epoch, holder(9), RPC_DEADLINE, DEADLINE)
        .await
        .unwrap();
    assert!(renewed.sent_at >= grant.sent_at);
    fake.change(|s| s.leader = Some(2));
    client
        .renew(grant.epoch, holder(9), RPC_DEADLINE, DEADLINE)
        .await
        .unwrap();
    fake.nodes[2].kill().await;
    fake.change(|s| s.leader = Some(1));
    client
        .renew(grant.epoch, holder(9), RPC_DEADLINE, DEADLINE)
        .await
        .unwrap();
    assert_eq!(fake.calls("renew").last(), Some(&1));
    let step = LineageStep {
        replid: replid(5),
        from: Offset::ZERO,
        epoch: Some(grant.epoch),
    };
    client.record_lineage(&step, DEADLINE).await.unwrap();
    assert_eq!(fake.shared().lineage.len(), 2);
    client
        .release(grant.epoch, holder(9), None, DEADLINE)
        .await
        .unwrap();
    assert_eq!(fake.shared().holder, 0);
}

#[tokio::test]
async fn h14_a_renewal_counts_from_the_attempt_that_succeeded() {
    let fake = FakeCluster::cluster(1).await;
    fake.nodes[0].faults().refuse = Some(v1::Reason::NotReady);
    let client = fake.client();
    let began = fake.env.now();
    let renewal = client.renew(Epoch::FIRST, holder(1), RPC_DEADLINE, DEADLINE);
    let ready = async {
        fake.env.sleep(SHORT_DEADLINE).await;
        fake.nodes[0].faults().refuse = None;
    };
    let (renewed, ()) = futures_util::join!(renewal, ready);
    let sent = renewed.unwrap().sent_at.since(began);
    assert!(
        sent >= SHORT_DEADLINE,
        "sent after {sent:?}, refused until {SHORT_DEADLINE:?}"
    );
}

#[tokio::test]
async fn permanent_refusals_are_returned_at_once() {
    let fake = FakeCluster::cluster(3).await;
    let client = fake.client();
    let fenced = client
        .renew(Epoch::new(7).unwrap(), holder(1), RPC_DEADLINE, DEADLINE)
        .await;
    assert!(matches!(fenced, Err(WriterError::Fenced(_))), "{fenced:?}");
    fake.change(|s| s.holder = 5);
    let held = client.acquire(holder(6), "", DEADLINE, DEADLINE).await;
    let after = Duration::from_millis(77);
    assert!(
        matches!(held, Err(WriterError::LeaseHeld { retry_after, .. }) if retry_after == after),
        "{held:?}"
    );
    let step = LineageStep {
        replid: replid(5),
        from: Offset::new(9),
        epoch: Epoch::new(1),
    };
    let refused = client.record_lineage(&step, DEADLINE).await;
    let Err(WriterError::Refused { reason, position, .. }) = refused else {
        panic!("{refused:?}")
    };
    assert_eq!((reason, position.unwrap().tail), (Reason::Lineage, Offset::ZERO));
}

#[tokio::test]
async fn foreign_nodes_are_skipped_unless_all_nodes_are_foreign() {
    let fake = FakeCluster::cluster(3).await;
    let other = ClusterId::new([0xee; 16]);
    fake.nodes[0].faults().foreign = Some(other);
    fake.change(|s| s.leader = Some(1));
    let config = ClientConfig {
        cluster: Some(CLUSTER),
        ..fake.config()
    };
    let client = Client::new(fake.env.clone(), config);
    client.acquire(holder(1), "", DEADLINE, DEADLINE).await.unwrap();
    assert_eq!(client.describe(DEADLINE).await.unwrap().cluster, CLUSTER);
    for node in &fake.nodes {
        node.faults().foreign = Some(other);
    }
    let wrong = client.describe(DEADLINE).await;
    assert!(
        matches!(wrong, Err(ClientError::Refused { reason, .. }) if reason == Reason::WrongCluster),
        "{wrong:?}"
    );
}

#[tokio::test]
async fn each_node_reports_its_own_status_and_identity() {
    let mut fake = FakeCluster::cluster(3).await;
    fake.nodes[1].kill().await;
    let client = fake.client();
    let status = client.status().await;
    let endpoints: Vec<_> = status.iter().map(|(e, _)| e.clone()).collect();
    assert_eq!(endpoints, fake.config().endpoints);
    assert_eq!(status[0].1.as_ref().unwrap().role, "leader");
    assert!(matches!(status[1].1, Err(ClientError::Unavailable(_))));
    assert_eq!(status[2].1.as_ref().unwrap().identity.node.get(), 98);
    let identity = client.identify(&fake.nodes[2].address).await.unwrap();
    assert_eq!((identity.name.as_str(), identity.cluster), ("n2", Some(CLUSTER)));
    assert!(client.identify("nowhere:1").await.is_err());
}

#[tokio::test]
async fn a_survey_asks_the_successor_of_a_deposed_leader() {
    let fake = FakeCluster::cluster(3).await;
    fake.nodes[0].faults().deposed = true;
    fake.shared().leader = Some(2);
    let mut config = fake.config();
    let successor = config.endpoints.pop().unwrap();
    let client = redoubt_client::Client::new(fake.env.clone(), config);
    let responses = client.survey(client.journal()).await.responses;
    assert!(responses[0].1.as_ref().unwrap().is_leader());
    let leader = redoubt_client::leader_among(&responses).unwrap();
    assert_eq!((responses.len(), &leader.identity.address), (3, &successor));
}

#[tokio::test]
async fn reports_reach_every_live_node_and_a_restarted_node() {
    let mut fake = FakeCluster::cluster(3).await;
    fake.nodes[1].kill().await;
    let client = fake.client();
    let report = ReplicaReport {
        address: "r:1".to_owned(),
        acked: Offset::ZERO,
        sent: Offset::ZERO,
        replid: replid(0),
        state: "online".to_owned(),
        full_syncs: 0,
    };
    client
        .report_replay("replay-1", std::slice::from_ref(&report), &[], &[])
        .await;
    assert_eq!(fake.shared().reports.len(), 2);
    fake.start(1).await;
    fake.env.sleep(Duration::from_millis(100)).await;
    client.report_replay("replay-1", &[report], &[], &[]).await;
    assert_eq!(fake.shared().reports.len(), 5, "the node is welcomed back");
}

#[tokio::test]
async fn h26_a_client_is_bound_only_to_a_cluster_that_a_quorum_confirms() {
    let fake = FakeCluster::cluster(3).await;
    fake.change(|s| s.write(b"abc"));
    fake.change(|s| s.leader = Some(1));
    // This node was lost, the cluster was recovered without it, and now the node has returned.
    fake.nodes[0].faults().foreign = Some(ClusterId::new([0xee; 16]));
    fake.nodes[0].faults().unconfirmed = true;
    fake.nodes[0].faults().fork = true;
    // Repeat the check, because a client picks its first node at random.
    for _ in 0..20 {
        let (asking, writing, reading) = (fake.client(), fake.client(), fake.client());
        asking.describe_node(&fake.nodes[0].address, true).await.unwrap();
        writing.acquire(holder(1), "", DEADLINE, DEADLINE).await.unwrap();
        reading.tail(Offset::ZERO, false).next().await.unwrap();
        for client in [asking, writing, reading] {
            assert_eq!(client.describe(DEADLINE).await.unwrap().cluster, CLUSTER);
        }
    }
}

#[tokio::test]
async fn h26_a_leader_hint_binds_a_client_only_to_the_cluster_of_a_configured_node() {
    let fake = FakeCluster::cluster(3).await;
    fake.change(|s| s.leader = Some(1));
    fake.nodes[0].faults().unconfirmed = true;
    let client_of_first_node = || {
        let config = ClientConfig {
            endpoints: vec![fake.nodes[0].address.clone()],
            ..fake.config()
        };
        Client::new(fake.env.clone(), config)
    };
    let found = client_of_first_node().describe(DEADLINE).await.unwrap();
    assert_eq!(found.node_name, "n1");
    // The address of this node's former leader now belongs to another cluster.
    fake.nodes[0].faults().foreign = Some(ClusterId::new([0xee; 16]));
    let acquired = client_of_first_node()
        .acquire(holder(1), "", DEADLINE, SHORT_DEADLINE)
        .await;
    assert!(
        matches!(acquired, Err(WriterError::Unavailable(_))),
        "{acquired:?}"
    );
    let described = client_of_first_node().describe(SHORT_DEADLINE).await;
    assert!(
        matches!(described, Err(ClientError::Unavailable(_))),
        "{described:?}"
    );
}
