//! Keeps the journal's stream and bases in an object store, so that any moment can be restored even if all journal nodes are lost.
//!
//! [`write()`] reads the journal like any other reader and stores what it reads. [`serve`] presents an archive as a read-only journal node.
//! [`verify()`] checks an archive for damage. The module `format` and the disk format page define the stored objects. The module `store`
//! gives the objects their names.
//!
//! This crate never writes to a journal, and it archives only bytes that a quorum has committed. A stored object never changes. Processes
//! that write to one archive at the same time do not coordinate with each other.

mod contents;
mod convert;
mod fault;
mod format;
mod inspect;
mod limits;
mod serve;
mod span;
mod store;
mod timeouts;
mod url;
mod verify;
mod write;

pub use contents::{Contents, Focus};
pub use format::FormatError;
pub use limits::{SPAN_AGE_MAX, SPAN_BYTES, VERIFY_BYTES_PER_SECOND};
pub use serve::{ENDPOINT, serve, serve_for};
pub use span::{Gap, Piece, Place, Span};
pub use store::{Archive, ArchiveError, CheckKind, JournalArchive, Overview};
pub use verify::{Verified, verify};
pub use write::{ArchiveConfig, write};

#[cfg(test)]
mod tests;
