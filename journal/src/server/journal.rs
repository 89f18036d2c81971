//! Serves `redoubt.v1.Journal`: the calls of writers and readers.

use super::authorize::Access;
use super::base::{self, DIFFERING_MAX};
use super::cells::Cells;
use super::replicas::ReplicaReports;
use super::request::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, check, check_length};
use super::responses::{
    self, admission_refusal, invalid, proposal_refusal, refusal, tail_refusal, unexpected_outcome,
};
use super::watch_writer;
use crate::admission::{AdmissionOutcome, AppendEntry, Command, Session};
use crate::raft::JournalCopy;
use crate::tail::{Cursor, TailEvent};
use futures_util::stream::{self, BoxStream, StreamExt};
use redoubt_proto::{InvalidField, epoch, holder, lineage_step, lineage_step_from, lineage_to, run_id, v1};
use redoubt_types::{Offset, WallTime};
use std::sync::Arc;
use tonic::{Request, Response, Status};
use v1::Reason;

/// The maximum number of replicas in one report. It exceeds a replay's limit of connections.
const REPLICAS_MAX: usize = 1024;
/// The maximum number of warnings in one replay's report, and the maximum length of each.
const WARNINGS_MAX: usize = 8;
const WARNING_BYTES_MAX: usize = 1024;

pub(crate) struct JournalService {
    pub(crate) node: Arc<JournalCopy>,
    replica_reports: Arc<ReplicaReports>,
    pub(crate) cells: Arc<Cells>,
}

/// Returns this node's view of the journal, or `None` before the journal has begun.
pub(crate) fn describe(node: &JournalCopy, confirmed: bool) -> Option<v1::Description> {
    let leader = node.leader();
    let base = node.state().admission.base().cloned();
    let holds_base = base.as_ref().is_some_and(|base| node.bases().holds(base));
    let is_leader = node.role() == "leader";
    let (node_name, node_id, cluster) = {
        let identity = node.identity();
        let cluster = identity.cluster.as_ref()?.cluster;
        (identity.name.clone(), identity.node.get(), cluster)
    };
    let state = node.state();
    let lineage = state.admission.lineage()?;
    let writer = state.admission.writer();
    let remaining = writer
        .filter(|_| is_leader)
        .map(|w| state.lease.remaining(w, node.env().now()));
    Some(v1::Description {
        cluster_id: cluster.to_string(),
        node_name,
        node_id,
        position: Some(responses::position(&state.admission.position())),
        confirmed,
        lineage: lineage_to(lineage),
        writer: Some(responses::writer(writer, state.admission.session(), remaining)),
        leader,
        beginning: state.beginning().get(),
        base: base.as_ref().map(redoubt_proto::base),
        holds_base,
    })
}

impl JournalService {
    pub(crate) fn new(
        node: Arc<JournalCopy>,
        replica_reports: Arc<ReplicaReports>,
        cells: Arc<Cells>,
    ) -> Self {
        JournalService {
            node,
            replica_reports,
            cells,
        }
    }

    /// Refuses a request that names another cluster or journal.
    pub(crate) fn check(&self, cluster: &str, journal: &str) -> Result<(), v1::Refusal> {
        check(&self.node, cluster, journal)
    }

    async fn confirm_writer(&self, r: &v1::RenewWriterRequest) -> Result<(), v1::Refusal> {
        self.check(&r.cluster_id, &r.journal)?;
        let epoch = epoch("epoch", r.epoch).map_err(invalid)?;
        let holder = holder("holder", r.holder).map_err(invalid)?;
        let writes = self.node.confirm_writer(epoch, holder).await;
        writes
            .map_err(proposal_refusal)?
            .map_err(|r| admission_refusal(&r))
    }

    /// Proposes a command that returns no value. Returns the refusal, or `None` if the command succeeded.
    async fn propose_or_refuse(
        &self,
        cluster: &str,
        journal: &str,
        command: Result<Command, InvalidField>,
    ) -> Option<v1::Refusal> {
        let result = async {
            self.check(cluster, journal)?;
            let command = command.map_err(invalid)?;
            match self
                .node
                .propose_if(|_| Ok::<_, v1::Refusal>(command))
                .await
                .map_err(proposal_refusal)??
            {
                AdmissionOutcome::Done => Ok(()),
                other => Err(unexpected_outcome(&other)),
            }
        };
        result.await.err()
    }
}

fn decode_session(s: Option<&v1::Session>) -> Result<Command, InvalidField> {
    let s = s.ok_or_else(|| InvalidField::new("session", "is missing"))?;
    check_length("session.server", &s.server, NAME_BYTES_MAX)?;
    Ok(Command::Session(Session {
        epoch: epoch("session.epoch", s.epoch)?,
        run_id: run_id("session.run_id", &s.run_id)?,
        at: Offset::new(s.at),
        server: s.server.clone(),
    }))
}

