//! Appends in order and exactly once, across broken streams and leader changes.
//!
//! [`window`] decides what to send and what a response means. [`task`] finds the leader, and talks to it through a [`stream`]. [`driver`]
//! runs that task. The writer uses them all through [`Appender`].

mod driver;
mod stream;
mod task;
mod window;
#[cfg(test)]
mod window_tests;

pub use window::{AppendStart, Appended};

use crate::client::Client;
use crate::error::AppendError;
use bytes::Bytes;
use driver::Driver;
use redoubt_env::blocking::lock;
use redoubt_types::limits::{APPEND_WINDOW_BYTES, APPEND_WINDOW_ENTRIES, ENTRY_PAYLOAD_BYTES_MAX};
use redoubt_types::{Offset, WallTime};
use std::collections::VecDeque;
use std::sync::{Arc, Mutex};
use task::{AppendTask, PushedEntry, Queues};

/// Keeps appends in order and exactly once across reconnects and leader changes.
///
/// An unavailable journal is not an error. The appender retries for ever, so the caller needs its own deadline.
#[derive(Debug)]
pub struct Appender {
    queues: Arc<Mutex<Queues>>,
    /// The length of each entry whose response the caller has not taken yet. The number of these entries is limited, and that limits both
    /// queues.
    outstanding: VecDeque<usize>,
    outstanding_bytes: usize,
    end: Offset,
    committed: Offset,
    final_error: Option<AppendError>,
    driver: Driver,
}

impl Appender {
    /// Whether another entry may be pushed. At most [`APPEND_WINDOW_ENTRIES`] entries and [`APPEND_WINDOW_BYTES`] bytes may be outstanding,
    /// but the last entry may cross the byte limit. These limits are called the window. [`Appender::next`] frees space in the window.
    pub fn has_space(&self) -> bool {
        self.outstanding.len() < APPEND_WINDOW_ENTRIES && self.outstanding_bytes < APPEND_WINDOW_BYTES
    }

    /// Appends whole transactions, or a fragment of one, with the capture time `captured`. The appender computes offsets and chain.
    ///
    /// # Panics
    /// When the window is full, or `payload` is empty or larger than [`ENTRY_PAYLOAD_BYTES_MAX`].
    pub fn push(&mut self, payload: Bytes, captured: WallTime) {
        let len = payload.len();
        assert!(
            (1..=ENTRY_PAYLOAD_BYTES_MAX).contains(&len),
            "an entry of {len} bytes was pushed"
        );
        assert!(
            self.has_space(),
            "an entry was pushed into a full window of {} bytes",
            self.outstanding_bytes
        );
        self.outstanding.push_back(len);
        self.outstanding_bytes += len;
        self.end = self.end.advance(len as u64);
        lock(&self.queues)
            .pushed
            .push_back(PushedEntry { payload, captured });
        self.driver.poll_now();
    }

    /// Returns the end of the pushed bytes.
    pub fn end(&self) -> Offset {
        self.end
    }

    /// Returns the end of the committed bytes, according to the responses that [`Appender::next`] has returned.
    pub fn committed(&self) -> Offset {
        self.committed
    }

    /// Waits for the next response. Responses come in the order of the pushes. Waits for ever if no entry is outstanding. Cancel-safe.
    ///
    /// # Errors
    /// When the writer is fenced, or an entry can never be admitted. Every later call returns the same error.
    ///
    /// # Panics
    /// When the stream's task has panicked.
    pub async fn next(&mut self) -> Result<Appended, AppendError> {
        if let Some(error) = &self.final_error {
            return Err(error.clone());
        }
        let take_response = || lock(&self.queues).responses.pop_front();
        let response = self.driver.run_until(take_response).await;
        let appended = response.inspect_err(|error| self.final_error = Some(error.clone()))?;
        if let Some(len) = self.outstanding.pop_front() {
            self.outstanding_bytes -= len;
        }
        self.committed = appended.end;
        Ok(appended)
    }
}

impl Client {
    /// Opens an append stream of the current epoch at `start`. Dropping the appender ends its task.
    pub fn appender(&self, start: AppendStart) -> Appender {
        let queues = Arc::new(Mutex::new(Queues::default()));
        let task = AppendTask::new(self.clone(), start, queues.clone());
        Appender {
            queues,
            outstanding: VecDeque::with_capacity(APPEND_WINDOW_ENTRIES),
            outstanding_bytes: 0,
            end: start.start,
            committed: start.start,
            final_error: None,
            driver: Driver::new(&self.inner.env, task.run()),
        }
    }
}
