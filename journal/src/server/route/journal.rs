//! Implements the gRPC service `redoubt.v1.Journal`, which writers and readers use.

use super::lineages::known_steps;
use super::shards::refuse_writer;
use super::{ResponseStream, Router, RpcResult};
use crate::open_copy::OpenCopy;
use crate::server::authorize::Access;
use crate::server::{appends, base, watch_writer};
use futures_util::TryFutureExt;
use futures_util::stream::{self, StreamExt};
use redoubt_frames::Messages;
use redoubt_proto::v1;
use redoubt_proto::v1::journal_server::Journal;
use tonic::{Request, Response, Status, Streaming};
use tracing::Instrument;

/// Awaits `response` within the journal's tracing span.
async fn respond<T>(open: &OpenCopy, response: impl Future<Output = T>) -> RpcResult<T> {
    Ok(Response::new(response.instrument(open.span.clone()).await))
}

impl Router {
    /// Serves a stream of appends, whether gRPC or frames carry it. The first request chooses the journal. The response stream opens before
    /// that request arrives, because a client may wait for the response stream before it sends anything.
    pub(crate) fn serve_appends(
        &self,
        access: Access,
        requests: Messages<v1::AppendRequest>,
    ) -> Messages<v1::AppendResponse> {
        let host = self.host.clone();
        let mut requests =
            requests.map(move |r| r.and_then(|r| access.require_journal(&r.journal).map(|()| r)));
        let responses = async move {
            let Some(first) = requests.next().await.transpose()? else {
                return Ok(stream::empty().boxed());
            };
            let open = host.copy_by_name(&first.journal).enter().await?;
            let requests = stream::iter([Ok(first)]).chain(requests);
            Ok::<_, Status>(open.while_open(appends::serve_appends(open.copy.clone(), requests)))
        };
        responses.try_flatten_stream().boxed()
    }
}

#[tonic::async_trait]
impl Journal for Router {
    type AppendStream = ResponseStream<v1::AppendResponse>;
    type PutBaseStream = ResponseStream<v1::PutBaseResponse>;
    type TailStream = ResponseStream<v1::TailResponse>;
    type GetBaseStream = ResponseStream<v1::GetBaseResponse>;
    type WatchWriterStream = ResponseStream<v1::WatchWriterResponse>;
    type WatchEventsStream = ResponseStream<v1::WatchEventsResponse>;

    async fn append(&self, request: Request<Streaming<v1::AppendRequest>>) -> RpcResult<Self::AppendStream> {
        let access = Access::from_request(&request)?;
        Ok(Response::new(
            self.serve_appends(access, request.into_inner().boxed()),
        ))
    }

    async fn put_base(
        &self,
        request: Request<Streaming<v1::PutBaseRequest>>,
    ) -> RpcResult<Self::PutBaseStream> {
        let (host, access) = (self.host.clone(), Access::from_request(&request)?);
        let mut parts = request.into_inner();
        let responses = async move {
            let first = base::next_part(&mut parts).await;
            let journal = match &first {
                Ok(Some(v1::put_base_request::Part::Start(start))) => start.journal.as_str(),
                _ => "",
            };
            access.require_journal(journal)?;
            let open = host.copy_by_name(journal).enter().await?;
            Ok(open.while_open(base::put(&open.copy, open.closed(), first, parts)))
        };
        Ok(Response::new(responses.try_flatten_stream().boxed()))
    }

    async fn describe(&self, request: Request<v1::DescribeRequest>) -> RpcResult<v1::DescribeResponse> {
        use v1::describe_response::Outcome;
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let described = open.describe(request.get_ref(), known_steps(&request));
        let described = described.instrument(open.span.clone()).await;
        let region = described
            .as_ref()
            .ok()
            .and_then(|_| crate::mirror::status::if_used(&open));
        let outcome = Some(described.map_or_else(Outcome::Refused, Outcome::Description));
        let mut response = Response::new(v1::DescribeResponse { outcome });
        redoubt_proto::region::write(response.metadata_mut(), region);
        Ok(response)
    }

    async fn acquire_writer(
        &self,
        request: Request<v1::AcquireWriterRequest>,
    ) -> RpcResult<v1::AcquireWriterResponse> {
        use v1::acquire_writer_response::Outcome;
        let open = self.copy_for(&request, |r| &r.journal).await?;
        if let Some(refused) = refuse_writer(&open.copy, request.metadata()) {
            let outcome = Some(Outcome::Refused(refused));
            return Ok(Response::new(v1::AcquireWriterResponse { outcome }));
        }
        let (audit, r) = (&self.audit, request.get_ref());
        let action = audit.begin_if_admin(&request, &r.journal, "become the writer")?;
        let grant = open
            .acquire(r, known_steps(&request))
            .instrument(open.span.clone())
            .await;
        match grant {
            // A standby is refused again and again while another cell serves, so don't record refusals.
            Err(_) => action.discard(),
            Ok(_) => action.end_with_response(None),
        }
        let outcome = Some(grant.map_or_else(Outcome::Refused, Outcome::Grant));
        Ok(Response::new(v1::AcquireWriterResponse { outcome }))
    }

