//! Reads a live server's dataset and offset by requesting its RDB, as a replica would.
//!
//! A stock replica forwards its master's stream unchanged, so it counts the same offsets as the journal. The offset that it sends with its
//! RDB is therefore a journal offset. The server forks once and keeps serving. This module stores the RDB's bytes only on request.
//!
//! The request is `rdb-only`, and this module sends no ACK. So a master never counts the connection as a replica for `WAIT` or
//! `min-replicas-to-write`.

use super::remedy::login_remedy;
use crate::config::{
    LIVE_REPLY_DEADLINE, LIVE_SILENCE_MAX, RDB_CHUNK_BYTES, RDB_CHUNKS_AHEAD, RDB_READ_BYTES,
    SERVER_DEADLINE, SERVER_REPLY_BYTES_MAX, TRIAL_DEADLINE,
};
use crate::scratch::RdbContent;
use bytes::{Buf, Bytes};
use redoubt_env::files::{Mode, if_found};
use redoubt_env::{Elapsed, Env, blocking};
use redoubt_rdb::{Sketch, Transfer, TransferError};
use redoubt_resp::info::InfoError;
use redoubt_resp::psync::{Auth, HandshakeOutcome, ReplicaIdentity};
use redoubt_resp_client::{Connection, Error, Server, ServerError};
use redoubt_types::{Offset, ReplId};
use std::convert::Infallible;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;
use std::sync::{Arc, mpsc};
use std::time::Duration;
use tokio::sync::{OwnedSemaphorePermit, Semaphore, oneshot};

/// The dataset of a live server, and its position.
#[derive(Clone, Debug)]
pub(super) struct LiveDataset {
    /// The replid that the server named.
    pub(super) replid: ReplId,
    /// The RDB holds exactly the effects before this offset.
    pub(super) at: Offset,
    pub(super) content: RdbContent,
}

