//! The agent without an operator: its client drives real agents, which share loopback in a private namespace.

mod crashes;
mod harness;
#[path = "../../tests/tests/packages/machine.rs"]
mod machine;
mod port;
mod processes;
mod systemd;

use crate::lab::PATIENCE as SOON;
