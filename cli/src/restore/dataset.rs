//! Finds one moment of a sharded dataset, on the nodes or in an archive.

use super::choose::{Choice, Own, Wish};
use super::{replaced, scratch, source};
use crate::args::DatasetSource;
use crate::failure::Failure;
use crate::{archive, duration, output, timestamp};
use redoubt_archive::{Archive, Focus, Overview};
use redoubt_client::Client;
use redoubt_dataset::{Dataset, Error};
use redoubt_env::Env;
use redoubt_replay::Moment;
use redoubt_replay::restore::into_live::Past;
use redoubt_replay::restore::sharded::{DatasetMoment, Origin, OwnerError, ShardedError};
use redoubt_types::WallTime;
use std::path::Path;
use std::time::Duration;

/// The remedy for a wrong choice.
const SKIP: &str = "--skip CLUSTER-ID,… leaves out the archives that you don't want";

/// A moment of a dataset.
pub(crate) struct Found {
    pub(crate) shards: Vec<Client>,
    pub(crate) moment: DatasetMoment,
    /// The time of the oldest part. It is `None` at the nodes' tails.
    pub(crate) time: Option<WallTime>,
}

/// Finds the moment, and prints where each slot comes from. `own` describes the dataset that will get the keys. A check may
/// need space in `dir`.
pub(crate) async fn find(
    env: &Env,
    nodes: &Client,
    source: &DatasetSource,
    own: Own,
    dir: &Path,
) -> Result<Found, Failure> {
    let (name, mut shards, mut archived) = (source.name.as_str(), Vec::new(), Vec::new());
    let mut doubted = None;
    let (origin, place) = if let Some(url) = &source.archive {
        let store = archive::at(env, url)?;
        let choice = choose_archives(env, &store, source, own).await?;
        // A move may make the restore read a shard before its end.
        let focus = source.to_time.map_or(Focus::Transaction(u64::MAX), Focus::Time);
        for mut found in choice.chosen.clone() {
            let (client, last) =
                source::open_archived(env, &store, found.last.cluster, &found.last.journal, focus).await?;
            // The archive may have grown since it was listed.
            found.last = last;
            shards.push(client);
            archived.push(found);
        }
        doubted = Some(choice).filter(|choice| choice.follows_another);
        (Origin::Archive, "in this archive")
    } else {
        let map = Dataset::new(env, nodes, name).map().await?;
        shards.extend(map.shards.iter().map(|shard| nodes.of_journal(&shard.journal)));
        let moment = source.to_time.map_or(Moment::Tail, Moment::Time);
        for shard in &shards {
            crate::age::note(env, shard).await?;
            crate::age::refuse_old(env, shard, moment, source.old_data).await?;
        }
        (Origin::Nodes, "on these nodes")
    };
    if shards.is_empty() {
        return Err(Failure::failed(format!("there is no dataset {name} {place}")));
    }
    let found = DatasetMoment::find(env, &shards, origin, source.to_time).await;
    let moment = found.map_err(|error| with_advice(error, &archived))?;
    if let Some(choice) = doubted {
        let config = scratch::config(source.scratch.clone(), dir);
        replaced::refuse_incomplete(env, &choice, &Past::of_dataset(&moment), &config, SKIP).await?;
    }
    let time = review_parts(&moment, &shards, &archived, source)?;
    Ok(Found { shards, moment, time })
}

/// Returns the archives of one dataset's shards. The place may also hold those of earlier and later datasets with the same name.
async fn choose_archives(
    env: &Env,
    store: &Archive,
    source: &DatasetSource,
    own: Own,
) -> Result<Choice, Failure> {
    let mut journals = store.shards_of(source.name.as_str()).await?;
    journals.retain(|(cluster, _)| !source.archives.skip.contains(cluster));
    let all = store.overview_of(journals).await?;
    let wish = source.to_time.map_or(Wish::Latest(own), Wish::At);
    replaced::choose(env, store, all, &wish, SKIP).await
}

/// Prints each part, and refuses a part that is too old. Returns the time of the oldest part.
fn review_parts(
    moment: &DatasetMoment,
    shards: &[Client],
    archived: &[Overview],
    source: &DatasetSource,
) -> Result<Option<WallTime>, Failure> {
    let newest = archived.iter().map(|found| found.last.captured).max();
    let wanted = newest.map(|newest| newest.min(source.to_time.unwrap_or(newest)));
    let (mut times, mut ends) = (Vec::new(), Vec::new());
    for (part, captured) in moment.parts() {
        let last = archived
            .get(part.shard)
            .map(|found| &found.last)
            .filter(|last| last.end.at == part.at);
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
        let lag = wanted
            .zip(captured)
            .map_or(Duration::ZERO, |(wanted, captured)| wanted.since(captured));
        if (part.is_given || last.is_some()) && lag > source.archives.lag_max {
            let why = format!(
                "the archive of the slots {:.200} ends {} before the requested time. Their shard was down or did not archive \
                 here, or the archive of {} is from an earlier dataset. Raise --lag-max to accept the older keys",
                part.slots,
                duration::format(lag),
                shards[part.shard].journal()
            );
            return Err(with_archive_list(&why, archived));
        }
        // A shard that was never written has no time.
        times.extend(captured.filter(|time| *time > WallTime::default()));
        ends.extend(last.map(|last| last.captured));
    }
    if let Some((end, wanted)) = ends.into_iter().min().zip(source.to_time) {
        crate::age::refuse_early_end(end, wanted, source.old_data)?;
    }
    Ok(times.into_iter().min())
}

fn with_archive_list(why: &str, archived: &[Overview]) -> Failure {
    let list = archive::describe_all(archived);
    Failure::failed(format!(
        "{why}. To ignore one of the archive's journals, pass --skip CLUSTER-ID. They are:\n{list}"
    ))
}

fn with_advice(error: ShardedError, archived: &[Overview]) -> Failure {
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

pub(crate) fn failure(error: ShardedError) -> Failure {
    let message = error.to_string();
    match error {
        ShardedError::Shard(_, error) => Failure::from(*error).with_message(message),
        ShardedError::Journal(error) => Error::from(error).into(),
        ShardedError::Request(error) => Error::from(error).into(),
        ShardedError::Upload(_) => Failure::unavailable(message),
        _ => Failure::failed(message),
    }
}

#[cfg(test)]
mod tests {
    use crate::args::DatasetSource;
    use clap::{Args, Command, FromArgMatches};
    use redoubt_archive::SPAN_AGE_MAX;
    use std::time::Duration;

    #[test]
    fn by_default_a_shard_may_lack_its_current_upload_but_not_two() {
        let command = DatasetSource::augment_args(Command::new("restore"));
        let source =
            DatasetSource::from_arg_matches(&command.get_matches_from(["restore", "orders"])).unwrap();
        // An idle master pings every 10 s, and an upload interval begins with its first entry.
        let healthy = SPAN_AGE_MAX + Duration::from_secs(10);
        assert!((healthy..2 * SPAN_AGE_MAX).contains(&source.archives.lag_max));
    }
}
