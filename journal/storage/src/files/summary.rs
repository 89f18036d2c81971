//! Encodes the summaries of sealed (finished) editlogs for the metadata store. A summary holds the result of scanning the editlog's file.
//!
//! A summary is trusted only if its checksum is valid, and if it records the same generation and the same seal as the file. Otherwise the
//! file is scanned.

use super::index::{EditlogChanges, LogIds, Place, Places, Run};
use crate::record::format::{FORMAT_VERSION, Position, get_u64};
use crate::record::image::{Cursor, Sealed};

/// The result of scanning a sealed editlog.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Summary {
    pub(crate) generation: u64,
    /// The position after the seal.
    pub(crate) end: Cursor,
    pub(crate) sealed: Sealed,
    pub(crate) log: EditlogChanges,
}

/// Returns the key of an editlog's summary.
pub(crate) fn key(editlog: u32) -> Vec<u8> {
    format!("segment/{editlog:010}").into_bytes()
}

impl Summary {
    pub(crate) fn encode(&self) -> Vec<u8> {
        let mut b = Vec::new();
        let mut u64s = |n: &[u64]| n.iter().for_each(|n| b.extend_from_slice(&n.to_le_bytes()));
        let log = &self.log;
        u64s(&[
            FORMAT_VERSION.into(),
            self.generation,
            self.end.offset.into(),
            self.end.link.into(),
            self.sealed.next_editlog,
            self.sealed.next_generation,
            log.removes_from.is_some().into(),
            log.removes_from.unwrap_or(0),
            log.committed_end,
            log.ids.end,
            log.ids.runs.len() as u64,
            log.places.list.len() as u64,
        ]);
        for r in &log.ids.runs {
            u64s(&[r.first_index, r.term, r.leader]);
        }
        for p in &log.places.list {
            u64s(&[p.first_index, p.at.to_u64()]);
        }
        let crc = crc32fast::hash(&b);
        b.extend_from_slice(&crc.to_le_bytes());
        b
    }

    /// Decodes the summary of `editlog`. Returns `None` if it is invalid or belongs to another generation.
    pub(crate) fn decode(b: &[u8], editlog: u32, expected_generation: u64) -> Option<Self> {
        let (b, crc) = b.split_last_chunk::<4>()?;
        if crc32fast::hash(b) != u32::from_le_bytes(*crc) && !crate::ignores_checksums() {
            return None;
        }
        let mut numbers = b.as_chunks::<8>().0.iter().map(|c| get_u64(c, 0));
        let mut next = || numbers.next();
        if next()? != u64::from(FORMAT_VERSION) {
            return None;
        }
        let generation = next()?;
        let end = Cursor::new(u32::try_from(next()?).ok()?, u32::try_from(next()?).ok()?);
        let sealed = Sealed {
            next_editlog: next()?,
            next_generation: next()?,
        };
        let removes = next()? == 1;
        let removes_from = removes.then_some(next()?);
        let committed_end = next()?;
        let ids_end = next()?;
        let (runs, places) = (next()?, next()?);
        let mut ids = LogIds {
            before: None,
            runs: Vec::new(),
            end: ids_end,
        };
        for _ in 0..runs {
            ids.runs.push(Run {
                first_index: next()?,
                term: next()?,
                leader: next()?,
            });
        }
        let mut list = Vec::new();
        for _ in 0..places {
            list.push(Place {
                first_index: next()?,
                at: Position::from_u64(next()?),
            });
        }
        if generation != expected_generation || list.iter().any(|p| p.at.editlog != editlog) {
            return None;
        }
        let log = EditlogChanges {
            removes_from,
            ids,
            places: Places::from_list(list),
            committed_end,
        };
        Some(Summary {
            generation,
            end,
            sealed,
            log,
        })
    }
}
