//! Applies the server's protected mode to the clients from other hosts.

use super::incoming::reject_client;
use super::thread_state::Options;
use crate::cell::access::{Access, DENIED};
use crate::cell::observe::ServerObservation;
use redoubt_env::Env;
use redoubt_env::net::Conn;
use tokio::sync::watch;

/// Returns the connection of a remote client if this cell's `server` admits that client. The client waits until the proxy knows that.
pub(crate) async fn admit_remote(
    env: &Env,
    options: &Options,
    server: &watch::Receiver<ServerObservation>,
    conn: Box<dyn Conn>,
) -> Option<Box<dyn Conn>> {
    if is_protected(env, options, server).await? {
        reject_client(env, conn, DENIED).await;
        return None;
    }
    Some(conn)
}

/// Whether this cell's `server` admits only local clients. Returns `None` if the proxy has not found that out by the release deadline.
pub(crate) async fn is_protected(
    env: &Env,
    options: &Options,
    server: &watch::Receiver<ServerObservation>,
) -> Option<bool> {
    let mut server = server.clone();
    let known = async { server.wait_for(|seen| seen.access.is_some()).await.ok()?.access };
    let access = env.timeout(options.release_deadline, known).await.ok()??;
    Some(access == Access::Protected)
}
