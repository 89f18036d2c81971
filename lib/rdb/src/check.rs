//! Checks that a file is a whole RDB, even if a newer server has written something that the reader can't parse.
//!
//! The format has no lengths by which a reader could skip an unknown value. But every version ends with the byte `FF` and the CRC-64 of
//! all earlier bytes. So the checksum still proves that the file is whole. Only a server can then say what the file holds.

use crate::opcode;
use crate::{Digest, KeySeen, RdbError, RdbReader, Summary, Unread, newest};
use crc_fast::CrcAlgorithm;
use redoubt_types::{Base, BaseChecksum};
use std::collections::BTreeMap;

/// The end marker and the checksum.
const END_BYTES: usize = 9;

/// A whole RDB file.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CheckedRdb {
    /// Describes the file. If the file is `unparsed`, the summary counts no keys, and its digests are [`Digest::UNKNOWN`].
    pub summary: Summary,
    /// The checksum by which a base is named.
    pub checksum: u64,
    /// Why the reader could not parse the file to its end.
    pub unparsed: Option<RdbError>,
}

impl Summary {
    /// Whether the file has the content that the manifest `base` records. If either side could not parse the file, only the size counts.
    pub fn matches(&self, base: &Base) -> bool {
        let digest = self.digest.to_u128();
        let is_unknown = [digest, base.digest].contains(&Digest::UNKNOWN.to_u128());
        self.bytes == base.bytes && (is_unknown || (self.keys, digest) == (base.keys, base.digest))
    }
}

/// Checks one file that the caller supplies in chunks.
pub struct RdbCheck {
    reader: RdbReader,
    /// The CRC-64 of all bytes before `end`.
    crc: crc_fast::Digest,
    /// The last bytes so far, at most [`END_BYTES`].
    end: Vec<u8>,
    bytes: u64,
    checksum: BaseChecksum,
}

impl Default for RdbCheck {
    fn default() -> Self {
        RdbCheck {
            reader: RdbReader::new(),
            crc: crc_fast::Digest::new(CrcAlgorithm::Crc64Redis),
            end: Vec::new(),
            bytes: 0,
            checksum: BaseChecksum::default(),
        }
    }
}

