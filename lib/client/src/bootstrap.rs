//! Creates a cluster from empty nodes (H6).
//!
//! Every node gets the same membership and the same first replid. This holds even if several clients run the bootstrap, or if the bootstrap
//! is interrupted many times. A second cluster is never created on nodes that already hold one. A node that lost its disk does not become a
//! voter under its old name. Every node must respond, because an unreachable node may hold a cluster.

use crate::client::Client;
use crate::convert;
use crate::error::ClientError;
use crate::fault::NodeFault;
use crate::printable::printable;
use crate::reason::Reason;
use crate::refusal::Refusal;
use crate::types::{Member, NodeIdentity};
use futures_util::future::join_all;
use redoubt_env::planted;
use redoubt_proto::{InvalidField, v1};
use redoubt_types::limits::{ROUND_PAUSE_MAX, RPC_DEADLINE};
use redoubt_types::{BootTime, ClusterId, NodeId, ReplId};
use std::time::Duration;

/// The initial state of a cluster. Each of the cluster's first voters must persist it before it may vote.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Seed {
    cluster: ClusterId,
    replid: ReplId,
    /// Sorted by node id.
    members: Vec<Member>,
}

/// One node's identity and seed, as it reported them.
#[derive(Clone, Debug, PartialEq, Eq)]
struct NodeReport {
    identity: NodeIdentity,
    seed: Option<Seed>,
}

/// The action that bootstrap must take.
#[derive(Clone, Debug, PartialEq, Eq)]
enum BootstrapPlan {
    /// All nodes are empty. Create a cluster of these members.
    Create(Vec<Member>),
    /// A cluster exists, but some of its first voters may lack the seed. Send the same seed again.
    Repeat(Seed),
    /// All nodes are in the cluster, and none of them reports a seed. There is nothing to do.
    AlreadyDone(ClusterId),
}

fn refuse<T>(reason: Reason, message: String) -> Result<T, Refusal> {
    Err(Refusal::new(reason, printable(&message)))
}

/// Chooses the action. `found` must have the response of *every* node.
fn plan(found: &[NodeReport], expected: Option<ClusterId>) -> Result<BootstrapPlan, Refusal> {
    let mut members: Vec<_> = found.iter().map(|f| Member::from(f.identity.clone())).collect();
    members.sort_by_key(|m| m.node);
    if let Some([Member { name, node, .. }, _]) = members.windows(2).find(|w| w[0].node == w[1].node) {
        let message = format!("two endpoints lead to the same node `{name}` ({node})");
        return refuse(Reason::Invalid, message);
    }
    let mut known = found
        .iter()
        .filter_map(|f| f.identity.cluster.map(|c| (c, &f.identity)));
    let Some((cluster, owner)) = known.next().filter(|_| !planted::on("h06_bootstrap_mints_again")) else {
        let Some(expected) = expected else {
            return Ok(BootstrapPlan::Create(members));
        };
        let message = format!(
            "the nodes should belong to cluster {expected}, but every node is empty: check whether all nodes have lost their data"
        );
        return refuse(Reason::WrongCluster, message);
    };
    if let Some((other, node)) = known.find(|(c, _)| *c != cluster) {
        let message = format!(
            "`{}` belongs to cluster {cluster}, but `{}` belongs to {other}: list the nodes of one cluster only",
            owner.name, node.name
        );
        return refuse(Reason::WrongCluster, message);
    }
    if let Some(expected) = expected.filter(|e| *e != cluster) {
        let message = format!("the nodes belong to cluster {cluster}, not {expected}");
        return refuse(Reason::WrongCluster, message);
    }
    let mut seeds = found.iter().filter_map(|f| f.seed.as_ref());
    let seed = seeds.next();
    if let Some(seed) = seed
        && let Some(other) = seeds.find(|s| *s != seed)
    {
        let message =
            format!("the nodes were bootstrapped with different member lists: {seed:?} and {other:?}");
        return refuse(Reason::Invalid, message);
    }
    for node in found.iter().map(|f| &f.identity).filter(|i| i.cluster.is_none()) {
        if !seed.is_some_and(|s| s.members.iter().any(|m| m.node == node.node)) {
            let message = format!(
                "node `{}` ({}) was wiped or replaced: cluster {cluster} does not know its new node id, so it \
                 must be added as a new member: redoubt member replace {} {}",
                node.name, node.address, node.name, node.address
            );
            return refuse(Reason::NotBootstrapped, message);
        }
    }
    let repeat = seed.cloned().map(BootstrapPlan::Repeat);
    Ok(repeat.unwrap_or(BootstrapPlan::AlreadyDone(cluster)))
}

