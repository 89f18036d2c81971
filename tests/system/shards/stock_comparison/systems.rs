//! Runs a sharded dataset and a stock cluster, and puts both through the same steps.

use super::client::Client;
use super::node::{MOVING_SLOT, Node, Role, living};
use crate::shards::wait_until_fed;
use redoubt_tests::sharded::{CellOptions, Sharded, StockCluster};
use redoubt_tests::{ensure, eventually, succeeded};
use std::path::Path;
use std::time::Duration;

/// The nodes, in the order of a [`StockCluster`]. A stock cluster needs three masters to fail over.
pub(super) const NAMES: [&str; 6] = ["1a", "2a", "3a", "1b", "2b", "3b"];
/// With the default timeout of 15 s, the stock cluster would take that long to notice each kill. A shard keeps serving while another is
/// down, so the stock cluster must too.
const STOCK_FLAGS: &str = "--cluster-node-timeout 2000 --cluster-require-full-coverage no";
const SOON: Duration = Duration::from_secs(60);

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Step {
    /// Both systems get their keys, and the replica 1b gets a user.
    Start,
    /// 1a hands over to 1b.
    Handover,
    /// One slot moves from 1b to 2a.
    Move,
    /// 2a dies, and 2b takes over.
    Kill,
    /// 3a and 3b die.
    ShardDown,
}

pub(super) const STEPS: [Step; 5] = [
    Step::Start,
    Step::Handover,
    Step::Move,
    Step::Kill,
    Step::ShardDown,
];

pub(super) struct Systems {
    /// Redoubt's nodes and the stock cluster's, in the order of [`NAMES`]. The cells and servers have that order too.
    pub(super) nodes: [Vec<Node>; 2],
    dataset: Sharded,
    stock: StockCluster,
}

fn index(name: &str) -> usize {
    NAMES.iter().position(|known| *known == name).unwrap()
}

async fn nodes_at(ports: &[u16], is_stock: bool) -> Vec<Node> {
    let mut nodes = Vec::new();
    for (index, &port) in ports.iter().enumerate() {
        let id = Client::connect(port, 2).await.ask("CLUSTER MYID").await.value;
        nodes.push(Node {
            name: NAMES[index],
            shard: index % 3 + 1,
            role: if index < 3 { Role::Master } else { Role::Replica },
            port,
            id: id
                .as_str()
                .unwrap_or_else(|| panic!("{id:?} is no id"))
                .to_owned(),
            is_stock,
        });
    }
    nodes
}

impl Systems {
    pub(super) async fn start(server: &Path) -> Systems {
        let options = CellOptions::default().server(server);
        let options = options.flags("server", "--notify-keyspace-events Kg$");
        let stock_options = options.clone().flags("server", STOCK_FLAGS);
        // A stall would let the default lease lapse, which closes the caching clients. But each kill takes a whole lease.
        let options = options.flags("proxy", "--lease-ms=8000");
        let (mut dataset, stock) = tokio::join!(
            Sharded::start(3, 2, options),
            StockCluster::start(3, 1, &stock_options)
        );
        let masters = [
            dataset.port(1).await,
            dataset.port(2).await,
            dataset.port(3).await,
        ];
        dataset
            .cells
            .sort_by_key(|cell| (!masters.contains(&cell.port), cell.journal.clone()));
        let ports = Vec::from_iter(dataset.cells.iter().map(|cell| cell.port));
        let nodes = [nodes_at(&ports, false).await, nodes_at(&stock.ports, true).await];
        Systems {
            nodes,
            dataset,
            stock,
        }
    }

    /// Takes a step, and waits until every stock node knows the new roles. The caller waits until Redoubt agrees.
    pub(super) async fn step(&mut self, step: Step) {
        match step {
            Step::Start => self.fill().await,
            Step::Handover => self.hand_over().await,
            Step::Move => self.move_slot().await,
            Step::Kill => {
                self.kill("2a").await;
                self.set_role("2b", Role::Master);
                self.dataset.serving_index(2).await;
            }
            Step::ShardDown => {
                self.kill("3b").await;
                self.kill("3a").await;
            }
        }
        for node in living(&self.nodes[1]) {
            eventually("the roles of the stock nodes", SOON, || {
                knows_roles(node, &self.nodes[1])
            })
            .await;
        }
    }

    fn set_role(&mut self, name: &str, role: Role) {
        for nodes in &mut self.nodes {
            nodes[index(name)].role = role;
        }
    }

    async fn fill(&self) {
        for nodes in &self.nodes {
            for master in &nodes[..3] {
                master.run("MSET $own v $event v, HSET $hash f v", nodes).await;
            }
            nodes[index("1a")].run("SET $moving v", nodes).await;
            nodes[index("1b")].run("ACL SETUSER app", nodes).await;
        }
    }

    async fn hand_over(&mut self) {
        let (cell, stock) = (&self.dataset.cells[index("1b")], &self.nodes[1]);
        stock[index("1b")].run("CLUSTER FAILOVER", stock).await;
        wait_until_fed(cell.server_port).await;
        let command = [
            "failover",
            "--journal",
            cell.journal.as_str(),
            "--to",
            cell.name.as_str(),
        ];
        succeeded(self.dataset.admin(&command).await);
        self.set_role("1a", Role::Replica);
        self.set_role("1b", Role::Master);
    }

    async fn move_slot(&self) {
        let stock = &self.nodes[1];
        let (source, target) = (&stock[index("1b")], &stock[index("2a")]);
        let migrate = format!("MIGRATE 127.0.0.1 {} $moving 0 10000", target.port);
        for (node, command) in [
            (target, "CLUSTER SETSLOT $movingslot IMPORTING $1b"),
            (source, "CLUSTER SETSLOT $movingslot MIGRATING $2a"),
            (source, migrate.as_str()),
            (target, "CLUSTER SETSLOT $movingslot NODE $2a"),
            (source, "CLUSTER SETSLOT $movingslot NODE $2a"),
        ] {
            node.run(command, stock).await;
        }
        self.dataset.move_slots(1, 2, MOVING_SLOT).await;
    }

    async fn kill(&mut self, name: &str) {
        self.stock.servers[index(name)].kill().await;
        self.dataset.cells[index(name)].kill().await;
        self.set_role(name, Role::Dead);
    }
}

async fn knows_roles(asked: &Node, nodes: &[Node]) -> Result<(), String> {
    let reply = Client::connect(asked.port, 2).await.ask("CLUSTER NODES").await;
    let text = reply.value.as_str().unwrap_or_default();
    let is_known = |node: &Node| {
        let last_flag = match node.role {
            Role::Master => "master ",
            Role::Replica => "slave ",
            Role::Dead => ",fail ",
        };
        text.lines()
            .any(|line| line.starts_with(&node.id) && line.contains(last_flag))
    };
    ensure(nodes.iter().all(is_known), text.to_owned())
}
