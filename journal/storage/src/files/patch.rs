//! Stores patches. A patch holds the records that a repair fetched to replace corrupt records.
//!
//! No byte of an editlog (a file of the log) is written twice, so a damaged range (a *gap*) stays damaged even after its repair. The patch
//! is a separate file. It holds the gap's records, the position in the editlog where reading stops, and the position where reading resumes.
//! A patch exists whole or not at all, and fits only one place in one editlog. A patch has the same format as an editlog, so one reader
//! handles both. The number of a patch has its highest bit set.
//!
//! A damaged patch is ignored. Its gap then needs a repair again, which writes a new patch.

use super::editlog::{self, PATCH_BIT};
use crate::record::error::{Failure, OpenError};
use crate::record::format::{
    EDITLOG_HEADER_BYTES, EditlogHeader, Follows, Kind, Position, RECORD_HEADER_BYTES, RecordHeader, checksum,
};
use crate::record::image::{Cursor, EditlogImage, record_at};
use crate::record::types::{LogId, LogRecord, RecordKind};
use redoubt_env::files::{Files, Mode};
use redoubt_types::NodeId;
use std::collections::BTreeMap;
use std::io::IoSlice;
use std::path::Path;

/// The leader id of a filler: a blank record that takes the index of a truncated record. No node wrote a filler, so it must never be
/// served.
pub const FILLER_LEADER: u64 = u64::MAX;
/// The leader id that marks a record as missing.
pub(crate) const MISSING_LEADER: u64 = u64::MAX - 1;

/// An unreadable range of an editlog, with the facts that its repair needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Gap {
    /// The position where reading stopped. Each record stores a *link*, which is the checksum of the preceding record. `from_link` is the
    /// link that the record at this position should have had.
    pub(crate) from: Position,
    pub(crate) from_link: u32,
    /// The position in the same editlog where reading resumes, and the link of the record there.
    pub(crate) resume: Cursor,
    /// The editlog's generation.
    pub(crate) generation: u64,
    /// If the gap began with a truncation, the first index that the truncation removed.
    pub(crate) removes_from: Option<u64>,
    /// The id of the last record before the gap.
    pub(crate) last: Option<LogId>,
    /// The first missing index.
    pub(crate) first: u64,
    /// The index after the last missing record. It is `None` if only marks follow the gap. Marks hold no log entry, so they do not reveal
    /// this index.
    pub(crate) end: Option<u64>,
    /// The committed end according to the records before the gap.
    pub(crate) committed_end: u64,
    /// The term of the first record that was written after the gap. That record may be in any editlog, and a later truncation may have
    /// removed it.
    pub(crate) next_term: Option<u64>,
    /// The lowest term of all records that were written after the gap.
    pub(crate) lowest_term: Option<u64>,
    /// If the log was truncated after the gap's records were written, the first index that the truncation removed.
    pub(crate) removed_from: Option<u64>,
    /// The id of the record before [`Gap::first_wanted`].
    pub(crate) before: Option<LogId>,
    /// Whether the log has an earlier gap.
    pub(crate) has_earlier_gap: bool,
    /// Whether the gap's length is unknown, because the file is lost or may have lost its end.
    pub(crate) cut_short: bool,
}

impl Gap {
    /// Returns the maximum number of records that fit in the gap.
    pub(crate) fn record_capacity(&self) -> u64 {
        u64::from(self.resume.offset.saturating_sub(self.from.offset) / RECORD_HEADER_BYTES)
    }

    /// Returns where the gap begins: the editlog's number and the byte offset in it.
    pub fn place(&self) -> (u32, u32) {
        (self.from.editlog, self.from.offset)
    }

    /// Returns the first index to fetch from a peer. No earlier record is missing, but the gap may have contained a truncation of earlier
    /// records. To detect such a truncation, the caller must check that the peer's record before this index is [`Gap::before`].
    pub fn first_wanted(&self) -> u64 {
        self.removed_from.map_or(self.first, |r| r.min(self.first))
    }

