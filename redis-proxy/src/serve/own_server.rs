//! Opens the connections through which a standby serves clients from its own server.

use crate::session::context::CellContext;
use crate::session::upstream::{Control, OWN};
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_resp::info::{ServerInfo, parse_server};
use redoubt_types::RunId;
use redoubt_types::limits::PROVE_DEADLINE;
use std::io;

/// Connects to the cell's server as the proxy's user, and returns which process has answered.
pub(super) async fn connect_as_proxy(context: &CellContext) -> io::Result<(Control, ServerInfo)> {
    let mut control = Control::connect(&context.env, &context.upstream, PROVE_DEADLINE).await?;
    let reply = control.call(&[b"INFO", b"server", OWN], PROVE_DEADLINE).await?;
    let server = parse_server(reply.as_bytes().unwrap_or_default()).map_err(io::Error::other)?;
    Ok((control, server))
}

/// Returns a connection without a login, with its unread input, and the process that it reaches.
pub(super) async fn connect_for_client(
    context: &CellContext,
) -> io::Result<((Box<dyn Conn>, BytesMut), RunId)> {
    let (mut control, server) = connect_as_proxy(context).await?;
    if context.upstream.login().is_some() {
        control.reset(PROVE_DEADLINE).await?;
    }
    Ok((control.into_conn()?, server.run_id))
}
