//! Advances a scratch server beyond the journal's tail, to the offset of a master's RDB. A scratch server is a temporary server that the
//! replay runs to make a base (an RDB snapshot of the journal).
//!
//! A new base is checked against a live server's data at the same offset. That check needs an extra step when the journal is out of space.
//! Such a journal commits nothing until it has a new base, and the master has always executed at least one write that is not committed. So
//! no live server is at a committed offset, where its data could be compared with the new base. The scratch server therefore saves twice.
//! First it saves the base at the tail. Then it gets the master's uncommitted bytes and saves a second RDB. The only use of the second RDB
//! is the comparison with the master's RDB (H19).

use super::content::{self, RdbContent};
use super::{Scratch, ScratchError};
use crate::config::{FEED_POLL_EVERY, FEED_STALL_MAX, SCRATCH_SAVE_DEADLINE};
use crate::feed::Feed;
use crate::master::handshake;
use bytes::BytesMut;
use redoubt_env::Env;
use redoubt_env::net::{Conn, Listener};
use redoubt_resp::psync::PsyncAnswer;
use redoubt_types::{Offset, ReplId};
use std::io;
use std::ops::Range;
use tokio::io::AsyncWriteExt;

/// The temporary name of the base while the server saves again.
const SAVED_BASE: &str = "base.rdb";
/// The name of the second RDB.
const AHEAD: &str = "ahead.rdb";

impl Scratch {
    /// Sends `stream` to the server, and returns the server's content afterwards. `stream` is the part of a master's stream that lies at
    /// the offsets `range`. The server must be at the start of `range`, under `replid`. The RDB that the server saved earlier is kept.
    ///
    /// # Errors
    /// When the server can't be fed, or the second RDB can't be saved or read.
    pub(crate) async fn content_ahead(
        &mut self,
        stream: &[u8],
        replid: ReplId,
        range: Range<Offset>,
    ) -> Result<RdbContent, ScratchError> {
        let dir = &self.process.dir;
        let (env, rdb, saved_base) = (dir.env.clone(), self.rdb(), dir.path.join(SAVED_BASE));
        let (files, server) = (env.files(), &mut self.server);
        files.rename(&rdb, &saved_base).map_err(ScratchError::Ahead)?;
        let listener = env.net().listen("127.0.0.1:0").await;
        let mut listener = listener.map_err(ScratchError::Ahead)?;
        let (address, password) = (listener.local_addr(), Feed::new_password(&env));
        server.set_master_password(&password).await?;
        server.replicate_from(&address).await?;

        let fed = async {
            let mut link = accept_replica(&env, &mut listener, &password).await?;
            let mut reply = BytesMut::new();
            let from = range.start;
            PsyncAnswer::Continue { replid, from }.encode(true, &mut reply);
            link.write_all(&reply).await?;
            link.write_all(stream).await?;
            while server.replication().await.map_err(io::Error::other)?.offset != range.end {
                env.sleep(FEED_POLL_EVERY).await;
            }
            io::Result::Ok(link)
        };
        let fed = env.timeout(FEED_STALL_MAX, fed).await.map_err(io::Error::other);
        let _link = fed.flatten().map_err(ScratchError::Ahead)?;
        server.save(SCRATCH_SAVE_DEADLINE).await?;
        let ahead = rdb.with_file_name(AHEAD);
        files.rename(&rdb, &ahead).map_err(ScratchError::Ahead)?;
        files.rename(&saved_base, &rdb).map_err(ScratchError::Ahead)?;
        Ok(content::read(&env, ahead).await?)
    }
}

/// Returns the first connection that sends `password` and then `PSYNC`.
async fn accept_replica(
    env: &Env,
    listener: &mut Box<dyn Listener>,
    password: &str,
) -> io::Result<Box<dyn Conn>> {
    loop {
        let (mut conn, _) = listener.accept().await?;
        let mut input = BytesMut::new();
        let psync_received = env.timeout(FEED_STALL_MAX / 8, handshake(false, &mut conn, &mut input));
        if matches!(psync_received.await, Ok(Ok((_, shown))) if shown.has_shown(password)) {
            return Ok(conn);
        }
    }
}
