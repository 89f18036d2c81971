//! Lists the connections whose blocked commands must end. `upstream/unblock.rs` asks the server to end them.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use tokio::sync::watch;

/// The connections of one session whose blocked commands must end.
#[derive(Debug, Default)]
pub(crate) struct Unblocker {
    /// Their ids at the server.
    ids: watch::Sender<BTreeSet<u64>>,
    is_working: AtomicBool,
}

/// While this guard exists, the server is asked to unblock its connection.
pub(crate) struct Unblocking {
    ids: watch::Sender<BTreeSet<u64>>,
    id: u64,
}

impl Drop for Unblocking {
    fn drop(&mut self) {
        self.ids.send_if_modified(|ids| ids.remove(&self.id));
    }
}

impl Unblocker {
    pub(crate) fn unblock(&self, id: u64) -> Unblocking {
        self.ids.send_if_modified(|ids| ids.insert(id));
        let ids = self.ids.clone();
        Unblocking { ids, id }
    }

    pub(crate) fn ids(&self) -> watch::Receiver<BTreeSet<u64>> {
        self.ids.subscribe()
    }

    /// Returns the previous value.
    pub(crate) fn set_working(&self, is_working: bool) -> bool {
        self.is_working.swap(is_working, Ordering::Relaxed)
    }

    /// Whether a task sends `CLIENT UNBLOCK`, and the server has not refused its last attempt.
    pub(crate) fn is_working(&self) -> bool {
        self.is_working.load(Ordering::Relaxed)
    }
}
