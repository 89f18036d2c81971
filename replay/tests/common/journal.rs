//! A fake journal. It serves Describe, Tail and ReportReplay for a stream that the test writes, and it stores bases. Several nodes serve
//! the same stream, and each can corrupt one entry.

use super::bases::Bases;
use redoubt_proto::v1::journal_server::{Journal, JournalServer};
use redoubt_proto::v1::reports_server::{Reports, ReportsServer};
use redoubt_proto::v1::{self, tail_response::Event};
use redoubt_resp::stream::StreamScanner;
use redoubt_test_server::unimplemented_calls;
use redoubt_types::{Chain, Epoch, Lineage, LineageStep, Offset, ReplId, payload_crc};
use std::pin::Pin;
use std::sync::{Arc, Mutex};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio::task::JoinHandle;
use tokio_stream::Stream;
use tokio_stream::wrappers::{ReceiverStream, TcpListenerStream};
use tonic::{Request, Response, Status};

const CLUSTER: &str = "00112233445566778899aabbccddeeff";

/// Returns a replid that repeats one digit, which keeps tests readable.
pub fn replid(digit: char) -> ReplId {
    digit.to_string().repeat(40).parse().unwrap()
}

#[derive(Clone, Debug)]
struct Entry {
    start: u64,
    /// The chain of the stream before this entry.
    chain: Chain,
    end: u64,
    replid: ReplId,
    epoch: u64,
    first_txid: u64,
    transactions: u32,
    db: u32,
}

struct JournalState {
    bytes: Vec<u8>,
    entries: Vec<Entry>,
    /// The chain of the whole stream.
    chain: Chain,
    lineage: Lineage,
    transactions: u64,
    scanner: StreamScanner,
    confirmed: bool,
    /// If set, the nodes show only this number of entries. Real nodes can lag in this way after a restart without a quorum.
    visible_entries: Option<usize>,
    reports: Vec<v1::ReplicaReport>,
    /// For each report, the replicas whose data differs from the journal.
    differing: Vec<Vec<String>>,
    upstreams: Vec<v1::Upstream>,
    beginning: u64,
    server: Option<String>,
}

impl JournalState {
    fn tail(&self) -> u64 {
        self.visible_entries.map_or(self.bytes.len() as u64, |entries| {
            self.entries[..entries].last().map_or(0, |e| e.end)
        })
    }

    fn position(&self) -> v1::Position {
        let tail = self.tail();
        let chain = self
            .visible_entries
            .map_or(self.chain, |visible_entries| self.entries[visible_entries].chain)
            .get();
        v1::Position {
            tail,
            tail_chain: chain,
            pending_end: tail,
            pending_chain: chain,
            groups: self.transactions,
            db: self.scanner.db().get(),
        }
    }
}

/// The journal that all nodes serve.
#[derive(Clone)]
pub struct FakeJournal {
    state: Arc<Mutex<JournalState>>,
    pub bases: Bases,
    changed: watch::Sender<u64>,
}

impl FakeJournal {
    /// Creates a journal with the node `journal-1`, and promotes a writer: the replid changes from `a…` to `b…`.
    pub async fn promoted() -> (Self, FakeNode) {
        let journal = FakeJournal::new('a');
        let node = journal.node("journal-1", None).await;
        journal.promote('b');
        (journal, node)
    }

    /// Creates an empty journal whose first replid repeats `digit`.
    pub fn new(digit: char) -> Self {
        let state = JournalState {
            bytes: Vec::new(),
            entries: Vec::new(),
            chain: Chain::EMPTY,
            lineage: Lineage::new(replid(digit)),
            transactions: 0,
            scanner: StreamScanner::default(),
            confirmed: true,
            visible_entries: None,
            reports: Vec::new(),
            differing: Vec::new(),
            upstreams: Vec::new(),
            beginning: 0,
            server: None,
        };
        FakeJournal {
            state: Arc::new(Mutex::new(state)),
            bases: Bases::default(),
            changed: watch::Sender::new(0),
        }
    }

    fn change<T>(&self, f: impl FnOnce(&mut JournalState) -> T) -> T {
        let result = f(&mut self.state.lock().unwrap());
        self.changed.send_modify(|n| *n += 1);
        result
    }

    /// Appends commands as one entry; returns the new tail.
    pub fn append(&self, commands: &[&[&str]]) -> u64 {
        let mut payload = bytes::BytesMut::new();
        for command in commands {
            let args: Vec<&[u8]> = command.iter().map(|a| a.as_bytes()).collect();
            redoubt_resp::stream::encode_command(&args, &mut payload);
        }
        self.append_entry(&payload, |scanner| {
            let mut transactions = 0;
            scanner.scan(&payload, |_| transactions += 1).unwrap();
            assert!(scanner.at_boundary(), "the test appended half a group");
            transactions
        })
    }

