//! Records each member's address, and when a leader last reached this node.

use crate::raft::types::{Membership, Peer};
use redoubt_types::BootTime;
use std::collections::{BTreeMap, VecDeque};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

/// After this long without contact from a leader, a node asks the others for their addresses. An election takes less time.
pub(super) const LOST_AFTER: Duration = Duration::from_secs(5);
/// The maximum number of removed members' names that are kept. They let a repeated removal report success.
const GONE_MAX: usize = 64;

/// The members' addresses, shared by all connections to them.
#[derive(Clone, Debug, Default)]
pub(in crate::raft) struct Addresses(Arc<Mutex<Book>>);

impl Addresses {
    pub(in crate::raft) fn book(&self) -> MutexGuard<'_, Book> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The table of the members' addresses. It is pure.
#[derive(Debug, Default)]
pub(in crate::raft) struct Book {
    /// The members according to the membership.
    members: BTreeMap<u64, Peer>,
    /// The address at which a member was last found, if it differs from the address in the membership.
    met: BTreeMap<u64, String>,
    /// The names of former members.
    gone: VecDeque<String>,
    /// When a leader last reached this node, and the random number of that leader's process.
    pub(super) led: Option<(BootTime, u64)>,
}

impl Book {
    /// Adopts a new membership. If the membership changes a member's address, that address replaces the discovered one.
    pub(in crate::raft) fn follow(&mut self, membership: &Membership) {
        let members: BTreeMap<u64, Peer> = membership.nodes().map(|(id, peer)| (*id, peer.clone())).collect();
        if members == self.members {
            return;
        }
        let before = std::mem::replace(&mut self.members, members);
        for (id, old) in before {
            match self.members.get(&id) {
                Some(new) if new.address == old.address => {}
                Some(_) => drop(self.met.remove(&id)),
                None => {
                    self.met.remove(&id);
                    if self.gone.len() == GONE_MAX {
                        self.gone.pop_front();
                    }
                    self.gone.push_back(old.name);
                }
            }
        }
        // A node's address may be discovered before the membership lists the node.
        self.met
            .retain(|id, at| self.members.get(id).is_none_or(|peer| peer.address != *at));
    }

    /// Records that a leader has just reached this node.
    pub(in crate::raft) fn is_led(&mut self, now: BootTime, life: u64) {
        self.led = Some((now, life));
    }

    /// When a leader last reached this node.
    pub(in crate::raft) fn led_at(&self) -> Option<BootTime> {
        self.led.map(|(at, _)| at)
    }

    /// Whether any member's address differs from the membership's.
    pub(in crate::raft) fn has_moved(&self) -> bool {
        self.met.keys().any(|id| self.members.contains_key(id))
    }

    /// Whether a leader has reached this node recently.
    pub(in crate::raft) fn is_led_since(&self, now: BootTime) -> bool {
        self.led.is_some_and(|(at, _)| now.since(at) < LOST_AFTER)
    }

    /// Records that a member was found at `address`.
    pub(in crate::raft) fn meet(&mut self, id: u64, address: &str) {
        if self.members.get(&id).is_some_and(|peer| peer.address == address) {
            self.met.remove(&id);
        } else {
            self.met.insert(id, address.to_owned());
        }
    }

    /// Returns a member's address, or `otherwise` if the member is unknown.
    pub(in crate::raft) fn of(&self, id: u64, otherwise: &str) -> String {
        let known = || self.members.get(&id).map(|peer| &peer.address);
        self.met
            .get(&id)
            .or_else(known)
            .map_or_else(|| otherwise.to_owned(), String::clone)
    }

    /// Returns the members whose address differs from the membership's.
    pub(super) fn moved(&self) -> BTreeMap<u64, Peer> {
        let moved = self.met.iter().filter_map(|(id, address)| {
            let name = self.members.get(id)?.name.clone();
            Some((
                *id,
                Peer {
                    name,
                    address: address.clone(),
                },
            ))
        });
        moved.collect()
    }

    /// Whether one of the recently removed members had this name.
    pub(in crate::raft) fn is_gone(&self, name: &str) -> bool {
        self.gone.iter().any(|gone| gone == name)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    fn membership(nodes: &[(u64, &str, &str)]) -> Membership {
        let peers = nodes.iter().map(|(id, name, address)| {
            let peer = Peer {
                name: (*name).to_owned(),
                address: (*address).to_owned(),
            };
            (*id, peer)
        });
        let voters: BTreeSet<u64> = nodes.iter().map(|(id, ..)| *id).collect();
        Membership::new(vec![voters], peers.collect::<BTreeMap<_, _>>()).unwrap()
    }

    #[test]
    fn a_member_that_was_met_before_it_was_listed_has_not_moved() {
        let mut book = Book::default();
        book.meet(2, "b:1");
        book.follow(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        assert!(book.moved().is_empty() && !book.has_moved());
    }

    #[test]
    fn a_member_is_where_it_was_met_last_until_the_membership_says_something_new() {
        let mut book = Book::default();
        assert_eq!(book.of(2, "b:1"), "b:1", "nothing is known yet");
        book.follow(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        book.meet(2, "b:2");
        assert_eq!(book.of(2, "b:1"), "b:2");
        assert_eq!(book.moved().into_values().next().unwrap().address, "b:2");
        book.follow(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        assert_eq!(book.of(2, "b:1"), "b:2", "the same membership says nothing new");
        book.follow(&membership(&[(1, "a", "a:1"), (2, "b", "b:3")]));
        assert_eq!(book.of(2, "b:1"), "b:3");
        assert!(book.moved().is_empty());
        book.meet(2, "b:4");
        book.meet(2, "b:3");
        assert!(book.moved().is_empty(), "back where the membership has it");
    }

    #[test]
    fn who_went_is_remembered_by_name() {
        let mut book = Book::default();
        book.follow(&membership(&[(1, "a", "a:1"), (2, "b", "b:1")]));
        book.meet(2, "b:2");
        book.follow(&membership(&[(1, "a", "a:1"), (3, "c", "c:1")]));
        assert!(book.is_gone("b") && !book.is_gone("a") && !book.is_gone("c"));
        assert!(book.moved().is_empty(), "who is no member did not move");
    }
}
