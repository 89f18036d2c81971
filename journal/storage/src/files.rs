//! Manages the log's files: which files exist, where each editlog and record is, and how much space is left.

pub(super) mod beginning;
pub(super) mod damage;
pub(super) mod dir_lock;
pub(super) mod end;
pub(super) mod file;
pub(super) mod index;
pub(super) mod layout;
pub(super) mod merged;
pub(super) mod metadata;
pub(super) mod page_cache;
pub(super) mod patch;
pub(super) mod patient;
pub(super) mod persisted;
pub(super) mod slots;
pub(super) mod spares;
pub(super) mod summary;
