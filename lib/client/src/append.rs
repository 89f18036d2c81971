//! Appends in order and exactly once, across broken streams and leader changes.
//!
//! [`window`] decides what to send and what a response means. The task in [`task`] does the I/O. The writer uses both through [`Appender`].

mod task;
mod window;
#[cfg(test)]
mod window_tests;

pub use window::{AppendStart, Appended};

use crate::client::ClientShared;
use crate::error::AppendError;
use bytes::Bytes;
use redoubt_env::Task;
use redoubt_types::limits::{APPEND_WINDOW_BYTES, APPEND_WINDOW_ENTRIES, ENTRY_PAYLOAD_BYTES_MAX};
use redoubt_types::{Offset, WallTime};
use std::collections::VecDeque;
use std::sync::Arc;
use task::{AppendTask, PushedEntry};
use tokio::sync::mpsc;

/// Keeps appends in order and exactly once across reconnects and leader changes.
///
/// An unavailable journal is not an error. The appender retries for ever, so the caller needs its own deadline.
#[derive(Debug)]
pub struct Appender {
    pushes: mpsc::Sender<PushedEntry>,
    responses: mpsc::Receiver<Result<Appended, AppendError>>,
    /// The length of each entry whose response the caller has not taken yet. The number of these entries is limited, so neither channel can
    /// overflow.
    outstanding: VecDeque<usize>,
    outstanding_bytes: usize,
    end: Offset,
    committed: Offset,
    final_error: Option<AppendError>,
    _task: Task<()>,
}

impl Appender {
    pub(crate) fn new(inner: Arc<ClientShared>, start: AppendStart) -> Self {
        let (pushes, pushed) = mpsc::channel(APPEND_WINDOW_ENTRIES);
        // The channel holds one more item than the window, so that the final error fits too.
        let (response_sender, responses) = mpsc::channel(APPEND_WINDOW_ENTRIES + 1);
        let env = inner.env.clone();
        let task = env.spawn(AppendTask::new(inner, start, pushed, response_sender).run());
        Appender {
            pushes,
            responses,
            outstanding: VecDeque::with_capacity(APPEND_WINDOW_ENTRIES),
            outstanding_bytes: 0,
            end: start.start,
            committed: start.start,
            final_error: None,
            _task: task,
        }
    }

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
        // The channel's capacity equals the window's limit on entries, so the send always finds space. The channel closes after a final
        // error, and `next` returns that error.
        let _ = self.pushes.try_send(PushedEntry { payload, captured });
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
        match self.responses.recv().await {
            Some(Ok(appended)) => {
                if let Some(len) = self.outstanding.pop_front() {
                    self.outstanding_bytes -= len;
                }
                self.committed = appended.end;
                Ok(appended)
            }
            Some(Err(error)) => {
                self.final_error = Some(error.clone());
                Err(error)
            }
            None => panic!("the append stream's task has panicked"),
        }
    }
}
