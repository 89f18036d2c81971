//! Asks a scratch server what an RDB file holds. Only a server can read a file with a type that the parser does not know.
//!
//! The server is a replica without a master, because a master would delete the expired keys. A replica hides them only from most commands.

use super::{Process, Scratch, ScratchError};
use crate::config::{SCRATCH_SAVE_DEADLINE, ScratchConfig};
use crate::server::{ServerError, unexpected};
use bytes::Bytes;
use redoubt_env::Env;
use redoubt_resp::info::parse_info;
use redoubt_resp::reply::Value;
use redoubt_resp_client::Server;
use redoubt_types::Db;
use std::path::Path;

/// Nothing can listen at port 0. Only this process's user reaches the server's socket.
const ARGUMENTS: &[&str] = &["--replicaof", "127.0.0.1", "0", "--enable-debug-command", "yes"];
/// About this many keys make one batch. The values of a whole batch may be in memory at once.
const KEYS_AT_ONCE: &str = "100";

/// A scratch server that has loaded a file.
pub(crate) struct LoadedRdb {
    process: Process,
    server: Server,
    /// The databases that [`LoadedRdb::next_keys`] has not finished. It scans the last one.
    unscanned: Vec<Db>,
    cursor: Option<Bytes>,
}

impl LoadedRdb {
    /// Starts a server from the file `rdb`, which must be below the directory of `config`.
    pub(crate) async fn open(env: &Env, config: &ScratchConfig, rdb: &Path) -> Result<Self, ScratchError> {
        let Scratch { process, server, .. } = Scratch::load_with(env, config, Some(rdb), ARGUMENTS).await?;
        let mut server = server.without_limits(SCRATCH_SAVE_DEADLINE);
        let keyspace = server.info(&["keyspace"]).await.map_err(ServerError::from)?;
        Ok(LoadedRdb {
            process,
            server,
            unscanned: Vec::from_iter(parse_info(&keyspace).keys_by_db().map(|(db, _)| db)),
            cursor: None,
        })
    }

    /// Ends the server, and waits until its memory is free.
    pub(crate) async fn close(mut self) {
        self.process.child.kill().await;
    }

    /// Returns the server's digest of all keys, including the expired ones.
    pub(super) async fn digest(&mut self) -> Result<Value, ServerError> {
        Ok(self.server.call(&["DEBUG", "DIGEST"]).await?)
    }

    /// Returns the code of the function libraries, sorted.
    pub(crate) async fn libraries(&mut self) -> Result<Vec<Vec<u8>>, ServerError> {
        let reply = self.server.call(&["FUNCTION", "LIST", "WITHCODE"]).await?;
        let code = |library: &Value| Some(library.field("library_code")?.as_bytes()?.to_vec());
        let codes: Option<Vec<_>> = reply.as_array().and_then(|all| all.iter().map(code).collect());
        let mut codes = codes.ok_or_else(|| unexpected("FUNCTION LIST"))?;
        codes.sort();
        Ok(codes)
    }

    /// Returns the next keys that have not expired, and selects their database. Returns `None` after the last batch.
    pub(crate) async fn next_keys(&mut self) -> Result<Option<(Db, Vec<Bytes>)>, ServerError> {
        let Some(&db) = self.unscanned.last() else {
            return Ok(None);
        };
        if self.cursor.is_none() {
            self.server.call(&["SELECT", &db.get().to_string()]).await?;
        }
        let cursor = self.cursor.take().unwrap_or(Bytes::from_static(b"0"));
        let scan = [&b"SCAN"[..], &cursor, b"COUNT", KEYS_AT_ONCE.as_bytes()];
        let reply = self.server.call(&scan).await?;
        let Some([Value::Bulk(next), Value::Array(keys)]) = reply.as_array() else {
            return Err(unexpected("SCAN").into());
        };
        match &next[..] {
            b"0" => drop(self.unscanned.pop()),
            _ => self.cursor = Some(next.clone()),
        }
        let keys = keys
            .iter()
            .filter_map(Value::as_bytes)
            .map(Bytes::copy_from_slice);
        Ok(Some((db, keys.collect())))
    }

    /// Sends `command` with each of `keys`, and returns the replies. The keys must be in the database of the last batch, or else in database 0.
    pub(crate) async fn call_each(
        &mut self,
        command: &str,
        keys: &[Bytes],
    ) -> Result<Vec<Value>, ServerError> {
        let words = || command.split(' ').map(str::as_bytes);
        let commands = Vec::from_iter(keys.iter().map(|key| Vec::from_iter(words().chain([&key[..]]))));
        let commands = Vec::from_iter(commands.iter().map(Vec::as_slice));
        let replies = self.server.call_all(&commands).await?;
        match replies.iter().find_map(Value::as_error) {
            Some(error) => Err(ServerError::Unexpected(format!(
                "the server refuses {command}: {error}"
            ))),
            None => Ok(replies),
        }
    }
}
