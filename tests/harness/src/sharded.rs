//! Runs a dataset with several shards. It has no supervisor, so the test restarts processes itself.
//!
//! Shards count from 1, as their journals do. The cells of a shard count from 1 too.

mod cell;
pub mod checks;
mod client;
mod stock;

pub use crate::{CellOptions, Process};
pub use cell::ShardCell;
pub use client::{ClusterClient, key_in_slot};
pub use stock::StockCluster;

use crate::{NodeSet, ensure, eventually, redoubt, try_connect, try_query};
use redis::Value;
use redis::aio::MultiplexedConnection;
use redoubt_client::Client;
use redoubt_shards::{Change, Dropped, SLOT_COUNT, SlotRecord, Slots};
use std::collections::BTreeSet;
use std::time::{Duration, Instant};

/// The name of the dataset that [`Sharded::start`] creates.
pub const DATASET: &str = "data";
const SOON: Duration = Duration::from_secs(60);

/// Returns the slots of `shard`, if `shards` shards have equal ranges in rising order.
pub fn even_slots(shard: usize, shards: usize) -> Slots {
    let end_of = |shard: usize| (usize::from(SLOT_COUNT) * shard / shards) as u16;
    (end_of(shard - 1)..end_of(shard)).collect()
}

/// A move that the source's journal has admitted.
#[derive(Clone, Copy, Debug)]
pub struct Move {
    /// The shard that gives the slots.
    pub source: usize,
    /// The shard that gets them.
    pub target: usize,
    /// The move's id in the source's record.
    pub id: u64,
}

/// Journal nodes and the cells of a dataset. Dropping the handle kills them.
pub struct Sharded {
    /// The dataset to which shard numbers refer. A test with several datasets may change it.
    pub dataset: String,
    /// The settings of the cells that start from now on.
    pub options: CellOptions,
    /// All cells, in the order of their start.
    pub cells: Vec<ShardCell>,
    /// The nodes.
    pub nodes: NodeSet,
}

impl Sharded {
    /// Starts one node, and `shards` shards with [`even_slots`] and `cells` cells each. Waits until they serve.
    pub async fn start(shards: usize, cells: usize, options: CellOptions) -> Sharded {
        Sharded::start_on(NodeSet::start_single("").await, shards, cells, options).await
    }

    /// Like [`Sharded::start`], on the given nodes. With 0 shards, it creates nothing.
    pub async fn start_on(nodes: NodeSet, shards: usize, cells: usize, options: CellOptions) -> Sharded {
        let mut sharded = Sharded {
            dataset: DATASET.to_owned(),
            options,
            cells: Vec::new(),
            nodes,
        };
        let create = |shard| sharded.create_shard(shard, even_slots(shard, shards));
        futures_util::future::join_all((1..=shards).map(create)).await;
        sharded.start_cells(1..=shards, cells).await;
        sharded
    }

    /// Creates a shard's journal and its record.
    pub async fn create_shard(&self, shard: usize, slots: Slots) {
        self.nodes.create(&[self.journal_name(shard)]).await;
        let (journal, change) = (self.journal(shard), Change::Create(slots));
        let created = journal.change_shard(None, 0, &change, SOON).await;
        created.expect("the journal becomes a shard");
    }

    /// Starts `count` more cells for each of `shards`, and then works like [`Sharded::wait_until_serving`].
    pub async fn start_cells(&mut self, shards: impl IntoIterator<Item = usize>, count: usize) {
        for shard in shards {
            for _ in 0..count {
                self.add_cell(shard).start().await;
            }
        }
        self.wait_until_serving().await;
    }

    /// Adds a cell whose processes don't run yet.
    pub fn add_cell(&mut self, shard: usize) -> &mut ShardCell {
        let journal = self.journal_name(shard);
        let name = format!("{journal}-cell-{}", self.cells_of(shard).count() + 1);
        let cell = ShardCell::new(&self.nodes.endpoints(), &journal, &name, &self.options);
        self.cells.push(cell);
        self.cells.last_mut().expect("the new cell")
    }

    /// Waits until every running proxy of the dataset lists all these proxies in `CLUSTER NODES`, and their shards have masters.
    pub async fn wait_until_serving(&self) {
        let cells = Vec::from_iter(self.running_cells());
        for cell in &cells {
            eventually(&format!("a full map at {}", cell.name), SOON, || async {
                let nodes: String = ask(cell.port, &["CLUSTER", "NODES"]).await?;
                ensure(cells.iter().all(|cell| nodes.contains(&cell.address())), nodes)
            })
            .await;
        }
        // A standby answers without its master.
        let shard_of = |cell: &ShardCell| cell.journal.rsplit_once('-')?.1.parse::<usize>().ok();
        for shard in BTreeSet::from_iter(cells.into_iter().filter_map(shard_of)) {
            self.serving_index(shard).await;
        }
    }

    fn running_cells(&self) -> impl Iterator<Item = &ShardCell> {
        self.cells.iter().filter(|cell| {
            let dataset = cell.journal.rsplit_once('-').map(|(dataset, _)| dataset);
            cell.proxy.is_started() && dataset == Some(&self.dataset)
        })
    }

    /// Returns the name of a shard's journal.
    pub fn journal_name(&self, shard: usize) -> String {
        format!("{}-{shard}", self.dataset)
    }

    /// Returns a new client of a shard's journal.
    pub fn journal(&self, shard: usize) -> Client {
        self.nodes.client(&self.journal_name(shard))
    }

    /// Returns a shard's record, as a quorum confirms it.
    pub async fn record(&self, shard: usize) -> SlotRecord {
        read_record(&self.journal(shard)).await
    }

