//! Implements `WAIT` and `WAITAOF`. The journal counts as one replica, and a write to its disks counts as the fsync.
//!
//! The proxy sends a reply only when all earlier writes of that client are committed. So the reply can always be 1: it is true by the time
//! that the client reads it, and the proxy need not check anything. In place of the command, the server gets a script that reads nothing
//! and returns that reply. This keeps the replies in order, and works inside MULTI and under CLIENT REPLY. If a client asks for more than
//! one replica, the proxy first waits for the command's timeout. This module only computes that pause, and must not read a clock.

use crate::protocol::number::parse_number;
use bytes::{Bytes, BytesMut};
use redoubt_resp::request::{Name, RequestHead};
use redoubt_resp::stream::encode_command;
use std::time::Duration;

/// The server caches every script that it runs. If a client had an identical script, SCRIPT EXISTS would report it as cached although the
/// client never loaded it. The Lua comments make these scripts differ from any client's script.
const WAIT: &str = "return 1 -- Redoubt: WAIT";
const WAITAOF: &str = "return {1,1} -- Redoubt: WAITAOF";

/// The text with which MONITOR shows each script. The client's original command follows this text.
pub(crate) const MONITOR_PREFIXES: [&str; 2] = [
    "\"EVAL_RO\" \"return 1 -- Redoubt: WAIT\" \"0\" ",
    "\"EVAL_RO\" \"return {1,1} -- Redoubt: WAITAOF\" \"0\" ",
];

/// The replacement for a `WAIT`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Wait {
    /// The script that returns the reply.
    pub script: &'static str,
    /// The client's command, which MONITOR shows.
    pub asked: Vec<Bytes>,
    /// How long the proxy waits before it sends the script. It is `None` if the client asks for at most one replica. Otherwise it is the
    /// command's timeout. A timeout of 0 becomes [`Duration::MAX`], so the proxy waits forever.
    pub pause: Option<Duration>,
}

impl Wait {
    /// Appends the `EVAL_RO` command to `output`. It takes the place of the client's command in a pipeline or a transaction, so the server
    /// returns the reply at that place.
    pub(crate) fn encode(&self, output: &mut BytesMut) {
        let mut args: Vec<&[u8]> = vec![b"EVAL_RO", self.script.as_bytes(), b"0"];
        args.extend(self.asked.iter().map(|arg| &arg[..]));
        encode_command(&args, output);
    }
}

/// Returns the replacement for a `WAIT` or `WAITAOF`. Returns `None` for any other command, and for invalid arguments, which the server
/// refuses.
pub(crate) fn replacement_for(head: &RequestHead) -> Option<Wait> {
    let (script, replicas_at) = match head.command {
        Name::Wait => (WAIT, 1),
        Name::Waitaof => (WAITAOF, 2),
        _ => return None,
    };
    if head.arg_count != replicas_at + 2 {
        return None;
    }
    if replicas_at == 2 && !(0..=1).contains(&parse_number::<i64>(head.arg(1))?) {
        return None;
    }
    let replicas = parse_number::<i64>(head.arg(replicas_at))?;
    let ms = u64::try_from(parse_number::<i64>(head.arg(replicas_at + 1))?).ok()?;
    if replicas_at == 2 && replicas < 0 {
        return None;
    }
    let timeout = if ms == 0 {
        Duration::MAX
    } else {
        Duration::from_millis(ms)
    };
    Some(Wait {
        script,
        asked: head.args.clone(),
        pause: (replicas > 1).then_some(timeout),
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::test_support::head;

    #[test]
    fn the_journal_counts_as_a_replica_and_as_the_fsync() {
        let at_once = |line| replacement_for(&head(line)).map(|wait| (wait.script, wait.pause));
        for line in ["WAIT 0 0", "wait 1 0", "WAIT 1 100", "WAIT -3 5"] {
            assert_eq!(at_once(line), Some((WAIT, None)), "{line}");
        }
        for line in ["WAITAOF 1 1 0", "waitaof 0 0 10", "WAITAOF 0 1 1"] {
            assert_eq!(at_once(line), Some((WAITAOF, None)), "{line}");
        }
    }

    #[test]
    fn waiting_for_more_replicas_lasts_the_whole_timeout() {
        let pause = |line| replacement_for(&head(line)).unwrap().pause;
        assert_eq!(pause("WAIT 2 250"), Some(Duration::from_millis(250)));
        assert_eq!(pause("WAITAOF 1 2 30"), Some(Duration::from_millis(30)));
        assert_eq!(pause("WAIT 2 0"), Some(Duration::MAX));
    }

    #[test]
    fn monitor_knows_the_scripts() {
        for (script, shown) in [WAIT, WAITAOF].iter().zip(MONITOR_PREFIXES) {
            assert_eq!(format!("\"EVAL_RO\" \"{script}\" \"0\" "), shown);
        }
    }

    #[test]
    fn invalid_arguments_are_left_to_the_server() {
        for line in [
            "WAIT",
            "WAIT 1",
            "WAIT 1 2 3",
            "WAIT x 1",
            "WAIT 1 x",
            "WAIT 01 1",
            "WAIT 1 +1",
            "WAIT 1 -1",
            "WAIT 99999999999999999999 1",
            "WAITAOF 2 1 0",
            "WAITAOF -1 1 0",
            "WAITAOF 1 -1 0",
            "WAITAOF 1 1",
            "PING",
        ] {
            assert_eq!(replacement_for(&head(line)), None, "{line}");
        }
    }
}
