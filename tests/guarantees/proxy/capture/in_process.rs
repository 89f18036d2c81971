//! A capture session in this process, between a real redis-server and a real journal of one node.

use super::{Server, TIMEOUT};
use bytes::BytesMut;
use redoubt_client::{AppendStart, Client, Session as SessionRecord, TailEvent};
use redoubt_env::{Env, Task};
use redoubt_proxy::session::append::Append;
use redoubt_proxy::session::append::lease::LeaseTerms;
use redoubt_proxy::session::append::renewal::LeaseKeeper;
use redoubt_proxy::session::capture::buffer::{Bounds, DoubleBuffer};
use redoubt_proxy::session::capture::link::{Link, Target};
use redoubt_proxy::session::capture::{Capture, CaptureTerms};
use redoubt_proxy::session::hold::Hold;
use redoubt_proxy::session::{EndReason, Session};
use redoubt_proxy::upstream::Control;
use redoubt_resp::info::{parse_info, parse_replication, parse_server};
use redoubt_tests::{Program, client_config};
use redoubt_types::limits::{ENTRY_PAYLOAD_BYTES_MAX, UNCOMMITTED_BYTES_MAX};
use redoubt_types::{HolderId, LineageStep, Offset};
use std::sync::Arc;
use std::time::Duration;
use tempfile::TempDir;
use tokio::sync::watch;

const TERMS: LeaseTerms = LeaseTerms {
    duration: Duration::from_secs(3),
    margin: Duration::from_millis(300),
    renew_every: Duration::from_millis(750),
};

/// Runs one command of each kind that affects framing: plain, large, transaction, script and another database.
pub(crate) async fn write_varied_commands(control: &mut Control, round: usize) {
    let n = round.to_string();
    let large = vec![b'v'; 1 + (round * 7919) % 100_000];
    let script = "redis.call('SET', KEYS[1], 'x') redis.call('INCR', 'n') return 1";
    let commands: Vec<Vec<&[u8]>> = vec![
        vec![b"SET", b"k", n.as_bytes()],
        vec![b"SET", b"large", &large],
        vec![b"SET", b"short-lived", b"x", b"PX", b"5"],
        vec![b"SELECT", b"3"],
        vec![b"RPUSH", b"list", n.as_bytes()],
        vec![b"MULTI"],
        vec![b"INCR", b"n"],
        vec![b"SET", b"in-multi", &large[..large.len() / 3]],
        vec![b"EXEC"],
        vec![b"EVAL", script.as_bytes(), b"1", b"from-script"],
        vec![b"SELECT", b"0"],
        vec![b"PUBLISH", b"channel", b"message"],
    ];
    for command in commands {
        let reply = control.call(&command, TIMEOUT).await.unwrap();
        assert_eq!(reply.as_error(), None);
    }
}

/// Returns the `Target` with which capture attaches to the server's stream at its current offset.
pub(crate) async fn target(env: &Env, server: &Server) -> Target {
    let info = server.control(env).await.call(&[b"INFO"], TIMEOUT).await.unwrap();
    let text = info.as_bytes().unwrap();
    let (identity, replication) = (parse_server(text).unwrap(), parse_replication(text).unwrap());
    Target {
        upstream: server.upstream(),
        run_id: identity.run_id,
        under: replication.replid,
        from: replication.offset,
        listening_port: 7000,
    }
}

pub(crate) struct CaptureSetup {
    pub(crate) env: Env,
    pub(crate) server: Server,
    /// Identifies the server's replication stream and the offset at which the session begins.
    pub(crate) target: Target,
    pub(crate) client: Client,
    pub(crate) session: Arc<Session>,
    node: Option<Program>,
    address: String,
    capture: Task<EndReason>,
    stop: watch::Sender<bool>,
    dir: TempDir,
}

impl CaptureSetup {
    /// Starts an empty server, and a session at the journal's beginning.
    pub(crate) async fn new() -> Self {
        let env = Env::real();
        let server = Server::start(&env).await;
        let target = target(&env, &server).await;
        assert_eq!(
            target.from,
            Offset::ZERO,
            "the journal is empty, so the server has to be"
        );
        let address = redoubt_env::ports::free_address();
        let dir = TempDir::new().unwrap();
        let node = node(&address, &dir);
        let config = client_config(vec![address.clone()], "default");
        let client = Client::new(env.clone(), config);
        client.bootstrap(TIMEOUT).await.unwrap();
        let (session, append, buffer) = session(&env, &client, &target).await;
        let (link, _) = Link::attach(&env, &target).await.unwrap();
        let terms = CaptureTerms {
            listening_port: 7000,
            unreachable_max: Duration::from_secs(15),
        };
        let capture = Capture::new(env.clone(), Arc::clone(&session), terms, link, buffer);
        let (stop, mut stopped) = watch::channel(false);
        let capture = env.spawn(capture.run(append, async move {
            let _ = stopped.wait_for(|s| *s).await;
        }));
        CaptureSetup {
            env,
            server,
            target,
            client,
            session,
            node: Some(node),
            address,
            capture,
            stop,
            dir,
        }
    }

    /// Asks capture to stop cleanly.
    pub(crate) fn stop(&self) {
        self.stop.send_replace(true);
    }

