//! Provides three things for tests: a real redis-server on loopback, a proxy session, and clients that send raw bytes. There is no journal,
//! so the test decides when writes are committed.
#![expect(
    clippy::unwrap_used,
    clippy::expect_used,
    reason = "helpers of tests: a failure is the test's"
)]

mod server;

pub(crate) use server::Server;

use crate::mode::is_shared;
use bytes::BytesMut;
use redoubt_env::net::Conn;
use redoubt_env::planted::patience;
use redoubt_env::{Env, Task};
use redoubt_proxy::accept::client_limit::ClientLimit;
use redoubt_proxy::accept::{self, Options};
use redoubt_proxy::serving_cell::WriterLocation;
use redoubt_proxy::session::Session;
use redoubt_proxy::session::capture::buffer::{Bounds, DoubleBuffer};
use redoubt_proxy::session::hold::Hold;
use redoubt_proxy::upstream::{Control, barrier};
use redoubt_resp::info::{parse_replication, parse_server};
use redoubt_resp::reply::Value;
use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, REPLY_BYTES_MAX, UNCOMMITTED_BYTES_MAX};
use redoubt_types::{BootTime, Db, Epoch, HolderId, Offset};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::watch;

/// The longest time that an event takes on an idle machine. A test waits for `patience(TIMEOUT)`.
pub(crate) const TIMEOUT: Duration = Duration::from_secs(10);
/// How long a test waits to check that an event does not happen. A barrier takes under 1 ms, so this period is long enough, and the tests
/// stay fast.
pub(crate) const QUIET_PERIOD: Duration = Duration::from_millis(150);
/// The release deadline of a test that waits for it to pass. The test's other replies must leave within this time.
pub(crate) const SHORT_DEADLINE: Duration = Duration::from_secs(2);
/// The reply to a client's first `SUBSCRIBE c`.
pub(crate) const SUBSCRIBED: &str = "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n";
/// A time that outlasts every wait of a test.
const NEVER: Duration = Duration::from_secs(3600);

/// A server, a session, its barrier task and the proxy's client path.
pub(crate) struct Lab {
    pub(crate) env: Env,
    pub(crate) server: Server,
    pub(crate) session: Arc<Session>,
    pub(crate) serving: watch::Sender<Option<Arc<Session>>>,
    pub(crate) addr: String,
    /// Set to make the proxy drain its clients and stop.
    pub(crate) drain: watch::Sender<bool>,
    limit: ClientLimit,
    tasks: Vec<Task<()>>,
    barrier_failing_max: Duration,
    capture_paused: Arc<AtomicBool>,
    is_shared: bool,
}

/// The settings of a lab.
pub(crate) struct LabOptions {
    pub(crate) release_deadline: Duration,
    pub(crate) clients_max: usize,
    pub(crate) lease: Duration,
    pub(crate) serving: bool,
    pub(crate) sends_barriers: bool,
    pub(crate) barrier_failing_max: Duration,
    pub(crate) clean_reads: bool,
    pub(crate) dedicated_max: usize,
    pub(crate) threads: usize,
    pub(crate) reply_bytes_max: usize,
}

impl Default for LabOptions {
    fn default() -> Self {
        LabOptions {
            release_deadline: NEVER,
            clients_max: 100,
            lease: NEVER,
            serving: true,
            sends_barriers: true,
            barrier_failing_max: NEVER,
            clean_reads: true,
            dedicated_max: usize::MAX,
            reply_bytes_max: REPLY_BYTES_MAX,
            // Clients share a connection only within a thread.
            threads: if is_shared() { 1 } else { 3 },
        }
    }
}

impl Lab {
    pub(crate) async fn new() -> Self {
        Self::with(|_| {}).await
    }

    /// Starts a lab that commits all writes at once.
    pub(crate) async fn committing() -> Self {
        let lab = Self::new().await;
        lab.commit_forever();
        lab
    }

    /// Starts a lab that spreads its clients over three threads, in turn.
    pub(crate) async fn with_threads() -> Self {
        Self::with(|o| o.threads = 3).await
    }

