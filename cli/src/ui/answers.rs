//! Combines the nodes' latest answers, which may have different ages. This module is pure.
//!
//! Example: node A leads and then falls silent. Its answer from round 7 stays its latest for 2 s, until a request times out. In round 11
//! node B answers as the leader. The verdict must come from B at once, so A then counts as silent. But the leader of another cluster
//! replaces nobody, because the verdict must see both clusters to choose between them.

use crate::connect::NodeResponse;
use redoubt_client::ClientError;
use redoubt_types::BootTime;
use std::collections::BTreeMap;

/// The result of asking one endpoint.
pub(super) struct Answer {
    /// The time at which the request was sent.
    pub(super) asked_at: BootTime,
    /// The endpoint's response. If the endpoint named another node as the leader, that node's response follows.
    pub(super) responses: Vec<NodeResponse>,
}

/// Whether a node answered as the leader, with a quorum.
pub(super) fn leads((_, status): &NodeResponse) -> bool {
    status
        .iter()
        .any(|node| node.is_leader() && node.confirmed().is_some())
}

/// Returns one response for each endpoint, followed by that of each leader that is not among the endpoints. Also returns the time at
/// which a leader was last asked. Returns `None` while no leader has answered and a first answer is outstanding.
pub(super) fn combine(
    endpoints: &[String],
    answers: &[Option<Answer>],
    leads: impl Fn(&NodeResponse) -> bool,
) -> Option<(Vec<NodeResponse>, Option<BootTime>)> {
    let all = answers.iter().flatten();
    let all = all.flat_map(|answer| {
        answer
            .responses
            .iter()
            .map(|response| (answer.asked_at, response))
    });
    let mut claims = Vec::from_iter(all.filter(|(_, response)| leads(response)));
    claims.sort_by_key(|(at, _)| *at);
    if claims.is_empty() && answers.iter().any(Option::is_none) {
        return None;
    }
    let id = |(_, status): &NodeResponse| status.as_ref().ok().map(|status| status.identity.node);
    let cluster = |(_, status): &NodeResponse| status.as_ref().ok()?.identity.cluster;
    // The newest claim in each cluster replaces the earlier ones.
    let mut unplaced = BTreeMap::new();
    unplaced.extend(claims.iter().map(|(_, claim)| (cluster(claim), Some(*claim))));
    let mut responses = Vec::new();
    for (endpoint, answer) in endpoints.iter().zip(answers) {
        let own = answer.as_ref().and_then(|answer| answer.responses.first());
        // A node may advertise another address than its endpoint.
        let is_this_node =
            |leader: &mut &NodeResponse| leader.0 == *endpoint || own.and_then(id) == id(leader);
        let leader = unplaced
            .values_mut()
            .find_map(|leader| leader.take_if(is_this_node));
        let status = match leader.or(own.filter(|own| !leads(own))) {
            Some((_, status)) => status.clone(),
            None => Err(ClientError::Unavailable("no answer yet".to_owned())),
        };
        responses.push((endpoint.clone(), status));
    }
    responses.extend(unplaced.into_values().flatten().cloned());
    Some((responses, claims.last().map(|(at, _)| *at)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_client::{NodeIdentity, NodeStatus};
    use std::time::Duration;

    /// Parses responses such as `a:follower b:leader`. The letter is both the address and the node's id.
    fn answer(round: u64, responses: &str) -> Option<Answer> {
        let response = |text: &str| {
            let (name, role) = text.split_once(':').unwrap();
            let identity = NodeIdentity {
                node: redoubt_types::NodeId::new(name.to_lowercase().as_bytes()[0].into()).unwrap(),
                name: name.into(),
                address: name.into(),
                cluster: None,
                version: String::new(),
            };
            let status = NodeStatus {
                identity,
                role: role.into(),
                leader: None,
                description: None,
                members: Vec::new(),
                replicas: Vec::new(),
                disk: Default::default(),
                compaction: None,
                standings: Vec::new(),
                cells: Vec::new(),
                is_open_to_all: false,
                vitals: Default::default(),
            };
            (name.to_owned(), Ok(status))
        };
        let asked_at = BootTime::new(Duration::from_secs(round));
        Some(Answer {
            asked_at,
            responses: responses.split(' ').map(response).collect(),
        })
    }

    fn combined(a: Option<Answer>, b: Option<Answer>) -> String {
        let role =
            |(_, status): &NodeResponse| status.as_ref().map_or("silent".to_owned(), |s| s.role.clone());
        let combined = combine(&["a".into(), "b".into()], &[a, b], |r| role(r) == "leader");
        let responses = combined.map(|(responses, _)| responses).unwrap_or_default();
        Vec::from_iter(responses.iter().map(|r| format!("{}:{}", r.0, role(r)))).join(" ")
    }

    #[test]
    fn the_newest_leader_counts_without_waiting_for_a_silent_node() {
        assert_eq!(
            combined(answer(7, "a:leader"), answer(11, "b:leader")),
            "a:silent b:leader"
        );
        assert_eq!(combined(None, answer(1, "b:leader")), "a:silent b:leader");
        assert_eq!(combined(None, answer(1, "b:candidate")), "");
    }

    #[test]
    fn the_leader_of_another_cluster_replaces_nobody() {
        let mut other = answer(11, "b:leader");
        let status = other.as_mut().unwrap().responses[0].1.as_mut().unwrap();
        status.identity.cluster = Some(redoubt_types::ClusterId::new([1; 16]));
        assert_eq!(combined(answer(7, "a:leader"), other), "a:leader b:leader");
    }

    #[test]
    fn the_leader_appears_once_under_any_address() {
        let follows = |leader: &str| answer(2, &format!("b:follower {leader}:leader"));
        assert_eq!(
            combined(answer(1, "a:leader"), follows("A")),
            "a:leader b:follower"
        );
        assert_eq!(
            combined(answer(1, "a:follower"), follows("c")),
            "a:follower b:follower c:leader"
        );
    }
}
