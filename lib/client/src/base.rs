//! Downloads, uploads and commits a base, which is a snapshot of the dataset as an RDB file. A download can use any node that holds the
//! base.

pub(crate) mod upload;

use crate::client::Client;
use crate::error::{ClientError, WriterError};
use crate::fault::NodeFault;
use crate::health::{NodeSearch, SearchTarget};
use crate::refusal::{NodeError, NodeFailures, Refusal, RefusalScope};
use crate::types::CompactionReport;
use bytes::Bytes;
use futures_util::future::join_all;
use redoubt_proto::v1::{self, get_base_response, offer_fold_response, put_base_request, put_base_response};
use redoubt_types::limits::{BASE_SILENCE_MAX, RPC_DEADLINE};
use redoubt_types::warning::Warning;
use redoubt_types::{Base, BaseChecksum, BaseName, Epoch, HolderId, Offset, payload_crc};
use std::collections::BTreeMap;
use std::io;
use std::time::Duration;
use tokio::sync::mpsc;
use tokio_stream::wrappers::ReceiverStream;
use tonic::Streaming;

/// The number of chunks that an upload queues for sending.
const CHUNKS_AHEAD: usize = 8;

/// The chunks of an RDB, starting at a given byte. Each is at most [`redoubt_types::limits::BASE_CHUNK_BYTES`] long. The caller produces
/// the chunks, and therefore sets the upload rate.
pub type Chunks = mpsc::Receiver<io::Result<Bytes>>;

/// Downloads a base's RDB in order and verifies each chunk's checksum. If a node fails, it continues from another node at the same byte.
pub struct BaseReader {
    client: Client,
    base: Base,
    at: u64,
    /// The checksum of all bytes before `at`. `None` if reading did not start at the first byte.
    checksum: Option<BaseChecksum>,
    search: NodeSearch,
    download: Option<(usize, Streaming<v1::GetBaseResponse>)>,
    deadline: Duration,
}

impl BaseReader {
    /// Returns the next chunk. Returns `None` after the last chunk, once the checksum of the whole RDB has matched.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when no node sent a byte within the deadline, or the whole RDB has the wrong checksum.
    /// [`ClientError::Refused`] when every node refused permanently. Don't call this method again after an error.
    pub async fn next(&mut self) -> Result<Option<Bytes>, ClientError> {
        if self.at == self.base.bytes {
            let expected = self.base.name.checksum;
            return match self.checksum {
                Some(found) if found.get() != expected => Err(ClientError::Unavailable(format!(
                    "the download of base {} is damaged: it has the wrong checksum {:016x}",
                    self.base.name,
                    found.get()
                ))),
                _ => Ok(None),
            };
        }
        let client = self.client.clone();
        let nodes = &client.inner.nodes;
        let until = client.inner.env.now().plus(self.deadline);
        let mut failures = NodeFailures::new(nodes.len());
        loop {
            let next = match &self.download {
                Some((node, _)) => client.time_left(until).map(|left| (*node, left)),
                None => client.next_node(&mut self.search, until).await,
            };
            let Some((node, left)) = next else { break };
            match self.read(node, left.min(BASE_SILENCE_MAX)).await {
                Ok(chunk) => {
                    nodes.health().record_response(node);
                    self.at += chunk.len() as u64;
                    self.checksum = self.checksum.map(|c| c.extend(&chunk));
                    return Ok(Some(chunk));
                }
                Err(error) => {
                    self.download = None;
                    let is_temporary_refusal =
                        matches!(&error, NodeError::Refused(r) if r.scope() != RefusalScope::Everywhere);
                    failures.record(nodes, node, error);
                    if is_temporary_refusal {
                        // The node is up but will refuse again for a while, so try the others first.
                        nodes.health().record_failure(node, client.inner.env.now());
                    }
                }
            }
            if let Some(refused) = failures.permanent_refusal() {
                return Err(refused.into());
            }
        }
        Err(ClientError::Unavailable(failures.summary(nodes)))
    }

