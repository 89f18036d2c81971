//! Fetches the journal's base if this node lacks it, and replaces corrupt chunks of a base.
//!
//! A configured archive is tried first, so that the other nodes keep their disks and networks for current writes.

use crate::base::{BaseStore, PutError, ReadBaseError};
use crate::raft::consensus::Consensus;
use crate::raft::transport::connections::channel;
use crate::raft::types::Peer;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{BoxStream, StreamExt, TryStreamExt};
use redoubt_archive::Archive;
use redoubt_env::{Elapsed, Env};
use redoubt_proto::v1::journal_client::JournalClient;
use redoubt_proto::v1::{self, get_base_response};
use redoubt_types::limits::{BASE_CHUNK_BYTES, BASE_SILENCE_MAX, GRPC_MESSAGE_BYTES_MAX};
use redoubt_types::{Base, BaseName, JournalName, payload_crc};
use std::sync::Arc;

/// The bytes of an RDB from some position on, in pieces of any size.
type Rdb = BoxStream<'static, Result<Bytes, String>>;

/// A place that may have a base.
enum Source<'a> {
    Archive(&'a Archive),
    Node(Peer),
}

impl Source<'_> {
    fn name(&self) -> &str {
        match self {
            Source::Archive(archive) => archive.url(),
            Source::Node(peer) => &peer.name,
        }
    }
}

/// Reads this node's bases, and gets missing or damaged ones from the archive or from peers.
pub(crate) struct BaseFetcher {
    pub(crate) env: Env,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) bases: BaseStore,
    pub(crate) journal: JournalName,
    pub(crate) archive: Option<Archive>,
}

