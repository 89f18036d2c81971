//! Keeps commands away from nodes that still run the cluster from before a recovery (H26).

use crate::args::Journal;
use crate::output;
use redoubt_client::{Client, ClientError, ClosedCopies, JournalList};
use redoubt_env::Env;
use redoubt_types::JournalName;
use std::time::Duration;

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

/// Lists the journals once, without the old cluster's nodes. Also returns the client that gave the list.
pub(crate) async fn list_without_old_nodes(
    nodes: &Client,
) -> (Client, Result<(JournalList, ClosedCopies), ClientError>) {
    let default = JournalName::default();
    let (list, recovery) = tokio::join!(
        nodes.journals_with_codes(Duration::ZERO),
        nodes.find_recovery(&default)
    );
    let Some(recovery) = recovery else {
        return (nodes.clone(), list);
    };
    let recovered = nodes.without_old_nodes(&recovery);
    let list = recovered.journals_with_codes(Duration::ZERO).await;
    (recovered, list)
}
