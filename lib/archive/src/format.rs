//! Encodes and decodes archive objects. docs/internals/disk-format.md describes their byte layout.
//!
//! A *span* is a part of the stream that is normally stored as one object. If a span is too large for one object, its entries go into
//! further objects, called *pieces*. Damage to any byte is detected, and a header can be read without the rest of its object. A span's
//! entries are stored as the protobuf messages of the journal's API, so a reader of the archive gets them without conversion.
//!
//! This module is pure.

use crate::convert;
use crate::span::{Piece, Span};
use bytes::{BufMut, Bytes, BytesMut};
use prost::Message;
use redoubt_proto::{InvalidField, reports, v1};
use redoubt_shards::{Shard, wire};
use redoubt_types::{ArchiveCheck, Base, BaseChecksum, Lineage, Offset, WallTime, payload_crc};

/// The format's version.
const VERSION: u32 = 1;
/// The format version for a span that is stored in pieces. A program that knows only version 1 would mistake such a span for an empty one.
const VERSION_IN_PIECES: u32 = 2;
/// The format version for a span whose header leaves the first steps of its lineage to a separate object.
const VERSION_WITH_SHORT_LINEAGE: u32 = 3;
/// A header holds a whole lineage of up to so many steps, which take 6 KB.
const WHOLE_STEPS_MAX: usize = 128;
/// A longer lineage is stored again after so many steps.
const STORE_EVERY_STEPS: usize = 16;
/// Bytes before the header's message: magic, version and length.
const FIXED_BYTES: usize = 16;
/// The size of the checksum that follows the header's message.
const CRC_BYTES: usize = 4;
/// The size of the checksum that ends an object.
const CHECKSUM_BYTES: usize = 8;
/// The largest header message. A lineage takes about 60 bytes for each takeover in the journal's history.
const MESSAGE_BYTES_MAX: usize = 16 * 1024 * 1024;

/// The kind of an object's content.
#[derive(Clone, Copy)]
struct ObjectKind {
    magic: &'static [u8; 8],
    /// The newest version that this program knows.
    newest_version: u32,
}

/// A part of the stream.
const SPAN: ObjectKind = ObjectKind {
    magic: b"redoubtS",
    newest_version: VERSION_WITH_SHORT_LINEAGE,
};
/// Entries of a span that is too large for one object.
const PIECE: ObjectKind = ObjectKind {
    magic: b"redoubtP",
    newest_version: VERSION,
};
/// A base's manifest.
const BASE: ObjectKind = ObjectKind {
    magic: b"redoubtB",
    newest_version: VERSION,
};

/// The first steps of a long lineage.
const LINEAGE: ObjectKind = ObjectKind {
    magic: b"redoubtL",
    newest_version: VERSION,
};
/// The result of a drill or a verification.
const CHECK: ObjectKind = ObjectKind {
    magic: b"redoubtR",
    newest_version: VERSION,
};

/// Why bytes are not a valid archive object.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    /// More bytes have to be read first.
    #[error("the object ends after {len} bytes, but its header needs {wanted}")]
    Short {
        /// The number of bytes available.
        len: usize,
        /// The number of bytes needed.
        wanted: usize,
    },
    /// The magic bytes are not those of the expected kind of object.
    #[error("the object is not an archive file of the expected type: its first bytes are wrong")]
    Foreign,
    /// A newer program wrote the object.
    #[error("the object has format version {0}, which is newer than this program: upgrade Redoubt")]
    Version(u32),
    /// Some bytes have changed since they were written.
    #[error("the object is damaged: {0}")]
    Damaged(&'static str),
    /// No writer makes an object of this size, so it was not read.
    #[error("the object is damaged: it has {bytes} bytes, and the limit for its kind is {bytes_max}")]
    TooLarge {
        /// The object's size.
        bytes: u64,
        /// The limit.
        bytes_max: u64,
    },
    /// The checksums match, but the content is invalid.
    #[error("the object is invalid: {0}")]
    Invalid(String),
}

impl From<InvalidField> for FormatError {
    fn from(e: InvalidField) -> Self {
        FormatError::Invalid(e.to_string())
    }
}

