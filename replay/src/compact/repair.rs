//! Notices a write that the stream does not reproduce, and repairs the journal by itself or on an administrator's order (H36).
//!
//! | module | job |
//! |---|---|
//! | `watch` | Replays the journal when a replica seems to fail at a command, and compares the master once a day |
//! | `healer`, `heal` | Choose the replay and the moment for an automatic repair; carry it out |
//! | `rules` | Decides whether such a repair may happen now, and says why not |
//! | `replaced` | Saves the journal's values before such a repair |
//! | `skips` | Makes a standby fit again that has skipped a command before a repair |
//! | `orders` | Takes an order from the leader, and reports its state |
//! | `tasks` | Compares the master; makes a base from the master, or without the failed commands |

mod heal;
mod healer;
mod orders;
mod replaced;
mod rules;
mod skips;
mod tasks;
mod watch;

pub(super) use orders::{Call, run as take_orders};
pub(crate) use replaced::holds_replaced_values;
pub(super) use watch::run as watch;