    /// Starts a lab. `adjust` can change the default settings first.
    pub(crate) async fn with(adjust: impl FnOnce(&mut LabOptions)) -> Self {
        let mut settings = LabOptions::default();
        adjust(&mut settings);
        let env = Env::real()
            .with_threads("clients", settings.threads)
            .await
            .unwrap();
        let server = Server::start(&env).await;
        let session = session_on(&env, &server, settings.lease).await;
        let (serving, current_session) = watch::channel(settings.serving.then(|| Arc::clone(&session)));
        let (drain, draining) = watch::channel(false);
        let listener = env.net().listen("127.0.0.1:0").await.unwrap();
        let addr = listener.local_addr();
        let options = Options {
            release_deadline: settings.release_deadline,
            shared: is_shared(),
            own_max: settings.dedicated_max,
            clients_per_thread: 1,
            fence_failing_max: settings.barrier_failing_max,
            clean_reads: settings.clean_reads,
            proxy_protocol: false,
            peer_port: None,
            has_open_port: false,
            journal: Default::default(),
        };
        // There is no other cell.
        let (_, writer_location) = watch::channel(WriterLocation::new(HolderId::new(1).unwrap(), None));
        let limit = ClientLimit::new(settings.clients_max).with_reply_bytes_max(settings.reply_bytes_max);
        let serving_cell = (current_session, writer_location);
        let serve = accept::serve(
            listener,
            serving_cell,
            options,
            limit.clone(),
            env.clone(),
            draining,
        );
        let tasks = vec![env.spawn(serve)];
        let mut lab = Lab {
            drain,
            env,
            server,
            session,
            serving,
            addr,
            limit,
            tasks,
            barrier_failing_max: settings.barrier_failing_max,
            capture_paused: Arc::default(),
            is_shared: is_shared(),
        };
        if settings.sends_barriers {
            lab.start_barriers();
        }
        lab
    }

    /// Sends `commands`, and waits until the server has executed a write. If the test then commits up to the server's offset, the commit
    /// includes that write.
    pub(crate) async fn write(&self, client: &mut Client, commands: &str) {
        let before = self.offset().await;
        client.send(commands).await;
        let written = async {
            while self.offset().await == before {
                self.env.sleep(Duration::from_millis(1)).await;
            }
        };
        let written = self.env.timeout(patience(TIMEOUT), written).await;
        written.expect("the server executed no write");
    }

    /// Waits until a drain has closed all clients.
    pub(crate) async fn drained(&self, within: Duration) {
        let gone = async {
            while !self.tasks.first().is_some_and(Task::is_finished) {
                self.env.sleep(Duration::from_millis(5)).await;
            }
        };
        let gone = self.env.timeout(within, gone).await;
        gone.expect("clients are still served");
    }

    /// Waits until the proxy has only `count` clients. A client counts until the proxy has finished all work for it, on whichever thread.
    pub(crate) async fn wait_for_clients(&self, count: u64) {
        let reached = async {
            while self.limit.taken() != count {
                self.env.sleep(Duration::from_millis(1)).await;
            }
        };
        let reached = self.env.timeout(patience(TIMEOUT), reached).await;
        reached.expect("the proxy still serves a client that has left");
    }

    pub(crate) fn start_barriers(&mut self) {
        let barrier = barrier::run(self.session.clone(), self.env.clone(), self.barrier_failing_max);
        self.tasks.push(self.env.spawn(barrier));
    }

    /// Starts a task that replaces the proxy's capture of the replication stream. The task indexes the server's writes from now on, and
    /// commits nothing.
    pub(crate) async fn begin_capture(&mut self) {
        let from = self.session.hold.committed();
        let mut stream = self.stream(from).await;
        let bounds = Bounds {
            entry_max: ENTRY_PAYLOAD_BYTES_MAX,
            uncommitted_max: UNCOMMITTED_BYTES_MAX,
        };
        let mut buffer = DoubleBuffer::new(from, Db::default(), bounds);
        let (env, session) = (self.env.clone(), Arc::clone(&self.session));
        let paused = Arc::clone(&self.capture_paused);
        self.tasks.push(self.env.spawn(async move {
            while stream.read_buf(buffer.space()).await.unwrap() > 0 {
                while paused.load(Ordering::Relaxed) {
                    env.sleep(Duration::from_millis(1)).await;
                }
                let wall = env.wall();
                session
                    .clean
                    .index(|on_transaction| buffer.filled(wall, on_transaction))
                    .unwrap();
            }
        }));
    }

    /// Stops indexing the stream.
    pub(crate) fn pause_capture(&self) {
        self.capture_paused.store(true, Ordering::Relaxed);
    }

    /// Resumes indexing, including the bytes that arrived meanwhile.
    pub(crate) fn resume_capture(&self) {
        self.capture_paused.store(false, Ordering::Relaxed);
    }

