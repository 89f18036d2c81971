//! Encodes and decodes the bytes of an editlog. docs/internals/disk-format.md has the tables.
//!
//! This module decides whether bytes are a valid record for a given position in a given file. It does no I/O. All numbers are
//! little-endian.

use super::types::{LogId, RecordKind};

/// The format version of every file that the storage writes.
pub(crate) const FORMAT_VERSION: u32 = 1;
/// The size of an editlog's header block. It is one page, so that no record shares a sector with it.
pub(crate) const EDITLOG_HEADER_BYTES: u32 = 4096;
/// The size of a record's header.
pub(crate) const RECORD_HEADER_BYTES: u32 = 64;
/// Records begin at multiples of this.
pub(crate) const RECORD_ALIGN: u32 = 8;

const EDITLOG_MAGIC: [u8; 8] = *b"RDBTELOG";
const RECORD_MAGIC: [u8; 4] = *b"RDR\x01";

/// A position in the log: an editlog's number and a byte offset in it. Positions sort in the order of writing.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Position {
    pub(crate) editlog: u32,
    pub(crate) offset: u32,
}

impl Position {
    pub(crate) const fn new(editlog: u32, offset: u32) -> Self {
        Position { editlog, offset }
    }

    pub(crate) const fn to_u64(self) -> u64 {
        (self.editlog as u64) << 32 | self.offset as u64
    }

    pub(crate) const fn from_u64(n: u64) -> Self {
        Position::new((n >> 32) as u32, n as u32)
    }
}

/// How an editlog follows the previous one. The header stores the variant's number.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Follows {
    /// This is the log's first editlog.
    Nothing = 0,
    /// The previous editlog was full, and ends with a seal record that names this editlog. This editlog's header is written before that
    /// seal record.
    Seal = 1,
    /// The previous editlog ended with an interrupted write. Its valid part ends at `previous_end`, and the bytes after that position are
    /// ignored forever. This editlog's header is written only after everything before that position is synced.
    Cut = 2,
    /// This file is a patch. It replaces an unreadable range of an editlog, and that editlog resumes after the range.
    Gap = 3,
}

/// An editlog's header block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EditlogHeader {
    pub(crate) editlog: u32,
    /// A random number that seeds every checksum in the file, so that no record of another file is valid here.
    pub(crate) generation: u64,
    /// The id of the node that owns the file.
    pub(crate) node: u64,
    pub(crate) follows: Follows,
    /// The position where the log ends in the previous editlog (exclusive).
    pub(crate) previous_end: Position,
    /// The checksum of the last record before `previous_end`.
    pub(crate) previous_link: u32,
    /// Everything before this position was durable when this header was written.
    pub(crate) durable: Position,
    /// The index that the log's next record was to get when this header was written.
    pub(crate) next_index: u64,
    /// A copy of the previous editlog's header, for the case that the original block is lost.
    pub(crate) before: Option<HeaderCopy>,
}

/// A copy of a header's fields, except for the field `before`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct HeaderCopy {
    pub(crate) generation: u64,
    pub(crate) follows: Follows,
    pub(crate) previous_end: Position,
    pub(crate) previous_link: u32,
    pub(crate) durable: Position,
    pub(crate) next_index: u64,
    /// The checksum of the header block. The editlog's first record stores this checksum in its field `link`.
    pub(crate) crc: u32,
}

/// The number of bytes at the start of a header block that hold its fields.
pub(crate) const HEADER_FIELDS_BYTES: usize = 128;
/// The offset of a second copy of the fields and their checksum. Damage to a few bytes hits only one of the copies.
const HEADER_COPY_AT: usize = 2048;

impl Follows {
    const fn from_u32(n: u32) -> Option<Self> {
        Some(match n {
            0 => Follows::Nothing,
            1 => Follows::Seal,
            2 => Follows::Cut,
            3 => Follows::Gap,
            _ => return None,
        })
    }
}

/// The reason why an editlog's header block was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum HeaderError {
    Damaged,
    Version(u32),
}

