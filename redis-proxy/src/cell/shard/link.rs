//! Connects the masters of two shards.
//!
//! The caller sends the first half of the secret in the receiver's slot record, and the receiver answers with the second half. Each session
//! has a new secret. So a link reaches that session and no other program at its address (H26), and no client can open a link.
//!
//! Each message is an array of strings. The first string is its name.

use super::server::Command;
use super::{Failure, ShardCell};
use bytes::{Bytes, BytesMut};
use redoubt_env::net::{Conn, Net};
use redoubt_resp::reply::ReplyScanner;
use redoubt_resp::stream::commands;
use redoubt_resp_client::Connection;
use redoubt_shards::Master;
use std::fmt::Display;
use std::time::Duration;

pub(crate) const GREETING_DEADLINE: Duration = Duration::from_secs(3);
const GREETING_BYTES_MAX: usize = 256;
const READ_BYTES: usize = 64 * 1024;

/// One end of a link.
pub(crate) struct Link(Connection);

pub(super) fn broken(error: impl Display) -> Failure {
    Failure::Interrupted(format!("the link to the other shard failed: {error}"))
}

pub(crate) fn halves(secret: &str) -> [Command; 2] {
    let (first, second) = secret.as_bytes().split_at(secret.len() / 2);
    [first, second].map(|half| vec!["REDOUBT-SHARD".into(), Bytes::copy_from_slice(half)])
}

impl Link {
    /// Wraps a connection from which `input` has been read already.
    pub(crate) fn accepted(conn: Box<dyn Conn>, input: BytesMut) -> Link {
        let mut link = Link(Connection::new(conn, READ_BYTES));
        link.0.input = input;
        link
    }

    pub(super) async fn connect(cell: &ShardCell, master: &Master) -> Result<Link, Failure> {
        let greet = async {
            let net: &dyn Net = cell
                .peer_port
                .as_ref()
                .map_or(&**cell.env.net(), |port| &port.net);
            let conn = net.connect(&master.link_address).await.map_err(broken)?;
            let mut link = Link(Connection::new(conn, READ_BYTES));
            if cell.proxy_protocol || cell.peer_port.is_some() {
                link.0.write(b"PROXY UNKNOWN\r\n").await.map_err(broken)?;
            }
            let [greeting, answer] = halves(&master.secret);
            link.send(&greeting).await?;
            link.expect_secret(&answer).await
        };
        cell.env.timeout(GREETING_DEADLINE, greet).await.map_err(broken)?
    }

    pub(crate) async fn expect_secret(self, expected: &Command) -> Result<Link, Failure> {
        let mut link = Link(self.0.with_reply_limit(GREETING_BYTES_MAX));
        let (received, expected) = (link.receive().await?.concat(), expected.concat());
        // Compare all bytes, so that the time does not show how many were right.
        let pairs = received.iter().zip(&expected);
        let differing_bits = pairs.fold(0_u8, |bits, (a, b)| bits | (a ^ b));
        match (received.len() ^ expected.len()) | usize::from(differing_bits) {
            0 => Ok(Link(link.0.with_reply_limit(usize::MAX))),
            _ => Err(broken(
                "the program at that address is not the shard's current proxy",
            )),
        }
    }

    pub(crate) async fn send(&mut self, message: &[Bytes]) -> Result<(), Failure> {
        let parts = Vec::from_iter(message.iter().map(|part| &part[..]));
        self.0.send_bytes(&[&parts]).await.map_err(broken)
    }

    /// Returns the next message, which has at least its name.
    pub(crate) async fn receive(&mut self) -> Result<Command, Failure> {
        let frame = self.0.frame(ReplyScanner::shallow()).await.map_err(broken)?;
        let message = commands(&frame).next().and_then(Result::ok);
        let parts = message
            .ok_or_else(|| broken("its message is invalid: a bug or a version mismatch"))?
            .args;
        Ok(parts.into_iter().map(|part| frame.slice_ref(part)).collect())
    }
}
