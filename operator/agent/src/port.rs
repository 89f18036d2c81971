//! Serves the agent's gRPC port, with TLS and the limits on connections.

mod api;

use crate::flags::Flags;
use crate::proto::agent_server::AgentServer;
use crate::workloads::Workloads;
use api::Api;
use redoubt_env::Env;
use redoubt_env::net::tls::TlsServer;
use redoubt_env::net::{Conn, Prepare, Prepared, host_of};
use redoubt_security::limits::{LOBBY_MAX, Limiter, PortOptions, Slot, UnauthenticatedConnections};
use redoubt_security::{Caller, ClusterTls, PacedLog, Role};
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;
use tonic::transport::Server;
use tonic::transport::server::Connected;

/// The connection limit for admins. All other roles together have a separate limit of the same size.
const CONNECTIONS_MAX: usize = 256;
/// Maximum concurrent calls on one connection.
const CALLS_MAX: u32 = 16;
/// Maximum size of a request.
const REQUEST_BYTES_MAX: usize = 64 * 1024;
/// After this much silence the agent pings the peer. The peer then has the same time to answer.
const SILENCE_MAX: Duration = Duration::from_secs(15);
/// The pause after a failure to accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Why an agent without TLS only reports its workloads.
pub(crate) const NEEDS_TLS: &str = "the agent has no TLS, so it obeys no operator, because any local user could run code through it: \
    give the agent --cluster-ca, --cluster-cert and --cluster-key, or --allow-plaintext";

/// The other side of a connection.
#[derive(Clone)]
pub(crate) struct Peer {
    /// `None` if the port has no TLS.
    caller: Option<Caller>,
    address: String,
}

/// A connection that has passed the handshake and the limits.
pub(crate) struct Admitted {
    conn: Box<dyn Conn>,
    peer: Peer,
    _slot: Slot,
}

struct Admission {
    tls: Option<TlsServer>,
    unauthenticated: UnauthenticatedConnections,
    /// Admins are counted separately, so that readers can't lock out the operator.
    admins: Limiter,
    others: Limiter,
    log: PacedLog,
}

pub(crate) async fn listen(
    env: &Env,
    address: SocketAddr,
    tls: &ClusterTls,
    ports: &PortOptions,
) -> io::Result<Prepared<Admitted>> {
    let tls = tls.of_node(env)?;
    let reloads = &ports.reloads;
    if let Some(tls) = tls.clone() {
        reloads.add("the agent port's certificates", move || tls.read_again());
    }
    let listener = env.net().listen(&address.to_string()).await;
    let listener =
        listener.map_err(|error| io::Error::other(format!("can't listen at {address}: {error}")))?;
    let limiter = || Limiter::new(env, ports.limits(CONNECTIONS_MAX, CONNECTIONS_MAX / 4));
    let admission = Arc::new(Admission {
        tls,
        unauthenticated: UnauthenticatedConnections::new(env, LOBBY_MAX),
        admins: limiter(),
        others: limiter(),
        log: PacedLog::new(env),
    });
    let prepare: Prepare<Admitted> = Box::new(move |conn, address| {
        let admission = Arc::clone(&admission);
        Box::pin(async move {
            admission.admit(conn, &address).await.inspect_err(|error| {
                let (log, host) = (&admission.log, host_of(&address));
                log.warn(format!("a connection from {host} was refused: {error}"));
            })
        })
    });
    Ok(Prepared::new(env.clone(), listener, prepare))
}

pub(crate) async fn serve(
    env: &Env,
    listener: Prepared<Admitted>,
    flags: &Flags,
    workloads: &Arc<Workloads>,
    addresses: redoubt_vip::Metrics,
    ports: &PortOptions,
) -> Result<(), tonic::transport::Error> {
    let log = &PacedLog::new(env);
    let incoming = futures_util::stream::unfold(listener, |mut listener| async move {
        loop {
            match listener.next().await {
                Ok(admitted) => return Some((io::Result::Ok(admitted), listener)),
                Err(error) => log.warn(format!(
                    "can't accept a connection: {error}; if there are too many open files, raise `ulimit -Hn`"
                )),
            }
            env.sleep(ACCEPT_PAUSE).await;
        }
    });
    let api = Api {
        env: env.clone(),
        reloads: ports.reloads.clone(),
        name: flags.name.clone(),
        allows_plaintext: flags.allow_plaintext,
        workloads: Arc::clone(workloads),
        addresses,
        log: log.clone(),
    };
    Server::builder()
        .http2_keepalive_interval(Some(SILENCE_MAX))
        .http2_keepalive_timeout(Some(SILENCE_MAX))
        .max_concurrent_streams(CALLS_MAX)
        .add_service(AgentServer::new(api).max_decoding_message_size(REQUEST_BYTES_MAX))
        .serve_with_incoming(incoming)
        .await
}

impl Admission {
    async fn admit(&self, conn: Box<dyn Conn>, address: &str) -> io::Result<Admitted> {
        let (conn, caller) = match &self.tls {
            None => (conn, None),
            Some(tls) => {
                let (_ticket, mut eviction) = self.unauthenticated.enter(address);
                let (conn, certificate) = eviction.race(tls.accept_known(conn)).await??;
                (conn, Some(Caller::of(&certificate.unwrap_or_default())?))
            }
        };
        let limiter = match &caller {
            Some(caller) if !caller.may(Role::Admin) => &self.others,
            _ => &self.admins,
        };
        let _slot = limiter
            .admit(address)
            .map_err(|refusal| io::Error::other(refusal.to_string()))?;
        let address = address.to_owned();
        let peer = Peer { caller, address };
        Ok(Admitted { conn, peer, _slot })
    }
}

impl Connected for Admitted {
    type ConnectInfo = Peer;

    fn connect_info(&self) -> Peer {
        self.peer.clone()
    }
}

redoubt_env::delegate_io_to_conn!(Admitted);
