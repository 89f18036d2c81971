//! Sends the *base*, the RDB file from which the journal continues, to a stock replica in a full sync.
//!
//! The last byte of a base is sent only after the checksum of the whole base has matched (H16). So a truncated or damaged base never looks
//! complete to the replica, which discards it and asks again. Only a few chunks are in memory, whatever the base's size.

use super::budget::Share;
use super::link::LinkError;
use crate::config::{BASE_BEGIN_DEADLINE, BASE_CHUNK_DEADLINE, RDB_READ_BYTES, REPLICA_SILENCE_MAX};
use bytes::Bytes;
use redoubt_client::{BaseReader, Client, ClientError};
use redoubt_env::files::Mode;
use redoubt_env::{Env, planted, simulation};
use redoubt_rdb::empty_rdb;
use redoubt_resp::compatibility::ServerCapabilities;
use redoubt_types::{Base, Offset};
use std::path::PathBuf;
use tokio::io::{AsyncWrite, AsyncWriteExt};

/// A full sync makes a replica unreadable for a moment. It must skip this much stream to be worth that.
const SKIPPED_BYTES_MIN: u64 = 64 * 1024 * 1024;

/// The base that a replica gets before the stream.
pub(super) struct FullSync {
    /// The size of the base.
    pub(super) bytes: u64,
    /// The first chunk. Without a `reader`, it is the whole base.
    first: Bytes,
    reader: Option<Reader>,
}

enum Reader {
    Nodes(Box<BaseReader>),
    /// A file that replaces the base's RDB, and the number of bytes that were read.
    File(PathBuf, u64),
}

impl Reader {
    async fn next(&mut self, env: &Env) -> Result<Option<Bytes>, ClientError> {
        let (path, at) = match self {
            Reader::Nodes(reader) => return reader.next().await,
            Reader::File(path, at) => (path, at),
        };
        let from = *at;
        let read = env.on_file_thread(path, move |env, path| {
            let mut chunk = vec![0; RDB_READ_BYTES];
            let len = env.files().open(path, Mode::Read)?.read_at(&mut chunk, from)?;
            chunk.truncate(len);
            Ok(Bytes::from(chunk))
        });
        let chunk = (read.await).map_err(|e| ClientError::Unavailable(format!("{}: {e}", path.display())))?;
        *at += chunk.len() as u64;
        Ok(Some(chunk).filter(|chunk| !chunk.is_empty()))
    }
}

/// Checks that a replica can load `base`, given the `version` that the replica announced. Only Valkey announces a version. Nothing is known
/// about other replicas, so they pass the check.
///
/// # Errors
/// When the replica can't load the base. The message names both versions.
pub(super) fn check_loadable(base: &Base, version: Option<&str>) -> Result<(), String> {
    let Some(replica) = version.and_then(|it| ServerCapabilities::parse(&format!("valkey {it}"))) else {
        return Ok(());
    };
    if planted::on("h24_any_base") || !replica.refuses_rdb(base.rdb_version) {
        return Ok(());
    }
    Err(format!(
        "the journal's base was written by {} as RDB version {}, which this replica ({replica}) can't load: use that \
         product and version, or a newer one",
        base.written_by(),
        base.rdb_version
    ))
}

/// Returns the lowest offset from which a replica should continue. A replica that is further behind, such as a server that has loaded an
/// old RDB file, catches up sooner if it loads `base`.
pub(super) fn continue_from_min(base: &Base) -> Offset {
    let cheaper_than_base = base.bytes.saturating_mul(2).saturating_add(SKIPPED_BYTES_MIN);
    Offset::new(base.at().get().saturating_sub(cheaper_than_base))
}

impl FullSync {
    /// Starts reading `base`, or the `file` of the given size that replaces it. Uses an empty RDB if the journal has no base yet.
    ///
    /// # Errors
    /// When no node sends the first chunk.
    pub(super) async fn begin(
        env: &Env,
        client: &Client,
        base: Option<Base>,
        file: Option<(PathBuf, u64)>,
    ) -> Result<Self, ClientError> {
        let Some(base) = base else {
            let first = Bytes::from_static(empty_rdb());
            return Ok(FullSync {
                bytes: first.len() as u64,
                first,
                reader: None,
            });
        };
        let (mut reader, bytes) = match file {
            Some((path, bytes)) => (Reader::File(path, 0), bytes),
            None => {
                let reader = client.read_base(&base, 0, BASE_CHUNK_DEADLINE);
                (Reader::Nodes(Box::new(reader)), base.bytes)
            }
        };
        let first = env.timeout(BASE_BEGIN_DEADLINE, reader.next(env)).await;
        let first = first.map_err(|e| ClientError::Unavailable(format!("base {}: {e}", base.name)))??;
        Ok(FullSync {
            bytes,
            first: first.unwrap_or_default(),
            reader: Some(reader),
        })
    }

