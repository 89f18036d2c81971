//! The answer to a change of a pair of regions agrees with its effect.

use crate::cluster::message;
use crate::cluster::power::SimNode;
use crate::cluster::writer::{bootstrap_as, within};
use redoubt_client::{Client, ClientConfig, RegionAction};
use redoubt_env::Env;
use redoubt_env::sim_files::SimFiles;
use redoubt_proto::v1::regions_client::RegionsClient;
use redoubt_proto::v1::{self, change_region_request::Action};
use redoubt_types::{JournalName, RegionRole};
use std::time::Duration;

const DEADLINE: Duration = Duration::from_secs(60);

/// Starts a cluster of one node, and waits until that node leads.
async fn start(node: &mut SimNode, cluster_id: &str) -> Client {
    node.boot();
    let endpoints = vec![node.address.clone()];
    within("bootstrap", bootstrap_as(cluster_id, &endpoints))
        .await
        .unwrap();
    let config = ClientConfig {
        endpoints,
        journal: JournalName::default(),
        cluster: None,
    };
    let client = Client::new(Env::real(), config);
    client.region(DEADLINE).await.unwrap();
    client
}

#[tokio::test]
async fn a_request_is_not_refused_while_its_first_attempt_may_take_effect() {
    let [mut source, mut mirror] = ["n1", "n2"].map(|name| SimNode::new(name, SimFiles::new(1)));
    mirror.remote_endpoints = vec![source.address.clone()];
    let source_id = "ab".repeat(16);
    start(&mut source, &source_id).await;
    let client = start(&mut mirror, &"cd".repeat(16)).await;
    let request = v1::ChangeRegionRequest {
        journal: "default".into(),
        action: Some(Action::BecomeMirrorOf(source_id.clone())),
        ..Default::default()
    };
    let mut regions = RegionsClient::connect(format!("http://{}", mirror.address))
        .await
        .unwrap();
    let mut attempt = async || {
        message(regions.change_region(request.clone()))
            .await
            .refused
            .unwrap()
    };

    let slow_disk = mirror.files.hold_syncs(1);
    let first = attempt().await;
    assert_eq!(first.reason(), v1::Reason::NotReady, "{first:?}");
    // The guard now fails, because another cluster answers at the source's address.
    source.power_cut(1);
    source.files = SimFiles::new(2);
    start(&mut source, &"ef".repeat(16)).await;
    let second = attempt().await;
    assert_eq!(second.reason(), v1::Reason::NotReady, "{second:?}");

    drop(slow_disk);
    let action = RegionAction::BecomeMirrorOf(source_id.parse().unwrap());
    client.change_region(0, action).await.unwrap();
    let role = client.region(DEADLINE).await.unwrap().status.own.role;
    assert_eq!(role, RegionRole::Joining);
    source.power_cut(2);
    mirror.power_cut(3);
}
