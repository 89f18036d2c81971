//! Reads a whole data directory. Finds which records its editlogs and patches hold, and which ranges (*gaps*) are missing.
//!
//! A scan changes nothing. [`recover`] decides whether a missing range comes from an interrupted write or from corruption.

use super::found::{Found, find};
use super::recover::{self, End, Judged, Learnt, Verdict};
use crate::files::beginning::{self, Beginning};
use crate::files::end;
use crate::files::file;
use crate::files::index::{LogIds, LogIndex, SegmentLog};
use crate::files::layout::Layout;
use crate::files::merged;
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
    /// Whether one of the beginning's two copies is damaged.
    pub(crate) beginning_is_spoilt: bool,
    pub(crate) index: LogIndex,
    /// The generations of the patches, and of the editlogs up to the last used one.
    pub(crate) generations: BTreeMap<u32, u64>,
    /// The ranges that were durable and can't be read, in log order.
    pub(crate) gaps: Vec<Gap>,
    /// The editlogs whose header block is damaged and must be restored.
    pub(crate) spoilt: Vec<Found>,
    /// Merged files with a damaged table.
    pub(crate) spoilt_merged: Vec<merged::Found>,
    /// The locations of the editlogs.
    pub(crate) layout: Layout,
    /// The names of unused files.
    pub(crate) leftovers: Vec<String>,
    /// Whether the file `end` is lost, or one of its two copies is damaged.
    pub(crate) end_is_spoilt: bool,
    /// The intact patches, oldest first.
    pub(crate) patches: Patches,
    /// The highest number of a patch.
    pub(crate) patch_number: u32,
    /// The editlog in which the log ends. A later editlog exists only if a crash came between its creation and the seal of this one.
    pub(crate) last: Found,
    /// The log's end within that editlog.
    pub(crate) end: Cursor,
    /// Whether the log must continue in a new editlog, because of the bytes after its end in this one.
    pub(crate) cut: bool,
    pub(crate) torn_bytes: u64,
    /// The length of the last editlog's file.
    pub(crate) file_bytes: u32,
    /// The changes that the last editlog makes to the log.
    pub(crate) log: SegmentLog,
}