fn node_report(i: &v1::IdentifyResponse) -> Result<NodeReport, InvalidField> {
    // Keep the names unescaped: they are sent back to the nodes, and each node looks for its own name.
    let identity = NodeIdentity {
        name: i.name.clone(),
        ..convert::identity(i)?
    };
    let member = |m: &v1::Member| {
        convert::member(m).map(|shown| Member {
            name: m.name.clone(),
            ..shown
        })
    };
    let seed = match (identity.cluster, &i.replid) {
        (Some(cluster), Some(replid)) => Some(Seed {
            cluster,
            replid: redoubt_proto::replid("identity.replid", replid)?,
            members: i.members.iter().map(member).collect::<Result<_, _>>()?,
        }),
        _ => None,
    };
    Ok(NodeReport { identity, seed })
}

impl Client {
    /// Creates a cluster of the configured nodes, or completes an interrupted bootstrap. Returns the cluster's id. The call is safe to
    /// repeat at any time.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when a node did not respond within `deadline`. [`ClientError::Refused`] when the nodes belong to
    /// different clusters, or an empty node is not among the cluster's first voters.
    pub async fn bootstrap(&self, deadline: Duration) -> Result<ClusterId, ClientError> {
        let until = self.inner.env.now().plus(deadline);
        let cluster = loop {
            let found = self.identify_all(until).await?;
            let (seed, is_new_seed) = match plan(&found, self.inner.cluster.get().copied())? {
                BootstrapPlan::AlreadyDone(cluster) => break cluster,
                BootstrapPlan::Repeat(seed) => (seed, false),
                BootstrapPlan::Create(members) => {
                    let seed = Seed {
                        cluster: ClusterId::new(self.inner.env.random_bytes()),
                        replid: ReplId::from_random(self.inner.env.random_bytes()),
                        members,
                    };
                    (seed, true)
                }
            };
            match self.send_seed(&seed, &found, until).await? {
                Ok(()) => break seed.cluster,
                // The first node accepted another client's seed after we identified it. No node has our seed, so identify the nodes again
                // and complete the other bootstrap.
                Err((0, refused)) if is_new_seed && self.time_left(until).is_some() => {
                    tracing::warn!(
                        message = refused.message,
                        "another command is bootstrapping these nodes"
                    );
                    self.inner.env.sleep(ROUND_PAUSE_MAX).await;
                }
                Err((_, refused)) => return Err(refused.into()),
            }
        };
        self.inner.bind_cluster(cluster)?;
        Ok(cluster)
    }

    /// Sends the seed to its members in the order of their ids. So if two bootstraps run at once, both start with the same node, and that
    /// node accepts only one seed. If a node refuses, returns the refusal and the number of nodes that had already accepted the seed.
    async fn send_seed(
        &self,
        seed: &Seed,
        found: &[NodeReport],
        until: BootTime,
    ) -> Result<Result<(), (usize, Refusal)>, ClientError> {
        let request = v1::BootstrapRequest {
            cluster_id: seed.cluster.to_string(),
            replid: seed.replid.to_string(),
            members: seed.members.iter().map(convert::member_to).collect(),
        };
        let nodes = &self.inner.nodes;
        let index_of = |node: NodeId| found.iter().position(|f| f.identity.node == node);
        // Skip the members that are not among this client's endpoints. Another bootstrap call must send them the seed. Members that joined
        // the cluster later need no seed.
        for (accepted, node) in seed.members.iter().filter_map(|m| index_of(m.node)).enumerate() {
            let send = async |timeout| {
                let mut cluster = nodes.cluster(node)?;
                nodes.call(timeout, cluster.bootstrap(request.clone())).await
            };
            if let Some(refusal) = self.retry_until_response(node, until, send).await?.refused {
                return Ok(Err((accepted, Refusal::from_wire(&refusal))));
            }
        }
        Ok(Ok(()))
    }

    async fn identify_all(&self, until: BootTime) -> Result<Vec<NodeReport>, ClientError> {
        let requests = (0..self.inner.nodes.len()).map(|node| async move {
            let send_request = |timeout| self.identify_at(node, timeout);
            let response = self.retry_until_response(node, until, send_request).await?;
            Ok(node_report(&response)?)
        });
        join_all(requests).await.into_iter().collect()
    }

