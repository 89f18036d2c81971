//! Replaces some of a server's errors with the proxy's own replies.
//!
//! When the proxy refuses a command, it sends the server an unknown command instead. The name of that unknown command is called a *marker*.
//! The server replies with an error that quotes the marker, and this module replaces that error with the proxy's refusal. The refusal
//! therefore arrives in order with the other replies, and the server itself aborts an open MULTI (EXECABORT).
//!
//! The proxy also uses a marker to check whether a user may run `CLIENT PAUSE`, which needs the same permissions as `CLIENT KILL`. The
//! proxy sends `CLIENT KILL TYPE <marker>`, which kills no client. If the user has the permissions, the server replies with an "Unknown
//! client type" error that quotes the marker. This module replaces that error too.

use super::{FrameEnd, ReplyError, ReplyScanner};
use bytes::{Bytes, BytesMut};

/// The start of the error for an unknown command, in Redis 7.0 and later and in Valkey. The quoted name follows as it was sent, truncated
/// to 128 bytes.
const UNKNOWN_COMMAND: &[u8] = b"-ERR unknown command ";
/// The start of the error for an unknown client type. The quoted name follows in the same way.
const UNKNOWN_CLIENT_TYPE: &[u8] = b"-ERR Unknown client type ";
/// The first position at which the two errors differ.
const DIFFER_AT: usize = 5;
/// The maximum length of a marker's code, which is the part after the prefix. A whole marker must be shorter than the 128 bytes that
/// servers echo.
const CODE_BYTES_MAX: usize = 64;

/// Copies a server's replies, and replaces the errors about markers.
#[derive(Debug)]
pub struct ReplyRewriter {
    scanner: ReplyScanner,
    /// The prefix of every marker.
    prefix: Bytes,
    /// The beginning of a top-level error that may still turn out to be about a marker.
    held: Vec<u8>,
    /// The replacement for the error line that is being skipped.
    replacement: Option<Bytes>,
    /// Whether the last byte was the CR of the line that is being skipped.
    cr_seen: bool,
}

/// The classification of a held error line after one more byte.
enum MarkerMatch {
    Undecided,
    Marker,
    Other,
}

impl ReplyRewriter {
    /// Creates a rewriter for markers of the form `<prefix><code>`. A code has up to 64 letters, digits, `_` and `-`. The prefix should be
    /// random for each process. If a client guesses the prefix, the only effect is that this client's own errors can be rewritten.
    ///
    /// # Panics
    /// When `prefix` is empty, longer than 60 bytes, or contains anything other than letters, digits, `_`, `-` and `:`.
    pub fn new(prefix: &str) -> Self {
        let plain = prefix.bytes().all(|b| is_code_byte(b) || b == b':');
        assert!(
            plain && (1..=60).contains(&prefix.len()),
            "{prefix:?} can't be a marker's prefix"
        );
        ReplyRewriter {
            scanner: ReplyScanner::new(),
            prefix: Bytes::copy_from_slice(prefix.as_bytes()),
            held: Vec::new(),
            replacement: None,
            cr_seen: false,
        }
    }

    /// Whether the input so far ends at a frame boundary.
    pub fn at_boundary(&self) -> bool {
        !self.is_holding() && self.scanner.at_boundary()
    }

    /// Whether the rewriter holds back the beginning of a line, or waits for the rest of a line that it replaces. In that state, pass
    /// further bytes only to [`ReplyRewriter::rewrite`].
    pub fn is_holding(&self) -> bool {
        !self.held.is_empty() || self.replacement.is_some()
    }

    /// Scans `bytes` without rewriting. Use it while no error about a marker is expected from the server. `on_frame` receives the end of
    /// each frame as an index into `bytes`.
    ///
    /// # Errors
    /// When the bytes are not valid replies.
    ///
    /// # Panics
    /// When `is_holding` returns true.
    pub fn pass(&mut self, bytes: &[u8], on_frame: impl FnMut(FrameEnd)) -> Result<(), ReplyError> {
        assert!(
            !self.is_holding(),
            "a refusal is outstanding: {:?}",
            self.held.escape_ascii().to_string()
        );
        self.scanner.scan(bytes, on_frame)
    }

