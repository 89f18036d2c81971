//! Tests compaction, archives and restores.

pub(crate) mod archive;
mod archive_checks;
mod archive_list;
mod archive_stores;
mod compaction;
mod restore;
mod restore_into_live;
mod restore_keys;
mod restore_latest;
mod restore_saved;
mod retention;
mod single_cell;
mod standbys;
mod unloadable;
