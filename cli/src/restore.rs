//! `redoubt restore`, `redoubt export` and `redoubt rebuild`: reproduce the dataset as of one moment.

pub(crate) mod choose;
pub(crate) mod dataset;
mod directory;
mod live;
pub(crate) mod notes;
pub(crate) mod rebuild;
mod replaced;
pub(crate) mod scratch;
mod source;

use crate::args::{Destination, Export, ExportFormat, Merge, Restore, Scratch};
use crate::failure::Failure;
use crate::output;
use choose::Wish;
use notes::{describe_dataset, warn_if_shard};
use redoubt_client::Client;
use redoubt_env::Env;
use redoubt_replay::{Moment, RestoreReport, restore};
use scratch::config;
use std::path::{Path, PathBuf};

/// Restores a past moment into the file or server that `args` names.
pub(crate) async fn run(env: &Env, args: Restore) -> Result<(), Failure> {
    if args.dataset.is_none() && !args.archives.skip.is_empty() {
        return Err(Failure::failed(
            "--skip needs --dataset. To choose among the archives of one journal, pass --cluster",
        ));
    }
    if args.dataset.is_some() && args.source.archive.is_some() && args.source.cluster.is_some() {
        return Err(Failure::failed(
            "in an archive, --cluster names one shard, so it can't choose a dataset. Leave out the unwanted archives with --skip",
        ));
    }
    let file = args.rdb.clone().unwrap_or_default();
    let server = match args.into.clone() {
        Some(Destination::InUse(into)) => return live::run(env, into, args).await,
        Some(Destination::Empty(into))
            if args.merge != Merge::default() || args.saved.is_some() || args.dataset.is_some() =>
        {
            return Err(Failure::failed(format!(
                "the flags that keep or select keys can't be used with --into {into}, which fills an empty server, and neither can \
                 --saved, --dataset, --with-settings or a login. To write into a server that is in use, pass --into redis://{into}"
            )));
        }
        Some(Destination::Empty(into)) => Some(into),
        None => None,
    };
    let scratch = config(args.scratch.clone(), directory_of(&file));
    let (wish, moment) = (Wish::of(args.to, Vec::new()), args.to.moment());
    let opened = source::open(env, (args.source, args.old_data), (&wish, Some(moment)), &scratch).await?;
    let hint = ". To restore into a server that is in use or has a password, pass --into redis://HOST:PORT";
    match server {
        Some(into) => rebuild::run(env, opened.client, into, moment, hint).await?,
        None => to_file(env, &opened.client, moment, &file, args.scratch).await?,
    }
    // The result's line has the time of any other moment.
    notes::say_age(env, opened.end.filter(|_| args.to.latest), true);
    Ok(())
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
    let report = build_rdb(env, client, moment, path, scratch).await?;
    let text = format!("{}: {}", path.display(), describe_dataset(&report));
    output::line_about(client.journal(), &text);
    Ok(())
}

/// Exports the journal's current dataset.
pub(crate) async fn export(env: &Env, args: Export) -> Result<(), Failure> {
    let scratch = config(args.scratch.clone(), directory_of(&args.path));
    let opened = source::open(
        env,
        (args.source, args.old_data),
        (&Wish::TheOnly, Some(Moment::Tail)),
        &scratch,
    )
    .await?;
    match args.to {
        ExportFormat::Rdb => to_file(env, &opened.client, Moment::Tail, &args.path, args.scratch).await?,
        ExportFormat::Aof => to_directory(env, &opened.client, args.path, args.scratch).await?,
    }
    notes::say_age(env, opened.end, false);
    Ok(())
}

/// Writes the journal's current dataset to a new directory of append-only files.
async fn to_directory(env: &Env, client: &Client, path: PathBuf, scratch: Scratch) -> Result<(), Failure> {
    check_absent(&path)?;
    env.files()
        .create_dir(&path)
        .map_err(Failure::at("make", &path))?;
    // The file names and manifest that Redis 7.0 and later use with the default `appendfilename`.
    let (base, incr_file) = ("appendonly.aof.1.base.rdb", "appendonly.aof.1.incr.aof");
    let result = build_rdb(env, client, Moment::Tail, &path.join(base), scratch).await;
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

async fn build_rdb(
    env: &Env,
    client: &Client,
    moment: Moment,
    path: &Path,
    scratch: Scratch,
) -> Result<RestoreReport, Failure> {
    warn_if_shard(client).await;
    let config = config(scratch, directory_of(path));
    let progress = &output::progress_printer(env);
    let report = tokio::select! {
        biased;
        result = restore(env, client, moment, &config, path, progress) => result?,
        // Dropping the future cleans up the partial work.
        _ = tokio::signal::ctrl_c() => return Err(Failure::killed("interrupted; no file was written".to_owned())),
    };
    notes::note_left_out_settings(std::slice::from_ref(client), notes::COPY_SETTINGS).await;
    Ok(report)
}
