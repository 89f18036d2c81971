//! Runs a sharded dataset: its journals, an administrator who moves slots all the time, and cluster clients.

mod admin;
mod clients;
mod slot;

pub(crate) use slot::{FLAGGED_LIST, UsedSlot};

use crate::check::history::Token;
use crate::cluster::admin::{DEADLINE, repeat};
use crate::cluster::{Cluster, Journal, Shared, leak};
use redoubt_shards::{Change, SLOT_COUNT, shard_name};
use std::collections::BTreeMap;
use tokio::sync::watch;

/// The hash tags of the clients' keys. Their slots are spread over all shards.
const TAGS: [&str; 4] = ["a", "b", "c", "d"];

pub(crate) struct ShardedDataset {
    pub(crate) cluster: &'static Cluster,
    pub(crate) shards: Vec<&'static Journal>,
    pub(crate) slots: Vec<UsedSlot>,
    /// The source and the target of the move that the administrator has opened last.
    opened: watch::Sender<Vec<&'static Journal>>,
    /// For each published token, the shards whose subscribers have received it.
    received: Shared<BTreeMap<Token, Vec<usize>>>,
}

impl Cluster {
    /// Creates the shards with equal shares of the slots, and starts their cells, clients and administrator.
    pub(crate) async fn add_shards(&'static self) {
        let (count, mut shards) = (self.setup.cells.len() - 1, Vec::new());
        for number in 1..=count {
            let name = shard_name("data", number as u32).expect("the name is valid");
            let id = self.create_journal(&name).await;
            let bound = |number| (usize::from(SLOT_COUNT) * number / count) as u16;
            let create = Change::Create((bound(number - 1)..bound(number)).collect());
            let client = self.journal(0).client(&self.env).of_journal(&name);
            repeat(&self.env, "create a shard", || {
                client.change_shard(None, 0, &create, DEADLINE)
            })
            .await;
            shards.push(self.add_journal((name, id), self.members(), self.setup.cells[number]));
        }
        self.journals.lock().extend(&shards);
        let dataset = leak(ShardedDataset {
            cluster: self,
            shards,
            slots: TAGS.map(UsedSlot::new).into(),
            opened: watch::Sender::default(),
            received: Shared::default(),
        });
        self.sharded.set(Some(dataset));
        clients::add(dataset);
        self.spawn(dataset.move_slots());
    }
}
