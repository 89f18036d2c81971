//! Runs a command of `redoubt mirror` for all shards of a dataset. A switch and a promotion check every shard before they change one.

use super::region::{POLL_EVERY, Region};
use super::{add, promote, rejoin, switch};
use crate::args::{Loss, Scratch};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::{journal, output};
use futures_util::future::join_all;
use redoubt_client::{RegionAction, RegionReading};
use redoubt_dataset::Dataset;
use redoubt_shards::split_shard_name;
use redoubt_types::JournalName;
use std::path::Path;
use std::time::Duration;

/// A cell reports twice a second, and one report may wait 2 s for a node.
const CELLS_REPORT_WITHIN: Duration = Duration::from_secs(3);

/// The shards of a dataset in one region, except the retired ones.
pub(super) struct Shards {
    dataset: Dataset,
    journals: Vec<Region>,
}

/// Refuses the switch of a single shard, unless another shard has lost its quorum. That shard can then be promoted after the others.
pub(super) async fn refuse_split(region: &Region) -> Result<(), Failure> {
    let journal = region.client.journal();
    let Some((name, _)) = split_shard_name(journal) else {
        return Ok(());
    };
    match Dataset::new(&region.env, &region.client, name)
        .with_patience(REQUEST_TIMEOUT)
        .map()
        .await
    {
        Ok(map) if map.record(journal).is_some() => Err(Failure::failed(format!(
            "a dataset's shards switch together: replace --journal by --dataset {name}"
        ))),
        _ => Ok(()),
    }
}

/// A shard that was added during a split has no counterpart. It would keep serving its slots after the other shards have given up.
async fn refuse_unmirrored_slots(shard: &Region) -> Result<(), Failure> {
    let RegionReading { status, slots, .. } = shard.read().await?;
    match status.own.revision == 0 && !slots.slots.is_empty() {
        true => Err(Failure::failed(format!(
            "nothing was changed: this shard was never paired, and would keep serving. Run `redoubt shards remove {}`, which moves its keys to \
             the other shards, and repeat this command",
            shard.client.journal()
        ))),
        false => Ok(()),
    }
}

/// Refuses to give up a single shard, because only the command for the dataset checks the other shards.
pub(super) async fn refuse_single_shard(region: &Region) -> Result<(), Failure> {
    match split_shard_name(region.client.journal()) {
        Some((name, _)) if region.read().await?.slots.revision > 0 => Err(Failure::failed(format!(
            "a dataset's shards give up together: replace --journal by --dataset {name}"
        ))),
        _ => Ok(()),
    }
}

/// Deletes the new journal `copy` after a refusal, unless a cell has found it. That cell would keep the deleted journal's cluster id (H26).
/// Returns the end of the error message.
async fn undo_creation(nodes: &Region, copy: &Region) -> Result<&'static str, Failure> {
    let until = copy.env.now().plus(CELLS_REPORT_WITHIN);
    let find_cell = async || {
        let mut statuses = copy
            .client
            .status()
            .await
            .into_iter()
            .flat_map(|(_, status)| status);
        statuses.find(|status| !status.cells.is_empty()).ok_or(())
    };
    if copy.env.poll_until(until, POLL_EVERY, find_cell).await.is_ok() {
        return Ok("\nThe mirror's empty journal stays, because a cell waits for it");
    }
    let is_unused = |it: RegionReading| it.status.own.revision == 0 && it.journal.writer.epoch.is_none();
    if !copy.read().await.is_ok_and(is_unused) {
        return Ok("");
    }
    journal::delete_journal(
        &nodes.client,
        &journal::find(&nodes.client, copy.client.journal()).await?,
    )
    .await?;
    Ok("\nThe command has created and deleted the mirror's journal. Restart each replay that waits for it")
}

impl Shards {
    pub(super) async fn find(nodes: &Region, name: &JournalName) -> Result<Shards, Failure> {
        if !nodes.client.journal().is_default() {
            return Err(Failure::failed(
                "--dataset names all its shards: leave out --journal",
            ));
        }
        let dataset = Dataset::new(&nodes.env, &nodes.client, name.as_str());
        let active = dataset
            .map()
            .await?
            .shards
            .into_iter()
            .filter(|shard| !shard.record.is_retired);
        let journals = Vec::from_iter(active.map(|shard| nodes.of_journal(&shard.journal)));
        match journals.is_empty() {
            true => Err(Failure::failed(format!(
                "there is no dataset {name}: see `redoubt shards list`"
            ))),
            false => Ok(Shards { dataset, journals }),
        }
    }

    /// Runs `work` for all shards at once, and names each shard for which it fails.
    pub(super) async fn each(
        &self,
        work: impl AsyncFn(&Region) -> Result<(), Failure>,
    ) -> Result<(), Failure> {
        let results = join_all(self.journals.iter().map(|shard| work(shard))).await;
        let failures = results
            .into_iter()
            .zip(&self.journals)
            .filter_map(|(result, shard)| {
                result
                    .err()
                    .map(|it| it.with_message(format!("journal {}: {it}", shard.client.journal())))
            });
        failures
            .reduce(|first, next| first.with_message(format!("{first}\n{next}")))
            .map_or(Ok(()), Err)
    }

