//! Decides from the nodes' answers what this host's node needs to become a member. This module is pure.
//!
//! A new cluster needs an answer from every node, because a silent node may hold the old cluster.

use super::host::Host;
use redoubt_client::{Member, NodeStatus};
use redoubt_types::{ClusterId, NodeId};

#[cfg(test)]
mod tests;

/// The part of a node's status that the decision needs.
#[derive(Clone, Debug)]
pub(super) struct Answer {
    node: NodeId,
    cluster: Option<ClusterId>,
    is_leader: bool,
    members: Vec<Member>,
}

impl Answer {
    pub(super) fn new(status: &NodeStatus, leader: Option<&NodeStatus>) -> Answer {
        Answer {
            node: status.identity.node,
            cluster: status.identity.cluster,
            is_leader: leader == Some(status),
            members: status.members.clone(),
        }
    }
}

/// The state of this host's node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Membership {
    /// The node is silent, or no node knows the members yet. The caller must ask again.
    Unknown,
    /// All nodes answer. They are all empty, or their bootstrap is unfinished.
    NeedsBootstrap,
    /// The node can't form a cluster until these hosts answer.
    Awaits(Vec<Host>),
    /// A cluster exists without the node, which must be added or replace the member `old`.
    Outside { old: Option<String>, has_majority: bool },
    /// The node is a member. The nodes of the `missing` hosts are silent, or are no members.
    Member { cluster: ClusterId, missing: Vec<Host> },
    /// The nodes belong to several clusters.
    Divided,
}

/// `answers` has each host of the deployment, with its node's answer.
pub(super) fn decide(own: &Host, answers: &[(Host, Option<Answer>)]) -> Membership {
    let own_answer = answers.iter().find(|(host, _)| host == own);
    let Some((_, Some(own_answer))) = own_answer else {
        return Membership::Unknown;
    };
    let hosts_where = |matches: &dyn Fn(&Host, Option<&Answer>) -> bool| {
        let found = answers
            .iter()
            .filter(|(host, answer)| matches(host, answer.as_ref()));
        Vec::from_iter(found.map(|(host, _)| host.clone()))
    };
    let bootstrap = match hosts_where(&|_, answer| answer.is_none()) {
        silent if silent.is_empty() => Membership::NeedsBootstrap,
        silent => Membership::Awaits(silent),
    };
    let answered = || answers.iter().filter_map(|(_, answer)| answer.as_ref());
    let Some(cluster) = answered().find_map(|answer| answer.cluster) else {
        return bootstrap;
    };
    if answered().any(|answer| answer.cluster.is_some_and(|other| other != cluster)) {
        return Membership::Divided;
    }
    let informed = answered().max_by_key(|answer| (answer.is_leader, answer.members.len()));
    let Some(members) = informed
        .map(|answer| &answer.members)
        .filter(|members| !members.is_empty())
    else {
        return Membership::Unknown;
    };
    let is_member = |answer: &Answer| members.iter().any(|member| member.node == answer.node);
    // A node that has lost its disk has a new id. So an empty member has only missed the bootstrap.
    if answered().any(|answer| answer.cluster.is_none() && is_member(answer)) && answered().all(is_member) {
        return bootstrap;
    }
    if is_member(own_answer) {
        let missing = hosts_where(&|_, answer| !answer.is_some_and(is_member));
        return Membership::Member { cluster, missing };
    }
    // Each new name takes the place of a member whose name has left the list.
    let is_known = |host: &Host| members.iter().any(|member| member.name == host.as_str());
    let mut gone = Vec::from_iter(members.iter().map(|member| member.name.clone()));
    gone.retain(|name| answers.iter().all(|(host, _)| host.as_str() != name));
    gone.sort();
    let old = match hosts_where(&|host, _| !is_known(host))
        .iter()
        .position(|host| host == own)
    {
        Some(index) => gone.get(index).cloned(),
        None => Some(own.to_string()),
    };
    // A member that has left the list was not asked, and may run.
    let answering = answered().filter(|answer| is_member(answer)).count() + gone.len();
    let has_majority = answered().any(|answer| answer.is_leader) || answering > members.len() / 2;
    Membership::Outside { old, has_majority }
}
