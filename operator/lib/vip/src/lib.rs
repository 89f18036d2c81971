//! Ensures that the master's host has a virtual IP address, and that no other host has it.
//!
//! Each host runs a *keeper*, which decides for that host alone. The keeper asks the *voters* of an [`Authority`] (journal nodes or
//! Sentinels) where the master is. It counts their answers, and then adds, renews or removes the address.
//!
//! - The keeper stores no state outside the kernel. It labels each address that it adds with its [`Mark`], and never changes an address
//!   that lacks this mark.
//! - An address expires unless it is renewed, so the host loses the address if its keeper dies or hangs.
//! - A keeper resets the connections on an address before it removes the address.
//! - The safety of the data does not depend on the address. Two hosts may both have the address for a moment.
//!
//! This crate does not depend on the operator's workloads. The logic in `decide.rs`, `network.rs` and `frames.rs` does no I/O.

mod settings;

mod authority;
mod decide;
mod network;

mod connections;
mod frames;
mod keeper;
mod kernel;

mod limits;

pub use keeper::{Keeper, Metrics, release};
pub use kernel::Mark;
pub use settings::{Authority, MasterQuery, Settings, VirtualIp};
