//! Tells a recovered cluster from the old one, when the lost nodes have returned (H26).
//!
//! Both clusters may then have a quorum, so a quorum can't decide between them. But a recovered cluster's id marks the replid that was
//! last at the recovery, and every node tells its id and its lineage without a quorum.
//!
//! A named journal that was created again after the recovery has no such mark. The recovery of `default` then tells which nodes are old.

mod awaited;
mod quorum;
mod watch;

pub use quorum::{OldQuorum, TwoClusters};
pub use watch::RecoveryWatch;

use crate::client::{Client, ClientConfig};
use crate::convert;
use crate::lineages::KnownLineage;
use crate::status::Survey;
use crate::types::Description;
use futures_util::future::join_all;
use redoubt_proto::v1::{self, describe_response::Outcome};
use redoubt_types::{ClusterId, JournalName, Lineage};
use std::fmt;
use std::time::Duration;

/// How long a silent node delays a look at all nodes.
const ANSWER_DEADLINE: Duration = Duration::from_secs(1);
/// This outlasts a dead first name server.
const LOOK_UP_DEADLINE: Duration = Duration::from_secs(6);

/// Whether the cluster `new` was recovered from the cluster `old`, directly or through other recoveries. Each comes with its lineage.
/// The result is `false` in both directions if two recoveries happened under the same replid, or if the clusters can't be compared.
pub fn was_recovered_from(new: (ClusterId, &Lineage), old: (ClusterId, &Lineage)) -> bool {
    let step_of = |cluster, lineage: &Lineage| {
        let replid = lineage.recovered_in(cluster)?;
        lineage.steps().position(|step| step.replid == replid)
    };
    // A node that has just started may not have applied the step that its own id marks.
    let is_recovered = |cluster| step_of(cluster, new.1).or(step_of(cluster, old.1)).is_some();
    if new.1.steps().next() != old.1.steps().next() {
        return false;
    }
    match (step_of(new.0, old.1), step_of(old.0, old.1)) {
        (Some(new_step), Some(old_step)) => new_step > old_step,
        // All other clusters of the same origin come from the one that was never recovered.
        _ => is_recovered(new.0) && !is_recovered(old.0),
    }
}

/// A recovered cluster, beside which nodes from before the recovery run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovery {
    /// The recovered cluster.
    pub cluster: ClusterId,
    /// The endpoints of the nodes that run a cluster from before the recovery. Empty if a rejoin has changed the id.
    pub old_nodes: Vec<String>,
}

impl Recovery {
    /// Finds the recovery in the answers of a survey. Returns `None` unless exactly one cluster is the newest.
    pub fn in_survey(survey: &Survey) -> Option<Recovery> {
        let nodes = described(survey).map(|(at, found)| (at, (found.cluster, &found.lineage)));
        Recovery::among(&Vec::from_iter(nodes))
    }

    /// Applies this recovery of `default` to the `survey` of a named journal. Returns `None` unless the old nodes and the others each have a
    /// journal of that name.
    pub fn of_named_journal(&self, survey: &Survey) -> Option<Recovery> {
        self.among_copies(&Vec::from_iter(
            described(survey).map(|(at, found)| (at, found.cluster)),
        ))
    }

    fn among_copies(&self, copies: &[(&str, ClusterId)]) -> Option<Recovery> {
        let (old, new): (Vec<_>, Vec<_>) = copies.iter().copied().partition(|(at, _)| self.is_old(at));
        let (_, cluster) = *new.first()?;
        let old_nodes = Vec::from_iter(old.iter().map(|(at, _)| (*at).to_owned()));
        let is_clear = !old.is_empty() && new.iter().all(|(_, other)| *other == cluster);
        is_clear.then_some(Recovery { cluster, old_nodes })
    }

    fn is_old(&self, endpoint: &str) -> bool {
        self.old_nodes.iter().any(|old| old == endpoint)
    }