impl Scan {
    /// Reads all editlogs except those with a valid summary in `metadata`. Calls `progress` with the size of each file.
    ///
    /// A record after a gap may have an older term than the records before the gap. The gap then contained a truncation of those records.
    /// If only a later file reveals this, the scan notes the term and starts again. Each restart lowers a noted term, so the scan
    /// terminates.
    pub(crate) fn of(
        env: &Env,
        dir: &Path,
        node: NodeId,
        metadata: &dyn Metadata,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Scan, OpenError> {
        let mut learnt = Learnt::new();
        let mut told = 0;
        loop {
            let mut reached = 0;
            let mut further = |bytes| {
                reached += 1;
                if reached > told {
                    told = reached;
                    progress(bytes);
                }
            };
            let (gap, term) = match Self::with(env, dir, node, metadata, &learnt, &mut further) {
                Ok(scan) => return Ok(scan),
                Err(Refused { error, misfit }) => misfit.ok_or(error)?,
            };
            learnt.insert(gap, term);
        }
    }

    fn with(
        env: &Env,
        dir: &Path,
        node: NodeId,
        metadata: &dyn Metadata,
        learnt: &Learnt,
        progress: &mut dyn FnMut(u64),
    ) -> Result<Scan, Refused> {
        let files = &**env.files();
        let (witness, end_is_spoilt) = end::peek(files, dir)?;
        let names = files.list(dir).map_err(OpenError::io("list", dir))?;
        let told = beginning::find(files, dir, &names)?;
        let first = told.beginning.as_ref().map_or(1, |b| b.segment);
        let mut directory = find(files, dir, node, witness.as_ref(), first)?;
        directory.leftovers.extend(told.leftovers);
        let layout = directory.layout();
        let mut segments = directory.segments;
        let witness = witness.map_or(Position::default(), |w| w.durable);
        let (mut patches, patch_number) = patch::load(files, dir, node)?;
        let stale = patches.take_before(first).into_iter();
        let stale =
            stale.filter_map(|p| Some(file::path_of(dir, p.number).file_name()?.to_str()?.to_owned()));
        directory.leftovers.extend(stale);
        // A process that was killed between a write and its sync leaves data only in the page cache. Everything read here counts as durable
        // from now on, so sync it first. Only the last editlog and the seal of the previous editlog can be unsynced, because every earlier
        // seal was synced before a record followed it. Sync the directory too, because the rename of an editlog or a patch may not be
        // durable yet.
        files.sync_dir(dir).map_err(OpenError::io("sync", dir))?;
        for s in segments.iter().rev().take(2).filter(|s| !s.is_lost) {
            s.file(files)?
                .sync_data()
                .map_err(OpenError::io("sync", &s.lies.path))?;
        }
        let mut index = LogIndex {
            // Accept any first record in the first file. The earlier log is unknown, and that record may have been truncated later.
            ids: LogIds {
                end: segments.first().map_or(0, |s| s.header.next_index),
                ..LogIds::default()
            },
            ..LogIndex::default()
        };
        let mut generations: BTreeMap<_, _> = patches
            .all()
            .iter()
            .map(|p| (p.number, p.file_generation))
            .collect();
        let mut gaps: Vec<Gap> = Vec::new();
        // The next editlog's bytes, if they were already read to check the previous editlog.
        let mut ahead: Option<Vec<u8>> = None;
        for i in 0..segments.len() {
            let found = &segments[i];
            let next = segments.get(i + 1);
            generations.insert(found.header.segment, found.header.generation);
            if let Some(next) = next
                && !patches.any_in(found.header.segment)
                && let Some(summary) = trusted_summary(files, found, next, metadata)
                && index.absorb(&summary.log)
            {
                removed(&mut gaps, summary.log.removes_from);
                followed(&mut gaps, summary.log.ids.runs.iter().map(|run| run.term));
                continue;
            }
            let bytes = match ahead.take() {
                Some(bytes) => bytes,
                None if next.is_some() => found.read_what_can_be(files)?,
                None => found.read(files)?,
            };
            progress(bytes.len() as u64);
            let next_is_last = i + 2 == segments.len();
            let next_bytes = match next {
                Some(next) if next_is_last => next.read(files)?,
                _ => Vec::new(),
            };
            let next_image = next.map(|n| n.image(&next_bytes, witness));
            let image = found.image(&bytes, witness);
            let earlier = gaps.len();
            let judged = loop {
                let next = next_image.as_ref();
                match recover::segment(&image, next, next_is_last, &index, &patches, learnt) {
                    Ok(judged) => break judged,
                    // Continue after the gap, because there may be more gaps, and peers can use the intact records. If the same gap is
                    // found again, its description does not match the log, and the next arm fails the scan.
                    Err(Verdict::Rot { gap: Some(gap), .. }) if !gaps.iter().any(|g| g.from == gap.from) => {
                        patches.push(Patch::of_gap(&gap));
                        gaps.push(gap);
                    }
                    Err(verdict) => {
                        let term = match &verdict {
                            Verdict::Contradiction { term, .. } => *term,
                            _ => None,
                        };
                        let error = gaps
                            .first()
                            .map_or_else(|| refusal(&layout, dir, verdict), |g| rotten(&layout, dir, g));
                        return Err(Refused::because_of(error, &gaps, term, learnt));
                    }
                }
            };
            let Judged {
                log,
                end,
                removals,
                terms,
            } = judged;
            removed(&mut gaps[..earlier], log.removes_from);
            followed(&mut gaps[..earlier], terms.iter().map(|(_, term)| *term));
            for gap in &mut gaps[earlier..] {
                let behind = gap.resume.offset;
                let removals = removals.iter().filter(|(at, _)| *at >= behind);
                let from = removals.map(|(_, index)| *index).min();
                let terms = terms.iter().filter(|(at, _)| *at >= behind);
                removed(std::slice::from_mut(gap), from);
                followed(std::slice::from_mut(gap), terms.map(|(_, term)| *term));
            }
            if !index.absorb(&log) {
                let error = OpenError::Contradiction {
                    path: found.lies.path.to_path_buf(),
                    what: "its records do not follow those of the segment before".to_owned(),
                };
                let term = log.ids.runs.first().map(|run| run.term);
                return Err(Refused::because_of(error, &gaps, term, learnt));
            }
            let End::Last { end, torn_bytes, cut } = end else {
                ahead = next_is_last.then_some(next_bytes);
                continue;
            };
            for (i, gap) in gaps.iter_mut().enumerate() {
                gap.behind_another = i > 0;
                let trimmed = told.beginning.as_ref().map(|b| b.trimmed);
                let before = |i| index.ids.get(i).or(trimmed.filter(|id| id.index == i));
                gap.before = gap.first_wanted().checked_sub(1).and_then(before);
            }
            if let Some(beginning) = &told.beginning
                && !index.ids.trim(beginning.trimmed)
                // If there are gaps, skip this check until they are repaired.
                && gaps.is_empty()
            {
                return Err(OpenError::Contradiction {
                    path: dir.to_owned(),
                    what: format!(
                        "its log does not go on behind record {}, up to which it was trimmed",
                        beginning.trimmed.index
                    ),
                }
                .into());
            }
            // Every trimmed record was committed, even if the headers that stated the commit are trimmed too.
            let trimmed = told.beginning.as_ref().map_or(0, |b| b.trimmed.index + 1);
            index.committed_end = index.committed_end.max(trimmed);
            return Ok(Scan {
                beginning: told.beginning,
                beginning_is_spoilt: told.is_spoilt,
                index,
                generations,
                gaps,
                spoilt: segments.iter().filter(|s| s.is_spoilt).cloned().collect(),
                spoilt_merged: directory
                    .merged
                    .into_iter()
                    .filter(merged::Found::is_spoilt)
                    .collect(),
                layout,
                leftovers: directory.leftovers,
                end_is_spoilt,
                patches,
                patch_number,
                last: segments.swap_remove(i),
                end,
                cut,
                torn_bytes,
                file_bytes: bytes.len() as u32,
                log,
            });
        }
        Err(OpenError::Missing {
            path: file::path_of(dir, first + segments.len() as u32),
        }
        .into())
    }
}

/// The reason why a scan ended early.
struct Refused {
    error: OpenError,
    /// The gap that may explain the error, and the term of a record after it.
    misfit: Option<(Position, u64)>,
}

impl From<OpenError> for Refused {
    fn from(error: OpenError) -> Self {
        Refused { error, misfit: None }
    }
}

impl Refused {
    /// Blames the last of `gaps` for a record of `term` that does not continue the log, unless an earlier scan has already tried that.
    fn because_of(error: OpenError, gaps: &[Gap], term: Option<u64>, learnt: &Learnt) -> Refused {
        let misfit = gaps.last().map(|gap| gap.from).zip(term);
        Refused {
            error,
            misfit: misfit.filter(|(gap, term)| learnt.get(gap).is_none_or(|known| term < known)),
        }
    }
}

/// Notes in each of `gaps` that a later record truncates the log, starting at the index `from`.
fn removed(gaps: &mut [Gap], from: Option<u64>) {
    for gap in gaps {
        gap.removed_from = gap.removed_from.into_iter().chain(from).min();
    }
}

/// Notes that records of these terms follow `gaps`.
fn followed(gaps: &mut [Gap], terms: impl Iterator<Item = u64> + Clone) {
    for gap in gaps {
        gap.next_term = gap.next_term.or_else(|| terms.clone().next());
        gap.lowest_term = gap.lowest_term.into_iter().chain(terms.clone()).min();
    }
}

pub(crate) fn rotten(layout: &Layout, dir: &Path, gap: &Gap) -> OpenError {
    OpenError::Rot {
        path: layout.find(dir, gap.from.segment).path.to_path_buf(),
        segment: gap.from.segment,
        position: gap.from.offset,
        index: gap.first,
    }
}

/// Returns the summary of a sealed editlog, if it matches the file on disk.
fn trusted_summary(
    files: &dyn Files,
    found: &Found,
    next: &Found,
    metadata: &dyn Metadata,
) -> Option<Summary> {
    let value = metadata.get(&summary::key(found.header.segment)).ok()??;
    let mut summary = Summary::decode(&value, found.header.segment, found.header.generation)?;
    let expected = Position {
        segment: found.header.segment,
        offset: summary.end.offset,
    };
    if next.header.follows != Follows::Seal
        || next.header.previous_end != expected
        || next.header.previous_link != summary.end.link
        || summary.sealed.next_generation != next.header.generation
    {
        return None;
    }
    let at = Position {
        offset: summary.end.offset.checked_sub(RECORD_HEADER_BYTES)?,
        ..expected
    };
    let mut seal = [0; RECORD_HEADER_BYTES as usize];
    found
        .file(files)
        .ok()?
        .read_at(&mut seal, at.offset.into())
        .ok()?;
    let (seal, crc) = RecordHeader::decode(&seal, found.header.generation, at)?;
    // The places are loaded on demand, when a reader needs them.
    summary.log.places.fold(found.header.segment);
    (seal.kind == Kind::Seal && crc == summary.end.link).then_some(summary)
}

fn refusal(layout: &Layout, dir: &Path, verdict: Verdict) -> OpenError {
    let path = |segment| layout.find(dir, segment).path.to_path_buf();
    match verdict {
        Verdict::Rot {
            segment,
            offset,
            index,
            ..
        } => OpenError::Rot {
            path: path(segment),
            segment,
            position: offset,
            index,
        },
        Verdict::Contradiction { segment, what, .. } => OpenError::Contradiction {
            path: path(segment),
            what,
        },
        Verdict::Missing { segment } => OpenError::Missing {
            path: file::path_of(dir, segment as u32),
        },
    }
}
