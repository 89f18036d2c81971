//! Decides the next step of a membership change. This module is pure.
//!
//! Each step is derived from the current membership. So it does not matter which caller asks, which node leads, or whether the last
//! response was lost. A repeated request continues where the change was interrupted, and a finished change reports `Done`. A change of the
//! voters has two halves: one log entry lists the old and the new voters, and a second lists only the new. For example, `add journal-4`,
//! interrupted twice:
//!
//! | voters (learners) | next step |
//! |---|---|
//! | 1 2 3 | `AddLearner`: 4 receives the journal, and does not vote |
//! | 1 2 3 (4) | `SetVoters`: once 4 has caught up and holds the base |
//! | 1 2 3 and 1 2 3 4 | `Finish`: the leader died between the two halves |
//! | 1 2 3 4 | `Done` |

use crate::limits::MEMBERS_MAX;
use crate::raft::types::Peer;
use crate::storage::SeedMember;
use std::collections::{BTreeMap, BTreeSet};

/// A requested change of the membership.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A node that has joined becomes a voter.
    Add(SeedMember),
    /// The member with this name or id is removed.
    Remove(String),
    /// A member gets a new address.
    Move {
        /// Its name, or its id.
        name: String,
        /// The node that responds at the new address.
        at: SeedMember,
    },
    /// A node that has joined replaces a member.
    Replace {
        /// The old member's name or id.
        old: String,
        /// The new node.
        new: SeedMember,
    },
    /// These nodes, which have joined, become the only members, and all of them vote.
    Align(Vec<SeedMember>),
}

/// The current membership.
#[derive(Clone, Debug)]
pub(crate) struct MembershipView {
    /// The voters. There are two sets between the two halves of a change.
    pub(crate) configs: Vec<BTreeSet<u64>>,
    /// All members, including learners.
    pub(crate) members: BTreeMap<u64, Peer>,
}

/// The next step of a change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// The change is complete.
    Done,
    /// Write the second half of a change whose first half is in the log. These are the final voters.
    Finish(BTreeSet<u64>),
    /// Add a node as a learner.
    AddLearner(u64, Peer),
    /// Change a member's address.
    SetAddress(u64, Peer),
    /// Remove a learner.
    RemoveLearner(u64),
    /// Change the voters.
    SetVoters {
        /// All future voters.
        voters: BTreeSet<u64>,
        /// The voter that is added, if any.
        new: Option<u64>,
    },
}

/// Formats a node id as users read and type it.
fn format_node_id(id: u64) -> String {
    format!("{id:016x}")
}

impl MembershipView {
    fn voters(&self) -> BTreeSet<u64> {
        self.configs.last().cloned().unwrap_or_default()
    }

    fn ids_named(&self, name: &str) -> Vec<u64> {
        let called =
            |(id, peer): (&u64, &Peer)| (peer.name == name || format_node_id(*id) == name).then_some(*id);
        self.members.iter().filter_map(called).collect()
    }

    fn unknown_member_message(&self, name: &str) -> String {
        let names: Vec<_> = self.members.values().map(|peer| peer.name.as_str()).collect();
        format!("no member is called {name}: the members are {}", names.join(", "))
    }

    fn single_id_named(&self, name: &str) -> Result<Option<u64>, String> {
        match &self.ids_named(name)[..] {
            [] => Ok(None),
            [id] => Ok(Some(*id)),
            several => {
                let ids: Vec<_> = several.iter().map(|id| format_node_id(*id)).collect();
                Err(format!(
                    "several members are called {name}: use an id instead of the name: {}",
                    ids.join(" or ")
                ))
            }
        }
    }

    /// Returns the step that makes the member `new` a voter, in place of `replaced` if that is given.
    fn promote_step(&self, new: u64, replaced: Option<u64>) -> Step {
        let mut voters = self.voters();
        voters.retain(|id| Some(*id) != replaced);
        voters.insert(new);
        Step::SetVoters {
            voters,
            new: Some(new),
        }
    }
}

