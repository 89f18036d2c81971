//! The client uses the older methods with a node that lacks the service `Reports`, until that node is upgraded.

use crate::fake::{FakeCluster, reports};
use redoubt_types::JournalName;
use std::time::Duration;
use tonic::Code;

#[tokio::test]
async fn an_older_node_costs_one_failed_call_and_its_upgrade_is_noticed() {
    for code in [Code::Unimplemented, Code::PermissionDenied] {
        let mut fake = FakeCluster::cluster(1).await;
        fake.nodes[0].faults().lacks_reports = Some(code);
        let client = fake.client();
        let survey =
            async || Vec::from_iter(client.survey(&JournalName::default()).await.vitals.into_values());
        for _ in 0..3 {
            assert_eq!(survey().await, [reports::vitals()]);
        }
        client.report_replicas("replay-1", &[], &[]).await;
        assert_eq!(fake.shared().reports.len(), 1);
        assert_eq!(
            (fake.calls("get_status"), fake.calls("report_replay")),
            (vec![0], vec![])
        );

        fake.nodes[0].kill().await;
        fake.nodes[0].faults().lacks_reports = None;
        fake.start(0).await;
        let reconnected = async { while survey().await.is_empty() {} };
        fake.env
            .timeout(Duration::from_secs(5), reconnected)
            .await
            .unwrap();
        let before = fake.calls("get_status").len();
        assert_eq!(survey().await, [reports::vitals()]);
        assert_eq!(fake.calls("get_status").len(), before + 1);
    }
}
