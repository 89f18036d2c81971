//! The bytes of one segment, and places in them.

use super::format::{Position, RecordHeader, SEGMENT_HEADER_BYTES, SegmentHeader};

/// A segment file's header and bytes.
pub(crate) struct Image<'a> {
    pub(crate) header: &'a SegmentHeader,
    /// Checksum of the header block.
    pub(crate) header_crc: u32,
    /// The whole file, the header block included.
    pub(crate) bytes: &'a [u8],
    /// The file is lost, or cut off within the header block.
    pub(crate) is_lost: bool,
    /// Everything before was durable, as the file beside the log tells.
    pub(crate) witness: Position,
}

impl<'a> Image<'a> {
    /// A file that is there, and of which nothing else tells.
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

/// Where the next record goes, and the checksum that it must link to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Cursor {
    pub(crate) offset: u32,
    pub(crate) link: u32,
}

impl Cursor {
    /// The cursor of a segment without records.
    pub(crate) const fn start(header_crc: u32) -> Self {
        Cursor {
            offset: SEGMENT_HEADER_BYTES,
            link: header_crc,
        }
    }
}

/// A seal, as it was found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Sealed {
    pub(crate) next_segment: u64,
    pub(crate) next_generation: u64,
}

/// The record at `at`, its payload checked too.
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
