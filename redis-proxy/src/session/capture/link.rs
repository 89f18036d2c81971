//! Opens the capture link, on which the proxy acts as the master's replica.
//!
//! Before the proxy sends PSYNC, it checks the server's run_id and role on that same connection (H9). The proxy accepts only `+CONTINUE`,
//! because a full sync would begin a new history. This module must not depend on sessions, the journal or the capture buffer.

use crate::session::upstream::cause::{Cause, HasCause};
use crate::session::upstream::protected_connections::{OwnConnection, Purpose};
use crate::session::upstream::{Control, OWN, Upstream};
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_env::{Env, planted};
use redoubt_resp::info::{Role, parse_replication, parse_server};
use redoubt_resp::psync::{HandshakeOutcome, ReplicaHandshake, ReplicaIdentity, ack_command};
use redoubt_resp::reply::Value;
use redoubt_types::{Offset, ReplId, RunId};
use std::io;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// How long connecting and the handshake may take. A master pauses for a while when it forks.
const ATTACH_DEADLINE: Duration = Duration::from_secs(10);
/// How long the host of a server that has closed its link may take to accept a connection. The kernel repeats a lost request after 1 s.
const ACCEPT_DEADLINE: Duration = Duration::from_millis(1200);
/// How long the socket may take to accept a few bytes.
const WRITE_DEADLINE: Duration = Duration::from_secs(5);

/// The server to capture, and the position in its stream.
#[derive(Clone, Debug)]
pub struct Target {
    /// The server's address and credentials.
    pub upstream: Upstream,
    /// The run_id that the server must report. It identifies the server's process.
    pub run_id: RunId,
    /// The replid to send in PSYNC.
    pub under: ReplId,
    /// The offset from which the stream is requested.
    pub from: Offset,
    /// The port that the server shows for the capture link.
    pub listening_port: u16,
}

/// Why attaching failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum AttachError {
    /// The connection failed or was cut. Retry for a limited time.
    #[error("the server can't be reached: {0}")]
    Unreachable(String),
    /// Nothing listens at the address. The process is dead or restarting.
    #[error("nothing listens at the server's address: {0}")]
    Gone(String),
    /// The server is loading or is busy with a script. There is no limit on how long that takes (H11). Retry.
    #[error("the server can't send its replication stream now: {0}")]
    NotNow(String),
    /// The server is another process, or is not a master.
    #[error("the server is no longer the expected master: {0}")]
    Other(String),
    /// The server can't continue its stream from the offset.
    #[error("the server can't resume its replication stream: {0}")]
    NotContinued(String),
}

impl HasCause for AttachError {
    fn root_cause(&self) -> Cause {
        match self {
            // These released variants carry the server's reply, or the operating system's error, only as text.
            AttachError::Unreachable(why) | AttachError::NotNow(why) | AttachError::NotContinued(why) => {
                Cause::of(why)
            }
            AttachError::Gone(_) | AttachError::Other(_) => Cause::NoAnswer,
        }
    }
}

fn unreachable(e: impl ToString) -> AttachError {
    AttachError::Unreachable(e.to_string())
}

/// The first commands on the link. They ask the server for its identity, its `min-replicas` settings, and its `CLIENT INFO` line for this
/// connection.
const FIRST_COMMANDS: [&[&[u8]]; 4] = [
    &[b"INFO", b"default", OWN],
    &[b"CONFIG", b"GET", b"min-replicas-to-write"],
    &[b"CONFIG", b"GET", b"min-replicas-max-lag"],
    &[b"CLIENT", b"INFO"],
];

/// The server's replies to the first commands, apart from its identity.
struct LinkInfo {
    max_lag: Option<Duration>,
    connection: Option<OwnConnection>,
}

