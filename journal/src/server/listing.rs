//! Lists the journals as one node sees them.

use super::answer;
use super::host::{CopyState, Host, Slot};
use crate::raft::Node;
use redoubt_proto::v1;
use redoubt_types::JournalName;

/// Lists the catalog of `default`, with this node's copies.
pub(super) fn of_this_node(host: &Host, default: &Node) -> v1::ListJournalsResponse {
    let catalog = default.state().catalog.clone();
    let listed = |name: &JournalName, number, slot: Option<&Slot>| {
        let state = slot.map_or(CopyState::Opening, |slot| slot.state.borrow().clone());
        v1::ListedJournal {
            name: name.to_string(),
            number,
            quota: catalog.quota(number).map(redoubt_proto::quota),
            trouble: state.trouble().to_owned(),
            copy: match state {
                CopyState::Open(open) => Some(copy(&open.node)),
                _ => None,
            },
            ..Default::default()
        }
    };
    let mut journals = vec![listed(
        &host.default.name,
        host.default.number,
        Some(&host.default),
    )];
    for (number, entry) in catalog.journals() {
        journals.push(listed(&entry.name, *number, host.numbered(*number).as_deref()));
    }
    let node = v1::Member {
        node_id: default.identity().node.get(),
        name: host.config.name.clone(),
        address: host.config.address.clone(),
    };
    v1::ListJournalsResponse {
        node: Some(node),
        journals,
        ..Default::default()
    }
}

fn copy(node: &Node) -> v1::JournalCopy {
    let group = node.consensus.group();
    let state = node.state();
    let writer = state.admission.writer();
    let remaining = writer
        .filter(|_| group.role == "leader")
        .map(|writer| state.lease.remaining(writer, node.env().now()));
    v1::JournalCopy {
        tail: state.admission.position().tail.get(),
        writer: Some(answer::writer(writer, state.admission.session(), remaining)),
        disk_bytes: node.usage().disk_bytes(),
        condition: node.condition().name().to_owned(),
        ..group
    }
}
