//! A raw connection, for tests that must notice every single byte.

use redoubt_env::planted::patience;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpSocket, TcpStream};
use tokio::time::Instant;

/// A RESP connection without a client library.
pub struct RawClient {
    stream: TcpStream,
}

impl RawClient {
    /// Connects to a port on loopback.
    pub async fn connect(port: u16) -> RawClient {
        let stream = TcpStream::connect(("127.0.0.1", port))
            .await
            .unwrap_or_else(|e| panic!("can't connect to port {port}: {e}"));
        stream.set_nodelay(true).expect("a socket takes its options");
        RawClient { stream }
    }

    /// Connects with a tiny receive buffer, which fills quickly if the test does not read.
    pub async fn connect_with_small_buffer(port: u16) -> RawClient {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket
            .set_recv_buffer_size(4096)
            .expect("a socket takes its options");
        RawClient::connect_socket(socket, port).await
    }

    /// Connects from an address that no other connection has. Otherwise the kernel may give the same port to a connection with another
    /// destination.
    pub async fn connect_from_unique_address(port: u16) -> RawClient {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a free port");
        RawClient::connect_socket(socket, port).await
    }

    async fn connect_socket(socket: TcpSocket, port: u16) -> RawClient {
        let stream = socket.connect(([127, 0, 0, 1], port).into()).await;
        RawClient {
            stream: stream.unwrap_or_else(|e| panic!("can't connect to port {port}: {e}")),
        }
    }

    /// Returns the address of the client's own end.
    pub fn address(&self) -> String {
        self.stream
            .local_addr()
            .expect("a socket has an address")
            .to_string()
    }

    /// Sends one command. Returns false if the connection is closed.
    pub async fn send(&mut self, args: &[&[u8]]) -> bool {
        let mut bytes = format!("*{}\r\n", args.len()).into_bytes();
        for arg in args {
            bytes.extend_from_slice(format!("${}\r\n", arg.len()).as_bytes());
            bytes.extend_from_slice(arg);
            bytes.extend_from_slice(b"\r\n");
        }
        self.stream.write_all(&bytes).await.is_ok()
    }

    /// Sends raw bytes. Returns false if the connection is closed, or sending takes more than 10 s.
    pub async fn send_bytes(&mut self, bytes: &[u8]) -> bool {
        let sent = tokio::time::timeout(Duration::from_secs(10), self.stream.write_all(bytes)).await;
        sent.is_ok_and(|sent| sent.is_ok())
    }

    /// Closes the sending side.
    pub async fn close_write(&mut self) {
        // The other end may have closed already.
        let _ = self.stream.shutdown().await;
    }

    /// Returns all bytes that arrive until the peer closes the connection.
    ///
    /// # Panics
    /// When the peer does not close it in time.
    pub async fn read_until_closed(&mut self, timeout: Duration, context: &str) -> Vec<u8> {
        let (mut received, end) = (Vec::new(), Instant::now() + timeout);
        loop {
            match self.read(end.saturating_duration_since(Instant::now())).await {
                Some(bytes) if bytes.is_empty() => return received,
                Some(bytes) => received.extend_from_slice(&bytes),
                None => panic!(
                    "{context}: the connection is still open after {timeout:?} and {:?}",
                    String::from_utf8_lossy(&received)
                ),
            }
        }
    }

    /// Reads once. Returns an empty vector if the connection has closed, and `None` if nothing arrives within `wait`.
    pub async fn read(&mut self, wait: Duration) -> Option<Vec<u8>> {
        let mut buf = vec![0; 64 * 1024];
        match tokio::time::timeout(wait, self.stream.read(&mut buf)).await {
            Ok(Ok(n)) => {
                buf.truncate(n);
                Some(buf)
            }
            Ok(Err(_)) => Some(Vec::new()),
            Err(_) => None,
        }
    }

    /// Asserts that the connection stays open and silent for `wait`.
    ///
    /// # Panics
    /// When a byte arrives or the connection closes.
    pub async fn assert_silent(&mut self, wait: Duration, context: &str) {
        if let Some(bytes) = self.read(wait).await {
            panic!("{context}: came {:?}", String::from_utf8_lossy(&bytes));
        }
    }