    /// Returns the index after the last record to fetch. If the number of missing records is unknown, the fetch covers as many records as
    /// could fit in the gap, but stops at the current `committed_end`.
    pub fn end_wanted(&self, committed_end: impl FnOnce() -> u64) -> u64 {
        let end = self.end.unwrap_or_else(|| {
            let capacity = match self.cut_short {
                true => u64::MAX,
                false => self.record_capacity(),
            };
            committed_end()
                .min(self.first.saturating_add(capacity))
                .max(self.first)
        });
        self.removed_from
            .map_or(end, |r| r.min(end))
            .max(self.first_wanted())
    }

    /// Returns text for a message, which describes the damaged editlog and the missing records. The text names no file, because the editlog
    /// may be part of a merged file.
    pub fn describe(&self) -> String {
        let records = match self.end {
            Some(end) if end == self.first => {
                "no record is missing, but uncommitted records that were discarded may reappear".to_owned()
            }
            Some(end) if end == self.first + 1 => format!("record {} can't be read", self.first),
            Some(end) => format!("records {} to {} can't be read", self.first, end - 1),
            None => format!(
                "no record after record {} can be read",
                self.first.saturating_sub(1)
            ),
        };
        format!(
            "editlog {} is damaged at byte {}: {records}",
            self.from.editlog, self.from.offset
        )
    }

    /// Whether the gap runs to the end of a file that may have been shortened. In that case, the only limit on the gap's length is the
    /// maximum file size.
    pub fn is_cut_short(&self) -> bool {
        self.cut_short
    }

    /// Whether the number of missing records is unknown to this node. Only a quorum can then determine that number.
    pub fn is_open_ended(&self) -> bool {
        self.end.is_none()
    }

    /// Returns the id of the record before [`Gap::first_wanted`], or `None` at the log's beginning.
    pub fn before(&self) -> Option<LogId> {
        self.before
    }

    /// Whether [`Gap::stepped_back`] is allowed. The call is forbidden while an earlier gap is not yet repaired. The earlier gap may have
    /// contained a truncation. Such a truncation could explain why the records before this gap differ from the peer's records.
    pub fn may_step_back(&self) -> bool {
        !self.has_earlier_gap
    }

    /// Returns this gap, extended back to `index`. At that index, this node's record differs from the committed record. `term` is the
    /// committed record's term, and `before` is the record before `index`.
    ///
    /// The difference means that a truncation removed this node's records from `index` on. [`Gap::is_later`] decides when that happened. If
    /// it returns true for `term`, the truncation happened after the gap's records were written. Otherwise the gap itself began with the
    /// truncation.
    #[must_use]
    pub fn stepped_back(mut self, index: u64, term: u64, before: Option<LogId>) -> Gap {
        if self.is_later(term) {
            self.removed_from = Some(index);
        } else {
            (self.first, self.removes_from, self.last) = (index, Some(index), before);
        }
        self.before = before;
        self
    }

    /// Whether this node must have truncated its log at a later time than it wrote the gap's records. `term` is the term of a committed
    /// record. If the result is true, the truncation removed the local records from the committed record's index on.
    ///
    /// The proof needs a local record that was written after the gap and has a lower term than `term`. The local record's index is at least
    /// the committed record's index. Terms never fall within a log, so a log can't hold both records at once. For example, a committed
    /// record with index 10 and term 5 can't be followed by a local record with index 12 and term 4. The local record must therefore have
    /// been removed by a truncation after the gap.
    pub fn is_later(&self, term: u64) -> bool {
        self.lowest_term.is_some_and(|lowest| term > lowest)
    }

    /// Returns this gap, updated to say that a later truncation removed the missing records from `index` on.
    #[must_use]
    pub fn removed_from(mut self, index: u64) -> Gap {
        self.removed_from = self.removed_from.into_iter().chain([index]).min();
        self
    }

    /// Returns this gap with the `removed_from` of `other`, so that both gaps describe the same later truncation.
    #[must_use]
    pub fn removed_as(mut self, other: &Gap) -> Gap {
        self.removed_from = other.removed_from;
        self
    }

    /// Whether the record before this gap is missing too. In that case, another gap must be repaired first.
    pub fn waits(&self) -> bool {
        self.before.is_some_and(|id| id.leader == MISSING_LEADER)
    }

