//! Parses an RDB that a master sends to a replica. A header line comes before the RDB. The header gives either the RDB's length or a mark
//! that follows the RDB. This module is pure.

use crate::lexer::Input;
use crate::{CheckedRdb, KeySeen, RdbCheck, RdbError, Summary};
use std::ops::Range;

/// A header is `$EOF:` and a mark, or `$` and a length.
const HEADER_BYTES_MAX: usize = 64;
/// The length of the mark that follows an RDB of unknown length.
const MARK_BYTES: usize = 40;
/// The length of the product's name and the version, with which an RDB begins.
const MAGIC_BYTES: u64 = 9;

/// The reason that the input is not a valid RDB transfer.
#[derive(Debug, thiserror::Error)]
pub enum TransferError {
    /// The header does not announce an RDB.
    #[error("the server sent {0:?} instead of an RDB")]
    NoRdb(String),
    /// The RDB is damaged, or has an unknown format.
    #[error("the server's RDB can't be read: {0}")]
    Rdb(#[from] RdbError),
}

/// The parser of one transfer.
#[derive(Default)]
pub struct Transfer {
    header: Vec<u8>,
    begun: bool,
    /// The RDB's length, if the header gives it.
    length: Option<u64>,
    check: RdbCheck,
    /// Whether the mark was found behind an RDB whose end the reader could not find.
    has_mark: bool,
}

/// The part of the input that one call consumed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConsumedInput {
    /// The number of bytes to remove from the front of the input.
    pub used: usize,
    /// The range of those bytes that belongs to the RDB.
    pub rdb: Range<usize>,
}

impl Transfer {
    /// Whether the header has arrived, so that the RDB follows.
    pub fn has_begun(&self) -> bool {
        self.begun
    }

    /// Whether the whole RDB has arrived.
    pub fn is_whole(&self) -> bool {
        self.check.has_ended() || self.has_mark || self.length == Some(self.check.bytes())
    }

    /// Consumes the front of `input`, up to the end of the RDB. It skips newlines before the header, which only keep the connection alive.
    ///
    /// In an RDB of a newer server, it leaves the input's last bytes if they may begin the mark. The caller must then add more input.
    ///
    /// # Errors
    /// When the header or the RDB is invalid ([`TransferError`]).
    pub fn feed(&mut self, input: &[u8]) -> Result<ConsumedInput, TransferError> {
        self.feed_with(input, |_| {})
    }

