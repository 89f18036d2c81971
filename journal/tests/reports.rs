//! A node shows the reports of cells and replays.

use crate::cluster::{Trio, message};
use redoubt_client::{Client, ClientConfig, CompactionReport};
use redoubt_env::Env;
use redoubt_proto::v1::reports_client::ReportsClient;
use redoubt_proto::{reports, v1};
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{CellDetails, HolderId, JournalName};
use std::time::Duration;

fn cell_report(trio: &Trio, holder: u64, text: &str, warnings: &[Warning]) -> v1::ReportRequest {
    let mut details = CellDetails::default();
    (details.version, details.warnings) = (Some("7".to_owned()), warnings.to_vec());
    v1::ReportRequest {
        cluster_id: trio.cluster_id.clone(),
        details: Some(reports::details_to(&details)),
        cell: Some(v1::Cell {
            name: format!("cell-{holder}"),
            holder,
            warnings: vec![text.to_owned()],
            ..Default::default()
        }),
        ..Default::default()
    }
}

#[tokio::test]
async fn the_leader_shows_the_warnings_of_cells_and_replays() {
    let trio = Trio::start().await;
    let leader = &trio.nodes[trio.acquire(1).await.0];
    let mut node = ReportsClient::connect(format!("http://{}", leader.address))
        .await
        .unwrap();
    let warnings = [Warning::new(Topic::Outage, "it is busy", "Wait.")];
    let wire = reports::warnings_to(&warnings);

    // The texts name no topic here, so only the fields can give one.
    let response = message(node.report(cell_report(&trio, 1, "any words", &warnings))).await;
    assert_eq!(response.outage.as_slice(), wire);

    let replay_report = |replay: &str, text: &str| v1::ReportReplicasRequest {
        cluster_id: trio.cluster_id.clone(),
        replay: replay.to_owned(),
        warnings: vec![text.to_owned()],
        ..Default::default()
    };
    let request = v1::ReportReplayRequest {
        report: Some(replay_report("a", "any words")),
        warnings: wire.clone(),
        ..Default::default()
    };
    message(node.report_replay(request)).await;
    let empty = message(node.report_replay(v1::ReportReplayRequest::default())).await;
    assert_eq!(
        empty.response.unwrap().refused.unwrap().reason(),
        v1::Reason::Invalid
    );

    let response = message(node.get_status(v1::GetStatusRequest::default())).await;
    assert_eq!(response.role(), v1::NodeRole::Leader);
    let shown = response.vitals.unwrap();
    assert_eq!(shown.cells[&1].warnings, wire);
    assert_eq!(shown.replay_warnings[0].warning.as_slice(), wire);
    assert_eq!(response.status.unwrap().replay_warnings, ["a: any words"]);
}

#[tokio::test]
async fn the_leader_shows_an_obstacle_only_while_no_replay_can_compact() {
    let trio = Trio::start().await;
    let leader = &trio.nodes[trio.acquire(1).await.0];
    let config = ClientConfig {
        endpoints: vec![leader.address.clone()],
        journal: JournalName::default(),
        cluster: None,
    };
    let client = Client::new(Env::real(), config);
    let report = async |holder, text: &str, obstacle: Option<&Warning>| {
        let (holder, report) = (
            HolderId::new(holder).unwrap(),
            CompactionReport::Failed(text.to_owned()),
        );
        let deadline = Duration::from_secs(30);
        let sending = client.report_compaction("a", holder, (0, false), (&report, obstacle), &[], deadline);
        assert!(!sending.await.unwrap().is_assigned);
    };
    let shown = async || {
        let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
        Vec::from_iter(statuses.filter_map(|it| it.vitals.compaction_obstacle))
    };
    let obstacles = [Warning::new(Topic::Compaction, "the disk is full", "Free space.")];

    // The text names no topic here, so only the field can give one.
    report(1, "any words", obstacles.first()).await;
    assert_eq!(shown().await, obstacles);
    report(1, "a compaction has failed", None).await;
    assert_eq!(shown().await, []);
    report(1, "any words", obstacles.first()).await;
    assert_eq!(shown().await, obstacles);
    let (other, deadline) = (HolderId::new(2).unwrap(), Duration::from_secs(30));
    let running = CompactionReport::Running(String::new());
    client
        .report_compaction("b", other, (0, false), (&running, None), &[], deadline)
        .await
        .unwrap();
    assert_eq!(shown().await, []);
}

#[tokio::test]
async fn the_status_of_an_unknown_journal_has_no_vitals() {
    let trio = Trio::start().await;
    let mut node = ReportsClient::connect(format!("http://{}", trio.nodes[0].address))
        .await
        .unwrap();
    let request = v1::GetStatusRequest {
        journal: "unknown".to_owned(),
        ..Default::default()
    };
    let response = message(node.get_status(request)).await;
    assert_eq!(
        (response.role(), response.vitals),
        (v1::NodeRole::NotBootstrapped, None)
    );
}

#[tokio::test]
async fn h08_a_restarted_leader_takes_no_report_before_it_is_elected_again() {
    let mut trio = Trio::start().await;
    let leader = trio.acquire(1).await.0;
    // The leader stops last, so its vote on disk still names itself.
    for node in [1, 2, 0].map(|step| (leader + step) % 3) {
        trio.nodes[node].stop().await;
    }
    trio.start_again(leader).await;
    let address = format!("http://{}", trio.nodes[leader].address);
    let mut reports = ReportsClient::connect(address).await.unwrap();
    let response = message(reports.report(cell_report(&trio, 1, "", &[]))).await;
    let refused = response.refused.expect("the node acts as the leader");
    assert_eq!(refused.reason(), v1::Reason::NotReady);
    assert!(refused.message.contains("no leader is known"), "{refused:?}");
    trio.nodes[leader].stop().await;
}
