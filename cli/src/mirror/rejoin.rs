//! `redoubt mirror rejoin`: saves the writes that only a fenced journal has, and then lets that journal become the mirror (R7).

use super::region::{Region, silence};
use crate::args::Scratch;
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::settings::failure;
use crate::tail::printer::Printer;
use crate::tail::read::{next_event, read_from};
use crate::{output, restore, timestamp};
use redoubt_client::{RegionAction, RegionReading, TailEvent, settings_to_file};
use redoubt_env::files::{File, Files, Mode, if_found};
use redoubt_replay::Moment;
use redoubt_types::{Offset, RegionRole, RegionStatus};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A journal that has just returned learns of the promotion within this time.
const FENCED_WITHIN: Duration = Duration::from_secs(15);

pub(super) async fn run(
    region: &Region,
    path: &Path,
    scratch: Scratch,
    timeout: Duration,
) -> Result<(), Failure> {
    region.read_paired().await?;
    let began = region.env.now();
    let has_new_answer = |status: &RegionStatus| match &status.remote {
        Some(it)
            if status.silence < region.env.now().since(began)
                && (it.rank <= status.own.rank || it.partner.is_none()) =>
        {
            Ok(())
        }
        _ => Err(silence(status).unwrap_or_else(|| "the other region has not answered".to_owned())),
    };
    region
        .wait("a rejoin needs the source", FENCED_WITHIN, has_new_answer)
        .await?;
    let seen = region.read().await?;
    match (seen.status.own.role, seen.status.fork) {
        (RegionRole::Fenced, Some(fork)) => {
            region.check(&seen, RegionAction::RejoinAt(fork)).await?;
            save(region, &seen, fork, path, scratch).await?;
            let has_begun =
                |status: &RegionStatus| matches!(status.own.role, RegionRole::Joining | RegionRole::Mirror);
            region
                .change(&seen, RegionAction::RejoinAt(fork), has_begun)
                .await?;
            output::note(&format!(
                "note: the journal gets the cluster id {}. Its proxies and replays exit, and must start again. Give that id to each \
                 program that has --cluster. If CONFIG SET ran in this region after the cut, restart its servers too",
                seen.journal.cluster.after_rejoins(1)
            ));
        }
        (RegionRole::Fenced, None) => {
            return Err(Failure::failed(
                "the other journal is no longer this journal's source: run `redoubt mirror add` there",
            ));
        }
        (RegionRole::Joining | RegionRole::Mirror, _) => {
            region.say("the journal is not fenced, so this run has saved nothing")
        }
        _ => {
            return Err(Failure::failed(
                "this journal is the source. Run the command with the --endpoints of the fenced region",
            ));
        }
    }
    region
        .wait_until_caught_up("the journal has rejoined its source", timeout)
        .await
}

pub(super) fn beside(path: &Path, suffix: &str) -> PathBuf {
    PathBuf::from(std::ffi::OsString::from_iter([path.as_os_str(), suffix.as_ref()]))
}

async fn save(
    region: &Region,
    seen: &RegionReading,
    fork: Offset,
    path: &Path,
    scratch: Scratch,
) -> Result<(), Failure> {
    let (env, client) = (&region.env, &region.client);
    let beginning = seen.journal.beginning;
    let summary = save_stream(region, seen, fork.max(beginning), path).await?;
    region.say(&format!("{}: {summary}", path.display()));
    if fork < beginning {
        // The name has the time, because an earlier run's file can't be compared.
        let rdb = beside(path, &format!(".{}.rdb", env.wall().ms()));
        region.say(&format!(
            "the earlier unmirrored writes are compacted, so {} gets the whole dataset",
            rdb.display()
        ));
        restore::to_file(env, client, Moment::Tail, &rdb, scratch).await?;
    }
    let settings = client.settings(REQUEST_TIMEOUT).await.map_err(failure)?;
    if !settings.entries.is_empty() {
        let path = beside(path, ".settings");
        let written = SavedFile::open(env.files().as_ref(), &path).and_then(|mut file| {
            file.append(&settings_to_file(&settings))?;
            file.finish()
        });
        written.map_err(Failure::at("write", &path))?;
        region.say(&format!(
            "{}: this journal's users and parameters, for `redoubt settings import`",
            path.display()
        ));
    }
    Ok(())
}

/// Writes every command after `from`, and returns a summary.
async fn save_stream(
    region: &Region,
    seen: &RegionReading,
    from: Offset,
    path: &Path,
) -> Result<String, Failure> {
    let (env, client, failed) = (&region.env, &region.client, &Failure::at("write", path));
    let mut file = SavedFile::open(env.files().as_ref(), path).map_err(failed)?;
    let mut events = client.tail_at_leader(read_from(from, seen.journal.beginning));
    let (mut printer, mut span) = (Printer::lossless(from), None);
    loop {
        let entry = match next_event(env, client, &mut events, false).await? {
            TailEvent::Entry(entry) => entry,
            TailEvent::End => break,
            _ => continue,
        };
        let lines = printer
            .format_entry(&entry)
            .map_err(|e| Failure::failed(e.to_string()))?;
        if let Some(skipped) = printer.take_note() {
            return Err(Failure::failed(format!(
                "can't save all writes, so nothing was changed: {skipped}"
            )));
        }
        if !lines.is_empty() {
            span.get_or_insert((entry.captured, entry.captured)).1 = entry.captured;
            file.append(lines.as_bytes()).map_err(failed)?;
        }
    }
    file.finish().map_err(failed)?;
    Ok(match printer.first_txid().zip(span) {
        None => "the journal's log has no transaction that the source lacks".to_owned(),
        Some((first, (since, until))) => format!(
            "the transactions that the source lacks, txid {first} to {}, written from {} to {}",
            seen.status.own.transactions,
            timestamp::format(since),
            timestamp::format(until)
        ),
    })
}

/// A file that an interrupted run may have begun. Its bytes are compared, and never overwritten.
struct SavedFile<'a> {
    files: &'a dyn Files,
    path: &'a Path,
    file: Arc<dyn File>,
    existing: u64,
    at: u64,
}

fn other_content() -> io::Error {
    io::Error::other("the file exists with other content, so choose another name")
}

impl<'a> SavedFile<'a> {
    fn open(files: &'a dyn Files, path: &'a Path) -> io::Result<Self> {
        let file = match if_found(files.open(path, Mode::Write))? {
            Some(file) => file,
            None => files.open(path, Mode::CreateNew)?,
        };
        Ok(SavedFile {
            files,
            path,
            existing: file.len()?,
            file,
            at: 0,
        })
    }

    fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        let mut found = vec![0; self.existing.saturating_sub(self.at).min(bytes.len() as u64) as usize];
        if self.file.read_at(&mut found, self.at)? < found.len() {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        let new = bytes.strip_prefix(&found[..]).ok_or_else(other_content)?;
        self.file
            .write_at(&[IoSlice::new(new)], self.at + found.len() as u64)?;
        self.at += bytes.len() as u64;
        Ok(())
    }

    fn finish(self) -> io::Result<()> {
        if self.file.len()? != self.at {
            return Err(other_content());
        }
        self.file.sync_data()?;
        self.files.sync_dir(restore::directory_of(self.path))
    }
}