/// Returns the next step towards `change`. `was_removed` says whether a member of that name was removed recently.
///
/// # Errors
/// When the change is impossible. The message is for the user.
pub(crate) fn next_step(
    membership: &MembershipView,
    change: &Change,
    was_removed: impl Fn(&str) -> bool,
) -> Result<Step, String> {
    let voters = membership.voters();
    if voters.is_empty() {
        return Err("the cluster has no voters".to_owned());
    }
    if membership.configs.len() > 1 {
        return Ok(Step::Finish(voters));
    }
    match change {
        Change::Add(new) => add(membership, new),
        Change::Remove(name) => match membership.single_id_named(name)? {
            None if was_removed(name) => Ok(Step::Done),
            None => Err(membership.unknown_member_message(name)),
            Some(id) if !voters.contains(&id) => Ok(Step::RemoveLearner(id)),
            Some(_) if voters.len() == 1 => Err(format!("{name} is the only voter, so it can't be removed")),
            Some(id) => Ok(Step::SetVoters {
                voters: voters.into_iter().filter(|v| *v != id).collect(),
                new: None,
            }),
        },
        Change::Move { name, at } => {
            let id = membership
                .single_id_named(name)?
                .ok_or_else(|| membership.unknown_member_message(name))?;
            let responding_id = at.node.get();
            match membership.members.get(&id) {
                _ if id != responding_id => Err(format!(
                    "the address {} leads to another node than {name}: {} ({}). To replace the member with that node, run \
                         `redoubt member replace {name} HOST:PORT`",
                    at.address,
                    at.name,
                    format_node_id(responding_id)
                )),
                Some(known) if known.address == at.address => Ok(Step::Done),
                _ => Ok(Step::SetAddress(id, Peer::of(at))),
            }
        }
        Change::Replace { old, new } => replace(membership, old, new, was_removed),
        Change::Align(wanted) => align(membership, wanted),
    }
}

/// Returns the next step towards the `wanted` voters. The steps add or replace one voter at a time. Any remaining unwanted voters are
/// removed last.
fn align(membership: &MembershipView, wanted: &[SeedMember]) -> Result<Step, String> {
    if wanted.is_empty() {
        return Err("the requested list of voters is empty".to_owned());
    }
    let mut voters = membership.voters();
    let is_wanted = |id: &u64| wanted.iter().any(|m| m.node.get() == *id);
    let unwanted = || membership.members.iter().filter(|(id, _)| !is_wanted(id));
    if let Some((learner, _)) = unwanted().find(|(id, _)| !voters.contains(id)) {
        return Ok(Step::RemoveLearner(*learner));
    }
    for member in wanted {
        let id = member.node.get();
        match membership.members.get(&id) {
            None => return Ok(Step::AddLearner(id, Peer::of(member))),
            Some(known) if known.address != member.address => {
                return Ok(Step::SetAddress(id, Peer::of(member)));
            }
            Some(_) => {}
        }
    }
    if let Some(new) = wanted.iter().find(|m| !voters.contains(&m.node.get())) {
        // A sole voter can't be replaced directly: it first needs a second voter to hand its leadership to.
        let old = unwanted()
            .max_by_key(|(_, old)| old.name == new.name)
            .filter(|_| voters.len() > 1);
        return Ok(membership.promote_step(new.node.get(), old.map(|(id, _)| *id)));
    }
    if unwanted().next().is_none() {
        return Ok(Step::Done);
    }
    // Remove all unwanted voters at once, because several of them may be dead. A change needs a majority of the new voters to respond. If
    // this step removed only one voter, the other dead voters would be among the new voters, and might prevent that majority.
    voters.retain(is_wanted);
    Ok(Step::SetVoters { voters, new: None })
}

