//! `redoubt journal`: creates, lists, limits and deletes the journals of one set of nodes.

mod delete;
pub(crate) mod list;

use crate::args::{JournalCommand, Limits};
use crate::connect::{REQUEST_TIMEOUT, default_client};
use crate::failure::{Failure, cause_of};
use crate::output;
use futures_util::{StreamExt, stream};
use redoubt_client::{Client, ClientError, JournalList, ListedJournal, Reason, WriterError};
use redoubt_env::Env;
use redoubt_types::limits::{ROUND_PAUSE_MAX, RPC_DEADLINE};
use redoubt_types::{BootTime, ClusterId, JournalName, Quota, RegionRole};
use std::collections::BTreeSet;
use std::time::Duration;

/// The maximum number of journals that are created at once. Each new journal holds an election, and many elections at once slow down the
/// journals that already serve.
pub(crate) const CREATIONS_MAX: usize = 8;

/// Runs the subcommand.
///
/// # Errors
/// When the nodes refuse, or do not answer in time.
pub(crate) async fn run(env: &Env, command: JournalCommand) -> Result<(), Failure> {
    let (JournalCommand::Create { nodes, .. }
    | JournalCommand::List { nodes, .. }
    | JournalCommand::Quota { nodes, .. }
    | JournalCommand::Delete { nodes, .. }) = &command;
    let client = default_client(env, nodes.clone()).await?;
    match command {
        JournalCommand::Create {
            names,
            limits,
            timeout,
            ..
        } => create_all(env, &client, &names, limits, timeout).await,
        JournalCommand::List { output, .. } => list::run(env, &client, output).await,
        JournalCommand::Quota { name, limits, .. } => set_quota(&client, &name, limits).await,
        JournalCommand::Delete { asked, .. } => delete::run(env, &client, asked).await,
    }
}

/// Creates one journal and waits until it serves. Returns whether the journal already existed, and its cluster id.
///
/// # Errors
/// When the nodes refuse, or the journal does not serve by `until`.
pub(crate) async fn create(
    env: &Env,
    nodes: &Client,
    name: &JournalName,
    quota: Quota,
    until: BootTime,
) -> Result<(bool, ClusterId), Failure> {
    let time_left = || until.since(env.now()).max(RPC_DEADLINE);
    let existed = name.is_default() || {
        let created = nodes.create_journal(name, quota, time_left()).await;
        created.map_err(|e| catalog_change_failure(&format!("create journal {name}"), &e))?
    };
    let journal = nodes.of_journal(name);
    let describe = async || match journal.describe(time_left()).await {
        // The nodes have not created their copies of the new journal yet.
        Err(
            error @ ClientError::Refused {
                reason: Reason::UnknownJournal,
                ..
            },
        ) => Err(error),
        answer => Ok(answer),
    };
    let described = env.poll_until(until, ROUND_PAUSE_MAX, describe).await.flatten();
    let described = described.map_err(|error| {
        let cause = cause_of(&error);
        Failure::unavailable(format!("journal {name} exists, but does not serve yet: {cause}"))
    })?;
    Ok((existed, described.cluster))
}

async fn create_all(
    env: &Env,
    nodes: &Client,
    names: &[JournalName],
    limits: Limits,
    timeout: Duration,
) -> Result<(), Failure> {
    let before = &confirmed_list(nodes, timeout.clamp(RPC_DEADLINE, REQUEST_TIMEOUT)).await?;
    let mut seen = BTreeSet::new();
    let distinct = names.iter().filter(|name| seen.insert(*name));
    let creations = distinct.map(|name| async move {
        if let Some(old) = before.get(name)
            && limits.applied_to(old.quota) != old.quota
        {
            return Err(Failure::failed(format!(
                "journal {name} exists already, with {}: to change its quotas, use `redoubt journal quota {name}`",
                format_quota(old.quota)
            )));
        }
        let until = env.now().plus(timeout);
        let (existed, cluster) = create(env, nodes, name, limits.applied_to(Quota::default()), until).await?;
        let state = if existed { "exists already" } else { "is created" };
        Ok(format!("journal {name} {state}, with the cluster id {cluster}"))
    });
    let mut results = stream::iter(creations).buffered(CREATIONS_MAX);
    let mut last_failure = None;
    while let Some(result) = results.next().await {
        match result {
            Ok(line) => output::line(&line),
            Err(failure) => {
                if let Some(earlier) = last_failure.replace(failure) {
                    output::note(&format!("redoubt: {earlier}"));
                }
            }
        }
    }
    last_failure.map_or(Ok(()), Err)
}