    /// Appends an entry with valid checksums, whose bytes are no command.
    pub fn append_garbage(&self) {
        self.append_entry(b"*garbage\r\n", |_| 1);
    }

    /// `scan` returns the number of transactions in `payload`.
    fn append_entry(&self, payload: &[u8], scan: impl FnOnce(&mut StreamScanner) -> u32) -> u64 {
        self.change(|s| {
            let (start, db) = (s.bytes.len() as u64, s.scanner.db().get());
            let transactions = scan(&mut s.scanner);
            s.bytes.extend_from_slice(payload);
            let last = *s.lineage.last();
            s.entries.push(Entry {
                start,
                chain: s.chain,
                end: s.bytes.len() as u64,
                replid: last.replid,
                epoch: last.epoch.map_or(1, Epoch::get),
                first_txid: s.transactions + 1,
                transactions,
                db,
            });
            s.chain = s.chain.extend(payload);
            s.transactions += u64::from(transactions);
            s.bytes.len() as u64
        })
    }

    /// Records a promotion at the tail. The new replid repeats `digit`.
    pub fn promote(&self, digit: char) {
        self.change(|s| {
            let tail = Offset::new(s.bytes.len() as u64);
            let epoch = Epoch::new(s.lineage.len() as u64);
            let step = LineageStep {
                replid: replid(digit),
                from: tail,
                epoch,
            };
            s.lineage.push(step, tail).unwrap();
        });
    }

    /// Sets whether a quorum answers.
    pub fn set_quorum(&self, confirmed: bool) {
        self.change(|s| s.confirmed = confirmed);
    }

    /// Makes the nodes show only `entries` entries, as restarted nodes may. `None` shows all.
    pub fn set_visible_entries(&self, entries: Option<usize>) {
        self.change(|s| s.visible_entries = entries);
    }

    /// Makes the nodes refuse offsets before `at`.
    pub fn trim(&self, at: u64) {
        self.change(|s| s.beginning = at);
    }

    /// Sets the server description of the newest session.
    pub fn set_server(&self, server: &str) {
        self.change(|s| s.server = Some(server.to_owned()));
    }

    /// Makes the only cell report that its server at `address` is the master.
    pub fn set_master(&self, address: String) {
        let master = v1::Upstream {
            address,
            network: redoubt_client::own_network(&redoubt_env::Env::real()),
            is_master: true,
            ..Default::default()
        };
        self.change(|s| s.upstreams = vec![master]);
    }

    /// Returns the whole stream.
    pub fn bytes(&self) -> Vec<u8> {
        self.state.lock().unwrap().bytes.clone()
    }

    /// Returns the tail's replid, offset, chain, transaction count and database.
    pub fn tail_position(&self) -> (ReplId, u64, Chain, u64, u32) {
        let s = self.state.lock().unwrap();
        let db = s.scanner.db().get();
        (
            s.lineage.last().replid,
            s.bytes.len() as u64,
            s.chain,
            s.transactions,
            db,
        )
    }

    /// Returns, for each report, the replicas whose data differs from the journal.
    pub fn differing(&self) -> Vec<Vec<String>> {
        self.state.lock().unwrap().differing.clone()
    }

    /// Returns the latest report of replicas.
    pub fn reports(&self) -> Vec<v1::ReplicaReport> {
        self.state.lock().unwrap().reports.clone()
    }

    /// Starts a node on a free port. Its copy of entry number `damaged`, counted from 0, has one bit flipped.
    pub async fn node(&self, name: &str, damaged: Option<usize>) -> FakeNode {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let endpoint = listener.local_addr().unwrap().to_string();
        let service = Node {
            journal: self.clone(),
            name: name.to_owned(),
            damaged,
            endpoint: endpoint.clone(),
        };
        let sent = Arc::new(Mutex::new(SentCounts::default()));
        let service = Service {
            node: Arc::new(service),
            sent: sent.clone(),
        };
        let server = tonic::transport::Server::builder()
            .add_service(ReportsServer::new(service.clone()))
            .add_service(JournalServer::new(service))
            .serve_with_incoming(TcpListenerStream::new(listener));
        FakeNode {
            endpoint,
            sent,
            task: tokio::spawn(async move { drop(server.await) }),
        }
    }
}

/// The counts of the entries that a node has sent.
#[derive(Default)]
struct SentCounts {
    entries: u64,
    damaged: u64,
}

/// A running node, which stops on drop.
pub struct FakeNode {
    pub endpoint: String,
    sent: Arc<Mutex<SentCounts>>,
    task: JoinHandle<()>,
}

impl FakeNode {
    /// Returns how often the node has sent its damaged entry.
    pub fn damage_sent(&self) -> u64 {
        self.sent.lock().unwrap().damaged
    }

