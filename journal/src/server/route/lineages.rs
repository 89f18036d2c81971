//! Implements the gRPC service `redoubt.v1.Lineages`, by passing each request to `redoubt.v1.Journal` with its known steps.

use super::{ResponseStream, Router, RpcResult};
use redoubt_proto::v1::{self, KnownSteps, journal_server::Journal, lineages_server::Lineages};
use tonic::Request;

/// Returns the steps that the caller has, if the request has come through this service.
pub(super) fn known_steps<T>(request: &Request<T>) -> Option<KnownSteps> {
    request.extensions().get().copied().flatten()
}

fn unwrap<S, T: Default>(short: Request<S>, split: fn(S) -> (Option<T>, Option<KnownSteps>)) -> Request<T> {
    let (metadata, mut extensions, short) = short.into_parts();
    let (request, known) = split(short);
    extensions.insert(known);
    Request::from_parts(metadata, extensions, request.unwrap_or_default())
}

#[tonic::async_trait]
impl Lineages for Router {
    type TailStream = ResponseStream<v1::TailResponse>;

    async fn describe(&self, request: Request<v1::ShortDescribeRequest>) -> RpcResult<v1::DescribeResponse> {
        Journal::describe(self, unwrap(request, |r| (r.request, r.known))).await
    }

    async fn acquire_writer(
        &self,
        request: Request<v1::ShortAcquireWriterRequest>,
    ) -> RpcResult<v1::AcquireWriterResponse> {
        Journal::acquire_writer(self, unwrap(request, |r| (r.request, r.known))).await
    }

    async fn tail(
        &self,
        request: Request<v1::ShortTailRequest>,
    ) -> RpcResult<ResponseStream<v1::TailResponse>> {
        Journal::tail(self, unwrap(request, |r| (r.request, r.known))).await
    }
}
