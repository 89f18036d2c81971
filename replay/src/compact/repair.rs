//! Notices a write that the stream does not reproduce, and repairs the journal on an administrator's order (H36).
//!
//! | module | job |
//! |---|---|
//! | `watch` | Replays the journal when a replica seems to fail at a command, and compares the master once a day |
//! | `orders` | Takes an order from the leader, and reports its state |
//! | `tasks` | Compares the master; makes a base from the master, or without the failed commands |

mod orders;
mod tasks;
mod watch;

pub(super) use orders::{Call, run as take_orders};
pub(super) use watch::run as watch;