/// Connects, and checks the server's identity on that same connection.
async fn connect_and_check_identity(
    env: &Env,
    target: &Target,
    has_closed: bool,
) -> Result<(Control, LinkInfo), AttachError> {
    use io::ErrorKind::{ConnectionRefused, HostUnreachable, NotFound, TimedOut};
    // A container that has stopped takes its address along. The kernel of a busy server accepts a connection, but does no TLS handshake.
    let must_accept = has_closed && !target.upstream.has_tls();
    let deadline = if must_accept {
        ACCEPT_DEADLINE
    } else {
        ATTACH_DEADLINE
    };
    let mut control = Control::connect(env, &target.upstream, deadline)
        .await
        .map_err(|e| match e.kind() {
            // A missing unix socket gives `NotFound`.
            ConnectionRefused | NotFound => AttachError::Gone(e.to_string()),
            TimedOut | HostUnreachable if must_accept => AttachError::Gone(e.to_string()),
            _ => unreachable(e),
        })?;
    let replies = control
        .call_all(&FIRST_COMMANDS, ATTACH_DEADLINE)
        .await
        .map_err(unreachable)?;
    if let Some(error) = replies.iter().find_map(Value::as_error) {
        // Only a busy or loading server gets unlimited time to recover. If other errors were also retried without limit, they would keep
        // every client waiting for ever.
        let is_temporary = ["BUSY", "LOADING"].iter().any(|word| error.starts_with(word));
        let error = error.to_owned();
        return Err(if is_temporary {
            AttachError::NotNow(error)
        } else {
            AttachError::Unreachable(error)
        });
    }
    let text = replies.first().and_then(Value::as_bytes).unwrap_or_default();
    let server = parse_server(text).map_err(unreachable)?;
    let replication = parse_replication(text).map_err(unreachable)?;
    if server.run_id != target.run_id {
        let why = format!("the server's run_id is {}, not {}", server.run_id, target.run_id);
        return Err(AttachError::Other(why));
    }
    if replication.role != Role::Master {
        return Err(AttachError::Other("it is a replica now".to_owned()));
    }
    let setting = |nth: usize, name| replies.get(nth)?.field(name)?.as_int();
    let wanted = setting(1, "min-replicas-to-write");
    let lag = setting(2, "min-replicas-max-lag");
    // If either setting is 0, the master accepts writes however far its replicas lag.
    let seconds = lag.and_then(|s| u64::try_from(s).ok()).filter(|s| *s > 0);
    let max_lag = seconds.filter(|_| wanted > Some(0)).map(Duration::from_secs);
    let purpose = Purpose::Captures(target.listening_port);
    let connection = replies.get(3).and_then(|info| OwnConnection::of(info, purpose));
    Ok((control, LinkInfo { max_lag, connection }))
}

/// Removes the master's output buffer limit for replicas.
///
/// By default a master disconnects a replica that is more than 256 MB behind. A single value or script can produce that much data, even if
/// the replica reads fast. The master would then close the capture link, and the session would end. Without the limit, the buffer still
/// stays bounded, because the proxy holds clients back ([`backpressure`](crate::session::backpressure)). The limits of other client classes
/// don't change.
async fn remove_replica_output_limit(control: &mut Control) -> io::Result<()> {
    const NAME: &[u8] = b"client-output-buffer-limit";
    if planted::on("replicas_output_is_limited") {
        return Ok(());
    }
    let reply = control.call(&[b"CONFIG", b"GET", NAME], ATTACH_DEADLINE).await?;
    let limits = reply.field("client-output-buffer-limit");
    if limits.and_then(Value::as_str).is_some_and(replicas_are_unlimited) {
        return Ok(());
    }
    let set: &[&[u8]] = &[b"CONFIG", b"SET", NAME, b"replica 0 0 0"];
    let reply = control.call(set, ATTACH_DEADLINE).await?;
    if let Some(error) = reply.as_error() {
        tracing::warn!(
            error,
            "can't lift the server's client-output-buffer-limit for replicas, so a large value or script may disconnect \
             all clients: allow the proxy's user CONFIG SET, or set `client-output-buffer-limit replica 0 0 0` yourself"
        );
    }
    Ok(())
}

/// Whether `limits` sets no limit for replicas. An example of `limits` is `normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608
/// 60`.
fn replicas_are_unlimited(limits: &str) -> bool {
    let words: Vec<&str> = limits.split_whitespace().collect();
    let mut classes = words.as_chunks::<4>().0.iter();
    classes.any(|class| matches!(class, ["slave" | "replica", "0", "0", _]))
}

/// A connection on which the master sends its stream.
pub struct Link {
    env: Env,
    conn: Box<dyn Conn>,
    /// Stream bytes that arrived with the handshake's reply.
    buffered: BytesMut,
    link_info: LinkInfo,
}

impl Link {
    /// Connects and asks for the stream. Returns the link and the master's current replid.
    ///
    /// # Errors
    /// When the server is unreachable, is not the expected master, or can't continue the stream. See [`AttachError`].
    pub async fn attach(env: &Env, target: &Target) -> Result<(Link, ReplId), AttachError> {
        Link::attach_after(env, target, false).await
    }

