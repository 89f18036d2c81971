//! `redoubt shards export` and `redoubt shards restore`.

use crate::args::{DatasetSource, Endpoints, Journal, NewDataset};
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::{archive, duration, output, restore, timestamp};
use redoubt_archive::{Archive, Span};
use redoubt_client::Client;
use redoubt_dataset::{Dataset, Error, plan};
use redoubt_env::Env;
use redoubt_replay::restore::sharded::{DatasetMoment, MergedRdb, Origin, OwnerError, ShardedError};
use redoubt_shards::{SlotMap, Slots};
use std::path::Path;
use std::time::Duration;

pub(super) async fn export(
    env: &Env,
    nodes: &Client,
    source: &DatasetSource,
    path: &Path,
) -> Result<(), Failure> {
    restore::check_absent(path)?;
    let dir = restore::directory_of(path);
    let (_, moment) = find_moment(env, nodes, source).await?;
    for rdb in merge(env, &moment, source, &[Slots::all()], dir).await? {
        rdb.keep_as(path).map_err(restore::failure)?;
        output::line(&format!("{}: {}", path.display(), describe(&rdb)));
    }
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
            "shard {} has already been in service: restore into a dataset with a new name",
            shard.journal
        )));
    }
    let (shards, moment) = find_moment(env, nodes, source).await?;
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

/// Finds the moment, and prints where each slot comes from.
async fn find_moment(
    env: &Env,
    nodes: &Client,
    source: &DatasetSource,
) -> Result<(Vec<Client>, DatasetMoment), Failure> {
    let (name, mut shards, mut archived) = (source.name.as_str(), Vec::new(), Vec::new());
    let origin = if let Some(url) = &source.archive {
        let found = async { Archive::at(url)?.find_shards(name).await };
        archived = found.await.map_err(archive::to_failure)?;
        archived.retain(|last| !source.skip.contains(&last.cluster));
        for last in &archived {
            let journal = Journal {
                endpoints: Endpoints::default(),
                journal: last.journal.clone(),
                cluster: Some(last.cluster),
            };
            shards.push(archive::client(env, url, journal).await?);
        }
        Origin::Archive
    } else {
        let map = Dataset::new(env, nodes, name).map().await?;
        shards.extend(map.shards.iter().map(|shard| nodes.of_journal(&shard.journal)));
        Origin::Nodes
    };
    if shards.is_empty() {
        let place = match origin {
            Origin::Nodes => "on these nodes",
            Origin::Archive => "in this archive",
        };
        return Err(Failure::failed(format!("there is no dataset {name} {place}")));
    }
    let found = DatasetMoment::find(env, &shards, origin, source.to_time).await;
    let moment = found.map_err(|error| with_advice(error, &archived))?;
    let newest = archived.iter().map(|last| last.captured).max();
    let wanted = newest.map(|newest| newest.min(source.to_time.unwrap_or(newest)));
    for (part, captured) in moment.parts() {
        let last = archived.get(part.shard).filter(|last| last.end.at == part.at);
        let captured = captured.or(last.map(|last| last.captured));
        let time = timestamp::format_as_suffix(captured);
        let remark = match last {
            _ if part.is_given => ", when these slots moved to another shard",
            Some(_) => ", where the shard's archive ends",
            None => "",
        };
        let text = format!(
            "reading the keys of {} slots up to offset {}{time}{remark}",
            part.slots.len(),
            part.at
        );
        output::line_about(shards[part.shard].journal(), &text);
        let lag_ms = wanted
            .zip(captured)
            .map_or(0, |(wanted, captured)| wanted.ms().saturating_sub(captured.ms()));
        let lag = Duration::from_millis(lag_ms);
        if (part.is_given || last.is_some()) && lag > source.lag_max {
            let why = format!(
                "the archive of the slots {:.200} ends {} before the requested time. Their shard was down or did not archive \
                 here, or the archive of {} is from an earlier dataset. Raise --lag-max to accept the older keys",
                part.slots,
                duration::format(lag),
                shards[part.shard].journal()
            );
            return Err(with_archive_list(&why, &archived));
        }
    }
    Ok((shards, moment))
}

async fn merge(
    env: &Env,
    moment: &DatasetMoment,
    source: &DatasetSource,
    layout: &[Slots],
    dir: &Path,
) -> Result<Vec<MergedRdb>, Failure> {
    let config = restore::config(source.scratch.clone(), dir);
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

fn with_archive_list(why: &str, archived: &[Span]) -> Failure {
    let line = |last: &Span| {
        format!(
            "\n  {} {} until {}",
            last.cluster,
            last.journal,
            timestamp::format(last.captured)
        )
    };
    let list = String::from_iter(archived.iter().map(line));
    Failure::failed(format!(
        "{why}. To ignore one of the archive's journals, pass --skip CLUSTER-ID. They are:{list}"
    ))
}

fn with_advice(error: ShardedError, archived: &[Span]) -> Failure {
    match error {
        ShardedError::Owner(_) | ShardedError::NoRecord(_) if !archived.is_empty() => {
            with_archive_list(&error.to_string(), archived)
        }
        ShardedError::Owner(OwnerError::NoOwner(_)) => Failure::failed(format!(
            "{error}. If those slots were moving at the requested time, choose another time. If their shard was removed since, use --archive"
        )),
        error => failure(error),
    }
}

fn failure(error: ShardedError) -> Failure {
    let message = error.to_string();
    match error {
        ShardedError::Shard(_, error) => restore::failure(*error).with_message(message),
        ShardedError::Journal(error) => Error::from(error).into(),
        ShardedError::Request(error) => Error::from(error).into(),
        ShardedError::Upload(_) => Failure::unavailable(message),
        _ => Failure::failed(message),
    }
}
