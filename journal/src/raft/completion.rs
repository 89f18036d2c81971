//! Turns the storage's callbacks into futures.

use crate::storage::Done;
use std::io;
use tokio::sync::oneshot;

/// Waits until the storage has completed the operation that `submit` starts.
pub(crate) async fn wait_for_completion(submit: impl FnOnce(Done)) -> io::Result<()> {
    let (tx, rx) = oneshot::channel();
    // The receiver is gone only if the caller has stopped waiting.
    submit(Box::new(move |result| drop(tx.send(result))));
    rx.await
        .unwrap_or_else(|_| Err(io::Error::other("this node's storage thread has stopped")))
}
