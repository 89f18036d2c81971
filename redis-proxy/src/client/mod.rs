//! Accepts RESP clients and serves them over proven server connections.
//!
//! During a session, clients are served up to a limit. A client that connects between two sessions waits without a reply, up to the release
//! deadline. A client gets only bytes that the session's hold has released, except for the refusal of the connection itself. This module
//! must not know the journal.
//!
//! Clients connect at [`front`], and `seats` gives each a thread. Most clients share a server connection ([`shared`]). A client whose
//! command needs a dedicated connection gets one (`own`), and keeps it while its `ties` last. While a script keeps the server busy, `desk`
//! serves the clients that need one.
//!
//! A dedicated connection has these parts, in data-path order:
//!
//! - `turn` decides when the client is read.
//! - [`inspect`] judges commands, with the help of `wait` and `peers`.
//! - [`requests`] forwards them.
//! - [`replies`] holds the replies, and `monitor` hides the proxy's own commands in them.
//! - `connection` moves the bytes.

mod budget;
mod connection;
mod desk;
pub mod faults;
mod forward;
pub mod front;
pub mod inspect;
pub mod monitor;
mod own;
mod own_commands;
pub mod peers;
pub mod places;
pub(crate) mod presence;
mod protocol;
pub(crate) mod proxied;
pub mod redacted;
pub mod replies;
pub mod requests;
mod seats;
pub mod shared;
mod ties;
mod turn;
pub mod wait;

use crate::cells::peer::PeerPort;
use crate::cells::whereabouts::{Elsewhere, Whereabouts};
use crate::config::Config;
use crate::session::Session;
use bytes::BytesMut;
use futures_util::stream::{FuturesUnordered, StreamExt};
use own::serve_alone;
use places::{Permit, Places};
use protocol::Protocol;
use redoubt_env::net::{Conn, Listener};
use redoubt_env::{Env, Task};
use redoubt_security::PacedLog;
use redoubt_types::JournalName;
use redoubt_types::limits::{ACCEPT_PAUSE, ARRIVALS_MAX, CLIENT_LINGER};
use seats::Seats;
use shared::{Names, Worker};
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;
use tokio::io::AsyncWriteExt;
use tokio::sync::{Semaphore, mpsc, watch};

/// The delay before draining begins, during which the runtime polls the network.
const DRAIN_LISTENS: Duration = Duration::from_millis(1);
/// The error for a client beyond the limit. It is the same as in Redis.
const TOO_MANY: &str = "ERR max number of clients reached";

/// The settings for serving clients.
#[derive(Clone, Debug)]
pub struct Options {
    /// How long a reply is held, or a new connection waits for a session, before the connection is closed.
    pub release_deadline: Duration,
    /// Whether clients share a connection to the server as long as their commands allow it.
    pub shared: bool,
    /// The most dedicated connections that shared clients may have.
    pub own_max: usize,
    /// How many clients a thread gets before the next thread is used.
    pub clients_per_thread: usize,
    /// How long the server may give invalid replies to barriers before the session ends.
    pub fence_failing_max: Duration,
    /// Whether a read leaves before a commit if no uncommitted effect can have touched its keys.
    pub clean_reads: bool,
    /// Whether connections to cells begin with a header of the PROXY protocol.
    pub proxy_protocol: bool,
    /// The TLS port for reaching other cells. With `None` they are reached at their plain port.
    pub peer_port: Option<PeerPort>,
    /// The journal whose cells clients may be forwarded to.
    pub journal: JournalName,
}

impl From<&Config> for Options {
    fn from(config: &Config) -> Self {
        Options {
            release_deadline: config.release_deadline(),
            shared: config.shared_upstream,
            own_max: config.own_max,
            clients_per_thread: config.clients_per_thread as usize,
            fence_failing_max: config.release_deadline(),
            clean_reads: config.clean_reads,
            proxy_protocol: config.proxy_protocol,
            peer_port: None,
            journal: config.journal.clone(),
        }
    }
}

