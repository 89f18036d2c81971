//! Runs a journal and its mirror in two regions.
//!
//! Each region is one [`Journal`] of the cluster, with its own nodes, cells, clients, history and record. [`admin`] changes the roles, and
//! [`settings`] changes users and a parameter. [`watch`] checks while the faults go on, and [`check`] checks afterwards.

pub(crate) mod admin;
pub(crate) mod check;
mod settings;
mod watch;

use crate::check::facts;
use crate::check::history::Token;
use crate::cluster::admin::{NAMED_JOURNAL, client_of};
use crate::cluster::{Cluster, Journal, Node, Shared, addresses, leak};
use crate::machine::network;
use crate::machine::process::Main;
use crate::plan::RegionSetup;
use redoubt_client::RecoveryWatch;
use redoubt_env::Env;
use redoubt_types::{JournalName, RegionState};
use std::collections::BTreeSet;
use std::ops::Range;
use std::time::Duration;

/// The paths that a search with regions counts.
pub(crate) const PATHS: [&str; 7] = [
    SWITCHES,
    FORCES,
    REJOINS,
    SAVES_WRITES,
    SAVES_DATASET,
    RESETS,
    LAG_CHECKS,
];
const SWITCHES: &str = "a source yields";
const FORCES: &str = "a region is promoted by force";
const REJOINS: &str = "a region rejoins";
const SAVES_WRITES: &str = "a rejoin saves unmirrored writes";
const SAVES_DATASET: &str = "a rejoin saves the whole dataset";
const RESETS: &str = "a trim overtakes a mirror";
const LAG_CHECKS: &str = "a lag is checked";

/// The director's knowledge of both regions. It stays empty in a seed without regions.
#[derive(Default)]
pub(crate) struct Regions {
    members: Shared<Vec<&'static Shared<Vec<Node>>>>,
    /// Each journal's last answer.
    pub(crate) states: Shared<[RegionState; 2]>,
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

    /// Whether both journals have had one stream from `time` on.
    fn agree_since(&self, time: Duration) -> bool {
        self.forks.lock().iter().all(|fork| fork.during.end < time)
    }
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
    for members in regions {
        let (mut name, mut id) = (
            JournalName::default(),
            cluster.bootstrap(addresses(members)).await,
        );
        if setup.is_named {
            let client = client_of(&cluster.env, addresses(members), &name);
            name = JournalName::parse(NAMED_JOURNAL).expect("the name is valid");
            id = cluster.create_journal_at(client, &name).await;
        }
        let journal = cluster.add_journal((name, id), members, cluster.setup.cells[0]);
        cluster.journals.lock().push(journal);
    }
    // A journal that a cell has served can't become a mirror.
    let cells = cluster.journal(1).cells.get();
    cells.iter().for_each(|cell| cell.proxy.hold());
    admin::keep_settings(cluster).await;
    cluster.spawn(async move {
        cluster.env.sleep(setup.pairs_after).await;
        admin::pair(cluster).await;
        cells.iter().for_each(|cell| cell.proxy.release());
    });
    cluster.spawn(settings::change(cluster));
    watch::start(cluster);
}

/// Ends a proxy or a replay without `--cluster` at a rejoin, as its `main.rs` does.
pub(crate) fn until_rejoin(env: Env, journal: &Journal, main: Main) -> Main {
    let setup = &facts::cluster().setup;
    if setup.regions.is_none() || setup.pins_cluster {
        return main;
    }
    let config = journal.client_config();
    Box::pin(async move {
        let watch = RecoveryWatch::begin(&env, &config.endpoints, &config.journal).await;
        tokio::select! {
            biased;
            rejoin = watch.wait_for_successor() => tracing::info!("{rejoin}: the program exits"),
            exit = main => exit?,
        }
        Ok(())
    })
}
