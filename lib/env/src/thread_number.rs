//! Records which of a program's threads the caller runs on.

use std::cell::Cell;

thread_local! {
    /// The number of the caller's thread. Any thread that [`crate::Env::with_threads`] did not start counts as 0.
    pub(crate) static THREAD_NUMBER: Cell<usize> = const { Cell::new(0) };
}
