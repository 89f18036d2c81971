//! Lets a gRPC call continue on its journal's thread. The connection stays on its own thread, because it may carry calls for many journals.

use super::authorize::Authorized;
use futures_util::TryFutureExt;
use http_body_util::{BodyStream, StreamBody};
use redoubt_env::Env;
use redoubt_env::net::BoxFuture;
use std::convert::Infallible;
use std::task::{Context, Poll};
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::service::Routes;
use tower::Service;

/// A service whose handlers and response streams may move to another thread.
///
/// It wraps the service that charges the responses to the readers' budget. So a response is charged while it waits between two threads.
#[derive(Clone)]
pub(super) struct Movable {
    pub(super) env: Env,
    pub(super) inner: Authorized<Routes>,
}

impl Service<Request<Body>> for Movable {
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Response<Body>, Infallible>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Service::<Request<Body>>::poll_ready(&mut self.inner, cx)
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        let (env, response) = (self.env.clone(), self.inner.call(request));
        let with_movable_body = move |response: Response<Body>| response.map(|body| movable_body(&env, body));
        self.env.movable(response.map_ok(with_movable_body))
    }
}

fn movable_body(env: &Env, body: Body) -> Body {
    // A response that has only a status must end with its headers.
    if tonic::codegen::Body::is_end_stream(&body) {
        return body;
    }
    Body::new(StreamBody::new(env.movable_stream(BodyStream::new(body))))
}
