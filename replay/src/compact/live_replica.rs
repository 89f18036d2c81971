//! Reads a live server's dataset and offset by requesting its RDB, as a replica would.
//!
//! A stock replica forwards its master's stream unchanged, so it counts the same offsets as the journal. The offset that it sends with its
//! RDB is therefore a journal offset. The server forks once and keeps serving. This module stores the RDB's bytes only on request.
//!
//! The request is `rdb-only`, and this module sends no ACK. So a master never counts the connection as a replica for `WAIT` or
//! `min-replicas-to-write`.

use super::remedy::login_remedy;
use crate::config::{
    LIVE_REPLY_DEADLINE, LIVE_SILENCE_MAX, SERVER_DEADLINE, SERVER_REPLY_BYTES_MAX, TRIAL_DEADLINE,
};
use crate::scratch::RdbContent;
use bytes::Bytes;
use redoubt_env::files::{Mode, remove_if_present};
use redoubt_env::{Elapsed, Env};
use redoubt_rdb::{Sketch, Transfer, TransferError};
use redoubt_resp::psync::{Auth, HandshakeOutcome, ReplicaIdentity};
use redoubt_resp_client::{Connection, Error, Server, ServerError};
use redoubt_types::{Offset, ReplId};
use std::io::{self, IoSlice};
use std::ops::Range;
use std::path::Path;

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

/// Reads the dataset of the server at `address`. `version` is the version of the scratch server, which is the temporary server whose RDB
/// will be compared with this dataset. The request announces this version, because a Valkey server chooses its RDB format by the version
/// that the requester announces (H24). The RDB is stored at `path`, if there is one.
///
/// # Errors
/// When the server can't be reached, refuses, falls silent or sends an invalid RDB.
pub(super) async fn read(
    env: &Env,
    address: &str,
    auth: Option<Auth>,
    version: Option<String>,
    path: Option<&Path>,
) -> Result<LiveDataset, LiveError> {
    let mut conn = Server::connect(env, address, SERVER_DEADLINE).await?.connection;
    // No server knows this random replid, so the request forces a full sync.
    let unknown_replid = ReplId::from_random(env.random_bytes());
    let identity = ReplicaIdentity {
        auth,
        listening_port: 0,
        version,
        rdb_only: true,
    };
    let full_sync = request_psync(env, &mut conn, identity, (unknown_replid, Offset::ZERO)).await?;
    let (replid, at) = full_sync.ok_or(LiveError::Continues)?;
    let content = read_rdb(env, &mut conn, path).await?;
    Ok(LiveDataset { replid, at, content })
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

/// Logs in to the server at `address`, as [`read`] would, but asks for no data. With `tries_all_rights`, it also tries whether the server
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
    let server = Server::connect(env, address, TRIAL_DEADLINE).await?;
    let mut server = server.with_reply_limit(SERVER_REPLY_BYTES_MAX);
    if let Some(Auth { user, password }) = &auth {
        server.log_in(user.as_deref(), password).await?;
    }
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

async fn read_rdb(env: &Env, conn: &mut Connection, path: Option<&Path>) -> Result<RdbContent, LiveError> {
    // The file may hold the RDB of a server that was tried before.
    let create =
        |path| remove_if_present(&**env.files(), path).and_then(|_| env.files().open(path, Mode::CreateNew));
    let (file, mut written) = (path.map(create).transpose().map_err(LiveError::Store)?, 0);
    let (mut transfer, mut sketch) = (Transfer::default(), Sketch::default());
    // Before the RDB's header, the server can send newlines for any length of time. The limit on silence would never end that wait, so
    // the wait needs its own deadline. The server sends the newlines while it waits for another child process to end, and while it
    // starts its own fork.
    let until = env.now().plus(LIVE_REPLY_DEADLINE);
    while !transfer.is_whole() {
        let within = match transfer.has_begun() {
            true => LIVE_SILENCE_MAX,
            false => until.since(env.now()).min(LIVE_SILENCE_MAX),
        };
        let bytes = conn.rdb_bytes(env, &mut transfer, within, |key| sketch.add(key));
        let bytes = bytes.await?;
        if let Some(file) = file.as_ref().filter(|_| !bytes.is_empty()) {
            file.write_at(&[IoSlice::new(&bytes)], written)
                .map_err(LiveError::Store)?;
            written += bytes.len() as u64;
        }
    }
    Ok(RdbContent::new(transfer.finish_checked()?, sketch, path))
}
