//! Provides gRPC reflection. A service decodes the API's descriptors only at its first request, because few nodes ever get one.

use futures_util::future::{Either, Ready, ok};
use std::convert::Infallible;
use std::sync::{Arc, OnceLock};
use std::task::{Context, Poll};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tonic::server::NamedService;
use tonic::service::Routes;
use tonic_reflection::server::{Builder, Error};
use tower::Service;

/// Adds `grpc.reflection.v1.ServerReflection` to `routes`, and the name `v1alpha` that older tools use.
pub(super) fn add_to(routes: Routes) -> Routes {
    routes
        .add_service(Lazy::new(|| builder().build_v1()))
        .add_service(Lazy::new(|| builder().build_v1alpha()))
}

fn builder() -> Builder<'static> {
    Builder::configure().register_encoded_file_descriptor_set(redoubt_proto::DESCRIPTORS)
}

/// A generated service, which is always ready. It is built at its first request.
#[derive(Clone)]
struct Lazy<S> {
    built: Arc<OnceLock<Result<S, Error>>>,
    build: fn() -> Result<S, Error>,
}

impl<S> Lazy<S> {
    fn new(build: fn() -> Result<S, Error>) -> Self {
        let built = Arc::default();
        Lazy { built, build }
    }
}

impl<S: NamedService> NamedService for Lazy<S> {
    const NAME: &'static str = S::NAME;
}

impl<S> Service<Request<Body>> for Lazy<S>
where
    S: Service<Request<Body>, Response = Response<Body>, Error = Infallible> + Clone,
{
    type Response = Response<Body>;
    type Error = Infallible;
    type Future = Either<S::Future, Ready<Result<Response<Body>, Infallible>>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<Body>) -> Self::Future {
        match self.built.get_or_init(self.build) {
            Ok(service) => Either::Left(service.clone().call(request)),
            Err(error) => Either::Right(ok(Status::internal(error.to_string()).into_http())),
        }
    }
}
