//! The shell around the engine. It runs the listeners, connections and timers in one task, so dropping that task simulates a crash.

mod connection;
mod disk;

use crate::engine::{Action, CRON_EVERY, ClientId, Engine, Now};
use crate::{Config, Damage, Dataset, Fault};
use futures_util::stream::FuturesUnordered;
use futures_util::{FutureExt, StreamExt};
use redoubt_env::net::{BoxFuture, Conn, Listener, UNIX};
use redoubt_env::{Env, Timer};
use redoubt_types::{BootTime, ReplId};
use std::collections::BTreeMap;
use std::future::poll_fn;
use std::io;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};

/// Redis reads this much from one client before it serves the next.
const READ_BYTES: usize = 16 * 1024;

/// One server process. Its clones share its state. A restart needs a new `Server`.
#[derive(Clone)]
pub struct Server {
    env: Env,
    shared: Arc<Mutex<Shared>>,
}

struct Shared {
    engine: Engine,
    /// The waker of each connection's future.
    wakers: BTreeMap<ClientId, Waker>,
    read_buffer: Vec<u8>,
}

impl Server {
    /// Creates a server. It does nothing until [`Server::run`] is polled.
    pub fn new(env: Env, config: Config) -> Server {
        let shared = Arc::new(Mutex::new(Shared {
            engine: Engine::new(config, u64::from_le_bytes(env.random_bytes())),
            wakers: BTreeMap::new(),
            read_buffer: vec![0; READ_BYTES],
        }));
        Server { env, shared }
    }

    /// Loads the RDB file if there is one, and serves until the future is dropped or a client sends `SHUTDOWN`. Call it only once.
    ///
    /// # Errors
    /// When the server can't listen or load its file. Also when a command of its master fails, unless `--propagation-error-behavior` is
    /// `ignore`.
    pub fn run(&self) -> BoxFuture<'static, io::Result<()>> {
        let server = self.clone();
        Box::pin(async move {
            let config = server.lock().engine.config.clone();
            let read = |name| disk::read(server.env.files().as_ref(), &config.path(name));
            if config.is_on("cluster-enabled") {
                let nodes = read("cluster-config-file")?;
                let started = server.with_engine(|engine| engine.start_cluster(nodes.as_deref()));
                started.ok_or_else(|| io::Error::other("nodes.conf is damaged"))?;
            }
            let file = read("dbfilename")?;
            let started = server.with_engine(|engine| engine.start(file.as_deref()));
            started.map_err(io::Error::other)?;
            server.with_engine(Engine::cron);
            let mut event_loop = EventLoop {
                futures: FuturesUnordered::new(),
                cron: server.env.timer(CRON_EVERY),
                script_timer: None,
                server,
            };
            for address in listen_addresses(&config) {
                let listener = event_loop.server.env.net().listen(&address).await?;
                event_loop.accept(listener);
            }
            poll_fn(|cx| event_loop.poll(cx)).await
        })
    }

    /// Adds the list `key` to the dataset, without the master's stream.
    pub fn damage(&self, key: &str, damage: Damage) {
        self.lock().engine.damage(key, damage);
    }

    /// Begins a fault. It lasts until each call has had its call of [`Server::end_fault`].
    pub fn begin_fault(&self, fault: Fault) {
        self.lock().engine.faults.push(fault);
    }

    /// Ends a fault, if the server has it.
    pub fn end_fault(&self, fault: Fault) {
        let engine = &mut self.lock().engine;
        if let Some(at) = engine.faults.iter().position(|begun| *begun == fault) {
            engine.faults.remove(at);
        }
        engine.wake_replicas();
    }

    /// Whether the server is a master.
    pub fn is_master(&self) -> bool {
        self.lock().engine.is_master()
    }

    /// Whether any slot is marked `IMPORTING`.
    pub fn is_importing(&self) -> bool {
        self.lock().engine.is_importing()
    }

    /// Whether the server was ever promoted.
    pub fn was_promoted(&self) -> bool {
        self.lock().engine.was_promoted
    }

    /// Returns the number of full syncs that the server has loaded.
    pub fn full_syncs(&self) -> u64 {
        self.lock().engine.full_syncs
    }

    /// Returns `master_replid`.
    pub fn replid(&self) -> ReplId {
        self.lock().engine.replid()
    }

    /// Returns `master_repl_offset`.
    pub fn offset(&self) -> u64 {
        self.lock().engine.offset()
    }

    /// Returns the highest offset that a connected replica has acknowledged.
    pub fn acknowledged(&self) -> u64 {
        self.lock().engine.acknowledged()
    }

    /// Returns the seconds since the last ACK of a connected replica.
    pub fn seconds_since_ack(&self) -> Option<i64> {
        self.lock().engine.seconds_since_ack()
    }

    /// Whether the server closes a replica's link once too many bytes wait there.
    pub fn limits_replicas(&self) -> bool {
        self.lock().engine.config.replica_output_bytes_max().is_some()
    }

    /// Returns the users except `default`, each with the hashes of its passwords.
    pub fn passwords(&self) -> Vec<(bytes::Bytes, Vec<String>)> {
        self.lock().engine.passwords()
    }

    /// Whether the server is loading an RDB.
    pub fn is_loading(&self) -> bool {
        self.lock().engine.is_loading()
    }

    /// Returns a copy of the data. While a script spins, the data includes its first push, and the offset does not.
    pub fn dataset(&self) -> Dataset {
        self.lock().engine.data.clone()
    }

    fn lock(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn with_engine<T>(&self, call: impl FnOnce(&mut Engine) -> T) -> T {
        self.with_shared(|shared| call(&mut shared.engine))
    }

    /// Tells the engine the time, makes the call, and wakes the connections that have something new to do.
    fn with_shared<T>(&self, call: impl FnOnce(&mut Shared) -> T) -> T {
        let mut shared = self.lock();
        shared.engine.now = Now {
            boot: self.env.now(),
            wall_ms: self.env.wall().ms() as i64,
        };
        let result = call(&mut shared);
        while let Some(id) = shared.engine.woken.pop_first() {
            if let Some(waker) = shared.wakers.get(&id) {
                waker.wake_by_ref();
            }
        }
        result
    }
}

