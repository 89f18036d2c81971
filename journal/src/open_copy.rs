//! Holds an open copy of a journal together with the state that its services keep in memory.

use crate::ResponseStream;
use crate::compaction::orders::Orders;
use crate::copy::{JournalCopy, RaftService};
use crate::reports::cells::Cells;
use crate::reports::replicas::ReplicaReports;
use crate::storage::DiskTally;
use crate::tail::lanes::Lanes;
use futures_util::FutureExt;
use futures_util::stream::{self, StreamExt};
use redoubt_proto::closed;
use redoubt_types::Unavailable;
use std::sync::Arc;
use tokio::sync::{Mutex, watch};
use tracing::Span;

/// An open copy, and what its services keep in memory. `journal.rs`, `lease.rs` and `cluster.rs` in `server/` add the services' methods.
pub(crate) struct OpenCopy {
    pub(crate) copy: Arc<JournalCopy>,
    pub(crate) replica_reports: ReplicaReports,
    pub(crate) cells: Cells,
    pub(crate) repair_orders: std::sync::Mutex<Orders>,
    pub(crate) lanes: Lanes,
    /// The counts of disk damage and repairs that had accumulated before this copy was last opened.
    earlier_counters: DiskTally,
    /// A lock that allows one check of the files at a time.
    pub(crate) checking: Arc<Mutex<()>>,
    pub(crate) raft: RaftService,
    /// The tracing span of the journal.
    pub(crate) span: Span,
    thread: usize,
    open_signal: watch::Receiver<()>,
}

impl OpenCopy {
    /// The copy counts as closed once the sender of `open_signal` is dropped.
    pub(crate) fn new(
        copy: Arc<JournalCopy>,
        thread: usize,
        earlier_counters: DiskTally,
        open_signal: watch::Receiver<()>,
    ) -> Self {
        OpenCopy {
            replica_reports: ReplicaReports::default(),
            cells: Cells::default(),
            repair_orders: std::sync::Mutex::default(),
            lanes: Lanes::default(),
            earlier_counters,
            checking: Arc::default(),
            raft: RaftService::new(copy.clone()),
            span: Span::current(),
            copy,
            thread,
            open_signal,
        }
    }

    /// The counts of disk damage and repairs since the process started.
    pub(crate) fn disk_counters(&self) -> DiskTally {
        self.earlier_counters + self.copy.disk_counters()
    }

    /// Resolves when the copy is closed.
    pub(crate) fn closed(&self) -> impl Future<Output = ()> + Send + use<> {
        let mut open_signal = self.open_signal.clone();
        async move { while open_signal.changed().await.is_ok() {} }
    }

    /// Produces `responses` on the journal's thread, and ends them with an error when the copy is closed. The connection stays, since other
    /// journals use it.
    pub(crate) fn while_open<T: Send + 'static>(&self, responses: ResponseStream<T>) -> ResponseStream<T> {
        let open_signal = self.open_signal.clone();
        // If the copy was closed, end the stream with an error. Otherwise the client would assume that the stream is complete.
        let last = std::iter::once_with(move || open_signal.has_changed().err()).flatten();
        let last = last.map(|_| {
            Err(closed::refusal(
                Unavailable::CopyFailed,
                "this node has closed the journal",
            ))
        });
        let responses = responses.take_until(self.closed()).chain(stream::iter(last));
        // gRPC polls a response stream on the connection's thread, even if the handler has moved.
        let (env, thread) = (self.copy.env().clone(), self.thread);
        let moved = async move { env.move_to(thread).await };
        moved.map(move |()| responses).flatten_stream().boxed()
    }
}
