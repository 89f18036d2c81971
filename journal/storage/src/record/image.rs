//! Holds the bytes of one editlog in memory, and finds records in them.

use super::format::{EDITLOG_HEADER_BYTES, EditlogHeader, Position, RECORD_HEADER_BYTES, RecordHeader};

/// An editlog's header and bytes.
pub(crate) struct EditlogImage<'a> {
    pub(crate) header: &'a EditlogHeader,
    /// Checksum of the header block.
    pub(crate) header_crc: u32,
    /// The whole file, the header block included.
    pub(crate) bytes: &'a [u8],
    /// Whether the file is lost, or ends within the header block.
    pub(crate) is_lost: bool,
    /// All records before this position are known to have been durable. The position comes from the file named `end`, which stores how far
    /// the log is durable.
    pub(crate) known_durable: Position,
}

impl<'a> EditlogImage<'a> {
    /// Wraps an editlog file that exists. `known_durable` gets its default value, so no record is known to have been durable.
    pub(crate) fn new(header: &'a EditlogHeader, header_crc: u32, bytes: &'a [u8]) -> Self {
        EditlogImage {
            header,
            header_crc,
            bytes,
            is_lost: false,
            known_durable: Position::default(),
        }
    }

    /// Returns the number of bytes from `offset` on, without the zeros at the end of the file.
    pub(crate) fn written_from(&self, offset: u32) -> u64 {
        let rest = self.bytes.get(offset as usize..).unwrap_or_default();
        rest.iter()
            .rposition(|b| *b != 0)
            .map_or(0, |last| last as u64 + 1)
    }
}

/// The position of the next record: its offset, and the link that it must store. A record's link is the checksum of the previous header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) offset: u32,
    pub(crate) link: u32,
}

impl Cursor {
    pub(crate) const fn new(offset: u32, link: u32) -> Self {
        Cursor { offset, link }
    }

    /// Returns the cursor of an editlog without records.
    pub(crate) const fn start(header_crc: u32) -> Self {
        Cursor::new(EDITLOG_HEADER_BYTES, header_crc)
    }
}

/// The contents of a seal, which is the last record of a full editlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sealed {
    pub(crate) next_editlog: u64,
    pub(crate) next_generation: u64,
}

/// Returns the header and checksum of the record at `at`, if both its header and its payload are valid.
pub(crate) fn record_at(image: &EditlogImage<'_>, at: Position) -> Option<(RecordHeader, u32)> {
    let generation = image.header.generation;
    let bytes = image.bytes.get(at.offset as usize..)?;
    let (header, crc) = RecordHeader::decode(bytes, generation, at)?;
    let payload = bytes
        .get(RECORD_HEADER_BYTES as usize..)?
        .get(..header.payload_bytes as usize)?;
    u32::try_from(u64::from(at.offset) + header.span()).ok()?;
    header
        .matches_payload(payload, generation, at)
        .then_some((header, crc))
}
