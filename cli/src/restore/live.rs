//! `redoubt restore --into redis://…`: writes into a server or a sharded dataset that is in use, with ordinary client commands.

use super::choose::{Own, Wish};
use super::directory::SavedJournal;
use super::scratch::config;
use super::{dataset, notes, source};
use crate::args::{DatasetSource, Restore};
use crate::connect::{REQUEST_TIMEOUT, current_source, dataset_client};
use crate::failure::Failure;
use crate::output;
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_replay::client_mode::{Endpoint, Filter};
use redoubt_replay::restore::into_live::{Existing, LiveRestore, Outcome, Past, RestoreRequest};
use redoubt_replay::{Moment, RestoreError, ScratchConfig};
use redoubt_types::{Db, WallTime};
use std::os::unix::ffi::OsStringExt;
use std::path::Path;

/// Restores the moment, or merges the saved file, that `args` names.
///
/// # Errors
/// When the journal has no such moment, the target holds keys that the flags don't allow, a write fails, or something that the user asked
/// for is missing at the end. After any error, the user can run `redoubt restore` again.
pub(super) async fn run(env: &Env, into: Endpoint, args: Restore) -> Result<(), Failure> {
    let address = into.address().to_owned();
    let outcome = tokio::select! {
        biased;
        done = Box::pin(write(env, into, &args)) => done?,
        _ = tokio::signal::ctrl_c() => {
            return Err(Failure::killed(match args.merge.dry_run {
                true => "interrupted; nothing was changed".to_owned(),
                false => format!("the restore was interrupted, and {address} may hold a part of the dataset: run the same command to resume"),
            }));
        }
    };
    for warning in &outcome.warnings {
        output::note(&format!("warning: {warning}"));
    }
    if outcome.lacks_module_data {
        output::note(
            "  a module's global data (stored outside any key) was not restored, because no command can write it",
        );
    }
    let mut failures = outcome.failures;
    if outcome.conflicts > 0 {
        let remedy = match (args.merge.replace, &args.saved) {
            (true, _) => "",
            (false, Some(_)) => {
                ". For a key that has changed on both sides, --replace --only-key KEY takes the saved value"
            }
            (false, None) => {
                ", and may lack earlier content, such as the old members of a set. --replace --only-key KEY takes the earlier value instead. \
                 To combine both values, restore that moment into an empty server"
            }
        };
        failures.push(format!(
            "the {} listed conflicts keep their current values{remedy}",
            outcome.conflicts
        ));
    }
    match failures.is_empty() {
        true => Ok(()),
        false => Err(Failure::failed(failures.join("\n  and "))),
    }
}

/// Does the work, and prints its result.
async fn write(env: &Env, into: Endpoint, args: &Restore) -> Result<Outcome, Failure> {
    let address = into.address().to_owned();
    let mut live = connect(env, into, args).await?;
    let mut own = Own::default();
    let is_newest = args.to.latest || args.saved.is_some();
    if is_newest && args.source.archive.is_some() {
        own.replids = live.replids().await.map_err(RestoreError::from)?;
    }
    let scratch = config(
        args.scratch.clone(),
        args.merge.dir.as_deref().unwrap_or(Path::new(".")),
    );
    let (progress, is_dry_run) = (output::progress_printer(env), args.merge.dry_run);
    if let Some(saved) = &args.saved {
        let journal = source::open(
            env,
            (args.source.clone(), args.old_data),
            (&Wish::Own(own), None),
            &scratch,
        )
        .await?
        .client;
        let fork = Some(args.to.moment()).filter(|moment| *moment != Moment::Tail);
        let outcome = match saved.is_dir() {
            false => live.merge(saved, (&journal, fork), &scratch, &progress).await?,
            true => {
                progress(format!("copying {}", saved.display()));
                let other = SavedJournal::open(env, saved, journal.journal(), &scratch.dir).await?;
                let merged =
                    live.merge_journal((saved, &other.client), (&journal, fork), &scratch, &progress);
                let merged = merged.await;
                other.close().await;
                merged?
            }
        };
        let forks = outcome.datasets.iter();
        let fork = String::from_iter(forks.map(|report| format!(" after offset {}", report.at)));
        let (changes, file) = (describe_changes(&outcome, is_dry_run), saved.display());
        let text = format!("{address}: {changes}, from the writes in {file}{fork}");
        output::line_about(journal.journal(), &text);
        if outcome.equal > 0 {
            output::note(
                "note: an equal key has the saved value, but may still lack a lost write. For example, a lost INCR and a later INCR give the \
                 same value. --dry-run lists the equal keys",
            );
        }
        return Ok(outcome);
    }
    let (mut past, journals, time) = find_past(env, args, own, &scratch).await?;
    match (&args.dataset, live.is_sharded()) {
        (Some(_), _) => {}
        (None, true) => live.keep_owned_slots(&mut past).await?,
        (None, false) => notes::warn_if_shard(&journals[0]).await,
    }
    let mut outcome = live.restore(&past, &scratch, &progress).await?;
    let keys = match is_dry_run {
        true => describe_changes(&outcome, true),
        false => describe_restored_keys(&outcome),
    };
    let of = match (&args.dataset, outcome.datasets.first()) {
        (Some(name), _) => format!(", of dataset {name}"),
        (None, Some(report)) => format!(", of {}", notes::describe_dataset(report)),
        (None, None) => String::new(),
    };
    output::line_about(&args.source.journal, &format!("{address}: {keys}{of}"));
    if args.merge.with_settings {
        let verb = if is_dry_run { "would restore" } else { "restored" };
        let (users, parameters) = (outcome.users, outcome.parameters);
        output::line(&format!(
            "{verb} the settings (users: {users}, parameters: {parameters})"
        ));
    } else if args.merge.only_key.is_empty()
        && !(args.source.archive.is_none() && serves(&mut live, &journals).await)
    {
        let remedy = "if the target lacks them, run the command with --with-settings. Once it holds keys, add --keep, which \
                      restores only missing users";
        notes::note_left_out_settings(&journals, remedy).await;
    }
    let captured = outcome.datasets.iter().filter_map(|report| report.captured).min();
    notes::say_age(env, time.or(captured), args.to.latest);
    if args.merge.only_key.is_empty() && outcome.datasets.iter().all(|report| report.keys == 0) {
        let text = "the source had no keys at that moment: check the moment, --archive and --cluster";
        match args.to.latest {
            true => outcome.failures.push(text.to_owned()),
            false => outcome.warnings.push(text.to_owned()),
        }
    }
    Ok(outcome)
}

