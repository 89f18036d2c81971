//! `redoubt tail`: prints the journal's commands, one per line. With `--key`, `history` prints only those of some keys.

mod cursor;
mod history;
pub(crate) mod printer;
pub(crate) mod read;
mod shards;

use crate::args::{Tail, Window};
use crate::failure::Failure;
use crate::output::{self, Output};
use history::History;
use printer::Printer;
use redoubt_client::{Client, TailEvent};
use redoubt_env::Env;
use redoubt_types::{LineageStep, Offset};
use shards::Shards;
use std::process::ExitCode;

/// Prints a span of the journal, or the history of some keys.
///
/// # Errors
/// When no quorum confirms the tail, the span starts outside the journal, or the journal can't be read.
pub(crate) async fn run(env: &Env, mut args: Tail) -> Result<(), Failure> {
    let window = args.window;
    if let (Some(since), Some(until)) = (window.since, window.until)
        && until < since
    {
        return Err(Failure::failed("--until is earlier than --since"));
    }
    args.source = crate::connect::current_source(env, args.source).await;
    if let Some(name) = &args.dataset {
        let shards = Shards::new(env, &args.source, name)?;
        return History::new(env, &args).of_dataset(&shards).await;
    }
    let opened = async {
        let client = crate::archive::client(env, args.source.clone()).await?;
        let (journal, from) = read::start(&client, window).await?;
        Ok::<_, Failure>((client, journal, from))
    };
    let (client, journal, from) = match opened.await {
        Ok(opened) => opened,
        Err(failure) => {
            let shards = dataset_instead(env, &args, failure).await?;
            return History::new(env, &args).of_dataset(&shards).await;
        }
    };
    let print = async {
        match args.keys.is_empty() {
            true => print_all(env, &client, (journal.beginning, from), window, args.output).await,
            false => {
                History::new(env, &args)
                    .of_journal(client.clone(), &journal, from)
                    .await
            }
        }
    };
    tokio::select! {
        biased;
        printed = print => printed,
        never = crate::age::watch(env, &client), if window.follow && args.source.archive.is_none() => match never {},
    }
}

/// Returns the dataset that `--journal` names, after `failure` to read a journal of that name.
async fn dataset_instead(env: &Env, args: &Tail, failure: Failure) -> Result<Shards, Failure> {
    let name = &args.source.journal;
    // After an outage, another request would only wait as long again.
    if name.is_default() || failure.exit_code() != ExitCode::FAILURE {
        return Err(failure);
    }
    let Ok(shards) = Shards::new(env, &args.source, name) else {
        return Err(failure);
    };
    let listed = shards.list().await.unwrap_or_default();
    match listed.first() {
        None => Err(failure),
        Some((_, first)) if args.keys.is_empty() || args.window.from.is_some() => {
            Err(Failure::failed(format!(
                "{name} is a sharded dataset: read one shard, as in --journal {first}, or follow a key through all with --dataset {name} --key KEY"
            )))
        }
        Some(_) => Ok(shards),
    }
}

/// Prints every command from the offset `from` on.
async fn print_all(
    env: &Env,
    client: &Client,
    (beginning, from): (Offset, Offset),
    window: Window,
    output: Output,
) -> Result<(), Failure> {
    let (mut since, until) = (window.since, window.until);
    if let Some(name) = output::name_of(client.journal()) {
        output::note(&format!("journal {name}, from offset {from}"));
    }
    let mut events = client.tail(read::read_from(from, beginning), window.follow);
    let mut printer = Printer::new(from, output);
    loop {
        let event = read::next_event(env, client, &mut events, window.follow).await?;
        let lines = match &event {
            TailEvent::Entry(entry) if until.is_some_and(|until| entry.captured > until) => return Ok(()),
            TailEvent::Entry(entry) if since.is_some_and(|since| entry.captured < since) => {
                // Restart the printer after this entry. Otherwise it would report the skipped bytes as part of a large transaction.
                let end = entry.start.advance(entry.bytes.len() as u64);
                printer = Printer::new(from.max(end), output);
                continue;
            }
            TailEvent::Entry(entry) => printer
                .format_entry(entry)
                .map_err(|e| Failure::failed(e.to_string()))?,
            TailEvent::Lineage(_) if since.is_some() => continue,
            TailEvent::Lineage(step) => {
                output::note(&lineage_line(step));
                continue;
            }
            TailEvent::Mark { .. } => continue,
            TailEvent::End => return Ok(()),
        };
        since = None;
        if !read::print(&lines)? {
            return Ok(());
        }
        if let Some(skipped) = printer.take_note() {
            output::note(&skipped);
        }
    }
}

fn lineage_line(step: &LineageStep) -> String {
    let epoch = step
        .epoch
        .map_or_else(|| "bootstrap".to_owned(), |e| format!("epoch {e}"));
    format!(
        "# from offset {} on, the stream has the replid {} ({epoch})",
        step.from, step.replid
    )
}