    /// Returns the number of entries that the node has sent.
    pub fn entries_sent(&self) -> u64 {
        self.sent.lock().unwrap().entries
    }
}

impl Drop for FakeNode {
    fn drop(&mut self) {
        self.task.abort();
    }
}

struct Node {
    journal: FakeJournal,
    name: String,
    damaged: Option<usize>,
    endpoint: String,
}

#[derive(Clone)]
struct Service {
    node: Arc<Node>,
    sent: Arc<Mutex<SentCounts>>,
}

type Sender = mpsc::Sender<Result<v1::TailResponse, Status>>;

impl Node {
    /// Returns the next event for a reader at `at` that knows `steps` lineage steps, or `None` if it has everything.
    fn next_event(&self, at: u64, steps: usize, sent: &Mutex<SentCounts>) -> Option<Event> {
        let s = self.journal.state.lock().unwrap();
        let number = s.entries.iter().position(|e| e.end > at && e.end <= s.tail());
        let entry = number.map(|n| &s.entries[n]);
        let due = s.lineage.steps().nth(steps);
        if let Some(step) = due.filter(|step| entry.is_none_or(|e| step.from.get() <= e.start)) {
            return Some(Event::Lineage(redoubt_proto::lineage_step(step)));
        }
        let entry = entry?;
        let mut payload = s.bytes[entry.start as usize..entry.end as usize].to_vec();
        let payload_crc = payload_crc(&payload);
        if self.damaged.is_some() && self.damaged == number {
            sent.lock().unwrap().damaged += 1;
            payload[0] ^= 1;
        }
        Some(Event::Entry(v1::TailEntry {
            entry: Some(v1::Entry {
                epoch: entry.epoch,
                replid: entry.replid.to_string(),
                start: entry.start,
                chain: entry.chain.get(),
                payload: payload.into(),
                payload_crc,
                captured_wall_ms: 1_700_000_000_000,
            }),
            first_txid: entry.first_txid,
            groups: entry.transactions,
            db: entry.db,
            at_group_start: true,
        }))
    }

    async fn tail(&self, mut at: u64, follow: bool, sent: &Mutex<SentCounts>, out: &Sender) -> Option<()> {
        let event = |event| Ok(v1::TailResponse { event: Some(event) });
        let mut changed = self.journal.changed.subscribe();
        let (tail, lineage) = {
            let s = self.journal.state.lock().unwrap();
            (s.tail(), redoubt_proto::lineage_to(&s.lineage))
        };
        let beginning = self.journal.state.lock().unwrap().beginning;
        if at > tail || at < beginning {
            let reason = if at > tail {
                v1::Reason::BeyondEnd
            } else {
                v1::Reason::BeforeBeginning
            };
            let refusal = v1::Refusal {
                reason: reason.into(),
                message: format!("{at} is not in {beginning}..={tail}"),
                ..Default::default()
            };
            return out.send(event(Event::Refused(refusal))).await.ok();
        }
        let mut steps = lineage.len();
        let start = v1::TailStart {
            cluster_id: CLUSTER.into(),
            node_name: self.name.clone(),
            lineage,
            tail,
        };
        out.send(event(Event::Start(start))).await.ok()?;
        loop {
            changed.mark_unchanged();
            while let Some(next) = self.next_event(at, steps, sent) {
                match &next {
                    Event::Lineage(_) => steps += 1,
                    Event::Entry(e) => {
                        let entry = e.entry.as_ref()?;
                        at = entry.start + entry.payload.len() as u64;
                        sent.lock().unwrap().entries += 1;
                    }
                    _ => {}
                }
                out.send(event(next)).await.ok()?;
            }
            if !follow {
                return Some(());
            }
            let mark = {
                let position = self.journal.state.lock().unwrap().position();
                v1::TailMark {
                    tail: position.tail,
                    tail_chain: position.tail_chain,
                }
            };
            out.send(event(Event::Mark(mark))).await.ok()?;
            let _ = tokio::time::timeout(Duration::from_millis(500), changed.changed()).await;
        }
    }
}

pub type Events<T> = Pin<Box<dyn Stream<Item = Result<T, Status>> + Send>>;

#[tonic::async_trait]
impl Journal for Service {
    type AppendStream = Events<v1::AppendResponse>;
    type TailStream = Events<v1::TailResponse>;
    type WatchWriterStream = Events<v1::WatchWriterResponse>;
    type WatchEventsStream = Events<v1::WatchEventsResponse>;
    type GetBaseStream = Events<v1::GetBaseResponse>;
    type PutBaseStream = Events<v1::PutBaseResponse>;

