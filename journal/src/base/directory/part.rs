//! Writes an incoming RDB to its file in chunks, and computes its checksums.

use super::error::{PutError, put_error};
use bytes::BytesMut;
use redoubt_env::files::File;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use redoubt_types::{Base, BaseChecksum, payload_crc};
use std::io::{self, IoSlice};
use std::path::PathBuf;
use std::sync::Arc;

/// The number of bytes of an RDB that are written between two syncs. If the connection breaks, the transfer loses at most this many bytes.
const SYNC_BYTES: u64 = 8 * 1024 * 1024;

/// An RDB that is being received.
pub(crate) struct PartialBase {
    pub(crate) base: Base,
    pub(super) file: Arc<dyn File>,
    pub(super) path: PathBuf,
    /// One checksum for each whole chunk that was written. The next field, `checksum`, is a single checksum over all these chunks.
    pub(super) sums: Vec<u32>,
    pub(super) checksum: BaseChecksum,
    /// The bytes after those chunks, which don't fill a chunk yet.
    rest: BytesMut,
    /// The number of bytes written since the last sync.
    unsynced: u64,
    /// Whether an earlier transfer wrote some of the data.
    pub(super) is_resumed: bool,
    pub(super) token: Arc<()>,
}

impl PartialBase {
    /// Starts receiving `base` into `file`, after the whole chunks that the file already holds.
    pub(super) fn open(base: &Base, file: Arc<dyn File>, path: PathBuf) -> io::Result<Self> {
        let mut part = PartialBase {
            base: base.clone(),
            file,
            path,
            sums: Vec::new(),
            checksum: BaseChecksum::default(),
            rest: BytesMut::new(),
            unsynced: 0,
            is_resumed: false,
            token: Arc::new(()),
        };
        // The writes of a killed process may not have reached the disk.
        part.file.sync_and_forget()?;
        let present_bytes = part.file.len()?.min(base.bytes);
        let mut chunk = vec![0; BASE_CHUNK_BYTES];
        while part.stored_bytes() + BASE_CHUNK_BYTES as u64 <= present_bytes {
            let read = part.file.read_at(&mut chunk, part.stored_bytes())?;
            if read < chunk.len() {
                break;
            }
            part.add_checksum(&chunk);
        }
        part.is_resumed = !part.sums.is_empty();
        Ok(part)
    }

    /// The number of bytes written to the file.
    pub(crate) fn stored_bytes(&self) -> u64 {
        let chunks = self.sums.len() as u64;
        (chunks * BASE_CHUNK_BYTES as u64).min(self.base.bytes)
    }

    /// The number of bytes received.
    pub(crate) fn received_bytes(&self) -> u64 {
        self.stored_bytes() + self.rest.len() as u64
    }

    /// Whether all bytes were received.
    pub(crate) fn is_whole(&self) -> bool {
        self.received_bytes() == self.base.bytes
    }

    fn add_checksum(&mut self, chunk: &[u8]) {
        self.sums.push(payload_crc(chunk));
        self.checksum = self.checksum.extend(chunk);
    }

    /// Appends the next bytes. Returns whether the file was synced, which makes all stored chunks durable.
    pub(crate) fn write(&mut self, bytes: &[u8]) -> Result<bool, PutError> {
        let name = self.base.name;
        if self.received_bytes() + bytes.len() as u64 > self.base.bytes {
            let why = format!(
                "received more than the {} bytes that were announced as the base's size",
                self.base.bytes
            );
            return Err(PutError::Bad { name, why });
        }
        self.rest.extend_from_slice(bytes);
        let write = |part: &mut PartialBase| {
            while part.rest.len() >= BASE_CHUNK_BYTES {
                let chunk = part.rest.split_to(BASE_CHUNK_BYTES);
                part.write_chunk(&chunk)?;
            }
            if part.unsynced < SYNC_BYTES {
                return Ok(false);
            }
            part.file.sync_data()?;
            part.unsynced = 0;
            Ok(true)
        };
        write(self).map_err(|e| put_error(name, e))
    }

    fn write_chunk(&mut self, chunk: &[u8]) -> io::Result<()> {
        self.file.write_at(&[IoSlice::new(chunk)], self.stored_bytes())?;
        self.unsynced += chunk.len() as u64;
        self.add_checksum(chunk);
        Ok(())
    }

    pub(super) fn write_rest(&mut self) -> io::Result<()> {
        let rest = self.rest.split();
        if rest.is_empty() {
            return Ok(());
        }
        self.write_chunk(&rest)
    }
}
