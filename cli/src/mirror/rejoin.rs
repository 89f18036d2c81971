//! `redoubt mirror rejoin`: saves the writes that only a fenced journal has, and then lets that journal become the mirror (R7).

use super::lost_settings;
use super::region::{Region, silence};
use crate::args::Scratch;
use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::tail::printer::Printer;
use crate::tail::read::{next_event, read_from};
use crate::{output, restore, timestamp};
use redoubt_client::{RegionAction, RegionReading, TailEvent, settings_to_file};
use redoubt_env::files::{File, Files, Mode, if_found};
use redoubt_replay::Moment;
use redoubt_resp::stream::Command;
use redoubt_shards::{SlotRecord, slot_of};
use redoubt_types::{Offset, RegionRole, RegionStatus, Settings};
use std::io::{self, IoSlice};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

/// A journal that has just returned learns of the promotion within this time.
const FENCED_WITHIN: Duration = Duration::from_secs(15);
const IS_REMOVED: &str =
    "the other journal is no longer this journal's source: run `redoubt mirror add` there";
const IS_SOURCE: &str =
    "this journal is the source. Run the command with the --endpoints of the fenced region";
const NEEDS_CONSENT: &str = "nothing was changed: this journal does not follow the other region, and may have writes that it lacks. To save \
                             them, and to replace this journal's data by that region's, use --give-up";

/// Waits until the leader has read the other journal again, and has taken the role that follows from that reading.
async fn wait_for_source(region: &Region) -> Result<(), Failure> {
    let began = region.env.now();
    let has_new_answer = |status: &RegionStatus| match &status.remote {
        Some(it)
            if status.silence < region.env.now().since(began)
                && (it.rank <= status.own.rank || !it.role.leads()) =>
        {
            Ok(())
        }
        _ => Err(silence(status).unwrap_or_else(|| "the other region has not answered".to_owned())),
    };
    region
        .wait("a rejoin needs the source", FENCED_WITHIN, has_new_answer)
        .await
}

/// Returns the fork that the leader accepts. Its check compares the chains, and may find an earlier fork than the status has named.
async fn checked_fork(region: &Region, seen: &RegionReading, fork: Offset) -> Result<Offset, Failure> {
    let Err(refusal) = region.check(seen, RegionAction::RejoinAt(fork)).await else {
        return Ok(fork);
    };
    let earlier = region
        .read()
        .await?
        .status
        .fork
        .filter(|it| *it < fork)
        .ok_or(refusal)?;
    region.check(seen, RegionAction::RejoinAt(earlier)).await?;
    region.say("warning: both regions have written under one replication id, so the file may also get writes that the source has");
    Ok(earlier)
}

pub(super) async fn run(
    region: &Region,
    path: &Path,
    give_up: bool,
    scratch: Scratch,
    timeout: Duration,
) -> Result<(), Failure> {
    let seen = region.read().await?;
    let has_other_source = seen
        .status
        .relative
        .as_ref()
        .is_some_and(|it| it.role == RegionRole::Source);
    if give_up {
        // The region stops serving before its writes are saved.
        SavedFile::open(region.env.files().as_ref(), path).map_err(Failure::at("write", path))?;
        let has_stopped = |status: &RegionStatus| status.own.role != RegionRole::Source;
        region.change(&seen, RegionAction::GiveUp, has_stopped).await?;
    } else if has_other_source {
        return Err(Failure::failed(NEEDS_CONSENT));
    }
    region.read_paired().await?;
    wait_for_source(region).await?;
    let (seen, former) = (region.read().await?, settings_of(region).await?);
    let is_removed = seen.status.remote.as_ref().is_some_and(|it| it.partner.is_none());
    match (seen.status.own.role, seen.status.fork) {
        (RegionRole::Fenced, Some(fork)) => {
            let fork = checked_fork(region, &seen, fork).await?;
            save_writes(region, &seen, fork, path, scratch).await?;
            save_settings(region, &former, path)?;
            let has_begun =
                |status: &RegionStatus| matches!(status.own.role, RegionRole::Joining | RegionRole::Mirror);
            region
                .change(&seen, RegionAction::RejoinAt(fork), has_begun)
                .await?;
            output::note(&format!(
                "note: journal {} gets the cluster id {}. Restart each program that has --cluster with that id. The other proxies and \
                 replays exit, and must start again",
                region.client.journal(),
                seen.journal.cluster.after_rejoins(1)
            ));
        }
        (RegionRole::Mirror, _) if seen.status.has_diverged => return Err(Failure::failed(NEEDS_CONSENT)),
        (RegionRole::Fenced | RegionRole::Joining | RegionRole::Mirror, _) if is_removed => {
            return Err(Failure::failed(IS_REMOVED));
        }
        (RegionRole::Joining | RegionRole::Mirror, _) => {
            region.say("the journal is not fenced, so this run has saved nothing")
        }
        (RegionRole::Source, _) if seen.status.rival.is_some() => return Err(Failure::failed(NEEDS_CONSENT)),
        (RegionRole::Source, _) => return Err(Failure::failed(IS_SOURCE)),
        (role, _) => {
            return Err(Failure::failed(format!(
                "this journal's role is {role}, and the other journal is not its source: see `redoubt health`"
            )));
        }
    }
    let rejoined = match is_removed {
        true => {
            region.say("the writes are saved. This journal becomes the mirror once you run `redoubt mirror add` in the other region");
            Ok(())
        }
        false => {
            region
                .wait_until_caught_up("the journal has rejoined its source", timeout)
                .await
        }
    };
    let copied = match rejoined.is_ok() && !timeout.is_zero() && !is_removed {
        // The first client knows only the former cluster id.
        true => Some(
            settings_of(&region.of_journal(region.client.journal()))
                .await?
                .entries,
        ),
        false => None,
    };
    for warning in lost_settings::warnings(&former.entries, copied.as_deref()) {
        output::note(&format!("warning: {warning}"));
    }
    rejoined
}

