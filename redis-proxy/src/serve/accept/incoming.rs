//! Defines the value that passes a client to the task that serves it. Also refuses clients that can't be served.

use super::client_limit::ClientPermit;
use crate::protocol::client_names::ClientNames;
use crate::protocol::client_state::{ClientState, FormerLogin, Subscriber};
use crate::protocol::identity::Identity;
use crate::protocol::port_kind::PortKind;
use crate::protocol::resp_version::Protocol;
use crate::serve::forward::shared::Anchor;
use crate::session::Session;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::net::Conn;
use redoubt_types::BootTime;
use redoubt_types::limits::{CLIENT_LINGER, CLIENT_READ_BYTES_MIN};
use std::sync::Arc;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The error for a client that exceeds the maximum number of clients. Redis uses the same text.
pub(crate) const TOO_MANY_CLIENTS: &str = "ERR max number of clients reached";

/// A client that has just connected, or that no longer needs its own dedicated connection to the server.
pub(crate) struct IncomingClient {
    pub(crate) conn: Box<dyn Conn>,
    /// The client's address.
    pub(crate) peer: String,
    pub(crate) port: PortKind,
    /// Whether the server's protected mode refuses the client. Only the proxy that holds the client's socket knows that.
    pub(crate) is_remote: bool,
    /// Whether a standby forwards the client.
    pub(crate) is_forwarded: bool,
    /// Whether the proxy that forwards the client keeps it, and so wants to know how the connection has ended.
    pub(crate) wants_ending: bool,
    /// Whether this proxy keeps the client.
    pub(crate) is_kept: bool,
    /// Whether the client's commands have had to wait for a master.
    pub(crate) has_waited: bool,
    /// When the client's first command went to a master that has failed. Its deadline counts from then.
    pub(crate) waiting_since: Option<BootTime>,
    /// How often the client has come back from a dedicated connection.
    pub(crate) returns: u8,
    /// The bytes that were read from the client and not forwarded.
    pub(crate) input: BytesMut,
    pub(crate) names: ClientNames,
    pub(crate) protocol: Protocol,
    /// The state that a kept client brings along, until this cell's server has accepted it. None of the client's commands may run before.
    pub(crate) login: Option<Box<FormerLogin>>,
    pub(crate) permit: ClientPermit,
    /// The client's idle dedicated connection, if the client joins a group.
    pub(crate) anchor: Option<Box<Anchor>>,
}

impl IncomingClient {
    pub(crate) fn new(conn: Box<dyn Conn>, peer: String, permit: ClientPermit) -> Self {
        IncomingClient {
            conn,
            peer,
            port: PortKind::Plain,
            is_remote: false,
            is_forwarded: false,
            wants_ending: false,
            is_kept: false,
            has_waited: false,
            waiting_since: None,
            returns: 0,
            input: BytesMut::new(),
            names: ClientNames::default(),
            protocol: Protocol::default(),
            login: None,
            permit,
            anchor: None,
        }
    }

    /// Returns the state that a new connection to the server must have before it gets the client's next command.
    pub(crate) fn state(&self) -> ClientState {
        match &self.login {
            Some(login) => login.clone().into_state(),
            None => ClientState::new(
                Identity {
                    protocol: self.protocol,
                    ..Identity::default()
                },
                self.names.clone(),
            ),
        }
    }

    /// Counts and lists the client in `session`. Returns `false` if a handover has begun. The client must then run no command.
    #[must_use]
    pub(crate) fn enter(&mut self, session: &Arc<Session>, env: &Env) -> bool {
        let has_entered = self.permit.enter(session);
        if has_entered && self.permit.listing.is_none() {
            let listing = session.peers.clients().add(&self.peer, env);
            if let Some(login) = &self.login {
                listing.describe(&login.identity, &login.names);
            }
            self.permit.listing = Some(listing);
        }
        has_entered
    }

    /// Returns the subscriptions that the client brings along.
    pub(crate) fn subscriber(&self) -> Option<&Subscriber> {
        self.login.as_ref()?.subscriber.as_ref()
    }

    /// Reads more bytes into `input`. Returns `None` if the connection has ended.
    pub(crate) async fn read(&mut self) -> Option<()> {
        self.input.reserve(CLIENT_READ_BYTES_MIN);
        (self.conn.read_buf(&mut self.input).await.ok()? > 0).then_some(())
    }
}

pub(crate) fn log_no_serving_cell(peer: &str) {
    tracing::debug!(
        peer,
        "closing a client: no serving cell was found within --release-deadline-ms"
    );
}

/// Sends a client the error that says why the proxy does not serve it. None of the client's commands was forwarded.
pub(crate) async fn reject_client(env: &Env, mut conn: Box<dyn Conn>, error: &str) {
    let line = format!("-{error}\r\n");
    // The line fits any socket's buffer. Don't wait long for a client that does not accept even this line.
    let _ = env.timeout(CLIENT_LINGER, conn.write_all(line.as_bytes())).await;
}
