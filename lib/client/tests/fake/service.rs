//! Implements `redoubt.v1` for a fake node. All fake nodes share one journal.

use super::{Disk, Faults, SharedJournal};
use redoubt_env::Env;
use redoubt_proto::v1::cluster_server::ClusterServer;
use redoubt_proto::v1::journal_server::{Journal, JournalServer};
use redoubt_proto::v1::reports_server::ReportsServer;
use redoubt_proto::v1::{self, Reason};
use redoubt_test_server::unimplemented_calls;
use redoubt_types::Chain;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;
use tokio::sync::{mpsc, watch};
use tokio_stream::wrappers::ReceiverStream;
use tonic::transport::Server;
use tonic::transport::server::TcpIncoming;
use tonic::{Request, Response, Status, Streaming};

#[derive(Clone)]
pub(crate) struct Service {
    pub(crate) index: usize,
    pub(crate) env: Env,
    pub(crate) shared: Arc<Mutex<SharedJournal>>,
    pub(crate) changed: watch::Sender<u64>,
    pub(crate) faults: Arc<Mutex<Faults>>,
    pub(crate) disk: Arc<Mutex<Disk>>,
}

type ResponseStream<T> = ReceiverStream<Result<T, Status>>;

pub(super) fn refusal(reason: v1::Reason, message: &str) -> v1::Refusal {
    v1::Refusal {
        reason: reason.into(),
        message: message.to_owned(),
        ..Default::default()
    }
}

fn end_of(entry: &v1::Entry) -> u64 {
    entry.start + entry.payload.len() as u64
}

impl Service {
    pub(crate) async fn serve(self, incoming: TcpIncoming) -> Result<(), tonic::transport::Error> {
        Server::builder()
            .add_service(JournalServer::new(self.clone()))
            .add_service(ReportsServer::new(self.clone()))
            .add_service(ClusterServer::new(self))
            .serve_with_incoming(incoming)
            .await
    }

