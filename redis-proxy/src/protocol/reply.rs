//! Builds and encodes the replies that describe the cells to Sentinel and cluster clients, in RESP2 and RESP3. This module does no I/O.

use crate::protocol::resp_version::Protocol;
use bytes::{BufMut, Bytes, BytesMut};
use fnv::FnvHasher;
use std::hash::Hasher;

/// A reply or a published message.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Reply {
    Simple(String),
    Error(String),
    Int(i64),
    Bulk(Bytes),
    /// A verbatim string of RESP3.
    Text(String),
    NullBulk,
    NullArray,
    Array(Vec<Reply>),
    /// A push message. RESP2 sends it as an array.
    Push(Vec<Reply>),
    /// A map. RESP2 sends it as an array of names and values.
    Map(Vec<(&'static str, Reply)>),
}

/// A bulk string.
pub(crate) fn bulk(text: impl ToString) -> Reply {
    Reply::Bulk(text.to_string().into())
}

impl Reply {
    pub(crate) fn write(&self, resp: Protocol, out: &mut BytesMut) {
        let is_resp3 = resp == Protocol::Resp3;
        match self {
            Reply::Simple(text) => write_line(out, b'+', text),
            Reply::Error(text) => write_line(out, b'-', text),
            Reply::Int(n) => write_line(out, b':', n),
            Reply::Bulk(bytes) => {
                write_line(out, b'$', &bytes.len());
                out.put_slice(bytes);
                out.put_slice(b"\r\n");
            }
            Reply::Text(text) => out.put_slice(format!("={}\r\ntxt:{text}\r\n", text.len() + 4).as_bytes()),
            Reply::NullBulk | Reply::NullArray if is_resp3 => write_line(out, b'_', &""),
            Reply::NullBulk => write_line(out, b'$', &-1),
            Reply::NullArray => write_line(out, b'*', &-1),
            Reply::Array(items) | Reply::Push(items) => {
                let is_push = is_resp3 && matches!(self, Reply::Push(_));
                write_line(out, if is_push { b'>' } else { b'*' }, &items.len());
                items.iter().for_each(|item| item.write(resp, out));
            }
            Reply::Map(pairs) => {
                match is_resp3 {
                    true => write_line(out, b'%', &pairs.len()),
                    false => write_line(out, b'*', &(2 * pairs.len())),
                }
                for (name, value) in pairs {
                    bulk(name).write(resp, out);
                    value.write(resp, out);
                }
            }
        }
    }
}

/// Writes one line, with line breaks replaced by spaces. Errors quote the client's input, and a line break there would start a second
/// reply.
fn write_line(out: &mut BytesMut, kind: u8, text: &impl ToString) {
    out.put_u8(kind);
    out.put_slice(text.to_string().replace(['\r', '\n'], " ").as_bytes());
    out.put_slice(b"\r\n");
}

/// Derives an id of forty hexadecimal digits from a name or an address. All cells compute the same id. Like a stock Sentinel's id, it
/// survives a restart.
pub(crate) fn id_of(name: &str) -> String {
    let mut hasher = FnvHasher::default();
    let mut part = || {
        hasher.write(name.as_bytes());
        format!("{:08x}", hasher.finish() as u32)
    };
    (0..5).map(|_| part()).collect()
}