fn decode_lineage(step: Option<&v1::LineageStep>) -> Result<Command, InvalidField> {
    let step = step.ok_or_else(|| InvalidField::new("step", "is missing"))?;
    Ok(Command::Lineage(lineage_step_from(step)?))
}

/// Checks the size limits of a report, since the node keeps the report in memory.
fn check_report(r: &v1::ReportReplicasRequest) -> Result<(), InvalidField> {
    check_length("replay", &r.replay, NAME_BYTES_MAX)?;
    if r.replicas.len() > REPLICAS_MAX {
        let why = format!("lists {}, at most {REPLICAS_MAX} are taken", r.replicas.len());
        return Err(InvalidField::new("replicas", why));
    }
    if r.differing.len() > DIFFERING_MAX {
        let why = format!("lists {}, at most {DIFFERING_MAX} are taken", r.differing.len());
        return Err(InvalidField::new("differing", why));
    }
    if r.warnings.len() > WARNINGS_MAX || r.warnings.iter().any(|text| text.len() > WARNING_BYTES_MAX) {
        return Err(InvalidField::new("warnings", "are too many or too long"));
    }
    for address in &r.differing {
        check_length("differing", address, ADDRESS_BYTES_MAX)?;
    }
    for replica in &r.replicas {
        check_length("replicas.address", &replica.address, ADDRESS_BYTES_MAX)?;
        check_length("replicas.replid", &replica.replid, NAME_BYTES_MAX)?;
        check_length("replicas.state", &replica.state, NAME_BYTES_MAX)?;
    }
    Ok(())
}

fn encode_entry(a: AppendEntry) -> v1::Entry {
    v1::Entry {
        epoch: a.epoch.get(),
        replid: a.replid.to_string(),
        start: a.start.get(),
        chain: a.chain.get(),
        payload: a.payload,
        payload_crc: a.payload_crc,
        captured_wall_ms: a.captured.ms(),
    }
}

/// Converts an event to a response. `None` ends the stream.
fn tail_response(event: TailEvent) -> Option<v1::TailResponse> {
    use v1::tail_response::Event;
    let event = match event {
        TailEvent::Entry(index, entry) => Event::Entry(v1::TailEntry {
            entry: Some(encode_entry(entry)),
            first_txid: index.first_txid.get(),
            groups: index.groups,
            db: index.db.get(),
            at_group_start: index.at_group_start,
        }),
        TailEvent::Lineage(step) => Event::Lineage(lineage_step(&step)),
        TailEvent::Mark(tail, chain) => Event::Mark(v1::TailMark {
            tail: tail.get(),
            tail_chain: chain.get(),
        }),
        TailEvent::End => return None,
    };
    Some(v1::TailResponse { event: Some(event) })
}

fn refusal_event(refused: v1::Refusal) -> Result<v1::TailResponse, Status> {
    Ok(v1::TailResponse {
        event: Some(v1::tail_response::Event::Refused(refused)),
    })
}

/// The methods of the service. The methods that receive a stream of requests are in `appends.rs` and `base.rs`.
impl JournalService {
    pub(crate) async fn describe(
        &self,
        request: Request<v1::DescribeRequest>,
    ) -> Result<Response<v1::DescribeResponse>, Status> {
        use v1::describe_response::Outcome;
        let request = request.into_inner();
        let outcome = match self.check(&request.cluster_id, &request.journal) {
            Err(refused) => Outcome::Refused(refused),
            Ok(()) => {
                let confirmed = request.confirm && self.node.confirm().await.is_ok();
                match describe(&self.node, confirmed) {
                    Some(description) => Outcome::Description(description),
                    None => Outcome::Refused(refusal(
                        Reason::NotReady,
                        "the journal has not begun on this node",
                    )),
                }
            }
        };
        Ok(Response::new(v1::DescribeResponse {
            outcome: Some(outcome),
        }))
    }

    pub(crate) async fn acquire_writer(
        &self,
        request: Request<v1::AcquireWriterRequest>,
    ) -> Result<Response<v1::AcquireWriterResponse>, Status> {
        use v1::acquire_writer_response::Outcome;
        let outcome = match self.acquire(&request.into_inner()).await {
            Ok(grant) => Outcome::Grant(grant),
            Err(refused) => Outcome::Refused(refused),
        };
        Ok(Response::new(v1::AcquireWriterResponse {
            outcome: Some(outcome),
        }))
    }

