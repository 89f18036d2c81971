//! Holds the limits that the server sets for each of its connections. A shared connection must not hide them from a client.

use super::watched::wait_until;
use crate::protocol::number::parse_number;
use redoubt_env::Env;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::sync::watch;

/// The limits of one session's server.
#[derive(Debug, Default)]
pub(crate) struct ClientLimits {
    /// The server's `timeout` in seconds, or 0 for none.
    pub(crate) timeout: watch::Sender<u32>,
    limits_replies: AtomicBool,
}

impl ClientLimits {
    /// `parameter` returns the server's value for a name, if the proxy knows it.
    pub(crate) fn update(&self, parameter: impl Fn(&str) -> Option<Vec<u8>>) {
        let output_limits = parameter("client-output-buffer-limit").unwrap_or_default();
        let normal = output_limits
            .split(|byte| *byte == b' ')
            .skip_while(|word| *word != b"normal");
        // The hard and the soft limit follow the class.
        let limits_output = normal.skip(1).take(2).any(|limit| limit != b"0");
        let limits_memory =
            parameter("maxmemory-clients").is_some_and(|limit| !matches!(&limit[..], b"0" | b"0%"));
        self.limits_replies
            .store(limits_output || limits_memory, Ordering::Relaxed);
        let timeout = parameter("timeout")
            .and_then(|seconds| parse_number(&seconds))
            .unwrap_or(0);
        self.timeout
            .send_if_modified(|known| std::mem::replace(known, timeout) != timeout);
    }

    /// Whether the server closes a connection whose replies need too much memory. No client may then share a connection, because the
    /// proxy can't know the size of a reply before the server has made it.
    pub(crate) fn limits_replies(&self) -> bool {
        self.limits_replies.load(Ordering::Relaxed)
    }

    /// Waits for as long as the server would keep a silent connection.
    pub(crate) async fn wait_for_timeout(&self, env: &Env) {
        let (mut timeout, began) = (self.timeout.subscribe(), env.now());
        loop {
            wait_until(&mut timeout, |seconds| *seconds > 0).await;
            if (1..env.now().since(began).as_secs()).contains(&u64::from(*timeout.borrow())) {
                return;
            }
            env.sleep(IDLE_CHECK_EVERY).await;
        }
    }
}

/// How often the proxy looks for idle clients, while the server has a `timeout`.
pub(crate) const IDLE_CHECK_EVERY: Duration = Duration::from_secs(1);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_limit_of_ordinary_clients_counts() {
        for (name, value, is_limited) in [
            (
                "client-output-buffer-limit",
                "normal 0 0 60 pubsub 33554432 8388608 60",
                false,
            ),
            (
                "client-output-buffer-limit",
                "pubsub 0 0 0 normal 0 1048576 0",
                true,
            ),
            ("client-output-buffer-limit", "normal 1048576 0 0", true),
            ("maxmemory-clients", "0", false),
            ("maxmemory-clients", "10%", true),
            ("timeout", "2", false),
        ] {
            let limits = ClientLimits::default();
            limits.update(|asked| (asked == name).then(|| value.into()));
            assert_eq!(limits.limits_replies(), is_limited, "{name} {value}");
        }
    }
}
