//! Tracks the ports that the cells have reported lately.

use super::super::view::{Address, Instance};
use super::DOWN_AFTER;
use crate::protocol::reply::id_of;
use redoubt_client::Cell;
use redoubt_types::BootTime;
use std::collections::BTreeMap;
use std::time::Duration;

/// How long a port stays listed after a cell last reported it. The journal's leader forgets a silent cell after the same time.
const FORGET_AFTER: Duration = Duration::from_secs(60);

/// A cell's stale-reads port or Sentinel port.
#[derive(Debug)]
pub(super) struct Peer {
    pub(super) instance: Instance,
    /// The cell's address, as the cell reports it.
    pub(super) cell: String,
    /// Whether the cell is in the other region.
    pub(super) is_remote: bool,
    /// When the cell last reported this port.
    reported: BootTime,
}

/// The ports of one kind.
#[derive(Debug, Default)]
pub(super) struct Peers(pub(super) BTreeMap<Address, Peer>);

impl Peers {
    /// Records that the cell at `cell` has reported `port`. If the port is new, it starts in the state "up", and its run id is derived from the address
    /// `id`.
    pub(super) fn record(&mut self, port: &str, id: &str, cell: &str, now: BootTime) -> Option<&mut Peer> {
        let address = Address::parse(port)?;
        let peer = self.0.entry(address.clone()).or_insert_with(|| Peer {
            instance: Instance::new(address, id_of(id), now),
            cell: String::new(),
            is_remote: false,
            reported: now,
        });
        (peer.cell, peer.reported) = (cell.to_owned(), now);
        Some(peer)
    }

    pub(super) fn knows(&self, port: &str) -> bool {
        Address::parse(port).is_some_and(|address| self.0.contains_key(&address))
    }

    /// Marks a port as down if no cell in `fresh` reports it. Forgets such a port once its last report is `FORGET_AFTER` old.
    ///
    /// If `is_complete` is false, `fresh` may lack cells that are alive. The ports of a cell that is missing from `fresh` then keep their
    /// state.
    pub(super) fn expire(
        &mut self,
        fresh: &[&Cell],
        port_of: impl Fn(&Cell) -> &str,
        is_complete: bool,
        now: BootTime,
    ) {
        self.0.retain(|address, peer| {
            let has_port = |cell: &&Cell| Address::parse(port_of(cell)).as_ref() == Some(address);
            let has_reported = fresh.iter().any(|cell| cell.address == peer.cell);
            // A new leader of the other region needs a moment to learn of its cells.
            let runs_remotely = peer.is_remote && now.since(peer.reported) < DOWN_AFTER;
            if runs_remotely || fresh.iter().any(has_port) || !(is_complete || has_reported) {
                return true;
            }
            peer.instance.mark_down(now);
            now.since(peer.reported) < FORGET_AFTER
        });
    }
}
