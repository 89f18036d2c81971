//! Collects a client's bytes into whole commands. This module does no I/O.

use bytes::{Bytes, BytesMut};
use redoubt_resp::request::{RequestError, RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encode_command;
use redoubt_types::limits::REQUEST_HEAD_ARG_BYTES_MAX;

/// The memory for one command or transaction. A server's default `client-query-buffer-limit` has this size.
pub(super) const REQUEST_BYTES_MAX: usize = 1024 * 1024 * 1024;
/// A server's default `proto-max-bulk-len`.
const ARGUMENT_BYTES_MAX: usize = 512 * 1024 * 1024;
/// Splitting off millions of arguments would occupy the thread for longer than the cell's lease. A read needs only this many.
pub(super) const SPLIT_ARGUMENTS_MAX: usize = 20_000;

/// One command of a client.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// Has the first [`SPLIT_ARGUMENTS_MAX`] arguments, unless the command was too large to keep.
    pub(super) head: RequestHead,
    /// The command as an array. `None` if it was too large to keep.
    pub(super) bytes: Option<Bytes>,
}

/// Encodes a command.
pub(super) fn encode(args: &[impl AsRef<[u8]>]) -> Bytes {
    let mut bytes = BytesMut::new();
    encode_command(&Vec::from_iter(args.iter().map(AsRef::as_ref)), &mut bytes);
    bytes.freeze()
}

impl Request {
    fn new(head: RequestHead, bytes: Bytes) -> Self {
        let is_short = |arg: &Bytes| arg.len() < REQUEST_HEAD_ARG_BYTES_MAX;
        let head = match head.args.len() == head.arg_count && head.args.iter().all(is_short) {
            true => head,
            false => RequestHead::first(&bytes, SPLIT_ARGUMENTS_MAX).unwrap_or(head),
        };
        // A server could split an inline command differently.
        let bytes = Some(if bytes.starts_with(b"*") {
            bytes
        } else {
            encode(&head.args)
        });
        Request { head, bytes }
    }

    #[cfg(test)]
    pub(super) fn of(line: &str) -> Self {
        let mut input = BytesMut::from(format!("{line}\r\n").as_str());
        Requests::default()
            .next(&mut input, |_| usize::MAX)
            .unwrap()
            .unwrap()
    }
}

/// Returns the length of the last argument that begins in `start`, the first bytes of a command.
fn last_length(start: &[u8]) -> usize {
    let line_end = |from: usize| Some(from + start.get(from..)?.iter().position(|byte| *byte == b'\n')? + 1);
    let (mut at, mut length) = (line_end(0).unwrap_or(start.len()), 0);
    while let Some(end) = line_end(at) {
        let digits = start[at..end]
            .strip_prefix(b"$")
            .and_then(|line| str::from_utf8(line).ok());
        length = digits
            .and_then(|digits| digits.trim_end().parse().ok())
            .unwrap_or(0);
        at = end.saturating_add(length).saturating_add(2);
    }
    length
}

/// The commands of one client.
#[derive(Debug, Default)]
pub(super) struct Requests {
    scanner: RequestScanner,
    /// The head of the command that is arriving.
    head: Option<RequestHead>,
    body: BytesMut,
}

impl Requests {
    /// Returns how much of an incomplete command is kept.
    pub(super) fn collected(&self) -> usize {
        self.body.len()
    }

    /// Takes the next whole command from `input`. `bytes_max` returns the size up to which a command is kept. A larger command is returned
    /// as soon as its size shows.
    pub(super) fn next(
        &mut self,
        input: &mut BytesMut,
        bytes_max: impl Fn(&RequestHead) -> usize,
    ) -> Result<Option<Request>, RequestError> {
        while let Some(event) = self.scanner.next(input)? {
            match (event, self.head.take()) {
                (RequestEvent::Head(head), _) => self.head = Some(head),
                (RequestEvent::Body { bytes, last: true }, Some(head)) if self.body.is_empty() => {
                    return Ok(Some(Request::new(head, bytes)));
                }
                (RequestEvent::Body { bytes, last }, Some(head)) => {
                    let announced = if self.body.is_empty() {
                        last_length(&bytes)
                    } else {
                        0
                    };
                    if announced.max(self.body.len() + bytes.len()) > bytes_max(&head) {
                        // The command's further bytes have no head, and are dropped.
                        self.body = BytesMut::new();
                        return Ok(Some(Request { head, bytes: None }));
                    } else if announced > ARGUMENT_BYTES_MAX {
                        return Err(RequestError::InvalidBulkLength);
                    }
                    self.body.extend_from_slice(&bytes);
                    if last {
                        return Ok(Some(Request::new(head, std::mem::take(&mut self.body).freeze())));
                    }
                    self.head = Some(head);
                }
                (RequestEvent::Body { .. }, None) => {}
            }
        }
        Ok(None)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_large_command_is_collected_or_dropped_whole() {
        let (key, value) = ("k".repeat(2000), "v".repeat(200_000));
        let commands = [
            encode(&["MGET", &key, &value]),
            encode(&["SET", "k", &value]),
            "PING\r\n".into(),
        ];
        let (mut requests, mut input, mut found) = (Requests::default(), BytesMut::new(), Vec::new());
        for piece in commands.concat().chunks(10_000) {
            input.extend_from_slice(piece);
            let bytes_max = |head: &RequestHead| if head.is(0, "set") { 100_000 } else { usize::MAX };
            found.extend(std::iter::from_fn(|| {
                requests.next(&mut input, bytes_max).unwrap()
            }));
        }
        let bytes = Vec::from_iter(found.iter().map(|request| request.bytes.clone()));
        assert_eq!(bytes, [Some(commands[0].clone()), None, Some(encode(&["PING"]))]);
        assert_eq!(found[0].head.args[1..], [key, value]);
        assert_eq!(found[1].head.arg(1), b"k");
    }
}
