//! Turns bytes into commands, and replies into bytes.

use bytes::{BufMut, Bytes, BytesMut};
use redoubt_resp::request::{RequestError, RequestEvent, RequestHead, RequestScanner};
use redoubt_resp::stream::encode_command;
use std::borrow::Cow;
use std::fmt::Write;

pub(crate) const OK: Reply = Reply::Status("OK");
pub(crate) const SYNTAX: &str = "ERR syntax error";

/// A command's name and arguments.
pub(crate) type Args = Vec<Bytes>;
/// A command's reply, or the text of its error.
pub(crate) type Outcome = Result<Reply, String>;

#[derive(Debug)]
pub(crate) enum Reply {
    /// The command has no reply, or sends its reply later.
    Nothing,
    Status(&'static str),
    Error(String),
    Int(i64),
    Bulk(Bytes),
    Null,
    NullArray,
    Array(Vec<Reply>),
    /// Names and values in turn.
    Map(Vec<Reply>),
    Push(Vec<Reply>),
    Verbatim(String),
    /// The header of an array whose elements follow as separate replies.
    ArrayHeader(usize),
}

impl Reply {
    pub(crate) fn text(text: impl Into<String>) -> Reply {
        Reply::Bulk(text.into().into())
    }

    pub(crate) fn count(count: usize) -> Reply {
        Reply::Int(count as i64)
    }

    pub(crate) fn bulk_or_null(bytes: Option<Bytes>) -> Reply {
        bytes.map_or(Reply::Null, Reply::Bulk)
    }

    pub(crate) fn bulks(items: impl IntoIterator<Item = Bytes>) -> Reply {
        Reply::Array(items.into_iter().map(Reply::Bulk).collect())
    }

    pub(crate) fn encode(&self, is_resp3: bool, out: &mut BytesMut) {
        let mut aggregate = |kind: char, count: usize, items: &[Reply]| {
            let header = write!(out, "{kind}{count}\r\n");
            items.iter().for_each(|item| item.encode(is_resp3, out));
            header
        };
        // Writing to a buffer can't fail.
        let _ = match self {
            Reply::Map(items) if is_resp3 => aggregate('%', items.len() / 2, items),
            Reply::Push(items) if is_resp3 => aggregate('>', items.len(), items),
            Reply::Array(items) | Reply::Map(items) | Reply::Push(items) => {
                aggregate('*', items.len(), items)
            }
            Reply::Verbatim(text) if is_resp3 => write!(out, "={}\r\ntxt:{text}\r\n", text.len() + 4),
            Reply::Verbatim(text) => write!(out, "${}\r\n{text}\r\n", text.len()),
            Reply::Null | Reply::NullArray if is_resp3 => out.write_str("_\r\n"),
            Reply::Nothing => Ok(()),
            Reply::Status(text) => write!(out, "+{text}\r\n"),
            Reply::Error(text) => write!(out, "-{}\r\n", text.replace(['\r', '\n'], " ")),
            Reply::Int(n) => write!(out, ":{n}\r\n"),
            Reply::Bulk(bytes) => {
                let _ = write!(out, "${}\r\n", bytes.len());
                out.put_slice(bytes);
                out.write_str("\r\n")
            }
            Reply::Null => out.write_str("$-1\r\n"),
            Reply::NullArray => out.write_str("*-1\r\n"),
            Reply::ArrayHeader(count) => write!(out, "*{count}\r\n"),
        };
    }
}

/// The bytes that a connection has sent and the server has not executed.
#[derive(Debug, Default)]
pub(crate) struct Requests {
    pub(crate) input: BytesMut,
    scanner: RequestScanner,
    /// The earlier pieces of a command that the scanner returns in several pieces.
    pieces: BytesMut,
}

impl Requests {
    /// Takes the next whole command.
    pub(crate) fn next(&mut self) -> Result<Option<Args>, RequestError> {
        while let Some(event) = self.scanner.next(&mut self.input)? {
            let RequestEvent::Body { mut bytes, last } = event else {
                continue;
            };
            if !last || !self.pieces.is_empty() {
                self.pieces.extend_from_slice(&bytes);
                if !last {
                    continue;
                }
                bytes = std::mem::take(&mut self.pieces).freeze();
            }
            let command = RequestHead::whole(&bytes).ok_or(RequestError::InvalidBulkLength)?;
            return Ok(Some(command.args));
        }
        Ok(None)
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.input.is_empty() && self.pieces.is_empty()
    }
}

pub(crate) fn encode_args(args: &[Bytes], out: &mut BytesMut) {
    encode_command(&args.iter().map(|arg| &arg[..]).collect::<Vec<_>>(), out);
}

pub(crate) fn is(arg: &[u8], word: &str) -> bool {
    arg.eq_ignore_ascii_case(word.as_bytes())
}

pub(crate) fn text(arg: &[u8]) -> Cow<'_, str> {
    String::from_utf8_lossy(arg)
}

pub(crate) fn lowercase(arg: &[u8]) -> String {
    text(arg).to_ascii_lowercase()
}

/// Parses an integer as strictly as Redis does: `+1` and `01` are errors.
pub(crate) fn integer(arg: &[u8]) -> Result<i64, String> {
    let number = text(arg).parse::<i64>().ok();
    let number = number.filter(|n| n.to_string().as_bytes() == arg);
    number.ok_or_else(|| "ERR value is not an integer or out of range".to_owned())
}

pub(crate) fn wrong_arity(name: &str) -> String {
    format!("ERR wrong number of arguments for '{name}' command")
}
