//! Tells the user what a restore has given, how old that is, and what it lacks.

use crate::age::time_between;
use crate::{output, timestamp};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_replay::RestoreReport;
use redoubt_resp::configuration::Lines;
use redoubt_shards::split_shard_name;
use redoubt_types::WallTime;
use std::collections::BTreeSet;
use std::time::Duration;

/// The time limit for reading a slot record or the settings.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// The remedy if the result is a file or a plain server.
pub(crate) const COPY_SETTINGS: &str = "`redoubt settings list` shows them, and `redoubt settings export` and `redoubt settings import` \
                                        copy them to another journal";

pub(super) fn describe_dataset(report: &RestoreReport) -> String {
    format!(
        "the dataset up to offset {} (transaction {}{}): {} keys, {} bytes of RDB, written by {}",
        report.at,
        report.groups,
        timestamp::format_as_suffix(report.captured),
        report.keys,
        report.bytes,
        report.server
    )
}

/// Says how old the restored state is. That is a part of the result only if the user has asked for the latest state.
pub(crate) fn say_age(env: &Env, state: Option<WallTime>, is_result: bool) {
    if let Some(state) = state {
        let (time, age) = (timestamp::format(state), time_between(state, env.wall()));
        let say = if is_result { output::line } else { output::note };
        say(&format!("the state is from {time}, {age} ago"));
    }
}

/// Says that the users and parameters of `journals` are left out, if they keep any.
pub(crate) async fn note_left_out_settings(journals: &[Client], remedy: &str) {
    let mut names = BTreeSet::new();
    for journal in journals {
        match journal.settings(RECORD_TIMEOUT).await {
            Ok(settings) => names.extend(settings.entries.into_iter().map(|entry| entry.name)),
            Err(error) => {
                return output::note(&format!(
                    "warning: any kept users and parameters are left out, and they can't be counted ({error}): {remedy}"
                ));
            }
        }
    }
    names.remove(&Lines::setting_name());
    if !names.is_empty() {
        let users = names.iter().filter(|name| name.is_user()).count();
        output::note(&format!(
            "warning: the kept users and parameters are left out (users: {users}, parameters: {}): {remedy}",
            names.len() - users
        ));
    }
}

/// Warns that a shard's data is not a dataset (S16). If the journal does not answer, the caller's own request reports that.
pub(super) async fn warn_if_shard(client: &Client) {
    if let Some((dataset, _)) = split_shard_name(client.journal())
        && let Ok(Some(shard)) = client.shard(RECORD_TIMEOUT).await
    {
        output::note(&format!(
            "warning: {} is one shard, and may hold outdated copies of other shards' keys. To get each key once, use `redoubt shards export \
             {dataset}` or `redoubt shards restore {dataset}`",
            shard.journal
        ));
    }
}