    pub(super) fn shared(&self) -> MutexGuard<'_, SharedJournal> {
        self.shared.lock().unwrap()
    }

    fn faults(&self) -> Faults {
        self.faults.lock().unwrap().clone()
    }

    pub(super) fn record_call(&self, kind: &'static str) {
        self.shared().calls.push((self.index, kind));
    }

    pub(super) async fn hang_if_silent(&self) {
        if self.faults().silent {
            std::future::pending::<()>().await;
        }
    }

    pub(super) fn cluster(&self) -> Option<String> {
        let seeded = self.disk.lock().unwrap().seed.clone().map(|s| s.cluster_id);
        let cluster = self.faults().foreign.or(self.shared().cluster);
        seeded.or(cluster.map(|c| c.to_string()))
    }

    fn check_cluster(&self, cluster: &str) -> Result<(), v1::Refusal> {
        if let Some(reason) = self.faults().lacks_journal {
            return Err(refusal(reason, "no copy"));
        }
        match self.cluster() {
            None => Err(refusal(Reason::NotBootstrapped, "empty")),
            Some(own) if !cluster.is_empty() && own != cluster => {
                Err(refusal(Reason::WrongCluster, &format!("this node is of {own}")))
            }
            Some(_) => Ok(()),
        }
    }

    fn check_leader(&self, cluster: &str) -> Result<(), v1::Refusal> {
        self.check_cluster(cluster)?;
        let faults = self.faults();
        if let Some(reason) = faults.refuse {
            return Err(refusal(reason, "as told"));
        }
        let shared = self.shared();
        if shared.leader != Some(self.index) {
            let leader = shared.leader.filter(|_| !faults.no_hint);
            return Err(v1::Refusal {
                leader: leader.map(|l| shared.addresses[l].clone()),
                ..refusal(Reason::NotLeader, "another one leads")
            });
        }
        Ok(())
    }

    /// Handles one append. Returns its response, and whether the stream breaks.
    fn append_one(&self, request: v1::AppendRequest, admitted: usize) -> (v1::AppendResponse, bool) {
        let entry = request.entry.unwrap();
        let result = self
            .check_leader(&request.cluster_id)
            .and_then(|()| self.shared().admit(&entry));
        self.changed.send_modify(|n| *n += 1);
        let lost = result.is_ok()
            && self
                .faults()
                .lose_response_after
                .is_some_and(|n| admitted + 1 >= n);
        let end = end_of(&entry);
        let outcome = match result {
            Ok(duplicate) => v1::append_response::Outcome::Admitted(v1::Admitted {
                end,
                duplicate,
                tail: end,
            }),
            Err(refused) => v1::append_response::Outcome::Refused(refused),
        };
        let response = v1::AppendResponse {
            request_id: request.request_id,
            outcome: Some(outcome),
        };
        (response, lost)
    }

    async fn tail_into(self, request: v1::TailRequest, tx: mpsc::Sender<Result<v1::TailResponse, Status>>) {
        use v1::tail_response::Event;
        let send = async |event| tx.send(Ok(v1::TailResponse { event: Some(event) })).await.is_ok();
        let mut changes = self.changed.subscribe();
        if let Err(refused) = self.check_cluster(&request.cluster_id) {
            send(Event::Refused(refused)).await;
            return;
        }
        if let Some(reason) = self.faults().refuse {
            send(Event::Refused(refusal(reason, "as told"))).await;
            return;
        }
        let cluster_id = self.cluster().unwrap();
        let (begin, mut steps) = {
            let shared = self.shared();
            let end = self.known_extent(&shared).0;
            if request.from > shared.bytes.len() as u64 {
                (Event::Refused(refusal(Reason::BeyondEnd, "beyond")), usize::MAX)
            } else if request.from < self.faults().beginning {
                (
                    Event::Refused(refusal(Reason::BeforeBeginning, "before")),
                    usize::MAX,
                )
            } else {
                let start = v1::TailStart {
                    cluster_id,
                    node_name: format!("n{}", self.index),
                    lineage: shared.lineage.clone(),
                    tail: end,
                };
                (Event::Start(start), shared.lineage.len())
            }
        };
        if !send(begin).await || steps == usize::MAX {
            return;
        }
        let (mut at, mut sent, mut marked) = (request.from, 0, None);
        loop {
            changes.mark_unchanged();
            let faults = self.faults();
            if faults.mute_tail_after.is_some_and(|n| sent >= n) {
                return std::future::pending().await;
            }
            if faults.cut_tail_after.is_some_and(|n| sent >= n) {
                let _ = tx.send(Err(Status::unavailable("cut"))).await;
                return;
            }
            let event = self.next_event(&faults, at, &mut steps);
            // A mark reports the journal's tail. The same mark is sent again only as a keepalive.
            let again = matches!(event, Event::Mark(_)) && marked == Some(at);
            let keepalive = Duration::from_millis(300);
            if again && self.env.timeout(keepalive, changes.changed()).await.is_ok() {
                continue;
            }
            match &event {
                Event::Entry(e) => {
                    at = end_of(e.entry.as_ref().unwrap());
                    sent += 1;
                }
                Event::Mark(mark) if !request.follow => {
                    assert!(mark.tail <= at, "the fake skipped something");
                    return;
                }
                Event::Mark(_) => marked = Some(at),
                _ => {}
            }
            let last = matches!(event, Event::Refused(_));
            if !send(event).await || last {
                return;
            }
        }
    }

    /// Returns how much of the journal this node has, in bytes and in entries.
    fn known_extent(&self, shared: &SharedJournal) -> (u64, usize) {
        let limit = self.faults().cut_off_at.unwrap_or(u64::MAX);
        let mut end = 0;
        for (i, e) in shared.entries.iter().enumerate() {
            let e = e.entry.as_ref().unwrap();
            if end_of(e) > limit {
                return (end, i);
            }
            end = end_of(e);
        }
        (end, shared.entries.len())
    }

    fn next_event(&self, faults: &Faults, at: u64, steps: &mut usize) -> v1::tail_response::Event {
        use v1::tail_response::Event;
        let shared = self.shared();
        if let Some(step) = shared.lineage.get(*steps).filter(|s| s.from <= at) {
            *steps += 1;
            return Event::Lineage(step.clone());
        }
        let fork = u64::from(faults.fork);
        let (end, count) = self.known_extent(&shared);
        let holds =
            |byte: Option<u64>, e: &v1::Entry| byte.is_some_and(|b| (e.start..end_of(e)).contains(&b));
        for tailed in &shared.entries[..count] {
            let e = tailed.entry.as_ref().unwrap();
            if end_of(e) <= at {
                continue;
            }
            if holds(faults.damaged_at, e) {
                return Event::Refused(refusal(Reason::Damaged, "rotten here"));
            }
            let mut tailed = tailed.clone();
            let entry = tailed.entry.as_mut().unwrap();
            entry.chain ^= fork;
            if holds(faults.rot_at, e) {
                let mut rotten = entry.payload.to_vec();
                rotten[0] ^= 1;
                entry.payload = rotten.into();
            }
            return Event::Entry(tailed);
        }
        let chain = Chain::EMPTY.extend(&shared.bytes[..end as usize]).get() ^ fork;
        Event::Mark(v1::TailMark {
            tail: end,
            tail_chain: chain,
        })
    }

    pub(super) fn description(&self, confirm: bool) -> v1::Description {
        let faults = self.faults();
        let shared = self.shared();
        let cluster = faults.foreign.or(shared.cluster);
        v1::Description {
            cluster_id: cluster.map(|c| c.to_string()).unwrap_or_default(),
            node_name: format!("n{}", self.index),
            node_id: self.disk.lock().unwrap().node_id,
            position: Some(shared.position()),
            confirmed: confirm && !faults.unconfirmed,
            lineage: shared.lineage.clone(),
            writer: Some(v1::Writer {
                epoch: shared.epoch,
                holder: shared.holder,
                ..Default::default()
            }),
            leader: shared.leader.map(|l| shared.addresses[l].clone()),
            beginning: self.faults().beginning,
            base: None,
            holds_base: false,
        }
    }
}

