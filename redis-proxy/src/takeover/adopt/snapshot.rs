//! Downloads a snapshot of the running server's dataset into a file. The snapshot corresponds to one replication offset.
//!
//! The connection asks for the RDB only. The server therefore buffers no replication stream for this connection, and no output buffer limit
//! can abort a long transfer. An adoption that overruns the backlog asks for the stream too, and never reads it.

use super::AdoptError;
use crate::session::upstream::{Control, OWN, Upstream};
use redoubt_env::files::File;
use redoubt_env::{Env, PartialFile};
use redoubt_rdb::{CheckedRdb, Summary};
use redoubt_resp::info::{parse_info, parse_server};
use redoubt_resp::psync::{HandshakeOutcome, ReplicaIdentity};
use redoubt_resp_client::Connection;
use redoubt_types::{Offset, ReplId, RunId};
use std::future::ready;
use std::io::IoSlice;
use std::time::Duration;

/// How long the server may take to reply with the snapshot's offset. Before it replies, the server waits for other replicas that want an
/// RDB, and for any running child process to end.
const REPLY_DEADLINE: Duration = Duration::from_secs(120);
/// The longest time that the server may send nothing during the transfer of the RDB.
const SILENCE_MAX: Duration = Duration::from_secs(60);
/// The size of one read.
const READ_BYTES: usize = 256 * 1024;
/// The size of a write that another thread makes.
const WRITE_BYTES: usize = 1024 * 1024;

/// A connection on which the server has announced an RDB.
pub(crate) struct Snapshot {
    env: Env,
    conn: Connection,
    /// The dataset's replid.
    pub(super) replid: ReplId,
    /// The dataset's offset.
    pub(super) at: Offset,
    /// The number of keys just before the snapshot.
    keys: u64,
}

fn failed(reason: impl std::fmt::Display) -> AdoptError {
    AdoptError::Snapshot(reason.to_string())
}

impl Snapshot {
    /// Asks the server for its dataset. The request fails if the server is no longer the process with `run_id`.
    pub(crate) async fn request(env: &Env, upstream: &Upstream, run_id: RunId) -> Result<Self, AdoptError> {
        Snapshot::request_as(env, upstream, run_id, true).await
    }

    /// Like [`Snapshot::request`], but the server keeps its whole stream from the snapshot's offset on, until the transfer has ended.
    pub(super) async fn request_with_stream(
        env: &Env,
        upstream: &Upstream,
        run_id: RunId,
    ) -> Result<Self, AdoptError> {
        Snapshot::request_as(env, upstream, run_id, false).await
    }

    async fn request_as(
        env: &Env,
        upstream: &Upstream,
        run_id: RunId,
        rdb_only: bool,
    ) -> Result<Self, AdoptError> {
        let mut control = Control::connect(env, upstream, SILENCE_MAX)
            .await
            .map_err(failed)?;
        let info = control
            .call(&[b"INFO", b"server", b"keyspace", OWN], SILENCE_MAX)
            .await
            .map_err(failed)?;
        let server = parse_server(info.as_bytes().unwrap_or_default()).map_err(failed)?;
        if server.run_id != run_id {
            let why = format!(
                "the server has restarted: its run_id is {} now, it was {run_id}",
                server.run_id
            );
            return Err(failed(why));
        }
        let (conn, input) = control.into_conn().map_err(failed)?;
        let mut conn = Connection::new(conn, READ_BYTES);
        conn.input = input;
        // No server knows a random replid, so every server replies with a full sync.
        let position = (ReplId::from_random(env.random_bytes()), Offset::ZERO);
        let identity = ReplicaIdentity {
            auth: None,
            listening_port: 0,
            version: server.announced_version(),
            rdb_only,
        };
        let handshake = conn.psync(env, identity, position, || REPLY_DEADLINE);
        let outcome = env.timeout(REPLY_DEADLINE, handshake).await.map_err(failed)?;
        match outcome.map_err(failed)? {
            HandshakeOutcome::FullResync { replid, offset } => Ok(Snapshot {
                env: env.clone(),
                conn,
                replid,
                at: offset,
                keys: parse_info(info.as_bytes().unwrap_or_default()).keys(),
            }),
            HandshakeOutcome::Continue { .. } => Err(failed(
                "the server answered PSYNC with CONTINUE instead of an RDB file",
            )),
            HandshakeOutcome::Retry(why) | HandshakeOutcome::Refused(why) => Err(failed(why)),
        }
    }

    /// Writes the RDB to the empty `file`, and reports the byte count to `progress`. Returns the RDB's summary and checksum. The writes
    /// block, so only a command may use this function.
    pub(crate) async fn write_to(
        self,
        file: &dyn File,
        mut progress: impl FnMut(u64),
    ) -> Result<(Summary, u64), AdoptError> {
        let write = |chunk: Vec<u8>, at: u64| {
            let written = file.write_at(&[IoSlice::new(&chunk)], at);
            let reported = written.map(|()| progress(at + chunk.len() as u64));
            ready(reported.map_err(AdoptError::Spool))
        };
        self.download(0, write).await
    }

    /// Writes the RDB to the empty `part`, without blocking the caller's thread.
    pub(crate) async fn save_to(self, part: &PartialFile) -> Result<(), AdoptError> {
        let write = move |chunk: Vec<u8>, at: u64| async move {
            part.write_at(chunk, at).await.map_err(AdoptError::Spool)
        };
        self.download(WRITE_BYTES, write).await.map(drop)
    }

    async fn download<F: Future<Output = Result<(), AdoptError>>>(
        mut self,
        chunk_bytes_min: usize,
        write: impl FnMut(Vec<u8>, u64) -> F,
    ) -> Result<(Summary, u64), AdoptError> {
        let download = self
            .conn
            .download(&self.env, SILENCE_MAX, chunk_bytes_min, failed, write);
        let CheckedRdb {
            mut summary,
            checksum,
            unparsed,
            ..
        } = download.await?;
        if unparsed.is_some() {
            summary.keys = self.keys;
        }
        // Check the replid and offset in the RDB, if it has them.
        let replid = summary.repl_id.unwrap_or(self.replid);
        let at = summary.repl_offset.unwrap_or(self.at);
        if (replid, at) != (self.replid, self.at) {
            return Err(failed(format!(
                "the RDB file is from replid {replid} at offset {at}, but the server announced {} at {}",
                self.replid, self.at
            )));
        }
        Ok((summary, checksum))
    }
}
