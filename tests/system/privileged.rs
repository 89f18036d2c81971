//! Tests that need root, because they create namespaces, mount file systems or install packages.

mod deploy;
mod frozen_disk;
mod hosts;
mod lasting_faults;
mod low_memory;
mod net;
pub(crate) mod packages;
mod small_disks;
mod three_hosts;
