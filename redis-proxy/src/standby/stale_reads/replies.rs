//! Decides which of the server's bytes go to a client of the stale-reads port. This module does no I/O.
//!
//! One command is in flight at a time. The proxy adds commands of its own, and removes their replies:
//!
//! | the client sends | the server gets | why |
//! |---|---|---|
//! | a read | `INFO replication`, then the read | The server's offset in the `INFO` reply decides whether the client gets the read's reply |
//! | a command with any number of replies | that command, then an unknown command: the *marker* | The marker's error follows the last reply |
//!
//! Published messages may come at any time, and go to the client. In RESP3 they are pushes. In RESP2 they are arrays. Such an array can't
//! be mistaken for a reply, because in RESP2 the server answers a subscriber's reads only with errors.

use bytes::BytesMut;
use redoubt_resp::reply::{ReplyScanner, Value, parse_frame};
use std::io;

/// How a server refuses `INFO` from a subscriber in RESP2.
const IS_SUBSCRIBED: &str = "ERR Can't execute 'info'";

/// The reply that comes next.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Awaited {
    #[default]
    Nothing,
    /// The reply to the proxy's `INFO`, and then the reply to a read.
    Info,
    Reply,
    /// A reply that the client does not get, because the server is stale.
    Discarded,
    /// The error for a subscriber's read in RESP2.
    Error,
    Marker,
}

/// The state of one server connection.
#[derive(Debug, Default)]
pub(super) struct Replies {
    pub(super) awaited: Awaited,
    marker: String,
    scanner: ReplyScanner,
    /// While a frame has only partly arrived: whether that frame is the awaited reply.
    partial_frame_is_awaited: Option<bool>,
    /// Whether the server has answered the client's command with an error or a simple string. It is set only while the proxy waits for the
    /// marker.
    is_answered: bool,
}

impl Replies {
    pub(super) fn new(marker: String) -> Self {
        Replies {
            marker,
            ..Replies::default()
        }
    }

    /// Whether the next command may begin.
    pub(super) fn is_idle(&self) -> bool {
        self.awaited == Awaited::Nothing && self.partial_frame_is_awaited.is_none()
    }

    /// Moves the bytes that the client should get from `input` to `output`. `refusal_reason` is called with the reply to `INFO`, and
    /// returns an error text if the server is stale.
    pub(super) fn filter(
        &mut self,
        input: &mut BytesMut,
        output: &mut BytesMut,
        mut refusal_reason: impl FnMut(&Value) -> Option<String>,
    ) -> io::Result<()> {
        while let Some(&first) = input.first() {
            let is_awaited = self.partial_frame_is_awaited.unwrap_or(match self.awaited {
                Awaited::Nothing => false,
                Awaited::Info | Awaited::Error => !matches!(first, b'>' | b'*'),
                Awaited::Reply | Awaited::Discarded => first != b'>',
                Awaited::Marker => first == b'-',
            });
            if is_awaited && matches!(self.awaited, Awaited::Info | Awaited::Marker) {
                let Some((value, end)) = parse_frame(input).map_err(io::Error::other)? else {
                    break;
                };
                self.handle_proxy_reply(&value, &input.split_to(end), output, &mut refusal_reason);
                continue;
            }
            self.is_answered |=
                self.awaited == Awaited::Marker && self.partial_frame_is_awaited.is_none() && first == b'+';
            let end = self.scanner.next_frame(input).map_err(io::Error::other)?;
            let piece = input.split_to(end.map_or(input.len(), |frame| frame.end));
            if !(is_awaited && self.awaited == Awaited::Discarded) {
                output.extend_from_slice(&piece);
            }
            self.partial_frame_is_awaited = end.is_none().then_some(is_awaited);
            if is_awaited && end.is_some() {
                self.awaited = Awaited::Nothing;
            }
        }
        Ok(())
    }

    /// Handles the reply to `INFO`, or an error that may be the reply to the marker.
    fn handle_proxy_reply(
        &mut self,
        value: &Value,
        frame: &[u8],
        output: &mut BytesMut,
        mut refusal_reason: impl FnMut(&Value) -> Option<String>,
    ) {
        let error = value.as_error().unwrap_or_default();
        // If the client is not authenticated, Valkey replies `NOAUTH` even to an unknown command such as the marker. That error does not
        // name the command. So a `NOAUTH` counts as the reply to the marker if the client's command has already been answered.
        let is_marker = error.contains(&self.marker) || (self.is_answered && error.starts_with("NOAUTH"));
        self.is_answered = self.awaited == Awaited::Marker && !is_marker;
        self.awaited = match self.awaited {
            Awaited::Marker if is_marker => Awaited::Nothing,
            Awaited::Marker => return output.extend_from_slice(frame),
            _ if error.starts_with(IS_SUBSCRIBED) => Awaited::Error,
            _ => refusal_reason(value).map_or(Awaited::Reply, |why| {
                output.extend_from_slice(format!("-{why}\r\n").as_bytes());
                Awaited::Discarded
            }),
        };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_client_gets_its_replies_and_messages_however_the_bytes_are_split() {
        let (message, push) = ("*1\r\n$1\r\nm\r\n", ">1\r\n$1\r\nm\r\n");
        for (awaited, sent, shown) in [
            (Awaited::Info, "$3\r\nnew\r\n*1\r\n:1\r\n", "*1\r\n:1\r\n"),
            (
                Awaited::Info,
                &format!("{push}$3\r\nold\r\n{push}*1\r\n:1\r\n{push}"),
                &format!("{push}-STALE\r\n{push}{push}"),
            ),
            (
                Awaited::Info,
                &format!("{message}-{IS_SUBSCRIBED}\r\n{message}-ERR get\r\n"),
                &format!("{message}{message}-ERR get\r\n"),
            ),
            (
                Awaited::Marker,
                &format!("{message}-NOPERM\r\n-ERR unknown command 'END'\r\n{message}"),
                &format!("{message}-NOPERM\r\n{message}"),
            ),
            (Awaited::Marker, "-NOAUTH\r\n-NOAUTH\r\n", "-NOAUTH\r\n"),
            (Awaited::Marker, "+RESET\r\n-NOAUTH\r\n", "+RESET\r\n"),
        ] {
            for size in 1..=sent.len() {
                let mut replies = Replies::new("END".to_owned());
                replies.awaited = awaited;
                let (mut input, mut output) = (BytesMut::new(), BytesMut::new());
                for piece in sent.as_bytes().chunks(size) {
                    input.extend_from_slice(piece);
                    let refusal_reason =
                        |reply: &Value| (reply.as_str() != Some("new")).then(|| "STALE".to_owned());
                    replies.filter(&mut input, &mut output, refusal_reason).unwrap();
                }
                assert_eq!(output, shown.as_bytes(), "in pieces of {size}");
                assert!(replies.is_idle());
            }
        }
    }
}
