//! Tests compaction, archives and restores.

mod archive;
mod compaction;
mod restore;
mod restore_into_live;
mod single_cell;
