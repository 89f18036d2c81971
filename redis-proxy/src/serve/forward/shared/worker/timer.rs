//! Polls a timer that starts when it is first needed.

use redoubt_env::{Env, Timer};
use std::task::Context;
use std::time::Duration;

/// Whether `timer` has expired. Starts it with `pause` if it is not running.
pub(super) fn poll_timer(
    cx: &mut Context<'_>,
    timer: &mut Option<Timer>,
    env: &Env,
    pause: Duration,
) -> bool {
    let waiting = timer.get_or_insert_with(|| env.timer(pause));
    let has_expired = waiting.as_mut().poll(cx).is_ready();
    if has_expired {
        *timer = None;
    }
    has_expired
}
