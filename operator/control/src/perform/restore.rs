//! Writes a restored dataset into a new journal, before the instance has a cell. So no client sees a part of the dataset.
//!
//! The operator becomes the journal's writer. It appends `FLUSHALL`, and one `RESTORE` for each key of an RDB file. An interrupted restore
//! therefore just begins again. `FLUSHALL` must never reach a journal that a cell has written to, and three steps ensure that:
//!
//! 1. No cell may have been the journal's master. The journal must be empty, or its last writer must be a restore.
//! 2. The grant must show that no other writer has come in between.
//! 3. The operator checks its own lease after the grant. A later operator restores again before it deploys a cell, which fences this epoch.

mod commands;

use super::cells::{REQUEST_TIMEOUT, command, describe, to_failure};
use super::job::{EXPORT_MAX, TaskContext, TaskOutcome, done};
use super::settings;
use crate::declaration::RestoreSource;
use crate::observed::{RESTORE_WRITER, RestoreState, has_had_a_master, restore_state};
use crate::task::RecordChange;
use commands::Commands;
use redoubt_client::{AppendStart, Client, Grant, Session};
use redoubt_env::files::{Files, Mode};
use redoubt_executor::{Failure, Weight};
use redoubt_rdb::{RdbReader, Summary};
use redoubt_resp::compatibility::is_older;
use redoubt_types::{Epoch, HolderId, Offset, RunId};
use std::ffi::OsString;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};
use std::time::Duration;

/// The restore does not rely on its lease. The lease only delays the next writer if the operator dies.
const LEASE: Duration = Duration::from_secs(3);
const READ_BYTES: usize = 1 << 20;

pub(super) async fn run(job: &TaskContext, source: &RestoreSource) -> Result<TaskOutcome, Failure> {
    let effect = RecordChange::Restored(source.clone());
    if let Some(base) = &source.base {
        let path = job.context.flags.bases_dir.join(base);
        return done(restore_file(job, path).await?, effect);
    }
    let path = job.base_path("restoring").await?;
    job.remove_file(path.clone()).await?;
    let building = command(job, Weight::High, "build the dataset to restore");
    job.build_rdb(building, arguments(source, &path)).await?;
    settings::export(job, source_flags(source), &path).await?;
    let outcome = restore_file(job, path.clone()).await;
    // A file that is left behind is no reason to restore again.
    let _ = job.remove_file(settings::path_beside(&path)).await;
    let _ = job.remove_file(path).await;
    done(outcome?, effect)
}

/// Returns the arguments with which `redoubt` writes the source's dataset to `path`.
fn arguments(source: &RestoreSource, path: &Path) -> Vec<OsString> {
    let moment = source.time.as_ref().map(|time| format!("--to-time={time}"));
    let mut args = match moment.or(source.txid.map(|txid| format!("--to-txid={txid}"))) {
        Some(moment) => vec!["restore".into(), moment.into(), "--rdb".into(), path.into()],
        None => vec!["export".into(), path.into()],
    };
    args.extend(source_flags(source));
    args
}

fn source_flags(source: &RestoreSource) -> Vec<OsString> {
    let flags = [
        ("journal", &source.journal),
        ("archive", &source.archive),
        ("cluster", &source.cluster),
    ];
    let flag = |(name, value): (&str, &Option<String>)| Some(format!("--{name}={}", value.as_ref()?).into());
    flags.into_iter().filter_map(flag).collect()
}

