//! `redoubt restore` and `redoubt export`: reproduce the dataset as of one moment.

use crate::args::{Destination, Export, ExportFormat, Merge, Restore, Scratch};
use crate::failure::Failure;
use crate::{archive, output, rebuild, timestamp};
use redoubt_client::{Client, ClientError};
use redoubt_env::Env;
use redoubt_env::net::tls::{ClientFiles, Identity};
use redoubt_replay::client_mode::{Endpoint, Filter};
use redoubt_replay::restore::into_live::{Existing, GiveError, Given, Recipient};
use redoubt_replay::{
    Moment, MomentError, RestoreError, RestoreReport, ScratchConfig, restore, restore_into,
};
use redoubt_shards::split_shard_name;
use redoubt_types::Db;
use std::path::Path;
use std::time::Duration;

/// The time limit for reading a slot record.
const RECORD_TIMEOUT: Duration = Duration::from_secs(5);

/// Restores a past moment into the file or server that `args` names.
pub(crate) async fn run(env: &Env, args: Restore) -> Result<(), Failure> {
    if let Some(Destination::Empty(into)) = &args.into
        && args.merge != Merge::default()
    {
        return Err(Failure::failed(format!(
            "the flags that keep or select keys can't be used with --into {into}, which fills an empty server. To write into a \
             server that is in use, pass --into redis://{into}"
        )));
    }
    let (client, moment) = (archive::reader(env, args.source).await?, args.to.moment());
    match args.into {
        Some(Destination::Empty(into)) => rebuild::run(env, client, into, moment).await,
        Some(Destination::InUse(into)) => {
            into_live_server(env, &client, moment, into, args.merge, args.scratch).await
        }
        None => to_file(env, &client, moment, &args.rdb.unwrap_or_default(), args.scratch).await,
    }
}

/// Writes an RDB of `moment` to `path`.
///
/// # Errors
/// When `path` exists, the journal has no such moment, or the RDB can't be made.
pub(crate) async fn to_file(
    env: &Env,
    client: &Client,
    moment: Moment,
    path: &Path,
    scratch: Scratch,
) -> Result<(), Failure> {
    check_absent(path)?;
    let report = build_rdb(env, client, moment, path, directory_of(path), scratch).await?;
    let text = format!("{}: {}", path.display(), describe_dataset(&report));
    output::line_about(client.journal(), &text);
    Ok(())
}

/// Writes the dataset of `moment` into a server that is in use, with ordinary client commands.
///
/// # Errors
/// When the journal has no such moment, the server holds keys that the flags don't allow, or a write fails. After such an error, the user
/// can run `redoubt restore` again.
async fn into_live_server(
    env: &Env,
    client: &Client,
    moment: Moment,
    mut into: Endpoint,
    merge: Merge,
    scratch: Scratch,
) -> Result<(), Failure> {
    if let Some(file) = &merge.password_file {
        let text = crate::small_files::read_text(env.files().as_ref(), file);
        let text = text.map_err(Failure::at("read", file))?;
        let password = redoubt_env::files::trim_boms(&text).lines().next();
        into = into.with_password(password.unwrap_or_default().to_owned());
    }
    let identity = merge.into_cert.zip(merge.into_key);
    let identity = identity.map(|(cert, key)| Identity { cert, key });
    let tls = merge.into_ca.map(|ca| ClientFiles { ca, identity });
    let net = into
        .net(env, tls)
        .map_err(|e| Failure::failed(format!("--into: {e}")))?;
    let to = Recipient {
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
    };
    warn_if_shard(client).await;
    let config = config(scratch, merge.dir.as_deref().unwrap_or(Path::new(".")));
    let progress = &output::progress_printer(env);
    let address = to.into.address();
    let (report, outcome) = tokio::select! {
        biased;
        done = restore_into(env, client, moment, &config, (net, &to), progress) => done.map_err(failure)?,
        _ = tokio::signal::ctrl_c() => {
            let text = format!("the restore was interrupted, and {address} may hold a part of the dataset: run the same command to resume");
            return Err(Failure::killed(text));
        }
    };
    let (keys, dataset) = (describe_restored_keys(&outcome), describe_dataset(&report));
    output::line_about(client.journal(), &format!("{address}: {keys}, of {dataset}"));
    if outcome.lacks_module_data {
        output::note(
            "  a module's global data (stored outside any key) was not restored, because no command can write it",
        );
    }
    Ok(())
}