    /// Opens a replication link that carries the server's stream from `from` on.
    pub(crate) async fn stream(&self, from: Offset) -> Box<dyn Conn> {
        let mut replica = self.direct_client().await;
        let psync = format!("PSYNC {} {}\r\n", self.session.replid, from.psync());
        replica.send_raw(psync).await;
        let line = replica.read_line().await;
        assert!(line.starts_with("+CONTINUE"), "{line:?}");
        replica.conn
    }

    async fn connect(&self, addr: &str) -> Client {
        let (env, conn) = (self.env.clone(), self.env.net().connect(addr).await.unwrap());
        Client {
            env,
            conn,
            is_shared: self.is_shared,
        }
    }

    pub(crate) async fn client(&self) -> Client {
        self.connect(&self.addr).await
    }

    /// Connects a client, and waits until the proxy has served its PING.
    pub(crate) async fn pinged_client(&self) -> Client {
        let mut client = self.client().await;
        client.exchange("PING\r\n", "+PONG\r\n").await;
        client
    }

    /// Connects a client directly to the server.
    pub(crate) async fn direct_client(&self) -> Client {
        self.connect(&self.server.addr).await
    }

    /// Waits until a script keeps the server busy.
    pub(crate) async fn wait_until_busy(&self) {
        loop {
            let mut probe = self.direct_client().await;
            probe.send_raw("PING\r\n").await;
            if probe.read_line().await.starts_with("-BUSY") {
                return;
            }
        }
    }

    /// Returns the server's offset.
    pub(crate) async fn offset(&self) -> Offset {
        self.server.offset(&self.env).await
    }

    /// Commits everything before `end`.
    pub(crate) fn commit(&self, end: Offset) {
        self.session
            .hold
            .on_appended(end, self.env.now(), true, NEVER, Duration::ZERO);
    }

    /// Commits everything that the server has written so far.
    pub(crate) async fn commit_all(&self) {
        self.commit(self.offset().await);
    }

    /// Commits all present and future writes.
    pub(crate) fn commit_forever(&self) {
        self.commit(Offset::new(u64::MAX / 2));
    }

    pub(crate) fn renew(&self, lease: Duration) {
        self.session
            .hold
            .on_renewed(self.env.now(), lease, Duration::ZERO);
    }
}

pub(crate) async fn session_on(env: &Env, server: &Server, lease: Duration) -> Arc<Session> {
    let mut control = server.control(env).await;
    let replication = call(&mut control, "INFO replication").await;
    let replication = parse_replication(replication.as_bytes().unwrap()).unwrap();
    let info = call(&mut control, "INFO server").await;
    let run_id = parse_server(info.as_bytes().unwrap()).unwrap().run_id;
    let hold = Hold::new(replication.offset, env.now().plus(lease), env.clone());
    let (replid, upstream) = (replication.replid, server.upstream());
    let session = Session::new(
        Epoch::FIRST,
        replid,
        run_id,
        upstream,
        hold,
        UNCOMMITTED_BYTES_MAX,
    );
    Arc::new(session)
}

/// Sends a command whose arguments are separated by spaces, and returns the reply.
pub(crate) async fn call(control: &mut Control, command: &str) -> Value {
    let args: Vec<_> = command.split(' ').map(str::as_bytes).collect();
    control.call(&args, patience(TIMEOUT)).await.unwrap()
}

pub(crate) fn eval_command(script: &str) -> String {
    format!("*3\r\n$4\r\nEVAL\r\n${}\r\n{script}\r\n$1\r\n0\r\n", script.len())
}

pub(crate) fn set_command(key: &str, value: &str) -> String {
    let (key_len, len) = (key.len(), value.len());
    format!("*3\r\n$3\r\nSET\r\n${key_len}\r\n{key}\r\n${len}\r\n{value}\r\n")
}

/// A client that sends and expects raw bytes.
pub(crate) struct Client {
    env: Env,
    pub(crate) conn: Box<dyn Conn>,
    is_shared: bool,
}

impl Client {
    /// Sends bytes. With shared connections it first converts inline commands to arrays, because an inline command needs a dedicated
    /// connection.
    pub(crate) async fn send(&mut self, bytes: impl AsRef<[u8]>) {
        let mut bytes = bytes.as_ref().to_vec();
        let inline = bytes.first().is_some_and(u8::is_ascii_alphabetic) && bytes.ends_with(b"\r\n");
        if self.is_shared && inline && !bytes.contains(&b'$') {
            bytes = as_arrays(&bytes);
        }
        self.send_raw(bytes).await;
    }

