//! Moves a running future or stream to another thread. A request can then begin on the thread of its connection, and continue on the thread
//! that owns its data.
//!
//! [`Env::move_to`] notes the destination and yields. The wrapper from [`Env::movable`] or [`Env::movable_stream`] finds the note after that
//! poll, and spawns the rest on the destination. A future or stream that never moves gets no task.

#[cfg(test)]
mod tests;

use crate::Env;
use crate::net::BoxFuture;
use crate::simulation;
use futures_util::stream::{self, BoxStream, Stream, StreamExt};
use std::cell::Cell;
use std::future::poll_fn;
use std::task::Poll;
use tokio::sync::mpsc;

/// How many items a moved stream produces before its consumer takes them. With one, the consumer would wake the producer after each item.
const ITEMS_AHEAD: usize = 2;

thread_local! {
    /// The thread to which the future that is being polled wants to move.
    static DESTINATION: Cell<Option<usize>> = const { Cell::new(None) };
}

/// Why a future has left a thread.
enum Exit<T> {
    Done(T),
    MovesTo(usize, BoxFuture<'static, T>),
}

impl Env {
    /// Continues on `thread`. It does not yield if the caller is there already.
    ///
    /// The caller must run within [`Env::movable`] or [`Env::movable_stream`], or it never continues. All of that future or stream moves, so
    /// no two of its parts may need different threads at the same time.
    pub async fn move_to(&self, thread: usize) {
        let mut has_asked = false;
        let arrived = poll_fn(|cx| {
            // The threads of a simulated process can't be told apart.
            if self.is_on(thread) || (has_asked && simulation::is_active()) {
                return Poll::Ready(());
            }
            has_asked = true;
            DESTINATION.set(Some(thread));
            cx.waker().wake_by_ref();
            Poll::Pending
        });
        arrived.await;
    }

    /// Lets `future` call [`Env::move_to`]. Dropping the result cancels `future` wherever it runs, and its panic reaches the caller.
    pub fn movable<T: Send + 'static>(
        &self,
        future: impl Future<Output = T> + Send + 'static,
    ) -> BoxFuture<'static, T> {
        let env = self.clone();
        let future: BoxFuture<'static, T> = Box::pin(future);
        Box::pin(async move {
            let mut exit = run_here(future).await;
            loop {
                exit = match exit {
                    Exit::Done(output) => return output,
                    Exit::MovesTo(thread, rest) => env.spawn_on(thread, run_here(rest)).output().await,
                };
            }
        })
    }

    /// Like [`Env::movable`], for a stream. After a move, the stream runs at most two items ahead of its consumer.
    pub fn movable_stream<T: Send + 'static>(
        &self,
        items: impl Stream<Item = T> + Send + 'static,
    ) -> BoxStream<'static, T> {
        let env = self.clone();
        let mut items: BoxStream<'static, T> = Box::pin(items);
        Box::pin(stream::poll_fn(move |cx| {
            let (polled, destination) = with_destination(|| items.poll_next_unpin(cx));
            if let Some(thread) = destination {
                let rest = std::mem::replace(&mut items, stream::empty().boxed());
                items = env.produce_on(thread, rest);
            }
            polled
        }))
    }

    fn produce_on<T: Send + 'static>(
        &self,
        thread: usize,
        mut items: BoxStream<'static, T>,
    ) -> BoxStream<'static, T> {
        let (sender, receiver) = mpsc::channel::<T>(ITEMS_AHEAD);
        let producer = self.movable(async move {
            while let Ok(place) = sender.reserve().await {
                let Some(item) = items.next().await else { break };
                place.send(item);
            }
        });
        let producer = self.spawn_on(thread, producer);
        let received = stream::unfold((receiver, producer), |(mut receiver, producer)| async move {
            let next = receiver.recv().await;
            let Some(item) = next else {
                // A stream whose producer has panicked must not seem complete.
                producer.output().await;
                return None;
            };
            Some((item, (receiver, producer)))
        });
        received.fuse().boxed()
    }
}

/// Polls `future` until it ends or wants to move.
async fn run_here<T>(mut future: BoxFuture<'static, T>) -> Exit<T> {
    let polled = poll_fn(|cx| match with_destination(|| future.as_mut().poll(cx)) {
        (Poll::Ready(output), _) => Poll::Ready(Ok(output)),
        (Poll::Pending, Some(thread)) => Poll::Ready(Err(thread)),
        (Poll::Pending, None) => Poll::Pending,
    });
    let result: Result<T, usize> = polled.await;
    match result {
        Ok(output) => Exit::Done(output),
        Err(thread) => Exit::MovesTo(thread, future),
    }
}

/// Calls `poll`, and also returns the thread to which it wants to move.
fn with_destination<T>(poll: impl FnOnce() -> T) -> (T, Option<usize>) {
    let outer = DESTINATION.take();
    let polled = poll();
    (polled, DESTINATION.replace(outer))
}
