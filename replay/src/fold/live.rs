//! Reads a live server's dataset and offset by requesting its RDB, as a replica would.
//!
//! A stock replica passes on its master's stream, so the offset that it names with its RDB is a journal offset. The server forks once and
//! keeps serving. Only a summary of the RDB is kept, not its bytes.
//!
//! The request is `rdb-only` and acknowledges nothing. So a master never counts it for `WAIT` or `min-replicas-to-write`.

use crate::config::{LIVE_ANSWER_DEADLINE, LIVE_SILENCE_MAX, RDB_READ_BYTES, SERVER_DEADLINE};
use crate::scratch::Content;
use bytes::{Buf, Bytes, BytesMut};
use redoubt_env::net::Conn;
use redoubt_env::{Elapsed, Env};
use redoubt_rdb::{Sketch, Transfer, TransferError};
use redoubt_resp::psync::{Auth, HandshakeOutcome, MasterAnswerError, ReplicaHandshake, ReplicaIdentity};
use redoubt_types::{Offset, ReplId};
use std::io;
use std::ops::Range;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

/// The dataset of a live server, and its position.
#[derive(Clone, Debug)]
pub(super) struct Live {
    /// The replid that the server named.
    pub(super) replid: ReplId,
    /// The RDB holds exactly the effects before this offset.
    pub(super) at: Offset,
    pub(super) content: Content,
}

/// Why a live server could not be read.
#[derive(Debug, thiserror::Error)]
pub(super) enum LiveError {
    #[error("it can't be reached: {0}")]
    Io(#[from] io::Error),
    #[error("it was silent: {0}")]
    Silent(#[from] Elapsed),
    #[error("it closed the connection")]
    Closed,
    #[error("{0}")]
    Handshake(#[from] MasterAnswerError),
    #[error("it says: {0}")]
    Refused(String),
    #[error("it continues the stream instead of sending its RDB")]
    Continues,
    #[error("{0}")]
    Transfer(#[from] TransferError),
}

struct Link {
    env: Env,
    conn: Box<dyn Conn>,
    input: BytesMut,
}

/// Reads the dataset of the server at `address`. `version` is that of the scratch server, because a Valkey chooses its RDB format by the
/// version that the requester announces (H24).
///
/// # Errors
/// When the server can't be reached, refuses, falls silent or sends an invalid RDB.
pub(super) async fn read(
    env: &Env,
    address: &str,
    auth: Option<Auth>,
    version: Option<String>,
) -> Result<Live, LiveError> {
    let mut link = Link::connect(env, address).await?;
    // No server knows this random replid, so the request forces a full sync.
    let stranger = ReplId::from_random(env.random_bytes());
    let identity = ReplicaIdentity {
        auth,
        listening_port: 0,
        version,
        rdb_only: true,
    };
    let (replid, at) = link
        .ask(identity, stranger, Offset::ZERO)
        .await?
        .ok_or(LiveError::Continues)?;
    let content = link.rdb().await?;
    Ok(Live { replid, at, content })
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
    let mut link = Link::connect(env, address).await?;
    let identity = ReplicaIdentity {
        auth,
        listening_port: 0,
        version: None,
        rdb_only: false,
    };
    let (from, len) = (range.start, (range.end.get() - range.start.get()) as usize);
    if link.ask(identity, replid, from).await?.is_some() {
        return Err(LiveError::Refused(format!(
            "its backlog does not reach back to {from}"
        )));
    }
    while link.input.len() < len {
        link.more(LIVE_SILENCE_MAX).await?;
    }
    Ok(link.input.split_to(len).freeze())
}

impl Link {
    async fn connect(env: &Env, address: &str) -> Result<Self, LiveError> {
        let connecting = env.timeout(SERVER_DEADLINE, env.net().connect(address)).await;
        Ok(Link {
            env: env.clone(),
            conn: connecting??,
            input: BytesMut::new(),
        })
    }

    async fn more(&mut self, within: std::time::Duration) -> Result<(), LiveError> {
        self.input.reserve(RDB_READ_BYTES);
        let read = self.conn.read_buf(&mut self.input);
        match self.env.timeout(within, read).await?? {
            0 => Err(LiveError::Closed),
            _ => Ok(()),
        }
    }

    /// Asks for the stream after `held`. Returns the replid and offset of the RDB that the server sends instead, if it does.
    async fn ask(
        &mut self,
        identity: ReplicaIdentity,
        replid: ReplId,
        held: Offset,
    ) -> Result<Option<(ReplId, Offset)>, LiveError> {
        let mut out = BytesMut::new();
        let mut handshake = ReplicaHandshake::start(identity, replid, held, &mut out);
        let until = self.env.now().plus(LIVE_ANSWER_DEADLINE);
        loop {
            self.conn.write_all(&out).await?;
            out.clear();
            match handshake.feed(&mut self.input, &mut out)? {
                Some(HandshakeOutcome::FullResync { replid, offset }) => return Ok(Some((replid, offset))),
                Some(HandshakeOutcome::Continue { replid: Some(other) }) if other != replid => {
                    return Err(LiveError::Refused(format!(
                        "it continues under the replid {other}"
                    )));
                }
                Some(HandshakeOutcome::Continue { .. }) => return Ok(None),
                Some(HandshakeOutcome::Retry(why) | HandshakeOutcome::Refused(why)) => {
                    return Err(LiveError::Refused(why));
                }
                None if out.is_empty() => {
                    // The server sends newlines until it can reply.
                    let left = until.since(self.env.now());
                    self.more(left.min(LIVE_SILENCE_MAX)).await?;
                }
                None => {}
            }
        }
    }

    async fn rdb(&mut self) -> Result<Content, LiveError> {
        let (mut transfer, mut sketch) = (Transfer::default(), Sketch::default());
        // Before the header, the server can send newlines for any length of time: it must fork, and may first wait for another child
        // process.
        let until = self.env.now().plus(LIVE_ANSWER_DEADLINE);
        while !transfer.is_whole() {
            if self.input.is_empty() {
                let within = match transfer.has_begun() {
                    true => LIVE_SILENCE_MAX,
                    false => until.since(self.env.now()).min(LIVE_SILENCE_MAX),
                };
                self.more(within).await?;
            }
            let taken = transfer.feed_with(&self.input, |key| sketch.add(key))?;
            self.input.advance(taken.used);
        }
        let (summary, checksum) = transfer.finish()?;
        Ok(Content {
            summary,
            checksum,
            sketch,
        })
    }
}
