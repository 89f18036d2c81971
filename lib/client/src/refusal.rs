//! Classifies refusals, and combines the nodes' responses to one request.

use crate::error::{ClientError, WriterError};
use crate::fault::NodeFault;
use crate::nodes::Nodes;
use crate::printable::printable;
use crate::reason::Reason;
use redoubt_proto::v1;
use redoubt_types::limits::ROUND_PAUSE_MAX;
use redoubt_types::{Position, Unavailable};
use std::time::Duration;

/// A decoded refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refusal {
    pub(crate) reason: Reason,
    pub(crate) message: String,
    pub(crate) leader: Option<String>,
    /// The journal's position, if the refusal named it. A malformed position becomes `None`, because the refusal is still valid without it.
    pub(crate) position: Option<Position>,
    pub(crate) retry_after: Option<Duration>,
    /// Whether the refused request was a change to the catalog of journals. Such a refusal comes from the leader of the journal `default`,
    /// and that leader knows all journals. So if that leader calls a journal unknown, no other node needs to be asked.
    pub(crate) is_from_catalog: bool,
}

impl Refusal {
    pub(crate) fn new(reason: Reason, message: impl Into<String>) -> Self {
        Refusal {
            reason,
            message: message.into(),
            leader: None,
            position: None,
            retry_after: None,
            is_from_catalog: false,
        }
    }

    pub(crate) fn from_wire(r: &v1::Refusal) -> Self {
        Refusal {
            leader: r.leader.as_deref().map(printable),
            position: r.position.as_ref().and_then(|p| crate::convert::position(p).ok()),
            retry_after: r.retry_after_ms.map(Duration::from_millis),
            ..Refusal::new(Reason::from_wire(r.reason), printable(&r.message))
        }
    }

    /// Fails if a response holds a refusal.
    pub(crate) fn check(refused: &Option<v1::Refusal>) -> Result<(), NodeError> {
        refused.as_ref().map_or(Ok(()), |r| Err(NodeError::refused(r)))
    }

    /// Returns how long the refusal lasts, and for which nodes.
    pub(crate) fn scope(&self) -> RefusalScope {
        match self.reason {
            Reason::NotLeader | Reason::NotReady | Reason::NoRoom => RefusalScope::Temporary,
            Reason::NotBootstrapped | Reason::Damaged | Reason::NoBase => RefusalScope::ThisNodeTemporary,
            Reason::WrongCluster => RefusalScope::ThisNode,
            // A new or lagging node may not know every journal yet.
            Reason::UnknownJournal if !self.is_from_catalog => RefusalScope::ThisNode,
            _ => RefusalScope::Everywhere,
        }
    }
}

/// How long a refusal lasts, and for which nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RefusalScope {
    /// Ask again, here or elsewhere.
    Temporary,
    /// Ask elsewhere; this node may answer later.
    ThisNodeTemporary,
    /// This node lacks the requested cluster or journal. Other nodes may have it.
    ThisNode,
    /// Every node would refuse.
    Everywhere,
}

/// Why one node did not serve a request.
pub(crate) enum NodeError {
    Refused(Refusal),
    Fault(NodeFault),
}

impl NodeError {
    pub(crate) fn refused(refusal: &v1::Refusal) -> Self {
        NodeError::Refused(Refusal::from_wire(refusal))
    }

    pub(crate) fn fault(why: impl Into<String>) -> Self {
        NodeError::Fault(NodeFault::new(why))
    }

    /// Converts the error of a request that only the node at `endpoint` can serve.
    pub(crate) fn at(self, endpoint: &str) -> ClientError {
        match self {
            NodeError::Refused(refused) => refused.into(),
            NodeError::Fault(fault) => ClientError::Unavailable(format!("{endpoint}: {}", fault.text)),
        }
    }
}

/// A certificate has the same roles on every node. So a missing role is a refusal, and no retry helps.
impl<F: Into<NodeFault>> From<F> for NodeError {
    fn from(fault: F) -> Self {
        match fault.into() {
            fault if fault.code == Unavailable::Forbidden => {
                NodeError::Refused(Refusal::new(Reason::Forbidden, fault.text))
            }
            fault => NodeError::Fault(fault),
        }
    }
}

impl From<NodeError> for ClientError {
    fn from(error: NodeError) -> Self {
        match error {
            NodeError::Refused(refused) => refused.into(),
            NodeError::Fault(fault) => ClientError::Unavailable(fault.text),
        }
    }
}

impl From<Refusal> for ClientError {
    fn from(r: Refusal) -> Self {
        ClientError::Refused {
            reason: r.reason,
            message: r.message,
        }
    }
}

impl From<NodeFault> for ClientError {
    fn from(fault: NodeFault) -> Self {
        NodeError::from(fault).into()
    }
}