/// Whether the target is known to serve `journals` itself, and so has their users and parameters.
async fn serves(live: &mut LiveRestore, journals: &[Client]) -> bool {
    let replids = live.replids().await.unwrap_or_default();
    for journal in journals {
        let described = journal.describe(REQUEST_TIMEOUT).await;
        if !described.is_ok_and(|it| replids.contains(&it.lineage.last().replid)) {
            return false;
        }
    }
    true
}

/// Reads the files that the flags name, and tries the target.
async fn connect(env: &Env, into: Endpoint, args: &Restore) -> Result<LiveRestore, Failure> {
    let merge = args.merge.clone();
    let (net, into) = merge.login.apply(env, into)?;
    let request = RestoreRequest {
        into,
        existing: match (merge.keep, merge.replace) {
            (_, true) => Existing::Replace,
            (true, _) => Existing::Keep,
            _ => Existing::Refuse,
        },
        filter: Filter {
            dbs: merge.only_db.into_iter().map(Db::new).collect(),
            prefixes: merge.only_prefix.into_iter().map(String::into_bytes).collect(),
            ..Filter::default()
        },
        keys: merge.only_key.into_iter().map(OsStringExt::into_vec).collect(),
        is_dry_run: merge.dry_run,
        is_merge: args.saved.is_some(),
        setting_command: merge.with_settings.then_some(redoubt_proxy::setting_command),
    };
    let list = Box::new(|line: String| output::line(&line));
    let connected = LiveRestore::connect(env, net, request, list).await;
    Ok(connected.map_err(RestoreError::from)?)
}

/// Returns the moment, its journals, and its time if only an archive knows that.
async fn find_past(
    env: &Env,
    args: &Restore,
    own: Own,
    scratch: &ScratchConfig,
) -> Result<(Past, Vec<Client>, Option<WallTime>), Failure> {
    let Some(name) = &args.dataset else {
        let wish = (&Wish::of(args.to, own.replids), Some(args.to.moment()));
        let opened = source::open(env, (args.source.clone(), args.old_data), wish, scratch).await?;
        let past = Past::of_journal(env, &opened.client, args.to.moment()).await?;
        return Ok((past, vec![opened.client], opened.end.filter(|_| args.to.latest)));
    };
    let source = DatasetSource {
        name: name.clone(),
        to_time: args.to.to_time,
        archive: args.source.archive.clone(),
        archives: args.archives.clone(),
        scratch: args.scratch.clone(),
        skipping: args.skipping,
        old_data: args.old_data,
    };
    let nodes = dataset_client(env, current_source(env, args.source.clone()).await);
    let found = dataset::find(env, &nodes, &source, own, &scratch.dir).await?;
    Ok((Past::of_dataset(&found.moment), found.shards, found.time))
}

fn describe_restored_keys(outcome: &Outcome) -> String {
    let others = [
        (outcome.functions, "function libraries"),
        (outcome.kept, "existing keys were kept"),
        (outcome.over, "expired keys were left out"),
        (outcome.conflicts, "kept keys are in conflict"),
    ];
    format!("restored {} keys{}", outcome.keys, list_counts(&others))
}

/// Describes a dry run or a merge.
fn describe_changes(outcome: &Outcome, is_dry_run: bool) -> String {
    let others = [
        (outcome.deleted, "deleted"),
        (outcome.kept, "different and kept"),
        (outcome.equal, "equal"),
        (outcome.over, "expired"),
        (outcome.conflicts, "in conflict"),
    ];
    let (lead, verb) = match is_dry_run {
        true => ("nothing was changed; ", "would be "),
        false => ("", ""),
    };
    let (created, replaced) = (outcome.created, outcome.replaced);
    format!(
        "{lead}{created} keys {verb}created, {replaced} replaced{}",
        list_counts(&others)
    )
}

fn list_counts(counts: &[(u64, &str)]) -> String {
    let counts = counts.iter().filter(|(number, _)| *number > 0);
    counts
        .map(|(number, label)| format!(", {number} {label}"))
        .collect()
}
