//! A node serves the standard gRPC health and reflection services.

use crate::cluster::writer::within;
use crate::cluster::{Trio, message};
use futures_util::StreamExt;
use tonic::transport::{Channel, Endpoint};
use tonic_health::pb::HealthCheckRequest;
use tonic_health::pb::health_check_response::ServingStatus;
use tonic_health::pb::health_client::HealthClient;
use tonic_reflection::pb::v1::ServerReflectionRequest;
use tonic_reflection::pb::v1::server_reflection_client::ServerReflectionClient;
use tonic_reflection::pb::v1::server_reflection_request::MessageRequest;
use tonic_reflection::pb::v1::server_reflection_response::MessageResponse;

async fn channel(address: &str) -> Channel {
    let endpoint = Endpoint::from_shared(format!("http://{address}")).unwrap();
    endpoint.connect().await.unwrap()
}

#[tokio::test]
async fn the_health_service_reports_whether_a_quorum_exists() {
    let mut trio = Trio::start().await;
    let mut health = HealthClient::new(channel(&trio.nodes[0].address).await);
    let request_for = |service: &str| HealthCheckRequest {
        service: service.to_owned(),
    };
    let node = health.check(request_for("")).await.unwrap().into_inner();
    assert_eq!(node.status(), ServingStatus::Serving);
    let mut journal = message(health.watch(request_for("redoubt.v1.Journal"))).await;
    let mut wait_for_status = async |wanted: ServingStatus| {
        let status_reached = async { while journal.next().await.unwrap().unwrap().status() != wanted {} };
        within(wanted.as_str_name(), status_reached).await.unwrap();
    };
    wait_for_status(ServingStatus::Serving).await;
    for other in &mut trio.nodes[1..] {
        other.stop().await;
    }
    wait_for_status(ServingStatus::NotServing).await;
    let node = health.check(request_for("")).await.unwrap().into_inner();
    assert_eq!(node.status(), ServingStatus::Serving, "it answers all the same");
}

#[tokio::test]
async fn reflection_lists_the_services_of_a_node() {
    let trio = Trio::start().await;
    let mut reflection = ServerReflectionClient::new(channel(&trio.nodes[0].address).await);
    let requests = [
        MessageRequest::ListServices(String::new()),
        MessageRequest::FileContainingSymbol("redoubt.v1.TailRequest".to_owned()),
    ];
    let requests = requests.map(|request| ServerReflectionRequest {
        host: String::new(),
        message_request: Some(request),
    });
    let responses = reflection
        .server_reflection_info(futures_util::stream::iter(requests))
        .await;
    let responses: Vec<_> = responses
        .unwrap()
        .into_inner()
        .map(|a| a.unwrap().message_response)
        .collect()
        .await;
    let [
        Some(MessageResponse::ListServicesResponse(services)),
        Some(MessageResponse::FileDescriptorResponse(files)),
    ] = &*responses
    else {
        panic!("{responses:?}");
    };
    let names: Vec<_> = services.service.iter().map(|s| s.name.as_str()).collect();
    assert!(
        names.contains(&"redoubt.v1.Journal") && names.contains(&"redoubt.v1.Cluster"),
        "{names:?}"
    );
    assert!(!files.file_descriptor_proto.is_empty());
}
