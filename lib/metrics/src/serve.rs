//! Serves HTTP/1.1, and opens its port through `Env`.
//!
//! The number of connections is limited, and so is the duration of each connection. Slow or silent clients therefore cost little.

use crate::Page;
use crate::token::Token;
use hyper::body::Incoming;
use hyper::header::{ALLOW, CONTENT_TYPE, HeaderName, HeaderValue, WWW_AUTHENTICATE};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use prometheus_client::encoding::prometheus_text;
use redoubt_env::net::Conn;
use redoubt_env::{Env, Task};
use redoubt_security::Reloads;
use redoubt_security::limits::{Limited, PortOptions, Protocol};
use redoubt_types::limits::{ACCEPT_PAUSE, METRICS_CONNECTIONS_MAX, METRICS_DEADLINE};
use std::convert::Infallible;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use tokio::sync::Semaphore;

/// Maximum open connections. Each monitor and load balancer needs one.
const OPEN_MAX: usize = 128;
/// Maximum size of a request's headers. It leaves space for a browser's cookies. A body is never read.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

/// The address and the access settings of the metrics port.
#[derive(Clone, Debug, Default)]
pub struct MetricsPort {
    /// `host:port`.
    pub address: String,
    /// A file with one line, which is a token. A request for `/metrics` must carry this token. The file is read for each request.
    pub token_file: Option<PathBuf>,
    /// The options that this port shares with the service's other ports.
    pub ports: PortOptions,
}

/// A program's response to a `GET` of one of its own paths.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct JsonResponse {
    /// The HTTP status.
    pub status: u16,
    /// The body, a JSON object.
    pub json: String,
}

/// Listens at `port`, and answers each `GET /metrics` with the result of `page`, until the returned task is dropped.
///
/// # Errors
/// When the address can't be bound.
pub async fn serve<F, P>(env: &Env, port: MetricsPort, page: F) -> io::Result<Task<()>>
where
    F: Fn() -> P + Send + Sync + 'static,
    P: Future<Output = Page> + Send + 'static,
{
    serve_with(env, port, page, |_, _| std::future::ready(None)).await
}

