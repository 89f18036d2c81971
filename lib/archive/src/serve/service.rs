//! Implements the services `Journal`, `Settings` and `SettingsEdits` for an archive. It answers reads and refuses all changes.

use super::tail::{TailStream, tail};
use super::view::ArchiveView;
use crate::store::ArchiveError;
use bytes::{Bytes, BytesMut};
use futures_util::stream::{self, BoxStream, StreamExt};
use redoubt_proto::v1::journal_server::Journal;
use redoubt_proto::v1::settings_edits_server::SettingsEdits;
use redoubt_proto::v1::settings_server::Settings;
use redoubt_proto::v1::{self, Reason};
use redoubt_proto::{base_chunk, lineage_to, refusal, required};
use redoubt_types::Offset;
use redoubt_types::limits::BASE_CHUNK_BYTES;
use std::sync::Arc;
use tonic::{Request, Response, Status, Streaming};

pub(super) type RpcResult<T> = Result<Response<T>, Status>;

pub(super) const NO_CELLS: &str =
    "this address serves a read-only archive, which has no cells and can't fail over";

/// Returns the refusal for any request that would change the journal.
pub(super) fn read_only_refusal() -> v1::Refusal {
    refusal(
        Reason::Invalid,
        "this address serves an archive, which is read-only",
    )
}

/// The read-only journal service of one archive.
#[derive(Clone)]
pub(super) struct ArchiveService {
    pub(super) view: Arc<ArchiveView>,
}

impl ArchiveService {
    async fn settings(&self, cluster: &str, journal: &str) -> Result<redoubt_types::Settings, v1::Refusal> {
        self.check_target(cluster, journal)?;
        Ok(self.view.contents().settings(&self.view.archive).await?)
    }

    /// Refuses a request that is meant for another cluster or journal.
    pub(super) fn check_target(&self, cluster: &str, journal: &str) -> Result<(), v1::Refusal> {
        let contents = self.view.contents();
        let own = contents.last.journal.as_str();
        let means_default = journal.is_empty() && contents.last.journal.is_default();
        if journal != own && !means_default {
            let why = format!("this address serves only the archive of journal {own:?}: check --journal");
            return Err(refusal(Reason::UnknownJournal, why));
        }
        let archive_cluster = contents.last.cluster.to_string();
        if !cluster.is_empty() && cluster != archive_cluster {
            let why = format!(
                "the request is for cluster {cluster:?}, but this archive belongs to cluster {archive_cluster}"
            );
            return Err(refusal(Reason::WrongCluster, why));
        }
        Ok(())
    }

    fn description(&self) -> v1::Description {
        let contents = self.view.contents();
        let (last, end) = (&contents.last, contents.last.end);
        let base = contents.bases.last().map(redoubt_proto::base);
        v1::Description {
            cluster_id: last.cluster.to_string(),
            node_name: "archive".to_owned(),
            node_id: 1,
            position: Some(v1::Position {
                tail: end.at.get(),
                tail_chain: end.chain.get(),
                pending_end: end.at.get(),
                pending_chain: end.chain.get(),
                groups: end.groups,
                db: end.db.get(),
            }),
            // The archive holds only bytes that a quorum has committed.
            confirmed: true,
            lineage: lineage_to(&last.lineage),
            writer: Some(v1::Writer {
                session: last.session.as_ref().map(redoubt_proto::session),
                ..v1::Writer::default()
            }),
            leader: None,
            beginning: contents.beginning.at.get(),
            holds_base: base.is_some(),
            base,
        }
    }
}

/// Reads a base's RDB, starting at a given offset. The chunks have the same size as the chunks that journal nodes send.
struct RdbChunker {
    chunks: BoxStream<'static, Result<Bytes, ArchiveError>>,
    buffer: BytesMut,
    at: u64,
}

impl RdbChunker {
    async fn open(service: &ArchiveService, r: &v1::GetBaseRequest) -> Result<Self, v1::Refusal> {
        service.check_target(&r.cluster_id, &r.journal)?;
        let (view, from) = (&service.view, r.start.unwrap_or(r.from));
        let name = required("name", r.name.as_ref()).map_err(|e| refusal(Reason::Invalid, e.to_string()))?;
        let name = redoubt_proto::base_name_from(name);
        if !view.contents().bases.iter().any(|base| base.name == name) {
            return Err(refusal(Reason::NoBase, format!("the archive has no base {name}")));
        }
        Ok(RdbChunker {
            chunks: view.archive.rdb(&name, from).await?,
            buffer: BytesMut::new(),
            at: from,
        })
    }

