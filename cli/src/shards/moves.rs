//! Prints a plan, asks for consent, and runs the plan with a progress bar.
//!
//! The command keeps no state. The proxies end an open move without it, and the next command plans from the records.

use super::{agrees, explain_cells, open};
use crate::args::{Consent, Moving};
use crate::failure::Failure;
use crate::output;
use futures_util::future::join_all;
use indicatif::{ProgressBar, ProgressStyle};
use redoubt_dataset::{Dataset, Error, Move, Progress, plan};
use redoubt_env::Env;
use redoubt_env::blocking::lock;
use redoubt_shards::{Answer, SlotMap, split_shard_name};
use redoubt_types::JournalName;
use redoubt_types::limits::ROUND_PAUSE_MAX;
use std::collections::BTreeSet;
use std::sync::Mutex;
use std::time::Duration;

/// One command that moves slots.
pub(super) struct Mover {
    env: Env,
    dataset: Dataset,
    consent: Consent,
    batch: usize,
}

impl Mover {
    pub(super) async fn new(env: &Env, name: &str, args: Moving) -> Result<Mover, Failure> {
        let dataset = open(env, name, args.nodes).await?;
        Ok(Mover {
            env: env.clone(),
            dataset,
            consent: args.consent,
            batch: args.batch,
        })
    }

    pub(super) async fn plan_and_run(
        &self,
        plan: impl FnOnce(&SlotMap) -> Result<Vec<Move>, Error>,
    ) -> Result<(), Failure> {
        let map = self.settled().await?;
        let moves = plan(&map)?;
        let steps = moves.iter().map(describe).collect();
        match self.propose(steps, &map, &moves).await? {
            true => self.run(&moves).await,
            false => Ok(()),
        }
    }

    pub(super) async fn add(&self, total: u32, no_rebalance: bool) -> Result<(), Failure> {
        let map = self.settled().await?;
        let present = map.shards.iter().filter(|shard| !shard.record.is_retired).count();
        let missing = (total as usize).checked_sub(present).ok_or_else(|| {
            Failure::failed(format!(
                "dataset {} has {present} shards already, but --shards must be the new total, not the number to add",
                self.dataset.name()
            ))
        })?;
        let last = map.shards.last().and_then(|s| split_shard_name(&s.journal));
        let (_, last) = last.unwrap_or_default();
        let numbers = (last..=u32::MAX).skip(1).take(missing);
        let added: Vec<_> = numbers
            .clone()
            .map(|number| self.dataset.shard_name(number))
            .collect::<Result<_, _>>()?;
        self.dataset.check_unused(&added).await?;
        let moves = if no_rebalance {
            Vec::new()
        } else {
            plan::grow(&map, &added)?
        };
        let mut steps = Vec::from_iter(added.iter().map(|shard| format!("create the shard {shard}")));
        steps.extend(moves.iter().map(describe));
        if !self.propose(steps, &map, &moves).await? {
            return Ok(());
        }
        for number in numbers {
            output::line(&format!("shard {} is created", self.dataset.add(number).await?));
        }
        let unstarted = map.shards.iter().find(|shard| shard.record.master.is_none());
        if let Some(shard) = added.first().or(unstarted.map(|shard| &shard.journal)) {
            explain_cells(shard);
        }
        self.run(&moves).await
    }

    pub(super) async fn remove(&self, shard: &JournalName) -> Result<(), Failure> {
        let map = self.settled().await?;
        if map.record(shard).is_none() {
            output::line(&format!(
                "nothing to do: dataset {} has no shard {shard}",
                self.dataset.name()
            ));
            return Ok(());
        }
        let moves = plan::drain(&map, std::slice::from_ref(shard))?;
        let mut steps = Vec::from_iter(moves.iter().map(describe));
        steps.push(format!("delete the journal {shard}"));
        if self.propose(steps, &map, &moves).await? {
            self.run(&moves).await?;
            self.dataset.retire(shard).await?;
            self.wait_for_archive(shard).await?;
            self.dataset.remove(shard).await?;
            output::line(&format!("shard {shard} is removed: stop its cells"));
        }
        Ok(())
    }

    async fn wait_for_archive(&self, shard: &JournalName) -> Result<(), Failure> {
        let report = self.reporter(ProgressBar::hidden());
        let archived = self.dataset.wait_for_archive(shard, false, &report).await;
        archived.map_err(|why| {
            Failure::unavailable(format!(
                "{why}: repeat the command, or run `redoubt journal delete {shard}` to delete the shard without archiving \
                 those writes"
            ))
        })
    }

