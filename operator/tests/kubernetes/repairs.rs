//! Tests that `helm upgrade` repairs a release that has no quorum, and that it never creates a second cluster.

use super::release::Release;
use super::{as_text, enter_network, shell, wait_until};
use serde_json::Value;

/// Takes a minute: it starts an API server, and replaces all nodes three times.
#[tokio::test]
async fn an_upgrade_repairs_nodes_without_a_quorum_and_never_bootstraps_twice() {
    let Some(dir) = enter_network().await else { return };
    let release = Release::prepare(dir).await;
    let helm = async |flags: &str| release.helm(&format!("--set cells.enabled=false {flags}")).await;
    let kubectl =
        async |arguments: &str| shell(&release.dir, &format!("kubectl -n redoubt {arguments}")).await;
    let nodes = "-l app.kubernetes.io/component=journal";
    let set = "statefulsets/redoubt-journal";

    helm("--set image.tag=missing").await;
    let has_three = |set: &Value| set["status"]["replicas"] == 3;
    let admin = &release.cluster.admin;
    admin.wait_until("the first Pods", set, has_three).await;
    helm("").await;
    let first_job = release.wait_for_job().await;
    release.wait_for_roll_out("redoubt-journal").await;
    let cluster = release.redoubt("bootstrap").await.unwrap();

    // All nodes restart at once, with a flag that makes them exit.
    helm("--set journal.args={--no-such-flag}").await;
    let has_update = |set: &Value| set["status"]["currentRevision"] != set["status"]["updateRevision"];
    admin.wait_until("the wrong flag", set, has_update).await;
    // kubectl can miss the deletion of a Pod that returns at once under the same name, and then waits for ever.
    kubectl(&format!("delete pods {nodes} --wait=false")).await;
    let all_fail = |set: &Value| set["status"]["updatedReplicas"] == 3;
    admin
        .wait_until("three nodes with that flag", set, all_fail)
        .await;
    helm("--set journal.args={--reserve-bytes=5MiB}").await;
    release.wait_for_roll_out("redoubt-journal").await;
    assert_eq!(release.redoubt("bootstrap").await.unwrap(), cluster);
    assert_eq!(release.wait_for_job().await, first_job);

    // All nodes lose their volumes. Changing the image tag then starts a new Job.
    kubectl("delete statefulset redoubt-journal --cascade=foreground").await;
    kubectl("delete pvc data-redoubt-journal-0 data-redoubt-journal-1 data-redoubt-journal-2").await;
    helm("--set image.tag=next").await;
    let next_job = release.wait_for_job().await;
    assert_ne!(next_job, first_job);
    for node in 0..3 {
        let has_ip = |pod: &Value| pod["status"]["podIP"].is_string();
        let pod = admin
            .wait_until("an empty node", &format!("pods/redoubt-journal-{node}"), has_ip)
            .await;
        let url = format!("http://{}:9101/ready", as_text(&pod["status"]["podIP"]));
        let reason = async || shell(&release.dir, &format!("curl --silent {url} || true")).await;
        wait_until("its refusal", reason, |reason| {
            reason.contains("belongs to no cluster")
        })
        .await;
    }
    let logs = shell(&release.cluster.dir, &format!("cat {next_job}*.log")).await;
    assert_eq!(logs, cluster);
}