    pub(crate) async fn renew_writer(
        &self,
        request: Request<v1::RenewWriterRequest>,
    ) -> Result<Response<v1::RenewWriterResponse>, Status> {
        let r = request.into_inner();
        if r.only_confirm {
            let refused = self.confirm_writer(&r).await.err();
            return Ok(Response::new(v1::RenewWriterResponse { refused }));
        }
        let command = epoch("epoch", r.epoch).and_then(|epoch| {
            let holder = holder("holder", r.holder)?;
            Ok(Command::Renew {
                epoch,
                holder,
                sent: WallTime::from_ms(r.sent_wall_ms),
            })
        });
        let refused = self.propose_or_refuse(&r.cluster_id, &r.journal, command).await;
        Ok(Response::new(v1::RenewWriterResponse { refused }))
    }

    pub(crate) async fn release_writer(
        &self,
        request: Request<v1::ReleaseWriterRequest>,
    ) -> Result<Response<v1::ReleaseWriterResponse>, Status> {
        let r = request.into_inner();
        let command = epoch("epoch", r.epoch).and_then(|epoch| {
            Ok(Command::Release {
                epoch,
                holder: holder("holder", r.holder)?,
            })
        });
        if let Ok(Command::Release { epoch, holder }) = &command
            && r.ended_wall_ms > 0
        {
            // Record the end time before the lease is released, so that the next writer gets it with the lease.
            self.cells
                .record_end(*epoch, *holder, WallTime::from_ms(r.ended_wall_ms));
        }
        let refused = self.propose_or_refuse(&r.cluster_id, &r.journal, command).await;
        Ok(Response::new(v1::ReleaseWriterResponse { refused }))
    }

    pub(crate) async fn record_session(
        &self,
        request: Request<v1::RecordSessionRequest>,
    ) -> Result<Response<v1::RecordSessionResponse>, Status> {
        let r = request.into_inner();
        let refused = self
            .propose_or_refuse(&r.cluster_id, &r.journal, decode_session(r.session.as_ref()))
            .await;
        Ok(Response::new(v1::RecordSessionResponse { refused }))
    }

    pub(crate) async fn record_lineage(
        &self,
        request: Request<v1::RecordLineageRequest>,
    ) -> Result<Response<v1::RecordLineageResponse>, Status> {
        let r = request.into_inner();
        let refused = self
            .propose_or_refuse(&r.cluster_id, &r.journal, decode_lineage(r.step.as_ref()))
            .await;
        Ok(Response::new(v1::RecordLineageResponse { refused }))
    }

