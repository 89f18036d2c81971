//! Hides the proxy's own commands from MONITOR.
//!
//! The filter decides from a line's text alone, by the rules in [`super::proxy_commands`]. AUTH is special, because the server shows none
//! of its arguments. The proxy always follows its own AUTH with a command that is marked as the proxy's. So the filter holds back an AUTH
//! line until the next line shows who sent the AUTH.
//!
//! A client's command is shown as the server reported it, with one exception. The proxy replaces a client's WAIT with a script, and the
//! filter shows that script as the original WAIT. This module must not do I/O.

use super::proxy_commands::{OwnCommands, is_marked};
use crate::serve::inspect::wait::MONITOR_PREFIXES;
use bytes::BytesMut;
use redoubt_resp::reply::FrameEnd;

/// How MONITOR shows AUTH.
const AUTH: &[u8] = b"\"AUTH\" \"(redacted)\" \"(redacted)\"";
/// The maximum length of a MONITOR line for one of the proxy's commands. Such a line has a time, an address and three words.
const OWN_LINE_BYTES_MAX: usize = 512;

/// A filter that removes lines from a server's replies.
#[derive(Debug)]
pub(crate) struct Monitor {
    /// The start of a frame that may show one of the proxy's commands. It is held back. `None` while a frame is passed on as it arrives.
    undecided: Option<BytesMut>,
    own: OwnCommands,
    /// Whether the proxy's own connections authenticate.
    authenticates: bool,
    /// The previous line, if it was an AUTH that may be the proxy's.
    auth: Option<BytesMut>,
}

impl Monitor {
    /// Creates a filter. `at_boundary` says whether the next byte starts a new frame. `authenticates` says whether the proxy's own
    /// connections log in.
    pub(crate) fn new(at_boundary: bool, authenticates: bool) -> Self {
        Monitor {
            undecided: at_boundary.then(BytesMut::new),
            own: OwnCommands::default(),
            authenticates,
            auth: None,
        }
    }

    /// Appends the visible part of `bytes` to `out`. `frames` lists the frames that end in `bytes`.
    pub(crate) fn filter(&mut self, bytes: &[u8], frames: &[FrameEnd], out: &mut BytesMut) {
        let mut start = 0;
        for frame in frames {
            self.append_part(&bytes[start..frame.end], out);
            start = frame.end;
            if let Some(line) = self.undecided.replace(BytesMut::new()) {
                self.filter_frame(&line, out);
            }
        }
        self.append_part(&bytes[start..], out);
        if let Some(line) = &self.undecided
            && (line.len() > OWN_LINE_BYTES_MAX || line.first().is_some_and(|b| *b != b'+'))
        {
            out.extend_from_slice(&self.auth.take().unwrap_or_default());
            out.extend_from_slice(line);
            self.undecided = None;
        }
    }

    fn append_part(&mut self, bytes: &[u8], out: &mut BytesMut) {
        self.undecided.as_mut().unwrap_or(out).extend_from_slice(bytes);
    }

    /// Appends a complete frame to `out`, unless the frame must be hidden.
    fn filter_frame(&mut self, frame: &[u8], out: &mut BytesMut) {
        let line = parse_line(frame);
        if let Some(auth) = self.auth.take() {
            let is_followed = line.is_some_and(|(from, command)| {
                parse_line(&auth).is_some_and(|l| l.0 == from) && is_marked(command)
            });
            if !is_followed {
                out.extend_from_slice(&auth);
            }
        }
        let Some((from, command)) = line else {
            return out.extend_from_slice(frame);
        };
        if self.authenticates && command == AUTH {
            self.auth = Some(frame.into());
            return;
        }
        let begins_command = |prefix: &&str| command.starts_with(prefix.as_bytes());
        if self.own.is_own_command(from, command) {
            // Hide the line.
        } else if let Some(script) = MONITOR_PREFIXES.into_iter().find(begins_command) {
            // The script replaces a WAIT, and has the client's original command as its arguments. Show only that command.
            let begin = frame.len() - 2 - command.len();
            out.extend_from_slice(&frame[..begin]);
            out.extend_from_slice(&command[script.len()..]);
            out.extend_from_slice(b"\r\n");
        } else {
            out.extend_from_slice(frame);
        }
    }
}

/// Returns the origin and the command of a line such as `+1700000000.123456 [0 127.0.0.1:5000] "PING"`.
fn parse_line(frame: &[u8]) -> Option<(&[u8], &[u8])> {
    let text = frame.strip_prefix(b"+")?.strip_suffix(b"\r\n")?;
    let time = text
        .iter()
        .take_while(|b| b.is_ascii_digit() || **b == b'.')
        .count();
    let rest = text.get(time..)?.strip_prefix(b" [")?;
    let end = rest.windows(3).position(|w| w == b"] \"")?;
    Some((&rest[..end], &rest[end + 2..]))
}

#[cfg(test)]
mod tests;
