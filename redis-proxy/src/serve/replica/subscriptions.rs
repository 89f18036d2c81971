//! Counts a client's subscriptions by the master's confirmations. This module is pure.

use crate::protocol::command_kind::SUBSCRIPTIONS;
use redoubt_resp::request::{Name, RequestHead};

/// The number of subscriptions of each kind.
#[derive(Debug, Default)]
pub(super) struct Subscriptions([u64; 3]);

impl Subscriptions {
    pub(super) fn is_empty(&self) -> bool {
        self.0 == [0; 3]
    }

    /// Returns how many confirmations the command gets, unless it fails.
    pub(super) fn confirmations_for(&self, head: &RequestHead) -> u64 {
        match SUBSCRIPTIONS.iter().position(|[_, end]| *end == head.command) {
            Some(kind) if head.arg_count == 1 => self.0[kind].max(1),
            _ => head.arg_count as u64 - 1,
        }
    }

    /// Takes a frame that is no reply to a read. Returns the command that it confirms, if it is a confirmation.
    pub(super) fn record(&mut self, frame: &[u8]) -> Option<Name> {
        let mut lines = frame.strip_suffix(b"\r\n")?.split(|byte| *byte == b'\n');
        let name = lines.nth(2)?.strip_suffix(b"\r")?;
        let mut commands = SUBSCRIPTIONS.as_flattened().iter().enumerate();
        let (position, command) = commands.find(|(_, command)| command.text().as_bytes() == name)?;
        let count: u64 = str::from_utf8(lines.next_back()?.strip_prefix(b":")?)
            .ok()?
            .parse()
            .ok()?;
        // A server reports the sum of channels and patterns.
        let kind = position / 2;
        self.0[kind] = count.saturating_sub([self.0[1], self.0[0], 0][kind]);
        Some(*command)
    }
}

#[cfg(test)]
mod tests {
    use super::super::requests::Request;
    use super::*;

    #[test]
    fn confirmations_give_the_count_of_each_kind() {
        let mut subscriptions = Subscriptions::default();
        let mut record = |name: &str, last: &str| {
            let frame = format!("*3\r\n${}\r\n{name}\r\n$1\r\nc\r\n{last}\r\n", name.len());
            let confirmed = subscriptions.record(frame.as_bytes()).map(Name::text);
            let expected = ["UNSUBSCRIBE", "PUNSUBSCRIBE", "SUNSUBSCRIBE a b c"].map(Request::of);
            (
                confirmed,
                expected.map(|it| subscriptions.confirmations_for(&it.head)),
                subscriptions.is_empty(),
            )
        };
        assert_eq!(record("psubscribe", ":1"), (Some("psubscribe"), [1, 1, 3], false));
        assert_eq!(record("subscribe", ":3"), (Some("subscribe"), [2, 1, 3], false));
        assert_eq!(record("message", "$2\r\n:0"), (None, [2, 1, 3], false));
        assert_eq!(
            record("unsubscribe", ":1"),
            (Some("unsubscribe"), [1, 1, 3], false)
        );
        assert_eq!(
            record("punsubscribe", ":0"),
            (Some("punsubscribe"), [1, 1, 3], true)
        );
    }
}