    /// Returns the next chunk and the reader of the rest, or `None` at the end.
    async fn next(mut self) -> Result<Option<(v1::BaseChunk, Self)>, v1::Refusal> {
        while self.buffer.len() < BASE_CHUNK_BYTES
            && let Some(bytes) = self.chunks.next().await
        {
            self.buffer.extend_from_slice(&bytes?);
        }
        let len = self.buffer.len().min(BASE_CHUNK_BYTES);
        let bytes = self.buffer.split_to(len).freeze();
        let from = self.at;
        self.at += len as u64;
        Ok((len > 0).then(|| (base_chunk(from, bytes), self)))
    }
}

#[tonic::async_trait]
impl Settings for ArchiveService {
    async fn get_settings(
        &self,
        request: Request<v1::GetSettingsRequest>,
    ) -> RpcResult<v1::GetSettingsResponse> {
        let r = request.get_ref();
        let read = self.settings(&r.cluster_id, &r.journal).await;
        let newer = read
            .as_ref()
            .ok()
            .filter(|settings| Some(settings.revision) > r.newer_than);
        Ok(Response::new(v1::GetSettingsResponse {
            settings: newer.map(redoubt_proto::settings::to_wire),
            refused: read.err(),
        }))
    }

    async fn put_settings(&self, _: Request<v1::PutSettingsRequest>) -> RpcResult<v1::PutSettingsResponse> {
        Ok(Response::new(v1::PutSettingsResponse {
            refused: Some(read_only_refusal()),
            is_stored: false,
        }))
    }
}

#[tonic::async_trait]
impl SettingsEdits for ArchiveService {
    /// Returns all settings at once, because an archive keeps no single changes.
    async fn watch_settings(
        &self,
        request: Request<v1::WatchSettingsRequest>,
    ) -> RpcResult<v1::WatchSettingsResponse> {
        let r = request.get_ref();
        Ok(Response::new(
            match self.settings(&r.cluster_id, &r.journal).await {
                Ok(settings) => redoubt_proto::settings::update_to_wire(&settings.into()),
                Err(refused) => v1::WatchSettingsResponse {
                    refused: Some(refused),
                    ..Default::default()
                },
            },
        ))
    }

    async fn edit_settings(
        &self,
        _: Request<v1::EditSettingsRequest>,
    ) -> RpcResult<v1::EditSettingsResponse> {
        Ok(Response::new(v1::EditSettingsResponse {
            refused: Some(read_only_refusal()),
            ..Default::default()
        }))
    }
}

#[tonic::async_trait]
impl Journal for ArchiveService {
    type AppendStream = BoxStream<'static, Result<v1::AppendResponse, Status>>;
    type GetBaseStream = BoxStream<'static, Result<v1::GetBaseResponse, Status>>;
    type PutBaseStream = BoxStream<'static, Result<v1::PutBaseResponse, Status>>;
    type TailStream = TailStream;
    type WatchWriterStream = stream::Pending<Result<v1::WatchWriterResponse, Status>>;
    type WatchEventsStream = stream::Pending<Result<v1::WatchEventsResponse, Status>>;

    async fn describe(&self, request: Request<v1::DescribeRequest>) -> RpcResult<v1::DescribeResponse> {
        use v1::describe_response::Outcome;
        let r = request.into_inner();
        let outcome = Some(match self.check_target(&r.cluster_id, &r.journal) {
            Ok(()) => Outcome::Description(self.description()),
            Err(refused) => Outcome::Refused(refused),
        });
        Ok(Response::new(v1::DescribeResponse { outcome }))
    }

    async fn tail(&self, request: Request<v1::TailRequest>) -> RpcResult<TailStream> {
        let r = request.into_inner();
        let from = Offset::new(r.start.unwrap_or(r.from));
        let checked = self.check_target(&r.cluster_id, &r.journal);
        let opened = checked.and_then(|()| tail(self.view.clone(), from, r.follow));
        let events = opened.unwrap_or_else(|refused| {
            let event = Some(v1::tail_response::Event::Refused(refused));
            stream::iter([Ok(v1::TailResponse { event })]).boxed()
        });
        Ok(Response::new(events))
    }

