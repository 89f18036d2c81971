//! Authorizes requests by the certificate of their connection.
//!
//! Without TLS every request is allowed. With TLS a request passes only if the caller has the role that the request needs. This layer can't
//! see which journal a request names, so it checks only that the caller has the role in at least one journal. Each service then uses
//! [`Access`] to check that the caller has the role in the journal that the request names.

use super::connection_limits::{Peer, Purpose, Quotas};
use super::meter::Meter;
use super::request::meant;
use crate::budget::{Account, Budget, Exhausted};
use crate::config::NodeConfig;
use futures_util::TryFutureExt;
use futures_util::future::{Either, Ready, ready};
use redoubt_env::Env;
use redoubt_env::net::tls::TlsServer;
use redoubt_env::net::{BoxFuture, Conn, Listener, Prepare, Prepared, host_of};
use redoubt_security::limits::{Eviction, UnauthenticatedConnections};
use redoubt_security::{Caller, PacedLog, Role, needed};
use std::sync::Arc;
use std::task::{Context, Poll};
use std::{fmt, io};
use tonic::Status;
use tonic::body::Body;
use tonic::codegen::http::{Request, Response};
use tower::Service;

/// The journal that holds the operator's state. A write to this journal can make the operator start servers with any settings on every
/// host. Such a write therefore needs the role admin.
pub(crate) const OPERATOR_JOURNAL: &str = "operator";

/// An accepted connection. If the node uses TLS, the connection has passed the handshake.
pub(crate) struct Accepted {
    pub(crate) conn: Box<dyn Conn>,
    pub(crate) peer: Arc<Peer>,
    pub(crate) eviction: Eviction,
    /// Resolves when the connection must close to keep the readers within their memory budget.
    pub(crate) over_budget: BoxFuture<'static, ()>,
}

/// The methods with which a front finds its cluster and the writer. None of them returns data.
const FRONT_METHODS: [&str; 7] = [
    "Identify",
    "Status",
    "GetStatus",
    "ListJournals",
    "Describe",
    "WatchWriter",
    "ReportCertificates",
];

/// A listener that accepts connections and identifies their callers.
pub(crate) type Acceptor = Prepared<Accepted>;

/// Wraps `listener`. If `tls` is given, it checks each caller's certificate.
pub(crate) fn acceptor(
    env: &Env,
    config: &NodeConfig,
    budget: Budget,
    listener: Box<dyn Listener>,
    tls: Option<TlsServer>,
) -> Acceptor {
    let limited_log = PacedLog::new(env);
    let unauthenticated = UnauthenticatedConnections::new(env, config.limits.waiting_max);
    let quotas = Arc::new(Quotas::new(env, &config.ports, config.limits));
    let prepare: Prepare<Accepted> = Box::new(move |conn, address| {
        let (ticket, mut eviction) = unauthenticated.enter(&address);
        let (tls, limited_log, quotas) = (tls.clone(), limited_log.clone(), Arc::clone(&quotas));
        let (account, closed) = budget.account();
        Box::pin(async move {
            let (conn, caller, purpose) = eviction.race(identify(tls, conn)).await?.inspect_err(|error| {
                    let host = host_of(&address);
                    let hint = match error.to_string().contains("InvalidContentType") {
                        true => " (it does not use TLS: give that program --cluster-ca, --cluster-cert and --cluster-key)",
                        false => "",
                    };
                    limited_log.warn(format!("a connection from {host} was refused: {error}{hint}"));
                })?;
            let host = host_of(&address).to_owned();
            let over_budget = Box::pin(async move {
                if closed.await.is_ok() {
                    limited_log.warn(format!("a connection from {host} was closed: {Exhausted}"));
                }
            });
            let peer = Arc::new(Peer::new(address, (caller, purpose), account, quotas, ticket));
            Ok(Accepted {
                conn,
                peer,
                eviction,
                over_budget,
            })
        })
    });
    Prepared::new(env.clone(), listener, prepare)
}

/// Returns the caller, and the purpose of its certificate.
async fn identify(
    tls: Option<TlsServer>,
    conn: Box<dyn Conn>,
) -> io::Result<(Box<dyn Conn>, Option<Caller>, Purpose)> {
    let Some(tls) = tls else {
        return Ok((conn, None, Purpose::General));
    };
    let (conn, certificate) = tls.accept_known(conn).await?;
    let (caller, purpose) = match certificate.as_deref() {
        Some(der) if Caller::is_mirror(der) => (Caller::of(der)?, Purpose::Mirror),
        Some(der) => match Caller::of_front(der) {
            Some(front) => (front, Purpose::Front),
            None => (Caller::of(der)?, Purpose::General),
        },
        None => (Caller::default(), Purpose::General),
    };
    Ok((conn, Some(caller), purpose))
}

/// Whether the node has no TLS and listens beyond loopback, so that any caller may do everything.
pub(crate) fn is_open_to_all(config: &NodeConfig) -> bool {
    config.tls.leaves_open(&config.address)
}

/// A service that receives only authorized requests.
#[derive(Clone)]
pub(crate) struct Authorized<S> {
    pub(crate) inner: S,
    pub(crate) limited_log: PacedLog,
}

/// A request's caller, and the role that the request needs.
#[derive(Clone)]
pub(crate) struct Access {
    peer: Arc<Peer>,
    needed: Role,
    limited_log: PacedLog,
}

fn unknown_caller() -> Status {
    Status::permission_denied("request refused: the node can't identify the caller (a bug)")
}

impl Access {
    pub(crate) fn from_request<T>(request: &tonic::Request<T>) -> Result<Access, Status> {
        request.extensions().get().cloned().ok_or_else(unknown_caller)
    }