async fn settings_of(region: &Region) -> Result<Settings, Failure> {
    region
        .client
        .settings(REQUEST_TIMEOUT)
        .await
        .map_err(Failure::from)
}

pub(super) fn beside(path: &Path, suffix: &str) -> PathBuf {
    PathBuf::from(std::ffi::OsString::from_iter([path.as_os_str(), suffix.as_ref()]))
}

async fn save_writes(
    region: &Region,
    seen: &RegionReading,
    fork: Offset,
    path: &Path,
    scratch: Scratch,
) -> Result<(), Failure> {
    let (env, client) = (&region.env, &region.client);
    let beginning = seen.journal.beginning;
    let (from, mut has_moves) = (fork.max(beginning), false);
    let of_clients = |at, command: &Command<'_>| {
        let is_moved = is_of_move(&seen.slots, at, command);
        has_moves |= is_moved;
        !is_moved && !["PING", "REPLCONF", "SELECT"].iter().any(|name| command.is(name))
    };
    region.say(&match save_stream(region, seen, from, path, of_clients).await? {
        Some(span) => format!("{}: the writes that the source lacks, {span}", path.display()),
        None => format!(
            "{}: the journal's log has no write that the source lacks",
            path.display()
        ),
    });
    if has_moves {
        let path = beside(path, ".moves");
        save_stream(region, seen, from, &path, |at, command| {
            is_of_move(&seen.slots, at, command)
        })
        .await?;
        region.say(&format!(
            "{}: the commands that have moved keys between shards. Don't repeat them",
            path.display()
        ));
    }
    if from < seen.slots.transfers_from {
        region.say(&format!(
            "warning: before offset {}, a RESTORE or UNLINK may belong to a move",
            seen.slots.transfers_from
        ));
    }
    // The shard that has given those slots away may have compacted their unmirrored writes, and its dataset lacks their keys.
    let mut transfers = seen.slots.transfers.iter().filter(|it| it.offset >= fork);
    let has_gained_slots =
        fork < seen.slots.transfers_from || transfers.any(|it| !(&it.slots & &seen.slots.slots).is_empty());
    if fork < beginning || has_gained_slots {
        let why = if has_gained_slots {
            "slots have moved here"
        } else {
            "the earlier unmirrored writes are compacted"
        };
        // The name has the time, because an earlier run's file can't be compared.
        let rdb = beside(path, &format!(".{}.rdb", env.wall().ms()));
        region.say(&format!("{why}, so {} gets the whole dataset", rdb.display()));
        restore::to_file(env, client, Moment::Tail, &rdb, scratch).await?;
    }
    Ok(())
}

fn save_settings(region: &Region, settings: &Settings, path: &Path) -> Result<(), Failure> {
    if !settings.entries.is_empty() {
        let path = beside(path, ".settings");
        let written = SavedFile::open(region.env.files().as_ref(), &path).and_then(|mut file| {
            file.append(&settings_to_file(settings))?;
            file.finish()
        });
        written.map_err(Failure::at("write", &path))?;
        region.say(&format!(
            "{}: this journal's users and parameters. Don't import them at the source, because that would undo its later changes",
            path.display()
        ));
    }
    Ok(())
}

/// Whether a move has written the command at the offset `at`. No client writes to a slot that the shard does not own at that time.
fn is_of_move(record: &SlotRecord, at: Offset, command: &Command<'_>) -> bool {
    let is_foreign = |slot| {
        let later = record
            .transfers
            .iter()
            .filter(|it| it.offset > at && it.slots.contains(slot));
        record.slots.contains(slot) == (later.count() % 2 == 1)
    };
    let is_known = record.generation > 0 && at >= record.transfers_from;
    is_known
        && ["RESTORE", "UNLINK", "DEL"].iter().any(|name| command.is(name))
        && command.args.get(1).is_some_and(|key| is_foreign(slot_of(key)))
}

/// Writes the commands after `from` that `is_wanted` accepts, and describes their span.
async fn save_stream(
    region: &Region,
    seen: &RegionReading,
    from: Offset,
    path: &Path,
    mut is_wanted: impl FnMut(Offset, &Command<'_>) -> bool,
) -> Result<Option<String>, Failure> {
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
            .format_where(&entry, |txid, at, command| {
                let (is_saved, last) = (is_wanted(at, command), (txid, entry.captured));
                if is_saved {
                    span.get_or_insert((last, last)).1 = last;
                }
                is_saved
            })
            .map_err(|e| Failure::failed(e.to_string()))?;
        if let Some(skipped) = printer.take_note() {
            return Err(Failure::failed(format!(
                "can't save all writes, so nothing was changed: {skipped}"
            )));
        }
        if !lines.is_empty() {
            file.append(lines.as_bytes()).map_err(failed)?;
        }
    }
    file.finish().map_err(failed)?;
    Ok(span.map(|((first, since), (last, until))| {
        let [since, until] = [since, until].map(timestamp::format);
        format!("txid {first} to {last}, written from {since} to {until}")
    }))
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
