//! Tests the agent without an operator. The tests use the agent's client to drive real agents. All agents share the loopback interface of a
//! private network namespace.

mod crashes;
mod harness;
#[path = "../../tests/system/privileged/packages/machine.rs"]
mod machine;
mod port;
mod processes;
mod systemd;

use crate::lab::WAIT_TIMEOUT as SOON;