    /// The caller's share of the memory budget for readers.
    pub(crate) fn account(&self) -> Arc<Account> {
        self.peer.account.clone()
    }

    /// The common name of the caller's certificate. `None` without TLS.
    pub(crate) fn caller_name(&self) -> Option<&str> {
        Some(&self.peer.caller.as_ref()?.name)
    }

    pub(crate) fn address(&self) -> &str {
        &self.peer.address
    }

    /// Whether the caller's certificate has the role admin in `journal`.
    pub(crate) fn is_admin_of(&self, journal: &str) -> bool {
        let caller = self.peer.caller.as_ref();
        caller.is_some_and(|caller| caller.may_in(Role::Admin, journal))
    }

    /// Whether the caller has the needed role in `journal`.
    pub(crate) fn covers(&self, journal: &str) -> bool {
        self.has_role(self.needed, journal)
    }

    /// Whether the caller has `role` in `journal`. Without TLS, every caller has every role.
    pub(crate) fn has_role(&self, role: Role, journal: &str) -> bool {
        let caller = self.peer.caller.as_ref();
        caller.is_none_or(|caller| caller.may_in(role, journal))
    }

    /// Whether a caller that may read `journal` may also read its users, with the hashes of their passwords.
    pub(crate) fn may_copy_settings(&self, journal: &str) -> bool {
        self.peer.purpose == Purpose::Mirror
            || [Role::Writer, Role::Node]
                .into_iter()
                .any(|role| self.has_role(role, meant(journal)))
    }

    /// Refuses the request unless the caller has the needed role in `journal`. Pass the request's `journal` field, in which an empty name
    /// means `default`.
    pub(crate) fn require_journal(&self, journal: &str) -> Result<(), Status> {
        let (needed, journal) = match (self.needed, meant(journal)) {
            (Role::Writer, OPERATOR_JOURNAL) => (Role::Admin, OPERATOR_JOURNAL),
            other => other,
        };
        self.require(
            |caller| caller.may_in(needed, journal),
            format_args!("the request needs the role {needed} for {journal:.64}"),
        )
    }

    /// Refuses the request unless the caller has the needed role in all journals.
    pub(crate) fn require_all_journals(&self) -> Result<(), Status> {
        let needed = self.needed;
        self.require(
            |caller| caller.may(needed),
            format_args!("the request needs the role {needed} for all journals"),
        )
    }

    /// Refuses unless `is_allowed` accepts the caller. Without TLS every caller is accepted.
    fn require(&self, is_allowed: impl Fn(&Caller) -> bool, rule: fmt::Arguments<'_>) -> Result<(), Status> {
        let Some(caller) = self.peer.caller.as_ref().filter(|caller| !is_allowed(caller)) else {
            return Ok(());
        };
        let why = format!("{caller}; {rule}");
        let host = host_of(&self.peer.address);
        self.limited_log.warn(format!("refused: {why} (from {host})"));
        Err(Status::permission_denied(why))
    }
}

/// Authorizes a call of the method at `path`, whether gRPC or frames carry it.
pub(crate) fn admit(peer: &Arc<Peer>, path: &str, limited_log: &PacedLog) -> Result<Access, Status> {
    let needed = needed(path);
    let method = path.rsplit('/').next().unwrap_or_default();
    let access = Access {
        peer: peer.clone(),
        needed,
        limited_log: limited_log.clone(),
    };
    if peer.purpose == Purpose::Front && !FRONT_METHODS.contains(&method) {
        let why =
            format!("the request {method} needs the role {needed}, but the certificate has the role front");
        limited_log.warn(format!("refused: {why} (from {})", host_of(&peer.address)));
        return Err(Status::permission_denied(why));
    }
    access.require(
        |caller| caller.may_in_some(needed),
        format_args!("the request {method} needs the role {needed}: use a certificate with that role"),
    )?;
    let Err((role, refusal)) = peer.admit(method, needed) else {
        return Ok(access);
    };
    let why = format!(
        "the limit for the role {role} is reached: {refusal}. Find the program that leaks connections, or raise --readers-max for readers"
    );
    let host = host_of(&peer.address);
    limited_log.warn(format!("a connection from {host} was refused: {why}"));
    Err(Status::resource_exhausted(why))
}

impl<S> Service<Request<Body>> for Authorized<S>
where
    S: Service<Request<Body>, Response = Response<Body>>,
    S::Future: Send + 'static,
{
    type Response = Response<Body>;
    type Error = S::Error;
    type Future =
        Either<Ready<Result<Response<Body>, S::Error>>, BoxFuture<'static, Result<Response<Body>, S::Error>>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, mut request: Request<Body>) -> Self::Future {
        let peer = request.extensions().get().ok_or_else(unknown_caller);
        let path = request.uri().path();
        let admitted = peer.and_then(|peer| {
            let access = admit(peer, path, &self.limited_log)?;
            let meter = Meter::start(peer, path, access.needed);
            let meter = meter.map_err(|e| Status::resource_exhausted(e.to_string()))?;
            Ok((access, meter))
        });
        let (access, meter) = match admitted {
            Ok(admitted) => admitted,
            Err(refusal) => return Either::Left(ready(Ok(refusal.into_http()))),
        };
        request.extensions_mut().insert(access);
        Either::Right(match meter {
            None => Box::pin(self.inner.call(request)),
            Some(meter) => {
                let response_future = self.inner.call(request.map(|body| meter.charge_request(body)));
                Box::pin(response_future.map_ok(|response| response.map(|body| meter.charge_response(body))))
            }
        })
    }
}
