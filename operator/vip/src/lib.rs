//! Keeps a virtual IP on the host of the master, and off every other host.
//!
//! Each host decides for itself. It polls the *voters* of an [`Authority`] (journal nodes or Sentinels), tallies their answers, and
//! adds, renews or removes the address.
//!
//! - The kernel is the only record. Each address carries its keeper's [`Mark`], and a keeper touches no address without it.
//! - An address expires unless it is renewed, so a keeper that dies or hangs loses it.
//! - A keeper resets the connections on an address before it removes the address.
//! - No data depends on the address. Two hosts may both have it for a moment.
//!
//! This crate knows nothing of workloads. The pure cores are `decide.rs`, `network.rs` and `frames.rs`.

mod authority;
mod decide;
mod network;

mod connections;
mod frames;
mod keeper;
mod kernel;

mod limits;

pub use authority::{Authority, Question};
pub use keeper::{Keeper, Metrics, Settings, VirtualIp, release};
pub use kernel::Mark;
