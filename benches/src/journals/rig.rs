//! Starts the nodes and cells that the benchmark measures. It starts no more of them than fit on the machine.

use super::machine::{disk_to_spare, shortage};
use futures_util::future::join_all;
use redoubt_tests::{Cell, NodeSet};
use std::time::{Duration, Instant};

/// These flags make the editlogs of the journal `default` as small as the editlogs of a named journal. Without the flags, each node would
/// take 200 MB of disk. The last flag keeps a flooding neighbour's compactions out of the nodes' figures.
const FLAGS: &str = "--editlog-bytes 4MiB --reserve-bytes 8MiB --compact-at-bytes 1024GiB";
/// The disk space of one journal on three nodes. Each node needs four preallocated editlogs, one more for the load, and metadata.
const JOURNAL_BYTES: u64 = 3 * (24 << 20);
/// The rig checks the machine's resources each time it has started this number of node sets or cells.
const STEP: usize = 10;
/// The time limit for adding node sets, or cells.
const GROWTH_MAX: Duration = Duration::from_secs(25);
/// How long nodes rest before they count as idle.
const REST: Duration = Duration::from_secs(8);

#[derive(Clone, Copy)]
pub(super) enum Layout {
    /// Named journals on one set of nodes.
    Shared,
    /// Each journal is the `default` journal of its own set of nodes.
    Separate,
}

impl std::fmt::Display for Layout {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Layout::Shared => "shared",
            Layout::Separate => "separate",
        })
    }
}

pub(super) struct Rig {
    pub(super) layout: Layout,
    /// The cells, in the order of `journals`. The last journals may have no cell.
    pub(super) cells: Vec<Cell>,
    /// Why the rig is smaller than requested.
    pub(super) limits: Vec<String>,
    /// Each journal's index in `sets`, and its name.
    journals: Vec<(usize, String)>,
    sets: Vec<NodeSet>,
}

impl Rig {
    pub(super) fn new(layout: Layout) -> Rig {
        Rig {
            layout,
            cells: Vec::new(),
            limits: Vec::new(),
            journals: Vec::new(),
            sets: Vec::new(),
        }
    }

    pub(super) fn journals(&self) -> usize {
        self.journals.len()
    }

    /// Returns the nodes' process ids.
    pub(super) fn pids(&self) -> Vec<u32> {
        self.sets.iter().flat_map(NodeSet::pids).collect()
    }

    /// Gives an empty rig `count` journals, or as many as fit on the machine.
    pub(super) async fn add_journals(&mut self, count: usize) {
        // Nodes preallocate disk space in the background, so compute how many journals fit before the first node starts.
        let journals_max = (disk_to_spare() / JOURNAL_BYTES) as usize;
        assert!(journals_max >= count.min(2), "the disk is nearly full");
        if journals_max < count {
            self.limits
                .push(format!("the disk has room for only {journals_max} journals"));
        }
        let count = count.min(journals_max);
        match self.layout {
            Layout::Shared => {
                let names: Vec<String> = (0..count).map(|n| format!("shop-{n}")).collect();
                self.sets.push(NodeSet::start(FLAGS).await);
                self.sets[0].create(&names).await;
                self.sets[0].wait_for_spread_leaders().await;
                self.journals = names.into_iter().map(|name| (0, name)).collect();
            }
            Layout::Separate => {
                let began = Instant::now();
                while self.sets.len() < count
                    && (self.sets.is_empty() || self.can_add_more("sets of nodes", began).await)
                {
                    let more = (self.sets.len()..count).take(STEP).map(|_| NodeSet::start(FLAGS));
                    self.sets.extend(join_all(more).await);
                }
                self.journals = Vec::from_iter((0..self.sets.len()).map(|set| (set, "default".to_owned())));
            }
        }
    }

    pub(super) async fn settle(&self) {
        tokio::time::sleep(REST).await;
    }

    /// Starts cells on the next `count` journals, and waits until they serve.
    pub(super) async fn add_cells(&mut self, count: usize) {
        let next = self.journals.iter().skip(self.cells.len()).take(count);
        let cells = join_all(next.map(|(set, name)| Cell::start(&self.sets[*set], name))).await;
        join_all(cells.iter().map(|cell| cell.wait_until_serving())).await;
        self.cells.extend(cells);
    }

    /// Starts a cell on every journal, or on as many as fit on the machine.
    pub(super) async fn fill_with_cells(&mut self) {
        let began = Instant::now();
        while self.cells.len() < self.journals() && self.can_add_more("cells", began).await {
            self.add_cells(STEP).await;
        }
    }

    pub(super) async fn limit_rate(&self, journal: usize, bytes_per_second: Option<u64>) {
        let (set, name) = &self.journals[journal];
        self.sets[*set].set_quota(name, None, bytes_per_second).await;
    }

    async fn can_add_more(&mut self, kind: &str, began: Instant) -> bool {
        let late = (began.elapsed() > GROWTH_MAX).then(|| format!("starting them took over {GROWTH_MAX:?}"));
        let Some(why) = shortage().await.or(late) else {
            return true;
        };
        self.limits.push(format!("no more {kind}, because {why}"));
        false
    }
}