impl From<prost::DecodeError> for FormatError {
    fn from(e: prost::DecodeError) -> Self {
        FormatError::Invalid(e.to_string())
    }
}

/// The facts that a span's header has besides its `ArchivedSpan`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Extras {
    /// The slot record, if the journal is a shard. The record and the bytes that it describes are stored in one step (S16).
    pub(crate) shard: Option<Shard>,
    /// The revision of the users and parameters that the archive should have by now. A reader thus notices their loss.
    pub(crate) settings_revision: u64,
}

/// Follows the `ArchivedSpan` in a span's header.
#[derive(Message)]
struct ExtraFields {
    #[prost(message, optional, tag = "20")]
    shard: Option<v1::Shard>,
    #[prost(uint64, tag = "21")]
    settings_revision: u64,
    #[prost(message, optional, tag = "22")]
    stored_steps: Option<v1::KnownSteps>,
}

/// A decoded object of the stream.
#[derive(Clone, Debug)]
pub(crate) struct StreamChunk {
    /// Its lineage may lack the [`stored_steps`].
    pub(crate) span: Span,
    /// The slot record, if the journal is a shard.
    pub(crate) shard: Option<Shard>,
    /// The entries in order. If the span is stored in pieces, the list holds the entries of only one piece. It is then empty until the
    /// first read of a piece.
    pub(crate) entries: Vec<v1::TailEntry>,
}

impl StreamChunk {
    /// Returns the end of the loaded entries.
    pub(crate) fn end(&self) -> Offset {
        let last = self.entries.last().and_then(|tailed| tailed.entry.as_ref());
        last.map_or(self.span.start.at, |e| {
            Offset::new(e.start + e.payload.len() as u64)
        })
    }
}

/// Appends `entry` to `entries`, in the encoding that [`seal_span`] expects.
pub(crate) fn put_entry(entry: &v1::TailEntry, entries: &mut BytesMut) {
    let len = entry.encoded_len();
    entries.reserve(prost::length_delimiter_len(len) + len);
    // Encoding fails only for lack of space, and the space is reserved.
    let _cannot_fail = entry.encode_length_delimited(entries);
}

/// Encodes an object with the header `span`, and returns it in parts. `entries` is empty if the span is in pieces.
pub(crate) fn seal_span(span: &Span, extras: &Extras, entries: Bytes) -> [Bytes; 3] {
    let stored_steps = stored_steps(&span.lineage);
    let version = match (stored_steps, span.pieces.is_empty()) {
        (Some(_), _) => VERSION_WITH_SHORT_LINEAGE,
        (None, false) => VERSION_IN_PIECES,
        (None, true) => VERSION,
    };
    let extras = ExtraFields {
        shard: extras.shard.as_ref().map(wire::shard_to),
        settings_revision: extras.settings_revision,
        stored_steps,
    };
    let header = [
        convert::span(span, stored_steps).encode_to_vec(),
        extras.encode_to_vec(),
    ];
    seal(SPAN, version, &header.concat(), entries)
}

/// Returns the first steps of `lineage`, if it is so long that a header leaves those steps to a separate object.
pub(crate) fn stored_steps(lineage: &Lineage) -> Option<v1::KnownSteps> {
    let count = lineage.len() - lineage.len() % STORE_EVERY_STEPS;
    redoubt_proto::known_steps(lineage, count).filter(|_| lineage.len() > WHOLE_STEPS_MAX)
}

/// Encodes the object with the first `count` steps of `lineage`. Its header is empty.
pub(crate) fn seal_lineage(lineage: &Lineage, count: usize) -> [Bytes; 3] {
    let steps = lineage.steps().take(count).map(redoubt_proto::lineage_step);
    let encoded = Vec::from_iter(steps.flat_map(|step| step.encode_length_delimited_to_vec()));
    seal(LINEAGE, VERSION, &[], encoded.into())
}

/// Decodes the object with the first steps of a lineage.
pub(crate) fn open_lineage(object: &Bytes) -> Result<Lineage, FormatError> {
    Ok(redoubt_proto::lineage_from(&messages(open(LINEAGE, object)?.1)?)?)
}

