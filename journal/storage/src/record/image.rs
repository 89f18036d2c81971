//! Holds the bytes of one editlog in memory, and finds records in them.

use super::format::{Position, RecordHeader, SEGMENT_HEADER_BYTES, SegmentHeader};

/// An editlog's header and bytes.
pub(crate) struct Image<'a> {
    pub(crate) header: &'a SegmentHeader,
    /// Checksum of the header block.
    pub(crate) header_crc: u32,
    /// The whole file, the header block included.
    pub(crate) bytes: &'a [u8],
    /// Whether the file is lost, or ends within the header block.
    pub(crate) is_lost: bool,
    /// Everything before this position was durable, according to the file `end`.
    pub(crate) witness: Position,
}

impl<'a> Image<'a> {
    /// Wraps a file that exists, without any evidence from the file `end`.
    pub(crate) fn new(header: &'a SegmentHeader, header_crc: u32, bytes: &'a [u8]) -> Self {
        Image {
            header,
            header_crc,
            bytes,
            is_lost: false,
            witness: Position::default(),
        }
    }
}

/// The offset of the next record, and the checksum of the previous header, which that record must store as its link.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) offset: u32,
    pub(crate) link: u32,
}

impl Cursor {
    /// Returns the cursor of an editlog without records.
    pub(crate) const fn start(header_crc: u32) -> Self {
        Cursor {
            offset: SEGMENT_HEADER_BYTES,
            link: header_crc,
        }
    }
}

/// The contents of a seal, which is the last record of a full editlog.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sealed {
    pub(crate) next_segment: u64,
    pub(crate) next_generation: u64,
}

/// Returns the header and checksum of the record at `at`, if both its header and its payload are valid.
pub(crate) fn record_at(image: &Image<'_>, at: Position) -> Option<(RecordHeader, u32)> {
    let generation = image.header.generation;
    let bytes = image.bytes.get(at.offset as usize..)?;
    let (header, crc) = RecordHeader::decode(bytes, generation, at)?;
    let payload = bytes
        .get(super::format::RECORD_HEADER_BYTES as usize..)?
        .get(..header.payload_bytes as usize)?;
    u32::try_from(u64::from(at.offset) + header.span()).ok()?;
    header.owns(payload, generation, at).then_some((header, crc))
}
