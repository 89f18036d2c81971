//! Manages the log's files: which files exist, where each editlog and record is, and how much space is left.

pub(crate) mod damage;
pub(crate) mod dir_lock;
pub(crate) mod editlog;
pub(crate) mod index;
pub(crate) mod layout;
pub(crate) mod log_end;
pub(crate) mod log_start;
pub(crate) mod merged;
pub(crate) mod metadata;
pub(crate) mod page_cache;
pub(crate) mod patch;
pub(crate) mod retry_when_full;
pub(crate) mod slots;
pub(crate) mod spares;
pub(crate) mod summary;
pub(crate) mod vote_and_identity;
