//! Runs the moves and faults on Redoubt: three nodes, and two cells for each shard.

use super::faults::{Host, Part};
use super::{Cluster, SHARDS, TIMEOUT};
use redoubt_shards::{DropCause, Slots};
use redoubt_tests::sharded::{CellOptions, Move, Sharded};
use redoubt_tests::{NodeSet, eventually};
use std::ops::Range;

const FIRST_NODE_USER: u32 = 61_000;
const FIRST_CELL_USER: u32 = 61_100;

pub(super) async fn start(options: CellOptions) -> Sharded {
    let nodes = NodeSet::start_as_users(FIRST_NODE_USER).await;
    let mut dataset = Sharded::start_on(nodes, SHARDS, 0, options).await;
    for (shard, user) in (1..=SHARDS).chain(1..=SHARDS).zip(FIRST_CELL_USER..) {
        let cell = dataset.add_cell(shard);
        for process in cell.processes() {
            process.user = Some(user);
        }
        cell.start().await;
    }
    dataset.wait_until_serving().await;
    dataset
}

/// Returns how many reads the running proxies have answered themselves while they were standbys.
pub(super) async fn reads_by_standbys(dataset: &Sharded) -> u64 {
    let mut reads = 0;
    for cell in &dataset.cells {
        reads += cell.standby_reads().await[0];
    }
    reads
}

impl Cluster for Sharded {
    type Move = Move;

    /// Returns the cells, and then the nodes.
    fn hosts(&self) -> Vec<Host> {
        let cells = self.cells.iter().zip(FIRST_CELL_USER..).map(|(cell, user)| Host {
            user,
            ports: vec![cell.port],
            pids: [&cell.proxy, &cell.server, &cell.replay]
                .map(|it| it.program().pid())
                .into(),
        });
        let nodes = (0..3).zip(FIRST_NODE_USER..).map(|(node, user)| Host {
            user,
            ports: vec![
                self.nodes
                    .address(node)
                    .rsplit_once(':')
                    .unwrap()
                    .1
                    .parse()
                    .unwrap(),
            ],
            pids: vec![self.nodes.program(node).pid()],
        });
        cells.chain(nodes).collect()
    }

    async fn host(&self, shard: usize, part: Part) -> Host {
        if part == Part::Node {
            let leaders = eventually("leaders", TIMEOUT, || self.nodes.leaders()).await;
            return self
                .hosts()
                .remove(self.cells.len() + leaders[&self.journal_name(shard)].0);
        }
        let mut host = self.hosts().remove(self.serving_index(shard).await);
        if part != Part::Cell {
            host.pids = vec![host.pids[usize::from(part == Part::Server)]];
        }
        host
    }

    async fn peer(&self, shard: usize, part: Part, victim: &Host) -> Host {
        match self.host(shard, part).await {
            // One node leads both journals.
            same if same.user == victim.user => {
                let mut nodes = self.hosts().into_iter().skip(self.cells.len());
                nodes.find(|node| node.user != victim.user).unwrap()
            }
            other => other,
        }
    }

    async fn owner(&self, slot: u16) -> usize {
        let mut owners = Vec::new();
        for shard in 1..=SHARDS {
            let record = self.wait_for_record(shard, |record| !record.is_moving()).await;
            owners.extend(record.slots.contains(slot).then_some(shard));
        }
        assert_eq!(owners.len(), 1, "the owners of slot {slot}: {owners:?}");
        owners[0]
    }

    async fn begin_move(&self, source: usize, target: usize, slots: Range<u16>) -> Move {
        self.open_move(source, target, Slots::from_iter(slots)).await
    }

    async fn phase(&self, opened: &Move) -> Option<&'static str> {
        let (source, target) = tokio::join!(self.record(opened.source), self.record(opened.target));
        match (
            source.outgoing.map(|it| it.given.is_some()),
            target.incoming.is_some(),
        ) {
            (Some(false), false) => Some("opened"),
            (Some(false), true) => Some("accepted"),
            (Some(true), true) => Some("given"),
            (Some(true), false) => Some("taken"),
            (None, _) => source.dropped.filter(|it| it.id == opened.id).map(|_| "dropped"),
        }
    }

    async fn restart(&mut self, pids: &[u32]) {
        for cell in &mut self.cells {
            let name = cell.name.clone();
            for process in cell.processes() {
                match pids.contains(&process.program().pid()) {
                    true => process.restart().await,
                    false => assert!(!process.has_ended(), "a process of {name} has ended by itself"),
                }
            }
        }
        for node in 0..3 {
            if pids.contains(&self.nodes.program(node).pid()) {
                self.nodes.restart(node).await;
            }
        }
    }

    async fn end_move(&mut self, opened: Move) -> bool {
        let dropped = self.wait_for_move(opened).await.err();
        if let Some(dropped) = &dropped {
            println!("Redoubt: {dropped:?}");
            assert_ne!(dropped.cause, DropCause::Refused);
        }
        dropped.is_none()
    }

    async fn settle(&mut self) -> Result<(), String> {
        for shard in 1..=SHARDS {
            self.serving_index(shard).await;
        }
        Ok(())
    }
}
