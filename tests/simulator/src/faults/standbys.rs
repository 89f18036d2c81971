//! Injects the faults that make a standby's data or its confirmed tail out of date during a read.

use super::{Injection, Target};
use crate::cluster::{Cell, Stage};
use crate::machine::scheduler::delay;
use crate::machine::{self, clock, process};
use crate::plan::{Place, Program};
use crate::shards::ShardedDataset;
use std::time::Duration;

/// The longest wait for the end of a move. The move may be cancelled.
const PAUSE_MAX: Duration = Duration::from_secs(3);
const POLL_EVERY: Duration = Duration::from_millis(10);

impl Injection {
    /// Delays the nodes' packets to the target. A write is then acknowledged while an older tail is still on its way to a standby (H33).
    pub(super) async fn lag(&mut self) {
        let extra = 2 * self.cluster.setup.commit_time() + self.random.millis(16..=127);
        self.begin(&format!(
            "the nodes' packets to the host of {} take {extra:?} more",
            self.service.name
        ));
        let nodes = self.journal.members.get();
        let links = Vec::from_iter(nodes.iter().map(|node| (node.host, self.host)));
        self.change(
            links,
            |link| link.extra_delay += extra,
            |link| link.extra_delay -= extra,
        )
        .await;
    }

    /// Cuts the target and the leader from the other nodes and cells. A standby then hears only a former leader (H33).
    pub(super) async fn strand(&self) {
        let leader = Target::find(self.journal, Place::Leader).service(Program::Proxy);
        let hosts = self.nodes_and_cells().into_iter();
        let (one, other) = hosts.partition(|host| [self.host, leader.host].contains(host));
        self.split(one, other).await;
    }

    /// Pauses the proxy of a standby of the next move's source, until the standby's server has deleted the moved keys. A read whose round
    /// has begun then runs after the move (S22).
    pub(super) async fn pause_during_move(&mut self) -> Option<()> {
        let (cluster, dataset) = (self.cluster, self.cluster.sharded.get()?);
        self.journal = dataset.next_source().await?;
        self.target = Target::find(self.journal, Place::Standby(self.fault.number));
        let Target::Cell(cell) = self.target else {
            return None;
        };
        (self.service, self.host) = (cell.proxy, cell.host);
        let commit_time = cluster.setup.commit_time();
        cluster.burst_end.send_replace(clock::now() + 3 * commit_time);
        process::run_all_soon();
        let jitter = self.random.within(0..=commit_time.as_micros() as u64);
        delay(commit_time + Duration::from_micros(jitter)).await;
        if *cluster.stage.borrow() != Stage::Faults {
            return None;
        }
        let (pid, slots) = (cell.proxy.pid()?, count_slots(dataset, cell));
        self.begin(&format!("{} is paused during a move", cell.proxy.name));
        process::pause(pid);
        let until = clock::now() + PAUSE_MAX;
        while clock::now() < until {
            delay(POLL_EVERY).await;
            if count_slots(dataset, cell) < slots {
                machine::count("a slot leaves while its standby is paused");
                break;
            }
        }
        process::resume(pid);
        tracing::info!("fault {} ends", self.fault.number);
        Some(())
    }
}

/// Returns the number of the clients' slots in which the cell's server has keys.
fn count_slots(dataset: &ShardedDataset, cell: &Cell) -> usize {
    let keys = cell.model.get().map(|server| server.dataset().keys());
    let keys = keys.unwrap_or_default();
    let tags = dataset.slots.iter().map(|slot| slot.key(""));
    tags.filter(|tag| keys.iter().any(|(_, key)| key.starts_with(tag.as_bytes())))
        .count()
}