/// Works like [`serve`], and also passes the path and query of every other request to `extra_routes`, which may answer it.
///
/// # Errors
/// When the address can't be bound.
pub async fn serve_with<F, P, M, A>(
    env: &Env,
    port: MetricsPort,
    page: F,
    extra_routes: M,
) -> io::Result<Task<()>>
where
    F: Fn() -> P + Send + Sync + 'static,
    P: Future<Output = Page> + Send + 'static,
    M: Fn(String, String) -> A + Send + Sync + 'static,
    A: Future<Output = Option<JsonResponse>> + Send + 'static,
{
    let token = match port.token_file {
        Some(file) => Some(Arc::new(Token::new(env, file).await)),
        None => None,
    };
    if let Some(token) = token.clone() {
        port.ports
            .reloads
            .add("the metrics port's credentials", move || token.read_again());
    }
    let listener = env.net().listen(&port.address).await?;
    let limits = port.ports.limits(OPEN_MAX, OPEN_MAX / 2);
    let mut listener = Limited::wrap(env, listener, "metrics", Protocol::Http, limits);
    tracing::info!("metrics are at http://{}/metrics", listener.local_addr());
    let routes = Arc::new(Routes {
        token,
        page,
        page_permits: Semaphore::new(METRICS_CONNECTIONS_MAX),
        reloads: port.ports.reloads,
        extra_routes,
    });
    let inner = env.clone();
    Ok(env.spawn(async move {
        let mut connection_tasks: Vec<Task<()>> = Vec::new();
        loop {
            let accepted = listener.accept().await;
            connection_tasks.retain(|task| !task.is_finished());
            match accepted {
                Ok((conn, _peer)) => {
                    connection_tasks.push(inner.spawn(routes.clone().answer(inner.clone(), conn)));
                }
                Err(error) => {
                    tracing::warn!(%error, "can't accept a metrics connection");
                    inner.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }))
}

/// Adds the expiry times of the certificates. Every service has this metric.
fn with_expiries(mut page: Page, reloads: &Reloads) -> Page {
    let samples = reloads.expiries().into_iter().map(|expiry| {
        let labels = vec![
            ("kind", if expiry.is_ca { "ca" } else { "own" }.to_owned()),
            ("file", expiry.file.display().to_string()),
            ("subject", expiry.subject),
            ("serial", expiry.serial),
        ];
        (labels, expiry.unix_seconds.into())
    });
    page.gauges(
        "certificate_expiry_timestamp_seconds",
        "When a loaded certificate expires",
        samples,
    );
    page
}

/// The state that all connections share.
struct Routes<F, M> {
    token: Option<Arc<Token>>,
    page: F,
    /// Only a few pages are built at a time. Health checks need no permit, so they never wait for a page.
    page_permits: Semaphore,
    reloads: Reloads,
    extra_routes: M,
}

impl<F, P, M, A> Routes<F, M>
where
    F: Fn() -> P,
    P: Future<Output = Page>,
    M: Fn(String, String) -> A,
    A: Future<Output = Option<JsonResponse>>,
{
    /// Answers one request and closes its connection.
    async fn answer(self: Arc<Self>, env: Env, conn: Box<dyn Conn>) {
        let routes = &*self;
        let service =
            service_fn(|request| async move { Ok::<_, Infallible>(routes.respond(&request).await) });
        let serving = http1::Builder::new()
            .keep_alive(false)
            .max_buf_size(REQUEST_BYTES_MAX)
            // The connection's deadline covers the headers too.
            .header_read_timeout(None)
            .serve_connection(TokioIo::new(conn), service);
        match env.timeout(METRICS_DEADLINE, serving).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::debug!(%error, "can't answer a metrics request"),
            Err(_) => tracing::debug!("a metrics request timed out"),
        }
    }

    async fn respond(&self, request: &Request<Incoming>) -> Response<String> {
        let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
        let is_get_or_head = matches!(*request.method(), Method::GET | Method::HEAD);
        if path != "/metrics" {
            if is_get_or_head
                && let Some(extra) = (self.extra_routes)(path.to_owned(), query.to_owned()).await
            {
                let status = StatusCode::from_u16(extra.status).unwrap_or(StatusCode::INTERNAL_SERVER_ERROR);
                return response(status, (CONTENT_TYPE, "application/json"), extra.json + "\n");
            }
            let body = "metrics are at /metrics\n".to_owned();
            response(StatusCode::NOT_FOUND, (CONTENT_TYPE, "text/plain"), body)
        } else if !is_get_or_head {
            let header = (ALLOW, "GET, HEAD");
            response(StatusCode::METHOD_NOT_ALLOWED, header, String::new())
        } else if let Some(token) = &self.token
            && !token.admits(request.headers()).await
        {
            let header = (WWW_AUTHENTICATE, "Bearer");
            response(StatusCode::UNAUTHORIZED, header, String::new())
        } else {
            let header = (CONTENT_TYPE, prometheus_text::CONTENT_TYPE);
            response(StatusCode::OK, header, self.build_page().await.into_text())
        }
    }

    async fn build_page(&self) -> Page {
        let page = (self.page)();
        let _permit = self.page_permits.acquire().await;
        with_expiries(page.await, &self.reloads).with_version()
    }
}

fn response(status: StatusCode, (name, value): (HeaderName, &'static str), body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    response
        .headers_mut()
        .insert(name, HeaderValue::from_static(value));
    response
}

#[cfg(test)]
#[allow(clippy::disallowed_methods, reason = "tests make the files that are read")]
mod tests {
    use super::*;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    async fn send_request(env: &Env, address: &str, request: &str) -> String {
        let mut conn = env.net().connect(address).await.unwrap();
        conn.write_all(request.as_bytes()).await.unwrap();
        let mut response = String::new();
        conn.read_to_string(&mut response).await.unwrap();
        response
    }

    #[tokio::test]
    async fn each_request_gets_a_current_page() {
        let env = Env::real();
        let address = redoubt_env::ports::free_address();
        let port = MetricsPort {
            address: address.clone(),
            ..MetricsPort::default()
        };
        let started = env.now();
        let inner = env.clone();
        let page = move || {
            let mut page = Page::of("redoubt_test");
            page.gauge("running_seconds", "How long it runs", inner.now().since(started));
            std::future::ready(page)
        };
        let _serving = serve(&env, port.clone(), page).await.unwrap();
        let seconds = async || {
            let response = send_request(&env, &address, "GET /metrics HTTP/1.1\r\nhost: x\r\n\r\n").await;
            assert!(response.starts_with("HTTP/1.1 200 OK\r\n"), "{response}");
            assert!(response.contains("text/plain; version=0.0.4"), "{response}");
            assert!(
                response.contains("redoubt_test_build_info{version="),
                "{response}"
            );
            let value = response
                .lines()
                .find_map(|line| line.strip_prefix("redoubt_test_running_seconds "));
            value.unwrap().parse::<f64>().unwrap()
        };
        // A client that sends nothing does not delay other clients.
        let _silent = env.net().connect(&address).await.unwrap();
        let first = seconds().await;
        assert!(seconds().await > first);
        let other = send_request(&env, &address, "GET / HTTP/1.1\r\nhost: x\r\n\r\n").await;
        assert!(other.starts_with("HTTP/1.1 404 "), "{other}");
        let other = send_request(&env, &address, "POST /metrics HTTP/1.1\r\nhost: x\r\n\r\n").await;
        assert!(other.starts_with("HTTP/1.1 405 "), "{other}");
        assert!(serve(&env, port, || async { Page::of("x") }).await.is_err());
    }

    #[tokio::test]
    async fn metrics_require_the_token_if_it_is_configured() {
        let env = Env::real();
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "open-sesame\n").unwrap();
        let port = MetricsPort {
            address: redoubt_env::ports::free_address(),
            token_file: Some(file.path().to_owned()),
            ..MetricsPort::default()
        };
        let extra_routes = |path: String, _: String| {
            let json = "{}".to_owned();
            std::future::ready((path == "/live").then_some(JsonResponse { status: 200, json }))
        };
        let _serving = serve_with(&env, port.clone(), || async { Page::of("x") }, extra_routes)
            .await
            .unwrap();
        let status = async |path: &str, header: &str| {
            let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\n{header}\r\n");
            send_request(&env, &port.address, &request).await[9..12].to_owned()
        };
        let bearer = |token: &str| format!("authorization: Bearer {token}\r\n");
        assert_eq!(status("/metrics", "").await, "401");
        assert_eq!(status("/metrics", &bearer("open-sesamE")).await, "401");
        assert_eq!(status("/metrics", &bearer("open-sesame")).await, "200");
        // A load balancer's probes have no token.
        assert_eq!(status("/live", "").await, "200");
        std::fs::write(file.path(), "another\n").unwrap();
        assert_eq!(status("/metrics", &bearer("open-sesame")).await, "401");
    }
}
