//! Sends a replay's report to the nodes, and returns the leader's response.

use crate::client::Client;
use crate::convert;
use crate::types::{ReplicaReport, Upstream};
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_env::files::read_small;
use redoubt_proto::{reports, v1};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::{Warning, texts};
use redoubt_types::{ArchiveStatus, Offset};
use std::path::Path;

/// The leader's response to a replay's report. It is empty if no leader responds.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ReplayResponse {
    /// The replicas in this report that differ from the journal, according to another replay.
    pub differing: Vec<String>,
    /// The servers that cells reported lately.
    pub upstreams: Vec<Upstream>,
    /// The offset of the last repair's base that any node knows.
    pub repaired_at: Option<Offset>,
}

/// Identifies this machine and network namespace. Processes with the same value share their loopback addresses. Empty if unknown.
pub fn own_network(env: &Env) -> String {
    let boot = read_small(&**env.files(), Path::new("/proc/sys/kernel/random/boot_id"), 64);
    match (boot, std::fs::read_link("/proc/self/ns/net")) {
        (Ok(boot), Ok(namespace)) => {
            let boot = String::from_utf8_lossy(&boot);
            format!("{} {}", boot.trim(), namespace.display())
        }
        _ => String::new(),
    }
}

impl Client {
    /// Sends a replay's report to every node, and ignores failures. The report lists the progress of the replay's replicas, the replicas
    /// that differ from the journal, and warnings for the verdict.
    pub async fn report_replay(
        &self,
        replay: &str,
        replicas: &[ReplicaReport],
        differing: &[String],
        warnings: &[Warning],
    ) -> ReplayResponse {
        self.send_report(replay, replicas, differing, warnings, None)
            .await
    }

    /// Like [`Client::report_replay`], for a replay's archive.
    pub async fn report_archive(
        &self,
        replay: &str,
        progress: ReplicaReport,
        status: &ArchiveStatus,
        warnings: &[Warning],
    ) {
        self.send_report(replay, &[progress], &[], warnings, Some(status))
            .await;
    }

    async fn send_report(
        &self,
        replay: &str,
        replicas: &[ReplicaReport],
        differing: &[String],
        warnings: &[Warning],
        archive: Option<&ArchiveStatus>,
    ) -> ReplayResponse {
        let nodes = &self.inner.nodes;
        let now = self.inner.env.now();
        let report = &v1::ReportReplicasRequest {
            cluster_id: self.inner.cluster_id(),
            journal: self.inner.journal.clone(),
            replay: replay.to_owned(),
            replicas: replicas.iter().map(convert::report_to).collect(),
            differing: differing.to_vec(),
            warnings: texts(warnings),
        };
        let sending = (0..nodes.known_count()).map(|node| async move {
            if nodes.health().is_backing_off(node, now) {
                return None;
            }
            let sent = async {
                let mut service = nodes.reports(node)?;
                let request = v1::ReportReplayRequest {
                    report: Some(report.clone()),
                    warnings: reports::warnings_to(warnings),
                    archive: archive.map(reports::archive_to),
                };
                nodes.call(RPC_DEADLINE, service.report_replay(request)).await
            };
            let sent = sent.await;
            sent.inspect_err(|fault| nodes.record_failure(node, fault)).ok()
        });
        let mut merged = ReplayResponse::default();
        for answer in join_all(sending).await.into_iter().flatten() {
            merged.repaired_at = merged.repaired_at.max(answer.repaired_at.map(Offset::new));
            let response = answer.response.unwrap_or_default();
            merged.differing.extend(response.differing);
            let upstreams = response.upstreams.into_iter().map(convert::upstream);
            merged.upstreams.extend(upstreams);
        }
        merged
    }
}
