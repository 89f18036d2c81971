//! Checks which servers become masters, and how far these are ahead of their journal's committed tail.

use super::facts;
use crate::cluster::{Cell, Cluster, ServerSetup, Stage};
use crate::machine;
use crate::simulation::fail;
use redoubt_server_model::Server;
use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, PASSED_BYTES_MAX};
use std::time::Duration;

const CHECK_EVERY: Duration = Duration::from_millis(20);
/// The writes that pass the limit together: one read from each client, and the expired keys.
const OVERSHOOT_BYTES: u64 = 1024 * 1024;

/// Checks all servers until the clients stop.
pub(crate) async fn watch(cluster: &Cluster) {
    while *cluster.stage.borrow() < Stage::Checks && !cluster.has_direct_role_changes.get() {
        for journal in cluster.journals.get() {
            let (tail, cells) = (facts::committed_tail(journal.id), journal.cells.get());
            for (cell, server) in cells.iter().filter_map(|cell| Some((cell, cell.model.get()?))) {
                check(cluster, cell, &server, tail).unwrap_or_else(|message| fail(&message));
            }
        }
        cluster.env.sleep(CHECK_EVERY).await;
    }
}

fn check(cluster: &Cluster, cell: &Cell, server: &Server, tail: u64) -> Result<(), String> {
    let (name, acknowledged, offset) = (&cell.server.name, server.acknowledged(), server.offset());
    let uncommitted_max = cluster.setup.uncommitted_bytes_max + PASSED_BYTES_MAX + OVERSHOOT_BYTES;
    if server.is_loading() {
        machine::count("a server answers LOADING");
    }
    match cell.server_setup.get() {
        ServerSetup::Foreign if server.full_syncs() > 0 => {
            Err(format!("a foreign server is overwritten: {name}"))
        }
        _ if !server.was_promoted() => Ok(()),
        ServerSetup::Unfit(_) | ServerSetup::TooOld => Err(format!("an unfit server is promoted: {name}")),
        _ if acknowledged > 0 && server.is_master() && server.limits_replicas() => Err(format!(
            "a master may close the capture link: {name} limits its replicas' output"
        )),
        // A master counts acknowledged bytes for `min-replicas-to-write` (H12). The committed part of a large transaction is beyond the tail.
        _ if acknowledged > tail && cluster.setup.value_bytes_max < ENTRY_PAYLOAD_BYTES_MAX as u64 / 2 => {
            Err(format!(
                "uncommitted bytes are acknowledged: {name} has got {acknowledged}, and the tail is {tail}"
            ))
        }
        _ if cluster.setup.extras.has_flood && server.is_master() && offset > tail + uncommitted_max => Err(
            format!("a master runs too far ahead: {name} is at {offset}, and the tail is {tail}"),
        ),
        _ => Ok(()),
    }
}
