//! Counts a session's clients, so that a task can wait until all have left.

use std::sync::Arc;
use tokio::sync::watch;

/// The number of a session's clients.
#[derive(Clone, Debug, Default)]
pub(crate) struct Presence(Arc<watch::Sender<usize>>);

/// A guard that counts one client until it is dropped.
#[derive(Debug)]
pub(crate) struct Present(Presence);

impl Presence {
    /// Counts one more client.
    pub(crate) fn enter(&self) -> Present {
        self.0.send_modify(|there| *there += 1);
        Present(self.clone())
    }

    /// Waits until no client is left.
    pub(crate) async fn all_left(&self) {
        // This can't fail, because `self` holds the sender.
        let _ = self.0.subscribe().wait_for(|there| *there == 0).await;
    }
}

impl Drop for Present {
    fn drop(&mut self) {
        self.0.0.send_modify(|there| *there -= 1);
    }
}
