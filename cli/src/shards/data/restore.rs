//! `redoubt shards export` and `redoubt shards restore`.

use crate::args::{DatasetSource, NewDataset};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::restore::choose::Own;
use crate::restore::dataset::{Found, failure, find};
use crate::restore::{notes, scratch};
use crate::{output, restore};
use redoubt_client::Client;
use redoubt_dataset::{Dataset, Error, plan};
use redoubt_env::Env;
use redoubt_replay::restore::sharded::{DatasetMoment, MergedRdb};
use redoubt_shards::{SlotMap, Slots};
use std::path::Path;

pub(super) async fn export(
    env: &Env,
    nodes: &Client,
    source: &DatasetSource,
    path: &Path,
) -> Result<(), Failure> {
    restore::check_absent(path)?;
    let dir = restore::directory_of(path);
    let found = find(env, nodes, source, Own::default(), dir).await?;
    for rdb in merge(env, &found.moment, source, &[Slots::all()], dir).await? {
        rdb.keep_as(path)?;
        output::line(&format!("{}: {}", path.display(), describe(&rdb)));
    }
    notes::say_age(env, found.time, false);
    notes::note_left_out_settings(&found.shards, notes::COPY_SETTINGS).await;
    Ok(())
}

pub(super) async fn into_new_dataset(
    env: &Env,
    nodes: &Client,
    source: &DatasetSource,
    target: &NewDataset,
) -> Result<(), Failure> {
    let dataset = Dataset::new(env, nodes, target.into.as_str());
    let existing = dataset.map().await?;
    if is_partly_finished(nodes, &existing).await? {
        dataset.finish_loading().await?;
        output::line(&format!(
            "finished an interrupted restore, which had already loaded all data of dataset {}",
            target.into
        ));
        return Ok(());
    }
    if let Some(shard) = existing.shards.iter().find(|shard| shard.record.master.is_some()) {
        return Err(Failure::failed(format!(
            "shard {} has already been in service: restore into a dataset with a new name, or through its proxies with `redoubt restore \
             --dataset {} --into redis://HOST:PORT`",
            shard.journal, source.name
        )));
    }
    let own = Own {
        clusters: existing.shards.iter().map(|shard| shard.cluster).collect(),
        ..Own::default()
    };
    let Found { shards, moment, time } = find(env, nodes, source, own, &target.dir).await?;
    let mut owners = Vec::from_iter(shards.iter().map(|client| (client, Slots::default())));
    for (part, _) in moment.parts() {
        owners[part.shard].1 = &owners[part.shard].1 | &part.slots;
    }
    owners.retain(|(_, slots)| !slots.is_empty());
    let layout = match target.shards {
        Some(count) => plan::even_split(count),
        None => owners.iter().map(|(_, slots)| slots.clone()).collect(),
    };
    let mut targets = Vec::new();
    for number in (1..).take(layout.len()) {
        targets.push(nodes.of_journal(&dataset.shard_name(number)?));
    }
    let rdbs = merge(env, &moment, source, &layout, &target.dir).await?;
    for (client, rdb) in targets.iter().zip(&rdbs) {
        // Refuse a mixture of two moments before anything changes.
        if existing.record(client.journal()).is_some() {
            rdb.is_loaded_in(client).await.map_err(failure)?;
        }
    }
    dataset.create_loading(&layout).await?;
    let progress = output::progress_printer(env);
    for ((client, rdb), slots) in targets.iter().zip(&rdbs).zip(&layout) {
        let record = existing.record(client.journal());
        if record.is_none_or(|record| record.is_loading) {
            let model = owners.iter().max_by_key(|(_, owned)| (owned & slots).len());
            let loaded = rdb.load_into(client, model.map_or(client, |(model, _)| model), &progress);
            let incomplete = |e: Failure| {
                e.with_message(format!(
                    "{e}; {} is incomplete and does not serve: run the same command again",
                    target.into
                ))
            };
            loaded.await.map_err(failure).map_err(incomplete)?;
        }
        output::line_about(
            client.journal(),
            &format!("{} slots, {}", slots.len(), describe(rdb)),
        );
    }
    dataset.finish_loading().await?;
    notes::say_age(env, time, false);
    output::note("  now start the cells of these shards: docs/setup/shards.md");
    Ok(())
}

/// Whether a restore has loaded all shards, and has ended the loading of only some. Their cells may serve already.
async fn is_partly_finished(nodes: &Client, map: &SlotMap) -> Result<bool, Error> {
    let loading = Vec::from_iter(map.shards.iter().filter(|shard| shard.record.is_loading));
    if loading.is_empty() || loading.len() == map.shards.len() {
        return Ok(false);
    }
    for shard in &loading {
        // A restore records a session as the last step of a shard. An adoption records none.
        let journal = nodes.of_journal(&shard.journal);
        if journal.describe(REQUEST_TIMEOUT).await?.writer.session.is_none() {
            return Ok(false);
        }
    }
    Ok(true)
}

async fn merge(
    env: &Env,
    moment: &DatasetMoment,
    source: &DatasetSource,
    layout: &[Slots],
    dir: &Path,
) -> Result<Vec<MergedRdb>, Failure> {
    let config = scratch::config(source.scratch.clone(), dir);
    let progress = output::progress_printer(env);
    // The printer would drop a warning that differs from the last one only in a number.
    let warn = |text: String| output::note(&format!("  {text}"));
    moment
        .make_rdbs(layout, &config, &progress, &warn)
        .await
        .map_err(failure)
}

fn describe(rdb: &MergedRdb) -> String {
    let (summary, server) = (rdb.summary(), rdb.summary().server.as_deref().unwrap_or_default());
    format!(
        "{} keys, {} bytes of RDB, written by {server}",
        summary.keys, summary.bytes
    )
}
