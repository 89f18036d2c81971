//! Holds the state of this node's copy of one journal. Requests reach the copy through this state.

use crate::open_copy::OpenCopy;
use crate::repair::RepairService;
use crate::storage::ClusterMembershipSeed;
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use redoubt_types::{JournalName, Unavailable};
use std::sync::{Arc, Weak};
use tokio::sync::watch;
use tonic::Status;
use tracing::{Instrument, Span};

/// The handle of one journal in this process. The same handle stays in use when the journal's copy is closed and opened again.
pub(crate) struct CopyHandle {
    pub(crate) name: JournalName,
    pub(crate) number: u64,
    /// The only thread that may use the journal's copy.
    pub(super) thread: usize,
    /// The node's environment, confined to that thread.
    pub(crate) env: Env,
    /// The tracing span that adds the journal's name to log lines. The `default` journal has no such span.
    pub(crate) span: Span,
    pub(crate) state: watch::Sender<CopyState>,
    /// The Raft group that an empty copy was asked to join.
    pub(crate) invitation: watch::Sender<Option<ClusterMembershipSeed>>,
    is_stopping: watch::Sender<bool>,
}

#[derive(Clone)]
pub(crate) enum CopyState {
    Opening,
    WaitingForSpace,
    Repairing(Arc<RepairService>),
    Open(Arc<OpenCopy>),
    /// The copy has failed, and this process won't open it again.
    Failed(String),
    /// The node's disk was reverted, and no process will open the copy again.
    Reverted,
}

impl CopyState {
    /// The reason why the copy does not serve, as a code and in words.
    pub(crate) fn unavailable_reason(&self) -> (Unavailable, String) {
        let (code, words) = match self {
            CopyState::Opening => (Unavailable::CopyOpening, "this node is opening its log"),
            CopyState::WaitingForSpace => (
                Unavailable::CopyWaitsForSpace,
                "this node waits for room on its disk",
            ),
            CopyState::Repairing(_) => (Unavailable::CopyRepairing, "this node is repairing its log"),
            CopyState::Open(_) => (Unavailable::Other, ""),
            CopyState::Failed(why) => (Unavailable::CopyFailed, why.as_str()),
            CopyState::Reverted => (Unavailable::CopyReverted, super::reverted::REASON),
        };
        (code, words.to_owned())
    }
}

impl CopyHandle {
    pub(super) fn new(env: &Env, name: JournalName, number: u64, thread: usize) -> Arc<CopyHandle> {
        let span = match name.is_default() {
            true => Span::none(),
            // Use the error level, so that no log filter drops the span.
            false => tracing::error_span!(parent: None, "journal", %name),
        };
        Arc::new(CopyHandle {
            name,
            number,
            thread,
            env: env.clone().confined_to(thread),
            span,
            state: watch::Sender::new(CopyState::Opening),
            invitation: watch::Sender::default(),
            is_stopping: watch::Sender::default(),
        })
    }

    /// Moves the calling request to the journal's thread, and returns the [open copy](CopyHandle::open_copy). The request must not use the
    /// copy of another journal afterwards, except through [`CopyHandle::call`] or a job.
    pub(crate) async fn enter(&self) -> Result<Arc<OpenCopy>, Status> {
        self.env.move_to(self.thread).await;
        self.open_copy()
    }

    /// Runs `work` with the [open copy](CopyHandle::open_copy), on the journal's thread and in its span. The caller stays on its thread.
    /// Dropping the result cancels the work.
    pub(crate) fn call<T, F>(
        self: &Arc<Self>,
        work: impl FnOnce(Arc<OpenCopy>) -> F + Send + 'static,
    ) -> BoxFuture<'static, Result<T, Status>>
    where
        T: Send + 'static,
        F: Future<Output = T> + Send + 'static,
    {
        let handle = self.clone();
        let working = async move {
            let open = handle.open_copy()?;
            Ok::<T, Status>(work(open).await)
        };
        self.env
            .run_on(self.thread, working.instrument(self.span.clone()))
    }

    /// Whether the copy is open. Any thread may ask.
    pub(crate) fn is_open(&self) -> bool {
        matches!(&*self.state.borrow(), CopyState::Open(_))
    }

    /// Whether `copy` is still the open copy. Any thread may ask.
    pub(crate) fn is_open_as(&self, copy: &Weak<OpenCopy>) -> bool {
        matches!(&*self.state.borrow(), CopyState::Open(open) if Arc::as_ptr(open) == copy.as_ptr())
    }

    /// Returns the copy if it is open. Otherwise the caller gets the same status as from a node that is down, and tries another node. The
    /// caller must run on the journal's thread.
    #[track_caller]
    pub(crate) fn open_copy(&self) -> Result<Arc<OpenCopy>, Status> {
        self.env.debug_assert_confined();
        match &*self.state.borrow() {
            CopyState::Open(copy) => Ok(copy.clone()),
            closed => {
                let (code, words) = closed.unavailable_reason();
                Err(redoubt_proto::closed::refusal(code, &words))
            }
        }
    }

    /// Waits until an attempt to open the copy has succeeded or failed, or until the handle is stopped.
    pub(crate) async fn wait_for_first_open(&self) {
        let mut states = self.state.subscribe();
        tokio::select! {
            biased; // either ends the wait
            _ = states.wait_for(|state| !matches!(state, CopyState::Opening)) => {}
            () = self.stopping() => {}
        }
    }

    /// Asks the journal's task to close the copy and end.
    pub(crate) fn stop(&self) {
        self.is_stopping.send_replace(true);
    }

    pub(super) async fn stopping(&self) {
        let mut is_stopping = self.is_stopping.subscribe();
        drop(is_stopping.wait_for(|is_stopping| *is_stopping).await);
    }
}
