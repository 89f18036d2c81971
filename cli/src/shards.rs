//! `redoubt shards`: creates, lists, grows, shrinks, repairs and deletes sharded datasets.

pub(crate) mod data;
pub(crate) mod list;
mod moves;

use crate::args::{Consent, DatasetNodes, Placement, ShardsCommand};
use crate::connect::{REQUEST_TIMEOUT, default_client};
use crate::failure::Failure;
use crate::journal::{confirmed_list, delete_journal, warn_about_pair};
use crate::output::{self, Output, prompt};
use moves::Mover;
use redoubt_client::Client;
use redoubt_dataset::{Dataset, plan};
use redoubt_env::Env;
use redoubt_shards::split_shard_name;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{JournalName, Quota};

/// Runs the subcommand.
///
/// # Errors
/// When the request is wrong, or the nodes or cells do not answer in time.
pub(crate) async fn run(env: &Env, command: ShardsCommand) -> Result<(), Failure> {
    match command {
        ShardsCommand::Create {
            name,
            shards,
            limits,
            nodes,
        } => {
            let dataset = open(env, &name, nodes).await?;
            create(&dataset, shards, limits.applied_to(Quota::default())).await
        }
        ShardsCommand::List {
            name,
            nodes,
            output,
            json,
        } => {
            let output = if json { Output::Json } else { output };
            list::run(env, &default_client(env, nodes).await?, name.as_deref(), output).await
        }
        ShardsCommand::Add {
            name,
            shards,
            no_rebalance,
            moving,
        } => {
            let mover = Mover::new(env, &name, moving).await?;
            mover.add(shards, no_rebalance).await
        }
        ShardsCommand::Remove { shard, moving } => {
            let mover = Mover::new(env, dataset_of(&shard), moving).await?;
            mover.remove(&shard).await
        }
        ShardsCommand::Rebalance { name, moving } => {
            let mover = Mover::new(env, &name, moving).await?;
            mover.plan_and_run(|map| plan::rebalance(map, &[])).await
        }
        ShardsCommand::Move { placement, moving } => {
            let mover = Mover::new(env, &placement.name, moving).await?;
            mover
                .plan_and_run(|map| plan::gather(map, &placement.slots, &placement.to))
                .await
        }
        ShardsCommand::Assign {
            placement,
            consent,
            nodes,
        } => {
            let dataset = open(env, &placement.name, nodes).await?;
            assign(env, &dataset, &placement, consent).await
        }
        ShardsCommand::Discard {
            shard,
            consent,
            nodes,
        } => discard(env, &open(env, dataset_of(&shard), nodes).await?, &shard, consent).await,
        ShardsCommand::Delete { name, confirm, nodes } => {
            delete(env, &default_client(env, nodes).await?, &name, confirm).await
        }
        ShardsCommand::Data(command) => data::run(env, command).await,
    }
}

fn dataset_of(shard: &JournalName) -> &str {
    split_shard_name(shard).unwrap_or_default().0
}

fn unknown(name: &str) -> Failure {
    Failure::failed(format!("there is no dataset {name}: see `redoubt shards list`"))
}

async fn open(env: &Env, name: &str, args: DatasetNodes) -> Result<Dataset, Failure> {
    let nodes = default_client(env, args.journal).await?;
    let patience = args.timeout.max(RPC_DEADLINE);
    // Wrong endpoints should not cost the whole timeout.
    confirmed_list(&nodes, patience.min(REQUEST_TIMEOUT)).await?;
    Ok(Dataset::new(env, &nodes, name).with_patience(patience))
}

/// Returns whether the printed plan may run. A dry run returns `false`, and a user's "no" is a failure.
async fn agrees(env: &Env, consent: Consent) -> Result<bool, Failure> {
    if !consent.dry_run && !consent.yes {
        output::confirm(env, "Run this plan?", "to run the plan, answer yes or add --yes").await?;
    }
    Ok(!consent.dry_run)
}