/// The state that the connections of one thread share.
struct Common {
    serving: watch::Receiver<Option<Arc<Session>>>,
    /// Which cell serves, if not this one.
    whereabouts: watch::Receiver<Whereabouts>,
    options: Options,
    /// Whether the proxy is stopping. It then accepts no new clients and no new commands.
    draining: watch::Receiver<bool>,
    /// The prefix of every marker's name. It is random per process, so that no client can guess it.
    marker_prefix: Arc<str>,
    /// The introductions that this cell confirms or sends when a client is forwarded.
    introductions: forward::Introductions,
    /// The channel to the current session's worker.
    door: watch::Sender<Option<mpsc::Sender<Arrival>>>,
    /// Limits the number of dedicated connections and forwarded clients.
    own: Arc<Semaphore>,
    /// The rate-limited log for warnings that any client can cause.
    log: Arc<PacedLog>,
    env: Env,
}

/// A client that is new, or returns from a dedicated connection.
struct Arrival {
    conn: Box<dyn Conn>,
    /// The client's address.
    peer: String,
    /// The bytes that were read from the client and not forwarded.
    input: BytesMut,
    names: Names,
    protocol: Protocol,
    permit: Permit,
}

impl Arrival {
    fn new(conn: Box<dyn Conn>, peer: String, permit: Permit) -> Self {
        Arrival {
            conn,
            peer,
            input: BytesMut::new(),
            names: Names::default(),
            protocol: Protocol::default(),
            permit,
        }
    }
}

