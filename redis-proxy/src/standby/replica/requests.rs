//! Collects a client's bytes into whole commands. This module does no I/O.

use bytes::{Bytes, BytesMut};
use redoubt_resp::request::{RequestError, RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encode_command;
use redoubt_types::limits::REQUEST_HEAD_ARG_BYTES_MAX;

/// One command of a client.
#[derive(Clone, Debug)]
pub(super) struct Request {
    /// Has all arguments, unless the command was too large to keep.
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
            false => RequestHead::whole(&bytes).unwrap_or(head),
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

/// The commands of one client.
#[derive(Debug, Default)]
pub(super) struct Requests {
    scanner: RequestScanner,
    /// The head of the command that is arriving.
    head: Option<RequestHead>,
    body: BytesMut,
    is_too_large: bool,
}

impl Requests {
    /// Returns how much of an incomplete command is kept.
    pub(super) fn collected(&self) -> usize {
        self.body.len()
    }

    /// Takes the next whole command from `input`. `bytes_max` returns the size up to which a command is kept.
    pub(super) fn next(
        &mut self,
        input: &mut BytesMut,
        bytes_max: impl Fn(&RequestHead) -> usize,
    ) -> Result<Option<Request>, RequestError> {
        while let Some(event) = self.scanner.next(input)? {
            match (event, self.head.take()) {
                (RequestEvent::Head(head), _) => (self.head, self.is_too_large) = (Some(head), false),
                (RequestEvent::Body { bytes, last: true }, Some(head))
                    if self.body.is_empty() && !self.is_too_large =>
                {
                    return Ok(Some(Request::new(head, bytes)));
                }
                (RequestEvent::Body { bytes, last }, Some(head)) => {
                    self.is_too_large |= self.body.len() + bytes.len() > bytes_max(&head);
                    match self.is_too_large {
                        true => self.body = BytesMut::new(),
                        false => self.body.extend_from_slice(&bytes),
                    }
                    match (last, self.is_too_large) {
                        (false, _) => self.head = Some(head),
                        (true, true) => return Ok(Some(Request { head, bytes: None })),
                        (true, false) => {
                            return Ok(Some(Request::new(head, std::mem::take(&mut self.body).freeze())));
                        }
                    }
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
