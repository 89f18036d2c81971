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

    /// Waits for the task as if it ran within the caller, so its panic continues in the caller. If the task's runtime has ended, the program
    /// is stopping, and this function never returns.
    pub(crate) async fn output(mut self) -> T {
        match (&mut self.0).await {
            Ok(output) => return output,
            Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
            Err(_) => {}
        }
        std::future::pending().await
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
