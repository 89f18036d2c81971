//! Gives `XREAD BLOCK … $` an id that means the same at every master. This module is pure.
//!
//! `$` stands for the stream's last entry at the start of the read. A second master would skip the entries that came in between. So the
//! proxy first asks for that entry's id, and sends the read with it.

use super::commands::timeout_position;
use crate::protocol::client_state::Repeated;
use bytes::Bytes;
use redoubt_resp::request::{Name, RequestHead};
use redoubt_resp::stream::encoded;

/// Returns the positions of each key and its id, if a command is an `XREAD` that may wait.
fn streams(head: &RequestHead) -> impl Iterator<Item = (usize, usize)> {
    let may_wait = head.command == Name::Xread && timeout_position(head).is_some();
    let keyword = (1..head.args.len())
        .step_by(2)
        .find(|at| may_wait && head.is(*at, "streams"));
    let first = keyword.map_or(head.args.len(), |at| at + 1);
    let count = (head.args.len() - first) / 2;
    (first..first + count).map(move |key| (key, key + count))
}

/// Whether a second master could skip entries in a read that has waited at the first.
pub(super) fn may_skip_entries(head: &RequestHead) -> bool {
    streams(head).any(|(_, id)| head.is(id, "$") || head.is(id, "+"))
}

/// Returns a question for each `$`.
pub(super) fn questions(head: &RequestHead) -> Vec<Repeated> {
    let ask = |(key, _)| Repeated::new(&[b"XREVRANGE", head.arg(key), b"+", b"-", b"COUNT", b"1"], false);
    Vec::from_iter(streams(head).filter(|(_, id)| head.is(*id, "$")).map(ask))
}

/// Returns the read with the ids from the start of each question's answer. A refused question leaves its `$`.
pub(super) fn with_ids(command: &Bytes, answers: &[Vec<u8>]) -> Option<Bytes> {
    let head = RequestHead::whole(command)?;
    let mut args = Vec::from_iter(head.args.iter().map(|arg| &arg[..]));
    for ((_, id), answer) in streams(&head).filter(|(_, id)| head.is(*id, "$")).zip(answers) {
        let mut lines = answer.split(|byte| *byte == b'\n');
        args[id] = match lines.next()? {
            b"*0\r" => b"0-0",
            b"*1\r" => lines.nth(2)?.strip_suffix(b"\r")?,
            _ => b"$",
        };
    }
    Some(encoded(&args))
}
