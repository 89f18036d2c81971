//! Closes clients so that they receive their last replies. Those replies are released, so a client may take them after its session's end.

use super::client_limit::ClientPermit;
use bytes::BytesMut;
use redoubt_env::blocking::lock;
use redoubt_env::net::Conn;
use redoubt_env::{Env, Task};
use redoubt_types::limits::{CLIENT_LINGER, DRAIN_CLIENTS_MAX};
use std::io;
use std::sync::Mutex;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The tasks that close one thread's clients.
#[derive(Default)]
pub(crate) struct ClosingClients(Mutex<Vec<Task<()>>>);

impl ClosingClients {
    /// Writes the `released` replies and closes the connection. No handover waits for the client any more.
    pub(crate) fn close(
        &self,
        env: &Env,
        mut conn: Box<dyn Conn>,
        released: BytesMut,
        mut permit: ClientPermit,
    ) {
        permit.leave_session();
        let task_env = env.clone();
        let task = env.spawn(async move {
            let written = task_env.timeout(DRAIN_CLIENTS_MAX, write_last(&mut conn, &released));
            if matches!(written.await, Ok(Ok(()))) {
                linger(&task_env, &mut conn).await;
            }
            drop(permit);
        });
        let mut tasks = lock(&self.0);
        if tasks.len() == tasks.capacity() {
            tasks.retain(|task| !task.is_finished());
            // The next search then comes after as many clients as this one has visited.
            let running = tasks.len();
            tasks.reserve(running);
        }
        tasks.push(task);
    }
}

/// Discards the client's input meanwhile, because a client may read no reply until it has sent its whole pipeline.
async fn write_last(conn: &mut Box<dyn Conn>, replies: &[u8]) -> io::Result<()> {
    let (mut input, mut output) = tokio::io::split(conn);
    let discarding = async {
        drop(discard_input(&mut input).await);
        std::future::pending().await
    };
    tokio::select! {
        biased;
        written = output.write_all(replies) => written,
        never = discarding => never,
    }
}

/// Closes a connection so that the client receives all written bytes. After the shutdown it reads and discards the client's input for a
/// moment, because closing with unread input would reset the connection.
pub(crate) async fn linger(env: &Env, client: &mut Box<dyn Conn>) {
    // The connection is closed whether or not this succeeds.
    let _ = env.timeout(CLIENT_LINGER, close_and_discard(client)).await;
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