    async fn read(&mut self, node: usize, timeout: Duration) -> Result<Bytes, NodeError> {
        let inner = self.client.inner.clone();
        let (_, chunks) = match &mut self.download {
            Some(download) => download,
            none => {
                let request = v1::GetBaseRequest {
                    start: None,
                    cluster_id: inner.cluster_id(),
                    journal: inner.journal.clone(),
                    name: Some(redoubt_proto::base_name(&self.base.name)),
                    from: self.at,
                };
                let window_bytes = self.client.read_ahead.window_bytes;
                let (mut journal, _) = inner.nodes.services_for_tail(node, window_bytes)?;
                let chunks = inner.nodes.call(timeout, journal.get_base(request)).await?;
                none.insert((node, chunks))
            }
        };
        let event = inner.env.timeout(timeout, chunks.message()).await;
        let event = event.map_err(|elapsed| NodeFault::new(elapsed.to_string()))??;
        match event.and_then(|e| e.event) {
            Some(get_base_response::Event::Chunk(chunk)) => {
                let (from, at) = (chunk.from, self.at);
                let end = from.saturating_add(chunk.bytes.len() as u64);
                if from != at || chunk.bytes.is_empty() || end > self.base.bytes {
                    let why = format!("bug: the node sent bytes {from}..{end} of a base; expected byte {at}");
                    return Err(NodeError::fault(why));
                }
                if payload_crc(&chunk.bytes) != chunk.crc {
                    let why = format!("the base's chunk at byte {from} fails its checksum");
                    return Err(NodeError::fault(why));
                }
                Ok(chunk.bytes)
            }
            Some(get_base_response::Event::Refused(r)) => Err(NodeError::refused(&r)),
            None => Err(NodeError::fault(format!(
                "the node's copy of the base ended early, at byte {}",
                self.at
            ))),
        }
    }
}

/// The leader's answer to a replay's report of its compactions.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionAnswer {
    /// Whether this replay may compact now.
    pub is_assigned: bool,
    /// Whether the journal needs a compaction because a disk or its quota is short of space.
    pub needs_space: bool,
    /// Whether an administrator has ordered a repair. [`Client::report_repair`] returns the order.
    pub has_repair_order: bool,
}

impl Client {
    /// Starts a download of the RDB of `base` at byte `from`. The whole RDB's checksum is verified only if `from` is 0. The reader gives up
    /// if a chunk takes longer than `deadline`.
    pub fn read_base(&self, base: &Base, from: u64, deadline: Duration) -> BaseReader {
        BaseReader {
            client: self.clone(),
            base: base.clone(),
            at: from,
            checksum: (from == 0).then(BaseChecksum::default),
            search: NodeSearch::new(SearchTarget::Any),
            download: None,
            deadline,
        }
    }

    /// Returns the two things from which a restore can start. The first is the list of all bases that at least one node holds, oldest
    /// first. The second is the lowest offset of the stream that at least one node still holds.
    ///
    /// # Errors
    /// When every node fails or refuses. Only one node's error is returned.
    pub async fn bases(&self) -> Result<(Vec<Base>, Offset), ClientError> {
        let nodes = &self.inner.nodes;
        let responses = join_all((0..nodes.len()).map(|node| async move {
            let request = v1::ListBasesRequest {
                cluster_id: self.inner.cluster_id(),
                journal: self.inner.journal.clone(),
            };
            let mut journal = nodes.journal(node)?;
            let response = nodes.call(RPC_DEADLINE, journal.list_bases(request)).await?;
            let bases: Result<Vec<_>, _> = response.bases.iter().map(redoubt_proto::base_from).collect();
            let bases = bases.map_err(|e| NodeFault::new(e.to_string()))?;
            Refusal::check(&response.refused).map(|()| (bases, Offset::new(response.beginning)))
        }))
        .await;
        let (mut all, mut beginnings) = (BTreeMap::new(), Vec::new());
        let mut failure = ClientError::Unavailable("no endpoints".to_owned());
        for response in responses {
            match response {
                Ok((bases, beginning)) => {
                    all.extend(bases.into_iter().map(|base| (base.name, base)));
                    beginnings.push(beginning);
                }
                Err(error) => failure = error.into(),
            }
        }
        let beginning = beginnings.into_iter().min().ok_or(failure)?;
        Ok((all.into_values().collect(), beginning))
    }

