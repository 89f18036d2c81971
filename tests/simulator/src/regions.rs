//! Runs a journal and its mirror in two regions.
//!
//! Each region has its own nodes, cells, clients, histories and records. The cluster's journals 0 and 1 are a pair, and with [`shards`] also 2
//! and 3, and so on. The even ones are in region 0. [`admin`] changes the roles, and [`settings`] changes users and a parameter.
//! [`watch`] checks while the faults go on, and [`check`] checks afterwards.

pub(crate) mod admin;
pub(crate) mod check;
mod settings;
mod shards;
mod watch;

use crate::check::history::Token;
use crate::cluster::admin::{DEADLINE, NAMED_JOURNAL, client_of, repeat};
use crate::cluster::{Cluster, Journal, Node, Shared, addresses, leak};
use crate::machine::network;
use crate::plan::RegionSetup;
use crate::shards::{DATASET, ShardedDataset, first_slots};
use redoubt_shards::{Change, Slots, shard_name};
use redoubt_types::{JournalName, RegionRole, RegionState};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;
use tokio::sync::{Notify, RwLock};

/// The paths that a search with regions counts.
pub(crate) const PATHS: [&str; 11] = [
    SWITCHES,
    crate::check::planned::SWITCHES,
    FORCES,
    REJOINS,
    SAVES_WRITES,
    SAVES_DATASET,
    RESETS,
    LAG_CHECKS,
    MOVES,
    HALF_MOVES,
    CLOSES_SLOTS,
];
pub(crate) const SWITCHES: &str = "a source yields";
pub(crate) const FORCES: &str = "a region is promoted by force";
pub(crate) const REJOINS: &str = "a region rejoins";
const SAVES_WRITES: &str = "a rejoin saves unmirrored writes";
const SAVES_DATASET: &str = "a rejoin saves the whole dataset";
const RESETS: &str = "a trim overtakes a mirror";
const LAG_CHECKS: &str = "a lag is checked";
const MOVES: &str = "a slot moves in a region";
const HALF_MOVES: &str = "a promotion finds a slot in two mirrors";
const CLOSES_SLOTS: &str = "a promotion leaves slots closed";

/// The director's knowledge of both regions. It stays empty in a seed without regions.
#[derive(Default)]
pub(crate) struct Regions {
    members: Shared<Vec<&'static Shared<Vec<Node>>>>,
    /// Each journal's last answer.
    pub(crate) states: Shared<Vec<RegionState>>,
    /// Each region's shards and clients, if the seed has shards.
    datasets: Shared<Vec<&'static ShardedDataset>>,
    pub(crate) moved: Notify,
    /// Each task that moves slots has a read lock.
    movers: RwLock<()>,
    /// When all mirrors had caught up after the pairing, or after the last rejoin.
    whole_since: Shared<Option<Duration>>,
    /// The slots that the last promotion has left without an owner.
    closed: Shared<Slots>,
    forks: Shared<Vec<Fork>>,
    /// The users whose creation was acknowledged, with the time of the request. `None` until their client has finished.
    users: Shared<Option<Vec<(Duration, String)>>>,
}

/// A forced promotion.
struct Fork {
    /// The region that was not promoted.
    loser: usize,
    /// Lasts from the request until the loser is a mirror. The end is `Duration::MAX` until then.
    during: Range<Duration>,
    /// The writes that the rejoin has saved.
    saved: BTreeSet<Token>,
}

impl Regions {
    pub(crate) fn remote_endpoints(&self, node: Node) -> Vec<String> {
        let mut regions = self.members.get().into_iter();
        regions
            .find(|members| !members.lock().contains(&node))
            .map(addresses)
            .unwrap_or_default()
    }