/// Like [`decode_span_header`], and also returns the steps that the header's lineage lacks.
pub(crate) fn decode_short_header(bytes: &[u8]) -> Result<(Span, Option<v1::KnownSteps>), FormatError> {
    let stored_steps = ExtraFields::decode(head(SPAN, bytes)?.0)?.stored_steps;
    Ok((decode_span_header(bytes)?, stored_steps))
}

/// Encodes the object that holds a piece of a span.
pub(crate) fn seal_piece(piece: &Piece, entries: Bytes) -> [Bytes; 3] {
    seal(PIECE, VERSION, &convert::piece(piece).encode_to_vec(), entries)
}

/// Encodes the object that holds a base's manifest.
pub(crate) fn seal_base(base: &Base) -> [Bytes; 3] {
    let manifest = redoubt_proto::base(base).encode_to_vec();
    seal(BASE, VERSION, &manifest, Bytes::new())
}

/// Encodes the object that holds the result of a check.
pub(crate) fn seal_check(check: &ArchiveCheck) -> [Bytes; 3] {
    seal(
        CHECK,
        VERSION,
        &reports::archive_check_to(check).encode_to_vec(),
        Bytes::new(),
    )
}

fn seal(kind: ObjectKind, version: u32, message: &[u8], entries: Bytes) -> [Bytes; 3] {
    let mut head = BytesMut::with_capacity(FIXED_BYTES + message.len() + CRC_BYTES);
    head.put_slice(kind.magic);
    head.put_u32_le(version);
    head.put_u32_le(message.len() as u32);
    head.put_slice(message);
    let crc = payload_crc(&head);
    head.put_u32_le(crc);
    let sum = BaseChecksum::default().extend(&head).extend(&entries).get();
    [head.freeze(), entries, Bytes::copy_from_slice(&sum.to_le_bytes())]
}

/// Decodes the header from the first bytes of an object. Its lineage may lack the [`stored_steps`].
///
/// # Errors
/// [`FormatError::Short`] when more bytes are needed. Other errors when the header is damaged or invalid.
pub(crate) fn decode_span_header(bytes: &[u8]) -> Result<Span, FormatError> {
    let (message, _) = head(SPAN, bytes)?;
    Ok(convert::span_from(&v1::ArchivedSpan::decode(message)?)?)
}

/// Like [`decode_span_header`], but returns the header's further facts.
pub(crate) fn decode_extras(bytes: &[u8]) -> Result<Extras, FormatError> {
    extras_in(head(SPAN, bytes)?.0)
}

/// Like [`decode_span_header`], but returns the time of the first entry. No checksum covers that entry alone, so the time is only for
/// display. For a span in pieces or a damaged entry, it returns the time of the span's end.
pub(crate) fn decode_first_capture(bytes: &[u8]) -> Result<WallTime, FormatError> {
    let span = decode_span_header(bytes)?;
    if !span.pieces.is_empty() {
        return Ok(span.captured);
    }
    let short = |wanted| FormatError::Short {
        len: bytes.len(),
        wanted,
    };
    let start = head(SPAN, bytes)?.1;
    // An entry begins with its length.
    let entry_length = prost::decode_length_delimiter(&bytes[start..]).map_err(|_| short(2 * bytes.len()))?;
    let start = start + prost::length_delimiter_len(entry_length);
    let end = start.saturating_add(entry_length);
    let first = v1::TailEntry::decode(bytes.get(start..end).ok_or_else(|| short(end))?);
    let first = first.ok().and_then(|tailed| tailed.entry);
    Ok(first.map_or(span.captured, |entry| WallTime::from_ms(entry.captured_wall_ms)))
}

fn extras_in(message: &[u8]) -> Result<Extras, FormatError> {
    let invalid = || FormatError::Invalid("its record of the shard's hash slots is invalid".to_owned());
    let fields = ExtraFields::decode(message)?;
    let shard = fields
        .shard
        .map(|shard| wire::shard_from(shard).ok_or_else(invalid));
    Ok(Extras {
        shard: shard.transpose()?,
        settings_revision: fields.settings_revision,
    })
}

