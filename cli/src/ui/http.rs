//! Serves the page's files and its API over HTTP/1.1. Each connection carries one request, and has a deadline.

use super::api::{Api, Refusal};
use super::guard::Guard;
use hyper::body::Incoming;
use hyper::header::{AUTHORIZATION, CONTENT_TYPE, HOST, HeaderName, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::service_fn;
use hyper::{Method, Request, Response, StatusCode};
use hyper_util::rt::TokioIo;
use redoubt_env::net::{Conn, Listener};
use redoubt_env::{Env, Task};
use redoubt_security::limits::{Limited, PortOptions, Protocol};
use redoubt_types::limits::ACCEPT_PAUSE;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;

/// Maximum open connections. A browser opens up to six.
const CONNECTIONS_MAX: usize = 128;
const CONNECTION_DEADLINE: Duration = Duration::from_secs(10);
/// Maximum size of a request's headers. It leaves space for a browser's cookies. A body is never read.
const REQUEST_BYTES_MAX: usize = 64 * 1024;

const NO_TLS: &str = "This port has no TLS, so the network would see your token. Open the page through a tunnel, as with \
    `ssh -L 7009:127.0.0.1:7009 HOST`, or give `redoubt ui` the flag --allow-plaintext.";

/// The path, type and content of each file. The files say nothing about the cluster, so they need no token.
const FILES: [(&str, &str, &str); 8] = [
    ("/", "text/html; charset=utf-8", include_str!("page/index.html")),
    ("/style.css", "text/css", include_str!("page/style.css")),
    ("/icon.svg", "image/svg+xml", include_str!("page/icon.svg")),
    ("/main.js", "text/javascript", include_str!("page/main.js")),
    ("/dom.js", "text/javascript", include_str!("page/dom.js")),
    ("/state.js", "text/javascript", include_str!("page/state.js")),
    ("/plots.js", "text/javascript", include_str!("page/plots.js")),
    ("/history.js", "text/javascript", include_str!("page/history.js")),
];

/// The browser loads nothing from elsewhere, and refuses to turn a string into markup.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; \
    base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'";

/// The headers of every response.
const HEADERS: [(&str, &str); 6] = [
    ("content-security-policy", POLICY),
    ("cross-origin-resource-policy", "same-origin"),
    ("x-content-type-options", "nosniff"),
    ("cache-control", "no-store"),
    ("allow", "GET"),
    ("www-authenticate", "Bearer"),
];

/// Answers requests until the returned task is dropped.
pub(super) fn serve(env: &Env, listener: Box<dyn Listener>, guard: Guard, api: Api) -> Task<()> {
    let limits = PortOptions::default().limits(CONNECTIONS_MAX, CONNECTIONS_MAX / 2);
    let mut listener = Limited::wrap(env, listener, "ui", Protocol::Http, limits);
    let (inner, site) = (env.clone(), Arc::new((guard, api)));
    env.spawn(async move {
        let mut connections: Vec<Task<()>> = Vec::new();
        loop {
            let accepted = listener.accept().await;
            connections.retain(|task| !task.is_finished());
            match accepted {
                Ok((conn, peer)) => {
                    connections.push(inner.spawn(answer(inner.clone(), conn, peer, site.clone())))
                }
                Err(_) => inner.sleep(ACCEPT_PAUSE).await,
            }
        }
    })
}

async fn answer(env: Env, conn: Box<dyn Conn>, peer: String, site: Arc<(Guard, Api)>) {
    let (guard, api) = &*site;
    let peer = peer.as_str();
    let service = service_fn(|request| async move {
        Ok::<_, Infallible>(match route(guard, api, peer, &request).await {
            Ok((content_type, body)) => response(StatusCode::OK, content_type, body),
            Err((status, why)) => response(status, "text/plain; charset=utf-8", why + "\n"),
        })
    });
    let serving = http1::Builder::new()
        .keep_alive(false)
        .max_buf_size(REQUEST_BYTES_MAX)
        // The connection's deadline covers the headers too.
        .header_read_timeout(None)
        .serve_connection(TokioIo::new(conn), service);
    // A failure concerns only this client, and the page repeats its requests.
    drop(env.timeout(CONNECTION_DEADLINE, serving).await);
}

/// Returns the type and the content of the response.
async fn route(
    guard: &Guard,
    api: &Api,
    peer: &str,
    request: &Request<Incoming>,
) -> Result<(&'static str, String), Refusal> {
    let header = |name: HeaderName| {
        let value = request.headers().get(name);
        value.and_then(|value| value.to_str().ok()).unwrap_or_default()
    };
    let (path, query) = (request.uri().path(), request.uri().query().unwrap_or_default());
    if !guard.accepts_peer(peer, path) {
        Err((StatusCode::FORBIDDEN, NO_TLS.into()))
    } else if !guard.accepts_host(header(HOST)) {
        Err((
            StatusCode::FORBIDDEN,
            "The host name in this URL is not allowed. Add it with --allow-host.".into(),
        ))
    } else if request.method() != Method::GET {
        Err((StatusCode::METHOD_NOT_ALLOWED, "This page is read-only.".into()))
    } else if let Some(&(_, content_type, content)) = FILES.iter().find(|file| file.0 == path) {
        Ok((content_type, content.to_owned()))
    } else if !guard.accepts_authorization(header(AUTHORIZATION)) {
        Err((StatusCode::UNAUTHORIZED, "The token is missing or wrong.".into()))
    } else if path == "/metrics" {
        Ok(("text/plain; version=0.0.4; charset=utf-8", api.metrics().await))
    } else {
        Ok(("application/json", api.get(path, query).await?.to_string()))
    }
}

fn response(status: StatusCode, content_type: &'static str, body: String) -> Response<String> {
    let mut response = Response::new(body);
    *response.status_mut() = status;
    let headers = response.headers_mut();
    headers.insert(CONTENT_TYPE, HeaderValue::from_static(content_type));
    for (name, value) in HEADERS {
        headers.insert(name, HeaderValue::from_static(value));
    }
    response
}
