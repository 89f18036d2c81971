//! Implements the gRPC service `redoubt.v1.Journal`, which writers and readers use.

use super::{Answer, Answers, Router};
use crate::server::gate::Access;
use crate::server::{appends, base};
use futures_util::TryFutureExt;
use futures_util::stream::{self, StreamExt};
use redoubt_proto::v1;
use redoubt_proto::v1::journal_server::Journal;
use tonic::{Request, Response, Streaming};
use tracing::Instrument;

#[tonic::async_trait]
impl Journal for Router {
    type AppendStream = Answers<v1::AppendResponse>;
    type PutBaseStream = Answers<v1::PutBaseResponse>;
    type TailStream = Answers<v1::TailResponse>;
    type GetBaseStream = Answers<v1::GetBaseResponse>;
    type WatchWriterStream = Answers<v1::WatchWriterResponse>;
    type WatchEventsStream = Answers<v1::WatchEventsResponse>;

    /// Serves a stream of appends, whose first request chooses the journal. The response stream opens before that request arrives, since a
    /// client may wait for it.
    async fn append(&self, request: Request<Streaming<v1::AppendRequest>>) -> Answer<Self::AppendStream> {
        let (host, access) = (self.0.clone(), Access::of(&request)?);
        let mut requests = request
            .into_inner()
            .map(move |r| r.and_then(|r| access.to_journal(&r.journal).map(|()| r)));
        let answers = async move {
            let Some(first) = requests.next().await.transpose()? else {
                return Ok(stream::empty().boxed());
            };
            let copy = host.called(&first.journal).open()?;
            let requests = stream::iter([Ok(first)]).chain(requests);
            Ok(copy.while_open(appends::answer(copy.node.clone(), requests)))
        };
        Ok(Response::new(answers.try_flatten_stream().boxed()))
    }

    async fn put_base(&self, request: Request<Streaming<v1::PutBaseRequest>>) -> Answer<Self::PutBaseStream> {
        let (host, access, mut parts) = (self.0.clone(), Access::of(&request)?, request.into_inner());
        let answers = async move {
            let first = base::next_part(&mut parts).await;
            let journal = match &first {
                Ok(Some(v1::put_base_request::Part::Start(start))) => start.journal.as_str(),
                _ => "",
            };
            access.to_journal(journal)?;
            let copy = host.called(journal).open()?;
            Ok(copy.while_open(base::put(&copy.node, copy.closed(), first, parts)))
        };
        Ok(Response::new(answers.try_flatten_stream().boxed()))
    }

    async fn describe(&self, request: Request<v1::DescribeRequest>) -> Answer<v1::DescribeResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal.describe(request).instrument(copy.span.clone()).await
    }

    async fn acquire_writer(
        &self,
        request: Request<v1::AcquireWriterRequest>,
    ) -> Answer<v1::AcquireWriterResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let action =
            self.0
                .audit
                .begin_if_admin(&request, &request.get_ref().journal, "become the writer")?;
        let answer = copy
            .journal
            .acquire_writer(request)
            .instrument(copy.span.clone())
            .await?;
        match &answer.get_ref().outcome {
            // A standby is refused again and again while another cell serves, so don't record refusals.
            Some(v1::acquire_writer_response::Outcome::Refused(_)) => action.discard(),
            _ => action.answered(None),
        }
        Ok(answer)
    }

    async fn renew_writer(
        &self,
        request: Request<v1::RenewWriterRequest>,
    ) -> Answer<v1::RenewWriterResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .renew_writer(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn release_writer(
        &self,
        request: Request<v1::ReleaseWriterRequest>,
    ) -> Answer<v1::ReleaseWriterResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .release_writer(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn record_session(
        &self,
        request: Request<v1::RecordSessionRequest>,
    ) -> Answer<v1::RecordSessionResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .record_session(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn record_lineage(
        &self,
        request: Request<v1::RecordLineageRequest>,
    ) -> Answer<v1::RecordLineageResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .record_lineage(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn tail(&self, request: Request<v1::TailRequest>) -> Answer<Self::TailStream> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let r = request.get_ref();
        // Record only valid requests. Otherwise a reader could flood the audit log with invented journal names.
        if copy.journal.check(&r.cluster_id, &r.journal).is_ok() {
            self.0
                .audit
                .record_read(&request, &r.journal, "read the stream")?;
        }
        let answer = copy.journal.tail(request).await?;
        Ok(answer.map(|answers| copy.while_open(answers)))
    }

    async fn watch_writer(
        &self,
        request: Request<v1::WatchWriterRequest>,
    ) -> Answer<Self::WatchWriterStream> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let answer = copy.journal.watch_writer(request).await?;
        Ok(answer.map(|answers| copy.while_open(answers)))
    }

    async fn watch_events(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> Answer<Self::WatchEventsStream> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let answer = copy.journal.watch_events(request).await?;
        Ok(answer.map(|answers| copy.while_open(answers)))
    }

    async fn report_cell(&self, request: Request<v1::ReportCellRequest>) -> Answer<v1::ReportCellResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .report_cell(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn hand_over(&self, request: Request<v1::HandOverRequest>) -> Answer<v1::HandOverResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let r = request.get_ref();
        let action = format!("hand over to {}", r.to.as_deref().unwrap_or("any fit cell"));
        let action = self.0.audit.begin(&request, &r.journal, &action)?;
        let answer = copy
            .journal
            .hand_over(request)
            .instrument(copy.span.clone())
            .await?;
        action.answered(match &answer.get_ref().outcome {
            Some(v1::hand_over_response::Outcome::Refused(refused)) => Some(refused),
            _ => None,
        });
        Ok(answer)
    }

    async fn report_replicas(
        &self,
        request: Request<v1::ReportReplicasRequest>,
    ) -> Answer<v1::ReportReplicasResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .report_replicas(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn get_base(&self, request: Request<v1::GetBaseRequest>) -> Answer<Self::GetBaseStream> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let r = request.get_ref();
        if copy.journal.check(&r.cluster_id, &r.journal).is_ok() {
            self.0.audit.record_read(&request, &r.journal, "read a base")?;
        }
        let answer = copy.journal.get_base(request).await?;
        Ok(answer.map(|answers| copy.while_open(answers)))
    }

    async fn commit_base(&self, request: Request<v1::CommitBaseRequest>) -> Answer<v1::CommitBaseResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let r = request.get_ref();
        let action = match r.adopt_as {
            Some(_) => "adopt a server's dataset",
            None => "commit a base",
        };
        let action = self.0.audit.begin_unless_routine(&request, &r.journal, action)?;
        let answer = copy
            .journal
            .commit_base(request)
            .instrument(copy.span.clone())
            .await?;
        action.answered(answer.get_ref().refused.as_ref());
        Ok(answer)
    }

    async fn offer_fold(&self, request: Request<v1::OfferFoldRequest>) -> Answer<v1::OfferFoldResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .offer_fold(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn list_bases(&self, request: Request<v1::ListBasesRequest>) -> Answer<v1::ListBasesResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        copy.journal
            .list_bases(request)
            .instrument(copy.span.clone())
            .await
    }

    async fn compact(&self, request: Request<v1::CompactRequest>) -> Answer<v1::CompactResponse> {
        let copy = self.copy(&request, |r| &r.journal)?;
        let action = self
            .0
            .audit
            .begin(&request, &request.get_ref().journal, "request a compaction")?;
        let answer = copy
            .journal
            .compact(request)
            .instrument(copy.span.clone())
            .await?;
        action.answered(answer.get_ref().refused.as_ref());
        Ok(answer)
    }
}