#[tonic::async_trait]
impl Journal for Service {
    type AppendStream = ResponseStream<v1::AppendResponse>;
    type TailStream = ResponseStream<v1::TailResponse>;
    type WatchWriterStream = ResponseStream<v1::WatchWriterResponse>;
    type WatchEventsStream = ResponseStream<v1::WatchEventsResponse>;

    async fn describe(
        &self,
        r: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::DescribeResponse>, Status> {
        use v1::describe_response::Outcome;
        self.record_call("describe");
        self.hang_if_silent().await;
        let r = r.into_inner();
        let outcome = match self.check_cluster(&r.cluster_id) {
            Ok(()) => Outcome::Description(self.description(r.confirm)),
            Err(refused) => Outcome::Refused(refused),
        };
        let outcome = Some(outcome);
        Ok(Response::new(v1::DescribeResponse { outcome }))
    }

    async fn acquire_writer(
        &self,
        r: Request<v1::AcquireWriterRequest>,
    ) -> Result<Response<v1::AcquireWriterResponse>, Status> {
        use v1::acquire_writer_response::Outcome;
        self.record_call("acquire");
        self.hang_if_silent().await;
        let r = r.into_inner();
        let outcome = match self.check_leader(&r.cluster_id) {
            Err(refused) => Outcome::Refused(refused),
            Ok(()) => {
                let mut shared = self.shared();
                if shared.holder != 0 && shared.holder != r.holder {
                    let held = refusal(Reason::LeaseHeld, "held");
                    Outcome::Refused(v1::Refusal {
                        retry_after_ms: Some(77),
                        ..held
                    })
                } else {
                    shared.holder = r.holder;
                    shared.epoch += 1;
                    Outcome::Grant(v1::Grant {
                        epoch: shared.epoch,
                        position: Some(shared.position()),
                        lineage: shared.lineage.clone(),
                        session: None,
                        previous_wall_ms: 5,
                        previous_lease_ms: 6,
                    })
                }
            }
        };
        let outcome = Some(outcome);
        Ok(Response::new(v1::AcquireWriterResponse { outcome }))
    }

    async fn renew_writer(
        &self,
        r: Request<v1::RenewWriterRequest>,
    ) -> Result<Response<v1::RenewWriterResponse>, Status> {
        self.record_call("renew");
        self.hang_if_silent().await;
        let r = r.into_inner();
        let refused = self.check_leader(&r.cluster_id).err().or_else(|| {
            let fenced = self.shared().epoch != r.epoch;
            fenced.then(|| refusal(Reason::Fenced, "another epoch"))
        });
        Ok(Response::new(v1::RenewWriterResponse { refused }))
    }

    async fn release_writer(
        &self,
        r: Request<v1::ReleaseWriterRequest>,
    ) -> Result<Response<v1::ReleaseWriterResponse>, Status> {
        let refused = self.check_leader(&r.into_inner().cluster_id).err();
        if refused.is_none() {
            self.shared().holder = 0;
        }
        Ok(Response::new(v1::ReleaseWriterResponse { refused }))
    }

    async fn record_session(
        &self,
        r: Request<v1::RecordSessionRequest>,
    ) -> Result<Response<v1::RecordSessionResponse>, Status> {
        let refused = self.check_leader(&r.into_inner().cluster_id).err();
        Ok(Response::new(v1::RecordSessionResponse { refused }))
    }

    async fn record_lineage(
        &self,
        r: Request<v1::RecordLineageRequest>,
    ) -> Result<Response<v1::RecordLineageResponse>, Status> {
        let r = r.into_inner();
        let mut refused = self.check_leader(&r.cluster_id).err();
        if refused.is_none() {
            let (step, mut shared) = (r.step.unwrap(), self.shared());
            if step.from == shared.bytes.len() as u64 {
                shared.lineage.push(step);
            } else {
                let not_at_tail = refusal(Reason::Lineage, "not at the tail");
                refused = Some(v1::Refusal {
                    position: Some(shared.position()),
                    ..not_at_tail
                });
            }
        }
        Ok(Response::new(v1::RecordLineageResponse { refused }))
    }

    async fn append(
        &self,
        requests: Request<Streaming<v1::AppendRequest>>,
    ) -> Result<Response<Self::AppendStream>, Status> {
        self.record_call("append");
        let (tx, rx) = mpsc::channel(64);
        let service = self.clone();
        let mut requests = requests.into_inner();
        spawn_until_closed(tx.clone(), &self.env, async move {
            let mut admitted = 0;
            while let Ok(Some(request)) = requests.message().await {
                service.hang_if_silent().await;
                let (response, lost) = service.append_one(request, admitted);
                admitted += 1;
                service.env.sleep(service.faults().response_delay).await;
                if lost {
                    let _ = tx.send(Err(Status::unavailable("cut"))).await;
                    return;
                }
                if tx.send(Ok(response)).await.is_err() {
                    return;
                }
            }
        });
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    async fn tail(&self, r: Request<v1::TailRequest>) -> Result<Response<Self::TailStream>, Status> {
        self.record_call("tail");
        let (tx, rx) = mpsc::channel(4);
        let service = self.clone();
        spawn_until_closed(tx.clone(), &self.env, service.tail_into(r.into_inner(), tx));
        Ok(Response::new(ReceiverStream::new(rx)))
    }

    type GetBaseStream = ResponseStream<v1::GetBaseResponse>;
    type PutBaseStream = ResponseStream<v1::PutBaseResponse>;

    // `journal/tests/bases.rs` tests these calls on real nodes.
    unimplemented_calls! { "this journal has no bases":
        get_base(v1::GetBaseRequest) -> Self::GetBaseStream;
        put_base(Streaming<v1::PutBaseRequest>) -> Self::PutBaseStream;
        commit_base(v1::CommitBaseRequest) -> v1::CommitBaseResponse;
        list_bases(v1::ListBasesRequest) -> v1::ListBasesResponse;
        compact(v1::CompactRequest) -> v1::CompactResponse;
    }

    unimplemented_calls! { "the fake journal has no cells":
        watch_writer(v1::WatchWriterRequest) -> Self::WatchWriterStream;
        watch_events(v1::WatchEventsRequest) -> Self::WatchEventsStream;
        hand_over(v1::HandOverRequest) -> v1::HandOverResponse;
    }
}

/// Runs `f` until it ends or the receiver of `listener` is dropped.
fn spawn_until_closed<T: Send + 'static>(
    listener: mpsc::Sender<T>,
    env: &Env,
    f: impl Future<Output = ()> + Send + 'static,
) {
    let task = env.spawn(async move {
        tokio::select! {
            biased;
            () = listener.closed() => {}
            () = f => {}
        }
    });
    // The handle must outlive this call, because dropping it ends the task.
    std::mem::forget(task);
}