    async fn renew_writer(
        &self,
        request: Request<v1::RenewWriterRequest>,
    ) -> RpcResult<v1::RenewWriterResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        respond(&open, open.renew_writer(request.into_inner())).await
    }

    async fn release_writer(
        &self,
        request: Request<v1::ReleaseWriterRequest>,
    ) -> RpcResult<v1::ReleaseWriterResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        respond(&open, open.release_writer(request.into_inner())).await
    }

    async fn record_session(
        &self,
        request: Request<v1::RecordSessionRequest>,
    ) -> RpcResult<v1::RecordSessionResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        // The journal may have become a shard while the request for the epoch was on its way to the log.
        if let refused @ Some(_) = refuse_writer(&open.copy, request.metadata()) {
            return Ok(Response::new(v1::RecordSessionResponse { refused }));
        }
        respond(&open, open.record_session(request.into_inner())).await
    }

    async fn record_lineage(
        &self,
        request: Request<v1::RecordLineageRequest>,
    ) -> RpcResult<v1::RecordLineageResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        respond(&open, open.record_lineage(request.into_inner())).await
    }

    async fn tail(&self, request: Request<v1::TailRequest>) -> RpcResult<Self::TailStream> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let r = request.get_ref();
        // Record only valid requests. Otherwise a reader could flood the audit log with invented journal names.
        if open.check(&r.cluster_id, &r.journal).is_ok() {
            self.audit.record_read(&request, &r.journal, "read the stream")?;
        }
        let account = Access::from_request(&request)?.account();
        let known = known_steps(&request);
        let responses = match redoubt_proto::lanes::read(request.metadata()) {
            None => open.tail(account, request.into_inner(), known).await,
            Some((id, 0)) => open
                .lanes
                .open(id, open.tail(account, request.into_inner(), known).await),
            Some((id, lane)) => open.lanes.join(id, lane)?,
        };
        Ok(Response::new(open.while_open(responses)))
    }

    async fn watch_writer(
        &self,
        request: Request<v1::WatchWriterRequest>,
    ) -> RpcResult<Self::WatchWriterStream> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let responses = watch_writer::writer(open.copy.clone(), request.get_ref());
        Ok(Response::new(open.while_open(responses)))
    }

    async fn watch_events(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> RpcResult<Self::WatchEventsStream> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let responses = watch_writer::events(open.copy.clone(), request.get_ref());
        Ok(Response::new(open.while_open(responses)))
    }

    async fn hand_over(&self, request: Request<v1::HandOverRequest>) -> RpcResult<v1::HandOverResponse> {
        use v1::hand_over_response::Outcome;
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let r = request.get_ref();
        let action = format!("hand over to {}", r.to.as_deref().unwrap_or("any fit cell"));
        let action = self.audit.begin(&request, &r.journal, &action)?;
        let successor = open.span.in_scope(|| open.plan_hand_over(r));
        action.end_with_response(successor.as_ref().err());
        let outcome = Some(successor.map_or_else(Outcome::Refused, Outcome::To));
        Ok(Response::new(v1::HandOverResponse { outcome }))
    }

    async fn get_base(&self, request: Request<v1::GetBaseRequest>) -> RpcResult<Self::GetBaseStream> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let r = request.get_ref();
        if open.check(&r.cluster_id, &r.journal).is_ok() {
            self.audit.record_read(&request, &r.journal, "read a base")?;
        }
        let account = Access::from_request(&request)?.account();
        let chunks = base::get(open.copy.clone(), account, request.into_inner());
        Ok(Response::new(open.while_open(chunks)))
    }

    async fn commit_base(
        &self,
        request: Request<v1::CommitBaseRequest>,
    ) -> RpcResult<v1::CommitBaseResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let r = request.get_ref();
        let action = match r.adopt_as {
            Some(_) => "adopt a server's dataset",
            None => "commit a base",
        };
        let action = self.audit.begin_unless_routine(&request, &r.journal, action)?;
        let commit = base::commit(&open.copy, request.into_inner());
        let refused = commit.instrument(open.span.clone()).await.err();
        action.end_with_response(refused.as_ref());
        Ok(Response::new(v1::CommitBaseResponse { refused }))
    }

    async fn list_bases(&self, request: Request<v1::ListBasesRequest>) -> RpcResult<v1::ListBasesResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        respond(&open, base::list(&open.copy, request.get_ref())).await
    }

    async fn compact(&self, request: Request<v1::CompactRequest>) -> RpcResult<v1::CompactResponse> {
        let open = self.copy_for(&request, |r| &r.journal).await?;
        let r = request.get_ref();
        let action = self.audit.begin(&request, &r.journal, "request a compaction")?;
        let refused = open.span.in_scope(|| base::compact(&open.copy, r)).err();
        action.end_with_response(refused.as_ref());
        Ok(Response::new(v1::CompactResponse { refused }))
    }
}