    /// Uploads the missing part of `base`'s RDB to the node at `endpoint`. Calls `open` once, with the position of the first byte that the
    /// node lacks. On success, the node has the whole RDB on disk and has verified its checksum. After a failure, another call resumes the
    /// upload.
    ///
    /// # Errors
    /// [`ClientError::Unavailable`] when the node does not respond or the chunks can't be read. [`ClientError::Refused`] when the node
    /// refuses.
    pub async fn put_base(
        &self,
        endpoint: &str,
        base: &Base,
        open: impl FnOnce(u64) -> Chunks,
    ) -> Result<(), ClientError> {
        let uploaded = self.put(self.node(endpoint)?, base, open).await;
        uploaded.map_err(|error| error.at(endpoint))
    }

    async fn put(&self, node: usize, base: &Base, open: impl FnOnce(u64) -> Chunks) -> Result<(), NodeError> {
        let nodes = &self.inner.nodes;
        self.ensure_cluster_known(node, BASE_SILENCE_MAX).await?;
        let mut journal = nodes.journal(node)?;
        let (parts, part_receiver) = mpsc::channel(CHUNKS_AHEAD);
        let start = v1::PutBaseStart {
            cluster_id: self.inner.cluster_id(),
            journal: self.inner.journal.clone(),
            base: Some(redoubt_proto::base(base)),
        };
        let send = |part| parts.send(v1::PutBaseRequest { part: Some(part) });
        let is_start_queued = send(put_base_request::Part::Start(start)).await.is_ok();
        debug_assert!(is_start_queued, "the channel has room for its first part");
        let request = journal.put_base(ReceiverStream::new(part_receiver));
        let mut responses = nodes.call(BASE_SILENCE_MAX, request).await?;
        let mut open = Some(open);
        let mut chunks: Option<(u64, Chunks)> = None;
        loop {
            let next_response = self.inner.env.timeout(BASE_SILENCE_MAX, responses.message());
            let next = async {
                match &mut chunks {
                    // All chunks are sent, or the node has not asked for any yet.
                    None => std::future::pending().await,
                    Some((_, chunks)) => {
                        let has_space = parts.reserve().await;
                        (has_space.is_ok(), chunks.recv().await)
                    }
                }
            };
            tokio::select! {
                biased; // a refusal before more is sent
                response = next_response => {
                    let response = response.map_err(|elapsed| NodeFault::new(elapsed.to_string()))??;
                    match response.and_then(|a| a.outcome) {
                        Some(put_base_response::Outcome::Stored(stored)) => {
                            if let Some(open) = open.take() {
                                chunks = Some((stored, open(stored)));
                            }
                        }
                        Some(put_base_response::Outcome::Held(_)) => return Ok(()),
                        Some(put_base_response::Outcome::Refused(r)) => return Err(NodeError::refused(&r)),
                        None => return Err(NodeError::fault("the node ended the transfer of a base early")),
                    }
                }
                (has_space, chunk) = next => {
                    let Some((from, _)) = &mut chunks else { continue };
                    match chunk {
                        None => chunks = None,
                        Some(Err(e)) => return Err(NodeError::fault(format!("the base can't be read: {e}"))),
                        Some(Ok(bytes)) if has_space => {
                            let chunk = redoubt_proto::base_chunk(*from, bytes);
                            *from += chunk.bytes.len() as u64;
                            // This send does not wait. The code above waited for a free slot in the channel, and then released that slot
                            // without using it.
                            let _ = send(put_base_request::Part::Chunk(chunk)).await;
                        }
                        // The node has closed the stream. Its last response says why.
                        Some(Ok(_)) => chunks = None,
                    }
                }
            }
        }
    }

    /// Makes `base` the journal's base in place of `previous`. A majority of the nodes must already hold `base`. If a successful call is
    /// repeated, it succeeds again.
    ///
    /// # Errors
    /// [`WriterError::Refused`] when the journal refuses the base. After [`WriterError::Unavailable`] the base may still have been
    /// committed.
    pub async fn commit_base(
        &self,
        base: &Base,
        previous: Option<BaseName>,
        deadline: Duration,
    ) -> Result<(), WriterError> {
        let previous = previous.as_ref().map(redoubt_proto::base_name);
        self.commit(base, previous, None, deadline).await
    }

