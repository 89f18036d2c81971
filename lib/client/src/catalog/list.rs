//! Each node reports a list of journals, and this module merges these lists into one. It does no I/O.
//!
//! The list of a single node decides which journals exist. A list that a quorum has confirmed is preferred for this. The lists of all nodes
//! then supply the state of each node's copies.

use crate::convert;
use crate::leader::LEADER;
use crate::printable::printable;
use crate::types::{Member, Writer};
use redoubt_proto::{InvalidField, v1};
use redoubt_types::{ClusterId, JournalName, Offset, Quota, RegionRole, Unavailable};

/// A node's copy of a journal that is not open.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClosedCopy {
    /// The node's name.
    pub node: String,
    /// The reason, as a code.
    pub code: Unavailable,
    /// The reason, as a clause.
    pub why: String,
}

/// The journals of a set of nodes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalList {
    /// Whether a quorum confirmed that the list is up to date. If so, the list has exactly the journals that the caller may read.
    pub confirmed: bool,
    /// The journals in order of creation, beginning with `default`.
    pub journals: Vec<ListedJournal>,
    /// The names of the members that did not answer.
    pub silent: Vec<String>,
}

impl JournalList {
    /// Returns the journal of this name.
    pub fn get(&self, name: &JournalName) -> Option<&ListedJournal> {
        self.journals.iter().find(|journal| journal.name == *name)
    }
}

/// One journal, as all nodes that answered see it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListedJournal {
    /// Its name.
    pub name: JournalName,
    /// Its creation number, which is never reused. `default` has 0.
    pub number: u64,
    /// Its limits.
    pub quota: Quota,
    /// Its open copies, by node name.
    pub copies: Vec<JournalCopy>,
    /// The copies that are not open.
    pub closed: Vec<ClosedCopy>,
    /// Whether this journal has the same voters as `default`. `None` if the leader of `default` did not report it.
    pub members_done: Option<bool>,
    /// Describes the step that this journal's membership change is taking, or what the change is waiting for.
    pub members_note: String,
}

impl ListedJournal {
    /// Returns the leader's copy, if the leader responded.
    pub fn leader(&self) -> Option<&JournalCopy> {
        let leaders = self.copies.iter().filter(|copy| copy.role == LEADER);
        leaders.max_by_key(|copy| copy.term)
    }

    /// Returns the journal's role, if it is paired with another region.
    pub fn region_role(&self) -> Option<RegionRole> {
        self.described()?.region_role
    }

    /// Returns the copy that describes the journal best: the leader's, or else the most advanced.
    pub fn described(&self) -> Option<&JournalCopy> {
        let joined = self.copies.iter().filter(|copy| copy.cluster.is_some());
        self.leader()
            .or_else(|| joined.max_by_key(|copy| (copy.tail, copy.term)))
    }
}

/// One node's copy of a journal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JournalCopy {
    /// The node's name.
    pub node: String,
    /// The journal's own cluster id. `None` until the copy has joined.
    pub cluster: Option<ClusterId>,
    /// The copy's Raft role, as in [`NodeStatus::role`].
    pub role: String,
    /// Voters and learners.
    pub members: Vec<Member>,
    /// The tail that this copy has applied.
    pub tail: Offset,
    /// The journal's writer.
    pub writer: Option<Writer>,
    /// The size of the editlogs and bases on this node.
    pub disk_bytes: u64,
    /// The state of the disk, as in [`crate::DiskStatus::condition`].
    pub condition: String,
    region_role: Option<RegionRole>,
    /// The Raft term. If two copies claim to lead, the copy with the higher term is right.
    term: u64,
}

/// One node's list of journals.
#[derive(Clone, Debug)]
pub(super) struct NodeList {
    node: String,
    pub(super) confirmed: bool,
    journals: Vec<ListedJournal>,
}

impl NodeList {
    /// Decodes a list. `codes` belong to its closed copies, in order.
    pub(super) fn from_wire(
        list: &v1::ListJournalsResponse,
        codes: &[Unavailable],
    ) -> Result<Self, InvalidField> {
        let name = printable(&redoubt_proto::required("list.node", list.node.as_ref())?.name);
        let mut codes = codes.iter().copied();
        let journals = list
            .journals
            .iter()
            .map(|listed| journal(&name, listed, &mut codes));
        Ok(NodeList {
            node: name.clone(),
            confirmed: list.confirmed,
            journals: journals.collect::<Result<_, _>>()?,
        })
    }

    /// Adds the role of each journal.
    pub(super) fn with_roles(mut self, roles: Vec<Option<RegionRole>>) -> Self {
        for (journal, role) in self.journals.iter_mut().zip(roles) {
            journal.copies.iter_mut().for_each(|copy| copy.region_role = role);
        }
        self
    }

    /// Returns the cluster id of `default`, if the caller may read that journal.
    pub(super) fn cluster(&self) -> Option<ClusterId> {
        let default = self.journals.iter().find(|journal| journal.name.is_default())?;
        default.copies.first()?.cluster
    }
}

fn journal(
    node: &str,
    listed: &v1::ListedJournal,
    codes: &mut impl Iterator<Item = Unavailable>,
) -> Result<ListedJournal, InvalidField> {
    let name =
        JournalName::parse(&listed.name).map_err(|e| InvalidField::new("journal.name", e.to_string()))?;
    let trouble = match (listed.trouble.as_str(), &listed.copy) {
        ("", Some(_)) => None,
        ("", None) => Some("the node has not opened its copy of the journal"),
        (trouble, _) => Some(trouble),
    };
    let code = listed.copy.is_none().then(|| codes.next()).flatten();
    let copies = listed.copy.iter().map(|c| copy(node, c));
    Ok(ListedJournal {
        name,
        number: listed.number,
        quota: redoubt_proto::quota_from(listed.quota),
        copies: copies.collect::<Result<_, _>>()?,
        closed: Vec::from_iter(trouble.map(|why| ClosedCopy {
            node: node.to_owned(),
            code: code.unwrap_or(Unavailable::CopyFailed),
            why: printable(why),
        })),
        members_done: listed.members_done,
        members_note: printable(&listed.members_note),
    })
}

