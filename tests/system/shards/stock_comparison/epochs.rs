//! Observes whether a step raises the epochs of the node that gains slots.

use super::client::Client;
use super::facts::Facts;
use super::node::Node;
use super::systems::Step;

const SUBJECTS: [&str; 3] = [
    "cluster_current_epoch of CLUSTER INFO",
    "cluster_my_epoch of CLUSTER INFO",
    "the own epoch of CLUSTER NODES",
];

/// One node's epochs before a step, in the order of [`SUBJECTS`].
pub(super) struct Epochs {
    node: Node,
    step: Step,
    before: [u64; 3],
}

async fn read(node: &Node) -> [u64; 3] {
    let mut client = Client::connect(node.port, 2).await;
    let info = client.ask("CLUSTER INFO").await.value;
    let nodes = client.ask("CLUSTER NODES").await.value;
    let field = |name| info.as_str()?.lines().find_map(|line| line.strip_prefix(name));
    let own_line = nodes
        .as_str()
        .unwrap()
        .lines()
        .find(|line| line.contains("myself"));
    let own = own_line.and_then(|line| line.split(' ').nth(6));
    [field("cluster_current_epoch:"), field("cluster_my_epoch:"), own].map(|it| it.unwrap().parse().unwrap())
}

impl Epochs {
    /// Returns `None` if no node gains slots in `step`.
    pub(super) async fn before(nodes: &[Node], step: Step) -> Option<Epochs> {
        let name = match step {
            Step::Handover => "1b",
            Step::Move => "2a",
            Step::Kill => "2b",
            Step::Start | Step::ShardDown => return None,
        };
        let node = nodes.iter().find(|node| node.name == name).unwrap().clone();
        let before = read(&node).await;
        Some(Epochs { node, step, before })
    }

    pub(super) async fn compare(&self) -> Facts {
        let pairs = read(&self.node).await.into_iter().zip(self.before);
        Facts::from_iter(SUBJECTS.iter().zip(pairs).map(|(subject, (now, before))| {
            let subject = format!("after {:?}, {subject}", self.step);
            (
                (subject, self.node.name.to_owned()),
                format!("{:?}", now.cmp(&before)),
            )
        }))
    }
}