    /// Asserts that the next bytes begin with `wanted`. Drops any further bytes that arrived with them.
    ///
    /// # Panics
    /// When the bytes differ, or nothing arrives in time.
    pub async fn expect_prefix(&mut self, wanted: &str, timeout: Duration) {
        let mut received = Vec::new();
        while received.len() < wanted.len() {
            match self.read(patience(timeout)).await {
                Some(bytes) if !bytes.is_empty() => received.extend_from_slice(&bytes),
                other => panic!("wanted {wanted:?}, got {received:?} and then {other:?}"),
            }
        }
        let received = String::from_utf8_lossy(&received);
        assert!(
            received.starts_with(wanted),
            "wanted {wanted:?}, got {received:?}"
        );
    }

    /// Asserts that the next bytes are exactly `wanted`.
    ///
    /// # Panics
    /// When the bytes differ, or nothing arrives in time.
    pub async fn expect(&mut self, wanted: &str, timeout: Duration) {
        let mut received = Vec::new();
        while received.len() < wanted.len() {
            match self.read(patience(timeout)).await {
                Some(bytes) if !bytes.is_empty() => received.extend_from_slice(&bytes),
                other => panic!(
                    "wanted {wanted:?}, got {:?} and then {other:?}",
                    String::from_utf8_lossy(&received)
                ),
            }
        }
        assert_eq!(String::from_utf8_lossy(&received), wanted);
    }

    /// Sends one command, and then works like [`RawClient::expect`].
    pub async fn exchange(&mut self, args: &[&[u8]], wanted: &str, timeout: Duration) {
        self.send(args).await;
        self.expect(wanted, timeout).await;
    }

    /// Sends inline commands, separated by `|`, as one pipeline. Returns all replies that are due, whose end an `ECHO` marks.
    ///
    /// # Panics
    /// When the connection closes, or nothing arrives in time.
    pub async fn replies_to(&mut self, commands: &str, timeout: Duration) -> String {
        const END: &[u8] = b"$10\r\nend-marker\r\n";
        let lines = commands.split_terminator('|').chain(["ECHO end-marker"]);
        let pipeline = String::from_iter(lines.flat_map(|line| [line, "\r\n"]));
        self.send_bytes(pipeline.as_bytes()).await;
        let mut received = Vec::new();
        while !received.ends_with(END) {
            match self.read(patience(timeout)).await {
                Some(bytes) if !bytes.is_empty() => received.extend_from_slice(&bytes),
                other => panic!(
                    "{commands}: got {:.1000} and then {other:?}",
                    String::from_utf8_lossy(&received)
                ),
            }
        }
        String::from_utf8_lossy(&received[..received.len() - END.len()]).into_owned()
    }

    /// Asserts that [`RawClient::replies_to`] returns `wanted`, in which `|` stands for the end of a line.
    pub async fn assert_replies(&mut self, commands: &str, wanted: &str, timeout: Duration) {
        let replies = self.replies_to(commands, timeout).await;
        assert_eq!(replies, wanted.replace('|', "\r\n"), "{commands}");
    }

    /// Subscribes to a first channel over RESP2, and expects the confirmation.
    pub async fn subscribe(&mut self, channel: &str, timeout: Duration) {
        let len = channel.len();
        let confirmation = format!("*3\r\n$9\r\nsubscribe\r\n${len}\r\n{channel}\r\n:1\r\n");
        self.send(&[b"SUBSCRIBE", channel.as_bytes()]).await;
        self.expect(&confirmation, timeout).await;
    }

    /// Asserts that the peer closes the connection before the timeout, without sending a byte.
    ///
    /// # Panics
    /// When a byte arrives or the connection stays open.
    pub async fn assert_closed_without_data(&mut self, timeout: Duration, context: &str) {
        match self.read(timeout).await {
            Some(bytes) if bytes.is_empty() => {}
            Some(bytes) => panic!("{context}: {:?} was released", String::from_utf8_lossy(&bytes)),
            None => panic!("{context}: the connection is still open after {timeout:?}"),
        }
    }
}

/// Encodes a command and appends it to `out`.
pub fn encode_args(args: &[&str], out: &mut bytes::BytesMut) {
    redoubt_resp::stream::encode_command(&Vec::from_iter(args.iter().map(|arg| arg.as_bytes())), out);
}
