//! Defines the state that a client takes from a shared connection to a dedicated one.

use super::shared::shareable::ShareableCommands;
use crate::protocol::client_state::ClientState;
use crate::serve::accept::incoming::IncomingClient;
use bytes::BytesMut;
use redoubt_resp::request::{RequestHead, RequestScanner};
use std::sync::Arc;

/// A client that is moving to a dedicated connection, with its position in its requests.
pub(crate) struct MovingClient {
    pub(crate) arrival: IncomingClient,
    /// The scanner, which holds the bytes of `first`.
    pub(crate) scanner: RequestScanner,
    /// The client's next command, if its head was already scanned.
    pub(crate) first: Option<RequestHead>,
    pub(crate) shareable: Arc<ShareableCommands>,
    /// Released replies that the client has not yet taken.
    pub(crate) unsent_replies: BytesMut,
    /// The state that the dedicated connection must have before it gets `first`.
    pub(crate) state: ClientState,
}
