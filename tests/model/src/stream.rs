//! Models a replication stream. Each write is one byte, whose value identifies the write.
//!
//! To compare two streams, the real protocol uses the *chain*, which is a checksum of all bytes before an offset. The model compares the
//! bytes themselves.

use std::fmt;

/// The value of a byte that comes from no client. It stands for a PING, or for the deletion of an expired key.
pub(crate) const NOISE: u8 = 9;
/// Bytes of another history.
pub(crate) const FOREIGN: u8 = 15;
/// The maximum length of a stream.
const MAX: u8 = 7;

/// A stream of up to seven bytes, packed into one integer. The lowest four bits hold the length. A byte of the model has a value below 16,
/// so each byte takes four further bits.
#[derive(Clone, Copy, PartialEq, Eq, Hash, Default, PartialOrd, Ord)]
pub(crate) struct Stream(u32);

impl Stream {
    pub(crate) fn len(self) -> u8 {
        (self.0 & 15) as u8
    }

    pub(crate) fn get(self, at: u8) -> u8 {
        (self.0 >> (4 + 4 * at)) as u8 & 15
    }

    pub(crate) fn push(&mut self, byte: u8) {
        assert!(self.len() < MAX, "a stream of {MAX} bytes is full");
        self.0 = (self.0 + 1) | u32::from(byte) << (4 + 4 * self.len());
    }

    /// Returns the first `len` bytes, or all if there are fewer.
    pub(crate) fn prefix(self, len: u8) -> Stream {
        let len = len.min(self.len());
        let bits = (1_u64 << (4 + 4 * len)) - 16;
        Stream(self.0 & bits as u32 | u32::from(len))
    }

    pub(crate) fn starts_with(self, other: Stream) -> bool {
        self.prefix(other.len()) == other
    }

    pub(crate) fn count(self, byte: u8) -> usize {
        (0..self.len()).filter(|at| self.get(*at) == byte).count()
    }

    /// Returns the writes that a read of the whole dataset sees, as one bit for each write and one bit for foreign bytes.
    pub(crate) fn effects(self) -> u8 {
        (0..self.len()).fold(0, |seen, at| {
            seen | match self.get(at) {
                NOISE => 0,
                FOREIGN => 128,
                write => 1 << write,
            }
        })
    }
}

impl fmt::Debug for Stream {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list()
            .entries((0..self.len()).map(|at| self.get(at)))
            .finish()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_stream_begins_with_its_prefixes() {
        let mut stream = Stream::default();
        for byte in [1, NOISE, 2, FOREIGN, 3, 1, 1] {
            stream.push(byte);
        }
        for len in 0..=MAX {
            let prefix = stream.prefix(len);
            assert_eq!(prefix.len(), len);
            assert!(stream.starts_with(prefix));
            assert!((0..len).all(|at| prefix.get(at) == stream.get(at)));
        }
        assert_eq!(stream.prefix(3).effects(), 0b110);
        assert_eq!(stream.count(1), 3);
    }
}
