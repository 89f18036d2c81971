//! Finds the keys of a command, by the server's reply to `COMMAND`. This module is pure.

use crate::protocol::command_table::Command;
use crate::protocol::number::parse_number;
use bytes::Bytes;
use redoubt_resp::request::RequestHead;

/// The positions of a command's keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum KeyPositions {
    None,
    /// A negative `last` counts from the end.
    Range {
        first: usize,
        last: i64,
        step: usize,
    },
    /// The argument `count_at` says how many keys follow it. The command has no other keys.
    Counted {
        count_at: usize,
        step: usize,
    },
    /// The keys follow the first `STREAMS` from this argument on. Only the first key is found.
    AfterStreams(usize),
}

impl KeyPositions {
    pub(super) fn of(command: &Command<'_>) -> Self {
        if let Some((first, last, step)) = command.key_range() {
            return KeyPositions::Range { first, last, step };
        }
        let [specification] = command.key_specifications() else {
            return KeyPositions::None;
        };
        let field = |part: &str, name: &str| specification.field(part)?.field("spec")?.field(name);
        let number = |part, name| usize::try_from(field(part, name)?.as_int()?).ok();
        let counts = ["keynumidx", "firstkey", "keystep"].map(|name| number("find_keys", name));
        let keyword = field("begin_search", "keyword").and_then(|word| word.as_str());
        match (
            number("begin_search", "index"),
            counts,
            number("begin_search", "startfrom"),
        ) {
            (Some(count_at), [Some(0), Some(1), Some(step @ 1..)], _) => {
                KeyPositions::Counted { count_at, step }
            }
            (_, _, Some(from)) if keyword == Some("STREAMS") => KeyPositions::AfterStreams(from),
            _ => KeyPositions::None,
        }
    }

    /// Returns the keys that `head` has. A malformed command may have none.
    pub(super) fn keys(self, head: &RequestHead) -> Vec<Bytes> {
        let (first, end, step) = match self {
            KeyPositions::None => return Vec::new(),
            KeyPositions::Range { first, last, step } => {
                let last = if last < 0 {
                    head.arg_count as i64 + last
                } else {
                    last
                };
                (first, usize::try_from(last + 1).unwrap_or(0), step)
            }
            KeyPositions::Counted { count_at, step } => {
                let count = parse_number::<u32>(head.arg(count_at)).unwrap_or(0) as usize;
                (count_at + 1, count_at + 1 + count * step, step)
            }
            KeyPositions::AfterStreams(from) => {
                match (from..head.args.len()).find(|at| head.is(*at, "streams")) {
                    Some(at) => (at + 1, at + 2, 1),
                    None => return Vec::new(),
                }
            }
        };
        head.args
            .iter()
            .take(end)
            .skip(first)
            .step_by(step)
            .cloned()
            .collect()
    }
}