    /// Creates each missing journal at the `mirror`'s nodes, with the quota that it has at the `source`'s.
    pub(super) async fn add(
        &self,
        source: &Region,
        mirror: &Region,
        timeout: Duration,
    ) -> Result<(), Failure> {
        let (env, listed) = (
            &source.env,
            journal::confirmed_list(&source.client, REQUEST_TIMEOUT).await?,
        );
        for shard in &self.journals {
            let name = shard.client.journal();
            let quota = listed.get(name).map(|it| it.quota).unwrap_or_default();
            let created = journal::create(
                env,
                &mirror.client,
                name,
                quota,
                env.now().plus(3 * REQUEST_TIMEOUT),
            );
            let ((existed, _), copy) = (
                created.await.map_err(add::suggest_certificate)?,
                mirror.of_journal(name),
            );
            if let Err(failure) = add::pair(shard, &copy).await {
                let outcome = match existed {
                    true => Ok(""),
                    false => undo_creation(mirror, &copy).await,
                };
                let outcome = outcome.map_or_else(
                    |error| format!("\nThe mirror's empty journal may remain: {error}"),
                    str::to_owned,
                );
                return Err(failure.with_message(format!("journal {name}: {failure}{outcome}")));
            }
        }
        self.each(async |shard| add::add(shard, &mirror.of_journal(shard.client.journal()), timeout).await)
            .await
    }

    pub(super) async fn switch(&self, action: RegionAction, timeout: Duration) -> Result<(), Failure> {
        self.each(async |shard| switch::check(shard, action).await)
            .await?;
        let unfinished = |it: Failure| {
            it.with_message(format!(
                "{it}\nThe shards may now serve in different regions: run this command again"
            ))
        };
        self.each(async |shard| switch::run(shard, action, timeout).await)
            .await
            .map_err(unfinished)
    }

    pub(super) async fn promote(&self, loss: Loss, timeout: Duration) -> Result<(), Failure> {
        let map = self.dataset.map().await?;
        if self.dataset.is_mirror(&map).await? {
            output::note(promote::CHECKING);
            self.each(async |shard| promote::check(shard, loss).await).await?;
            if !loss.accept_loss {
                self.check_owners("nothing was changed, and after a promotion")
                    .await?;
                return Err(Failure::failed(promote::NEEDS_FLAG));
            }
        }
        let is_forced = std::cell::Cell::new(false);
        self.each(async |shard| {
            promote::force(shard, loss)
                .await
                .map(|it| is_forced.set(is_forced.get() || it))
        })
        .await?;
        if !is_forced.get() {
            return Err(Failure::failed(promote::IS_SOURCE));
        }
        // No shard copies a further change of its slots now (R10).
        self.dataset.finish_loading().await?;
        self.each(async |shard| promote::wait_until_served(shard, timeout).await)
            .await?;
        self.check_owners("the dataset is promoted, but").await?;
        self.each(async |shard| self.report_leftovers(shard).await).await
    }

    /// Names the keys that a half-mirrored move has left in the slots of another shard.
    async fn report_leftovers(&self, shard: &Region) -> Result<(), Failure> {
        let journal = shard.client.journal();
        // A shard that no cell has ever served has no keys.
        if shard.read().await?.journal.writer.session.is_none() {
            return Ok(());
        }
        match self.dataset.leftovers(journal).await {
            Ok(found) if found.leftover_keys == 0 => {}
            Ok(found) => shard.say(&format!(
                "a move has left keys ({}) in the slots {}, which another shard serves. They may exist nowhere else. Save them with \
                 `redoubt export --journal {journal} FILE`, and then run `redoubt shards discard {journal}`",
                found.leftover_keys, found.leftover_slots
            )),
            Err(why) => output::note(&format!("warning: can't look for leftover keys in {journal}: {why}")),
        }
        Ok(())
    }

    async fn check_owners(&self, outcome: &str) -> Result<(), Failure> {
        let map = self.dataset.snapshot().await?;
        match &map.unowned() | &map.contested() {
            closed if closed.is_empty() => Ok(()),
            closed => Err(Failure::failed(format!(
                "{outcome} the slots {closed} are not served, because their mirror had not caught up. `redoubt shards assign` gives them \
                 to a promoted shard"
            ))),
        }
    }

    pub(super) async fn rejoin(
        &self,
        path: &Path,
        give_up: bool,
        scratch: &Scratch,
        timeout: Duration,
    ) -> Result<(), Failure> {
        if give_up {
            self.each(refuse_unmirrored_slots).await?;
        }
        let file = |shard: &Region| rejoin::beside(path, &format!(".{}", shard.client.journal()));
        self.each(async |shard| {
            let seen = shard.read().await?;
            if seen
                .status
                .own
                .partner
                .or(seen.status.own.former_partner)
                .is_none()
                && seen.slots.slots.is_empty()
            {
                shard.say(&format!(
                    "the other region lacks this empty shard: run `redoubt journal delete {}`",
                    shard.client.journal()
                ));
                return Ok(());
            }
            rejoin::run(shard, &file(shard), give_up, scratch.clone(), timeout).await
        })
        .await
    }
}
