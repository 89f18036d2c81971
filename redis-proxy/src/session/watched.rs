//! Waits for the values of `watch` channels, in a task or in a hand-written `poll` function.

use redoubt_env::net::BoxFuture;
use std::task::Context;
use tokio::sync::watch;

/// Waits until the value meets `condition`. If the sender is gone before that, the wait never ends.
pub(crate) async fn wait_until<T>(receiver: &mut watch::Receiver<T>, condition: impl FnMut(&T) -> bool) {
    if receiver.wait_for(condition).await.is_err() {
        std::future::pending::<()>().await;
    }
}

/// A `watch` receiver that can be polled.
pub(crate) struct Watched<T> {
    receiver: watch::Receiver<T>,
    changed: Option<BoxFuture<'static, ()>>,
}

impl<T: Clone + Send + Sync + 'static> Watched<T> {
    pub(crate) fn new(receiver: watch::Receiver<T>) -> Self {
        Watched {
            receiver,
            changed: None,
        }
    }

    /// Returns the current value.
    pub(crate) fn get(&mut self) -> T {
        let value = self.receiver.borrow_and_update();
        if value.has_changed() {
            self.changed = None;
        }
        value.clone()
    }

    /// Returns the current value, and wakes the task when it changes.
    pub(crate) fn follow(&mut self, cx: &mut Context<'_>) -> T {
        let value = self.get();
        self.wake_on_change(cx);
        value
    }

    /// Wakes the task as soon as the value is newer than the last result of [`Watched::get`].
    pub(crate) fn wake_on_change(&mut self, cx: &mut Context<'_>) {
        let changed = self.changed.get_or_insert_with(|| {
            let mut receiver = self.receiver.clone();
            // The session holds the sender, and outlives every watcher.
            Box::pin(async move { drop(receiver.changed().await) })
        });
        if changed.as_mut().poll(cx).is_ready() {
            self.changed = None;
            cx.waker().wake_by_ref();
        }
    }
}
