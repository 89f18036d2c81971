//! Finds where reading can resume after damage in an editlog, and which records are missing. The part that reading skips is called a *gap*.
//! Like [`super::recover`], this module does no I/O.

use super::recover::{TermsAfterGaps, ValidRecords};
use crate::files::index::LogIndex;
use crate::files::patch::Gap;
use crate::record::format::{EditlogHeader, Follows, Kind, Position, RECORD_ALIGN, RecordHeader};
use crate::record::image::{Cursor, EditlogImage, record_at};

/// Describes the gap that begins where `walked` stopped: where reading can resume, and which records are missing. `next` is the next
/// editlog's header. Returns `None` if, according to `next`, this editlog ends before the damage.
pub(crate) fn describe_gap(
    image: &EditlogImage<'_>,
    next: Option<&EditlogHeader>,
    walked: &ValidRecords,
    before: &LogIndex,
    later_terms: &TermsAfterGaps,
) -> Option<Gap> {
    let editlog = image.header.editlog;
    let from = Position::new(editlog, walked.end.offset);
    let next_index = walked.log.next_index(&before.ids);
    let id_at = |index: u64| walked.log.ids.get(index).or_else(|| before.ids.get(index));
    let later_term = later_terms.get(&from).copied();
    let gap = |resume: Cursor, end: Option<u64>, term_after: Option<u64>| {
        // If the log resumes at a lower index or in an earlier term, the gap contained a truncation. The term can be earlier because a
        // leader may replace this node's records with records from an older term.
        let term_after = term_after.into_iter().chain(later_term).min();
        let mut first = end.map_or(next_index, |end| end.min(next_index));
        while let Some(last) = first.checked_sub(1).and_then(id_at)
            && term_after.is_some_and(|term| last.term > term)
        {
            first -= 1;
        }
        let removes_from = (first < next_index).then_some(first);
        let last = first.checked_sub(1);
        Gap {
            from,
            from_link: walked.end.link,
            resume,
            generation: image.header.generation,
            removes_from,
            last: last.and_then(id_at),
            first,
            end,
            committed_end: before.committed_end.max(walked.log.committed_end),
            next_term: None,
            lowest_term: None,
            removed_from: None,
            before: None,
            has_earlier_gap: false,
            cut_short: false,
        }
    };
    // The first record after the gap implies how many records are missing. If that many records can't fit in the gap, reject the record,
    // even if its checksum is valid.
    let plausible_gap = |resume: Cursor, end: u64, term: Option<u64>| {
        let gap = gap(resume, Some(end), term);
        (end.saturating_sub(next_index) <= gap.record_capacity()).then_some(gap)
    };
    if next.is_some_and(|n| n.previous_end.editlog != editlog || n.previous_end <= from) {
        return None;
    }
    let limit = match next {
        Some(n) if n.follows == Follows::Cut => n.previous_end.offset,
        _ => image.bytes.len() as u32,
    };
    let (mut at, mut marks) = (from.offset + RECORD_ALIGN, None);
    while at < limit {
        let position = Position { editlog, offset: at };
        let Some((header, _)) = record_at(image, position) else {
            at += RECORD_ALIGN;
            continue;
        };
        let resume = Cursor::new(at, header.link);
        let (marks_end, following) = skip_marks(image, resume, limit);
        match following.map(|header| (header.kind, header.id)) {
            Some((Kind::Log(_), id)) => return plausible_gap(resume, id.index, Some(id.term)),
            // A truncation applies from its index on, regardless of the records before it.
            Some((Kind::Truncate, id)) => return plausible_gap(resume, id.index.max(next_index), None),
            Some((Kind::Seal, id)) => return plausible_gap(resume, id.index, None),
            Some((Kind::Mark, _)) | None => (marks, at) = (Some(resume), marks_end),
        }
    }
    if let Some(next) = next {
        let resume = Cursor::new(next.previous_end.offset, next.previous_link);
        return plausible_gap(resume, next.next_index, None);
    }
    // The damage is followed only by marks (records that have no log index), by headers without payloads, or by nothing. The number of
    // missing records is unknown. The file named `end` can't give that number, because it may have been written before the last records.
    if let Some(marks) = marks {
        return Some(gap(marks, None, None));
    }
    let written_end = from.offset + image.written_from(from.offset) as u32;
    let known_durable = match image.known_durable.editlog == editlog {
        true => image.known_durable.offset,
        false => 0,
    };
    let resume = Cursor {
        offset: written_end
            .max(known_durable)
            .max(from.offset + 1)
            .next_multiple_of(RECORD_ALIGN),
        link: walked.end.link,
    };
    Some(Gap {
        cut_short: true,
        ..gap(resume, None, None)
    })
}

/// Follows the intact marks from `from` on. Returns the offset at which they end, and the intact record at that offset, if there is one.
/// Unlike a mark, that record gives the index at which the log resumes.
fn skip_marks(image: &EditlogImage<'_>, from: Cursor, limit: u32) -> (u32, Option<RecordHeader>) {
    let mut end = from;
    while end.offset < limit {
        let at = Position::new(image.header.editlog, end.offset);
        let Some((header, crc)) = record_at(image, at).filter(|(h, _)| h.link == end.link) else {
            break;
        };
        if header.kind != Kind::Mark {
            return (end.offset, Some(header));
        }
        end = Cursor::new(end.offset + header.span() as u32, crc);
    }
    (end.offset, None)
}