impl BaseFetcher {
    fn sources(&self) -> impl Iterator<Item = Source<'_>> {
        let others = self.consensus.other_members();
        let archive = self.archive.iter().map(Source::Archive);
        archive.chain(others.map(|(_, peer)| Source::Node(peer)))
    }

    /// Fetches the journal's base if this node lacks it.
    ///
    /// # Errors
    /// When no source delivers it. The next attempt resumes after the bytes that have arrived.
    pub(crate) async fn fetch_base(&self) -> Result<(), String> {
        let Some(base) = self.consensus.state().admission.base().cloned() else {
            return Ok(());
        };
        self.fetch(base).await
    }

    /// Like [`BaseFetcher::fetch_base`], for any base.
    pub(crate) async fn fetch(&self, base: Base) -> Result<(), String> {
        if self.bases.holds(&base) {
            return Ok(());
        }
        let mut why = Vec::new();
        for source in self.sources() {
            match self.download_base(&source, &base).await {
                Ok(()) => {
                    redoubt_env::simulation::reached("a node fetches a base");
                    tracing::info!(base = %base.name, from = source.name(), bytes = base.bytes, "fetched the journal's base");
                    return Ok(());
                }
                Err(e) => why.push(format!("{}: {e}", source.name())),
            }
        }
        if why.is_empty() {
            why.push("no other node of the cluster is known".to_owned());
        }
        Err(why.join("; "))
    }

    /// Downloads `base` from `source`. The download is stored only if it matches the base's manifest. This check applies to every source.
    async fn download_base(&self, source: &Source<'_>, base: &Base) -> Result<(), String> {
        let text = |e: PutError| e.to_string();
        let Some(mut incoming) = self.bases.begin(base.clone()).await.map_err(text)? else {
            return Ok(());
        };
        let mut rdb = self.rdb(source, base.name, incoming.came()).await?;
        while !incoming.is_whole() {
            let bytes = self.next_rdb_bytes(&mut rdb).await?;
            let bytes = bytes.ok_or_else(|| {
                format!(
                    "the download of the base ended early, at byte {}",
                    incoming.came()
                )
            })?;
            incoming = incoming.write(bytes).await.map_err(text)?.0;
        }
        incoming.finish().await.map_err(text)
    }

    /// Replaces the corrupt chunks of the bases that this node holds. If the repair fails, the node keeps its damaged copy, because another
    /// node may need the intact chunks (`nodes_repair_a_base_whose_copies_are_all_damaged`).
    ///
    /// # Errors
    /// When a chunk can't be repaired now.
    pub(crate) async fn repair_bases(&self) -> Result<(), String> {
        let mut result = Ok(());
        for (name, at) in self.bases.damage().await.map_err(|e| e.to_string())? {
            if let Err(why) = self.repair_chunk_from_any_source(name, at).await {
                result = Err(format!(
                    "this node's copy of base {name} is damaged at byte {at}, and no other node or archive supplied that part: {why}"
                ));
            }
        }
        result
    }

    async fn repair_chunk_from_any_source(&self, name: BaseName, at: u64) -> Result<(), String> {
        let mut why = Vec::new();
        for source in self.sources() {
            match self.repair_chunk(&source, name, at).await {
                Ok(()) => {
                    tracing::info!(base = %name, at, from = source.name(), "repaired a damaged chunk of a base");
                    return Ok(());
                }
                Err(e) => why.push(format!("{}: {e}", source.name())),
            }
        }
        Err(why.join("; "))
    }

    async fn repair_chunk(&self, source: &Source<'_>, name: BaseName, at: u64) -> Result<(), String> {
        let mut rdb = self.rdb(source, name, at).await?;
        let mut chunk = BytesMut::new();
        while chunk.len() < BASE_CHUNK_BYTES
            && let Some(bytes) = self.next_rdb_bytes(&mut rdb).await?
        {
            chunk.extend_from_slice(&bytes);
        }
        chunk.truncate(BASE_CHUNK_BYTES);
        let mended = self.bases.mend(name, at, chunk.freeze()).await;
        mended.map_err(|e| e.to_string())
    }

    async fn next_rdb_bytes(&self, rdb: &mut Rdb) -> Result<Option<Bytes>, String> {
        let next = self.env.timeout(BASE_SILENCE_MAX, rdb.try_next()).await;
        next.map_err(|e| e.to_string())?
    }

    async fn rdb(&self, source: &Source<'_>, name: BaseName, from: u64) -> Result<Rdb, String> {
        let silent = |e: Elapsed| e.to_string();
        match source {
            Source::Archive(archive) => {
                let cluster = self.consensus.public_cluster();
                let cluster = cluster.ok_or("this node belongs to no cluster yet")?;
                let journal_archive = archive.journal_archive(cluster, &self.journal);
                let opened = self
                    .env
                    .timeout(BASE_SILENCE_MAX, journal_archive.rdb(&name, from))
                    .await;
                let rdb = opened.map_err(silent)?.map_err(|e| e.to_string())?;
                Ok(rdb.map_err(|e| e.to_string()).boxed())
            }
            Source::Node(peer) => {
                let request = v1::GetBaseRequest {
                    start: None,
                    cluster_id: String::new(),
                    journal: self.journal.to_string(),
                    name: Some(redoubt_proto::base_name(&name)),
                    from,
                };
                // Use a separate connection. On the shared one, a large transfer would delay elections and appends.
                let mut journal = JournalClient::new(channel(&self.env, &peer.address))
                    .max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
                let pending_call = journal.get_base(request);
                let opened = self.env.timeout(BASE_SILENCE_MAX, pending_call).await;
                let events = opened.map_err(silent)?.map_err(|s| s.message().to_owned())?;
                let mut at = from;
                let chunks = events.into_inner().map(move |event| {
                    let chunk = checked_chunk(event.map_err(|s| s.message().to_owned())?, at)?;
                    at += chunk.len() as u64;
                    Ok(chunk)
                });
                Ok(chunks.boxed())
            }
        }
    }

    /// Returns the bytes of a base from position `from` to the end of the chunk that contains this position. A damaged chunk is never
    /// returned, and is repaired later.
    ///
    /// # Errors
    /// When the base is not held, is damaged or can't be opened.
    pub(crate) async fn read_base(&self, name: BaseName, from: u64) -> Result<Bytes, ReadBaseError> {
        let read = self.bases.read(name, from).await;
        if let Err(ReadBaseError::Damaged { at, .. }) = &read {
            tracing::error!(base = %name, at, "this node's copy of a base is damaged: the node fetches the damaged chunk again");
        }
        read
    }
}

/// Returns the chunk in `event`, after checking its CRC and that it begins at `at`.
fn checked_chunk(event: v1::GetBaseResponse, at: u64) -> Result<Bytes, String> {
    match event.event {
        Some(get_base_response::Event::Chunk(c)) if c.from == at && payload_crc(&c.bytes) == c.crc => {
            Ok(c.bytes)
        }
        Some(get_base_response::Event::Chunk(c)) => Err(format!(
            "the base's chunk at byte {} arrived damaged or out of order",
            c.from
        )),
        Some(get_base_response::Event::Refused(r)) => Err(r.message),
        None => Err(format!(
            "the node sent an empty response for byte {at} of the base"
        )),
    }
}
