//! Keeps a cell with `--wait-for-adoption` from beginning the journal.
//!
//! A cell's server starts empty. If the cell took over an unused journal, it would serve an empty dataset, and the journal could never adopt
//! a server. So the cell asks for no epoch until the journal has a session record. Only the adopted server's own cell goes ahead.

use super::Takeover;
use crate::cell::server_state::{LastWriter, ServerState};
use redoubt_types::warning::with_remedy;
use std::time::Duration;

/// How often a waiting cell asks the journal. The adopted server has no standby for up to this long after its proxy has begun to serve.
pub(super) const DESCRIBE_EVERY: Duration = Duration::from_millis(500);

/// The last known state of the adoption that the cell awaits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum AwaitedAdoption {
    /// The cell reads the journal's state before it asks for an epoch.
    Pending,
    /// The journal has a session record.
    Done,
}

impl Takeover {
    /// Lets only an adoption begin the journal.
    pub(in crate::takeover) fn await_adoption(&mut self) {
        self.adoption = Some(AwaitedAdoption::Pending);
    }

    /// Notes the journal's state, and returns why the cell must wait. Returns `None` for a master once the journal has an adopted dataset,
    /// because the usual rules then resume or refuse that master.
    pub(super) fn why_adoption_is_awaited(
        &mut self,
        state: &ServerState,
        last_writer: &LastWriter,
    ) -> Option<String> {
        let adoption = self.adoption.as_mut()?;
        if last_writer.session.is_some() {
            *adoption = AwaitedAdoption::Done;
            return None;
        }
        *adoption = AwaitedAdoption::Pending;
        if last_writer.is_unserved() {
            return (!state.is_master()).then(|| {
                with_remedy(
                    "it waits for an adoption (--wait-for-adoption), and no proxy has served the adopted server yet",
                    "Let `redoubt adopt` finish, or run it again. One proxy needs the adopted server as its `upstream`.",
                )
            });
        }
        Some(with_remedy(
            "it waits for an adoption (--wait-for-adoption), and the journal has no dataset yet",
            "Run `redoubt adopt HOST:PORT` with the running master's address, or let that command finish. For a mirror, run \
             `redoubt mirror add`. To begin with an empty dataset, restart the proxies without `wait-for-adoption`.",
        ))
    }
}
