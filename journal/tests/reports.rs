//! A node shows each report through both `Reports` and the older methods, whichever of them brought it.

use crate::cluster::{Trio, message};
use redoubt_client::{Client, ClientConfig, CompactionReport};
use redoubt_env::Env;
use redoubt_proto::v1::reports_client::ReportsClient;
use redoubt_proto::{reports, service, v1, vitals};
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{CellDetails, HolderId, JournalName};
use std::time::Duration;

fn cell_report(trio: &Trio, holder: u64, text: &str, warnings: &[Warning]) -> v1::ReportRequest {
    let mut details = CellDetails::default();
    (details.version, details.warnings) = (Some("7".to_owned()), warnings.to_vec());
    let mut report = v1::ReportRequest::default();
    (report.cluster_id, report.details) = (trio.cluster_id.clone(), Some(reports::details_to(&details)));
    report.cell = Some(v1::Cell {
        name: format!("cell-{holder}"),
        holder,
        warnings: vec![text.to_owned()],
        ..Default::default()
    });
    report
}

#[tokio::test]
async fn new_and_older_programs_see_each_others_warnings() {
    let trio = Trio::start().await;
    let leader = &trio.nodes[trio.acquire(1).await.0];
    let mut new = ReportsClient::connect(format!("http://{}", leader.address))
        .await
        .unwrap();
    let mut older = leader.journal().await;
    let warnings = [Warning::new(Topic::Outage, "it is busy", "Wait.")];
    let (text, wire) = (warnings[0].to_string(), reports::warnings_to(&warnings));

    // A new program's texts name no topic here, so only its fields can give one.
    let response = message(new.report(cell_report(&trio, 1, "any words", &warnings))).await;
    assert_eq!(response.outage.as_slice(), wire);
    let request = service::to_older_request(cell_report(&trio, 2, &text, &[]));
    let response = older.report_cell(request).await.unwrap();
    let state = service::ServiceState::read(response.metadata()).unwrap();
    assert_eq!(state.outage.as_ref(), Some(&text));

    let replay_report = |replay: &str, text: &str| v1::ReportReplicasRequest {
        cluster_id: trio.cluster_id.clone(),
        replay: replay.to_owned(),
        warnings: vec![text.to_owned()],
        ..Default::default()
    };
    let mut request = v1::ReportReplayRequest::default();
    (request.report, request.warnings) = (Some(replay_report("a", "any words")), wire.clone());
    message(new.report_replay(request)).await;
    message(older.report_replicas(replay_report("b", &text))).await;
    let empty = message(new.report_replay(v1::ReportReplayRequest::default())).await;
    assert_eq!(
        empty.response.unwrap().refused.unwrap().reason(),
        v1::Reason::Invalid
    );

    let response = message(new.get_status(v1::GetStatusRequest::default())).await;
    assert_eq!(response.role(), v1::NodeRole::Leader);
    let shown = response.vitals.unwrap();
    for (holder, replay) in [1, 2].into_iter().zip([0, 1]) {
        assert_eq!(shown.cells[&holder].warnings, wire);
        assert_eq!(shown.replay_warnings[replay].warning.as_slice(), wire);
    }

    let mut request = tonic::Request::new(v1::StatusRequest::default());
    vitals::request(request.metadata_mut());
    let response = leader.cluster().await.status(request).await.unwrap();
    let cells = vitals::read(response.metadata()).unwrap().cells.into_values();
    assert_eq!(Vec::from_iter(cells.flat_map(|cell| cell.version)), ["7", "7"]);
    let expected = ["a: any words".to_owned(), format!("b: {text}")];
    assert_eq!(response.get_ref().replay_warnings, expected);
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
    let offer_as_older_replay = async |holder, state: v1::FoldState, text: String| {
        let offer = v1::OfferFoldRequest {
            cluster_id: trio.cluster_id.clone(),
            holder,
            state: state.into(),
            message: text,
            ..Default::default()
        };
        message(leader.journal().await.offer_fold(offer)).await;
    };
    let shown = async || {
        let vitals = client.survey(client.journal()).await.vitals;
        Vec::from_iter(vitals.into_values().filter_map(|it| it.compaction_obstacle))
    };
    let obstacles = [Warning::new(Topic::Compaction, "the disk is full", "Free space.")];

    // The text names no topic here, so only the field can give one.
    report(1, "any words", obstacles.first()).await;
    assert_eq!(shown().await, obstacles);
    report(1, "a compaction has failed", None).await;
    assert_eq!(shown().await, []);
    offer_as_older_replay(1, v1::FoldState::Failed, obstacles[0].to_string()).await;
    assert_eq!(shown().await, obstacles);
    offer_as_older_replay(2, v1::FoldState::Folding, String::new()).await;
    assert_eq!(shown().await, []);
}

#[tokio::test]
async fn the_status_of_an_unknown_journal_has_no_vitals() {
    let trio = Trio::start().await;
    let mut node = ReportsClient::connect(format!("http://{}", trio.nodes[0].address))
        .await
        .unwrap();
    let mut request = v1::GetStatusRequest::default();
    request.journal = "unknown".to_owned();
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