    async fn settled(&self) -> Result<SlotMap, Error> {
        self.dataset.settled(&self.reporter(ProgressBar::hidden())).await
    }

    /// Prints the steps and the pauses of their moves, and returns whether they should run.
    async fn propose(&self, steps: Vec<String>, map: &SlotMap, moves: &[Move]) -> Result<bool, Failure> {
        if steps.is_empty() {
            output::line("nothing to do");
            return Ok(false);
        }
        output::line(&format!("Plan:\n  {}", steps.join("\n  ")));
        let sources = BTreeSet::from_iter(moves.iter().map(|planned| &planned.source));
        let pauses = sources.into_iter().map(|source| async move {
            describe_pauses(source, self.dataset.expected_pauses(map, moves, source).await)
        });
        if !moves.is_empty() {
            output::line(&format!(
                "Expected pause:\n  {}",
                join_all(pauses).await.concat().join("\n  ")
            ));
        }
        agrees(&self.env, self.consent).await
    }

    async fn run(&self, moves: &[Move]) -> Result<(), Failure> {
        let total: usize = moves.iter().map(|it| it.slots.len()).sum();
        if total == 0 {
            return Ok(());
        }
        let bar = ProgressBar::new(total as u64);
        if let Ok(style) = ProgressStyle::with_template("{bar:30} {pos} of {len} slots, {eta} left {msg}") {
            bar.set_style(style);
        }
        bar.enable_steady_tick(ROUND_PAUSE_MAX);
        let report = self.reporter(bar.clone());
        let result = self.dataset.run(moves, self.batch, &report).await;
        let summary = format!("{} of {total} slots have moved", bar.position());
        bar.finish_and_clear();
        result.map_err(Failure::from).map_err(|failure| {
            failure.with_message(format!("{failure}\n{summary}. Run the same command to continue"))
        })?;
        output::line(&summary);
        Ok(())
    }

    /// Returns a function that advances `bar`, and prints each new reason to wait. Without a terminal, it prints a line a second.
    fn reporter(&self, bar: ProgressBar) -> impl Fn(Progress) + Sync {
        let print = output::progress_printer(&self.env);
        let last_reason = Mutex::new(String::new());
        move |progress| {
            let mut last_reason = lock(&last_reason);
            match progress {
                Progress::Moved(moved) => {
                    last_reason.clear();
                    bar.inc(moved.slots.len() as u64);
                    bar.set_message(format!("({} to {})", moved.source, moved.target));
                    if bar.is_hidden() {
                        print(format!(
                            "{} of {} slots",
                            bar.position(),
                            bar.length().unwrap_or(0)
                        ));
                    }
                }
                Progress::Waiting(why) if why != *last_reason => {
                    bar.suspend(|| output::note(&format!("  waiting: {why}")));
                    *last_reason = why;
                }
                _ => {}
            }
        }
    }
}

fn describe(planned: &Move) -> String {
    let (source, target, slots) = (&planned.source, &planned.target, &planned.slots);
    let noun = if slots.len() == 1 { "slot" } else { "slots" };
    format!("move {} {noun} from {source} to {target}: {slots}", slots.len())
}

/// Returns one line for a source's batches, and one for each of its slow slots.
fn describe_pauses(source: &JournalName, answer: Result<Answer, Error>) -> Vec<String> {
    let answer = match answer {
        Ok(answer) => answer,
        Err(why) => return vec![format!("{source}: unknown ({why})")],
    };
    let about = |pause: Duration| format!("about {:.1} s", pause.as_secs_f64().max(0.1));
    let mut lines = vec![format!(
        "{source}: {} pause for each batch of slots that moves",
        about(answer.pause)
    )];
    lines.extend(answer.slow_slots.iter().map(|slow| {
        let (slot, pause, size) = (slow.slot, about(slow.pause), output::size(slow.bytes));
        format!("{source}: {pause} pause for slot {slot}, if clients write its large keys ({size})")
    }));
    if answer.measured_keys < answer.keys {
        let (measured, keys) = (answer.measured_keys, answer.keys);
        lines.push(format!(
            "{source}: only {measured} of {keys} keys were checked for their size, so there may be more large keys"
        ));
    }
    lines
}