impl EditlogHeader {
    /// Returns the block and its checksum. The editlog's first record stores that checksum in its field `link`.
    pub(crate) fn encode(&self) -> (Vec<u8>, u32) {
        let mut b = vec![0; EDITLOG_HEADER_BYTES as usize];
        let fields = self.encode_fields();
        let crc_at = HEADER_COPY_AT + HEADER_FIELDS_BYTES;
        b[..HEADER_FIELDS_BYTES].copy_from_slice(&fields);
        b[HEADER_COPY_AT..crc_at].copy_from_slice(&fields);
        put_u32(&mut b, crc_at, crc32fast::hash(&fields));
        let crc = seal_block(&mut b);
        (b, crc)
    }

    /// Encodes the fields, without the rest of the block.
    pub(crate) fn encode_fields(&self) -> [u8; HEADER_FIELDS_BYTES] {
        let mut b = [0; HEADER_FIELDS_BYTES];
        b[0..8].copy_from_slice(&EDITLOG_MAGIC);
        put_u32(&mut b, 8, FORMAT_VERSION);
        put_u32(&mut b, 12, self.follows as u32);
        put_u64(&mut b, 16, self.editlog.into());
        put_u64(&mut b, 24, self.generation);
        put_u64(&mut b, 32, self.node);
        put_u64(&mut b, 40, self.previous_end.to_u64());
        put_u64(&mut b, 48, self.durable.to_u64());
        put_u64(&mut b, 56, self.next_index);
        put_u32(&mut b, 64, self.previous_link);
        if let Some(before) = &self.before {
            put_u32(&mut b, 68, 1);
            put_u32(&mut b, 72, before.crc);
            put_u32(&mut b, 76, before.follows as u32);
            put_u64(&mut b, 80, before.generation);
            put_u64(&mut b, 88, before.previous_end.to_u64());
            put_u64(&mut b, 96, before.durable.to_u64());
            put_u64(&mut b, 104, before.next_index);
            put_u32(&mut b, 112, before.previous_link);
        }
        b
    }

    /// Decodes the output of [`EditlogHeader::encode_fields`]. The caller has verified its checksum.
    pub(crate) fn decode_fields(b: &[u8]) -> Option<Self> {
        let b = b.get(..HEADER_FIELDS_BYTES)?;
        if b[..8] != EDITLOG_MAGIC || get_u32(b, 8) != FORMAT_VERSION {
            return None;
        }
        let before = match get_u32(b, 68) {
            0 => None,
            _ => Some(HeaderCopy {
                crc: get_u32(b, 72),
                follows: Follows::from_u32(get_u32(b, 76))?,
                generation: get_u64(b, 80),
                previous_end: Position::from_u64(get_u64(b, 88)),
                durable: Position::from_u64(get_u64(b, 96)),
                next_index: get_u64(b, 104),
                previous_link: get_u32(b, 112),
            }),
        };
        Some(EditlogHeader {
            follows: Follows::from_u32(get_u32(b, 12))?,
            editlog: get_u64(b, 16) as u32,
            generation: get_u64(b, 24),
            node: get_u64(b, 32),
            previous_end: Position::from_u64(get_u64(b, 40)),
            durable: Position::from_u64(get_u64(b, 48)),
            next_index: get_u64(b, 56),
            previous_link: get_u32(b, 64),
            before,
        })
    }

    /// Decodes a block, and returns the header with the block's checksum.
    pub(crate) fn decode(b: &[u8]) -> Result<(Self, u32), HeaderError> {
        let crc = check_block(b, EDITLOG_HEADER_BYTES as usize, &EDITLOG_MAGIC)?;
        let header = Self::decode_fields(b).ok_or(HeaderError::Damaged)?;
        Ok((header, crc))
    }

    /// Decodes a damaged block from an intact copy of its fields. The second copy has its own checksum. The first copy is intact if it
    /// encodes to a block with the stored checksum.
    pub(crate) fn decode_damaged(b: &[u8]) -> Option<Self> {
        let b = b.get(..EDITLOG_HEADER_BYTES as usize)?;
        let crc_at = HEADER_COPY_AT + HEADER_FIELDS_BYTES;
        let second = &b[HEADER_COPY_AT..crc_at];
        if crc32fast::hash(second) == get_u32(b, crc_at) || crate::ignores_checksums() {
            return Self::decode_fields(second);
        }
        Self::decode_fields(b).filter(|first| first.encode().1 == get_u32(b, b.len() - 4))
    }