    /// Waits until a shard's record meets `condition`, and returns the record.
    pub async fn wait_for_record(&self, shard: usize, condition: impl Fn(&SlotRecord) -> bool) -> SlotRecord {
        let journal = self.journal(shard);
        let end = Instant::now() + redoubt_env::planted::patience(SOON);
        loop {
            let mut record = read_record(&journal).await;
            if condition(&record) {
                return record;
            }
            record.transfers.clear();
            assert!(Instant::now() < end, "shard {shard} stays at {record:?}");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Returns the cells of a shard.
    pub fn cells_of(&self, shard: usize) -> impl Iterator<Item = &ShardCell> {
        let journal = self.journal_name(shard);
        self.cells.iter().filter(move |cell| cell.journal == journal)
    }

    /// Returns a shard's cell by its number.
    pub fn cell(&mut self, shard: usize, number: usize) -> &mut ShardCell {
        let journal = self.journal_name(shard);
        let mut cells = self.cells.iter_mut().filter(|cell| cell.journal == journal);
        cells.nth(number - 1).expect("the shard has this cell")
    }

    /// Waits until the master in a shard's record answers, and returns its cell.
    pub async fn serving(&mut self, shard: usize) -> &mut ShardCell {
        let index = self.serving_index(shard).await;
        &mut self.cells[index]
    }

    /// Returns a cell of the shard other than [`Sharded::serving`].
    pub async fn standby(&mut self, shard: usize) -> &mut ShardCell {
        let port = self.port(shard).await;
        let index = self.cells_of(shard).position(|cell| cell.port != port);
        self.cell(shard, index.expect("a second cell") + 1)
    }

    /// Like [`Sharded::serving`], but returns the cell's index in `cells`.
    pub async fn serving_index(&self, shard: usize) -> usize {
        let master = || async { self.record(shard).await.master.ok_or("no cell has begun") };
        eventually(&format!("a master of shard {shard}"), SOON, || async {
            let before = master().await?;
            let index = self.cells.iter().position(|cell| cell.name == before.cell.name);
            let index = index.ok_or("the master is an unknown cell")?;
            let port = self.cells[index].port;
            ask::<()>(port, &["DBSIZE"]).await?;
            // A former master answers too. If it has passed the read on, the record names its successor by now.
            ensure(master().await? == before, "the master changes".to_owned())?;
            // It can also answer from its own server, before its successor has begun.
            let role: Vec<Value> = ask(port, &["ROLE"]).await?;
            let is_master = role.first() == Some(&Value::BulkString(b"master".to_vec()));
            ensure(is_master, format!("its role is {role:?}")).map(|()| index)
        })
        .await
    }

    /// Returns the port of the proxy that serves a shard.
    pub async fn port(&self, shard: usize) -> u16 {
        self.cells[self.serving_index(shard).await].port
    }

    /// Connects to the proxy that serves a shard. This connection does not follow `MOVED`.
    pub async fn connect(&self, shard: usize) -> MultiplexedConnection {
        crate::connect(self.port(shard).await).await
    }

    /// Returns a client that follows `MOVED`.
    pub fn client(&self) -> ClusterClient {
        ClusterClient::new(self.running_cells().map(|cell| cell.port))
    }

    /// Asks for a move of `slots`, such as `"0-99"`.
    pub async fn open_move(&self, source: usize, target: usize, slots: impl ToString) -> Move {
        let slots: Slots = slots.to_string().parse().expect("slots");
        let change = Change::Open {
            target: self.journal(target).journal().clone(),
            planned: slots.clone(),
            slots: slots.clone(),
        };
        let journal = self.journal(source);
        // The master may change the record first, for example to list a standby.
        eventually("an open move", SOON, || async {
            let revision = read_record(&journal).await.revision;
            let opened = journal.change_shard(None, revision, &change, SOON).await;
            let (record, id) = (opened.expect("the move is allowed").record, revision + 1);
            let was_opened = record.outgoing.is_some_and(|outgoing| outgoing.id == id)
                || record.dropped.is_some_and(|dropped| dropped.id == id)
                || !record.slots.covers(&slots);
            ensure(was_opened, "another change came first").map(|()| Move { source, target, id })
        })
        .await
    }

    /// Waits until both shards have ended the move.
    ///
    /// # Errors
    /// When the source has dropped the move.
    pub async fn wait_for_move(&self, opened: Move) -> Result<(), Dropped> {
        let is_idle = |record: &SlotRecord| !record.is_moving();
        let dropped = self.wait_for_record(opened.source, is_idle).await.dropped;
        self.wait_for_record(opened.target, is_idle).await;
        dropped.filter(|it| it.id == opened.id).map_or(Ok(()), Err)
    }

    /// Moves slots. The move must succeed.
    pub async fn move_slots(&self, source: usize, target: usize, slots: impl ToString) {
        let opened = self.open_move(source, target, slots).await;
        self.wait_for_move(opened).await.expect("the move succeeds");
    }

    /// Runs `redoubt` with `args` and the nodes' `--endpoints`. Returns the exit code, stdout and stderr.
    pub async fn admin(&self, args: &[&str]) -> (i32, String, String) {
        redoubt(&[args, &["--endpoints", &self.nodes.endpoints()]].concat()).await
    }
}

async fn read_record(journal: &Client) -> SlotRecord {
    let shard = journal.shard(SOON).await.expect("the journal answers");
    shard.expect("the journal is a shard").record
}

/// Sends a command on a new connection. The timeout is short, because the process may be paused.
async fn ask<T: redis::FromRedisValue>(port: u16, command: &[&str]) -> Result<T, String> {
    let reply = async { try_query(&mut try_connect(port).await?, command).await };
    let reply = tokio::time::timeout(Duration::from_secs(2), reply).await;
    let reply = reply.map_err(|_| format!("port {port} is silent"))?;
    reply.map_err(|e| format!("port {port}: {e}"))
}
