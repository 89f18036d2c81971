//! Combines several listeners into one.

use super::{BoxFuture, Conn, Listener};
use std::future::poll_fn;
use std::io;
use std::task::Poll;

/// A listener that accepts from each of several listeners in turn.
pub struct Listeners {
    all: Vec<Box<dyn Listener>>,
    /// The listener to poll first next time. It rotates, so that a busy listener does not starve the others.
    first: usize,
}

impl Listeners {
    /// Combines the listeners in `all`, which must not be empty.
    pub fn new(all: Vec<Box<dyn Listener>>) -> Self {
        Listeners { all, first: 0 }
    }
}

impl Listener for Listeners {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Conn>, String)>> {
        let (first, count) = (self.first, self.all.len().max(1));
        self.first = (first + 1) % count;
        Box::pin(async move {
            let mut accepting: Vec<_> = self.all.iter_mut().map(|l| l.accept()).collect();
            let first = first.min(accepting.len());
            accepting.rotate_left(first);
            poll_fn(|cx| {
                let ready = accepting.iter_mut().find_map(|a| match a.as_mut().poll(cx) {
                    Poll::Ready(accepted) => Some(accepted),
                    Poll::Pending => None,
                });
                ready.map_or(Poll::Pending, Poll::Ready)
            })
            .await
        })
    }

    fn local_addr(&self) -> String {
        self.all.first().map(|l| l.local_addr()).unwrap_or_default()
    }
}
