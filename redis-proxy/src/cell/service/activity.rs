//! Decides whether the clients' load explains why a step of the probe has failed. This module is pure.
//!
//! A long command may begin just after a quick reply. So only the replies that arrive *during* the step count. The probe gets them on its
//! open connection, one after another, and each takes a turn of the server's event loop. A barrier or a new connection needs fewer than
//! [`TURNS_MIN`] turns, even with a TLS handshake. If the server had that many quick turns, the load has not delayed the step.

use redoubt_resp::info::parse_info;
use std::time::Duration;

const TURNS_MIN: u32 = 10;
/// A reply that takes this long has waited for long commands.
const SLOW_REPLY: Duration = Duration::from_millis(500);

/// A server's counts of connections.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct ConnectionCounts {
    accepted: u64,
    rejected: u64,
}

impl ConnectionCounts {
    /// Reads the reply to `INFO stats`.
    pub(super) fn of(stats: &[u8]) -> Self {
        let count = |name| parse_info(stats).number(name).unwrap_or(0);
        ConnectionCounts {
            accepted: count("total_connections_received"),
            rejected: count("rejected_connections"),
        }
    }
}

/// The server's replies during one step.
#[derive(Debug, Default)]
pub(super) struct Activity {
    counts: ConnectionCounts,
    turns: u32,
    /// The number of turns in which no connection was waiting to be accepted.
    turns_without_connections: u32,
    has_long_commands: bool,
    has_rejected: bool,
}

impl Activity {
    /// Begins with the counts from before the step.
    pub(super) fn new(counts: ConnectionCounts) -> Self {
        Activity {
            counts,
            ..Activity::default()
        }
    }

    /// Takes a reply that came after `waited`. It has no counts if it is an error, such as `BUSY`.
    pub(super) fn record(&mut self, counts: Option<ConnectionCounts>, waited: Duration) {
        self.has_long_commands |= counts.is_none() || waited >= SLOW_REPLY;
        let Some(counts) = counts else { return };
        self.turns += 1;
        self.turns_without_connections += u32::from(counts == self.counts);
        self.has_rejected |= counts.rejected > self.counts.rejected;
        self.counts = counts;
    }

    pub(super) fn has_long_commands(&self) -> bool {
        self.has_long_commands
    }

    /// Whether the server has reached `maxclients`. With TLS it then closes a new connection without an error reply.
    pub(super) fn has_rejected_a_connection(&self) -> bool {
        self.has_rejected
    }

    pub(super) fn had_time_for_a_barrier(&self) -> bool {
        !self.has_long_commands && self.turns >= TURNS_MIN
    }

    /// A server may accept only one TLS connection in each turn, so other clients' connections can delay the probe's.
    pub(super) fn had_time_for_a_connection(&self) -> bool {
        !self.has_long_commands && self.turns_without_connections >= TURNS_MIN
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Each reply has the number of accepted connections and its delay in milliseconds.
    fn had_time(replies: impl IntoIterator<Item = (u64, u64)>) -> (bool, bool) {
        let mut activity = Activity::new(ConnectionCounts::default());
        for (accepted, ms) in replies {
            let stats = format!("total_connections_received:{accepted}\r\nrejected_connections:0\r\n");
            activity.record(
                Some(ConnectionCounts::of(stats.as_bytes())),
                Duration::from_millis(ms),
            );
        }
        (
            activity.had_time_for_a_barrier(),
            activity.had_time_for_a_connection(),
        )
    }

    #[test]
    fn only_many_quick_replies_show_that_the_load_is_not_the_cause() {
        assert_eq!(had_time([(1, 1); 30]), (true, true));
        assert_eq!(had_time([]), (false, false));
        assert_eq!(had_time([(1, 400); 7]), (false, false), "each turn is slow");
        assert_eq!(
            had_time([(1, 1); 30].into_iter().chain([(1, 2100)])),
            (false, false)
        );
        assert_eq!(
            had_time((1..30).map(|n| (n, 100))),
            (true, false),
            "connections queue"
        );
    }
}
