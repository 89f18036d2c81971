//! Stores bases. A base is an RDB file of the whole dataset at one offset, and replaces the journal before that offset.
//!
//! Each node receives the RDB outside the log: `directory` stores the file beside its `checksums`, and `store` is the interface for the
//! rest of the node. `commit` checks the base against the log. A node that lacks the base downloads it (`fetch`).
//!
//! A node either has a complete base with matching checksums, or does not have that base at all. This holds even after a crash at any step.

mod checksums;
pub(crate) mod commit;
mod directory;
pub(crate) mod fetch;
mod store;

#[cfg(test)]
pub(crate) use directory::tests::base_of;
pub(crate) use directory::{PutError, ReadBaseError};
pub(crate) use store::BASE_IN_USE_FOR;
pub(crate) use store::{BaseStore, Incoming};