fn add(membership: &MembershipView, new: &SeedMember) -> Result<Step, String> {
    let id = new.node.get();
    if let Some(known) = membership.members.get(&id) {
        return Ok(match membership.voters().contains(&id) {
            _ if known.address != new.address => Step::SetAddress(id, Peer::of(new)),
            true => Step::Done,
            false => membership.promote_step(id, None),
        });
    }
    let mut members = membership.members.values();
    if let Some(other) = members.find(|p| p.name == new.name || p.address == new.address) {
        return Err(format!(
            "{} at {} is a member already, but the new node (id {}) is a different node. If that member is \
                 gone for good, run `redoubt member replace {} HOST:PORT`",
            other.name,
            other.address,
            format_node_id(id),
            other.name
        ));
    }
    if membership.members.len() >= MEMBERS_MAX {
        return Err(format!(
            "the cluster has {MEMBERS_MAX} members already, which is the maximum"
        ));
    }
    Ok(Step::AddLearner(id, Peer::of(new)))
}

fn replace(
    membership: &MembershipView,
    old: &str,
    new: &SeedMember,
    was_removed: impl Fn(&str) -> bool,
) -> Result<Step, String> {
    let id = new.node.get();
    let mut others = membership.ids_named(old);
    others.retain(|other| *other != id);
    let known = membership.members.get(&id);
    let votes = membership.voters().contains(&id);
    if known.is_some_and(|known| known.address != new.address) {
        return Ok(Step::SetAddress(id, Peer::of(new)));
    }
    match (&others[..], known) {
        ([], Some(known)) if known.name == old || was_removed(old) => Ok(match votes {
            true => Step::Done,
            false => membership.promote_step(id, None),
        }),
        ([], Some(known)) if votes => Err(format!(
            "{}. {} at {} is a voter already, so the replacement has probably finished",
            membership.unknown_member_message(old),
            known.name,
            known.address
        )),
        ([], _) => Err(membership.unknown_member_message(old)),
        ([_], Some(_)) if votes => Err(format!("{} is a voter already", new.name)),
        ([_], None) => Ok(Step::AddLearner(id, Peer::of(new))),
        ([old], Some(_)) => Ok(match membership.voters().contains(old) {
            true => membership.promote_step(id, Some(*old)),
            false => Step::RemoveLearner(*old),
        }),
        _ => Err(format!(
            "several members are called {old}: run `redoubt member remove` with the id of the member that is gone"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::NodeId;

    fn view(configs: &[&[u64]], learners: &[u64]) -> MembershipView {
        let configs: Vec<BTreeSet<u64>> = configs.iter().map(|c| c.iter().copied().collect()).collect();
        let all = configs.iter().flatten().chain(learners);
        MembershipView {
            members: all.map(|id| (*id, Peer::of(&node(*id)))).collect(),
            configs,
        }
    }

    fn node(id: u64) -> SeedMember {
        SeedMember {
            node: NodeId::new(id).unwrap(),
            name: format!("n{id}"),
            address: format!("h:{id}"),
        }
    }

    fn next(view: &MembershipView, change: &Change) -> Result<Step, String> {
        next_step(view, change, |name| name == "n9")
    }

    fn vote(voters: &[u64], new: Option<u64>) -> Result<Step, String> {
        Ok(Step::SetVoters {
            voters: voters.iter().copied().collect(),
            new,
        })
    }

    #[test]
    fn an_alignment_reaches_any_voters_from_any_members() {
        let ids = |set: u64| Vec::from_iter((1..=4).filter(|id: &u64| set >> (id - 1) & 1 == 1));
        for (from, learners, to) in (0..4096)
            .map(|n| (n & 15, n >> 4 & 15, n >> 8))
            .filter(|(from, _, to)| from * to > 0)
        {
            let mut view = view(&[&ids(from)], &ids(learners));
            let change = Change::Align(ids(to).into_iter().map(node).collect());
            for _ in 0..10 {
                match next(&view, &change).unwrap() {
                    Step::AddLearner(id, peer) => drop(view.members.insert(id, peer)),
                    Step::RemoveLearner(id) => drop(view.members.remove(&id)),
                    Step::SetVoters { voters, .. } => {
                        let before = std::mem::replace(&mut view.configs[0], voters.clone());
                        assert!(!before.is_disjoint(&voters), "nobody could lead through it");
                        view.members
                            .retain(|id, _| voters.contains(id) || !before.contains(id));
                    }
                    step => assert_eq!(step, Step::Done),
                }
            }
            assert!(
                view.members.keys().eq(&ids(to)) && view.voters().iter().eq(&ids(to)),
                "{view:?}"
            );
        }
    }

    #[test]
    fn an_interrupted_change_resumes_at_any_step() {
        let three = view(&[&[1, 2, 3]], &[]);
        let add = Change::Add(node(4));
        assert_eq!(next(&three, &add), Ok(Step::AddLearner(4, Peer::of(&node(4)))));
        assert_eq!(
            next(&view(&[&[1, 2, 3]], &[4]), &add),
            vote(&[1, 2, 3, 4], Some(4))
        );
        let half = view(&[&[1, 2, 3], &[1, 2, 3, 4]], &[]);
        assert_eq!(next(&half, &add), Ok(Step::Finish([1, 2, 3, 4].into())));
        assert_eq!(next(&view(&[&[1, 2, 3, 4]], &[]), &add), Ok(Step::Done));

        let replace = Change::Replace {
            old: "n1".into(),
            new: node(4),
        };
        assert_eq!(
            next(&three, &replace),
            Ok(Step::AddLearner(4, Peer::of(&node(4))))
        );
        assert_eq!(
            next(&view(&[&[1, 2, 3]], &[4]), &replace),
            vote(&[2, 3, 4], Some(4))
        );

        let remove = Change::Remove("n3".into());
        assert_eq!(next(&three, &remove), vote(&[1, 2], None));
        assert_eq!(next(&view(&[&[1, 2]], &[3]), &remove), Ok(Step::RemoveLearner(3)));
        assert_eq!(
            next(&three, &Change::Remove("n9".into())),
            Ok(Step::Done),
            "it went before"
        );
        assert_eq!(
            next(&three, &Change::Remove("0000000000000003".into())),
            vote(&[1, 2], None)
        );
    }

    #[test]
    fn a_change_without_effect_is_not_reported_as_done() {
        let three = view(&[&[1, 2, 3]], &[]);
        let replace = |old: &str, new| Change::Replace { old: old.into(), new };
        let refused = next(&three, &replace("nobody", node(3))).unwrap_err();
        assert!(
            refused.contains("no member is called nobody") && refused.contains("n1, n2, n3"),
            "{refused}"
        );
        assert!(next(&three, &replace("nobody", node(4))).is_err());
        assert!(
            next(&three, &replace("n9", node(4))).is_err(),
            "it was taken out, and nobody came"
        );
        let refused = next(&three, &replace("n1", node(2))).unwrap_err();
        assert!(refused.contains("is a voter already"));
        assert!(next(&three, &Change::Remove("nobody".into())).is_err());
        // The same node at another address.
        let moved = SeedMember {
            address: "elsewhere:3".into(),
            ..node(3)
        };
        let step = Ok(Step::SetAddress(3, Peer::of(&moved)));
        assert_eq!(next(&three, &replace("n3", moved.clone())), step);
        let change = Change::Move {
            name: "n3".into(),
            at: moved.clone(),
        };
        assert_eq!(next(&three, &change), step);
        assert_eq!(next(&three, &Change::Add(moved)), step);
        let change = Change::Move {
            name: "n3".into(),
            at: node(4),
        };
        let refused = next(&three, &change).unwrap_err();
        assert!(refused.contains("another node than n3"));
    }

    #[test]
    fn a_node_with_a_members_name_or_address_is_not_added() {
        let three = view(&[&[1, 2, 3]], &[]);
        let wiped = SeedMember {
            node: NodeId::new(7).unwrap(),
            ..node(3)
        };
        let refused = next(&three, &Change::Add(wiped)).unwrap_err();
        assert!(refused.contains("replace n3"));
        assert!(next(&view(&[&[1]], &[]), &Change::Remove("n1".into())).is_err());
    }
}