    /// Returns the copy that the next editlog's header keeps of this header. `crc` is this block's checksum.
    pub(crate) const fn header_copy(&self, crc: u32) -> HeaderCopy {
        HeaderCopy {
            generation: self.generation,
            follows: self.follows,
            previous_end: self.previous_end,
            previous_link: self.previous_link,
            durable: self.durable,
            next_index: self.next_index,
            crc,
        }
    }

    /// Rebuilds the previous editlog's header from the copy in this header. That copy lacks the field `before`, so the caller supplies it.
    /// Returns `None` if the rebuilt block does not match the original's checksum.
    pub(crate) fn rebuild_previous(&self, before: Option<HeaderCopy>) -> Option<Self> {
        let copy = self.before?;
        let header = EditlogHeader {
            editlog: self.editlog.checked_sub(1)?,
            generation: copy.generation,
            node: self.node,
            follows: copy.follows,
            previous_end: copy.previous_end,
            previous_link: copy.previous_link,
            durable: copy.durable,
            next_index: copy.next_index,
            before,
        };
        (header.encode().1 == copy.crc).then_some(header)
    }
}

/// Writes the CRC-32 of all preceding bytes into the block's last four bytes, and returns it.
pub(crate) fn seal_block(b: &mut [u8]) -> u32 {
    let at = b.len() - 4;
    let crc = crc32fast::hash(&b[..at]);
    put_u32(b, at, crc);
    crc
}

/// Checks a block's length, magic, checksum and version, in this order, and returns the checksum. The magic and the checksum are at the
/// same place in every version, so they can be checked before the version. A corrupt version field then fails the checksum, and can't be
/// mistaken for a newer version.
pub(crate) fn check_block(b: &[u8], bytes: usize, magic: &[u8; 8]) -> Result<u32, HeaderError> {
    if b.len() != bytes || b[..8] != *magic {
        return Err(HeaderError::Damaged);
    }
    let crc = get_u32(b, bytes - 4);
    if crc32fast::hash(&b[..bytes - 4]) != crc && !crate::ignores_checksums() {
        return Err(HeaderError::Damaged);
    }
    match get_u32(b, 8) {
        FORMAT_VERSION => Ok(crc),
        newer => Err(HeaderError::Version(newer)),
    }
}

/// The kind of a record. `Truncate`, `Mark` and `Seal` are control records, which only the storage itself sees.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Kind {
    /// A record of the log.
    Log(RecordKind),
    /// Removes every log record from `index` on. The records after this one replace the removed records.
    Truncate,
    /// Has no payload. A mark is written only to store the current values of `durable` and `committed_end` in its [`RecordHeader`].
    Mark,
    /// Ends the editlog. `term` and `leader` hold the next editlog's number and generation.
    Seal,
}

impl Kind {
    const fn to_u8(self) -> u8 {
        match self {
            Kind::Log(RecordKind::Blank) => 1,
            Kind::Log(RecordKind::Normal) => 2,
            Kind::Log(RecordKind::Membership) => 3,
            Kind::Truncate => 16,
            Kind::Mark => 17,
            Kind::Seal => 18,
        }
    }

    const fn from_u8(n: u8) -> Option<Self> {
        Some(match n {
            1 => Kind::Log(RecordKind::Blank),
            2 => Kind::Log(RecordKind::Normal),
            3 => Kind::Log(RecordKind::Membership),
            16 => Kind::Truncate,
            17 => Kind::Mark,
            18 => Kind::Seal,
            _ => return None,
        })
    }
}

/// A record's header.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RecordHeader {
    pub(crate) kind: Kind,
    pub(crate) payload_bytes: u32,
    pub(crate) payload_crc: u32,
    /// The id of a log record. A control record uses these three numbers as its [`Kind`] describes.
    pub(crate) id: LogId,
    /// Everything before this position was durable when this record's batch was written.
    pub(crate) durable: Position,
    /// Every record below this index was known to be committed when this record was written. 0 means that no record was known to be
    /// committed.
    pub(crate) committed_end: u64,
    /// The checksum of the previous header.
    pub(crate) link: u32,
}

