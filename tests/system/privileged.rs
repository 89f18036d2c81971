//! Tests that need root, because they create namespaces, mount file systems or install packages.

mod deploy;
mod frozen_disk;
mod hosts;
mod low_memory;
pub(crate) mod packages;
mod small_disks;
mod three_hosts;
