//! Defines the handle that ends a task when its owner drops it.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

/// The error for a missed deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("no answer within {0:?}")]
pub struct Elapsed(pub Duration);

/// A running task. Dropping this handle ends the task at its next await, so a drop acts like a crash.
#[derive(Debug)]
pub struct Task<T>(pub(crate) tokio::task::JoinHandle<T>);

impl<T> Task<T> {
    /// Whether the task has ended.
    pub fn is_finished(&self) -> bool {
        self.0.is_finished()
    }
}

impl<T> Drop for Task<T> {
    fn drop(&mut self) {
        self.0.abort();
    }
}

impl<T> Future for Task<T> {
    /// `None` if the task panicked. The panic hook has already reported the panic.
    type Output = Option<T>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        Pin::new(&mut self.0).poll(cx).map(Result::ok)
    }
}