    async fn describe(
        &self,
        request: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::DescribeResponse>, Status> {
        let base = self.node.journal.bases.current();
        let s = self.node.journal.state.lock().unwrap();
        let description = v1::Description {
            cluster_id: CLUSTER.into(),
            node_name: self.node.name.clone(),
            node_id: 1,
            position: Some(s.position()),
            confirmed: s.confirmed && request.get_ref().confirm,
            lineage: redoubt_proto::lineage_to(&s.lineage),
            writer: Some(v1::Writer {
                session: s.server.as_ref().map(|server| v1::Session {
                    epoch: 1,
                    run_id: "e".repeat(40),
                    at: 0,
                    server: server.clone(),
                }),
                ..Default::default()
            }),
            leader: Some(self.node.endpoint.clone()),
            beginning: s.beginning,
            base: base.as_ref().map(redoubt_proto::base),
            holds_base: base.is_some(),
        };
        let outcome = Some(v1::describe_response::Outcome::Description(description));
        Ok(Response::new(v1::DescribeResponse { outcome }))
    }

    async fn tail(&self, request: Request<v1::TailRequest>) -> Result<Response<Self::TailStream>, Status> {
        let (out, events) = mpsc::channel(4);
        let (node, sent) = (self.node.clone(), self.sent.clone());
        let v1::TailRequest { from, follow, .. } = request.into_inner();
        tokio::spawn(async move { node.tail(from, follow, &sent, &out).await });
        Ok(Response::new(Box::pin(ReceiverStream::new(events))))
    }

    async fn get_base(
        &self,
        request: Request<v1::GetBaseRequest>,
    ) -> Result<Response<Self::GetBaseStream>, Status> {
        Ok(self.node.journal.bases.get(request.into_inner()))
    }

    async fn put_base(
        &self,
        request: Request<tonic::Streaming<v1::PutBaseRequest>>,
    ) -> Result<Response<Self::PutBaseStream>, Status> {
        Ok(self.node.journal.bases.put(&self.node.name, request.into_inner()))
    }

    async fn commit_base(
        &self,
        request: Request<v1::CommitBaseRequest>,
    ) -> Result<Response<v1::CommitBaseResponse>, Status> {
        self.node.journal.bases.commit(request.into_inner())
    }

    async fn list_bases(
        &self,
        _: Request<v1::ListBasesRequest>,
    ) -> Result<Response<v1::ListBasesResponse>, Status> {
        let bases = self.node.journal.bases.current();
        Ok(Response::new(v1::ListBasesResponse {
            bases: bases.iter().map(redoubt_proto::base).collect(),
            beginning: self.node.journal.state.lock().unwrap().beginning,
            refused: None,
        }))
    }

    unimplemented_calls! { "the fake journal takes no writes":
        acquire_writer(v1::AcquireWriterRequest) -> v1::AcquireWriterResponse;
        renew_writer(v1::RenewWriterRequest) -> v1::RenewWriterResponse;
        release_writer(v1::ReleaseWriterRequest) -> v1::ReleaseWriterResponse;
        record_session(v1::RecordSessionRequest) -> v1::RecordSessionResponse;
        record_lineage(v1::RecordLineageRequest) -> v1::RecordLineageResponse;
        append(tonic::Streaming<v1::AppendRequest>) -> Self::AppendStream;
        compact(v1::CompactRequest) -> v1::CompactResponse;
    }

    unimplemented_calls! { "nobody writes here":
        watch_writer(v1::WatchWriterRequest) -> Self::WatchWriterStream;
        watch_events(v1::WatchEventsRequest) -> Self::WatchEventsStream;
        hand_over(v1::HandOverRequest) -> v1::HandOverResponse;
    }
}

#[tonic::async_trait]
impl Reports for Service {
    async fn report_replay(
        &self,
        request: Request<v1::ReportReplayRequest>,
    ) -> Result<Response<v1::ReportReplayResponse>, Status> {
        let report = request.into_inner().report.unwrap();
        let mut state = self.node.journal.state.lock().unwrap();
        state.reports = report.replicas;
        state.differing.push(report.differing);
        let response = Some(v1::ReportReplicasResponse {
            upstreams: state.upstreams.clone(),
            ..Default::default()
        });
        Ok(Response::new(v1::ReportReplayResponse {
            response,
            repaired_at: None,
        }))
    }

    async fn report_compaction(
        &self,
        request: Request<v1::ReportCompactionRequest>,
    ) -> Result<Response<v1::ReportCompactionResponse>, Status> {
        let answer = self
            .node
            .journal
            .bases
            .offer(request.into_inner().offer.unwrap())?;
        Ok(answer.map(|response| v1::ReportCompactionResponse {
            response: Some(response),
            ..Default::default()
        }))
    }

    unimplemented_calls! { "the fake journal has no cells":
        get_status(v1::GetStatusRequest) -> v1::GetStatusResponse;
        report(v1::ReportRequest) -> v1::ReportResponse;
        exchange_notes(v1::ExchangeNotesRequest) -> v1::ExchangeNotesResponse;
    }
}