    /// Makes `base`, the dataset of an existing server, the starting point of a journal that is still empty. A majority of the nodes must
    /// already hold `base`, and `epoch` must be the current writer's epoch. If a successful call is repeated, it succeeds again.
    ///
    /// # Errors
    /// The same as for [`Client::commit_base`].
    pub async fn adopt_base(&self, base: &Base, epoch: Epoch, deadline: Duration) -> Result<(), WriterError> {
        self.commit(base, None, Some(epoch.get()), deadline).await
    }

    async fn commit(
        &self,
        base: &Base,
        previous: Option<v1::BaseName>,
        adopt_as: Option<u64>,
        deadline: Duration,
    ) -> Result<(), WriterError> {
        let (base, previous) = (&redoubt_proto::base(base), &previous);
        let send_request = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::CommitBaseRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                base: Some(base.clone()),
                previous: *previous,
                adopt_as,
            };
            self.await_outcome(timeout, journal.commit_base(request), |r| r.refused)
                .await
        };
        self.call_leader(deadline, send_request).await.map(drop)
    }

    /// Reports to the leader that `replay` is available for a compaction, or reports the progress of its compaction. A replay is a process
    /// that feeds replicas from the journal. The leader may delay its answer to an idle
    /// replay by a second.
    ///
    /// `load` is the number of replicas that this replay feeds. `differing` lists replicas that other replays feed, and whose data this
    /// replay found to differ from the journal. Report each such replica only once. If `is_resting`, a busy journal assigns only a
    /// compaction that can't wait. `obstacle` says why this replay can't compact. `report` must then be a failure with the obstacle's text.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn report_compaction(
        &self,
        replay: &str,
        holder: HolderId,
        (load, is_resting): (u32, bool),
        (report, obstacle): (&CompactionReport, Option<&Warning>),
        differing: &[String],
        deadline: Duration,
    ) -> Result<CompactionAnswer, WriterError> {
        let (state, message) = match report {
            CompactionReport::Idle => (v1::FoldState::Idle, ""),
            CompactionReport::Running(progress) => (v1::FoldState::Folding, progress.as_str()),
            CompactionReport::Done => (v1::FoldState::Done, ""),
            CompactionReport::Failed(why) => (v1::FoldState::Failed, why.as_str()),
        };
        let nodes = &self.inner.nodes;
        let send_request = |node, cluster_id, timeout| async move {
            let mut service = nodes.reports(node)?;
            let offer = v1::OfferFoldRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
                replay: replay.to_owned(),
                holder: holder.get(),
                load,
                state: state.into(),
                message: message.to_owned(),
                differing: differing.to_vec(),
            };
            let request = v1::ReportCompactionRequest {
                offer: Some(offer),
                is_resting,
                obstacle: obstacle.map(redoubt_proto::reports::warning_to),
            };
            let answer = nodes.call(timeout, service.report_compaction(request)).await?;
            match answer.response.unwrap_or_default().outcome {
                Some(offer_fold_response::Outcome::Yours(is_assigned)) => Ok(CompactionAnswer {
                    is_assigned,
                    needs_space: answer.needs_space,
                    has_repair_order: answer.has_repair_order,
                }),
                Some(offer_fold_response::Outcome::Refused(r)) => Err(NodeError::refused(&r)),
                None => Err(NodeError::fault(
                    "the node did not say whether this program may compact the journal: its version may differ",
                )),
            }
        };
        self.call_leader(deadline, send_request).await
    }

    /// Requests a compaction now, regardless of the journal's size.
    ///
    /// # Errors
    /// When the leader refuses, or does not respond within `deadline`.
    pub async fn compact(&self, deadline: Duration) -> Result<(), WriterError> {
        let send_request = |node, cluster_id, timeout| async move {
            let mut journal = self.inner.nodes.journal(node)?;
            let request = v1::CompactRequest {
                cluster_id,
                journal: self.inner.journal.clone(),
            };
            self.await_outcome(timeout, journal.compact(request), |r| r.refused)
                .await
        };
        self.call_leader(deadline, send_request).await.map(drop)
    }
}
