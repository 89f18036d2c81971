//! A client that keeps the RESP type of every reply. A closed or silent connection counts as a reply, so that the comparison can go on.

use redoubt_resp::reply::{Value, parse_frame};
use redoubt_tests::RawClient;
use std::time::Duration;

/// How long the test waits for a reply, or for both systems to agree. `CLUSTER SLOTS` lists a dead standby for 15 s.
pub(super) const PATIENCE: Duration = Duration::from_secs(30);
pub(super) const CLOSED: &str = "CLOSED";
pub(super) const SILENT: &str = "SILENT";

pub(super) struct Reply {
    /// The frame's type byte. [`Value`] does not tell a push from an array, or a verbatim string from a bulk string.
    pub(super) kind: char,
    pub(super) value: Value,
}

pub(super) struct Client {
    conn: RawClient,
    input: Vec<u8>,
    /// [`CLOSED`] or [`SILENT`], once the connection is useless.
    end: Option<&'static str>,
}

impl Client {
    pub(super) async fn connect(port: u16, protocol: u8) -> Client {
        let mut client = Client {
            conn: RawClient::connect(port).await,
            input: Vec::new(),
            end: None,
        };
        if protocol == 3 {
            client.ask("HELLO 3").await;
        }
        client
    }

    pub(super) fn has_ended(&self) -> bool {
        self.end.is_some()
    }

    /// Sends a command whose arguments are separated by spaces, and returns the next frame.
    pub(super) async fn ask(&mut self, line: &str) -> Reply {
        self.conn
            .send(&Vec::from_iter(line.split(' ').map(str::as_bytes)))
            .await;
        self.read().await
    }

    pub(super) async fn read(&mut self) -> Reply {
        loop {
            if let Some(end) = self.end {
                let value = Value::Error(end.into());
                return Reply { kind: '-', value };
            }
            if let Some((value, len)) = parse_frame(&self.input).unwrap() {
                let kind = char::from(self.input[0]);
                self.input.drain(..len);
                return Reply { kind, value };
            }
            match self.conn.read(PATIENCE).await {
                None => self.end = Some(SILENT),
                Some(bytes) if bytes.is_empty() => self.end = Some(CLOSED),
                Some(bytes) => self.input.extend(bytes),
            }
        }
    }
}