    async fn get_base(&self, request: Request<v1::GetBaseRequest>) -> RpcResult<Self::GetBaseStream> {
        use v1::get_base_response::Event;
        let chunks = match RdbChunker::open(self, request.get_ref()).await {
            Ok(rdb) => stream::try_unfold(rdb, RdbChunker::next).boxed(),
            Err(refused) => stream::iter([Err(refused)]).boxed(),
        };
        let events = chunks.map(|chunk| Some(chunk.map_or_else(Event::Refused, Event::Chunk)));
        let responses = events.map(|event| Ok(v1::GetBaseResponse { event }));
        Ok(Response::new(responses.boxed()))
    }

    async fn list_bases(&self, request: Request<v1::ListBasesRequest>) -> RpcResult<v1::ListBasesResponse> {
        let r = request.into_inner();
        let refused = self.check_target(&r.cluster_id, &r.journal).err();
        let contents = self.view.contents();
        Ok(Response::new(v1::ListBasesResponse {
            bases: contents.bases.iter().map(redoubt_proto::base).collect(),
            beginning: contents.restorable_from().get(),
            refused,
        }))
    }

    async fn acquire_writer(
        &self,
        _: Request<v1::AcquireWriterRequest>,
    ) -> RpcResult<v1::AcquireWriterResponse> {
        let outcome = Some(v1::acquire_writer_response::Outcome::Refused(read_only_refusal()));
        Ok(Response::new(v1::AcquireWriterResponse { outcome }))
    }

    async fn renew_writer(&self, _: Request<v1::RenewWriterRequest>) -> RpcResult<v1::RenewWriterResponse> {
        let refused = Some(read_only_refusal());
        Ok(Response::new(v1::RenewWriterResponse { refused }))
    }

    async fn release_writer(
        &self,
        _: Request<v1::ReleaseWriterRequest>,
    ) -> RpcResult<v1::ReleaseWriterResponse> {
        let refused = Some(read_only_refusal());
        Ok(Response::new(v1::ReleaseWriterResponse { refused }))
    }

    async fn record_session(
        &self,
        _: Request<v1::RecordSessionRequest>,
    ) -> RpcResult<v1::RecordSessionResponse> {
        let refused = Some(read_only_refusal());
        Ok(Response::new(v1::RecordSessionResponse { refused }))
    }

    async fn record_lineage(
        &self,
        _: Request<v1::RecordLineageRequest>,
    ) -> RpcResult<v1::RecordLineageResponse> {
        let refused = Some(read_only_refusal());
        Ok(Response::new(v1::RecordLineageResponse { refused }))
    }

    async fn append(&self, _: Request<Streaming<v1::AppendRequest>>) -> RpcResult<Self::AppendStream> {
        Err(Status::unimplemented(read_only_refusal().message))
    }

    async fn put_base(&self, _: Request<Streaming<v1::PutBaseRequest>>) -> RpcResult<Self::PutBaseStream> {
        let outcome = Some(v1::put_base_response::Outcome::Refused(read_only_refusal()));
        let response = Ok(v1::PutBaseResponse { outcome });
        Ok(Response::new(stream::iter([response]).boxed()))
    }

    async fn commit_base(&self, _: Request<v1::CommitBaseRequest>) -> RpcResult<v1::CommitBaseResponse> {
        let refused = Some(read_only_refusal());
        Ok(Response::new(v1::CommitBaseResponse { refused }))
    }

    async fn watch_writer(&self, _: Request<v1::WatchWriterRequest>) -> RpcResult<Self::WatchWriterStream> {
        Err(Status::unimplemented(NO_CELLS))
    }

    async fn watch_events(&self, _: Request<v1::WatchEventsRequest>) -> RpcResult<Self::WatchEventsStream> {
        Err(Status::unimplemented(NO_CELLS))
    }

    async fn hand_over(&self, _: Request<v1::HandOverRequest>) -> RpcResult<v1::HandOverResponse> {
        Err(Status::unimplemented(NO_CELLS))
    }

    async fn compact(&self, _: Request<v1::CompactRequest>) -> RpcResult<v1::CompactResponse> {
        let refused = Some(read_only_refusal());
        Ok(Response::new(v1::CompactResponse { refused }))
    }
}
