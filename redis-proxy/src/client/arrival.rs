//! A client on its way to the task that serves it, and the refusal of a client that can't be served.

use super::places::ClientPermit;
use super::protocol::Protocol;
use super::shared::ClientNames;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_types::limits::CLIENT_LINGER;
use tokio::io::AsyncWriteExt;

/// The error for a client beyond the limit. It is the same as in Redis.
pub(super) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// A client that is new, or returns from a dedicated connection.
pub(super) struct IncomingClient {
    pub(super) conn: Box<dyn Conn>,
    /// The client's address.
    pub(super) peer: String,
    /// The bytes that were read from the client and not forwarded.
    pub(super) input: BytesMut,
    pub(super) names: ClientNames,
    pub(super) protocol: Protocol,
    pub(super) permit: ClientPermit,
}

impl IncomingClient {
    pub(super) fn new(conn: Box<dyn Conn>, peer: String, permit: ClientPermit) -> Self {
        IncomingClient {
            conn,
            peer,
            input: BytesMut::new(),
            names: ClientNames::default(),
            protocol: Protocol::default(),
            permit,
        }
    }
}

/// Sends a client the error that says why it is not served. None of its commands was forwarded.
pub(super) async fn reject_client(env: &Env, mut conn: Box<dyn Conn>, error: &str) {
    let line = format!("-{error}\r\n");
    // The line fits any socket's buffer. Don't wait long for a client that does not accept even this line.
    let _ = env.timeout(CLIENT_LINGER, conn.write_all(line.as_bytes())).await;
}