    /// Repeats a request to one node until the node responds.
    async fn retry_until_response<T, F>(
        &self,
        node: usize,
        until: BootTime,
        send_request: impl Fn(Duration) -> F,
    ) -> Result<T, ClientError>
    where
        F: Future<Output = Result<T, NodeFault>> + Send,
    {
        let mut last_error = "the deadline passed before this node was asked".to_owned();
        while let Some(left) = self.time_left(until) {
            match send_request(left.min(RPC_DEADLINE)).await {
                Ok(response) => return Ok(response),
                Err(fault) => last_error = fault.text,
            }
            self.inner.env.sleep(ROUND_PAUSE_MAX.min(left)).await;
        }
        let endpoint = self.inner.nodes.endpoint(node);
        Err(ClientError::Unavailable(format!("{endpoint}: {last_error}")))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn cluster(n: u8) -> ClusterId {
        ClusterId::new([n; 16])
    }

    fn empty(node: u64) -> NodeReport {
        let identity = NodeIdentity {
            node: NodeId::new(node).unwrap(),
            name: format!("n{}", node % 10),
            address: format!("127.0.0.1:{}", 7000 + node % 10),
            cluster: None,
            version: String::new(),
        };
        NodeReport { identity, seed: None }
    }

    fn seed(c: u8, nodes: &[u64]) -> Seed {
        let members = nodes.iter().map(|n| Member::from(empty(*n).identity)).collect();
        Seed {
            cluster: cluster(c),
            replid: ReplId::from_random([c; 20]),
            members,
        }
    }

    fn seeded(node: u64, seed: &Seed) -> NodeReport {
        let mut found = empty(node);
        found.identity.cluster = Some(seed.cluster);
        found.seed = Some(seed.clone());
        found
    }

    fn refusal(found: &[NodeReport], expected: Option<ClusterId>) -> Refusal {
        plan(found, expected).unwrap_err()
    }

    #[test]
    fn h06_empty_nodes_form_one_cluster_sorted_by_node_id() {
        let found = [empty(3), empty(1), empty(2)];
        let BootstrapPlan::Create(members) = plan(&found, None).unwrap() else {
            panic!("nothing to repeat")
        };
        assert_eq!(Vec::from_iter(members.iter().map(|m| m.node.get())), [1, 2, 3]);
    }

    #[test]
    fn h06_an_interrupted_bootstrap_is_repeated_with_the_same_seed() {
        let seed = seed(7, &[1, 2, 3]);
        for seeded_nodes in [vec![2], vec![1, 3], vec![1, 2, 3]] {
            let found = [1, 2, 3].map(|n| match seeded_nodes.contains(&n) {
                true => seeded(n, &seed),
                false => empty(n),
            });
            let repeat = Ok(BootstrapPlan::Repeat(seed.clone()));
            assert_eq!(plan(&found, None), repeat, "{seeded_nodes:?}");
            assert_eq!(plan(&found, Some(cluster(7))), repeat);
        }
    }

    #[test]
    fn h06_a_wiped_node_is_not_made_a_voter_again() {
        let seed = seed(7, &[1, 2, 3]);
        // Node 13 is n3 after a wipe: it has the same name and a new node id.
        let refused = refusal(&[seeded(1, &seed), seeded(2, &seed), empty(13)], None);
        assert_eq!(refused.reason, Reason::NotBootstrapped);
        let why = refused.message;
        assert!(why.contains("`n3`") && why.contains("new member"), "{why}");
    }

    #[test]
    fn h06_mixed_or_unexpected_clusters_are_refused() {
        let (a, b) = (seed(7, &[1, 2]), seed(8, &[1, 2]));
        for (found, expected) in [
            (vec![seeded(1, &a), seeded(2, &b)], None),
            (vec![seeded(1, &a)], Some(cluster(8))),
            (vec![empty(1), empty(2)], Some(cluster(8))),
        ] {
            assert_eq!(refusal(&found, expected).reason, Reason::WrongCluster);
        }
    }

    #[test]
    fn one_node_behind_two_endpoints_is_refused() {
        assert_eq!(refusal(&[empty(1), empty(1)], None).reason, Reason::Invalid);
    }

    #[test]
    fn members_that_joined_later_need_no_seed() {
        let seed = seed(7, &[1, 2]);
        let mut later = empty(3);
        later.identity.cluster = Some(seed.cluster);
        let found = [seeded(1, &seed), seeded(2, &seed), later.clone()];
        assert_eq!(plan(&found, None), Ok(BootstrapPlan::Repeat(seed.clone())));
        assert_eq!(
            plan(std::slice::from_ref(&later), None),
            Ok(BootstrapPlan::AlreadyDone(seed.cluster))
        );
        assert_eq!(refusal(&[later, empty(4)], None).reason, Reason::NotBootstrapped);
    }
}