fn listen_addresses(config: &Config) -> Vec<String> {
    let ports = ["port", "cluster-port"]
        .map(|name| config.number(name))
        .into_iter()
        .filter(|port| *port != 0);
    let hosts = ports.flat_map(|port| config.text("bind").split(' ').map(move |host| (host, port)));
    let tcp = hosts.map(|(host, port)| match host.contains(':') {
        true => format!("[{host}]:{port}"),
        false => format!("{host}:{port}"),
    });
    let has_socket = !config.text("unixsocket").is_empty();
    let socket = has_socket.then(|| format!("{UNIX}{}", config.path("unixsocket").display()));
    tcp.chain(socket).collect()
}

/// The result of one of the event loop's futures.
enum Event {
    Accepted(Box<dyn Listener>, io::Result<(Box<dyn Conn>, String)>),
    ConnectionEnded,
}

struct EventLoop {
    server: Server,
    futures: FuturesUnordered<BoxFuture<'static, Event>>,
    cron: Timer,
    script_timer: Option<(BootTime, Timer)>,
}

impl EventLoop {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        loop {
            while let Poll::Ready(Some(event)) = self.futures.poll_next_unpin(cx) {
                if let Event::Accepted(listener, accepted) = event {
                    let ((conn, peer), local) = (accepted?, listener.local_addr());
                    let id = self.server.with_engine(|engine| engine.open(peer, local));
                    let served = connection::serve(self.server.clone(), id, conn);
                    self.futures.push(served.map(|()| Event::ConnectionEnded).boxed());
                    self.accept(listener);
                }
            }
            let has_fired = self.poll_timers(cx);
            let actions = std::mem::take(&mut self.server.lock().engine.actions);
            if !has_fired && actions.is_empty() {
                return Poll::Pending;
            }
            for action in actions {
                match action {
                    Action::Connect { link, address } => {
                        let served = connection::connect(self.server.clone(), link, address);
                        self.futures.push(served.map(|()| Event::ConnectionEnded).boxed());
                    }
                    Action::Save { rdb, client } => self.save(&rdb, client),
                    Action::SaveNodes => {
                        let (path, text) = self.server.with_engine(|engine| {
                            (engine.config.path("cluster-config-file"), engine.nodes_file())
                        });
                        disk::write(self.server.env.files().as_ref(), &path, text.as_bytes())?;
                    }
                    Action::Stop(result) => return Poll::Ready(result.map_err(io::Error::other)),
                }
            }
        }
    }

    fn accept(&mut self, mut listener: Box<dyn Listener>) {
        self.futures.push(Box::pin(async move {
            let accepted = listener.accept().await;
            Event::Accepted(listener, accepted)
        }));
    }

    /// Returns whether a timer has fired.
    fn poll_timers(&mut self, cx: &mut Context<'_>) -> bool {
        let env = &self.server.env;
        let deadline = self.server.lock().engine.script_deadline();
        if deadline != self.script_timer.as_ref().map(|(at, _)| *at) {
            self.script_timer = deadline.map(|at| (at, env.timer_until(at)));
        }
        if self
            .script_timer
            .take_if(|(_, timer)| timer.poll_unpin(cx).is_ready())
            .is_some()
        {
            self.server.with_engine(Engine::advance_script);
            return true;
        }
        let is_cron_due = self.cron.poll_unpin(cx).is_ready();
        if is_cron_due {
            self.cron = env.timer(CRON_EVERY);
            self.server.with_engine(Engine::cron);
        }
        is_cron_due
    }

    fn save(&self, rdb: &[u8], client: Option<ClientId>) {
        let path = self.server.lock().engine.config.path("dbfilename");
        let written = disk::write(self.server.env.files().as_ref(), &path, rdb);
        if let Some(id) = client {
            self.server
                .with_engine(|engine| engine.saved(id, written.is_ok()));
        }
    }
}