impl RdbCheck {
    /// Consumes all of `bytes`, and calls `seen` for each key that the reader can parse.
    ///
    /// # Errors
    /// When the file is certainly damaged.
    pub fn feed(&mut self, bytes: &[u8], seen: impl FnMut(&KeySeen<'_>)) -> Result<(), RdbError> {
        self.add_to_checksums(bytes);
        let parsed = self.reader.feed_with(bytes, seen);
        parsed.or_else(|error| self.accept_if_unknown(error))
    }

    /// Consumes `bytes` up to the file's end, and returns how many it consumed. Returns `None`, and consumes nothing, if the reader can't
    /// be trusted to find that end. The caller must then find it, and use [`feed`](Self::feed).
    pub(crate) fn feed_until_end(
        &mut self,
        bytes: &[u8],
        seen: impl FnMut(&KeySeen<'_>),
    ) -> Result<Option<usize>, RdbError> {
        if self.is_newer() {
            return Ok(None);
        }
        match self.reader.feed_until_end(bytes, seen) {
            Ok(taken) => {
                self.add_to_checksums(&bytes[..taken]);
                Ok(Some(taken))
            }
            Err(error) => self.accept_if_unknown(error).map(|()| None),
        }
    }

    /// Whether [`feed_until_end`](Self::feed_until_end) has reached the file's end.
    pub(crate) fn has_ended(&self) -> bool {
        self.reader.is_finished() && !self.is_newer()
    }

    /// Returns the number of consumed bytes.
    pub fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Describes the file, after its last byte.
    ///
    /// # Errors
    /// When the file is cut off or damaged.
    pub fn finish(mut self) -> Result<CheckedRdb, RdbError> {
        let (mut summary, unparsed) = (self.reader.summary().clone(), self.reader.why_unfinished());
        if let Some(error) = &unparsed {
            self.accept_if_unknown(error.clone())?;
            let Ok([opcode::EOF, stored @ ..]) = <[u8; END_BYTES]>::try_from(&self.end[..]) else {
                return Err(RdbError::Truncated { bytes: self.bytes });
            };
            self.crc.update(&[opcode::EOF]);
            match (u64::from_le_bytes(stored), self.crc.finalize()) {
                (stored, computed) if stored != 0 && stored != computed => {
                    return Err(RdbError::WrongCrc { stored, computed });
                }
                (stored, _) => summary.checksummed = stored != 0,
            }
            summary = Summary {
                keys: 0,
                expires: 0,
                keys_by_db: BTreeMap::new(),
                functions: 0,
                digest: Digest::UNKNOWN,
                meaning: Digest::UNKNOWN,
                unread: Unread::default(),
                bytes: self.bytes,
                ..summary
            };
        }
        Ok(CheckedRdb {
            summary,
            checksum: self.checksum.get(),
            unparsed,
        })
    }

    fn is_newer(&self) -> bool {
        let summary = self.reader.summary();
        summary.version > newest(summary.magic)
    }

    /// Accepts an error that a newer format may have caused.
    fn accept_if_unknown(&self, error: RdbError) -> Result<(), RdbError> {
        match error {
            RdbError::UnknownType { .. } | RdbError::UnknownOpcode { .. } => Ok(()),
            _ if self.is_newer() => Ok(()),
            error => Err(error),
        }
    }

    fn add_to_checksums(&mut self, bytes: &[u8]) {
        self.checksum = self.checksum.extend(bytes);
        self.bytes += bytes.len() as u64;
        let (body, end) = bytes.split_at(bytes.len().saturating_sub(END_BYTES));
        let displaced = (self.end.len() + end.len()).saturating_sub(END_BYTES);
        self.crc.update(self.end.drain(..displaced).as_slice());
        self.crc.update(body);
        self.end.extend_from_slice(end);
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;
    use redoubt_types::{BaseName, Chain, Db, Offset, ReplId, WallTime};

    /// A string, and then a value of type 40.
    pub(crate) const UNKNOWN_TYPE: &[u8] = b"\0\x01k\x01v\x28\x01n\xff\0\0\0\0\0\0\0\0more";
    /// The reader takes this value for the start of a long string.
    pub(crate) const OTHER_LAYOUT: &[u8] = b"\0\x01k\x80\x10\0\0\0v";

    pub(crate) fn file(magic: &str, body: &[u8]) -> Vec<u8> {
        let mut rdb = [magic.as_bytes(), b"\xfa\x0brepl-offset\x017", body, b"\xff"].concat();
        rdb.extend(crc_fast::checksum(CrcAlgorithm::Crc64Redis, &rdb).to_le_bytes());
        rdb
    }

    fn check(rdb: &[u8], step: usize) -> Result<CheckedRdb, RdbError> {
        let mut check = RdbCheck::default();
        rdb.chunks(step).try_for_each(|chunk| check.feed(chunk, |_| {}))?;
        check.finish()
    }

    #[test]
    fn a_newer_version_with_known_types_is_parsed() {
        let known = check(&file("REDIS0014", b"\0\x01k\x01v"), 100).unwrap();
        for magic in ["REDIS0015", "VALKEY081"] {
            let newer = check(&file(magic, b"\0\x01k\x01v"), 100).unwrap();
            assert_eq!(newer.unparsed, None);
            assert_eq!(
                (newer.summary.keys, newer.summary.digest),
                (1, known.summary.digest)
            );
        }
    }

    #[test]
    fn the_checksum_decides_about_a_file_that_cannot_be_parsed() {
        for rdb in [
            file("REDIS0015", UNKNOWN_TYPE),
            file("REDIS0010", UNKNOWN_TYPE),
            file("VALKEY080", b"\xf3\x01"),
            file("REDIS0015", OTHER_LAYOUT),
            // The reader takes these bytes for the file's end.
            file("VALKEY081", b"\xff\0\0\0\0\0\0\0\0more"),
            file("VALKEY081", b"\xff\x01\0\0\0\0\0\0\0more"),
        ] {
            for step in [1, 4, 9, 10, 1000] {
                let whole = check(&rdb, step).unwrap();
                assert!(whole.unparsed.is_some() && whole.summary.checksummed);
                assert_eq!(whole.summary.repl_offset, Some(Offset::new(7)));
                assert_eq!(
                    (whole.summary.bytes, whole.summary.digest),
                    (rdb.len() as u64, Digest::UNKNOWN)
                );
                assert_eq!(whole.checksum, BaseChecksum::default().extend(&rdb).get());
            }
            for at in 0..rdb.len() {
                let mut damaged = rdb.clone();
                damaged[at] ^= 2;
                assert!(check(&damaged, 7).is_err(), "byte {at} of {}", rdb.escape_ascii());
                assert!(!check(&rdb[..at], 7).is_ok_and(|cut| cut.summary.checksummed));
            }
        }
    }

    #[test]
    fn a_known_version_needs_a_known_layout() {
        assert!(check(&file("REDIS0014", OTHER_LAYOUT), 100).is_err());
    }

    #[test]
    fn a_server_may_write_no_checksum() {
        let rdb = file("REDIS0014", UNKNOWN_TYPE);
        let whole = check(&[&rdb[..rdb.len() - 8], &[0; 8]].concat(), 100).unwrap();
        let why = whole.unparsed.unwrap().to_string();
        assert!(
            why.contains("value type 40") && !whole.summary.checksummed,
            "{why}"
        );
    }

    #[test]
    fn a_manifest_without_a_digest_matches_once_a_later_release_parses_its_file() {
        let summary = check(&file("REDIS0015", b"\0\x01k\x01v"), 100).unwrap().summary;
        let base = |bytes, digest: Digest| Base {
            name: BaseName {
                at: Offset::new(7),
                checksum: 1,
            },
            replid: ReplId::from_random([7; 20]),
            chain: Chain::EMPTY,
            groups: 1,
            db: Db::new(0),
            captured: WallTime::from_ms(0),
            bytes,
            rdb_version: 15,
            server: String::new(),
            keys: 1,
            digest: digest.to_u128(),
        };
        assert!(summary.matches(&base(summary.bytes, summary.digest)));
        assert!(summary.matches(&base(summary.bytes, Digest::UNKNOWN)));
        assert!(!summary.matches(&base(summary.bytes, Digest::EMPTY)));
        assert!(!summary.matches(&base(summary.bytes + 1, Digest::UNKNOWN)));
    }
}
