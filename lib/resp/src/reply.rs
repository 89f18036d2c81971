//! Finds the end of each *top-level* RESP2 or RESP3 frame that a server sends. It also decodes or rewrites a few frames.
//!
//! The scanner finds the same frames regardless of how the input is split. Scanning takes linear time, and the limit on nesting depth
//! bounds the scanner's memory. Streamed strings and streamed aggregates are errors, because no stock server sends them. This module does
//! not match frames to requests.

mod rewrite;
mod scan;
mod value;

pub use rewrite::ReplyRewriter;
pub use scan::ReplyScanner;
pub use value::{Value, parse_frame};

use redoubt_types::limits::{REPLY_BULK_BYTES_MAX, REPLY_ELEMENTS_MAX};

/// The reason why bytes are not valid replies. The scanner can't continue after an error, because it can't trust any later frame boundary.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReplyError {
    /// A frame began with a byte that is not a type.
    #[error("the server's reply is not valid RESP: it begins with '{}'", .0.escape_ascii())]
    UnknownType(u8),
    /// A length is missing, or is not a plain decimal number. A streamed type also causes this error, because it has `?` in place of its
    /// length.
    #[error("the server's reply is not valid RESP: a length is malformed")]
    BadLength,
    /// An aggregate has more than [`REPLY_ELEMENTS_MAX`] elements.
    #[error("the server's reply has {0} elements, but Redoubt accepts at most {REPLY_ELEMENTS_MAX}")]
    TooManyElements(u64),
    /// A bulk string has more than [`REPLY_BULK_BYTES_MAX`] bytes.
    #[error(
        "the server's reply has a string of {0} bytes, but Redoubt accepts at most {REPLY_BULK_BYTES_MAX}"
    )]
    BulkTooLong(u64),
    /// Aggregates are nested too deeply. The limit is [`REPLY_DEPTH_MAX`](redoubt_types::limits::REPLY_DEPTH_MAX) when a frame is scanned,
    /// and [`RESP_DEPTH_MAX`](redoubt_types::limits::RESP_DEPTH_MAX) when a frame is decoded.
    #[error("the server's reply is nested more deeply than Redoubt accepts")]
    TooDeep,
    /// A line or string does not end with CR LF.
    #[error("the server's reply is not valid RESP: a line or string does not end with CR LF")]
    BadTrailer,
    /// The frame's boundary is known, but its content can't be decoded.
    #[error("the server's reply is not valid RESP: a value can't be decoded")]
    BadContent,
    /// The scanner was used after an error.
    #[error("the connection to the server is unusable, because an earlier reply was malformed")]
    Poisoned,
}

/// The end of a top-level frame.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FrameEnd {
    /// The index after the frame's last byte in the current slice or output.
    pub end: usize,
    /// The frame's type byte: `+`, `-`, `:`, `$`, `*`, `_`, `,`, `#`, `!`, `=`, `(`, `%`, `~`, or `>` for a push,
    /// which answers no request. Attributes belong to the frame that they precede.
    pub kind: u8,
}

impl FrameEnd {
    /// Whether the frame is RESP3's out-of-band push.
    pub fn is_push(&self) -> bool {
        self.kind == b'>'
    }
}

/// Whether the text of an error reply says that the server is running a script, or is loading. A retry may then succeed.
pub fn is_busy_or_loading(error: &str) -> bool {
    error.starts_with("BUSY ") || error.starts_with("LOADING ")
}

#[cfg(test)]
mod tests;