    /// If the records on both sides of the gap have the same term, returns that term. All missing records then have that term too.
    ///
    /// A log that has a later record of a term also has all earlier records of that term. So the gap held no truncation and no record of
    /// another term. Any node can then supply a missing record: a record with the same term and index is the right one, even if it is not
    /// committed.
    pub fn term(&self) -> Option<u64> {
        let before = self.before.map(|id| id.term);
        before.filter(|term| self.next_term == Some(*term) && self.removed_from.is_none())
    }
}

/// The contents of a patch.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Patch {
    pub(crate) number: u32,
    /// The generation of the patch's own file.
    pub(crate) file_generation: u64,
    pub(crate) from: Position,
    pub(crate) from_link: u32,
    pub(crate) resume: Cursor,
    /// The generation of the patched editlog.
    pub(crate) generation: u64,
    /// If the patch begins with a truncation, the first index that the truncation removes.
    pub(crate) removes_from: Option<u64>,
    /// The records, with their positions in the patch's file. A record that is still missing has no position.
    pub(crate) records: Vec<(LogId, Option<Position>)>,
}

impl Patch {
    /// Returns a placeholder patch for `gap`, which is not yet repaired. The ids in the placeholder belong to no real record. They only
    /// make it possible to read the records after the gap.
    pub(crate) fn placeholder_for(gap: &Gap) -> Patch {
        let term = gap.last.map_or(0, |id| id.term);
        let missing = gap.first..gap.end.unwrap_or(gap.first);
        let id = |index| LogId::new(term, MISSING_LEADER, index);
        Patch {
            number: 0,
            file_generation: 0,
            from: gap.from,
            from_link: gap.from_link,
            resume: gap.resume,
            generation: gap.generation,
            removes_from: gap.removes_from,
            records: missing.map(|index| (id(index), None)).collect(),
        }
    }
}

/// A set of patches. If several patches fit the same place in an editlog, the newest one is used. The set is indexed by place, because a
/// failing disk may need many patches, and each patch is looked up often.
#[derive(Debug, Default)]
pub(crate) struct Patches {
    list: Vec<Patch>,
    by_place: BTreeMap<(u64, Position, u32), usize>,
}

impl Patches {
    /// Adds a patch that is newer than all others.
    pub(crate) fn push(&mut self, patch: Patch) {
        let place = (patch.generation, patch.from, patch.from_link);
        self.by_place.insert(place, self.list.len());
        self.list.push(patch);
    }

    /// Removes the patches of editlogs before `editlog`.
    pub(crate) fn remove_before(&mut self, editlog: u32) {
        let all = std::mem::take(self).list.into_iter();
        all.filter(|p| p.from.editlog >= editlog)
            .for_each(|patch| self.push(patch));
    }

    /// Returns the patch that continues an editlog of `generation` at `at`, after a record with the checksum `link`.
    pub(crate) fn find_continuation(&self, generation: u64, at: Position, link: u32) -> Option<&Patch> {
        let found = self.by_place.get(&(generation, at, link))?;
        self.list.get(*found)
    }

    /// Returns the editlog that patch `number` belongs to. Any other number is returned unchanged.
    pub(crate) fn editlog_of(&self, number: u32) -> u32 {
        let patch = self.list.iter().find(|patch| patch.number == number);
        patch.map_or(number, |patch| patch.from.editlog)
    }

    /// Whether `editlog` has any patch.
    pub(crate) fn any_in(&self, editlog: u32) -> bool {
        self.list.iter().any(|p| p.from.editlog == editlog)
    }

    /// Returns all patches, oldest first.
    pub(crate) fn all(&self) -> &[Patch] {
        &self.list
    }
}