    /// Consumes the front of `input` as `feed` does, and calls `seen` for each key.
    ///
    /// # Errors
    /// When the header or the RDB is invalid ([`TransferError`]).
    pub fn feed_with(
        &mut self,
        input: &[u8],
        mut seen: impl FnMut(&KeySeen<'_>),
    ) -> Result<ConsumedInput, TransferError> {
        let mut used = 0;
        while !self.begun
            && let Some(byte) = input.get(used)
        {
            used += 1;
            match byte {
                b'\n' if self.header.is_empty() => {}
                b'\n' => self.parse_header()?,
                _ if self.header.len() == HEADER_BYTES_MAX => return Err(self.no_rdb()),
                byte => self.header.push(*byte),
            }
        }
        if !self.begun || self.is_whole() {
            let rdb = used..used;
            return Ok(ConsumedInput { used, rdb });
        }
        // The version decides how the end is found, so it comes first.
        let magic = Input::new(&input[used..]).take_up_to(MAGIC_BYTES.saturating_sub(self.check.bytes()));
        let mut end = used + self.feed_rdb(magic, &mut seen)?;
        end += self.feed_rdb(&input[end..], seen)?;
        Ok(ConsumedInput {
            used: end,
            rdb: used..end,
        })
    }

    /// Consumes the RDB's bytes at the front of `input`, and returns their number. The end mark and the replication stream may follow.
    fn feed_rdb(&mut self, input: &[u8], mut seen: impl FnMut(&KeySeen<'_>)) -> Result<usize, RdbError> {
        let left = self.length.map_or(u64::MAX, |length| length - self.check.bytes());
        let mut input = Input::new(input).take_up_to(left);
        if let Some(taken) = self.check.feed_until_end(input, &mut seen)? {
            return Ok(taken);
        }
        if let Some(mark) = self.header.trim_ascii_end().strip_prefix(b"$EOF:") {
            let found = memchr::memmem::find(input, mark);
            let begins_mark = |at: &usize| mark.starts_with(&input[*at..]);
            let mut last_bytes = input.len().saturating_sub(MARK_BYTES)..input.len();
            let end = found.or_else(|| last_bytes.find(begins_mark));
            (input, self.has_mark) = (&input[..end.unwrap_or(input.len())], found.is_some());
        }
        self.check.feed(input, seen).map(|()| input.len())
    }

    /// Returns the RDB's summary and the checksum of its bytes.
    ///
    /// # Errors
    /// When the RDB is truncated, can't be parsed, or fails its own checksum.
    pub fn finish(self) -> Result<(Summary, u64), TransferError> {
        let rdb = self.finish_checked()?;
        rdb.unparsed
            .map_or(Ok((rdb.summary, rdb.checksum)), |error| Err(error.into()))
    }

    /// Describes the RDB, which may hold unknown types.
    ///
    /// # Errors
    /// When the RDB is truncated or damaged.
    pub fn finish_checked(self) -> Result<CheckedRdb, TransferError> {
        Ok(self.check.finish()?)
    }

    fn parse_header(&mut self) -> Result<(), TransferError> {
        let text = std::str::from_utf8(&self.header).unwrap_or_default().trim_end();
        let announced_length = match text.strip_prefix("$EOF:") {
            Some(mark) => (mark.len() == MARK_BYTES).then_some(None),
            None => text.strip_prefix('$').and_then(|n| n.parse().ok()).map(Some),
        };
        self.length = announced_length.ok_or_else(|| self.no_rdb())?;
        self.begun = true;
        Ok(())
    }

    fn no_rdb(&self) -> TransferError {
        TransferError::NoRdb(String::from_utf8_lossy(&self.header).trim_end().to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::check::tests::{OTHER_LAYOUT, UNKNOWN_TYPE, file};

    /// Version 9, no keys, no checksum.
    const EMPTY: &[u8] = b"REDIS0009\xff\0\0\0\0\0\0\0\0";

    /// Feeds `bytes` in pieces of `step`. Returns the RDB and the number of bytes left over.
    fn transfer(bytes: &[u8], step: usize) -> Result<(Vec<u8>, usize), TransferError> {
        let (mut transfer, mut at, mut end, mut rdb) = (Transfer::default(), 0, 0, Vec::new());
        while !transfer.is_whole() && end < bytes.len() {
            end = (end + step).min(bytes.len());
            let consumed = transfer.feed(&bytes[at..end])?;
            rdb.extend_from_slice(&bytes[at..end][consumed.rdb]);
            at += consumed.used;
        }
        assert_eq!(transfer.finish_checked()?.summary.bytes, rdb.len() as u64);
        Ok((rdb, bytes.len() - at))
    }

    #[test]
    fn the_rdb_is_separated_from_its_header_and_the_following_bytes() {
        let mark = [b'm'; MARK_BYTES];
        let marked = [b"\n\n$EOF:", &mark[..], b"\r\n", EMPTY, &mark[..], b"*1\r\n"].concat();
        let counted = [b"$18\r\n", EMPTY, b"*1\r\n"].concat();
        for step in [1, 3, 7, 1000] {
            assert_eq!(transfer(&marked, step).unwrap(), (EMPTY.to_vec(), MARK_BYTES + 4));
            assert_eq!(transfer(&counted, step).unwrap(), (EMPTY.to_vec(), 4));
        }
    }

    #[test]
    fn the_mark_or_the_length_ends_an_rdb_that_cannot_be_parsed() {
        // The unknown value holds the beginning of the mark.
        let mark = [&b"more"[..], &[b'm'; MARK_BYTES - 4]].concat();
        for rdb in [
            file("REDIS0010", UNKNOWN_TYPE),
            file("REDIS0015", UNKNOWN_TYPE),
            file("REDIS0015", OTHER_LAYOUT),
            file("REDIS0015", b""),
        ] {
            let marked = [b"$EOF:", &mark[..], b"\r\n", &rdb, &mark, b"*1\r\n"].concat();
            let counted = [format!("${}\r\n", rdb.len()).as_bytes(), &rdb, b"*1\r\n"].concat();
            for step in 1..=marked.len() {
                assert_eq!(transfer(&marked, step).unwrap(), (rdb.clone(), MARK_BYTES + 4));
                assert_eq!(transfer(&counted, step).unwrap(), (rdb.clone(), 4));
            }
        }
    }

    #[test]
    fn input_without_a_whole_rdb_is_refused() {
        for bytes in [&b"-ERR no\r\n"[..], b"$EOF:short\r\n", b"$x\r\n", &[b'a'; 100]] {
            assert!(matches!(transfer(bytes, 5), Err(TransferError::NoRdb(_))));
        }
        let cut = [b"$18\r\n", &EMPTY[..9]].concat();
        assert!(matches!(transfer(&cut, 5), Err(TransferError::Rdb(_))));
    }
}