fn explain_cells(shard: &JournalName) {
    let flags = redoubt_config::cell::shard_lines("PORT").join(" --");
    output::note(&format!(
        "Start the cells of each new shard. Beyond its usual flags, a cell of {shard} needs:\n  \
         redoubt-replay --journal {shard} --listen 127.0.0.1:PORT\n  \
         redoubt-proxy --journal {shard} --shard-bus 127.0.0.1:PORT\n  \
         redis-server --bind 127.0.0.1 --{flags}\n\
         Use a different free port for each PORT. The server must have no replicaof."
    ));
}

async fn create(dataset: &Dataset, count: u32, quota: Quota) -> Result<(), Failure> {
    let slots = plan::even_split(count);
    let is_new = dataset.create(&slots, quota).await?;
    let state = if is_new { "is created" } else { "exists already" };
    output::line(&format!("dataset {} {state}", dataset.name()));
    for (number, slots) in (1..).zip(&slots) {
        output::line(&format!(
            "  {} owns the slots {slots}",
            dataset.shard_name(number)?
        ));
    }
    if is_new {
        explain_cells(&dataset.shard_name(1)?);
    }
    Ok(())
}

async fn assign(
    env: &Env,
    dataset: &Dataset,
    placement: &Placement,
    consent: Consent,
) -> Result<(), Failure> {
    let Placement { slots, to, .. } = placement;
    if let Some(map) = dataset.check_assignment(slots, to).await? {
        output::line(&format!(
            "Plan:\n  assign the slots {slots} to {to}, without moving keys"
        ));
        for other in map.shards.iter().filter(|shard| shard.journal != *to) {
            let lost = &other.record.slots & slots;
            if !lost.is_empty() {
                output::line(&format!(
                    "  LOSE the keys of {} in the slots {lost}",
                    other.journal
                ));
            }
        }
        if !agrees(env, consent).await? {
            return Ok(());
        }
        dataset.assign(slots, to, &map).await?;
    }
    output::line(&format!("{to} owns the slots {slots}"));
    Ok(())
}

async fn discard(env: &Env, dataset: &Dataset, shard: &JournalName, consent: Consent) -> Result<(), Failure> {
    let found = dataset.leftovers(shard).await?;
    let (count, slots) = (found.leftover_keys, found.leftover_slots);
    if count > 0 {
        output::line(&format!(
            "Plan:\n  delete the leftover keys ({count}) in the slots {slots} from {shard}, which does not own those slots"
        ));
        if !agrees(env, consent).await? {
            return Ok(());
        }
        dataset.discard(shard, &slots).await?;
    }
    output::line(&format!("{shard} has no leftover keys outside its own slots"));
    Ok(())
}

async fn delete(env: &Env, nodes: &Client, name: &str, confirm: Option<String>) -> Result<(), Failure> {
    let mut journals = confirmed_list(nodes, REQUEST_TIMEOUT).await?.journals;
    let dataset = Dataset::new(env, nodes, name).with_patience(REQUEST_TIMEOUT);
    let mut datasets = dataset.known_shards().await?.into_datasets();
    let map = datasets.remove(name).ok_or_else(|| unknown(name))?;
    let is_unread = |journal: &&JournalName| map.record(journal).is_none();
    if let Some(unread) = map.unavailable.iter().find(is_unread) {
        return Err(Failure::unavailable(format!(
            "nothing was deleted: journal {unread} can't be read, and may be a shard. Try again, or run `redoubt journal delete {unread}`"
        )));
    }
    journals.retain(|journal| map.record(&journal.name).is_some());
    let names = Vec::from_iter(journals.iter().map(|journal| journal.name.as_str())).join(", ");
    output::note(&format!(
        "This deletes the journals {names} with all their data. Their cells stop serving. Archives are kept."
    ));
    journals.iter().for_each(warn_about_pair);
    let question = "This can't be undone. Type the dataset's name to delete it: ";
    let repeated = match confirm {
        Some(repeated) => repeated,
        None => prompt(env, question).await?,
    };
    if repeated != name {
        return Err(Failure::failed(format!(
            "nothing was deleted: confirm by typing the dataset's name, or add --confirm {name}"
        )));
    }
    for journal in &journals {
        delete_journal(nodes, journal).await?;
    }
    output::line(&format!("dataset {name} is deleted"));
    Ok(())
}
