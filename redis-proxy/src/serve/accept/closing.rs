//! Closes clients so that they receive their last replies. Those replies are released, so a client may take them after its session's end.
//!
//! Input that reaches a closed socket resets the connection, and the kernel then drops the replies that it has not sent. So the proxy
//! closes only its sending side, and *lingers*: it discards the client's input until the client closes too.

use super::client_limit::ClientPermit;
use crate::serve::keep::ending::Ending;
use crate::session::watched::wait_until;
use bytes::BytesMut;
use redoubt_env::blocking::lock;
use redoubt_env::net::Conn;
use redoubt_env::{Env, Task};
use redoubt_types::limits::{CLIENT_LINGER, DRAIN_CLIENTS_MAX};
use std::future::pending;
use std::io;
use std::sync::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// The tasks that close one thread's clients.
pub(crate) struct ClosingClients {
    env: Env,
    is_stopping: watch::Receiver<bool>,
    tasks: Mutex<Vec<Task<()>>>,
}

/// A client that gets no further reply from a server.
pub(crate) struct ClosingClient {
    pub(crate) conn: Box<dyn Conn>,
    /// The replies that are not written yet.
    pub(crate) released: BytesMut,
    /// Unless this is [`Ending::Closed`], the client does not expect the close. It may send more commands before it has read its replies.
    pub(crate) ending: Ending,
}

impl ClosingClient {
    pub(crate) fn new(conn: Box<dyn Conn>, released: &[u8], ending: Ending) -> Self {
        let released = released.into();
        ClosingClient {
            conn,
            released,
            ending,
        }
    }
}

impl ClosingClients {
    pub(super) fn new(env: Env, is_stopping: watch::Receiver<bool>) -> Self {
        let tasks = Mutex::default();
        ClosingClients {
            env,
            is_stopping,
            tasks,
        }
    }

    /// Writes the client's last replies and closes its connection. No handover waits for the client any more.
    pub(crate) fn close(&self, mut client: ClosingClient, mut permit: ClientPermit) {
        permit.leave_session();
        permit.visit().ending = client.ending;
        let (env, mut is_stopping) = (self.env.clone(), self.is_stopping.clone());
        let (is_slow, is_drained) = (!client.released.is_empty(), client.ending != Ending::Closed);
        let task = self.env.spawn(async move {
            // An idle client in a pool does not notice the close. A stop can't wait for such clients.
            let has_lingered = async {
                if is_drained {
                    wait_until(&mut is_stopping, |is_stopping| *is_stopping).await;
                }
                env.sleep(CLIENT_LINGER).await;
            };
            tokio::select! {
                biased;
                // The connection is closed whether or not this succeeds.
                _ = write_and_linger(&mut client.conn, &client.released) => {}
                () = has_lingered, if !is_slow => {}
                () = env.sleep(DRAIN_CLIENTS_MAX) => {}
            }
            drop((client, permit));
        });
        let mut tasks = lock(&self.tasks);
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| !task.is_finished());
            // The next search then comes after as many clients as this one has visited.
            let running = tasks.len();
            tasks.reserve(running);
        }
        tasks.push(task);
    }
}

async fn write_and_linger(conn: &mut Box<dyn Conn>, replies: &[u8]) -> io::Result<()> {
    let (mut input, mut output) = tokio::io::split(&mut *conn);
    // A client may read no reply until it has sent its whole pipeline.
    let discarding = async {
        drop(discard_input(&mut input).await);
        pending().await
    };
    tokio::select! {
        biased;
        written = output.write_all(replies) => written?,
        () = discarding => {}
    }
    drop((input, output));
    close_and_discard(conn).await
}

/// Closes the write side, and discards all input until the peer closes too.
pub(crate) async fn close_and_discard(conn: &mut Box<dyn Conn>) -> io::Result<()> {
    conn.shutdown().await?;
    discard_input(conn).await
}

/// Reads until the peer has closed its side.
pub(crate) async fn discard_input(input: &mut (impl AsyncReadExt + Unpin)) -> io::Result<()> {
    let mut discarded = vec![0; 4096];
    while input.read(&mut discarded).await? > 0 {}
    Ok(())
}
