//! Measures whether the serving cell's clients are served, and decides when the cell gives way to a standby.
//!
//! [`probe`] sends a write that changes nothing, and waits as a client's reply does. [`refusals`] counts the errors that real clients get
//! from the server's own state. [`meter`] turns those results into a [`Service`]. The cell's reports carry it to the journal's leader, which
//! plans the handover. No guarantee depends on this module.

mod activity;
pub(crate) mod fault;
pub(crate) mod meter;
pub(crate) mod probe;
pub(crate) mod refusals;
pub(crate) mod slow_replies;
pub(crate) mod standbys;
mod watch;

use redoubt_types::warning::{Topic, Warning};

/// The cause of an outage that a script makes.
const BUSY: &str = "a script keeps the server busy";

/// Whether a load balancer should drop a cell with this `outage`. It should not during a script, because `SCRIPT KILL` must get in.
pub(crate) fn keeps_clients_out(outage: &str) -> bool {
    !outage.contains(BUSY)
}

/// The measured state of a cell's service. A cell without a session has the default value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Service {
    /// The fault that has lasted too long, if there is one.
    pub(crate) warning: Option<Warning>,
    /// The fault for which the cell asks for a handover to a fit standby.
    pub(crate) gives_way: Option<fault::Fault>,
    /// Whether the server demands a login that the proxy lacks.
    pub(crate) lacks_login: bool,
}

impl Service {
    /// Returns the cause if no client is served. A cell that still answers reads has no outage.
    pub(crate) fn outage(&self) -> Option<&str> {
        let warning = self.warning.as_ref()?;
        (warning.topic == Topic::Outage).then_some(&warning.cause)
    }
}