    pub(crate) async fn send_raw(&mut self, bytes: impl AsRef<[u8]>) {
        let write = self.conn.write_all(bytes.as_ref());
        self.env.timeout(patience(TIMEOUT), write).await.unwrap().unwrap();
    }

    /// Sends bytes to a peer that may close before it has read them all.
    pub(crate) async fn send_ignoring_close(&mut self, bytes: &[u8]) {
        let sent = self
            .env
            .timeout(patience(TIMEOUT), self.conn.write_all(bytes))
            .await;
        sent.expect("it takes them or closes").ok();
    }

    /// Asserts that the next bytes are `want`.
    pub(crate) async fn expect(&mut self, want: impl AsRef<[u8]>) {
        let want = want.as_ref();
        let mut got = vec![0; want.len()];
        let read = self
            .env
            .timeout(patience(TIMEOUT), self.conn.read_exact(&mut got))
            .await;
        match read {
            Ok(Ok(_)) => assert_eq!(String::from_utf8_lossy(&got), String::from_utf8_lossy(want)),
            other => panic!("{other:?} instead of {:?}", String::from_utf8_lossy(want)),
        }
    }

    /// Asserts that the next bytes are `want`, and that the first byte does not arrive before `earliest`.
    pub(crate) async fn expect_after(&mut self, earliest: BootTime, want: &str) {
        self.expect(&want[..1]).await;
        assert!(self.env.now() >= earliest, "{want:?} came too early");
        self.expect(&want[1..]).await;
    }

    /// Asserts that the next bytes are `start`, and skips the rest of their last line.
    pub(crate) async fn expect_line(&mut self, start: &str) {
        self.expect(start).await;
        self.read_line().await;
    }

    /// Sends `commands`, and asserts that the next bytes are `replies`.
    pub(crate) async fn exchange(&mut self, commands: impl AsRef<[u8]>, replies: impl AsRef<[u8]>) {
        self.send(commands).await;
        self.expect(replies).await;
    }

    /// Sends `commands`, and asserts that no reply arrives for a while.
    pub(crate) async fn send_unanswered(&mut self, commands: &str) {
        self.send(commands).await;
        self.expect_silence().await;
    }

    /// Reads the next line, without its CR LF.
    pub(crate) async fn read_line(&mut self) -> String {
        let mut line = Vec::new();
        while !line.ends_with(b"\r\n") {
            let byte = self.env.timeout(patience(TIMEOUT), self.conn.read_u8()).await;
            line.push(byte.unwrap().unwrap());
        }
        line.truncate(line.len() - 2);
        String::from_utf8(line).unwrap()
    }

    /// Reads the next reply, which must be a bulk string.
    pub(crate) async fn read_bulk(&mut self) -> String {
        let len = self.read_line().await;
        let len: usize = len[1..].parse().unwrap_or_else(|_| panic!("{len}"));
        let mut text = vec![0; len + 2];
        let read = self
            .env
            .timeout(patience(TIMEOUT), self.conn.read_exact(&mut text))
            .await;
        read.unwrap().unwrap();
        text.truncate(len);
        String::from_utf8(text).unwrap()
    }

    /// Asserts that the next reply is the server's `BUSY` error.
    pub(crate) async fn expect_busy(&mut self) {
        let line = self.read_line().await;
        assert!(line.starts_with("-BUSY Redis is busy"), "{line}");
    }

    /// Asserts that nothing arrives for a while, and that the connection stays open.
    pub(crate) async fn expect_silence(&mut self) {
        let mut byte = [0];
        let read = self.env.timeout(QUIET_PERIOD, self.conn.read(&mut byte)).await;
        assert!(read.is_err(), "{read:?} {byte:?} instead of silence");
    }

    /// Asserts that the connection closes without another byte.
    pub(crate) async fn expect_end(&mut self) {
        assert_eq!(String::from_utf8_lossy(&self.read_to_end().await), "");
    }

    /// Reads until the connection closes.
    pub(crate) async fn read_to_end(&mut self) -> Vec<u8> {
        let mut all = Vec::new();
        // A reset also counts as the end.
        let read = self
            .env
            .timeout(patience(TIMEOUT), self.conn.read_to_end(&mut all));
        let _ = read.await.expect("the connection must end");
        all
    }
}

/// Converts inline commands to the arrays that client libraries send.
fn as_arrays(lines: &[u8]) -> Vec<u8> {
    let mut out = BytesMut::new();
    for line in std::str::from_utf8(lines).unwrap().lines() {
        let args: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
        redoubt_resp::stream::encode_command(&args, &mut out);
    }
    out.to_vec()
}