impl RecordHeader {
    /// Encodes the 64 bytes for position `at` in an editlog of `generation`. Returns them with their checksum.
    pub(crate) fn encode(&self, generation: u64, at: Position) -> ([u8; RECORD_HEADER_BYTES as usize], u32) {
        let mut b = [0; RECORD_HEADER_BYTES as usize];
        b[0..4].copy_from_slice(&RECORD_MAGIC);
        b[4] = self.kind.to_u8();
        put_u32(&mut b, 8, self.payload_bytes);
        put_u32(&mut b, 12, self.payload_crc);
        put_u64(&mut b, 16, self.id.term);
        put_u64(&mut b, 24, self.id.leader);
        put_u64(&mut b, 32, self.id.index);
        put_u64(&mut b, 40, self.durable.to_u64());
        put_u64(&mut b, 48, self.committed_end);
        put_u32(&mut b, 56, self.link);
        let crc = checksum(generation, at, &b[..60]);
        put_u32(&mut b, 60, crc);
        (b, crc)
    }

    /// Decodes the header at the start of `b` and returns it with its checksum. Returns `None` unless the bytes were written at `at` in an
    /// editlog of `generation`.
    pub(crate) fn decode(b: &[u8], generation: u64, at: Position) -> Option<(Self, u32)> {
        let b = b.get(..RECORD_HEADER_BYTES as usize)?;
        if b[..4] != RECORD_MAGIC {
            return None;
        }
        let crc = get_u32(b, 60);
        if checksum(generation, at, &b[..60]) != crc && !crate::ignores_checksums() {
            return None;
        }
        let header = RecordHeader {
            kind: Kind::from_u8(b[4])?,
            payload_bytes: get_u32(b, 8),
            payload_crc: get_u32(b, 12),
            id: LogId::new(get_u64(b, 16), get_u64(b, 24), get_u64(b, 32)),
            durable: Position::from_u64(get_u64(b, 40)),
            committed_end: get_u64(b, 48),
            link: get_u32(b, 56),
        };
        Some((header, crc))
    }

    /// Returns the distance in bytes from the start of this record to the next.
    pub(crate) const fn span(&self) -> u64 {
        record_span(self.payload_bytes as usize)
    }

    /// Whether `payload` matches this header's length and checksum.
    pub(crate) fn matches_payload(&self, payload: &[u8], generation: u64, at: Position) -> bool {
        payload.len() == self.payload_bytes as usize
            && (checksum(generation, at, payload) == self.payload_crc || crate::ignores_checksums())
    }
}

/// Returns the size on disk of a record with a payload of `payload_bytes`.
pub(crate) const fn record_span(payload_bytes: usize) -> u64 {
    (RECORD_HEADER_BYTES as u64 + payload_bytes as u64).next_multiple_of(RECORD_ALIGN as u64)
}

/// Returns the CRC-32 of `bytes`, seeded with the file's generation and the record's position. So a record fails its check if it is read in
/// another file or at another position than it was written for (H7). This detects a stale record in a recycled file, a misdirected write
/// and a copied sector.
pub(crate) fn checksum(generation: u64, at: Position, bytes: &[u8]) -> u32 {
    let mut seed = [0; 16];
    if !redoubt_env::planted::on("h07_no_generation") {
        put_u64(&mut seed, 0, generation);
    }
    put_u64(&mut seed, 8, at.to_u64());
    let mut crc = crc32fast::Hasher::new();
    crc.update(&seed);
    crc.update(bytes);
    crc.finalize()
}

pub(crate) fn put_u32(b: &mut [u8], at: usize, n: u32) {
    b[at..at + 4].copy_from_slice(&n.to_le_bytes());
}

pub(crate) fn put_u64(b: &mut [u8], at: usize, n: u64) {
    b[at..at + 8].copy_from_slice(&n.to_le_bytes());
}

pub(crate) fn get_u32(b: &[u8], at: usize) -> u32 {
    let mut n = [0; 4];
    n.copy_from_slice(&b[at..at + 4]);
    u32::from_le_bytes(n)
}

pub(crate) fn get_u64(b: &[u8], at: usize) -> u64 {
    let mut n = [0; 8];
    n.copy_from_slice(&b[at..at + 8]);
    u64::from_le_bytes(n)
}
