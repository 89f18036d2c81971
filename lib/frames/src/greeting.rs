//! Agrees on the method that a connection carries. The caller sends the method's greeting, and the node sends it back.

use redoubt_env::net::Conn;
use std::io;
use tokio::io::{AsyncRead, AsyncReadExt, AsyncWriteExt};

const HTTP2_HEADER_BYTES: usize = 9;

/// A gRPC method that frames can carry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Method {
    /// `Journal.Append`, from a writer to the leader.
    Append,
    /// `Raft.AppendEntries`, from the leader to a follower.
    AppendEntries,
}

impl Method {
    /// The first byte of every greeting. HTTP/2's preface begins with another byte.
    pub const FIRST_BYTE: u8 = b'r';

    /// Returns the first bytes that both sides send. They are longer than HTTP/2's preface, so an HTTP/2 server refuses them at once.
    pub const fn greeting(self) -> &'static [u8] {
        match self {
            Method::Append => b"redoubt.v1.Journal/Append frames 1\r\n\r\n",
            Method::AppendEntries => b"redoubt.v1.Raft/AppendEntries 1\r\n\r\n",
        }
    }

    /// Returns the method's path in gRPC.
    pub const fn path(self) -> &'static str {
        match self {
            Method::Append => "/redoubt.v1.Journal/Append",
            Method::AppendEntries => "/redoubt.v1.Raft/AppendEntries",
        }
    }

    /// Whether each message has a checksum, as it does in gRPC. An append needs none, because admission verifies its payload and chain.
    pub(crate) fn has_checksums(self) -> bool {
        self == Method::AppendEntries
    }
}

/// Performs the caller's handshake.
///
/// # Errors
/// When the node does not accept frames for `method`. It may run an earlier version, or refuse this caller.
pub async fn greet(conn: &mut impl Conn, method: Method) -> io::Result<()> {
    send_greeting(conn, method).await?;
    // Skip the HTTP/2 frames that come before the greeting. Such a frame begins with its length in three bytes. These frames are short, so
    // their first byte is 0, unlike the first byte of the greeting.
    loop {
        let first = conn.read_u8().await?;
        if first != 0 {
            return read_greeting(AsyncReadExt::chain(&[first][..], conn), &[method])
                .await
                .map(drop);
        }
        let rest = usize::from(conn.read_u16().await?) + HTTP2_HEADER_BYTES - 3;
        conn.read_exact(&mut vec![0; rest]).await?;
    }
}

/// Reads the other side's greeting, and no byte after it. Returns the one of `methods` that the greeting names.
///
/// # Errors
/// As soon as the bytes differ from all these greetings, or when the connection ends before the greeting is complete.
pub async fn read_greeting(mut input: impl AsyncRead + Unpin, methods: &[Method]) -> io::Result<Method> {
    let no_greeting = || io::Error::other("the peer speaks no known Redoubt protocol: check its address");
    let mut received = Vec::new();
    loop {
        let possible = methods
            .iter()
            .filter(|method| method.greeting().starts_with(&received));
        let shortest = *possible
            .min_by_key(|method| method.greeting().len())
            .ok_or_else(no_greeting)?;
        let missing = shortest.greeting().len() - received.len();
        if missing == 0 {
            return Ok(shortest);
        }
        if (&mut input).take(missing as u64).read_buf(&mut received).await? == 0 {
            return Err(no_greeting());
        }
    }
}

pub(crate) async fn send_greeting(conn: &mut impl Conn, method: Method) -> io::Result<()> {
    conn.write_all(method.greeting()).await?;
    // TLS may buffer bytes.
    conn.flush().await
}