impl From<Refusal> for WriterError {
    fn from(r: Refusal) -> Self {
        match r.reason {
            Reason::Fenced => WriterError::Fenced(r.message),
            Reason::LeaseHeld => WriterError::LeaseHeld {
                retry_after: r.retry_after.unwrap_or(ROUND_PAUSE_MAX),
                message: r.message,
            },
            Reason::LeaseRenewed => WriterError::LeaseRenewed,
            reason => WriterError::Refused {
                reason,
                message: r.message,
                position: r.position,
            },
        }
    }
}

/// The reason why each node has not served one request.
#[derive(Clone, Debug)]
pub(crate) struct NodeFailures {
    nodes: Vec<NodeFailure>,
    /// The number of nodes in the client's configuration. They come first in `nodes`. The client learned of the remaining nodes from other
    /// nodes.
    configured: usize,
}

#[derive(Clone, Debug)]
enum NodeFailure {
    NotAsked,
    /// The node did not answer.
    Silent(String),
    Transient(String),
    Final(Refusal),
}

impl NodeFailures {
    pub(crate) fn new(nodes: usize) -> Self {
        NodeFailures {
            nodes: vec![NodeFailure::NotAsked; nodes],
            configured: nodes,
        }
    }

    fn set_failure(&mut self, node: usize, failure: NodeFailure) {
        if node >= self.nodes.len() {
            self.nodes.resize(node + 1, NodeFailure::NotAsked);
        }
        self.nodes[node] = failure;
    }

    /// Records that the node gave no usable response, but may give one later.
    pub(crate) fn record_transient(&mut self, node: usize, why: String) {
        self.set_failure(node, NodeFailure::Transient(why));
    }

    /// Records that the node refused or failed, and updates its health in `all`.
    pub(crate) fn record(&mut self, all: &Nodes, node: usize, error: NodeError) {
        match error {
            NodeError::Refused(refused) => self.record_refusal(all, node, refused),
            NodeError::Fault(fault) => {
                all.record_failure(node, &fault);
                self.set_failure(node, NodeFailure::Silent(fault.text));
            }
        }
    }

    /// Records a refusal, and updates the leader and the node's health in `all`.
    fn record_refusal(&mut self, all: &Nodes, node: usize, refused: Refusal) {
        let why = match refused.message.as_str() {
            "" => refused.reason.to_string(),
            message => message.to_owned(),
        };
        match refused.scope() {
            RefusalScope::Temporary if refused.reason == Reason::NotLeader => {
                all.record_not_leader(node, refused.leader.as_deref())
            }
            RefusalScope::Temporary => all.health().record_response(node),
            RefusalScope::ThisNodeTemporary | RefusalScope::ThisNode => {
                all.record_failure(node, &NodeFault::new(why.clone()))
            }
            RefusalScope::Everywhere => {
                // One such refusal decides the request, whatever the other nodes said.
                self.nodes.fill(NodeFailure::Final(refused));
                return;
            }
        }
        let failure = match refused.scope() {
            RefusalScope::ThisNode => {
                all.health().record_final_refusal(node);
                NodeFailure::Final(refused)
            }
            _ => NodeFailure::Transient(why),
        };
        self.set_failure(node, failure);
    }

    /// Returns the refusal if all nodes have refused permanently. Normally the result is `None` if any node did not answer. There is one
    /// exception, in which the journal counts as gone despite silent nodes. It applies if the silent nodes are a minority, and every node
    /// that answered either lacks the journal or has a different journal of the same name.
    pub(crate) fn permanent_refusal(&self) -> Option<Refusal> {
        let (mut last, mut silent) = (None::<Refusal>, 0);
        for (node, failure) in self.nodes.iter().enumerate() {
            match failure {
                NodeFailure::NotAsked if node >= self.configured => {}
                NodeFailure::Final(refused) => last = Some(refused.clone()),
                NodeFailure::Silent(_) => silent += 1,
                _ => return None,
            }
        }
        last.filter(|last| {
            silent == 0 || (last.scope() == RefusalScope::ThisNode && silent * 2 < self.configured)
        })
    }

    /// Returns a human-readable summary of each node's response.
    pub(crate) fn summary(&self, all: &Nodes) -> String {
        let mut parts = Vec::new();
        for (node, failure) in self.nodes.iter().enumerate() {
            let why = match failure {
                NodeFailure::NotAsked if node >= self.configured => continue,
                NodeFailure::NotAsked => "the deadline passed before this node was asked",
                NodeFailure::Silent(why) | NodeFailure::Transient(why) => why,
                NodeFailure::Final(refused) => &refused.message,
            };
            parts.push(format!("{}: {why}", all.endpoint(node)));
        }
        parts.join("; ")
    }
}
