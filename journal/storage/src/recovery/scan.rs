//! Reads a whole data directory. Finds which records its editlogs and patches hold, and which ranges (*gaps*) are missing. A *patch* is a
//! file that replaces a damaged range of an editlog.
//!
//! A scan changes nothing. [`recover`] decides whether a missing range comes from an interrupted write or from corruption.

use super::list_files::{FoundEditlog, find};
use super::recover::{self, EditlogEnd, RecoveryError, TermsAfterGaps};
use crate::files::editlog;
use crate::files::index::{EditlogChanges, LogIds, LogIndex};
use crate::files::layout::Layout;
use crate::files::log_end;
use crate::files::log_start::{self, Beginning};
use crate::files::merged::FoundMergedFile;
use crate::files::metadata::Metadata;
use crate::files::patch::{self, Gap, Patch, Patches};
use crate::files::summary::{self, Summary};
use crate::record::error::OpenError;
use crate::record::format::{Follows, Kind, Position, RECORD_HEADER_BYTES, RecordHeader};
use crate::record::image::Cursor;
use redoubt_env::Env;
use redoubt_env::files::Files;
use redoubt_types::NodeId;
use std::collections::BTreeMap;
use std::path::Path;

/// The result of reading a directory's files without changing them.
pub(crate) struct Scan {
    /// Where the log begins, if it was ever trimmed.
    pub(crate) beginning: Option<Beginning>,
    /// Whether one of the two stored copies of `beginning` is damaged.
    pub(crate) is_beginning_damaged: bool,
    pub(crate) index: LogIndex,
    /// The generation of each patch, and of each editlog up to `last`. A generation is the random number that seeds a file's checksums.
    pub(crate) generations: BTreeMap<u32, u64>,
    /// The ranges that were durable and can't be read, in log order.
    pub(crate) gaps: Vec<Gap>,
    /// The editlogs whose header block is damaged and must be restored.
    pub(crate) damaged_headers: Vec<FoundEditlog>,
    /// Merged files with a damaged table.
    pub(crate) damaged_tables: Vec<FoundMergedFile>,
    /// The locations of the editlogs.
    pub(crate) layout: Layout,
    /// The names of unused files.
    pub(crate) leftovers: Vec<String>,
    /// Whether the file `end` is lost, or one of its two copies is damaged.
    pub(crate) is_end_file_damaged: bool,
    /// The intact patches, oldest first.
    pub(crate) patches: Patches,
    /// The highest number of a patch.
    pub(crate) patch_number: u32,
    /// The editlog in which the log ends. A node creates the next editlog first, and then *seals* the current one with a final record. So
    /// an editlog after `last` exists only if the node crashed between these two steps.
    pub(crate) last: FoundEditlog,
    /// The log's end within that editlog.
    pub(crate) end: Cursor,
    /// Whether the log must continue in a new editlog, because the bytes after the log's end make the rest of `last` unusable.
    pub(crate) cut: bool,
    pub(crate) torn_bytes: u64,
    /// The length of the last editlog's file.
    pub(crate) file_bytes: u32,
    /// The changes that the last editlog makes to the log.
    pub(crate) log: EditlogChanges,
}

