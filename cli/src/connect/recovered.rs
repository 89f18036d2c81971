//! Keeps commands away from nodes that still run the cluster from before a recovery (H26).

use crate::args::Journal;
use crate::output;
use redoubt_env::Env;
use redoubt_types::JournalName;

/// Removes the old cluster's nodes from the endpoints of `journal`, unless `journal` names its cluster.
pub(crate) async fn leave_out_old_nodes(env: &Env, mut journal: Journal) -> Journal {
    let endpoints = &mut journal.endpoints.list;
    if journal.cluster.is_some() || endpoints.len() < 2 {
        return journal;
    }
    let (nodes, default) = (super::plain_client(env, endpoints), JournalName::default());
    // The certificate may not read `default`, and the old cluster may lack the named journal.
    let (own, of_default) = tokio::join!(
        nodes.find_recovery(&journal.journal),
        nodes.find_recovery(&default)
    );
    if let Some(recovery) = own.or(of_default) {
        output::note(&format!(
            "warning: {recovery}: this command uses the recovered cluster, and `redoubt health` has the remedy"
        ));
        endpoints.retain(|endpoint| !recovery.old_nodes.contains(endpoint));
    }
    journal
}
