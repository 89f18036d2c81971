//! A connection that can pipeline commands. It flattens each reply into a list of *leaves*, the values that contain no other values. For
//! example, `[1, [2, 3]]` has the leaves 1, 2 and 3. The checks don't depend on the nesting.

use bytes::{Buf, BytesMut};
pub use redoubt_tests::encode_args;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

/// This timeout expires only if the proxy hangs. A working proxy replies or closes the connection within `--release-deadline-ms`, which is
/// much shorter.
const HANG_TIMEOUT: Duration = Duration::from_secs(90);

/// One reply or push.
#[derive(Debug, Default)]
pub struct Reply {
    /// The byte range of each leaf, or `None` for a null.
    leaves: Vec<Option<(usize, usize)>>,
    bytes: BytesMut,
    /// The type byte of the whole reply.
    pub kind: u8,
    /// The first error in the reply.
    pub error: Option<String>,
}

impl Reply {
    /// Returns the number of leaves.
    pub fn len(&self) -> usize {
        self.leaves.len()
    }

    /// Returns the content of leaf `n`, or `None` for a null.
    ///
    /// # Panics
    /// When there is no such leaf.
    pub fn leaf(&self, n: usize) -> Option<&[u8]> {
        self.leaves[n].map(|(start, end)| &self.bytes[start..end])
    }

    /// Whether the server has refused the command because it is at `maxmemory`.
    pub fn is_out_of_memory(&self) -> bool {
        self.error.as_ref().is_some_and(|error| error.contains("OOM "))
    }

    /// Formats the reply for display.
    pub fn show(&self) -> String {
        let leaves = (0..self.len()).map(|n| match self.leaf(n) {
            Some(bytes) => bytes.escape_ascii().to_string(),
            None => "null".to_owned(),
        });
        format!("{}[{}]", self.kind as char, leaves.collect::<Vec<_>>().join(", "))
    }

    /// Moves the first reply out of `input`. Returns false if it is incomplete.
    fn parse_from(&mut self, input: &mut BytesMut) -> bool {
        self.leaves.clear();
        self.error = None;
        let (mut at, mut missing) = (0, 1usize);
        while missing > 0 {
            let Some(line) = input[at..].iter().position(|b| *b == b'\n') else {
                return false;
            };
            let (kind, start, end) = (input[at], at + 1, at + line - 1);
            if at == 0 {
                self.kind = kind;
            }
            at += line + 1;
            missing -= 1;
            let count = || {
                let text = std::str::from_utf8(&input[start..end]).expect("a length is ASCII");
                text.parse::<i64>()
                    .unwrap_or_else(|_| panic!("no length: {text:?}"))
            };
            match kind {
                b'+' | b':' | b',' | b'#' => self.leaves.push(Some((start, end))),
                b'-' => {
                    let text = String::from_utf8_lossy(&input[start..end]).into_owned();
                    self.error.get_or_insert(text);
                }
                b'_' => self.leaves.push(None),
                b'$' => match usize::try_from(count()) {
                    Ok(len) if input.len() < at + len + 2 => return false,
                    Ok(len) => {
                        self.leaves.push(Some((at, at + len)));
                        at += len + 2;
                    }
                    Err(_) => self.leaves.push(None),
                },
                b'*' | b'~' | b'>' | b'%' => match usize::try_from(count()) {
                    Ok(n) => missing += if kind == b'%' { 2 * n } else { n },
                    Err(_) => self.leaves.push(None),
                },
                other => panic!("an answer can't begin with {:?}", other as char),
            }
        }
        self.bytes = input.split_to(at);
        true
    }
}

/// The error for a closed connection.
#[derive(Debug)]
pub struct Closed;

/// A connection to the proxy.
pub struct Connection {
    stream: TcpStream,
    input: BytesMut,
}

impl Connection {
    /// Connects to a port on loopback.
    pub async fn open(port: u16) -> Result<Connection, Closed> {
        let stream = TcpStream::connect(("127.0.0.1", port))
            .await
            .map_err(|_| Closed)?;
        stream.set_nodelay(true).map_err(|_| Closed)?;
        Ok(Connection {
            stream,
            input: BytesMut::new(),
        })
    }

    /// Sends all of `bytes`, and empties it.
    pub async fn send(&mut self, bytes: &mut BytesMut) -> Result<(), Closed> {
        while bytes.has_remaining() {
            let sent = tokio::time::timeout(HANG_TIMEOUT, self.stream.write_buf(bytes)).await;
            match sent.expect("the proxy reads or closes") {
                Ok(1..) => {}
                _ => return Err(Closed),
            }
        }
        Ok(())
    }

    /// Reads the next reply into `reply`. The proxy must send it or close the connection in time.
    pub async fn read_reply(&mut self, reply: &mut Reply) -> Result<(), Closed> {
        tokio::time::timeout(HANG_TIMEOUT, self.read_without_timeout(reply))
            .await
            .expect("the proxy answers or closes")
    }

    /// Reads the next reply or push into `reply`, without a timeout. Cancel-safe.
    pub async fn read_without_timeout(&mut self, reply: &mut Reply) -> Result<(), Closed> {
        while !reply.parse_from(&mut self.input) {
            self.input.reserve(16 * 1024);
            match self.stream.read_buf(&mut self.input).await {
                Ok(1..) => {}
                _ => return Err(Closed),
            }
        }
        Ok(())
    }
}