    /// Works like [`Link::attach`]. If the server itself `has_closed` the last link, a silent address means that the server is gone.
    pub(super) async fn attach_after(
        env: &Env,
        target: &Target,
        has_closed: bool,
    ) -> Result<(Link, ReplId), AttachError> {
        let attaching = async {
            let (mut control, link_info) = connect_and_check_identity(env, target, has_closed).await?;
            remove_replica_output_limit(&mut control)
                .await
                .map_err(unreachable)?;
            let (conn, buffered) = control.into_conn().map_err(unreachable)?;
            let mut link = Link {
                env: env.clone(),
                conn,
                buffered,
                link_info,
            };
            let replid = link.psync(target).await?;
            Ok((link, replid))
        };
        env.timeout(ATTACH_DEADLINE, attaching)
            .await
            .map_err(unreachable)?
    }

    /// Returns how long the master accepts writes without an ACK, or `None` if it has no limit. The value is read once per link, since
    /// clients can't change it.
    pub fn patience(&self) -> Option<Duration> {
        self.link_info.max_lag
    }

    /// Returns the connection as the server sees it.
    pub(super) fn own_connection(&self) -> Option<OwnConnection> {
        self.link_info.connection.clone()
    }

    async fn psync(&mut self, target: &Target) -> Result<ReplId, AttachError> {
        let identity = ReplicaIdentity {
            auth: None,
            listening_port: target.listening_port,
            version: None,
            rdb_only: false,
        };
        let mut out = BytesMut::new();
        let mut handshake = ReplicaHandshake::start(identity, target.under, target.from, &mut out);
        let outcome = loop {
            self.conn.write_all(&out).await.map_err(unreachable)?;
            out.clear();
            let read = self.conn.read_buf(&mut self.buffered).await;
            if read.map_err(unreachable)? == 0 {
                return Err(unreachable("it closed the connection"));
            }
            if handshake.awaits_psync() && self.buffered.first() == Some(&b'\n') {
                let why = format!(
                    "the server's replication backlog no longer has the bytes after offset {}",
                    target.from
                );
                return Err(AttachError::NotContinued(why));
            }
            let fed = handshake.feed(&mut self.buffered, &mut out);
            if let Some(outcome) = fed.map_err(unreachable)? {
                break outcome;
            }
        };
        match outcome {
            HandshakeOutcome::Continue { replid } => Ok(replid.unwrap_or(target.under)),
            HandshakeOutcome::FullResync { replid, offset } => Err(AttachError::NotContinued(format!(
                "the server can't continue from offset {} of replid {}, and offered a full sync of {replid} at {offset}",
                target.from, target.under
            ))),
            HandshakeOutcome::Retry(why) => Err(AttachError::NotNow(why)),
            HandshakeOutcome::Refused(why) => Err(AttachError::NotContinued(why)),
        }
    }

    /// Appends the master's next bytes to `into`, up to the spare capacity of `into`. Returns the number of bytes, or 0 when the link is
    /// closed. This function is cancel-safe.
    ///
    /// # Errors
    /// When the read fails.
    pub async fn read(&mut self, into: &mut BytesMut) -> io::Result<usize> {
        if self.buffered.is_empty() {
            return self.conn.read_buf(into).await;
        }
        let buffered = std::mem::take(&mut self.buffered);
        into.extend_from_slice(&buffered);
        Ok(buffered.len())
    }

    /// Puts back bytes that were read but not used.
    pub(crate) fn put_back(&mut self, bytes: BytesMut) {
        debug_assert!(self.buffered.is_empty(), "unread bytes would get out of order");
        self.buffered = bytes;
    }

    /// Acknowledges the stream up to `committed`, which MUST NOT be past the committed end (H12).
    ///
    /// # Errors
    /// When the write fails or times out.
    pub async fn ack(&mut self, committed: Offset) -> io::Result<()> {
        let mut out = BytesMut::new();
        ack_command(committed, &mut out);
        self.env
            .timeout(WRITE_DEADLINE, self.conn.write_all(&out))
            .await
            .map_err(io::Error::other)?
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replica_output_limit_is_distinguished_from_other_classes() {
        for (limits, is_unlimited) in [
            ("normal 0 0 0 slave 0 0 0 pubsub 1 1 1", true),
            ("normal 0 0 0 replica 0 0 60 pubsub 1 1 1", true),
            ("normal 0 0 0 slave 268435456 67108864 60 pubsub 1 1 1", false),
            ("normal 0 0 0 slave 0 67108864 60 pubsub 0 0 0", false),
            ("", false),
        ] {
            assert_eq!(replicas_are_unlimited(limits), is_unlimited, "{limits}");
        }
    }
}