/// Warns that a shard's data is not a dataset (S16). If the journal does not answer, the caller's own request reports that.
pub(crate) async fn warn_if_shard(client: &Client) {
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

fn describe_restored_keys(outcome: &Given) -> String {
    let mut text = format!("restored {} keys", outcome.keys);
    for (number, label) in [
        (outcome.functions, "function libraries"),
        (outcome.kept, "existing keys were kept"),
        (outcome.over, "expired keys were left out"),
    ] {
        if number > 0 {
            text.push_str(&format!(", {number} {label}"));
        }
    }
    text
}

/// Converts the error for a moment that can't be found, and adds the relevant time.
pub(crate) fn moment_failure(error: &MomentError) -> Failure {
    match error {
        MomentError::Journal(e @ ClientError::Refused { .. }) => {
            Failure::from_client_error("the journal can't be read", e)
        }
        MomentError::Journal(_) => Failure::unavailable(error.to_string()),
        MomentError::BeforeAdoption { captured, .. } | MomentError::BeforeFirstWrite { captured, .. } => {
            Failure::failed(format!("{error} ({})", timestamp::format(*captured)))
        }
        _ => Failure::failed(error.to_string()),
    }
}

pub(crate) fn failure(error: RestoreError) -> Failure {
    match error {
        RestoreError::Moment(error) => moment_failure(&error),
        RestoreError::Give(error @ GiveError::Lost { .. }) => Failure::unavailable(error.to_string()),
        error => Failure::failed(error.to_string()),
    }
}

/// Exports the journal's current dataset.
pub(crate) async fn export(env: &Env, args: Export) -> Result<(), Failure> {
    let client = &archive::reader(env, args.source).await?;
    let (path, scratch) = (args.path, args.scratch);
    if args.to == ExportFormat::Rdb {
        return to_file(env, client, Moment::Tail, &path, scratch).await;
    }
    check_absent(&path)?;
    env.files()
        .create_dir(&path)
        .map_err(Failure::at("make", &path))?;
    // The file names and manifest that Redis 7.0 and later use with the default `appendfilename`.
    let (base, incr_file) = ("appendonly.aof.1.base.rdb", "appendonly.aof.1.incr.aof");
    let result = build_rdb(env, client, Moment::Tail, &path.join(base), &path, scratch).await;
    // The directory was created above, and is empty after a failure.
    let report = result.inspect_err(|_| drop(std::fs::remove_dir(&path)))?;
    let manifest = format!("file {base} seq 1 type b\nfile {incr_file} seq 1 type i\n");
    // Write the manifest last, because a server loads nothing without it.
    for (name, text) in [(incr_file, ""), ("appendonly.aof.manifest", &manifest)] {
        crate::small_files::write_new(env.files().as_ref(), &path.join(name), text.as_bytes())
            .map_err(Failure::at("write into", &path))?;
    }
    env.files()
        .sync_dir(&path)
        .map_err(Failure::at("write into", &path))?;
    let text = format!("{}: {}", path.display(), describe_dataset(&report));
    output::line_about(client.journal(), &text);
    output::note(&format!(
        "  to load the data, start Redis with --appendonly yes --appenddirname {} in that directory's parent",
        path.file_name().unwrap_or_default().to_string_lossy()
    ));
    Ok(())
}

pub(crate) fn check_absent(path: &Path) -> Result<(), Failure> {
    match path.try_exists() {
        Ok(false) => Ok(()),
        Ok(true) => Err(Failure::failed(format!("{} exists already", path.display()))),
        Err(e) => Err(Failure::io(format_args!("check {}", path.display()), &e)),
    }
}

/// Returns the directory that holds `file`.
pub(crate) fn directory_of(file: &Path) -> &Path {
    let parent = file.parent().filter(|dir| !dir.as_os_str().is_empty());
    parent.unwrap_or(Path::new("."))
}

fn describe_dataset(report: &RestoreReport) -> String {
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

async fn build_rdb(
    env: &Env,
    client: &Client,
    moment: Moment,
    path: &Path,
    dir: &Path,
    scratch: Scratch,
) -> Result<RestoreReport, Failure> {
    warn_if_shard(client).await;
    let config = config(scratch, dir);
    let progress = &output::progress_printer(env);
    tokio::select! {
        biased;
        result = restore(env, client, moment, &config, path, progress) => result.map_err(failure),
        // Dropping the future cleans up the partial work.
        _ = tokio::signal::ctrl_c() => Err(Failure::killed("interrupted; no file was written".to_owned())),
    }
}

pub(crate) fn config(scratch: Scratch, dir: &Path) -> ScratchConfig {
    ScratchConfig {
        server: scratch.redis_server,
        modules: scratch.redis_module,
        dir: dir.to_owned(),
    }
}
