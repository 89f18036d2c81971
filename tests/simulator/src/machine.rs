//! Simulates hosts, processes, threads, the network and disks on one thread, in simulated time.
//!
//! Each process has its own tokio runtime. The scheduler takes the earliest event, sets the clock to its time, and runs the event's process
//! until all of its tasks wait. Computing takes no simulated time, and waiting takes no real time. This module knows nothing of Redoubt
//! except [`redoubt_env::Env`].

pub(crate) mod clock;
pub(crate) mod disk;
mod hooks;
pub(crate) mod host;
pub(crate) mod memory;
pub(crate) mod network;
pub(crate) mod points;
pub(crate) mod process;
pub(crate) mod random;
pub(crate) mod scheduler;
mod socket;
pub(crate) mod steps;
mod system_calls;
mod thread;
pub(crate) mod trace;

pub(crate) use hooks::{ChildProgram, count, counts, install, observe_facts};
pub(crate) use system_calls::exit;
