//! Derives the log's contents and its end from the bytes of the editlogs.
//!
//! Recovery classifies all damage (H7). A *torn* write was never acknowledged, and is cut off. *Corruption* affects data that was durable,
//! and is never cut off. A *patch* holds records from other nodes that replace corrupt ones. The part of the log that can't be read is
//! called a *gap*. The module takes bytes and returns decisions.
//!
//! Every header contains a *durable position*: the log was durable up to that position when the header was written. This stays true even if
//! the rest of that write was lost. So everything below the highest durable position in any valid header must be readable, and damage there
//! is corruption.
//!
//! If a valid header lies after the damage, recovery does not accept the header's record, and uses only the header's durable position. That
//! position can be trusted, because a header's checksum is valid only in the file and at the offset where the header was written. So the
//! header can't be a stray copy from elsewhere.

use super::gap;
use crate::files::index::{EditlogChanges, LogIndex};
use crate::files::patch::{Gap, Patches};
use crate::record::format::{EDITLOG_HEADER_BYTES, Follows, Kind, Position, RECORD_ALIGN, RecordHeader};
use crate::record::image::{Cursor, EditlogImage, Sealed, record_at};
use std::collections::BTreeMap;

/// The result of reading an editlog's records as far as they are valid.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct ValidRecords {
    pub(crate) log: EditlogChanges,
    pub(crate) end: Cursor,
    pub(crate) sealed: Option<Sealed>,
    /// The offset where reading resumed after the last patch.
    pub(crate) patched_to: Option<u32>,
    /// The truncation records that were read. Each pair holds the offset of the record and the first index that the truncation removed.
    pub(crate) truncations: Vec<(u32, u64)>,
    /// The offset and term of each record that was read. Filled only if there are patches.
    pub(crate) terms: Vec<(u32, u64)>,
}

/// The reason why recovery stopped.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum RecoveryError {
    /// Durable data is damaged. `gap` describes the missing records, or is `None` if the surrounding data does not identify them.
    Rot {
        editlog: u32,
        offset: u32,
        index: u64,
        gap: Option<Gap>,
    },
    /// The checksums are valid, but a record does not continue the log. There are three possible causes: a bug, a directory that mixes the
    /// files of two histories, or a truncation record that was lost in an earlier gap. `term` is the term of the record that does not
    /// continue the log.
    Contradiction {
        editlog: u32,
        description: String,
        term: Option<u64>,
    },
    /// The editlog that must follow is missing.
    Missing { editlog: u64 },
}

/// Reads records as long as their checksums and links are valid, up to `stop` if given. At an invalid record, reading continues in the
/// newest of the `patches` for that position. `before` holds the log of the earlier editlogs.
///
/// # Errors
/// A contradiction, when a record has valid checksums but does not continue the log.
pub(crate) fn walk(
    image: &EditlogImage<'_>,
    before: &LogIndex,
    stop: Option<u32>,
    patches: &Patches,
) -> Result<ValidRecords, RecoveryError> {
    let mut log = EditlogChanges::default();
    let mut end = Cursor::start(image.header_crc);
    let (mut sealed, mut patched_to) = (None, None);
    let (mut truncations, mut terms) = (Vec::new(), Vec::new());
    while sealed.is_none() && stop != Some(end.offset) {
        let at = Position::new(image.header.editlog, end.offset);
        let record = record_at(image, at).filter(|(header, _)| header.link == end.link);
        let Some((header, crc)) = record else {
            let Some(patch) = patches.find_continuation(image.header.generation, at, end.link) else {
                break;
            };
            let removed = patch.removes_from.map(|from| {
                let mut removed = log.clone();
                removed.truncate(from);
                removed
            });
            if !removed.as_ref().unwrap_or(&log).accepts_patch(&before.ids, patch) {
                break;
            }
            log = removed.unwrap_or(log);
            truncations.extend(patch.removes_from.map(|from| (end.offset, from)));
            for (id, place) in &patch.records {
                match place {
                    Some(place) => log.push(*id, *place),
                    None => log.record_missing(*id),
                }
            }
            // The next record needs its own index entry, because no reader can read across the gap. This applies even if the gap held only
            // `Kind::Mark` records.
            log.places.record_missing();
            end = patch.resume;
            patched_to = Some(end.offset);
            continue;
        };
        match header.kind {
            Kind::Log(_) => {
                let id = header.id;
                if !log.accepts(&before.ids, id) {
                    let description = format!(
                        "the record at byte {} has the Raft log id {id:?}, which does not follow the previous record",
                        end.offset
                    );
                    return Err(RecoveryError::Contradiction {
                        editlog: at.editlog,
                        description,
                        term: Some(id.term),
                    });
                }
                log.push(id, at);
                if !patches.all().is_empty() {
                    terms.push((end.offset, id.term));
                }
            }
            Kind::Truncate => {
                log.truncate(header.id.index);
                truncations.push((end.offset, header.id.index));
            }
            Kind::Mark => {}
            Kind::Seal => {
                sealed = Some(Sealed {
                    next_editlog: header.id.term,
                    next_generation: header.id.leader,
                });
            }
        }
        log.committed_end = log.committed_end.max(header.committed_end);
        // `record_at` has refused any span that would overflow an editlog's 32-bit offsets.
        end = Cursor::new(end.offset + header.span() as u32, crc);
    }
    Ok(ValidRecords {
        log,
        end,
        sealed,
        patched_to,
        truncations,
        terms,
    })
}

