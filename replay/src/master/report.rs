//! Sends a replay's reports to the journal's nodes.

use super::shared::Shared;
use crate::config::{REPORT_EVERY, WARNINGS_REPORTED_MAX};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_security::Reloads;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::warning::Warning;
use std::sync::Arc;

/// Reports the replicas' progress to the journal's nodes every second. The report also names the replicas that this replay has found to
/// differ from the journal, and the response lists those that other replays have found. A lost report is harmless, because the next
/// compaction finds the differing replicas again.
pub(crate) async fn report(shared: Arc<Shared>, name: String) {
    let mut differing = shared.differing.subscribe();
    let exposures: Vec<String> = shared.exposures.iter().filter_map(|(_, w)| w.clone()).collect();
    loop {
        // Report a differing replica at once.
        let _woken = shared.env.timeout(REPORT_EVERY, differing.changed()).await;
        let (replicas, differing_replicas) = {
            let registry = shared.registry();
            let has_link = |address: &str| registry.has_link(address);
            shared
                .failing_replicas()
                .forget_absent(shared.env.now(), has_link);
            (registry.reports(), registry.differing())
        };
        let mut all = lock(&shared.findings).clone();
        all.extend(warnings(&shared.env, &shared.reloads, &exposures));
        all.truncate(WARNINGS_REPORTED_MAX);
        let response = shared
            .client
            .report_replay(&name, &replicas, &differing_replicas, &all)
            .await;
        // Without a quorum no server takes over, and the next report tries again.
        if response.repaired_at > shared.registry().reloads.repair.map(|repair| repair.at)
            && let Ok(journal) = shared.client.describe(RPC_DEADLINE).await
        {
            shared.learn_repair(&journal);
        }
        for replica in &response.differing {
            shared.mark_differing(replica, true);
        }
        if !response.upstreams.is_empty() {
            shared
                .upstreams
                .send_replace(Some((shared.env.now(), response.upstreams)));
        }
    }
}

/// Returns the warnings for a replay's report.
pub(crate) fn warnings(env: &Env, reloads: &Reloads, exposures: &[String]) -> Vec<Warning> {
    let mut warnings = env.failing_loops();
    warnings.truncate(redoubt_types::warning::LOOPS_REPORTED_MAX);
    warnings.extend(exposures.iter().map(|text| Warning::about_setting(text)));
    warnings.extend(reloads.expiry_warnings(env));
    warnings.truncate(WARNINGS_REPORTED_MAX);
    warnings
}
