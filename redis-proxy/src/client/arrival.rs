//! A client on its way to the task that serves it, and the refusal of a client that can't be served.

use super::places::Permit;
use super::protocol::Protocol;
use super::shared::Names;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_types::limits::CLIENT_LINGER;
use tokio::io::AsyncWriteExt;

/// The error for a client beyond the limit. It is the same as in Redis.
pub(super) const TOO_MANY: &str = "ERR max number of clients reached";

/// A client that is new, or returns from a dedicated connection.
pub(super) struct Arrival {
    pub(super) conn: Box<dyn Conn>,
    /// The client's address.
    pub(super) peer: String,
    /// The bytes that were read from the client and not forwarded.
    pub(super) input: BytesMut,
    pub(super) names: Names,
    pub(super) protocol: Protocol,
    pub(super) permit: Permit,
}

impl Arrival {
    pub(super) fn new(conn: Box<dyn Conn>, peer: String, permit: Permit) -> Self {
        Arrival {
            conn,
            peer,
            input: BytesMut::new(),
            names: Names::default(),
            protocol: Protocol::default(),
            permit,
        }
    }
}

/// Sends a client the error that says why it is not served. None of its commands was forwarded.
pub(super) async fn turn_away(env: &Env, mut conn: Box<dyn Conn>, error: &str) {
    let line = format!("-{error}\r\n");
    // The line fits any socket's buffer. Don't wait long for a client that does not accept even this line.
    let _ = env.timeout(CLIENT_LINGER, conn.write_all(line.as_bytes())).await;
}
