//! Records each member's address, and when a leader last reached this node.

use crate::raft::types::{Membership, Peer};
use redoubt_types::BootTime;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex};
use std::time::Duration;

/// After this long without contact from a leader, a node asks the others for their addresses. An election takes less time.
pub(crate) const LOST_AFTER: Duration = Duration::from_secs(5);
/// The table keeps the names of at most this many removed members. If a request to remove one of them is repeated, the node finds the name
/// and reports success.
const REMOVED_NAMES_MAX: usize = 64;

/// The members' addresses, shared by all connections to them.
pub(crate) type Addresses = Arc<Mutex<AddressTable>>;

/// The table of the members' addresses. It does no I/O.
#[derive(Debug, Default)]
pub(crate) struct AddressTable {
    /// The members according to the membership.
    members: BTreeMap<u64, Peer>,
    /// The address at which a member was last found, if it differs from the address in the membership.
    discovered: BTreeMap<u64, String>,
    /// The names of former members.
    removed_names: VecDeque<String>,
    /// The time when a leader last reached this node, and the random number that identifies that leader's process.
    pub(crate) last_leader_contact: Option<(BootTime, u64)>,
}

impl AddressTable {
    /// Adopts a new membership. If the new membership gives a member a new address, the table forgets the address that it had discovered
    /// for that member.
    pub(crate) fn apply_membership(&mut self, membership: &Membership) {
        let members: BTreeMap<u64, Peer> = membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
        if members == self.members {
            return;
        }
        let before = std::mem::replace(&mut self.members, members);
        for (id, old) in before {
            match self.members.get(&id) {
                Some(new) if new.address == old.address => {}
                Some(_) => drop(self.discovered.remove(&id)),
                None => {
                    self.discovered.remove(&id);
                    if self.removed_names.len() == REMOVED_NAMES_MAX {
                        self.removed_names.pop_front();
                    }
                    self.removed_names.push_back(old.name);
                }
            }
        }
        // A node's address may be discovered before the membership lists the node.
        self.discovered
            .retain(|id, at| self.members.get(id).is_none_or(|peer| peer.address != *at));
    }

    /// Records that a leader has just reached this node.
    pub(crate) fn record_leader_contact(&mut self, now: BootTime, process_nonce: u64) {
        self.last_leader_contact = Some((now, process_nonce));
    }

    /// When a leader last reached this node.
    pub(crate) fn leader_contact_at(&self) -> Option<BootTime> {
        self.last_leader_contact.map(|(at, _)| at)
    }

    /// Whether any member's address differs from the membership's.
    pub(crate) fn has_moved(&self) -> bool {
        self.discovered.keys().any(|id| self.members.contains_key(id))
    }

    /// Whether a leader has reached this node recently.
    pub(crate) fn has_recent_leader_contact(&self, now: BootTime) -> bool {
        self.last_leader_contact
            .is_some_and(|(at, _)| now.since(at) < LOST_AFTER)
    }

    /// Records that a member was found at `address`.
    pub(crate) fn record_address(&mut self, id: u64, address: &str) {
        if self.members.get(&id).is_some_and(|peer| peer.address == address) {
            self.discovered.remove(&id);
        } else {
            self.discovered.insert(id, address.to_owned());
        }
    }

    /// Returns a member's address, or `fallback` if the member is unknown.
    pub(crate) fn address_of(&self, id: u64, fallback: &str) -> String {
        let known = || self.members.get(&id).map(|peer| &peer.address);
        self.discovered
            .get(&id)
            .or_else(known)
            .map_or_else(|| fallback.to_owned(), String::clone)
    }

    /// Returns the members whose address differs from the membership's.
    pub(crate) fn moved_members(&self) -> BTreeMap<u64, Peer> {
        let moved = |(id, at): (&u64, &String)| Some((*id, Peer::new(&self.members.get(id)?.name, at)));
        self.discovered.iter().filter_map(moved).collect()
    }

    /// Whether one of the recently removed members had this name.
    pub(crate) fn was_removed(&self, name: &str) -> bool {
        self.removed_names.iter().any(|gone| gone == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn membership(nodes: &[(u64, &str, &str)]) -> Membership {
        let peers = nodes.iter().map(|(id, name, at)| (*id, Peer::new(name, at)));
        let voters: BTreeSet<u64> = nodes.iter().map(|(id, ..)| *id).collect();
        Membership::new(vec![voters], peers.collect::<BTreeMap<_, _>>()).unwrap()
    }

    #[test]
    fn a_member_discovered_before_it_is_listed_has_not_moved() {
        let mut table = AddressTable::default();
        table.record_address(2, "b:1");
        table.apply_membership(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        assert!(table.moved_members().is_empty() && !table.has_moved());
    }

    #[test]
    fn a_discovered_address_holds_until_the_membership_changes_it() {
        let mut table = AddressTable::default();
        assert_eq!(table.address_of(2, "b:1"), "b:1", "nothing is known yet");
        table.apply_membership(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        table.record_address(2, "b:2");
        assert_eq!(table.address_of(2, "b:1"), "b:2");
        assert_eq!(table.moved_members().into_values().next().unwrap().address, "b:2");
        table.apply_membership(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        assert_eq!(
            table.address_of(2, "b:1"),
            "b:2",
            "the same membership says nothing new"
        );
        table.apply_membership(&membership(&[(1, "a", "a:1"), (2, "b", "b:3")]));
        assert_eq!(table.address_of(2, "b:1"), "b:3");
        assert!(table.moved_members().is_empty());
        table.record_address(2, "b:4");
        table.record_address(2, "b:3");
        assert!(
            table.moved_members().is_empty(),
            "back where the membership has it"
        );
    }

    #[test]
    fn removed_members_are_remembered_by_name() {
        let mut table = AddressTable::default();
        table.apply_membership(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        table.record_address(2, "b:2");
        table.apply_membership(&membership(&[(1, "a", "a:1"), (3, "c", "c:1")]));
        assert!(table.was_removed("b") && !table.was_removed("a") && !table.was_removed("c"));
        assert!(table.moved_members().is_empty(), "who is no member did not move");
    }
}
