//! Checks that disk use and memory return to their bounds once the clients have stopped, and that no full sync was needless.

use super::{SETTLE_BOUND, eventually};
use crate::cluster::Cluster;
use crate::cluster::admin::DEADLINE;
use crate::faults::CLOCK_JUMPS;
use crate::machine::{self, memory};
use crate::plan::Setup;
use crate::simulation::fail;
use redoubt_client::Description;
use redoubt_types::limits::ENTRY_PAYLOAD_BYTES_MAX;
use std::time::Duration;

const MIB: u64 = 1024 * 1024;
/// The most heap memory of an idle program, for each journal that it serves or has served.
const MEMORY_BYTES_MAX: u64 = 8 * MIB;

pub(super) async fn check(cluster: &Cluster) {
    check_full_syncs(cluster).unwrap_or_else(|message| fail(&message));
    // With a longer retention, the nodes keep the history of the whole simulation.
    if cluster.setup.retention.age < Duration::from_secs(60) {
        eventually(&cluster.env, SETTLE_BOUND, || check_disks(cluster)).await;
        machine::count("disk use is checked");
    }
    eventually(&cluster.env, SETTLE_BOUND, || async { check_memory(cluster) }).await;
}

/// Checks that each server's process has needed only its first full sync. Further full syncs are allowed after a trim. They are also
/// allowed for a former master, if its journal could fail over to another cell, or if a client has written to a slot that had moved.
fn check_full_syncs(cluster: &Cluster) -> Result<(), String> {
    let causes = ["a log is trimmed", "a full sync qualifies a standby"];
    if cluster.may_need_full_syncs.get() || causes.iter().any(|cause| machine::counts().contains_key(cause)) {
        return Ok(());
    }
    for cells in cluster.journals.get().iter().map(|journal| journal.cells.get()) {
        let may_diverge =
            cells.len() > 1 || machine::counts().contains_key("a write comes after its slot has moved");
        for (cell, server) in cells.iter().filter_map(|cell| Some((cell, cell.model.get()?))) {
            if server.full_syncs() > 1 && !(may_diverge && server.was_promoted()) {
                let (name, count) = (&cell.server.name, server.full_syncs());
                return Err(format!("a full sync is needless: {name} has loaded {count}"));
            }
        }
    }
    machine::count("full syncs are checked");
    Ok(())
}

/// Checks that a node which retains no history keeps at most one file before its base.
pub(super) fn check_trim(setup: &Setup, name: &str, journal: &Description) -> Result<(), String> {
    let retains_nothing = setup.retention.age.is_zero() && !machine::counts().contains_key(CLOCK_JUMPS);
    let Some(base) = journal.base.as_ref().filter(|_| retains_nothing) else {
        return Ok(());
    };
    let (beginning, base) = (journal.beginning.get(), base.name.at.get());
    // The last entry of a file may go beyond the file's size.
    let file_bytes = setup.editlog_bytes.max(setup.merge_bytes) + ENTRY_PAYLOAD_BYTES_MAX as u64;
    match base.saturating_sub(beginning) > file_bytes {
        true => Err(format!(
            "a log is not trimmed: {name} begins at {beginning}, and its base is at {base}"
        )),
        false => Ok(()),
    }
}

/// Checks each node's disk use. If a node exceeds the bound, asks for a compaction of every journal and returns an error.
async fn check_disks(cluster: &Cluster) -> Result<(), String> {
    let (setup, journals) = (&cluster.setup, cluster.journals.get());
    // The spare files and the reserve take the space of six editlogs. A trim keeps the file that holds the log's new beginning, and that
    // file may be a merged file.
    let mut log_bytes = 10 * setup.editlog_bytes + setup.merge_bytes;
    // The journal's time never goes back. So after a writer's clock was ahead, the bases do not grow older, and only the retention's size
    // limits the history.
    if machine::counts().contains_key(CLOCK_JUMPS) {
        log_bytes += setup.retention.bytes;
    }
    // A node keeps two bases. Each base holds two large values in each of two databases.
    let base_bytes = 2 * (4 * setup.value_bytes_max + 64 * 1024);
    // `redoubt recover` does not know the size of the editlogs, so it writes as many zeros ahead as large editlogs need.
    let zero_bytes = if journals[0].record.lock().inherited.is_some() {
        2 * MIB
    } else {
        0
    };
    let bound = setup.journals() * (log_bytes + base_bytes + 2 * setup.value_bytes_max) + zero_bytes;
    for node in cluster.members().get() {
        let used = node.disk.lock().files.used_space();
        if used > bound {
            for journal in journals {
                let _may_be_refused = journal.client(&cluster.env).compact(DEADLINE).await;
            }
            cluster.env.sleep(Duration::from_secs(1)).await;
            return Err(format!(
                "disk use stays high: {} uses {used} bytes, and the bound is {bound}",
                node.name
            ));
        }
    }
    Ok(())
}

fn check_memory(cluster: &Cluster) -> Result<(), String> {
    let bound = MEMORY_BYTES_MAX * cluster.setup.journals();
    let cells = cluster
        .journals
        .get()
        .into_iter()
        .flat_map(|journal| journal.cells.get());
    let nodes = cluster.members().get().into_iter().map(|node| node.0);
    for service in nodes.chain(cells.flat_map(|cell| [cell.proxy, cell.replay])) {
        let used = service.pid().map_or(0, memory::used_by);
        tracing::debug!("{} uses {used} bytes of memory", service.name);
        if used > bound {
            return Err(format!(
                "memory use stays high: {} uses {used} bytes, and the bound is {bound}",
                service.name
            ));
        }
    }
    Ok(())
}