/// Decodes a whole object of the stream.
///
/// # Errors
/// When the object is invalid or damaged, even in a single bit.
pub(crate) fn open_span(object: &Bytes) -> Result<StreamChunk, FormatError> {
    let (message, rest) = open(SPAN, object)?;
    let span = convert::span_from(&v1::ArchivedSpan::decode(message)?)?;
    let entries = messages::<v1::TailEntry>(rest)?;
    if entries.is_empty() == span.pieces.is_empty() {
        let reason = "it holds no entry, or names pieces as well";
        return Err(FormatError::Invalid(reason.to_owned()));
    }
    let shard = extras_in(message)?.shard;
    Ok(StreamChunk { span, shard, entries })
}

/// Decodes the whole object that holds `piece` of a span.
///
/// # Errors
/// When the object is invalid or damaged, or holds another piece.
pub(crate) fn open_piece(object: &Bytes, piece: &Piece) -> Result<Vec<v1::TailEntry>, FormatError> {
    let (message, rest) = open(PIECE, object)?;
    let entries = messages::<v1::TailEntry>(rest)?;
    let first = entries.first().and_then(|first| first.entry.as_ref());
    let starts_right = first.is_some_and(|e| e.start == piece.start.get());
    if v1::ArchivedPiece::decode(message)? != convert::piece(piece) || !starts_right {
        return Err(FormatError::Invalid(
            "it holds the wrong part of the journal".to_owned(),
        ));
    }
    Ok(entries)
}

fn messages<M: Message + Default>(mut rest: Bytes) -> Result<Vec<M>, FormatError> {
    let mut messages = Vec::new();
    while !rest.is_empty() {
        messages.push(M::decode_length_delimited(&mut rest)?);
    }
    Ok(messages)
}

/// Decodes a base's manifest.
///
/// # Errors
/// When the object is invalid or damaged.
pub(crate) fn open_base(object: &Bytes) -> Result<Base, FormatError> {
    let (message, rest) = open(BASE, object)?;
    if !rest.is_empty() {
        return Err(FormatError::Invalid(
            "extra bytes follow the base's manifest".to_owned(),
        ));
    }
    Ok(redoubt_proto::base_from(&v1::Base::decode(message)?)?)
}

/// Decodes the result of a check.
///
/// # Errors
/// When the object is invalid or damaged.
pub(crate) fn open_check(object: &Bytes) -> Result<ArchiveCheck, FormatError> {
    Ok(reports::archive_check_from(v1::ArchiveCheck::decode(
        open(CHECK, object)?.0,
    )?))
}

/// Returns the header's message and the position of the first byte after the header.
fn head(kind: ObjectKind, bytes: &[u8]) -> Result<(&[u8], usize), FormatError> {
    let short = |wanted| FormatError::Short {
        len: bytes.len(),
        wanted,
    };
    let number = |at: usize| {
        let four = bytes.get(at..at + 4).and_then(|b| b.try_into().ok());
        four.map(u32::from_le_bytes).ok_or_else(|| short(at + 4))
    };
    if bytes.len() < FIXED_BYTES {
        return Err(short(FIXED_BYTES));
    }
    if !bytes.starts_with(kind.magic) {
        return Err(FormatError::Foreign);
    }
    let version = number(8)?;
    if version == 0 || version > kind.newest_version {
        return Err(FormatError::Version(version));
    }
    let len = number(12)? as usize;
    if len > MESSAGE_BYTES_MAX {
        return Err(FormatError::Damaged("its header's length is too large"));
    }
    let header_end = FIXED_BYTES + len;
    if number(header_end)? != payload_crc(&bytes[..header_end]) {
        return Err(FormatError::Damaged("its header fails its checksum"));
    }
    Ok((&bytes[FIXED_BYTES..header_end], header_end + CRC_BYTES))
}

/// Verifies the object's checksum. Returns the header's message and the bytes after the header.
fn open(kind: ObjectKind, object: &Bytes) -> Result<(&[u8], Bytes), FormatError> {
    let (message, header_end) = head(kind, object)?;
    let end = object.len().saturating_sub(CHECKSUM_BYTES).max(header_end);
    let sum = BaseChecksum::default().extend(&object[..end]).get();
    if object[end..] != sum.to_le_bytes() {
        return Err(FormatError::Damaged("its content fails its checksum"));
    }
    Ok((message, object.slice(header_end..end)))
}

#[cfg(test)]
mod tests;