fn copy(node: &str, copy: &v1::JournalCopy) -> Result<JournalCopy, InvalidField> {
    let cluster = copy.cluster_id.as_deref();
    let cluster = cluster.map(|id| redoubt_proto::cluster_id("copy.cluster_id", id));
    let members = copy.membership.iter().flat_map(|membership| &membership.nodes);
    Ok(JournalCopy {
        node: node.to_owned(),
        cluster: cluster.transpose()?,
        role: printable(&copy.role),
        members: members.map(convert::member).collect::<Result<_, _>>()?,
        tail: Offset::new(copy.tail),
        writer: copy.writer.as_ref().map(convert::writer).transpose()?,
        disk_bytes: copy.disk_bytes,
        condition: printable(&copy.condition),
        region_role: None,
        term: copy.term,
    })
}

/// Chooses the list that decides which journals exist. If several lists are otherwise equally good, the list from the leader of `default`
/// wins, because only that leader reports `members_done`.
fn best(lists: &[NodeList]) -> Option<&NodeList> {
    lists.iter().max_by_key(|list| {
        let leads = list.journals.iter().any(|journal| journal.members_done.is_some());
        let newest = list.journals.last().map(|journal| journal.number);
        (list.confirmed, leads, newest)
    })
}

/// Returns the members of all journals. A node may occur many times.
fn members(lists: &[NodeList]) -> impl Iterator<Item = &Member> {
    let journals = best(lists).into_iter().flat_map(|list| &list.journals);
    journals
        .flat_map(|journal| &journal.copies)
        .flat_map(|copy| &copy.members)
}

/// Returns the members that have no list in `lists`. Each member appears only once.
pub(super) fn missing_members(lists: &[NodeList]) -> impl Iterator<Item = &Member> {
    let mut seen: std::collections::BTreeSet<_> = lists.iter().map(|list| &list.node).collect();
    members(lists).filter(move |member| seen.insert(&member.name))
}

/// Merges the lists. Returns `None` if no node responded.
pub(super) fn merge(lists: &[NodeList]) -> Option<JournalList> {
    let best = best(lists)?;
    // A removed node may still run. Its copies are stale.
    let is_member = |list: &&NodeList| list.node == best.node || members(lists).any(|m| m.name == list.node);
    let knows_no_members = members(lists).next().is_none();
    let mut nodes = Vec::from_iter(lists.iter().filter(|list| knows_no_members || is_member(list)));
    nodes.sort_by_key(|list| (&list.node, !list.confirmed));
    nodes.dedup_by_key(|list| &list.node);
    let mut journals = best.journals.clone();
    for merged in &mut journals {
        (merged.copies, merged.closed) = (Vec::new(), Vec::new());
        for list in &nodes {
            match list.journals.iter().find(|j| j.number == merged.number) {
                Some(journal) => {
                    merged.copies.extend_from_slice(&journal.copies);
                    merged.closed.extend_from_slice(&journal.closed);
                }
                None => merged.closed.push(ClosedCopy {
                    node: list.node.clone(),
                    code: Unavailable::CopyMissing,
                    why: "the node has no copy of the journal yet".to_owned(),
                }),
            }
        }
    }
    Some(JournalList {
        confirmed: best.confirmed,
        journals,
        silent: missing_members(lists).map(|member| member.name.clone()).collect(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn member(n: u64) -> v1::Member {
        v1::Member {
            node_id: n,
            name: format!("n{n}"),
            address: format!("n{n}:1"),
        }
    }

    fn list(node: u64, confirmed: bool, number: u64, term: u64, done: Option<bool>) -> NodeList {
        let copy = v1::JournalCopy {
            role: "leader".to_owned(),
            term,
            membership: Some(v1::RaftMembership {
                nodes: (1..=4).map(member).collect(),
                configs: Vec::new(),
            }),
            ..Default::default()
        };
        let journal = v1::ListedJournal {
            name: "orders".to_owned(),
            number,
            copy: Some(copy),
            members_done: done,
            ..Default::default()
        };
        let response = v1::ListJournalsResponse {
            refused: None,
            confirmed,
            node: Some(member(node)),
            journals: vec![journal],
        };
        NodeList::from_wire(&response, &[]).unwrap()
    }

    #[test]
    fn stale_nodes_do_not_describe_a_journal() {
        let lists = [
            list(1, true, 2, 3, Some(false)),
            list(2, true, 2, 4, None),
            // This node still has an earlier journal of the same name, which has since been deleted.
            list(3, false, 1, 9, Some(true)),
            // This node was removed.
            list(5, false, 2, 9, None),
        ];
        let merged = merge(&lists).unwrap();
        let orders = &merged.journals[0];
        assert_eq!(orders.closed[0].code, Unavailable::CopyMissing);
        assert!(merged.confirmed);
        assert_eq!((orders.number, orders.members_done), (2, Some(false)));
        assert_eq!(orders.leader().unwrap().node, "n2");
        assert_eq!((orders.copies.len(), orders.closed[0].node.as_str()), (2, "n3"));
        assert_eq!(merged.silent, ["n4"]);
    }
}
