//! Classifies refusals, and combines the nodes' responses to one request.

use crate::error::{ClientError, WriterError};
use crate::nodes::{FORBIDDEN, Fault, Nodes};
use crate::nouns::Position;
use crate::printable::printable;
use crate::reason::Reason;
use redoubt_proto::v1;
use redoubt_types::limits::ROUND_PAUSE_MAX;
use std::time::Duration;

/// A decoded refusal.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Refused {
    pub(crate) reason: Reason,
    pub(crate) message: String,
    pub(crate) leader: Option<String>,
    /// The journal's position, if the refusal named it. A malformed position becomes `None`, because the refusal is still valid without it.
    pub(crate) position: Option<Position>,
    pub(crate) retry_after: Option<Duration>,
    /// Whether a change of the catalog was refused. Such a refusal comes from the leader of `default`, which knows all journals.
    pub(crate) is_from_catalog: bool,
}

impl Default for Refused {
    fn default() -> Self {
        Refused {
            reason: Reason::Unspecified,
            message: String::new(),
            leader: None,
            position: None,
            retry_after: None,
            is_from_catalog: false,
        }
    }
}

impl Refused {
    pub(crate) fn from_wire(r: &v1::Refusal) -> Self {
        Refused {
            reason: Reason::from_wire(r.reason),
            message: printable(&r.message),
            leader: r.leader.as_deref().map(printable),
            position: r.position.as_ref().and_then(|p| crate::convert::position(p).ok()),
            retry_after: r.retry_after_ms.map(Duration::from_millis),
            is_from_catalog: false,
        }
    }

    /// Returns how long the refusal lasts, and for which nodes.
    pub(crate) fn scope(&self) -> Scope {
        match self.reason {
            Reason::NotLeader | Reason::NotReady | Reason::NoRoom => Scope::Now,
            Reason::NotBootstrapped | Reason::Damaged | Reason::NoBase => Scope::ThisNodeNow,
            Reason::WrongCluster => Scope::ThisNode,
            // A new or lagging node may not know every journal yet.
            Reason::UnknownJournal if !self.is_from_catalog => Scope::ThisNode,
            _ => Scope::Everywhere,
        }
    }
}

/// How long a refusal lasts, and for which nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// Ask again, here or elsewhere.
    Now,
    /// Ask elsewhere; this node may answer later.
    ThisNodeNow,
    /// This node lacks the requested cluster or journal. Other nodes may have it.
    ThisNode,
    /// Every node would refuse.
    Everywhere,
}

impl From<Refused> for ClientError {
    fn from(r: Refused) -> Self {
        ClientError::Refused {
            reason: r.reason,
            message: r.message,
        }
    }
}

impl From<Refused> for WriterError {
    fn from(r: Refused) -> Self {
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
pub(crate) struct Verdicts {
    nodes: Vec<Verdict>,
    /// The number of configured nodes. The rest were named by other nodes.
    configured: usize,
}

#[derive(Clone, Debug)]
enum Verdict {
    NotAsked,
    /// The node did not answer.
    Silent(String),
    Transient(String),
    Final(Refused),
}

impl Verdicts {
    pub(crate) fn new(nodes: usize) -> Self {
        Verdicts {
            nodes: vec![Verdict::NotAsked; nodes],
            configured: nodes,
        }
    }

    fn say(&mut self, node: usize, verdict: Verdict) {
        if node >= self.nodes.len() {
            self.nodes.resize(node + 1, Verdict::NotAsked);
        }
        self.nodes[node] = verdict;
    }

    /// Records that the node gave no usable response, but may give one later.
    pub(crate) fn transient(&mut self, node: usize, why: String) {
        self.say(node, Verdict::Transient(why));
    }

    /// Records that the node failed, and updates its health in `all`.
    pub(crate) fn failed(&mut self, all: &Nodes, node: usize, fault: Fault) {
        if let Some(why) = fault.0.strip_prefix(FORBIDDEN) {
            let refused = Refused {
                reason: Reason::Forbidden,
                message: why.to_owned(),
                ..Refused::default()
            };
            return self.refused(all, node, refused);
        }
        all.failed(node, &fault);
        self.say(node, Verdict::Silent(fault.0));
    }

    /// Records a refusal, and updates the leader and the node's health in `all`.
    pub(crate) fn refused(&mut self, all: &Nodes, node: usize, refused: Refused) {
        let why = match refused.message.as_str() {
            "" => refused.reason.to_string(),
            message => message.to_owned(),
        };
        match refused.scope() {
            Scope::Now if refused.reason == Reason::NotLeader => {
                all.not_leader(node, refused.leader.as_deref())
            }
            Scope::Now => all.health().answered(node),
            Scope::ThisNodeNow | Scope::ThisNode => all.failed(node, &Fault(why.clone())),
            Scope::Everywhere => {
                // One such refusal decides the request, whatever the other nodes said.
                self.nodes.fill(Verdict::Final(refused));
                return;
            }
        }
        let verdict = match refused.scope() {
            Scope::ThisNode => Verdict::Final(refused),
            _ => Verdict::Transient(why),
        };
        self.say(node, verdict);
    }

    /// Returns the refusal if it is permanent on all nodes. Silent nodes are ignored in one case: the journal counts as gone when they are
    /// a minority, and all other nodes lack the journal or have another journal of the same name.
    pub(crate) fn final_for_all(&self) -> Option<Refused> {
        let (mut last, mut silent) = (None::<Refused>, 0);
        for (node, verdict) in self.nodes.iter().enumerate() {
            match verdict {
                Verdict::NotAsked if node >= self.configured => {}
                Verdict::Final(refused) => last = Some(refused.clone()),
                Verdict::Silent(_) => silent += 1,
                _ => return None,
            }
        }
        last.filter(|last| silent == 0 || (last.scope() == Scope::ThisNode && silent * 2 < self.configured))
    }

    /// Returns a human-readable summary of each node's response.
    pub(crate) fn text(&self, all: &Nodes) -> String {
        let mut text = String::new();
        for (node, verdict) in self.nodes.iter().enumerate() {
            let why = match verdict {
                Verdict::NotAsked if node >= self.configured => continue,
                Verdict::NotAsked => "was not asked in time",
                Verdict::Silent(why) | Verdict::Transient(why) => why,
                Verdict::Final(refused) => &refused.message,
            };
            if !text.is_empty() {
                text.push_str("; ");
            }
            text.push_str(all.endpoint(node));
            text.push_str(": ");
            text.push_str(why);
        }
        text
    }
}