    /// Sends the base's length and then its bytes.
    ///
    /// # Errors
    /// When the base can't be read or the replica stops reading. The replica then lacks the last byte, and the caller must close the
    /// connection.
    pub(super) async fn send(
        self,
        env: &Env,
        share: &Share<'_>,
        writer: &mut (impl AsyncWrite + Unpin),
    ) -> Result<(), LinkError> {
        let FullSync { bytes, first, reader } = self;
        write(env, writer, format!("${bytes}\r\n").as_bytes()).await?;
        let mut chunk = first;
        if let Some(mut reader) = reader {
            // Hold back one chunk: the reader reports a wrong overall checksum only after the last chunk.
            while let Some(next) = reader.next(env).await.map_err(LinkError::Base)? {
                share.write(env, write(env, writer, &chunk)).await?;
                chunk = next;
            }
        }
        simulation::delay_at("the end of a full sync is delayed").await;
        if simulation::injects("a full sync breaks before its end") {
            return Err(LinkError::Closed);
        }
        share.write(env, write(env, writer, &chunk)).await
    }
}

/// Writes `bytes`, and fails if the replica reads nothing for too long. A stock replica that reads nothing for that long is stuck.
async fn write(env: &Env, writer: &mut (impl AsyncWrite + Unpin), mut bytes: &[u8]) -> Result<(), LinkError> {
    while !bytes.is_empty() {
        let written = env.timeout(REPLICA_SILENCE_MAX, writer.write(bytes)).await;
        match written.map_err(|_| LinkError::Silent)?? {
            0 => return Err(LinkError::Closed),
            n => bytes = bytes.get(n..).unwrap_or_default(),
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_types::{BaseName, Chain, Db, ReplId, WallTime};

    #[test]
    fn catches_a_base_that_is_sent_to_any_replica() {
        redoubt_env::planted::assert_catches(
            "h24_a_replica_that_cannot_load_the_base_is_refused",
            "h24_any_base",
        );
    }

    fn base(rdb_version: u32) -> Base {
        Base {
            name: BaseName {
                at: Offset::new(9),
                checksum: 1,
            },
            replid: ReplId::from_random([7; 20]),
            chain: Chain::EMPTY,
            groups: 1,
            db: Db::new(0),
            captured: WallTime::from_ms(0),
            bytes: 18,
            rdb_version,
            server: "redis 7.4.1".to_owned(),
            keys: 1,
            digest: 0,
        }
    }

    #[test]
    fn a_replica_continues_unless_the_base_spares_it_much_stream() {
        const MIB: u64 = 1024 * 1024;
        let lowest = |at: u64, bytes: u64| {
            let mut base = base(11);
            (base.name.at, base.bytes) = (Offset::new(at * MIB), bytes * MIB);
            continue_from_min(&base).get() / MIB
        };
        assert_eq!([lowest(60, 1), lowest(1000, 1), lowest(1000, 500)], [0, 934, 0]);
    }

    #[test]
    fn h24_a_replica_that_cannot_load_the_base_is_refused() {
        for (rdb, version, fits) in [
            (11, Some("8.0.1"), true),
            (12, Some("8.0.1"), false),
            (12, Some("9.1.2"), false),
            (80, Some("8.1.1"), false),
            (80, Some("9.0.0"), true),
            (12, None, true),
            (12, Some("no version"), true),
        ] {
            let found = check_loadable(&base(rdb), version);
            assert_eq!(found.is_ok(), fits, "{rdb} {version:?}");
            if let Err(why) = found {
                assert!(
                    why.contains("redis 7.4.1") && why.contains(version.unwrap()),
                    "{why}"
                );
            }
        }
    }
}
