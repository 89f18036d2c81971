//! Keeps a virtual IP on the host of the master, and off every other host.
//!
//! Each host runs a *keeper*, which decides for that host alone. The keeper polls the *voters* of an [`Authority`] (journal nodes or
//! Sentinels), counts their votes, and adds, renews or removes the address.
//!
//! - The keeper stores no state outside the kernel. Each address carries its keeper's [`Mark`], and a keeper touches no address without it.
//! - An address expires unless it is renewed, so the host loses the address if its keeper dies or hangs.
//! - A keeper resets the connections on an address before it removes the address.
//! - The safety of the data does not depend on the address. Two hosts may both have it for a moment.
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

mod compat;
pub use compat::*;

pub use authority::{Authority, MasterQuery};
pub use keeper::{Keeper, Metrics, Settings, VirtualIp, release};
pub use kernel::Mark;