/// Returns the highest durable position among the valid headers at or after `from`. A header counts even if its payload is invalid, because
/// the log was already durable up to that position when the header was written.
fn highest_durable(image: &EditlogImage<'_>, from: u32) -> Option<Position> {
    let editlog = image.header.editlog;
    (from as usize..image.bytes.len())
        .step_by(RECORD_ALIGN as usize)
        .filter_map(|offset| {
            let at = Position::new(editlog, offset as u32);
            RecordHeader::decode(&image.bytes[offset..], image.header.generation, at)
        })
        .map(|(header, _)| header.durable)
        .max()
}

/// How an editlog ends, given the editlog after it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum EditlogEnd {
    /// The next editlog continues from the position that its header gives.
    Continued,
    /// The log ends at the cursor. If `cut` is set, writing continues in a new editlog. Otherwise it continues in this file.
    Last { end: Cursor, torn_bytes: u64, cut: bool },
}

/// The terms that reveal truncations that were lost in gaps.
///
/// A record after a gap may fail to continue the log, because the record's term is lower than a term before the gap. The gap then held a
/// truncation, which removed all earlier records with a higher term. For example, if a record of term 5 follows the gap, the records of
/// term 6 before the gap were removed. The map's key is the position of the gap, and the value is the later record's term (5 in this case).
pub(crate) type TermsAfterGaps = BTreeMap<Position, u64>;

/// Reads one editlog and decides how it ends. `next` is the following editlog, if there is one.
///
/// # Errors
/// When it finds corruption or a contradiction, or when the next editlog is missing.
pub(crate) fn editlog(
    image: &EditlogImage<'_>,
    next: Option<&EditlogImage<'_>>,
    next_is_last: bool,
    before: &LogIndex,
    patches: &Patches,
    later_terms: &TermsAfterGaps,
) -> Result<(ValidRecords, EditlogEnd), RecoveryError> {
    let number = image.header.editlog;
    let stop = match next.map(|n| n.header) {
        Some(n) if n.follows == Follows::Cut => Some(n.previous_end.offset),
        _ => None,
    };
    let walked = walk(image, before, stop, patches)?;
    let rot_error = |walked: &ValidRecords| RecoveryError::Rot {
        editlog: number,
        offset: walked.end.offset,
        index: walked.log.next_index(&before.ids),
        gap: gap::describe_gap(image, next.map(|n| n.header), walked, before, later_terms),
    };
    // Ends the log here and classifies the remaining bytes. After a torn write, the log must always continue in a new editlog. After a
    // clean end, a new editlog is needed only if `cut_if_clean` is set or a patch reaches the end.
    let end_log_here = |walked: ValidRecords, cut_if_clean| {
        // If a patch reaches the end, it replaces records that were lost there. The log must then continue in a new editlog, so that no new
        // record is written at a lost record's position.
        let patched = walked.patched_to == Some(walked.end.offset);
        let position = Position::new(number, walked.end.offset);
        let has_lost_records = position < image.known_durable || (image.is_lost && !patched);
        if has_lost_records && !redoubt_env::planted::on("h07_rot_is_cut") {
            return Err(rot_error(&walked));
        }
        // Any bytes that follow are from a write that was never acknowledged, unless a later header shows that they were durable.
        let torn_bytes = image.written_from(position.offset);
        let was_durable = torn_bytes > 0 && highest_durable(image, position.offset) > Some(position);
        if was_durable && !redoubt_env::planted::on("h07_rot_is_cut") {
            return Err(rot_error(&walked));
        }
        let cut = torn_bytes > 0 || cut_if_clean || patched;
        let end = walked.end;
        Ok((walked, EditlogEnd::Last { end, torn_bytes, cut }))
    };
    let Some(next) = next else {
        if let Some(sealed) = walked.sealed {
            return Err(RecoveryError::Missing {
                editlog: sealed.next_editlog,
            });
        }
        return end_log_here(walked, false);
    };
    let position = Position::new(number, walked.end.offset);
    if position == next.header.previous_end && walked.end.link == next.header.previous_link {
        let named = walked.sealed.map(|s| (s.next_editlog, s.next_generation));
        let wanted = Some((next.header.editlog.into(), next.header.generation));
        // If a patch ends exactly here, the seal (the record that closes the editlog) was lost too, and the patch replaces it.
        let patched = walked.patched_to == Some(position.offset);
        if next.header.follows == Follows::Cut || named == wanted || patched {
            return Ok((walked, EditlogEnd::Continued));
        }
    }
    // The seal, the record that closes this editlog, is missing. The process may have crashed after it created the next editlog and before
    // it synced the seal. In that case the next editlog holds only its header. Any other state is corruption.
    let is_next_unused = next.header.follows == Follows::Seal
        && next_is_last
        && next.header.durable <= position
        && image.known_durable <= position
        && highest_durable(next, EDITLOG_HEADER_BYTES).is_none();
    if let Some(sealed) = walked.sealed {
        let description = format!(
            "its closing record does not match the next editlog's header (record: {sealed:?}; header: {:?})",
            next.header
        );
        return Err(RecoveryError::Contradiction {
            editlog: number,
            description,
            term: None,
        });
    }
    if !is_next_unused {
        return Err(rot_error(&walked));
    }
    end_log_here(walked, true)
}
