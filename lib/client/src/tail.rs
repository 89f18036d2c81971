//! Reads the journal from an offset as a verified stream, called a *tail*. Switches nodes when a node fails, falls silent or is damaged.
//!
//! [`verify`] decides what may be delivered. [`stall_check`] decides when to leave a node that seems healthy. The task in [`reader`] does the
//! I/O.

mod problems;
mod reader;
mod stall_check;
mod verify;
#[cfg(test)]
mod verify_tests;

pub use verify::{TailEvent, TailedEntry};

use crate::client::Client;
use crate::error::TailError;
use reader::{TailItem, TailTask};
use redoubt_env::Task;
use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, TAIL_PREFETCH_BYTES, TAIL_WINDOW_BYTES};
use redoubt_types::{Lineage, Offset};
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};

/// The maximum number of events that are read ahead, whatever their size.
const EVENTS_AHEAD_MAX: usize = 1024;

/// How far a reader may get ahead of its consumer.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadAhead {
    /// The HTTP/2 window of the reader's connection.
    pub(crate) window_bytes: u32,
    /// The maximum number of verified bytes that a tail queues.
    prefetch_bytes: usize,
}

impl ReadAhead {
    pub(crate) const LARGE: ReadAhead = ReadAhead {
        window_bytes: TAIL_WINDOW_BYTES,
        prefetch_bytes: TAIL_PREFETCH_BYTES,
    };
    pub(crate) const SMALL: ReadAhead = ReadAhead {
        window_bytes: ENTRY_PAYLOAD_BYTES_MAX as u32,
        prefetch_bytes: ENTRY_PAYLOAD_BYTES_MAX / 2,
    };

    /// Returns the space that an event takes in the queue.
    fn queued_bytes(self, event: &TailEvent) -> usize {
        match event {
            TailEvent::Entry(entry) => entry.bytes.len().min(self.prefetch_bytes),
            _ => 0,
        }
    }
}

/// A verified tail. It checks each payload's CRC. It also checks that each entry's offset and chained checksum continue those of the
/// previous entry, even after a switch to another node. It backs off from failing, silent and damaged nodes, and continues at the same
/// offset on another node. If no node can serve, it retries for ever.
#[derive(Debug)]
pub struct Tailer {
    items: mpsc::Receiver<TailItem>,
    /// The space for bytes that are read ahead. The consumer frees it by taking events.
    prefetch_space: Arc<Semaphore>,
    read_ahead: ReadAhead,
    lineage: Option<Lineage>,
    final_result: Option<Result<TailEvent, TailError>>,
    _task: Task<()>,
}

impl Tailer {
    /// Starts a tail that asks the node `first` before the others.
    pub(crate) fn new(client: Client, first: usize, from: Offset, follow: bool) -> Self {
        let (sender, items) = mpsc::channel(EVENTS_AHEAD_MAX);
        let read_ahead = client.read_ahead;
        let prefetch_space = Arc::new(Semaphore::new(read_ahead.prefetch_bytes));
        let env = client.inner.env.clone();
        let task =
            env.spawn(TailTask::new(client, first, from, follow, sender, Arc::clone(&prefetch_space)).run());
        Tailer {
            items,
            prefetch_space,
            read_ahead,
            lineage: None,
            final_result: None,
            _task: task,
        }
    }

    /// Waits for the next event. After [`TailEvent::End`], every call returns `End` again. Cancel-safe.
    ///
    /// # Errors
    /// When the tail can't continue on any node. Every later call returns the same error.
    ///
    /// # Panics
    /// When the tail's task has panicked.
    pub async fn next(&mut self) -> Result<TailEvent, TailError> {
        if let Some(final_result) = &self.final_result {
            return final_result.clone();
        }
        loop {
            match self.items.recv().await {
                Some(TailItem::Began(lineage)) => self.lineage = Some(lineage),
                Some(TailItem::Event(event)) => {
                    self.prefetch_space
                        .add_permits(self.read_ahead.queued_bytes(&event));
                    match (&event, &mut self.lineage) {
                        // The task has already verified the step, so the push can't fail.
                        (TailEvent::Lineage(step), Some(lineage)) => drop(lineage.push(*step, step.from)),
                        (TailEvent::End, _) => self.final_result = Some(Ok(TailEvent::End)),
                        _ => {}
                    }
                    return Ok(event);
                }
                Some(TailItem::Failed(error)) => {
                    self.final_result = Some(Err(error.clone()));
                    return Err(error);
                }
                None => panic!("the tail's task has panicked"),
            }
        }
    }

    /// Returns the lineage according to the events that [`Tailer::next`] has returned, or `None` before the first event.
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
    }
}