async fn set_quota(nodes: &Client, name: &JournalName, limits: Limits) -> Result<(), Failure> {
    let journal = find(nodes, name).await?;
    let quota = limits.applied_to(journal.quota);
    // Send the quota only if it differs. Setting a quota changes the catalog of journals, and once the catalog has been changed, older
    // versions of the node can no longer run.
    if quota != journal.quota {
        let set = nodes.set_quota(name, quota, REQUEST_TIMEOUT).await;
        set.map_err(|e| catalog_change_failure(&format!("change the quota of journal {name}"), &e))?;
    }
    output::line(&format!("journal {name} has {}", format_quota(quota)));
    if let Some((used, allowed)) = list::disk_bytes(&journal).zip(quota.disk_bytes)
        && used >= allowed
    {
        output::note(&format!(
            "warning: the journal uses {} already, and takes no writes until it is below the quota",
            output::size(used)
        ));
    }
    Ok(())
}

pub(crate) async fn confirmed_list(nodes: &Client, deadline: Duration) -> Result<JournalList, Failure> {
    let list = nodes.journals(deadline).await;
    match list.map_err(|e| Failure::from_client_error("nothing was changed", &e))? {
        list if list.confirmed => Ok(list),
        _ => Err(Failure::unavailable(format!(
            "nothing was changed: {}",
            list::UNCONFIRMED
        ))),
    }
}

pub(crate) async fn find(nodes: &Client, name: &JournalName) -> Result<ListedJournal, Failure> {
    let list = confirmed_list(nodes, REQUEST_TIMEOUT).await?;
    let unknown = || Failure::failed(format!("there is no journal {name}: see `redoubt journal list`"));
    list.get(name).cloned().ok_or_else(unknown)
}

/// Says how the deletion of `journal` affects the other region.
pub(crate) fn warn_about_pair(journal: &ListedJournal) {
    let effect = match journal.region_role() {
        None => return,
        Some(RegionRole::Source) => {
            "has a mirror, which stays. Delete or promote that journal in the other region afterwards"
        }
        Some(RegionRole::Mirror | RegionRole::Joining) => {
            "is a mirror. If its source still exists, run `redoubt mirror remove` there"
        }
        Some(_) => "may have writes that the other region lacks: see `redoubt health` first",
    };
    output::note(&format!("warning: journal {} {effect}.", journal.name));
}

pub(crate) async fn delete_journal(nodes: &Client, journal: &ListedJournal) -> Result<(), Failure> {
    let name = &journal.name;
    let deleted = nodes.delete_journal(name, journal.number, REQUEST_TIMEOUT).await;
    deleted.map_err(|e| catalog_change_failure(&format!("delete journal {name}"), &e))
}

/// Converts the error of a catalog change. `action` is a verb and its object.
fn catalog_change_failure(action: &str, error: &WriterError) -> Failure {
    match error {
        WriterError::Refused { message, .. } => Failure::failed(format!("can't {action}: {message}")),
        error => Failure::unavailable(format!(
            "the request to {action} got no answer, and may still take effect: {error}"
        )),
    }
}

fn format_quota(quota: Quota) -> String {
    let disk = match quota.disk_bytes {
        Some(bytes) => format!("a disk quota of {}", output::size(bytes)),
        None => "no disk quota".to_owned(),
    };
    match quota.bytes_per_second {
        Some(bytes) => format!("{disk} and a rate quota of {}/s", output::size(bytes)),
        None => format!("{disk} and no rate quota"),
    }
}