    pub(crate) async fn tail(
        &self,
        request: Request<v1::TailRequest>,
    ) -> Result<Response<BoxStream<'static, Result<v1::TailResponse, Status>>>, Status> {
        let account = Access::from_request(&request)?.account();
        let r = request.into_inner();
        if let Err(refused) = self.check(&r.cluster_id, &r.journal) {
            return Ok(Response::new(stream::iter([refusal_event(refused)]).boxed()));
        }
        let opened = Cursor::open(
            self.node.clone(),
            Offset::new(r.start.unwrap_or(r.from)),
            r.follow,
        )
        .await;
        let (cursor, lineage, tail) = match opened {
            Ok(opened) => opened,
            Err(e) => {
                return Ok(Response::new(
                    stream::iter([refusal_event(tail_refusal(e))]).boxed(),
                ));
            }
        };
        let (cluster_id, node_name) = {
            let identity = self.node.identity();
            let cluster = identity.cluster.as_ref().map(|c| c.cluster.to_string());
            (cluster.unwrap_or_default(), identity.name.clone())
        };
        let start = v1::TailStart {
            cluster_id,
            node_name,
            lineage: lineage_to(&lineage),
            tail: tail.get(),
        };
        let start = v1::TailResponse {
            event: Some(v1::tail_response::Event::Start(start)),
        };
        let events = stream::unfold(Some(cursor.charged_to(account)), |cursor| async move {
            let mut cursor = cursor?;
            match cursor.next().await {
                Ok(event) => tail_response(event).map(|response| (Ok(response), Some(cursor))),
                Err(e) => Some((refusal_event(tail_refusal(e)), None)),
            }
        });
        Ok(Response::new(stream::iter([Ok(start)]).chain(events).boxed()))
    }

    pub(crate) async fn watch_writer(
        &self,
        request: Request<v1::WatchWriterRequest>,
    ) -> Result<Response<BoxStream<'static, Result<v1::WatchWriterResponse, Status>>>, Status> {
        let r = request.into_inner();
        Ok(Response::new(match self.check(&r.cluster_id, &r.journal) {
            Ok(()) => watch_writer::writer(self.node.clone()),
            Err(refused) => {
                let event = Some(v1::watch_writer_response::Event::Refused(refused));
                stream::iter([Ok(v1::WatchWriterResponse { event })]).boxed()
            }
        }))
    }

    pub(crate) async fn watch_events(
        &self,
        request: Request<v1::WatchEventsRequest>,
    ) -> Result<Response<BoxStream<'static, Result<v1::WatchEventsResponse, Status>>>, Status> {
        let r = request.into_inner();
        Ok(Response::new(match self.check(&r.cluster_id, &r.journal) {
            Ok(()) => watch_writer::events(self.node.clone(), r.behind, r.follow),
            Err(refused) => {
                let event = Some(v1::watch_events_response::Event::Refused(refused));
                stream::iter([Ok(v1::WatchEventsResponse { event })]).boxed()
            }
        }))
    }

    pub(crate) async fn report_cell(
        &self,
        request: Request<v1::ReportCellRequest>,
    ) -> Result<Response<v1::ReportCellResponse>, Status> {
        let r = request.into_inner();
        let result = self.record_cell_report(&r.cluster_id, &r.journal, r.cell);
        Ok(Response::new(match result {
            Ok(hand_over) => v1::ReportCellResponse {
                refused: None,
                hand_over,
            },
            Err(refused) => v1::ReportCellResponse {
                refused: Some(refused),
                hand_over: None,
            },
        }))
    }

    pub(crate) async fn hand_over(
        &self,
        request: Request<v1::HandOverRequest>,
    ) -> Result<Response<v1::HandOverResponse>, Status> {
        use v1::hand_over_response::Outcome;
        let r = request.into_inner();
        let outcome = match self.plan_hand_over(&r) {
            Ok(to) => Outcome::To(to),
            Err(refused) => Outcome::Refused(refused),
        };
        Ok(Response::new(v1::HandOverResponse {
            outcome: Some(outcome),
        }))
    }

    pub(crate) async fn report_replicas(
        &self,
        request: Request<v1::ReportReplicasRequest>,
    ) -> Result<Response<v1::ReportReplicasResponse>, Status> {
        let r = request.into_inner();
        let refused = self.check(&r.cluster_id, &r.journal);
        let refused = refused.and_then(|()| check_report(&r).map_err(invalid)).err();
        let (mut differing, mut upstreams) = (Vec::new(), Vec::new());
        if refused.is_none() {
            let mut schedule = self.node.compaction_schedule();
            for replica in &r.differing {
                // Ignore a replay that no longer feeds this replica.
                if !self
                    .replica_reports
                    .is_fed_by_another(self.node.env(), &r.replay, replica)
                {
                    schedule.heard_differing(replica);
                }
            }
            let reported = r.replicas.iter().map(|replica| &replica.address);
            differing.extend(
                reported
                    .filter(|a| schedule.differing().any(|d| d == *a))
                    .cloned(),
            );
            self.replica_reports.put(self.node.env(), r);
            upstreams = super::replicas::upstreams(self.cells.all(self.node.env().now()));
        }
        Ok(Response::new(v1::ReportReplicasResponse {
            refused,
            differing,
            upstreams,
        }))
    }

    pub(crate) async fn get_base(
        &self,
        request: Request<v1::GetBaseRequest>,
    ) -> Result<Response<BoxStream<'static, Result<v1::GetBaseResponse, Status>>>, Status> {
        let account = Access::from_request(&request)?.account();
        Ok(Response::new(base::get(
            self.node.clone(),
            account,
            request.into_inner(),
        )))
    }

    pub(crate) async fn commit_base(
        &self,
        request: Request<v1::CommitBaseRequest>,
    ) -> Result<Response<v1::CommitBaseResponse>, Status> {
        let refused = base::commit(&self.node, request.into_inner()).await.err();
        Ok(Response::new(v1::CommitBaseResponse { refused }))
    }

    pub(crate) async fn offer_compaction(
        &self,
        request: Request<v1::OfferFoldRequest>,
    ) -> Result<Response<v1::OfferFoldResponse>, Status> {
        use v1::offer_fold_response::Outcome;
        let outcome = match base::offer(&self.node, &self.replica_reports, request.into_inner()).await {
            Ok(is_chosen) => Outcome::Yours(is_chosen),
            Err(refused) => Outcome::Refused(refused),
        };
        Ok(Response::new(v1::OfferFoldResponse {
            outcome: Some(outcome),
        }))
    }

    pub(crate) async fn list_bases(
        &self,
        request: Request<v1::ListBasesRequest>,
    ) -> Result<Response<v1::ListBasesResponse>, Status> {
        Ok(Response::new(base::list(&self.node, &request.into_inner()).await))
    }

    pub(crate) async fn compact(
        &self,
        request: Request<v1::CompactRequest>,
    ) -> Result<Response<v1::CompactResponse>, Status> {
        let refused = base::compact(&self.node, &request.into_inner()).err();
        Ok(Response::new(v1::CompactResponse { refused }))
    }
}
