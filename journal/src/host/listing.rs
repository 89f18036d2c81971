//! Lists the journals as one node sees them.

use crate::catalog::DEFAULT_NUMBER;
use crate::copy::JournalCopy;
use crate::host::{CopyState, Host};
use crate::raft::Peer;
use redoubt_proto::v1;
use redoubt_types::{JournalName, RegionRole, Unavailable};
use std::collections::BTreeMap;

/// The metadata of a node's request. Such a list has the cluster ids of the Raft groups, which a rejoin does not change.
pub(crate) const FOR_NODE: &str = "redoubt-for-node";

/// Lists the journal `default` and all journals in its catalog, and describes this node's copy of each. Also returns the code of each
/// closed copy and the role of each paired one, by its journal's number. The caller must run on the thread of `default`.
pub(crate) async fn list_journals(
    host: &Host,
    default: &JournalCopy,
    is_for_node: bool,
) -> (
    v1::ListJournalsResponse,
    BTreeMap<u64, Unavailable>,
    BTreeMap<u64, RegionRole>,
) {
    let catalog = default.state().catalog.clone();
    let mut listed = vec![(DEFAULT_NUMBER, JournalName::DEFAULT.to_owned())];
    listed.extend(
        catalog
            .journals()
            .iter()
            .map(|(number, entry)| (*number, entry.name.to_string())),
    );
    let mut jobs = Vec::new();
    for (number, _) in &listed {
        jobs.push(host.job(*number, move |open| {
            (
                describe_copy(&open.copy, is_for_node),
                open.copy.state().admission.region().paired_role(),
            )
        }));
    }
    let copies = host.run_jobs(jobs).await;
    let (mut journals, mut codes, mut roles) = (Vec::new(), BTreeMap::new(), BTreeMap::new());
    for ((number, name), copy) in listed.into_iter().zip(copies) {
        let ((copy, role), mut trouble) = (copy.unzip(), String::new());
        roles.extend(Some(number).zip(role.flatten()));
        if copy.is_none() {
            let (code, reason) = why_closed(host, number);
            codes.insert(number, code);
            trouble = reason;
        }
        journals.push(v1::ListedJournal {
            name,
            number,
            quota: catalog.quota(number).map(redoubt_proto::quota),
            trouble,
            copy,
            ..Default::default()
        });
    }
    let node = Peer::new(&host.config.name, &host.config.address).to_wire(default.identity().node.get());
    let list = v1::ListJournalsResponse {
        node: Some(node),
        journals,
        ..Default::default()
    };
    (list, codes, roles)
}

/// Returns the code and the reason of a copy that was not open a moment ago, or whose thread is stalled.
fn why_closed(host: &Host, number: u64) -> (Unavailable, String) {
    let Some(handle) = host.handle(number) else {
        return CopyState::Opening.unavailable_reason();
    };
    match &*handle.state.borrow() {
        // This code tells the caller to wait. No code for a late copy exists.
        CopyState::Open(_) => (
            Unavailable::CopyOpening,
            "this node's copy has not answered in time".to_owned(),
        ),
        closed => closed.unavailable_reason(),
    }
}

fn describe_copy(copy: &JournalCopy, is_for_node: bool) -> v1::JournalCopy {
    let mut raft_status = copy.consensus.raft_status();
    if !is_for_node {
        raft_status.cluster_id = raft_status
            .cluster_id
            .and(copy.consensus.public_cluster())
            .map(|id| id.to_string());
    }
    let state = copy.state();
    let leader_now = copy.consensus.is_leader().then(|| copy.env().now());
    v1::JournalCopy {
        tail: state.admission.position().tail.get(),
        writer: Some(state.writer_to_wire(leader_now)),
        disk_bytes: copy.usage().disk_bytes(),
        condition: copy.condition().name().to_owned(),
        ..raft_status
    }
}