/// Why a live server could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum LiveError {
    #[error("the server can't be reached: {0}")]
    Io(#[from] io::Error),
    #[error("the server did not answer: {0}")]
    Silent(#[from] Elapsed),
    #[error("{0}")]
    Protocol(Error),
    #[error("{0}")]
    Info(#[from] InfoError),
    #[error("the server refused the request: {0}")]
    Refused(String),
    #[error(
        "the server refused the request: the server's replication backlog does not reach back to offset {0}"
    )]
    Overrun(Offset),
    #[error("the server answered with a partial resync instead of sending its RDB")]
    Continues,
    #[error("{0}")]
    Transfer(#[from] TransferError),
    #[error("the server's RDB can't be stored in --compact-dir: {0}")]
    Store(io::Error),
    #[error("the scratch server can't load the server's RDB, which has the later version {0}")]
    Newer(u32),
}

impl From<Error> for LiveError {
    fn from(error: Error) -> Self {
        match error {
            Error::Io(error) => error.into(),
            Error::Silent(elapsed) => elapsed.into(),
            other => LiveError::Protocol(other),
        }
    }
}

impl From<ServerError> for LiveError {
    fn from(error: ServerError) -> Self {
        match error {
            ServerError::LoginRefused(reply) | ServerError::Refused { reply, .. } => {
                LiveError::Refused(reply)
            }
            ServerError::Silent { deadline, .. } => Elapsed(deadline).into(),
            ServerError::Broken { cause, .. } => cause.into(),
            other => LiveError::Io(other.into()),
        }
    }
}

/// A server that has forked, and sends its RDB.
pub(super) struct Forked {
    env: Env,
    conn: Connection,
    /// The replid that the server named.
    pub(super) replid: ReplId,
    /// The RDB holds exactly the effects before this offset.
    pub(super) at: Offset,
}

/// Asks the server at `address` for its RDB. `version` is the version of the server whose RDB will be compared with this one. The request
/// announces this version, because a Valkey server chooses its RDB format by the version that the requester announces (H24).
///
/// # Errors
/// When the server can't be reached, refuses or falls silent.
pub(super) async fn fork(
    env: Env,
    address: &str,
    auth: Option<Auth>,
    version: Option<String>,
) -> Result<Forked, LiveError> {
    let mut conn = Server::connect(&env, address, SERVER_DEADLINE).await?.connection;
    // No server knows this random replid, so the request forces a full sync.
    let unknown_replid = ReplId::from_random(env.random_bytes());
    let identity = ReplicaIdentity {
        auth,
        listening_port: 0,
        version,
        rdb_only: true,
    };
    let full_sync = request_psync(&env, &mut conn, identity, (unknown_replid, Offset::ZERO)).await?;
    let (replid, at) = full_sync.ok_or(LiveError::Continues)?;
    Ok(Forked {
        env,
        conn,
        replid,
        at,
    })
}

impl Forked {
    /// Reads the RDB, and stores it at `path` if there is one. A thread does that work, so that it does not delay the replicas' links.
    ///
    /// # Errors
    /// When the server falls silent or sends an invalid RDB.
    pub(super) async fn read(mut self, path: Option<&Path>) -> Result<LiveDataset, LiveError> {
        let ((chunks, received), (done, mut content)) = (mpsc::channel(), oneshot::channel());
        let (env, path) = (self.env.clone(), path.map(Path::to_owned));
        self.env.spawn_thread("rdb-read", move || {
            // The receiver is gone if the compaction was cancelled.
            let _unwanted = done.send(parse_rdb(&env, &received, path.as_deref()));
        })?;
        let (parsed, broken) = tokio::select! {
            biased;
            parsed = &mut content => (parsed, None),
            // The server may close the connection right after the RDB.
            Err(broken) = self.receive(chunks) => (content.await, Some(broken)),
        };
        let parsed = parsed.map_err(|_| io::Error::other("reading the RDB crashed, which is a bug"))??;
        Ok(LiveDataset {
            replid: self.replid,
            at: self.at,
            content: parsed.ok_or_else(|| broken.unwrap_or(Error::Closed.into()))?,
        })
    }

    /// Passes the server's bytes on, until the connection fails.
    async fn receive(&mut self, chunks: mpsc::Sender<Chunk>) -> Result<Infallible, LiveError> {
        let (env, conn) = (&self.env, &mut self.conn);
        let places = Arc::new(Semaphore::new(RDB_CHUNKS_AHEAD));
        // Before the RDB's header, the server can send newlines for any length of time. The limit on silence would never end that wait, so
        // the wait needs its own deadline. The server sends the newlines while it waits for another child process to end, and while it
        // starts its own fork.
        let mut begins_by = Some(env.now().plus(LIVE_REPLY_DEADLINE));
        loop {
            begins_by.take_if(|_| conn.input.iter().any(|byte| *byte != b'\n'));
            let place = Arc::clone(&places).acquire_owned().await;
            let chunk = (conn.input.split().freeze(), place.map_err(io::Error::other)?);
            chunks.send(chunk).map_err(|_| Error::Closed)?;
            if conn.input.capacity() < RDB_READ_BYTES {
                conn.input.reserve(RDB_CHUNK_BYTES);
            }
            let left = begins_by.map_or(Duration::MAX, |until| until.since(env.now()));
            env.timeout(left.min(LIVE_SILENCE_MAX), conn.receive()).await??;
        }
    }
}

/// Reads the bytes `range` of the stream `replid` from the backlog of the master at `address`.
///
/// # Errors
/// When the master can't be reached, refuses or falls silent, or its backlog lacks the range.
pub(super) async fn stream(
    env: &Env,
    address: &str,
    auth: Option<Auth>,
    (replid, range): (ReplId, Range<Offset>),
) -> Result<Bytes, LiveError> {
    let mut conn = Server::connect(env, address, SERVER_DEADLINE).await?.connection;
    let identity = ReplicaIdentity {
        auth,
        listening_port: 0,
        version: None,
        rdb_only: false,
    };
    let (from, len) = (range.start, (range.end.get() - range.start.get()) as usize);
    let full_sync = request_psync(env, &mut conn, identity, (replid, from)).await?;
    if full_sync.is_some() {
        return Err(LiveError::Overrun(from));
    }
    while conn.input.len() < len {
        env.timeout(LIVE_SILENCE_MAX, conn.receive()).await??;
    }
    Ok(conn.input.split_to(len).freeze())
}

/// Connects to the server at `address`, for calls that it answers at once.
pub(super) async fn log_in(env: &Env, address: &str, auth: Option<Auth>) -> Result<Server, LiveError> {
    let server = Server::connect(env, address, TRIAL_DEADLINE).await?;
    let mut server = server.with_reply_limit(SERVER_REPLY_BYTES_MAX);
    if let Some(Auth { user, password }) = &auth {
        server.log_in(user.as_deref(), password).await?;
    }
    Ok(server)
}

/// Logs in to the server at `address`, as [`fork`] would, but asks for no data. With `tries_all_rights`, it also tries whether the server
/// permits PING and PSYNC.
///
/// # Errors
/// When the server can't be reached, refuses or stays silent.
pub(super) async fn try_login(
    env: &Env,
    address: &str,
    auth: Option<Auth>,
    tries_all_rights: bool,
) -> Result<(), LiveError> {
    let mut server = log_in(env, address, auth).await?;
    server.call(&["REPLCONF", "capa", "eof"]).await?;
    if !tries_all_rights {
        return Ok(());
    }
    // A server checks the right first. It then refuses this PSYNC without a log line, because the reply to PING is still pending. If
    // the two commands arrive apart, it refuses the invalid offset.
    let replies = server
        .call_all(&[&[b"PING"], &[b"PSYNC", b"?", b"trial"]])
        .await?;
    let psync_error = replies[1]
        .as_error()
        .filter(|why| login_remedy(why, None).is_some());
    match replies[0].as_error().or(psync_error) {
        Some(why) => Err(LiveError::Refused(why.to_owned())),
        None => Ok(()),
    }
}

/// Asks for the stream after offset `from`. Returns `None` if the server continues from there. If the server starts a full sync instead,
/// returns the replid and offset of its RDB.
async fn request_psync(
    env: &Env,
    conn: &mut Connection,
    identity: ReplicaIdentity,
    (replid, from): (ReplId, Offset),
) -> Result<Option<(ReplId, Offset)>, LiveError> {
    let until = env.now().plus(LIVE_REPLY_DEADLINE);
    let within = || until.since(env.now()).min(LIVE_SILENCE_MAX);
    match conn.psync(env, identity, (replid, from), within).await? {
        HandshakeOutcome::FullResync { replid, offset } => Ok(Some((replid, offset))),
        HandshakeOutcome::Continue { replid: Some(other) } if other != replid => Err(LiveError::Refused(
            format!("the server's replid has changed to {other} during the compaction"),
        )),
        HandshakeOutcome::Continue { .. } => Ok(None),
        HandshakeOutcome::Retry(why) | HandshakeOutcome::Refused(why) => Err(LiveError::Refused(why)),
    }
}

/// Bytes of a transfer, and their place in the queue.
type Chunk = (Bytes, OwnedSemaphorePermit);

/// Returns `None` if the chunks end before the RDB.
fn parse_rdb(
    env: &Env,
    chunks: &mpsc::Receiver<Chunk>,
    path: Option<&Path>,
) -> Result<Option<RdbContent>, LiveError> {
    // The file may hold the RDB of a server that was tried before.
    let create =
        |path| if_found(env.files().remove_large(path)).and_then(|_| env.files().open(path, Mode::CreateNew));
    let (file, mut written) = (path.map(create).transpose().map_err(LiveError::Store)?, 0);
    let (mut transfer, mut sketch, mut input) = (Transfer::default(), Sketch::default(), Bytes::new());
    while !transfer.is_whole() {
        let taken = transfer.feed_with(&input, |key| sketch.add(key))?;
        if let Some(file) = file.as_ref().filter(|_| !taken.rdb.is_empty()) {
            let bytes = &input[taken.rdb];
            (file.write_at(&[IoSlice::new(bytes)], written)).map_err(LiveError::Store)?;
            written += bytes.len() as u64;
        }
        input.advance(taken.used);
        if taken.used == 0 && !transfer.is_whole() {
            let Some((more, _place)) = blocking::receive(chunks) else {
                return Ok(None);
            };
            input = if input.is_empty() {
                more
            } else {
                [input, more].concat().into()
            };
        }
    }
    Ok(Some(RdbContent::new(transfer.finish_checked()?, sketch, path)))
}