    /// Appends `bytes` to `out`, and replaces each top-level error about `<prefix><code>` with `replacement(code)`. A replacement is a
    /// whole line without its CR LF (`-ERR …`), and `None` keeps the error. `on_frame` receives the end of each frame as an index into
    /// `out`. If `bytes` ends within a line, the start of that line may be held back until more bytes arrive.
    ///
    /// # Errors
    /// When the bytes are not valid replies. The bytes that were copied before the error stay in `out`.
    pub fn rewrite(
        &mut self,
        bytes: &[u8],
        out: &mut BytesMut,
        mut replacement: impl FnMut(&[u8]) -> Option<Bytes>,
        mut on_frame: impl FnMut(FrameEnd),
    ) -> Result<(), ReplyError> {
        let mut pos = 0;
        while pos < bytes.len() {
            if self.replacement.is_some() {
                pos += self.skip_replaced_line(&bytes[pos..], out, &mut on_frame)?;
            } else if self.held.is_empty() && bytes[pos] == UNKNOWN_COMMAND[0] && self.scanner.at_boundary() {
                self.held.push(bytes[pos]);
                pos += 1;
            } else if !self.held.is_empty() {
                match self.match_next_byte(bytes[pos]) {
                    MarkerMatch::Undecided => {
                        self.held.push(bytes[pos]);
                        pos += 1;
                    }
                    MarkerMatch::Marker => {
                        let code = &self.held[self.error_prefix().len() + 1 + self.prefix.len()..];
                        match replacement(code) {
                            Some(line) => {
                                self.replacement = Some(line);
                                self.held.clear();
                            }
                            None => self.flush_held(out)?,
                        }
                    }
                    MarkerMatch::Other => self.flush_held(out)?,
                }
            } else {
                let frame = self.scanner.next_frame(&bytes[pos..])?;
                let end = frame.map_or(bytes.len(), |f| pos + f.end);
                out.extend_from_slice(&bytes[pos..end]);
                if let Some(FrameEnd { kind, .. }) = frame {
                    on_frame(FrameEnd { end: out.len(), kind });
                }
                pos = end;
            }
        }
        Ok(())
    }

    /// Returns the error prefix that `held` matches so far.
    fn error_prefix(&self) -> &'static [u8] {
        if self.held.get(DIFFER_AT) == Some(&UNKNOWN_CLIENT_TYPE[DIFFER_AT]) {
            UNKNOWN_CLIENT_TYPE
        } else {
            UNKNOWN_COMMAND
        }
    }

    /// Classifies `held` followed by `byte`. The result is `Marker` if `byte` is the quote that closes a marker, `Undecided` if the line
    /// may still become an error about a marker, and `Other` otherwise.
    fn match_next_byte(&self, byte: u8) -> MarkerMatch {
        let at = self.held.len();
        let error_prefix = self.error_prefix();
        let name_at = error_prefix.len() + 1;
        let code_at = name_at + self.prefix.len();
        let still_matches = if at == DIFFER_AT {
            byte == UNKNOWN_COMMAND[at] || byte == UNKNOWN_CLIENT_TYPE[at]
        } else if at < error_prefix.len() {
            byte == error_prefix[at]
        } else if at == error_prefix.len() {
            matches!(byte, b'\'' | b'`' | b'"')
        } else if at < code_at {
            byte == self.prefix[at - name_at]
        } else if byte == self.held[error_prefix.len()] {
            return MarkerMatch::Marker;
        } else {
            is_code_byte(byte) && at < code_at + CODE_BYTES_MAX
        };
        if still_matches {
            MarkerMatch::Undecided
        } else {
            MarkerMatch::Other
        }
    }

    /// Passes on the held bytes as an ordinary error. They and the rest of the line go through the scanner.
    fn flush_held(&mut self, out: &mut BytesMut) -> Result<(), ReplyError> {
        let held = std::mem::take(&mut self.held);
        // The held bytes contain no line end, so no frame ends in them.
        self.scanner.next_frame(&held)?;
        out.extend_from_slice(&held);
        Ok(())
    }

    /// Drops the rest of a replaced line, and appends the replacement once the line has ended.
    fn skip_replaced_line(
        &mut self,
        bytes: &[u8],
        out: &mut BytesMut,
        on_frame: &mut impl FnMut(FrameEnd),
    ) -> Result<usize, ReplyError> {
        for (at, byte) in bytes.iter().enumerate() {
            if self.cr_seen {
                if *byte != b'\n' {
                    self.replacement = None;
                    self.scanner.poison();
                    return Err(ReplyError::BadTrailer);
                }
                self.cr_seen = false;
                if let Some(line) = self.replacement.take() {
                    out.extend_from_slice(&line);
                    out.extend_from_slice(b"\r\n");
                    let end = out.len();
                    on_frame(FrameEnd { end, kind: b'-' });
                }
                return Ok(at + 1);
            }
            self.cr_seen = *byte == b'\r';
        }
        Ok(bytes.len())
    }
}

fn is_code_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || matches!(byte, b'_' | b'-')
}
