//! Polls a peer in a separate task, so that no decision waits long for a peer that hangs.

use redoubt_env::{Env, Task};
use redoubt_executor::Failure;
use redoubt_types::BootTime;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::{Notify, watch};

/// How long [`Poller::latest`] waits for the response to a pending request. The time counts from when the request was sent, so repeated
/// calls do not extend the wait.
const RESPONSE_WAIT_MAX: Duration = Duration::from_millis(300);
/// How long a response stays valid after it has arrived.
pub const ANSWER_LIFE: Duration = Duration::from_secs(3);

/// A handle on the latest response of a polled peer. Polling stops when the last clone is dropped.
#[derive(Clone)]
pub struct Poller<T> {
    env: Env,
    latest: watch::Receiver<Option<Poll<T>>>,
    /// The time at which the pending request was sent, or `None` if no request is pending.
    pending_since: watch::Receiver<Option<BootTime>>,
    poll_now: Arc<Notify>,
    _polling: Arc<Task<()>>,
}

struct Poll<T> {
    requested_at: BootTime,
    responded_at: BootTime,
    response: Result<T, Failure>,
}

impl<T: Clone + Send + Sync + 'static> Poller<T> {
    /// Calls `request` for ever, with `pause` between two calls.
    pub fn start<A>(env: &Env, pause: Duration, mut request: impl FnMut() -> A + Send + 'static) -> Self
    where
        A: Future<Output = Result<T, Failure>> + Send,
    {
        let (sender, latest) = watch::channel(None);
        let (pending_sender, pending_since) = watch::channel(None);
        let poll_now = Arc::new(Notify::new());
        let (clock, poll_now_signal) = (env.clone(), Arc::clone(&poll_now));
        let polling = env.spawn(async move {
            loop {
                let requested_at = clock.now();
                pending_sender.send_replace(Some(requested_at));
                let response = request().await;
                pending_sender.send_replace(None);
                sender.send_replace(Some(Poll {
                    requested_at,
                    responded_at: clock.now(),
                    response,
                }));
                let _ = clock.timeout(pause, poll_now_signal.notified()).await;
            }
        });
        Poller {
            env: env.clone(),
            latest,
            pending_since,
            poll_now,
            _polling: Arc::new(polling),
        }
    }

    /// Waits until the first poll has ended.
    pub async fn first(&self) {
        // An error means that the task has panicked. `latest` then reports that there is no response.
        let _ = self.latest.clone().wait_for(Option::is_some).await;
    }

    /// Returns the latest response, if its request was sent at `since` or later. Pass the end time of your last action as `since`. You then
    /// never get a state from before that action.
    ///
    /// # Errors
    /// When the latest poll failed, or when no request sent at `since` or later has a recent response.
    pub async fn latest(&self, since: BootTime) -> Result<T, Failure> {
        let is_new = |poll: &Option<Poll<T>>| {
            poll.as_ref()
                .is_some_and(|poll| poll.requested_at >= since || poll.response.is_err())
        };
        let mut latest = self.latest.clone();
        if !is_new(&latest.borrow()) {
            self.poll_now.notify_one();
        }
        let pending_since = *self.pending_since.borrow();
        let waited = pending_since.map_or(Duration::ZERO, |requested_at| self.env.now().since(requested_at));
        let time_left = RESPONSE_WAIT_MAX.saturating_sub(waited);
        if let Ok(Ok(poll)) = self.env.timeout(time_left, latest.wait_for(is_new)).await
            && let Some(poll) = poll.as_ref()
            && (poll.response.is_err() || self.env.now().since(poll.responded_at) < ANSWER_LIFE)
        {
            return poll.response.clone();
        }
        Err(Failure::transient(
            "the site has not answered the operator's latest status request yet",
        ))
    }
}