impl Scan {
    /// Reads all editlogs except those with a valid summary in `metadata`. Calls `progress` with the size of each file.
    ///
    /// A record after a gap may have an older term than the records before the gap. Terms never decrease along a log, so such a gap must
    /// have contained a truncation, which removed the records with the newer term. If the scan finds the older term only in a later file,
    /// it notes that term for the gap and starts again. The scan terminates, because each restart either notes a term for a gap that had
    /// none, or lowers the term already noted for a gap.
    pub(crate) fn read_directory(
        env: &Env,
        dir: &Path,
        node: NodeId,
        metadata: &dyn Metadata,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Scan, OpenError> {
        let mut later_terms = TermsAfterGaps::new();
        let mut reported = 0;
        loop {
            let mut files_read = 0;
            let mut report_new_file = |bytes| {
                files_read += 1;
                if files_read > reported {
                    reported = files_read;
                    progress(bytes);
                }
            };
            // A pass that finds a later term after a gap notes that term, and gives up. The next pass uses the note.
            let noted_before = later_terms.clone();
            let scan = Self::read_once(env, dir, node, metadata, &mut later_terms, &mut report_new_file);
            if later_terms == noted_before {
                return scan;
            }
        }
    }

    fn read_once(
        env: &Env,
        dir: &Path,
        node: NodeId,
        metadata: &dyn Metadata,
        later_terms: &mut TermsAfterGaps,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Scan, OpenError> {
        let files = &**env.files();
        let (witness, is_end_file_damaged) = log_end::peek(files, dir)?;
        let names = files.list(dir).map_err(OpenError::io("list", dir))?;
        let log_start = log_start::find(files, dir, &names)?;
        let first = log_start.beginning.as_ref().map_or(1, |b| b.editlog);
        let mut directory = find(files, dir, node, witness.as_ref(), first)?;
        directory.leftovers.extend(log_start.leftovers);
        let layout = directory.layout();
        let mut editlogs = directory.editlogs;
        let witness = witness.map_or(Position::default(), |w| w.durable);
        let (mut patches, patch_number) = patch::load(files, dir, node)?;
        patches.remove_before(first);
        // A patch is unused if it is damaged, or if its editlog is trimmed.
        let is_unused = |number: u32| patches.all().iter().all(|patch| patch.number != number);
        let unused = names
            .iter()
            .filter(|name| editlog::patch_number_of(name).is_some_and(is_unused));
        directory.leftovers.extend(unused.cloned());
        // A process that was killed between a write and its sync leaves data only in the page cache. Everything read here counts as durable
        // from now on, so sync it first. Only the last editlog and the seal of the previous editlog can be unsynced, because every earlier
        // seal was synced before a record followed it. Sync the directory too, because the rename of an editlog or a patch may not be
        // durable yet.
        files.sync_dir(dir).map_err(OpenError::io("sync", dir))?;
        for s in editlogs.iter().rev().take(2).filter(|s| !s.is_lost) {
            s.file(files)?
                .sync_and_forget()
                .map_err(OpenError::io("sync", &s.location.path))?;
        }
        let mut index = LogIndex {
            // Let the first editlog begin with a record of any index and term, because the log before that editlog is unknown. The last
            // trimmed record can't be used to check this first record either. A later truncation may have removed the first record from
            // the log, and then the two records may belong to different histories.
            ids: LogIds {
                end: editlogs.first().map_or(0, |s| s.header.next_index),
                ..LogIds::default()
            },
            ..LogIndex::default()
        };
        let patch_generations = patches.all().iter().map(|p| (p.number, p.file_generation));
        let mut generations = BTreeMap::from_iter(patch_generations);
        let mut gaps: Vec<Gap> = Vec::new();
        // The next editlog's bytes, if they were already read to check the previous editlog.
        let mut next_editlog_bytes: Option<Vec<u8>> = None;
        for i in 0..editlogs.len() {
            let found = &editlogs[i];
            let next = editlogs.get(i + 1);
            generations.insert(found.header.editlog, found.header.generation);
            if let Some(next) = next
                && !patches.any_in(found.header.editlog)
                && let Some(summary) = trusted_summary(files, found, next, metadata)
                && index.apply_editlog(&summary.log)
            {
                note_truncation(&mut gaps, summary.log.removes_from);
                note_following_terms(&mut gaps, summary.log.ids.runs.iter().map(|run| run.term));
                continue;
            }
            let bytes = match next_editlog_bytes.take() {
                Some(bytes) => bytes,
                None if next.is_some() => found.read_best_effort(files)?,
                None => found.read(files)?,
            };
            progress(bytes.len() as u64);
            let next_is_last = i + 2 == editlogs.len();
            let next_bytes = match next {
                Some(next) if next_is_last => next.read(files)?,
                _ => Vec::new(),
            };
            let next_image = next.map(|n| n.image(&next_bytes, witness));
            let image = found.image(&bytes, witness);
            let earlier = gaps.len();
            let (records, end) = loop {
                let next = next_image.as_ref();
                match recover::editlog(&image, next, next_is_last, &index, &patches, later_terms) {
                    Ok(recovered) => break recovered,
                    // Continue after the gap, because there may be more gaps, and peers can use the intact records. If the same gap is
                    // found again, its description does not match the log, and the next arm fails the scan.
                    Err(RecoveryError::Rot { gap: Some(gap), .. })
                        if !gaps.iter().any(|g| g.from == gap.from) =>
                    {
                        patches.push(Patch::placeholder_for(&gap));
                        gaps.push(gap);
                    }
                    Err(recovery_error) => {
                        if let RecoveryError::Contradiction { term, .. } = &recovery_error {
                            suspect_last_gap(&gaps, *term, later_terms);
                        }
                        return Err(match gaps.first() {
                            Some(gap) => rot_error(&layout, dir, gap),
                            None => to_open_error(&layout, dir, recovery_error),
                        });
                    }
                }
            };
            let (log, terms) = (records.log, records.terms);
            note_truncation(&mut gaps[..earlier], log.removes_from);
            note_following_terms(&mut gaps[..earlier], terms.iter().map(|(_, term)| *term));
            for gap in &mut gaps[earlier..] {
                let resume_offset = gap.resume.offset;
                let removals = records.truncations.iter().filter(|(at, _)| *at >= resume_offset);
                let from = removals.map(|(_, index)| *index).min();
                let terms = terms.iter().filter(|(at, _)| *at >= resume_offset);
                note_truncation(std::slice::from_mut(gap), from);
                note_following_terms(std::slice::from_mut(gap), terms.map(|(_, term)| *term));
            }
            if !index.apply_editlog(&log) {
                suspect_last_gap(&gaps, log.ids.runs.first().map(|run| run.term), later_terms);
                return Err(OpenError::Contradiction {
                    path: found.location.path.to_path_buf(),
                    what: "its records do not follow those of the previous editlog".to_owned(),
                });
            }
            let EditlogEnd::Last { end, torn_bytes, cut } = end else {
                next_editlog_bytes = next_is_last.then_some(next_bytes);
                continue;
            };
            for (i, gap) in gaps.iter_mut().enumerate() {
                gap.has_earlier_gap = i > 0;
                let trimmed = log_start.beginning.as_ref().map(|b| b.trimmed);
                let before = |i| index.ids.get(i).or(trimmed.filter(|id| id.index == i));
                gap.before = gap.first_wanted().checked_sub(1).and_then(before);
            }
            if let Some(beginning) = &log_start.beginning
                && !index.ids.trim(beginning.trimmed)
                // If there are gaps, skip this check until they are repaired.
                && gaps.is_empty()
            {
                return Err(OpenError::Contradiction {
                    path: dir.to_owned(),
                    what: format!(
                        "the first record after the trimmed editlogs is missing (they ended with record {})",
                        beginning.trimmed.index
                    ),
                });
            }
            // Every trimmed record was committed. This holds even if the trim also removed the record headers that stated the commit.
            let trimmed = log_start.beginning.as_ref().map_or(0, |b| b.trimmed.index + 1);
            index.committed_end = index.committed_end.max(trimmed);
            let merged = directory.merged.into_iter();
            return Ok(Scan {
                beginning: log_start.beginning,
                is_beginning_damaged: log_start.has_damaged_copy,
                index,
                generations,
                gaps,
                damaged_headers: editlogs.iter().filter(|s| s.is_header_damaged).cloned().collect(),
                damaged_tables: merged.filter(FoundMergedFile::has_damaged_table).collect(),
                layout,
                leftovers: directory.leftovers,
                is_end_file_damaged,
                patches,
                patch_number,
                last: editlogs.swap_remove(i),
                end,
                cut,
                torn_bytes,
                file_bytes: bytes.len() as u32,
                log,
            });
        }
        let path = editlog::path_of(dir, first + editlogs.len() as u32);
        Err(OpenError::Missing { path })
    }
}

/// Notes the last of `gaps` as the possible reason why a record of `term` does not continue the log, so that the scan starts again. Notes
/// nothing if an earlier scan has already tried that gap with the same or a lower term.
fn suspect_last_gap(gaps: &[Gap], term: Option<u64>, later_terms: &mut TermsAfterGaps) {
    if let (Some(gap), Some(term)) = (gaps.last(), term) {
        let noted = later_terms.entry(gap.from).or_insert(term);
        *noted = term.min(*noted);
    }
}

/// Notes in each of `gaps` that a later record truncates the log, starting at the index `from`.
fn note_truncation(gaps: &mut [Gap], from: Option<u64>) {
    for gap in gaps {
        gap.removed_from = gap.removed_from.into_iter().chain(from).min();
    }
}

/// Notes that records of these terms follow `gaps`.
fn note_following_terms(gaps: &mut [Gap], terms: impl Iterator<Item = u64> + Clone) {
    for gap in gaps {
        gap.next_term = gap.next_term.or_else(|| terms.clone().next());
        gap.lowest_term = gap.lowest_term.into_iter().chain(terms.clone()).min();
    }
}

pub(crate) fn rot_error(layout: &Layout, dir: &Path, gap: &Gap) -> OpenError {
    OpenError::Rot {
        path: layout.find(dir, gap.from.editlog).path.to_path_buf(),
        segment: gap.from.editlog,
        position: gap.from.offset,
        index: gap.first,
    }
}

/// Returns the summary of a sealed editlog, if it matches the file on disk.
fn trusted_summary(
    files: &dyn Files,
    found: &FoundEditlog,
    next: &FoundEditlog,
    metadata: &dyn Metadata,
) -> Option<Summary> {
    let value = metadata.get(&summary::key(found.header.editlog)).ok()??;
    let mut summary = Summary::decode(&value, found.header.editlog, found.header.generation)?;
    let expected = Position::new(found.header.editlog, summary.end.offset);
    if next.header.follows != Follows::Seal
        || next.header.previous_end != expected
        || next.header.previous_link != summary.end.link
        || summary.sealed.next_generation != next.header.generation
    {
        return None;
    }
    let seal_offset = summary.end.offset.checked_sub(RECORD_HEADER_BYTES)?;
    let at = Position::new(found.header.editlog, seal_offset);
    let mut seal = [0; RECORD_HEADER_BYTES as usize];
    let file = found.file(files).ok()?;
    file.read_at(&mut seal, at.offset.into()).ok()?;
    let (seal, crc) = RecordHeader::decode(&seal, found.header.generation, at)?;
    // The places (the positions of records in the file) are loaded only when a reader needs them.
    summary.log.places.replace_with_placeholder(found.header.editlog);
    (seal.kind == Kind::Seal && crc == summary.end.link).then_some(summary)
}

fn to_open_error(layout: &Layout, dir: &Path, recovery_error: RecoveryError) -> OpenError {
    let path = |editlog| layout.find(dir, editlog).path.to_path_buf();
    match recovery_error {
        RecoveryError::Rot {
            editlog,
            offset,
            index,
            ..
        } => OpenError::Rot {
            path: path(editlog),
            segment: editlog,
            position: offset,
            index,
        },
        RecoveryError::Contradiction {
            editlog,
            description: what,
            ..
        } => OpenError::Contradiction {
            path: path(editlog),
            what,
        },
        RecoveryError::Missing { editlog } => OpenError::Missing {
            path: editlog::path_of(dir, editlog as u32),
        },
    }
}
