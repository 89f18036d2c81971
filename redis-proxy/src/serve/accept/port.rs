//! Accepts the connections of a cell's additional ports.

use redoubt_env::net::{Conn, Listener};
use redoubt_env::{Env, Task};
use redoubt_security::limits::{Limited, PortLimits, Protocol};
use redoubt_types::limits::ACCEPT_PAUSE;
use std::io;

/// Runs `serve_connection` on each connection that `limits` allows, with the peer's address. This function never returns. `port` is the
/// port's name in log messages.
pub(crate) async fn serve<F>(
    env: &Env,
    listener: Box<dyn Listener>,
    limits: PortLimits,
    port: &'static str,
    serve_connection: impl Fn(Box<dyn Conn>, String) -> F,
) where
    F: Future<Output = io::Result<()>> + Send + 'static,
{
    let mut listener = Limited::wrap(env, listener, port, Protocol::Resp, limits);
    let mut tasks: Vec<Task<()>> = Vec::new();
    loop {
        match listener.accept().await {
            Ok((conn, peer)) => {
                tasks.retain(|task| !task.is_finished());
                let serving = serve_connection(conn, peer);
                tasks.push(env.spawn(async move {
                    if let Err(error) = serving.await {
                        tracing::debug!(%error, port, "a client's connection to this port has failed");
                    }
                }));
            }
            Err(error) => {
                tracing::warn!(%error, port, "can't accept a connection on this port: if the proxy has too many open files, raise `ulimit -Hn`");
                env.sleep(ACCEPT_PAUSE).await;
            }
        }
    }
}