/// Accepts as many clients as `places` allows, and serves each under the session in `serving`. Dropping the future drops every connection.
///
/// Once `draining` is true, it accepts no more clients. Connected clients get the replies to their commands so far, and are closed. The
/// future is then ready.
pub async fn serve(
    mut listener: Box<dyn Listener>,
    (serving, whereabouts): (
        watch::Receiver<Option<Arc<Session>>>,
        watch::Receiver<Whereabouts>,
    ),
    options: Options,
    places: Places,
    env: Env,
    draining: watch::Receiver<bool>,
) {
    let nonce = u128::from_le_bytes(env.random_bytes());
    let marker_prefix: Arc<str> = format!("REDOUBT-REFUSED-{nonce:032x}-").into();
    let own = Arc::new(Semaphore::new(options.own_max.min(Semaphore::MAX_PERMITS)));
    let log = Arc::new(PacedLog::new(&env));
    let (mut threads, mut keepers) = (Vec::new(), Vec::new());
    for thread in 0..env.threads() {
        let common = Arc::new(Common {
            serving: serving.clone(),
            whereabouts: whereabouts.clone(),
            options: options.clone(),
            draining: draining.clone(),
            marker_prefix: Arc::clone(&marker_prefix),
            introductions: forward::Introductions::new(whereabouts.borrow().me(), &options.journal),
            door: watch::Sender::new(None),
            own: Arc::clone(&own),
            log: Arc::clone(&log),
            env: env.clone(),
        });
        if options.shared {
            keepers.push(env.spawn_on(thread, keep_worker(Arc::clone(&common))));
        }
        threads.push(common);
    }
    let seats = Seats::new(threads.len(), options.clients_per_thread);
    let mut clients: FuturesUnordered<Task<()>> = FuturesUnordered::new();
    let mut stops = pin!(asked_to_drain(&threads[0]));
    loop {
        tokio::select! {
            // Remove finished clients first, so that they don't count against the next one.
            biased;
            Some(_) = clients.next() => {}
            () = &mut stops => break,
            accepted = listener.accept() => match accepted {
                Ok((conn, peer)) => {
                    let seat = seats.take();
                    let thread = seat.thread();
                    if let Some(permit) = places.take(seat) {
                        let arrival = Arrival::new(conn, peer, permit);
                        clients.push(env.spawn_on(thread, serve_one(Arc::clone(&threads[thread]), arrival)));
                    } else {
                        log.warn(format!("a client was refused: {} are connected (--clients-max)", places.taken()));
                        turn_away(&env, conn, TOO_MANY).await;
                    }
                }
                Err(error) => {
                    tracing::warn!(%error, "no client connection can be accepted");
                    env.sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }
    // The operating system now refuses new clients, and they go elsewhere.
    drop(listener);
    places.all_left().await;
}

/// Waits until the proxy must stop.
fn asked_to_drain(common: &Common) -> impl Future<Output = ()> + Send + use<> {
    let (env, mut draining) = (common.env.clone(), common.draining.clone());
    async move {
        if draining.wait_for(|drains| *drains).await.is_err() {
            // The sender is gone, so no request to stop can come.
            std::future::pending::<()>().await;
        }
        // Let the runtime poll the network, so that all bytes that have arrived can be read. A timer fires only after such a poll. Yielding
        // is not enough, because the caller may poll this future again first.
        env.sleep(DRAIN_LISTENS).await;
    }
}

/// Waits until the clients of `session` must leave, because the proxy stops or another cell takes over.
fn asked_to_leave(common: &Common, session: &Session) -> impl Future<Output = ()> + Send + use<> {
    let (env, stops, mut leaving) = (common.env.clone(), asked_to_drain(common), session.leaving());
    async move {
        let leaves = async {
            if leaving.wait_for(|leaves| *leaves).await.is_err() {
                std::future::pending::<()>().await;
            }
            // Let the runtime poll the network, as in `asked_to_drain`.
            env.sleep(DRAIN_LISTENS).await;
        };
        tokio::select! {
            biased;
            () = stops => {}
            () = leaves => {}
        }
    }
}

/// Runs this thread's workers for each session, one for each RESP version. Clients reach them through `common.door`.
async fn keep_worker(common: Arc<Common>) {
    let mut serving = common.serving.clone();
    loop {
        let Some(session) = session_before_drain(&common, &mut serving).await else {
            return;
        };
        let (door, arrivals) = mpsc::channel(ARRIVALS_MAX);
        let (other, others) = mpsc::channel(ARRIVALS_MAX);
        common.door.send_replace(Some(door.clone()));
        let workers = [
            (Protocol::Resp2, arrivals, other),
            (Protocol::Resp3, others, door),
        ];
        // Each worker is its own task, so that the next session has workers even if one of these fails.
        let workers = workers.map(|(protocol, arrivals, other)| {
            let worker = Worker::new(
                Arc::clone(&common),
                Arc::clone(&session),
                protocol,
                arrivals,
                other,
            );
            common.env.spawn(worker.run())
        });
        let ended = async {
            for worker in workers {
                worker.await;
            }
        };
        let mut leaving = session.leaving();
        let closes = async {
            if leaving.wait_for(|leaves| *leaves).await.is_ok() {
                common.door.send_replace(None);
            }
            std::future::pending::<()>().await;
        };
        tokio::select! {
            biased;
            () = ended => {}
            () = closes => {}
        }
        common.door.send_replace(None);
    }
}

/// Waits for an open session. Returns `None` if the proxy must stop first.
async fn session_before_drain(
    common: &Common,
    serving: &mut watch::Receiver<Option<Arc<Session>>>,
) -> Option<Arc<Session>> {
    tokio::select! {
        // An existing session takes priority over the stop.
        biased;
        session = session_of(serving) => session,
        () = asked_to_drain(common) => None,
    }
}

/// Waits for an open session.
async fn session_of(serving: &mut watch::Receiver<Option<Arc<Session>>>) -> Option<Arc<Session>> {
    let current = serving
        .wait_for(|s| s.as_ref().is_some_and(|s| s.is_open()))
        .await;
    current.ok().and_then(|s| s.clone())
}

/// Serves a client here, or forwards it to the serving cell.
async fn serve_one(common: Arc<Common>, mut arrival: Arrival) {
    tokio::select! {
        biased; // what has arrived is still answered
        heard = forward::hear_introduction(&common, &mut arrival) => if heard.is_none() { return },
        () = asked_to_drain(&common) => return,
    }
    let mut until = common.env.now().plus(common.options.release_deadline);
    let mut is_heard = false;
    loop {
        let left = until.since(common.env.now());
        let place = match common.env.timeout(left, place(&common)).await {
            // The deadline also applies when the serving cell is known but unreachable.
            Ok(_) if left.is_zero() => break,
            Ok(Some(place)) => place,
            Ok(None) => return,
            Err(_) => break,
        };
        let Some(elsewhere) = place else {
            match serve_here(&common, arrival).await {
                Some(back) => arrival = back,
                None => return,
            }
            continue;
        };
        if !is_heard {
            let mut serving = common.serving.clone();
            is_heard = tokio::select! {
                biased;
                heard = forward::hear_first(&common, &mut arrival) => match heard {
                    Some(()) => true,
                    None => return,
                },
                // The client may be silent for long, and this cell may serve by then.
                _ = session_of(&mut serving) => false,
                () = asked_to_drain(&common) => return,
            };
            until = common.env.now().plus(common.options.release_deadline);
            continue;
        }
        match forward::pass_on(&common, arrival, &elsewhere).await {
            forward::Passed::On => return,
            forward::Passed::Back(back) => arrival = back,
        }
    }
    tracing::debug!(arrival.peer, "nothing was served up to the deadline");
}

/// Waits until another cell serves.
async fn elsewhere(common: &Common) -> Elsewhere {
    let mut whereabouts = common.whereabouts.clone();
    let known = whereabouts.wait_for(|known| known.elsewhere().is_some());
    let known = known.await.ok().and_then(|known| known.elsewhere());
    match known {
        Some(elsewhere) => elsewhere,
        None => std::future::pending().await,
    }
}

/// Waits until some cell serves. Returns `Some(None)` for this cell, and `None` if the proxy must stop.
async fn place(common: &Common) -> Option<Option<Elsewhere>> {
    let mut serving = common.serving.clone();
    tokio::select! {
        biased;
        _ = session_of(&mut serving) => Some(None),
        elsewhere = elsewhere(common) => Some(Some(elsewhere)),
        () = asked_to_drain(common) => None,
    }
}

/// Serves a client under this cell's session. Returns the client if another cell serves by now.
async fn serve_here(common: &Common, arrival: Arrival) -> Option<Arrival> {
    if !common.options.shared {
        return serve_alone(common, arrival).await;
    }
    let patience = common.options.release_deadline;
    let peer = arrival.peer.clone();
    let shown = common.env.timeout(patience, show_in(common, arrival)).await;
    shown.unwrap_or_else(|_| {
        tracing::debug!(peer, "nothing was served up to the deadline");
        None
    })
}

/// Passes a client to the worker of this session or a later one, since none of its bytes were forwarded yet. Returns the client as
/// [`serve_here`] does.
async fn show_in(common: &Common, mut arrival: Arrival) -> Option<Arrival> {
    let mut door = common.door.subscribe();
    loop {
        let current = tokio::select! {
            biased;
            current = door.wait_for(Option::is_some) => match current {
                Ok(current) => current.clone(),
                Err(_) => return None,
            },
            _ = elsewhere(common) => return Some(arrival),
            () = asked_to_drain(common) => return None,
        };
        let Some(worker) = current else {
            continue;
        };
        match worker.send(arrival).await {
            Ok(()) => return None,
            Err(back) => arrival = back.0,
        }
        // That worker is gone. Wait until `door` shows its successor, or that there is none.
        if door.changed().await.is_err() {
            return None;
        }
    }
}

/// Sends a client the error that says why it is not served. None of its commands was forwarded.
async fn turn_away(env: &Env, mut conn: Box<dyn Conn>, error: &str) {
    let line = format!("-{error}\r\n");
    // The line fits any socket's buffer. Don't wait for a client that does not even accept that.
    let _ = env.timeout(CLIENT_LINGER, conn.write_all(line.as_bytes())).await;
}
