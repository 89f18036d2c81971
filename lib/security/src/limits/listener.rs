//! Refuses connections that exceed a listener's limits. Each refusal is sent in the protocol that the port speaks.

use super::{Limiter, PortLimits, Refusal, Slot};
use crate::PacedLog;
use redoubt_env::net::{BoxFuture, Conn, Listener, host_of};
use redoubt_env::{Env, Task};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// How long a refused peer may take to send its request, and then to read the refusal.
const REFUSAL_DEADLINE: Duration = Duration::from_secs(1);
/// The maximum number of refused connections that still wait for their error message. Beyond it, the oldest is closed without a message.
const REFUSALS_MAX: usize = 32;

/// The protocol in which a port sends its refusals.
#[derive(Clone, Copy, Debug)]
pub enum Protocol {
    /// An error reply.
    Resp,
    /// Status 503 or 429.
    Http,
}

impl Protocol {
    fn reply(self, refusal: Refusal) -> String {
        let http = |status: &str| {
            format!("HTTP/1.1 {status}\r\nretry-after: 1\r\nconnection: close\r\n\r\n{refusal}\n")
        };
        match (self, refusal) {
            // Redis sends this exact text, so client libraries recognize it.
            (Protocol::Resp, Refusal::Full(_)) => "-ERR max number of clients reached\r\n".to_owned(),
            (Protocol::Resp, Refusal::TooFast(_)) => format!("-ERR {refusal}\r\n"),
            (Protocol::Http, Refusal::Full(_)) => http("503 Service Unavailable"),
            (Protocol::Http, Refusal::TooFast(_)) => http("429 Too Many Requests"),
        }
    }
}

/// A listener that returns only the connections that its limits admit. Each connection counts towards the limits until it is dropped.
pub struct Limited {
    env: Env,
    inner: Box<dyn Listener>,
    port: &'static str,
    protocol: Protocol,
    limiter: Limiter,
    log: PacedLog,
    refusal_tasks: Vec<Task<()>>,
}

impl Limited {
    /// Applies `limits` to the listener `inner`. `port` is the port's name in log messages.
    pub fn wrap(
        env: &Env,
        inner: Box<dyn Listener>,
        port: &'static str,
        protocol: Protocol,
        limits: PortLimits,
    ) -> Box<dyn Listener> {
        Box::new(Limited {
            env: env.clone(),
            inner,
            port,
            protocol,
            limiter: Limiter::new(env, limits),
            log: PacedLog::new(env),
            refusal_tasks: Vec::new(),
        })
    }

    fn refuse(&mut self, mut conn: Box<dyn Conn>, peer: &str, refusal: Refusal) {
        let (host, port) = (host_of(peer), self.port);
        self.log.warn(format!(
            "a connection from {host} to the {port} port was closed: {refusal}"
        ));
        self.refusal_tasks.retain(|task| !task.is_finished());
        if self.refusal_tasks.len() >= REFUSALS_MAX {
            drop(self.refusal_tasks.remove(0));
        }
        let (env, reply) = (self.env.clone(), self.protocol.reply(refusal));
        self.refusal_tasks.push(self.env.spawn(async move {
            // Some clients discard a reply that arrives before their request.
            if let Ok(Ok(_)) = env.timeout(REFUSAL_DEADLINE, conn.read_u8()).await {
                close_with(&env, &mut conn, reply.as_bytes()).await;
            }
        }));
    }
}

/// Sends a last reply, and discards input for a moment: closing with unread input would reset the connection and lose the reply.
pub async fn close_with(env: &Env, conn: &mut Box<dyn Conn>, reply: &[u8]) {
    let closing = async {
        conn.write_all(reply).await?;
        conn.shutdown().await?;
        tokio::io::copy(conn, &mut tokio::io::sink()).await
    };
    // The connection ends either way.
    let _ = env.timeout(REFUSAL_DEADLINE, closing).await;
}

impl Listener for Limited {
    fn accept(&mut self) -> BoxFuture<'_, io::Result<(Box<dyn Conn>, String)>> {
        Box::pin(async move {
            loop {
                let (conn, peer) = self.inner.accept().await?;
                match self.limiter.admit(&peer) {
                    Ok(slot) => {
                        return Ok((Box::new(CountedConn { conn, _slot: slot }) as Box<dyn Conn>, peer));
                    }
                    Err(refusal) => self.refuse(conn, &peer, refusal),
                }
                // Yield so that the refusal is sent before a burst of further refusals can cancel its task.
                tokio::task::yield_now().await;
            }
        })
    }

    fn local_addr(&self) -> String {
        self.inner.local_addr()
    }
}

struct CountedConn {
    conn: Box<dyn Conn>,
    _slot: Slot,
}

redoubt_env::delegate_io_to_conn!(CountedConn);
