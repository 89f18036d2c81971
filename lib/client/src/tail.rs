//! Reads the journal from an offset as a verified stream, called a *tail*. Switches nodes when a node fails, falls silent or is damaged.
//!
//! [`verify`] decides what may be delivered. [`stall_check`] decides when to leave a node that seems healthy. The task in [`reader`] does the
//! I/O.

mod leader_watch;
mod messages;
mod problems;
mod reader;
mod stall_check;
mod verify;
#[cfg(test)]
mod verify_tests;

pub use verify::{TailEvent, TailedEntry};

use crate::client::Client;
use crate::error::TailError;
use crate::read_ahead::ReadAhead;
use leader_watch::LeaderWatch;
use reader::{TailItem, TailTask};
use redoubt_env::Task;
use redoubt_types::{Lineage, Offset};
use std::sync::Arc;
use tokio::sync::{Semaphore, mpsc};
use verify::Verified;

/// The maximum number of events that are read ahead, whatever their size.
const EVENTS_AHEAD_MAX: usize = 1024;

impl ReadAhead {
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
    /// Starts a tail that asks the node `first` before the others. With `leader`, the tail moves to each new leader.
    fn new(client: Client, first: usize, from: Offset, follow: bool, leader: Option<LeaderWatch>) -> Self {
        let (sender, items) = mpsc::channel(EVENTS_AHEAD_MAX);
        let read_ahead = client.read_ahead;
        let prefetch_space = Arc::new(Semaphore::new(read_ahead.prefetch_bytes));
        let env = client.inner.env.clone();
        let task = TailTask::new(client, first, from, follow, sender, Arc::clone(&prefetch_space));
        let task = env.spawn(task.run(leader));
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
                Some(Ok(Verified::Began(lineage))) => self.lineage = Some(lineage),
                Some(Ok(Verified::Event(event))) => {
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
                Some(Err(error)) => {
                    self.final_result = Some(Err(error.clone()));
                    return Err(error);
                }
                None => panic!("the journal reader's task has panicked"),
            }
        }
    }

    /// Returns the lineage according to the events that [`Tailer::next`] has returned, or `None` before the first event.
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
    }
}

impl Client {
    /// Opens a stream that reads and verifies the journal from offset `from`. With `follow`, the stream never ends. Otherwise it ends at
    /// the journal's tail, as confirmed by a quorum. Dropping the tailer ends its task.
    pub fn tail(&self, from: Offset, follow: bool) -> Tailer {
        Tailer::new(self.clone(), self.inner.node_for_tail(), from, follow, None)
    }

    /// Opens a tail like [`Client::tail`] without `follow`, but asks the leader first. Use it for short reads that must be quick, because a
    /// follower that has just rejoined responds only after it has caught up.
    pub fn tail_at_leader(&self, from: Offset) -> Tailer {
        Tailer::new(self.clone(), self.leader_for_tail(), from, false, None)
    }

    /// Opens a tail like [`Client::tail`] with `follow`, but reads from the leader and moves with it. The leader delivers each commit some
    /// milliseconds before a follower does. The tail reads from a follower while the leader can't serve it, or is not among the endpoints.
    pub fn tail_following_leader(&self, from: Offset) -> Tailer {
        let leader = Some(LeaderWatch::new(self));
        Tailer::new(self.clone(), self.leader_for_tail(), from, true, leader)
    }

    /// Returns the presumed leader, or any node if no leader is known.
    fn leader_for_tail(&self) -> usize {
        let leader = self.inner.nodes.configured_leader();
        leader.unwrap_or_else(|| self.inner.node_for_tail())
    }
}
