//! A value of the session that the worker reads, and at times waits for.

use super::Waiting;
use std::task::Context;
use tokio::sync::watch;

/// A `watch` receiver that can be polled.
pub(super) struct Watched<T> {
    receiver: watch::Receiver<T>,
    changed: Option<Waiting<()>>,
}

impl<T: Clone + Send + Sync + 'static> Watched<T> {
    pub(super) fn new(receiver: watch::Receiver<T>) -> Self {
        Watched {
            receiver,
            changed: None,
        }
    }

    /// The current value.
    pub(super) fn get(&mut self) -> T {
        let value = self.receiver.borrow_and_update();
        if value.has_changed() {
            self.changed = None;
        }
        value.clone()
    }

    /// Wakes the task as soon as the value is newer than the last result of [`Watched::get`].
    pub(super) fn wake_on_change(&mut self, cx: &mut Context<'_>) {
        let changed = self.changed.get_or_insert_with(|| {
            let mut receiver = self.receiver.clone();
            // The session has the sender, and outlives the worker.
            Box::pin(async move { drop(receiver.changed().await) })
        });
        if changed.as_mut().poll(cx).is_ready() {
            self.changed = None;
            cx.waker().wake_by_ref();
        }
    }
}
