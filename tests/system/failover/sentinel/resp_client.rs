//! A client that keeps the RESP type of every reply.

use super::TIMEOUT;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::net::{Conn, Net};
use redoubt_resp::reply::{Value, parse_frame};
use redoubt_tests::eventually;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

pub(super) struct RespClient {
    conn: Box<dyn Conn>,
    input: BytesMut,
}

impl RespClient {
    /// Connects without TLS, as soon as the port is open.
    pub(super) async fn connect(host: &str, port: u16) -> RespClient {
        RespClient::connect_over(&**Env::real().net(), host, port).await
    }

    pub(super) async fn connect_over(net: &dyn Net, host: &str, port: u16) -> RespClient {
        let address = format!("{host}:{port}");
        RespClient {
            conn: eventually(&address, TIMEOUT, || net.connect(&address)).await,
            input: BytesMut::new(),
        }
    }

    /// Returns the next frame and its bytes, or `None` if the connection has ended.
    pub(super) async fn read(&mut self) -> Option<(Value, String)> {
        loop {
            if let Some((value, end)) = parse_frame(&self.input).unwrap() {
                return Some((
                    value,
                    String::from_utf8_lossy(&self.input.split_to(end)).into_owned(),
                ));
            }
            let read = tokio::time::timeout(TIMEOUT, self.conn.read_buf(&mut self.input)).await;
            read.expect("a frame arrives").ok().filter(|bytes| *bytes > 0)?;
        }
    }

    /// Sends an inline command, and reads one frame.
    pub(super) async fn try_ask(&mut self, line: &str) -> Option<(Value, String)> {
        self.conn.write_all(format!("{line}\r\n").as_bytes()).await.ok()?;
        self.read().await
    }

    /// Sends a command, and returns the bytes of its first reply.
    pub(super) async fn ask(&mut self, line: &str) -> String {
        self.try_ask(line).await.expect("a reply").1
    }

    /// Repeats a command until its reply contains `wanted`.
    pub(super) async fn ask_until(&mut self, line: &str, wanted: &str) -> String {
        let client = tokio::sync::Mutex::new(self);
        eventually(&format!("{wanted:?} in the reply to {line}"), TIMEOUT, || async {
            let reply = client.lock().await.ask(line).await;
            if reply.contains(wanted) {
                Ok(reply)
            } else {
                Err(reply)
            }
        })
        .await
    }

    /// Returns the next `pmessage`, formatted as `channel message`.
    pub(super) async fn next_event(&mut self) -> String {
        let (frame, _) = self.read().await.expect("an event");
        let words = frame.as_array().unwrap()[2..].iter();
        words
            .map(|word| word.as_str().unwrap())
            .collect::<Vec<_>>()
            .join(" ")
    }
}
