//! Makes standbys differ from the journal (H17, H19). No base may get their wrong data.

use super::{INJECTED, Injection, Target};
use crate::cluster::admin::DEADLINE;
use crate::cluster::{Cell, Stage};
use crate::machine;
use crate::simulation::fail;
use redoubt_server_model::Damage;
use std::time::Duration;

/// The key that only a damaged server has.
const STRAY: &str = "stray";
/// Each cause, with its name in the counts. `None` stands for a direct write.
const CAUSES: [(Option<Damage>, &str); 6] = [
    (None, "a standby takes a direct write"),
    (Some(Damage::Unseen), "a standby has an unseen fault"),
    (Some(Damage::SkippedCommand), "a standby skips a command"),
    (Some(Damage::Eviction), "a standby evicts a key"),
    (Some(Damage::OldFile), "a standby loads an old file"),
    (
        Some(Damage::FormerMaster),
        "a standby keeps a former master's write",
    ),
];

fn is_loaded_replica(cell: &Cell) -> bool {
    (cell.model.get()).is_some_and(|server| !server.is_master() && server.full_syncs() > 0)
}

/// Returns the key of a damage. An unseen fault is random, so no other server has the same.
fn key_of(damage: Option<Damage>, cell: &Cell) -> String {
    match damage {
        Some(Damage::Unseen) => format!("{STRAY}:{}", cell.server.name),
        _ => STRAY.to_owned(),
    }
}

impl Injection {
    /// Adds a key to a standby's server, or the same key to all standbys. The next compactions must notice it.
    pub(super) async fn damage_standbys(&mut self) {
        let (Target::Cell(target), cluster) = (self.target, self.cluster) else {
            return;
        };
        let (damage, cause) = self.random.pick(&CAUSES);
        let hits_all = damage != Some(Damage::Unseen) && self.random.one_in(2);
        // Only a standby that has matched a scratch server can make a base.
        self.compact_until(1, || true).await;
        let mut cells = if hits_all {
            self.journal.cells.get()
        } else {
            vec![target]
        };
        cells.retain(|cell| is_loaded_replica(cell));
        if cells.is_empty() {
            return;
        }
        let names = Vec::from_iter(cells.iter().map(|cell| &cell.server.name));
        self.begin(&format!("{cause}: {names:?}"));
        machine::count(cause);
        if cells.len() > 1 {
            machine::count("two standbys have the same damage");
        }
        let processes = Vec::from_iter(cells.iter().map(|cell| cell.server.pid()));
        for cell in &cells {
            let read_only = |value| ["CONFIG", "SET", "replica-read-only", value];
            let write: &[&[&str]] = &[&read_only("no"), &["RPUSH", STRAY, "element"], &read_only("yes")];
            match damage.zip(cell.model.get()) {
                Some((damage, server)) => server.damage(&key_of(Some(damage), cell), damage),
                None => self.send_to_server_on(cell.server.host, write).await,
            }
        }
        let has_stray = |cell: &Cell| {
            let key = key_of(damage, cell);
            (cell.model.get()).is_some_and(|server| !server.dataset().list(0, key.as_bytes()).is_empty())
        };
        // A paused server may execute the write at any later time. A server that has skipped a command stays unfit.
        let must_restart =
            damage == Some(Damage::SkippedCommand) || !cells.iter().all(|cell| has_stray(cell));
        // A compaction that has begun earlier may have read the server already.
        let is_overlooked = self
            .compact_until(3, || cells.iter().any(|cell| has_stray(cell)))
            .await;
        if is_overlooked && self.journal.cells.lock().len() == 2 && machine::counts()[INJECTED] == 1 {
            fail(&format!(
                "a compaction overlooks a difference: {names:?} has a stray key"
            ));
        }
        for (cell, process) in cells.into_iter().zip(processes) {
            // A server that has ended may have left the key in its RDB file.
            if has_stray(cell) || must_restart || cell.server.pid() != process {
                *cluster.is_disturbed.lock() |= cell.model.get().is_some_and(|it| it.is_master());
                cell.server.kill();
                cell.server.disk.set(cluster.new_disk());
            }
        }
    }

    /// Compacts while `goes_on` holds and the faults last. Returns whether it still holds after the journal has had `count` bases.
    async fn compact_until(&self, count: usize, goes_on: impl Fn() -> bool) -> bool {
        let (client, mut bases) = (self.journal.client(&self.cluster.env), Vec::new());
        while bases.len() < count && goes_on() && *self.cluster.stage.borrow() == Stage::Faults {
            let _may_be_refused = client.compact(DEADLINE).await;
            self.cluster.env.sleep(Duration::from_millis(500)).await;
            let described = client.describe(DEADLINE).await;
            bases.extend(described.ok().and_then(|journal| journal.base));
            bases.dedup();
        }
        bases.len() == count && goes_on()
    }
}
