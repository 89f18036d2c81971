//! Moves the clients' slots while the faults go on.

use super::{MOVE_WIDTH_MAX, ShardedDataset};
use crate::cluster::{Journal, Stage};
use crate::machine::random::{self, Random};
use crate::machine::scheduler::delay;
use crate::machine::{self, clock, process};
use redoubt_client::Freshness;
use redoubt_shards::{Change, DropCause, Shard, SlotMap, Slots};
use std::time::Duration;

/// The administrator soon turns to another shard.
const DEADLINE: Duration = Duration::from_secs(1);
/// About as many commits as fit between Open and the freeze, and between the freeze and Give.
const COPY_COMMITS: u32 = 12;
const FREEZE_COMMITS: u32 = 4;

impl ShardedDataset {
    /// Opens and cancels moves. It does not wait for their ends, so some moves find their target busy.
    pub(super) async fn move_slots(&self) {
        let (cluster, mut random) = (self.cluster, random::sequence("moves"));
        let mut last = SlotMap::default();
        while *cluster.stage.borrow() == Stage::Faults {
            let client = random.pick(&self.shards).client(&cluster.env);
            if let Ok(map) = client.slot_map(Freshness::Any, DEADLINE).await {
                count_progress(&last, &map);
                if !map.shards.is_empty() {
                    self.change(&random.pick(&map.shards), &mut random).await;
                }
                last = map;
            }
            cluster.env.sleep(random.millis(64..=1023)).await;
        }
    }

    async fn change(&self, shard: &Shard, random: &mut Random) {
        let (cluster, record) = (self.cluster, &shard.record);
        let (source, others): (Vec<&Journal>, Vec<_>) =
            self.shards.iter().partition(|it| it.name == shard.journal);
        let (target, width) = (random.pick(&others), random.pick(&[1, 1, 3, MOVE_WIDTH_MAX]));
        let used = self.slots.iter().filter(|_| !random.one_in(3));
        let slots = &used
            .flat_map(|slot| slot.number..slot.number + width)
            .collect::<Slots>()
            & &record.slots;
        let change = match record.open_move() {
            Some(_) if random.one_in(2) => Change::Drop(DropCause::Refused, "cancelled".to_owned()),
            _ if record.is_moving() || slots.is_empty() => return,
            _ => Change::Open {
                target: target.name.clone(),
                planned: slots.clone(),
                slots,
            },
        };
        tracing::info!("{} gets {change:?}", shard.journal);
        let client = source[0].client(&cluster.env);
        match (
            client
                .change_shard(None, record.revision, &change, DEADLINE)
                .await,
            change,
        ) {
            (Ok(_), Change::Drop(..)) => machine::count("a move is cancelled"),
            (Ok(_), _) => {
                self.opened.send_replace(vec![source[0], target]);
                // The clients write during some of the copies.
                self.wait_up_to(COPY_COMMITS, random).await;
                cluster
                    .burst_end
                    .send_replace(clock::now() + COPY_COMMITS * cluster.setup.commit_time());
                process::run_all_soon();
            }
            (Err(_), _) => {}
        }
    }

    /// Waits until the next move is opened, and returns its source. Returns `None` if no move begins soon.
    pub(crate) async fn next_source(&self) -> Option<&'static Journal> {
        let mut opened = self.opened.subscribe();
        let changed = self.cluster.env.timeout(2 * DEADLINE, opened.changed()).await;
        changed.ok()?.ok()?;
        opened.borrow().first().copied()
    }

    /// Returns during the shard's next move, and most often during its freeze. Also returns if no move begins soon.
    pub(crate) async fn reach_a_move(&self, shard: &Journal, random: &mut Random) {
        let mut opened = self.opened.subscribe();
        let begins = async {
            while opened.changed().await.is_ok() && opened.borrow().iter().all(|it| it.id != shard.id) {}
        };
        if self.cluster.env.timeout(DEADLINE, begins).await.is_err() {
            return;
        } else if random.one_in(3) {
            return self.wait_up_to(2 * COPY_COMMITS, random).await;
        }
        let (cells, until) = (opened.borrow()[0].cells.get(), clock::now() + DEADLINE);
        let is_frozen = || {
            cells
                .iter()
                .filter_map(|cell| cell.model.get())
                .any(|server| server.is_importing())
        };
        while !is_frozen() && clock::now() < until {
            delay(self.cluster.setup.commit_time()).await;
        }
        self.wait_up_to(FREEZE_COMMITS, random).await;
    }

    async fn wait_up_to(&self, commits: u32, random: &mut Random) {
        let longest = commits * self.cluster.setup.commit_time();
        delay(Duration::from_micros(
            random.within(0..=longest.as_micros() as u64),
        ))
        .await;
    }
}

fn count_progress(before: &SlotMap, after: &SlotMap) {
    for Shard { journal, record, .. } in &after.shards {
        let Some(earlier) = before
            .record(journal)
            .filter(|earlier| earlier.revision < record.revision)
        else {
            continue;
        };
        if !earlier.slots.covers(&record.slots) {
            machine::count("a move ends");
        }
        if earlier.master != record.master && earlier.is_moving() && earlier.open_move().is_none() {
            machine::count("a new master continues a move");
        }
    }
}
