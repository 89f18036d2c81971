//! Runs a sharded dataset: its journals, an administrator who moves slots all the time, and cluster clients.

mod admin;
mod clients;
mod slot;

pub(crate) use slot::{FLAGGED_LIST, UsedSlot};

use crate::check::history::Token;
use crate::cluster::admin::{DEADLINE, repeat};
use crate::cluster::{Cluster, Journal, Shared, leak};
use crate::simulation::fail;
use redoubt_shards::{Change, SLOT_COUNT, shard_name, slot_of};
use std::collections::BTreeMap;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::watch;

pub(crate) const DATASET: &str = "data";
/// The hash tags of the clients' keys. Their slots are spread over all shards.
const TAGS: [&str; 4] = ["a", "b", "c", "d"];
/// The most slots that a move takes along with a slot of the clients, including that slot.
const MOVE_WIDTH_MAX: u16 = 70;

pub(crate) struct ShardedDataset {
    pub(crate) cluster: &'static Cluster,
    pub(crate) shards: Vec<&'static Journal>,
    pub(crate) slots: Vec<UsedSlot>,
    /// The source and the target of the move that the administrator has opened last.
    opened: watch::Sender<Vec<&'static Journal>>,
    /// For each published token, the shards whose subscribers have received it.
    received: Shared<BTreeMap<Token, Vec<usize>>>,
}

/// Returns the slots with which a shard is created. `index` counts from 0.
pub(crate) fn first_slots(index: usize, shards: usize) -> Range<u16> {
    let bound = |index| (usize::from(SLOT_COUNT) * index / shards) as u16;
    bound(index)..bound(index + 1)
}

impl ShardedDataset {
    /// Starts the clients of these shards.
    pub(crate) fn start(cluster: &'static Cluster, shards: Vec<&'static Journal>) -> &'static ShardedDataset {
        let dataset = leak(ShardedDataset {
            cluster,
            shards,
            slots: TAGS.map(UsedSlot::new).into(),
            opened: watch::Sender::default(),
            received: Shared::default(),
        });
        clients::add(dataset);
        dataset
    }

    /// Returns a key whose slot never leaves `shard`.
    pub(crate) fn fixed_key(&self, shard: &Journal) -> String {
        let index = self.shards.iter().position(|it| it.id == shard.id);
        let own = first_slots(index.expect("the journal is a shard"), self.shards.len());
        let may_move = |slot| {
            self.slots
                .iter()
                .any(|used| (used.number..used.number + MOVE_WIDTH_MAX).contains(&slot))
        };
        let is_fixed = |slot| own.contains(&slot) && !may_move(slot);
        let mut keys = (0..SLOT_COUNT).map(|number| format!("fixed:{number}"));
        keys.find(|key| is_fixed(slot_of(key.as_bytes())))
            .expect("most slots never move")
    }
}

impl Cluster {
    /// Checks that no server is promoted while the shards wait for a restore (S18), and then ends that wait.
    async fn finish_loading(&self, shards: &[&'static Journal]) {
        self.env.sleep(Duration::from_secs(3)).await;
        for shard in shards {
            if shard
                .cells
                .get()
                .iter()
                .filter_map(|cell| cell.model.get())
                .any(|server| server.was_promoted())
            {
                fail(&format!(
                    "a shard is served before its restore ends: {}",
                    shard.name
                ));
            }
            let client = shard.client(&self.env);
            repeat(&self.env, "end a restore", || {
                client.change_shard(None, 1, &Change::Loaded, DEADLINE)
            })
            .await;
        }
    }

    /// Creates the shards with equal shares of the slots, and starts their cells, clients and administrator.
    pub(crate) async fn add_shards(&'static self) {
        let (count, mut shards) = (self.setup.cells.len() - 1, Vec::new());
        for number in 1..=count {
            let name = shard_name(DATASET, number as u32).expect("the name is valid");
            let id = self.create_journal(&name).await;
            let create = if self.setup.extras.is_loading {
                Change::CreateLoading
            } else {
                Change::Create
            };
            let create = create(first_slots(number - 1, count).collect());
            let client = self.journal(0).client(&self.env).of_journal(&name);
            repeat(&self.env, "create a shard", || {
                client.change_shard(None, 0, &create, DEADLINE)
            })
            .await;
            shards.push(self.add_journal((name, id), self.members(), self.setup.cells[number]));
        }
        self.journals.lock().extend(&shards);
        if self.setup.extras.is_loading {
            self.finish_loading(&shards).await;
        }
        let dataset = ShardedDataset::start(self, shards);
        self.sharded.set(Some(dataset));
        self.spawn(dataset.move_slots());
    }
}