    fn among(nodes: &[(&str, (ClusterId, &Lineage))]) -> Option<Recovery> {
        // The nodes of one cluster may know different parts of its lineage, so one node's proof counts for its whole cluster.
        let mut pairs = Vec::new();
        for (_, new) in nodes {
            let older = nodes
                .iter()
                .filter(|(_, old)| old.0 != new.0 && was_recovered_from(*new, *old));
            pairs.extend(older.map(|(_, old)| (new.0, old.0)));
        }
        let is_old = |cluster: &ClusterId| pairs.iter().any(|(_, old)| old == cluster);
        let mut newest = pairs.iter().map(|(new, _)| *new).filter(|new| !is_old(new));
        let cluster = newest.next()?;
        let old_nodes = nodes.iter().filter(|(_, (cluster, _))| is_old(cluster));
        let old_nodes = old_nodes.map(|(endpoint, _)| (*endpoint).to_owned()).collect();
        newest
            .all(|other| other == cluster)
            .then_some(Recovery { cluster, old_nodes })
    }

    fn in_answers(answers: &[(&str, Description)]) -> Option<Recovery> {
        let nodes = answers
            .iter()
            .map(|(at, found)| (*at, (found.cluster, &found.lineage)));
        Recovery::among(&Vec::from_iter(nodes))
    }
}

/// Returns each endpoint of `survey` that describes the journal.
fn described(survey: &Survey) -> impl Iterator<Item = (&str, &Description)> {
    let responses = survey.responses.iter();
    responses.filter_map(|(at, status)| Some((at.as_str(), status.as_ref().ok()?.description.as_ref()?)))
}

impl fmt::Display for Recovery {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (cluster, nodes) = (self.cluster, self.old_nodes.join(", "));
        if nodes.is_empty() {
            return write!(f, "the journal has rejoined its source as cluster {cluster}");
        }
        write!(
            f,
            "the journal was recovered as cluster {cluster}, but the old cluster still runs at {nodes}"
        )
    }
}

impl Client {
    /// Asks all endpoints whether `journal` was recovered while its old cluster still runs. A silent node delays this by a second.
    pub async fn find_recovery(&self, journal: &JournalName) -> Option<Recovery> {
        Recovery::in_answers(&self.first_descriptions(journal).await)
    }

    /// Returns a new client that lacks the old nodes of `recovery`, and is not bound to a cluster yet.
    pub fn without_old_nodes(&self, recovery: &Recovery) -> Client {
        self.only_at(self.journal(), |endpoint| !recovery.is_old(endpoint))
    }

    /// Returns a new, unbound client of those endpoints that `keeps` accepts.
    pub(crate) fn only_at(&self, journal: &JournalName, keeps: impl Fn(&str) -> bool) -> Client {
        let nodes = &self.inner.nodes;
        let endpoints = (0..nodes.len()).map(|node| nodes.endpoint(node));
        let config = ClientConfig {
            endpoints: endpoints.filter(|at| keeps(at)).map(str::to_owned).collect(),
            journal: journal.clone(),
            cluster: None,
        };
        Client::with_user_agent(self.inner.env.clone(), config, nodes.user_agent)
    }

    /// Works like [`Client::describe_all`], but outlasts slow look-ups of all nodes' names. They would delay any other request too.
    async fn first_descriptions(&self, journal: &JournalName) -> Vec<(&str, Description)> {
        let (answers, env) = (self.describe_all(journal).await, &self.inner.env);
        if answers.is_empty()
            && env
                .timeout(LOOK_UP_DEADLINE, env.net().finish_look_ups())
                .await
                .unwrap_or(false)
        {
            return self.describe_all(journal).await;
        }
        answers
    }

