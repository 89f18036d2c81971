//! Recognizes an outage that only a restart of other nodes can end.
//!
//! A StatefulSet replaces one Pod, and waits until that Pod is ready. If all nodes have a wrong image or flag, the first corrected node
//! finds no quorum and never becomes ready. Kubernetes would then never correct the other nodes. To avoid this, a readiness probe can add
//! `or-others-down` to its query. The node then reports that it is ready (HTTP status 200) during such an outage.
//!
//! Only a refused connection shows that a node is down. A silent node may be serving on the other side of a network partition.

use crate::copy::JournalCopy;
use crate::raft::channel;
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_proto::v1::IdentifyRequest;
use redoubt_proto::v1::cluster_client::ClusterClient;
use redoubt_types::limits::CONNECT_DEADLINE;
use std::io::ErrorKind;

/// The state of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum PeerState {
    /// Its host refuses connections.
    Down,
    /// It runs, and belongs to no cluster.
    Empty,
    /// The node belongs to a cluster, or does not respond.
    MayServe,
}

/// Whether so many nodes are down that no node can serve. If this node belongs to no cluster yet, it takes the other nodes' addresses from
/// `--peers`.
pub(super) async fn are_others_down(copy: &JournalCopy) -> bool {
    let (config, own_id) = (copy.config(), copy.identity().node);
    let is_empty = copy.identity().cluster.is_none();
    let others: Vec<String> = if is_empty {
        let peers = config.peers.iter().filter(|peer| **peer != config.address);
        peers.cloned().collect()
    } else {
        let voters = copy.consensus.settled_voters().unwrap_or_default();
        if voters.iter().all(|voter| voter.node != own_id) {
            return false;
        }
        let others = voters.into_iter().filter(|voter| voter.node != own_id);
        others.map(|voter| voter.address).collect()
    };
    let peers = join_all(others.iter().map(|address| probe_peer(copy.env(), address))).await;
    is_outage(is_empty, &peers)
}

fn is_outage(is_empty: bool, others: &[PeerState]) -> bool {
    let down = others.iter().filter(|peer| **peer == PeerState::Down).count();
    match is_empty {
        // This node belongs to no cluster, and the bootstrap of a new cluster needs every node. So one node that is down causes an outage,
        // unless another node may already be serving in a cluster.
        true => down > 0 && !others.contains(&PeerState::MayServe),
        // So many other nodes are down that the remaining nodes, including this one, are not a majority.
        false => 2 * down > others.len(),
    }
}

async fn probe_peer(env: &Env, address: &str) -> PeerState {
    match env.connect_to_node(address, CONNECT_DEADLINE).await {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return PeerState::Down,
        Err(_) => return PeerState::MayServe,
    }
    let mut peer = ClusterClient::new(channel(env, address));
    let call = peer.identify(IdentifyRequest {});
    match env.timeout(CONNECT_DEADLINE, call).await {
        Ok(Ok(identity)) if identity.get_ref().cluster_id.is_none() => PeerState::Empty,
        _ => PeerState::MayServe,
    }
}

#[cfg(test)]
mod tests {
    use super::PeerState::{Down, Empty, MayServe};
    use super::*;

    #[test]
    fn an_outage_needs_proof_that_no_quorum_can_serve() {
        // Each row has the other nodes' states, and the expected results for a voter and for an empty node.
        let rows: [(&[PeerState], [bool; 2]); 8] = [
            (&[], [false, false]),
            (&[Down, Down], [true, true]),
            (&[Down, Empty], [false, true]),
            (&[Down, MayServe], [false, false]),
            (&[Empty, Empty], [false, false]),
            (&[MayServe, MayServe], [false, false]),
            (&[Down, Down, MayServe, MayServe], [false, false]),
            (&[Down, Down, Down, MayServe], [true, false]),
        ];
        for (others, expected) in rows {
            assert_eq!(
                [false, true].map(|is_empty| is_outage(is_empty, others)),
                expected,
                "{others:?}"
            );
        }
    }
}
