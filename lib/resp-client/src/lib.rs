//! Implements a small client for RESP servers. It sends commands and reads replies. Like a replica, it can also ask for an RDB or the
//! replication stream.
//!
//! Most callers use [`Server`], which connects, logs in and limits the time of each call. A bare [`Connection`] leaves that to its caller.
//! After any [`Error`], later replies may no longer match their commands, so the caller must drop the connection.

mod server;

pub use server::{Server, ServerError, without_arguments};

use bytes::{Bytes, BytesMut};
use redoubt_env::net::Conn;
use redoubt_env::{Elapsed, Env};
use redoubt_rdb::{CheckedRdb, KeySeen, Transfer, TransferError};
use redoubt_resp::psync::{HandshakeOutcome, MasterAnswerError, ReplicaHandshake, ReplicaIdentity};
use redoubt_resp::reply::{ReplyError, ReplyScanner, Value, parse_frame};
use redoubt_types::{Offset, ReplId};
use std::io::{self, Write};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// A string of this size is not copied. The copy of a large key's dump could block the thread until a lease lapses.
const UNCOPIED_BYTES_MIN: usize = 1024 * 1024;

/// The reason that an exchange with a server failed.
#[derive(Debug, thiserror::Error)]
pub enum Error {
    /// A read or a write failed.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The server closed the connection.
    #[error("the server closed the connection")]
    Closed,
    /// The server sent nothing before the deadline.
    #[error(transparent)]
    Silent(#[from] Elapsed),
    /// A reply is not valid RESP.
    #[error(transparent)]
    Reply(#[from] ReplyError),
    /// An incomplete reply exceeds the connection's limit.
    #[error("the Redis server's reply is longer than this program accepts")]
    TooLong,
    /// A reply in the replication handshake is invalid.
    #[error(transparent)]
    Handshake(#[from] MasterAnswerError),
    /// The RDB is invalid.
    #[error(transparent)]
    Transfer(#[from] TransferError),
}

impl Error {
    /// Converts the error to an I/O error. `too_long` is the message for [`Error::TooLong`].
    pub fn into_io(self, too_long: &str) -> io::Error {
        match self {
            Error::Io(error) => error,
            Error::Closed => io::ErrorKind::UnexpectedEof.into(),
            Error::TooLong => io::Error::other(too_long),
            other => io::Error::other(other),
        }
    }
}

/// A connection to a server, with its input buffer.
pub struct Connection<C = Box<dyn Conn>> {
    /// The byte stream.
    pub conn: C,
    /// The bytes that were received and not yet consumed.
    pub input: BytesMut,
    read_bytes: usize,
    reply_bytes_max: usize,
}

impl<C: Conn> Connection<C> {
    /// Wraps `conn`, without a limit on the size of replies. Before each read, the buffer grows to at least `read_bytes` of free space.
    pub fn new(conn: C, read_bytes: usize) -> Self {
        Connection {
            conn,
            input: BytesMut::new(),
            read_bytes,
            reply_bytes_max: usize::MAX,
        }
    }

    /// Makes a reply fail if it is still incomplete after more than `reply_bytes_max` bytes.
    #[must_use]
    pub fn with_reply_limit(mut self, reply_bytes_max: usize) -> Self {
        self.reply_bytes_max = reply_bytes_max;
        self
    }

    /// Sends one command and returns its reply, which may be an error reply.
    pub async fn call(&mut self, command: &[&str]) -> Result<Value, Error> {
        self.send(&[command]).await?;
        self.reply().await
    }

    /// Sends the commands in one write, so that the server runs nothing between them. An argument of 1 MiB or more gets its own write.
    pub async fn send(&mut self, commands: &[&[&str]]) -> io::Result<()> {
        self.send_words(commands).await
    }

    /// Works like [`Connection::send`], for arguments that need not be text.
    pub async fn send_bytes(&mut self, commands: &[&[&[u8]]]) -> io::Result<()> {
        self.send_words(commands).await
    }

    async fn send_words<W: AsRef<[u8]> + ?Sized>(&mut self, commands: &[&[&W]]) -> io::Result<()> {
        let mut output = Vec::new();
        for command in commands {
            write!(output, "*{}\r\n", command.len())?;
            for word in *command {
                let word = W::as_ref(word);
                write!(output, "${}\r\n", word.len())?;
                if word.len() < UNCOPIED_BYTES_MIN {
                    output.extend_from_slice(word);
                } else {
                    self.write(&std::mem::take(&mut output)).await?;
                    self.write(word).await?;
                }
                output.extend_from_slice(b"\r\n");
            }
        }
        self.write(&output).await
    }

    /// Sends commands that are already encoded.
    pub async fn write(&mut self, commands: &[u8]) -> io::Result<()> {
        self.conn.write_all(commands).await
    }

    /// Reads and decodes the next reply, which may be an error reply.
    pub async fn reply(&mut self) -> Result<Value, Error> {
        let frame = self.frame(ReplyScanner::shallow()).await?;
        if frame.len() > UNCOPIED_BYTES_MIN
            && frame[0] == b'$'
            && let Some(header_end) = frame.iter().position(|byte| *byte == b'\n')
        {
            return Ok(Value::Bulk(frame.slice(header_end + 1..frame.len() - 2)));
        }
        Ok(parse_frame(&frame)?.ok_or(ReplyError::BadContent)?.0)
    }

    /// Reads the next reply without decoding it. `scanner` must be new, and sets the limit on the reply's depth.
    pub async fn frame(&mut self, mut scanner: ReplyScanner) -> Result<Bytes, Error> {
        let mut scanned = 0;
        loop {
            if let Some(frame) = scanner.next_frame(&self.input[scanned..])? {
                return Ok(self.input.split_to(scanned + frame.end).freeze());
            }
            scanned = self.input.len();
            if scanned > self.reply_bytes_max {
                return Err(Error::TooLong);
            }
            self.receive().await?;
        }
    }

    /// Reads at least one more byte into the buffer.
    pub async fn receive(&mut self) -> Result<(), Error> {
        self.input.reserve(self.read_bytes);
        match self.conn.read_buf(&mut self.input).await? {
            0 => Err(Error::Closed),
            _ => Ok(()),
        }
    }

    /// Runs a replica's handshake, and asks for the stream `replid` after the offset `held`. `read_deadline` returns the time limit for the
    /// next read. While the server is not ready to reply, the server sends newlines. Each newline restarts the time limit, so the whole
    /// handshake may take longer than that limit.
    pub async fn psync(
        &mut self,
        env: &Env,
        identity: ReplicaIdentity,
        (replid, held): (ReplId, Offset),
        read_deadline: impl Fn() -> Duration,
    ) -> Result<HandshakeOutcome, Error> {
        let mut output = BytesMut::new();
        let mut handshake = ReplicaHandshake::start(identity, replid, held, &mut output);
        loop {
            self.write(&output).await?;
            output.clear();
            match handshake.feed(&mut self.input, &mut output)? {
                Some(outcome) => return Ok(outcome),
                None if output.is_empty() => env.timeout(read_deadline(), self.receive()).await??,
                None => {}
            }
        }
    }

    /// Reads and checks the whole RDB that the server is sending. `write` gets each chunk with its position in the file. Only the last chunk
    /// may be shorter than `chunk_bytes_min`. `failed` converts the errors of the server and of its RDB.
    pub async fn download<E, F: Future<Output = Result<(), E>>>(
        &mut self,
        env: &Env,
        read_deadline: Duration,
        chunk_bytes_min: usize,
        failed: fn(Error) -> E,
        mut write: impl FnMut(Vec<u8>, u64) -> F,
    ) -> Result<CheckedRdb, E> {
        let (mut transfer, mut chunk, mut end) = (Transfer::default(), Vec::new(), 0);
        while !transfer.is_whole() {
            let bytes = self.rdb_bytes(env, &mut transfer, read_deadline, |_| {});
            chunk.extend_from_slice(&bytes.await.map_err(failed)?);
            if !chunk.is_empty() && (chunk.len() >= chunk_bytes_min || transfer.is_whole()) {
                let at = end;
                end += chunk.len() as u64;
                write(std::mem::take(&mut chunk), at).await?;
            }
        }
        transfer.finish_checked().map_err(|error| failed(error.into()))
    }

    /// Returns the next bytes of the RDB that the server is sending, and calls `on_key` for each key in them. The result is empty before
    /// the RDB begins. Call this function until `transfer` is whole.
    pub async fn rdb_bytes(
        &mut self,
        env: &Env,
        transfer: &mut Transfer,
        read_deadline: Duration,
        mut on_key: impl FnMut(&KeySeen<'_>),
    ) -> Result<Bytes, Error> {
        let mut taken = transfer.feed_with(&self.input, &mut on_key)?;
        if taken.used == 0 && !transfer.is_whole() {
            env.timeout(read_deadline, self.receive()).await??;
            taken = transfer.feed_with(&self.input, on_key)?;
        }
        Ok(self.input.split_to(taken.used).freeze().slice(taken.rdb))
    }
}