    /// Returns each endpoint that describes `journal`, whatever its cluster. This does not bind the client.
    async fn describe_all(&self, journal: &JournalName) -> Vec<(&str, Description)> {
        let nodes = &self.inner.nodes;
        let ask = |node| async move {
            let request = v1::DescribeRequest {
                cluster_id: String::new(),
                journal: journal.as_str().to_owned(),
                confirm: false,
            };
            let known = KnownLineage::of(journal.as_str(), nodes.endpoint(node));
            let response = nodes
                .call(ANSWER_DEADLINE, nodes.describe(node, request, &known).ok()?)
                .await;
            match response.ok()?.outcome? {
                Outcome::Description(found) => {
                    Some((nodes.endpoint(node), convert::description(&found, &known).ok()?))
                }
                Outcome::Refused(_) => None,
            }
        };
        join_all((0..nodes.len()).map(ask))
            .await
            .into_iter()
            .flatten()
            .collect()
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use redoubt_types::{Epoch, LineageStep, Offset, ReplId};

    pub(crate) fn lineage(replids: &[u8]) -> Lineage {
        let step = |n: &u8| LineageStep {
            replid: ReplId::from_random([*n; 20]),
            from: Offset::ZERO,
            epoch: Epoch::new((*n).into()),
        };
        Lineage::from_steps(&Vec::from_iter(replids.iter().map(step))).unwrap()
    }

    /// Returns the id of a cluster that was recovered under the replid `mark`. No lineage has the replid 99.
    pub(super) fn id(random: u8, mark: u8) -> ClusterId {
        ClusterId::new([random; 16]).recovered_from(&lineage(&[mark]))
    }

    #[test]
    fn h26_the_later_recovery_is_the_successor() {
        for (new_mark, new, old_mark, old, expected, case) in [
            (2, &[1, 2, 5][..], 99, &[1, 2, 3][..], true, "both went on"),
            (2, &[1, 2], 99, &[1], true, "only the survivor had the last step"),
            (2, &[1], 99, &[1, 2], true, "the recovered node has just started"),
            (3, &[1, 2, 3], 2, &[1, 2, 3, 4], true, "two recoveries in a row"),
            (3, &[1, 2], 2, &[1, 2, 3], true, "the second has just started"),
            (
                2,
                &[1, 2, 3],
                2,
                &[1, 2],
                false,
                "two recoveries under one replid",
            ),
            (
                3,
                &[1, 2, 3],
                2,
                &[1, 2, 4],
                false,
                "two survivors of one cluster",
            ),
            (2, &[1, 2], 99, &[7, 2], false, "another origin"),
            (99, &[1, 2], 99, &[1], false, "no recovery"),
        ] {
            let (new, old) = ((id(1, new_mark), &lineage(new)), (id(2, old_mark), &lineage(old)));
            assert_eq!(was_recovered_from(new, old), expected, "{case}");
            assert!(!was_recovered_from(old, new), "{case}");
        }
    }

    #[test]
    fn h26_only_a_single_newest_cluster_is_chosen() {
        let (shared, other) = (&lineage(&[1, 2, 3]), &lineage(&[7]));
        let (original, foreign) = (("o", (id(1, 99), shared)), ("f", (id(2, 99), other)));
        let (first, second) = (("a", (id(3, 2), shared)), ("b", (id(4, 3), shared)));
        let found = Recovery::among(&[original, first, foreign, second]).unwrap();
        assert_eq!(found.cluster, id(4, 3));
        assert_eq!(found.old_nodes, ["o", "a"]);
        assert_eq!(
            Recovery::among(&[original, first, ("t", (id(5, 2), shared))]),
            None
        );
        assert_eq!(Recovery::among(&[first, first, foreign]), None);
    }

    #[test]
    fn h26_a_named_journal_follows_the_recovery_of_default() {
        let of_default = Recovery {
            cluster: id(1, 2),
            old_nodes: vec!["b".to_owned(), "c".to_owned()],
        };
        let (new, old) = (("a", id(2, 99)), ("b", id(3, 99)));
        let found = of_default.among_copies(&[old, new]).unwrap();
        assert_eq!((found.cluster, found.old_nodes), (new.1, vec!["b".to_owned()]));
        for copies in [&[old][..], &[new], &[old, new, ("d", id(4, 99))]] {
            assert_eq!(of_default.among_copies(copies), None, "{copies:?}");
        }
    }
}
