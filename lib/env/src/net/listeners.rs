//! Combines several listeners into one.

use super::{BoxFuture, Conn, Listener};
use futures_util::future::{FutureExt, select_all};
use std::io;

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
        if self.all.is_empty() {
            return Box::pin(std::future::pending());
        }
        let mut accepting: Vec<_> = self.all.iter_mut().map(|l| l.accept()).collect();
        accepting.rotate_left(self.first);
        self.first = (self.first + 1) % accepting.len();
        Box::pin(select_all(accepting).map(|(accepted, ..)| accepted))
    }

    fn local_addr(&self) -> String {
        self.all.first().map(|l| l.local_addr()).unwrap_or_default()
    }
}
