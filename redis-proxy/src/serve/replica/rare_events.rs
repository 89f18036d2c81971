//! Tells a client's task when to look for the events that come only once: a stop, a change of role, and the end of its link to the server.
//!
//! The task runs twice for each read. With many clients, each poll of such an event would cost several cache misses.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering::SeqCst};
use std::task::{Context, Wake, Waker};

/// The waker of one task's rare events.
pub(super) struct RareEvents {
    task: Waker,
    pub(super) is_stop_due: AtomicBool,
    pub(super) is_link_due: AtomicBool,
    /// Whether the proxy stops, so that the client gets only the replies to the commands that it has sent.
    pub(super) is_draining: AtomicBool,
}

impl Wake for RareEvents {
    fn wake(self: Arc<Self>) {
        self.is_stop_due.store(true, SeqCst);
        self.is_link_due.store(true, SeqCst);
        self.task.wake_by_ref();
    }
}

/// Returns whether the flag was set, and clears it.
pub(super) fn take(flag: &AtomicBool) -> bool {
    flag.load(SeqCst) && flag.swap(false, SeqCst)
}

impl RareEvents {
    pub(super) fn of(task: &Context<'_>) -> Arc<Self> {
        Arc::new(RareEvents {
            task: task.waker().clone(),
            is_stop_due: true.into(),
            is_link_due: true.into(),
            is_draining: false.into(),
        })
    }

    /// Calls `poll` with a context that sets the flags when it is woken.
    pub(super) fn poll<T>(self: &Arc<Self>, poll: impl FnOnce(&mut Context<'_>) -> T) -> T {
        poll(&mut Context::from_waker(&Waker::from(Arc::clone(self))))
    }
}
