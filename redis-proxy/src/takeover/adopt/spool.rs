//! Stores a running server's stream on disk during the transfer of its dataset, so that the server need not buffer it.

use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::files::{File, Mode};
use std::io::{self, IoSlice};
use std::path::Path;
use std::sync::Arc;

/// A queue of bytes in a file. The file never shrinks, and is reused whenever the queue is empty.
pub(super) struct Spool {
    file: Arc<dyn File>,
    written: u64,
    read: u64,
}

impl Spool {
    /// Creates an empty spool in a new file at `path`.
    pub(super) fn create(env: &Env, path: &Path) -> io::Result<Self> {
        let file = env.files().open(path, Mode::CreateNew)?;
        Ok(Spool {
            file,
            written: 0,
            read: 0,
        })
    }

    /// Returns the number of queued bytes.
    pub(super) fn len(&self) -> u64 {
        self.written - self.read
    }

    /// Appends `bytes`. It does not sync, because the spool need not outlive the process.
    pub(super) fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.len() == 0 {
            (self.written, self.read) = (0, 0);
        }
        self.file.write_at(&[IoSlice::new(bytes)], self.written)?;
        self.written += bytes.len() as u64;
        Ok(())
    }

    /// Moves up to `bytes_max` bytes from the front of the queue to the end of `into`.
    pub(super) fn pull(&mut self, into: &mut BytesMut, bytes_max: usize) -> io::Result<()> {
        let (old_len, wanted) = (into.len(), self.len().min(bytes_max as u64) as usize);
        into.resize(old_len + wanted, 0);
        let mut at = old_len;
        while at < into.len() {
            match self.file.read_at(&mut into[at..], self.read)? {
                0 => return Err(io::ErrorKind::UnexpectedEof.into()),
                n => {
                    at += n;
                    self.read += n as u64;
                }
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn spool_keeps_byte_order_and_reuses_its_file() {
        let dir = tempfile::tempdir().unwrap();
        let mut spool = Spool::create(&Env::real(), &dir.path().join("spool")).unwrap();
        let mut out = BytesMut::from(&b"held:"[..]);
        for round in 0..3 {
            spool.push(b"one").unwrap();
            spool.push(b"two").unwrap();
            spool.pull(&mut out, 4).unwrap();
            assert_eq!(spool.len(), 2, "round {round}");
            spool.push(b"!").unwrap();
            spool.pull(&mut out, 100).unwrap();
            assert_eq!((spool.len(), spool.written), (0, 7));
        }
        assert_eq!(out, "held:onetwo!onetwo!onetwo!");
    }
}