    /// Waits for the session to end and returns the reason.
    pub(crate) async fn wait_for_end(&mut self) -> EndReason {
        self.env
            .timeout(TIMEOUT, &mut self.capture)
            .await
            .unwrap()
            .unwrap()
    }

    /// Returns the server's offset.
    pub(crate) async fn offset(&self) -> Offset {
        self.server.offset(&self.env).await
    }

    /// Returns the offset that capture has acknowledged to the server.
    pub(crate) async fn acked_offset(&self) -> Option<Offset> {
        let info = self.server.replication_info(&self.env).await;
        // slave0:ip=127.0.0.1,port=7000,state=online,offset=14,lag=0
        let line = parse_info(&info).get("slave0")?.to_owned();
        let offset = line.split(',').find_map(|part| part.strip_prefix("offset="))?;
        Some(Offset::new(offset.parse().unwrap()))
    }

    /// Waits until everything before `end` is committed.
    pub(crate) async fn wait_committed(&self, end: Offset) {
        self.wait_until(async || self.session.hold.committed() >= end)
            .await;
    }

    /// Waits until the server has capture's acknowledgement of everything before `end`.
    pub(crate) async fn wait_acked(&self, end: Offset) {
        self.wait_until(async || self.acked_offset().await >= Some(end))
            .await;
    }

    async fn wait_until(&self, done: impl AsyncFn() -> bool) {
        let waiting = async {
            while !done().await {
                self.env.sleep(Duration::from_millis(5)).await;
            }
        };
        if self
            .env
            .timeout(redoubt_env::planted::patience(TIMEOUT), waiting)
            .await
            .is_err()
        {
            let status = self.client.status().await;
            panic!("the journal is {status:#?}, the session {:?}", self.session);
        }
    }

    /// Returns the journal's bytes from the session's beginning to `end`.
    pub(crate) async fn journal_bytes(&self, end: Offset) -> BytesMut {
        let wanted = end.since(self.target.from).unwrap() as usize;
        let (mut tail, mut bytes) = (self.client.tail(self.target.from, false), BytesMut::new());
        while bytes.len() < wanted {
            match self.env.timeout(TIMEOUT, tail.next()).await.unwrap().unwrap() {
                TailEvent::Entry(entry) => bytes.extend_from_slice(&entry.bytes),
                TailEvent::End => break,
                TailEvent::Lineage(_) | TailEvent::Mark { .. } => {}
            }
        }
        bytes
    }

    /// Returns the server's offset once no key of [`write_varied_commands`] can expire, which would lengthen the stream.
    pub(crate) async fn final_offset(&self, writer: &mut Control) -> Offset {
        writer.call(&[b"DEL", b"short-lived"], TIMEOUT).await.unwrap();
        self.offset().await
    }

    pub(crate) async fn stop_journal(&mut self) {
        let stopped = self.node.take().unwrap().stop();
        assert!(self.env.timeout(TIMEOUT, stopped).await.unwrap().success());
    }

    pub(crate) async fn start_journal(&mut self) {
        self.node = Some(node(&self.address, &self.dir));
    }
}

fn node(address: &str, dir: &TempDir) -> Program {
    let data = format!("--dir={}", dir.path().join("journal").display());
    let args = ["--name=j1", "--listen", address, &data, "--editlog-bytes=16MiB"];
    Program::start("redoubt-journal", &args, &dir.path().join("journal.log"))
}

/// Prepares a session that begins at `target`: acquires an epoch, records the session and the lineage, and starts to renew the lease.
async fn session(env: &Env, client: &Client, target: &Target) -> (Arc<Session>, Append, DoubleBuffer) {
    let holder = HolderId::new(env.random_nonzero()).unwrap();
    let grant = client
        .acquire(holder, "station", TERMS.duration, TIMEOUT)
        .await
        .unwrap();
    let (epoch, at) = (grant.epoch, target.from);
    let record = SessionRecord {
        epoch,
        run_id: target.run_id,
        at,
        server: "redis".to_owned(),
    };
    client.record_session(&record, TIMEOUT).await.unwrap();
    let step = LineageStep {
        replid: target.under,
        from: at,
        epoch: Some(epoch),
    };
    client.record_lineage(&step, TIMEOUT).await.unwrap();
    let keeper = LeaseKeeper::start(env, client.clone(), epoch, holder, TERMS, grant.sent_at);
    let hold = Hold::new(at, keeper.until(), env.clone());
    let session = Arc::new(Session::new(
        epoch,
        target.under,
        target.run_id,
        target.upstream.clone(),
        hold,
        UNCOMMITTED_BYTES_MAX,
    ));
    keeper.bind(&session);
    let start = AppendStart {
        epoch,
        replid: target.under,
        start: at,
        chain: grant.position.tail_chain,
    };
    let append = Append::new(client.appender(start), Arc::clone(&session), keeper);
    let bounds = Bounds {
        entry_max: ENTRY_PAYLOAD_BYTES_MAX,
        uncommitted_max: UNCOMMITTED_BYTES_MAX,
    };
    (session, append, DoubleBuffer::new(at, grant.position.db, bounds))
}
