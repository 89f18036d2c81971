//! Decodes a reply that Redoubt itself reads (INFO, ROLE, CONFIG GET …) into a small owned tree.

use super::{FrameEnd, ReplyError, ReplyScanner};
use bytes::Bytes;
use redis_protocol::{resp2, resp3};

/// One reply. RESP3's types are mapped to the few that callers need: booleans to `Int`, blob errors to `Error`, verbatim strings to `Bulk`,
/// doubles and big numbers to `Simple` with their text, and sets and pushes to `Array`. Attributes are dropped.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Value {
    /// A simple string.
    Simple(Bytes),
    /// An error, without its `-`.
    Error(Bytes),
    /// An integer.
    Int(i64),
    /// A bulk string.
    Bulk(Bytes),
    /// A null of any kind.
    Null,
    /// An array, set or push.
    Array(Vec<Value>),
    /// A map, sorted by key.
    Map(Vec<(Value, Value)>),
}

impl Value {
    /// Returns the bytes of a simple or bulk string, or `None` for anything else, including errors.
    pub fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Value::Simple(text) | Value::Bulk(text) => Some(text),
            _ => None,
        }
    }

    /// Returns the text of a simple or bulk string, if it is UTF-8.
    pub fn as_str(&self) -> Option<&str> {
        self.as_bytes().and_then(|text| std::str::from_utf8(text).ok())
    }

    /// Returns the text of an error, up to the first byte that is not valid UTF-8.
    pub fn as_error(&self) -> Option<&str> {
        match self {
            Value::Error(text) => Some(text.utf8_chunks().next().map_or("", |chunk| chunk.valid())),
            _ => None,
        }
    }

    /// Returns the reply, unless it is an error. `to_error` converts the text of an error.
    pub fn reject_error<E>(self, to_error: impl FnOnce(&str) -> E) -> Result<Value, E> {
        match self.as_error() {
            Some(error) => Err(to_error(error)),
            None => Ok(self),
        }
    }

    /// Returns an integer, even if it was sent as a string.
    pub fn as_int(&self) -> Option<i64> {
        match self {
            Value::Int(n) => Some(*n),
            _ => crate::number::parse_signed(self.as_bytes()?),
        }
    }

    /// Returns the elements of an array.
    pub fn as_array(&self) -> Option<&[Value]> {
        match self {
            Value::Array(items) => Some(items),
            _ => None,
        }
    }

    /// Returns the value of `name` in a map, or in an array of names and values (CONFIG GET under RESP2).
    pub fn field(&self, name: &str) -> Option<&Value> {
        let is_name = |key: &Value| key.as_str() == Some(name);
        match self {
            Value::Map(pairs) => pairs.iter().find(|(key, _)| is_name(key)).map(|(_, value)| value),
            Value::Array(items) => items
                .as_chunks::<2>()
                .0
                .iter()
                .find(|p| is_name(&p[0]))
                .map(|p| &p[1]),
            _ => None,
        }
    }
}

/// Decodes the first frame of `bytes`. Returns the value and the frame's length, or `None` if the frame is incomplete.
///
/// Every call starts at the beginning of the frame, so use it for small replies. For a large reply, first find the end with a
/// [`ReplyScanner`](super::ReplyScanner).
///
/// # Errors
/// When the bytes are not a frame, or its content can't be decoded.
pub fn parse_frame(bytes: &[u8]) -> Result<Option<(Value, usize)>, ReplyError> {
    // Scan first, because the scanner limits depth and lengths, and redis-protocol does not.
    let Some(FrameEnd { end, .. }) = ReplyScanner::shallow().next_frame(bytes)? else {
        return Ok(None);
    };
    let frame = &bytes[..end];
    // An error may quote a client's arguments, which need not be UTF-8. The decoders accept only UTF-8.
    if let [b'-', text @ .., b'\r', b'\n'] = frame {
        return Ok(Some((Value::Error(Bytes::copy_from_slice(text)), end)));
    }
    // Only the RESP2 decoder knows RESP2's nulls, and only the RESP3 decoder knows RESP3's types. No server mixes them.
    let value = match resp2::decode::decode(frame) {
        Ok(Some((frame, used))) if used == end => from_resp2(frame),
        _ => match resp3::decode::complete::decode(frame) {
            Ok(Some((frame, used))) if used == end => from_resp3(frame),
            _ => return Err(ReplyError::BadContent),
        },
    };
    Ok(Some((value, end)))
}

fn from_resp2(frame: resp2::types::OwnedFrame) -> Value {
    use resp2::types::OwnedFrame as F;
    match frame {
        F::SimpleString(text) => Value::Simple(text.into()),
        F::Error(text) => Value::Error(text.into()),
        F::Integer(n) => Value::Int(n),
        F::BulkString(bytes) => Value::Bulk(bytes.into()),
        F::Array(items) => Value::Array(items.into_iter().map(from_resp2).collect()),
        F::Null => Value::Null,
    }
}

fn from_resp3(frame: resp3::types::OwnedFrame) -> Value {
    use resp3::types::OwnedFrame as F;
    match frame {
        F::SimpleString { data, .. } | F::BigNumber { data, .. } => Value::Simple(data.into()),
        F::SimpleError { data, .. } => Value::Error(data.into()),
        F::BlobError { data, .. } => Value::Error(data.into()),
        F::Number { data, .. } => Value::Int(data),
        F::Boolean { data, .. } => Value::Int(i64::from(data)),
        F::Double { data, .. } => Value::Simple(data.to_string().into()),
        F::BlobString { data, .. } | F::VerbatimString { data, .. } | F::ChunkedString(data) => {
            Value::Bulk(data.into())
        }
        F::Array { data, .. } | F::Push { data, .. } => {
            Value::Array(data.into_iter().map(from_resp3).collect())
        }
        F::Set { data, .. } => {
            let mut items: Vec<Value> = data.into_iter().map(from_resp3).collect();
            // The decoder returns sets and maps unordered. Sort them so that the result depends only on the bytes.
            items.sort_unstable();
            Value::Array(items)
        }
        F::Map { data, .. } => {
            let mut pairs = Vec::from_iter(data.into_iter().map(|(k, v)| (from_resp3(k), from_resp3(v))));
            pairs.sort_unstable();
            Value::Map(pairs)
        }
        F::Null | F::Hello { .. } => Value::Null,
    }
}