/// Returns the text for the task's event.
async fn restore_file(job: &TaskContext, path: PathBuf) -> Result<String, Failure> {
    let client = &job.context.client(&job.instance.name)?;
    let restore = || async {
        // Check the whole file first. Otherwise every try with a damaged file would make the journal longer.
        let summary = job.context.on_disk(path.clone(), summarize).await?;
        let server = summary.server.unwrap_or_default();
        check_version(job, &server)?;
        let source_settings = settings::read(job, &path).await?;
        let (holder, grant) = acquire(job, client).await?;
        settings::restore(client, grant.epoch, &source_settings).await?;
        let (end, commands) = append(job, client, &grant, &path).await?;
        // The session names the server that wrote the file. No older server can then take over, and skip values that it can't read.
        let session = Session {
            epoch: grant.epoch,
            run_id: RunId::from_random(job.context.env.random_bytes()),
            at: end,
            server,
        };
        client
            .record_session(&session, REQUEST_TIMEOUT)
            .await
            .map_err(to_failure)?;
        client
            .release(grant.epoch, holder, None, REQUEST_TIMEOUT)
            .await
            .map_err(to_failure)?;
        Ok(commands.outcome())
    };
    let command = command(job, Weight::High, "restore the data")
        .lasting(EXPORT_MAX)
        .once();
    job.run(command, restore).await
}

fn summarize(files: &dyn Files, path: &Path) -> io::Result<Summary> {
    let (file, mut reader) = (files.open(path, Mode::Read)?, RdbReader::new());
    let (mut buffer, mut position) = (vec![0; READ_BYTES], 0);
    while let count @ 1.. = file.read_at(&mut buffer, position)? {
        reader
            .feed_items(&buffer[..count], |_| {})
            .map_err(io::Error::other)?;
        position += count as u64;
    }
    reader.finish().map_err(io::Error::other)
}

fn check_version(job: &TaskContext, server: &str) -> Result<(), Failure> {
    match job.instance.server.options.version {
        Some(declared) if is_older(&declared.to_string(), server) => Err(Failure::Refused(format!(
            "the declared version {declared} is too old for the RDB file to restore, which comes from {server}"
        ))),
        _ => Ok(()),
    }
}

async fn acquire(job: &TaskContext, client: &Client) -> Result<(HolderId, Grant), Failure> {
    let used = || {
        Failure::refused(
            "another writer has already used the journal, so the restore is refused to protect its data",
        )
    };
    let holder = HolderId::new(job.token.task)
        .ok_or_else(|| Failure::transient("internal error: the restore task has no number"))?;
    let before = describe(client).await?;
    if restore_state(&before) == RestoreState::Forbidden {
        return Err(used());
    }
    job.check_lease()?;
    let grant = client
        .acquire(holder, RESTORE_WRITER, LEASE, REQUEST_TIMEOUT)
        .await
        .map_err(to_failure)?;
    if has_had_a_master(&grant.lineage)
        || grant.epoch != before.writer.epoch.map_or(Epoch::FIRST, Epoch::next)
    {
        return Err(Failure::transient(
            "the restore did not begin: another writer took the journal's lease first",
        ));
    }
    job.check_lease()?;
    Ok((holder, grant))
}

/// Appends the commands for the file at `path`. Returns once all are committed, with their end.
async fn append(
    job: &TaskContext,
    client: &Client,
    grant: &Grant,
    path: &Path,
) -> Result<(Offset, Commands), Failure> {
    let env = &job.context.env;
    let mut appender = client.appender(AppendStart {
        epoch: grant.epoch,
        replid: grant.lineage.last().replid,
        start: grant.position.tail,
        chain: grant.position.tail_chain,
    });
    let (mut commands, mut position) = (Commands::new(env.wall()), 0);
    while !commands.is_finished() {
        let read = move |files: &dyn Files, path: &Path| {
            let mut buffer = vec![0; READ_BYTES];
            match files.open(path, Mode::Read)?.read_at(&mut buffer, position)? {
                0 => Err(ErrorKind::UnexpectedEof.into()),
                count => Ok((
                    commands.feed(&buffer[..count]).map_err(io::Error::other)?,
                    commands,
                    position + count as u64,
                )),
            }
        };
        let entries;
        (entries, commands, position) = job.context.on_disk(path.to_owned(), read).await?;
        for entry in entries {
            while !appender.has_space() {
                appender.next().await.map_err(Failure::transient)?;
            }
            appender.push(entry, env.wall());
        }
    }
    while appender.committed() < appender.end() {
        appender.next().await.map_err(Failure::transient)?;
    }
    Ok((appender.end(), commands))
}
