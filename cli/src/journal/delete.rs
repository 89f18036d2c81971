//! `redoubt journal delete`: describes the journal, asks for confirmation, exports it, and only then deletes it.

use super::list::{disk_bytes, may_be_live};
use super::{REQUEST_TIMEOUT, delete_journal, find, warn_about_pair};
use crate::args::{Deletion, Scratch};
use crate::failure::Failure;
use crate::output::{self, prompt};
use crate::restore;
use redoubt_client::{Client, ListedJournal};
use redoubt_dataset::Dataset;
use redoubt_env::Env;
use redoubt_replay::Moment;
use redoubt_shards::split_shard_name;
use redoubt_types::JournalName;
use std::io::{self, IsTerminal};
use std::path::{Path, PathBuf};

pub(super) async fn run(env: &Env, nodes: &Client, args: Deletion) -> Result<(), Failure> {
    let name = &args.name;
    if name.is_default() {
        return Err(Failure::failed(
            "the journal `default` can't be deleted: it records the member nodes and the other journals",
        ));
    }
    let journal = find(nodes, name).await?;
    let dataset = check_deletion(env, nodes, name).await?;
    describe_journal(&journal);
    warn_about_pair(&journal);
    let mut export = args.export;
    let repeated = match args.confirm {
        Some(repeated) => repeated,
        None => {
            if export.is_none() {
                export = offer_export(env).await?;
            }
            let question = "This can't be undone. Type the journal's name to delete it: ";
            prompt(env, question).await?
        }
    };
    if repeated != name.as_str() {
        return Err(Failure::failed(match repeated.as_str() {
            "" => format!("nothing was deleted: confirm by typing the name, or add --confirm {name}"),
            other => format!(
                "nothing was deleted: you typed {other:?} instead of {:?}",
                name.as_str()
            ),
        }));
    }
    if let Some(path) = &export {
        let exported = export_last(env, &nodes.of_journal(name), path, args.scratch).await;
        exported.map_err(|failure| failure.with_message(format!("nothing was deleted: {failure}")))?;
    }
    if let Some(dataset) = dataset {
        dataset.retire(name).await?;
    }
    delete_journal(nodes, &journal).await?;
    output::line(&format!("journal {name} is deleted"));
    Ok(())
}

/// Returns the dataset if `journal` is a shard without slots, which the caller must retire before it deletes the journal.
///
/// # Errors
/// When the journal is a shard with slots.
async fn check_deletion(
    env: &Env,
    nodes: &Client,
    journal: &JournalName,
) -> Result<Option<Dataset>, Failure> {
    let Some((name, _)) = split_shard_name(journal) else {
        return Ok(None);
    };
    let dataset = Dataset::new(env, nodes, name).with_patience(REQUEST_TIMEOUT);
    let mut shards = dataset.known_shards().await?;
    // The node that answered may lack its copy while the other nodes serve the journal. A journal that no node serves can be deleted.
    if shards.unavailable.contains(journal)
        && let Ok(Some(shard)) = nodes.of_journal(journal).shard(REQUEST_TIMEOUT).await
    {
        shards.insert(shard);
    }
    match shards.record(journal).map(|record| record.slots.len()) {
        None => Ok(None),
        Some(0) => Ok(Some(dataset)),
        Some(count) => Err(Failure::failed(format!(
            "journal {journal} is a shard that owns {count} slots: `redoubt shards remove {journal}` moves them first, and \
             `redoubt shards delete {name}` deletes the whole dataset"
        ))),
    }
}

/// Prints what would be deleted.
fn describe_journal(journal: &ListedJournal) {
    let name = &journal.name;
    let Some(copy) = journal.described() else {
        output::note(&format!(
            "No node reports the size of journal {name}, or whether it has a writer."
        ));
        return;
    };
    output::note(&format!(
        "Journal {name} ends at offset {}, and takes up to {} on a node. Deleting it removes all its editlogs and bases. Archives are kept.",
        copy.tail,
        output::size(disk_bytes(journal).unwrap_or_default())
    ));
    let writer = copy.writer.as_ref().filter(|writer| may_be_live(writer));
    match writer {
        None => output::note("No proxy is writing to this journal."),
        Some(writer) => output::note(&format!(
            "warning: the journal's writer {} {} live; the deletion stops it from serving clients.",
            writer.holder_name,
            if writer.lease_remaining.is_some() {
                "is"
            } else {
                "may be"
            }
        )),
    }
}

async fn offer_export(env: &Env) -> Result<Option<PathBuf>, Failure> {
    // If stdin is a pipe, its first line is the journal's name, as the confirmation. A prompt here would read that line as a file name.
    if !io::stdin().is_terminal() {
        output::note("To save the data as an RDB file before the deletion, add --export FILE.");
        return Ok(None);
    }
    let file = prompt(env, "Save the data to this RDB file first (Enter to skip): ").await?;
    Ok((!file.is_empty()).then(|| file.into()))
}

/// Exports the dataset at the journal's tail. Fails unless the file has every acknowledged write.
async fn export_last(env: &Env, journal: &Client, path: &Path, scratch: Scratch) -> Result<(), Failure> {
    let final_tail = async || {
        let described = journal.describe(REQUEST_TIMEOUT).await;
        let described = described
            .map_err(|e| Failure::from_client_error("no quorum confirms where the journal ends", &e))?;
        let listed = find(journal, journal.journal()).await?;
        let writer = listed.described().and_then(|copy| copy.writer.as_ref());
        Ok::<_, Failure>((!writer.is_some_and(may_be_live)).then_some(described.position.tail))
    };
    let Some(tail) = final_tail().await? else {
        return Err(Failure::failed(
            "a proxy still serves the journal, so an export would lack the last writes. Stop the journal's proxies. To give those writes \
             up, run `redoubt export`, and then delete the journal without --export",
        ));
    };
    restore::to_file(env, journal, Moment::Tail, path, scratch).await?;
    if final_tail().await? != Some(tail) {
        return Err(Failure::failed(format!(
            "a proxy began to write during the export, so {} may be incomplete: stop the journal's proxies",
            path.display()
        )));
    }
    Ok(())
}
