//! A connection that returns each reply as it arrives, and a reader of a server's replication stream.

use bytes::{Buf, BytesMut};
use redoubt_resp::info::parse_replication;
use redoubt_resp::reply::{ReplyScanner, Value, parse_frame};
use redoubt_tests::encode_args;
use redoubt_tests::{ensure, eventually};
use redoubt_types::{Offset, ReplId};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::TcpStream;

const SOON: Duration = Duration::from_secs(20);

/// A RESP connection.
pub struct RespConnection {
    stream: TcpStream,
    input: BytesMut,
    /// The number of input bytes that the scanner has seen.
    scanned: usize,
    scanner: ReplyScanner,
}

impl RespConnection {
    pub async fn connect(port: u16) -> RespConnection {
        let stream = TcpStream::connect(("127.0.0.1", port))
            .await
            .expect("the server listens");
        stream.set_nodelay(true).expect("a socket takes its options");
        RespConnection {
            stream,
            input: BytesMut::new(),
            scanned: 0,
            scanner: ReplyScanner::new(),
        }
    }

    pub async fn send(&mut self, bytes: &[u8]) {
        self.stream.write_all(bytes).await.expect("the server reads");
    }

    /// Returns the next reply.
    pub async fn read_reply(&mut self) -> Value {
        loop {
            // A master sends newlines to its replica until the full sync begins.
            while self.scanned == 0 && self.input.first() == Some(&b'\n') {
                self.input.advance(1);
            }
            let found = self
                .scanner
                .next_frame(&self.input[self.scanned..])
                .expect("RESP");
            if let Some(frame) = found {
                let bytes = self.input.split_to(self.scanned + frame.end);
                self.scanned = 0;
                return parse_frame(&bytes).expect("RESP").expect("a whole frame").0;
            }
            self.scanned = self.input.len();
            let n = self
                .stream
                .read_buf(&mut self.input)
                .await
                .expect("the server answers");
            assert!(n > 0, "the server closed the connection");
        }
    }

    /// Sends one command and returns its reply, which must not be an error.
    pub async fn call(&mut self, args: &[&str]) -> Value {
        let reply = self.try_call(args).await;
        assert!(reply.as_error().is_none(), "{args:?}: {reply:?}");
        reply
    }

    /// Sends one command and returns its reply.
    pub async fn try_call(&mut self, args: &[&str]) -> Value {
        let mut bytes = BytesMut::new();
        encode_args(args, &mut bytes);
        self.send(&bytes).await;
        self.read_reply().await
    }

    /// Returns the server's replid and offset.
    pub async fn position(&mut self) -> (ReplId, Offset) {
        let text = self.call(&["INFO", "replication"]).await;
        let info = parse_replication(text.as_bytes().expect("text")).expect("INFO");
        (info.replid, info.offset)
    }
}

/// The bytes received so far from a server's stream.
#[derive(Clone)]
pub struct ReplicationStream {
    bytes: Arc<Mutex<Vec<u8>>>,
    /// The offset before the first byte.
    pub from: Offset,
}

impl ReplicationStream {
    /// Attaches as a replica to the server on `port`. `control` is a connection to the same server.
    pub async fn attach(port: u16, control: &mut RespConnection) -> ReplicationStream {
        // A server counts offsets only after a replica has requested a full sync.
        let mut first = RespConnection::connect(port).await;
        first.call(&["REPLCONF", "capa", "eof", "capa", "psync2"]).await;
        let reply = first.call(&["PSYNC", "?", "-1"]).await;
        assert!(
            reply.as_str().is_some_and(|a| a.starts_with("FULLRESYNC")),
            "{reply:?}"
        );
        drop(first);
        let (replid, from) = control.position().await;
        let mut replica = RespConnection::connect(port).await;
        replica.call(&["REPLCONF", "capa", "psync2"]).await;
        let reply = replica
            .call(&["PSYNC", replid.as_str(), &from.psync().to_string()])
            .await;
        assert!(
            reply.as_str().is_some_and(|a| a.starts_with("CONTINUE")),
            "{reply:?}"
        );
        let bytes = Arc::new(Mutex::new(Vec::with_capacity(64 << 20)));
        let stream = ReplicationStream {
            bytes: Arc::clone(&bytes),
            from,
        };
        tokio::spawn(async move {
            let RespConnection {
                stream: mut socket,
                mut input,
                ..
            } = replica;
            loop {
                bytes.lock().unwrap().extend_from_slice(input.chunk());
                input.clear();
                if !matches!(socket.read_buf(&mut input).await, Ok(1..)) {
                    return;
                }
            }
        });
        stream
    }

    /// Waits for the bytes up to `end` and returns them.
    ///
    /// # Panics
    /// When they do not arrive.
    pub async fn bytes_until(&self, end: Offset) -> Vec<u8> {
        let length = usize::try_from(end.since(self.from).expect("further on")).expect("it fits");
        eventually("the end of the stream", SOON, || {
            let received = self.bytes.lock().unwrap().len();
            std::future::ready(ensure(
                received >= length,
                format!("{received} of {length} bytes"),
            ))
        })
        .await;
        self.bytes.lock().unwrap()[..length].to_vec()
    }
}