/// Durably publishes a patch that fills `gap` with `records`.
pub(crate) fn write(
    files: &dyn Files,
    dir: &Path,
    (number, file_generation): (u32, u64),
    node: NodeId,
    gap: &Gap,
    records: &[LogRecord],
) -> Result<(), Failure> {
    let number = number | PATCH_BIT;
    let path = editlog::path_of(dir, number);
    let header = EditlogHeader {
        editlog: number,
        generation: file_generation,
        node: node.get(),
        follows: Follows::Gap,
        previous_end: gap.from,
        previous_link: gap.from_link,
        durable: Position::new(gap.from.editlog, gap.resume.offset),
        next_index: gap.first,
        before: None,
    };
    let (mut block, crc) = header.encode();
    let mut end = Cursor::start(crc);
    let records_end = records.last().map_or(gap.first, |r| r.id.index + 1);
    let next_index = gap.end.unwrap_or(records_end).max(records_end);
    let last = LogId::new(gap.resume.link.into(), gap.generation, next_index);
    // If a missing record was truncated later, perhaps no node has it any more. A blank record takes the index of each such record.
    let term = records.last().map(|r| r.id).or(gap.last).map_or(0, |id| id.term);
    let filler = (records_end..next_index).map(|index| {
        let id = LogId::new(term, FILLER_LEADER, index);
        (Kind::Log(RecordKind::Blank), id, &[][..])
    });
    let removal = |index| (Kind::Truncate, LogId::new(0, 0, index), &[][..]);
    let removal = gap.removes_from.map(removal);
    let all = removal
        .into_iter()
        .chain(records.iter().map(|r| (Kind::Log(r.kind), r.id, &r.payload[..])))
        .chain(filler)
        .chain([(Kind::Seal, last, &[][..])]);
    editlog::publish(files, dir, &path, None, |file| {
        let mut written = 0;
        for (kind, id, payload) in all {
            let at = Position::new(number, end.offset);
            let record = RecordHeader {
                kind,
                payload_bytes: payload.len() as u32,
                payload_crc: checksum(file_generation, at, payload),
                id,
                durable: Position::default(),
                committed_end: 0,
                link: end.link,
            };
            let (head, link) = record.encode(file_generation, at);
            block.extend_from_slice(&head);
            block.extend_from_slice(payload);
            let offset = u64::from(at.offset) + record.span();
            block.resize((offset - written) as usize, 0);
            file.write_at(&[IoSlice::new(&block)], written)
                .map_err(Failure::new("write", &path))?;
            written = offset;
            block.clear();
            let offset = u32::try_from(offset).map_err(|_| Failure::too_large(&path))?;
            end = Cursor::new(offset, link);
        }
        Ok(())
    })
    .map(drop)
}

/// Returns the intact patches in `dir`, oldest first, and the highest number of any patch file.
pub(crate) fn load(files: &dyn Files, dir: &Path, node: NodeId) -> Result<(Patches, u32), OpenError> {
    let names = files.list(dir).map_err(OpenError::io("list", dir))?;
    let (mut patches, mut highest) = (Patches::default(), 0);
    for number in names.iter().filter_map(|n| editlog::patch_number_of(n)) {
        highest = number & !PATCH_BIT;
        let path = editlog::path_of(dir, number);
        let file = editlog::open(files, &path, Mode::Read)?;
        let bytes = editlog::read_all_zeroing_unreadable(&*file, &path)?;
        match decode(&bytes, number, node) {
            Some(patch) => patches.push(patch),
            None => {
                tracing::warn!(patch = %path.display(), "an earlier repair's patch file is damaged and ignored: its editlog may need another repair")
            }
        }
    }
    Ok((patches, highest))
}

fn decode(bytes: &[u8], number: u32, node: NodeId) -> Option<Patch> {
    let (header, crc) = EditlogHeader::decode(bytes.get(..EDITLOG_HEADER_BYTES as usize)?).ok()?;
    if header.editlog != number || header.node != node.get() || header.follows != Follows::Gap {
        return None;
    }
    let image = EditlogImage::new(&header, crc, bytes);
    let mut end = Cursor::start(crc);
    let (mut removes_from, mut records) = (None, Vec::new());
    loop {
        let at = Position::new(number, end.offset);
        let (record, link) = record_at(&image, at).filter(|(r, _)| r.link == end.link)?;
        let id = record.id;
        match record.kind {
            Kind::Log(_) => records.push((id, Some(at))),
            Kind::Seal => {
                if header.durable.offset <= header.previous_end.offset {
                    return None;
                }
                return Some(Patch {
                    number,
                    file_generation: header.generation,
                    from: header.previous_end,
                    from_link: header.previous_link,
                    resume: Cursor::new(header.durable.offset, u32::try_from(id.term).ok()?),
                    generation: id.leader,
                    removes_from,
                    records,
                });
            }
            Kind::Truncate if end.offset == EDITLOG_HEADER_BYTES => removes_from = Some(id.index),
            Kind::Truncate | Kind::Mark => return None,
        }
        end = Cursor::new(at.offset + record.span() as u32, link);
    }
}
