//! Requests moves one batch at a time, and waits for the proxies to end them.
//!
//! A move has no time limit while cells serve both its shards, because its keys may be large.

use crate::{Dataset, Error, Move, check};
use redoubt_client::Freshness;
use redoubt_shards::{Change, DropCause, SlotMap, Slots};
use redoubt_types::JournalName;

/// The usual number of slots in one batch.
pub const BATCH_SLOTS: usize = 128;

/// An event during a plan.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Progress {
    /// This batch has reached its target.
    Moved(Move),
    /// The plan is delayed for this reason. The same reason may come many times.
    Waiting(String),
}

pub(crate) type Report<'a> = &'a (dyn Fn(Progress) + Sync);

/// Chooses the batches of one step of a plan.
pub(crate) struct Pace {
    batch: usize,
    /// The slots that move alone.
    slow: Slots,
}

impl Pace {
    pub(crate) fn new(batch: usize) -> Pace {
        Pace {
            batch: batch.max(1),
            slow: Slots::default(),
        }
    }

    pub(crate) fn next_batch(&self, rest: &Slots) -> Slots {
        match (rest & &self.slow).iter().next() {
            Some(slot) => Slots::from_iter([slot]),
            None => rest.iter().take(self.batch).collect(),
        }
    }

    /// Records that `batch` was too slow. Without a slow slot, the clients write too much to all its slots.
    pub(crate) fn slow_down(&mut self, batch: &Slots, slow: &Slots) {
        match batch & slow {
            none if none.is_empty() => self.batch = batch.len() / 2,
            slow => self.slow = &self.slow | &slow,
        }
    }
}

impl Dataset {
    /// Waits until no move is under way, and returns a map in which each slot has one owner. Plans start from this map.
    ///
    /// # Errors
    /// When the dataset does not exist, a slot has two owners or none, or a shard of a move has no serving cell.
    pub async fn settled(&self, report: Report<'_>) -> Result<SlotMap, Error> {
        let map = self.sound_map().await?;
        let journals = Vec::from_iter(map.shards.iter().map(|shard| &shard.journal));
        if check::parties(&map).next().is_some() {
            report(Progress::Waiting("an earlier move is still under way".to_owned()));
        }
        self.wait_until_idle(&journals, report).await
    }

    /// Runs a whole plan, with at most `batch` slots in each move.
    ///
    /// # Errors
    /// The same as for [`Dataset::run_batch`]. Earlier batches stay moved.
    pub async fn run(&self, plan: &[Move], batch: usize, report: Report<'_>) -> Result<(), Error> {
        for planned in plan {
            self.run_while(planned, batch, report, || true).await?;
        }
        Ok(())
    }

    /// Runs one step of a plan, and checks `is_wanted` before each batch. Returns whether all slots have moved.
    ///
    /// # Errors
    /// The same as for [`Dataset::run`].
    pub async fn run_while(
        &self,
        planned: &Move,
        batch: usize,
        report: Report<'_>,
        is_wanted: impl Fn() -> bool,
    ) -> Result<bool, Error> {
        let (mut rest, mut pace) = (planned.clone(), Pace::new(batch));
        while !rest.slots.is_empty() && is_wanted() {
            rest.slots = &rest.slots - &self.run_next(&rest, &mut pace, report).await?;
        }
        Ok(rest.slots.is_empty())
    }

    /// Moves at most `batch` slots of `planned`, and returns them. Waits for earlier moves of both shards, and repeats an interrupted move.
    /// If the batch is too slow, it moves only a slow slot that the source has named, or else half of the batch.
    ///
    /// # Errors
    /// When a slot has two owners or none, the plan is outdated, a proxy refuses the move, or the patience ends.
    pub async fn run_batch(&self, planned: &Move, batch: usize, report: Report<'_>) -> Result<Slots, Error> {
        self.run_next(planned, &mut Pace::new(batch), report).await
    }

    async fn run_next(&self, planned: &Move, pace: &mut Pace, report: Report<'_>) -> Result<Slots, Error> {
        let Move { source, target, .. } = planned;
        let (mut opened, mut first_interruption) = (None, None);
        loop {
            let slots = pace.next_batch(&planned.slots);
            let map = self.wait_until_idle(&[source, target], report).await?;
            let (from, to) = (check::shard(&map, source)?, check::target(&map, target)?);
            let missing = &slots - &to.record.slots;
            if missing.is_empty() {
                report(Progress::Moved(Move {
                    slots: slots.clone(),
                    ..planned.clone()
                }));
                return Ok(slots);
            }
            if !from.record.slots.covers(&missing) {
                return Err(Error::Unavailable(format!(
                    "another command has moved slots of {source}, so this command's plan is outdated"
                )));
            }
            let id = opened.take();
            if let Some(dropped) = from
                .record
                .dropped
                .as_ref()
                .filter(|dropped| Some(dropped.id) == id)
            {
                let why = format!(
                    "the slots {missing} did not move from {source} to {target}: {}",
                    dropped.why
                );
                match dropped.cause {
                    DropCause::Refused => return Err(Error::Refused(why)),
                    DropCause::TooSlow if slots.len() > 1 => pace.slow_down(&slots, &dropped.slow_slots()),
                    _ => {
                        self.pause(*first_interruption.get_or_insert(self.env.now()), why.clone())
                            .await?
                    }
                }
                report(Progress::Waiting(why));
                continue;
            }
            self.wait_for_mirrors(&[from, to], report).await?;
            self.wait_until_served(&map, &[source, target], report).await?;
            let open = Change::Open {
                target: target.clone(),
                slots: missing,
                planned: &planned.slots & &from.record.slots,
            };
            // If another change comes first, no move gets this id, and the next round opens the move again.
            opened = Some(from.record.revision + 1);
            self.change(from, &open).await?;
        }
    }

    /// Waits until a cell serves each of these shards of `map`.
    ///
    /// # Errors
    /// When the patience ends.
    pub async fn wait_until_served(
        &self,
        map: &SlotMap,
        journals: &[&JournalName],
        report: Report<'_>,
    ) -> Result<(), Error> {
        let since = self.env.now();
        for shard in &map.shards {
            let journal = &shard.journal;
            while journals.contains(&journal) && !self.is_served(shard).await? {
                let why = format!(
                    "no cell serves {journal}: start one, or see `redoubt status --journal {journal}`"
                );
                report(Progress::Waiting(why.clone()));
                self.pause(since, why).await?;
            }
        }
        Ok(())
    }

    async fn wait_until_idle(&self, journals: &[&JournalName], report: Report<'_>) -> Result<SlotMap, Error> {
        let mut last_revisions = None;
        loop {
            let map = self.sound_map().await?;
            let Some(pair) = check::parties(&map).find(|pair| journals.contains(&pair[0])) else {
                return Ok(map);
            };
            let revisions = map.revisions();
            if last_revisions.replace(revisions) == Some(revisions) {
                self.wait_until_served(&map, &pair, report).await?;
            }
            let client = self.client(check::shard(&map, pair[0])?);
            client
                .slot_map(Freshness::ChangedFrom(revisions), self.patience)
                .await?;
        }
    }

    /// Returns a map in which each slot has one owner, or is about to be taken.
    pub(crate) async fn sound_map(&self) -> Result<SlotMap, Error> {
        let mut map = self.map().await?;
        if map.shards.is_empty() {
            return Err(self.unknown());
        }
        check::not_loading(&map)?;
        if check::ownership(&map).is_err() {
            map = self.snapshot().await?;
            check::ownership(&map)?;
        }
        Ok(map)
    }
}
