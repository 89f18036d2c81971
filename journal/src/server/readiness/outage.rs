//! Recognizes an outage that only a restart of other nodes can end.
//!
//! A StatefulSet replaces one Pod, and waits until that Pod is ready. If all nodes have a wrong image or flag, the first corrected node
//! finds no quorum, and the correction would never reach the others. So a probe can ask for HTTP status 200 during such an outage too.
//!
//! Only a refused connection shows that a node is down. A silent node may be serving on the other side of a network partition.

use crate::raft::{Node, channel};
use futures_util::future::join_all;
use redoubt_env::Env;
use redoubt_proto::v1::IdentifyRequest;
use redoubt_proto::v1::cluster_client::ClusterClient;
use redoubt_types::limits::CONNECT_DEADLINE;
use std::io::ErrorKind;

/// The state of another node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Peer {
    /// Its host refuses connections.
    Down,
    /// It runs, and belongs to no cluster.
    Empty,
    /// The node belongs to a cluster, or does not respond.
    MayServe,
}

/// Whether so many nodes are down that none can serve. A node without a cluster knows the others from `--peers`.
pub(super) async fn are_others_down(node: &Node) -> bool {
    let (config, me) = (node.config(), node.identity().node);
    let is_empty = node.identity().cluster.is_none();
    let others: Vec<String> = if is_empty {
        let peers = config.peers.iter().filter(|peer| **peer != config.address);
        peers.cloned().collect()
    } else {
        let voters = node.consensus.settled_voters().unwrap_or_default();
        if voters.iter().all(|voter| voter.node != me) {
            return false;
        }
        let others = voters.into_iter().filter(|voter| voter.node != me);
        others.map(|voter| voter.address).collect()
    };
    let peers = join_all(others.iter().map(|address| look_at(node.env(), address))).await;
    is_outage(is_empty, &peers)
}

fn is_outage(is_empty: bool, others: &[Peer]) -> bool {
    let down = others.iter().filter(|peer| **peer == Peer::Down).count();
    match is_empty {
        // A bootstrap needs every node.
        true => down > 0 && !others.contains(&Peer::MayServe),
        // This node and the other nodes that are not down do not form a majority.
        false => 2 * down > others.len(),
    }
}

async fn look_at(env: &Env, address: &str) -> Peer {
    match env.connect_to_node(address, CONNECT_DEADLINE).await {
        Ok(_) => {}
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => return Peer::Down,
        Err(_) => return Peer::MayServe,
    }
    let mut peer = ClusterClient::new(channel(env, address));
    match env
        .timeout(CONNECT_DEADLINE, peer.identify(IdentifyRequest {}))
        .await
    {
        Ok(Ok(identity)) if identity.get_ref().cluster_id.is_none() => Peer::Empty,
        _ => Peer::MayServe,
    }
}

#[cfg(test)]
mod tests {
    use super::Peer::{Down, Empty, MayServe};
    use super::*;

    #[test]
    fn an_outage_needs_proof_that_no_quorum_can_serve() {
        // Each row has the other nodes' states, and the expected results for a voter and for an empty node.
        let rows: [(&[Peer], [bool; 2]); 8] = [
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
