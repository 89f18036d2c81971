//! Notifies systemd's watchdog regularly, from the thread of the async runtime. If the agent hangs, the notifications stop and systemd ends
//! the agent. Otherwise a hung agent would keep its virtual IPs.

use redoubt_env::{Env, ServiceState, Task};
use std::io;
use std::time::Duration;

/// Starts a task that notifies the watchdog four times per `WatchdogSec`. The task runs until its handle is dropped. Returns `None` if the
/// systemd unit has no watchdog.
pub(crate) fn start(env: &Env) -> io::Result<Option<Task<()>>> {
    let Ok(period) = std::env::var("WATCHDOG_USEC") else {
        return Ok(None);
    };
    let period = period
        .parse()
        .map_err(|error| io::Error::other(format!("WATCHDOG_USEC is not a number: {error}")))?;
    let clock = env.clone();
    Ok(Some(env.spawn(async move {
        loop {
            clock.notify_service_manager(ServiceState::Alive);
            clock.sleep(Duration::from_micros(period) / 4).await;
        }
    })))
}