    /// Returns the sharded dataset of which `journal` is a shard.
    pub(crate) fn dataset_of(&self, journal: &Journal) -> Option<&'static ShardedDataset> {
        let mut datasets = self.datasets.get().into_iter();
        datasets.find(|dataset| dataset.shards.iter().any(|shard| shard.id == journal.id))
    }

    /// Whether a promotion has closed a slot that never moves. It does that if a mirror has not received its shard's slots yet.
    pub(crate) fn has_closed_shard(&self) -> bool {
        self.datasets.get().into_iter().any(|dataset| {
            let slot = |shard: &&Journal| redoubt_shards::slot_of(dataset.fixed_key(shard).as_bytes());
            dataset
                .shards
                .iter()
                .any(|it| self.closed.lock().contains(slot(it)))
        })
    }

    /// Returns the numbers of a region's journals.
    pub(crate) fn of(&self, region: usize) -> impl Iterator<Item = usize> + use<> {
        (region..self.states.lock().len()).step_by(2)
    }

    pub(crate) fn roles(&self, region: usize) -> Vec<RegionRole> {
        self.of(region)
            .map(|number| self.states.lock()[number].role)
            .collect()
    }

    /// Whether both journals have had one stream from `time` on.
    pub(crate) fn agree_since(&self, time: Duration) -> bool {
        self.forks.lock().iter().all(|fork| fork.during.end < time)
    }
}

/// Whether a node may have trimmed a stream that the other region lacks. The bases count towards the limit too.
fn may_trim(cluster: &Cluster) -> bool {
    let is_large = |state: &RegionState| 2 * state.tail.get() + (1 << 20) > cluster.setup.retention.bytes;
    cluster.had_short_disk.get() || cluster.regions.states.lock().iter().any(is_large)
}

/// Starts both regions. The journals are paired while the faults go on.
pub(crate) async fn create(cluster: &'static Cluster, setup: RegionSetup) {
    let add_nodes = || Vec::from_iter((0..cluster.setup.nodes).map(|_| cluster.add_node()));
    let regions = [add_nodes(), add_nodes()].map(|nodes| leak(Shared::new(nodes)));
    cluster.regions.members.set(regions.to_vec());
    cluster.is_disturbed.set(true);
    for one in regions[0].get() {
        for other in regions[1].get() {
            network::change_link(one.host, other.host, |link| link.extra_delay += setup.distance);
            network::change_link(other.host, one.host, |link| link.extra_delay += setup.distance);
        }
    }
    let ids = [
        cluster.bootstrap(addresses(regions[0])).await,
        cluster.bootstrap(addresses(regions[1])).await,
    ];
    for (number, cells) in cluster.setup.cells.iter().enumerate() {
        let (members, mut name, mut id) = (regions[number % 2], JournalName::default(), ids[number % 2]);
        let client = client_of(&cluster.env, addresses(members), &name);
        if setup.is_named || cluster.setup.is_sharded {
            let named = match cluster.setup.is_sharded {
                true => shard_name(DATASET, number as u32 / 2 + 1),
                false => JournalName::parse(NAMED_JOURNAL),
            };
            name = named.expect("the name is valid");
            id = cluster.create_journal_at(client.clone(), &name).await;
        }
        if cluster.setup.is_sharded && number % 2 == 0 {
            let (client, create) = (
                client.of_journal(&name),
                Change::Create(first_slots(number / 2, cluster.setup.cells.len() / 2).collect()),
            );
            repeat(&cluster.env, "create a shard", || {
                client.change_shard(None, 0, &create, DEADLINE)
            })
            .await;
        }
        let journal = cluster.add_journal((name, id), members, *cells);
        // A journal that a cell has served can't become a mirror.
        if number % 2 == 1 {
            journal.cells.get().iter().for_each(|cell| cell.proxy.hold());
        }
        cluster.journals.lock().push(journal);
        cluster.regions.states.lock().push(RegionState::default());
    }
    let cells = Vec::from_iter(
        cluster
            .regions
            .of(1)
            .flat_map(|number| cluster.journal(number).cells.get()),
    );
    if cluster.setup.has_administrator {
        admin::pair(cluster).await;
        cells.iter().for_each(|cell| cell.proxy.release());
        return admin::wait_until_whole(cluster).await;
    }
    if !setup.pairs_after.is_zero() {
        admin::keep_settings(cluster).await;
    }
    cluster.spawn(async move {
        cluster.env.sleep(setup.pairs_after).await;
        admin::pair(cluster).await;
        cells.iter().for_each(|cell| cell.proxy.release());
        admin::wait_until_whole(cluster).await;
    });
    match cluster.setup.is_sharded {
        true => shards::start(cluster),
        false => cluster.spawn(settings::change(cluster)),
    }
    watch::start(cluster);
}
