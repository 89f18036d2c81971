//! Tests failovers with two cells, Sentinel, HAProxy and reads from standbys, and the length of outages.

pub(crate) mod blocked_io;
mod current_reads;
mod haproxy;
pub(crate) mod kept;
mod lost_zone;
mod outages;
pub(crate) mod planned;
mod read_replica;
mod replica_commands;
mod replica_readers;
mod returning_cell;
mod roles;
mod sentinel;
mod stale_reads;
