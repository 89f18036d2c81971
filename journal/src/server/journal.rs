//! Serves `redoubt.v1.Journal`: the calls of writers and readers.

use super::base::DIFFERING_MAX;
use super::request::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, check, check_count, check_length};
use super::responses::{
    admission_refusal, invalid, proposal_refusal, refusal, tail_refusal, unexpected_outcome,
};
use crate::ResponseStream;
use crate::admission::{AdmissionOutcome, AppendEntry, Command};
use crate::budget::Account;
use crate::copy::JournalCopy;
use crate::open_copy::OpenCopy;
use crate::tail::{Cursor, TailEvent};
use futures_util::stream::{self, StreamExt};
use redoubt_proto::{
    InvalidField, epoch, holder, lineage_after, lineage_step, lineage_step_from, required, v1,
};
use redoubt_types::warning::{Topic, Warning};
use redoubt_types::{Offset, WallTime};
use std::sync::Arc;
use v1::Reason;
use v1::tail_response::Event;

/// The maximum number of replicas in one report. It is higher than the number of connections that a replay accepts.
const REPLICAS_MAX: usize = 1024;
/// The maximum number of warnings in one replay's report, and the maximum length of each.
const WARNINGS_MAX: usize = 8;
const WARNING_BYTES_MAX: usize = 1024;

/// Returns this node's view of the journal, or `None` before the journal has begun.
pub(crate) fn describe(
    copy: &JournalCopy,
    confirmed: bool,
    known: Option<v1::KnownSteps>,
) -> Option<v1::Description> {
    let leader = copy.leader();
    let base = copy.state().admission.base().cloned();
    let holds_base = base.as_ref().is_some_and(|base| copy.bases().holds(base));
    let is_leader = copy.consensus.is_leader();
    let cluster = copy.consensus.public_cluster()?;
    let (node_name, node_id) = {
        let identity = copy.identity();
        (identity.name.clone(), identity.node.get())
    };
    let state = copy.state();
    let lineage = state.admission.lineage()?;
    let leader_now = is_leader.then(|| copy.env().now());
    Some(v1::Description {
        cluster_id: cluster.to_string(),
        node_name,
        node_id,
        position: Some(redoubt_proto::position(&state.admission.position())),
        confirmed,
        lineage: lineage_after(lineage, known),
        writer: Some(state.writer_to_wire(leader_now)),
        leader,
        beginning: state.beginning().get(),
        base: base.as_ref().map(redoubt_proto::base),
        holds_base,
    })
}

impl OpenCopy {
    /// Refuses a request that names another cluster or journal.
    pub(crate) fn check(&self, cluster: &str, journal: &str) -> Result<(), v1::Refusal> {
        check(&self.copy, cluster, journal)
    }

    async fn confirm_writer(&self, r: &v1::RenewWriterRequest) -> Result<(), v1::Refusal> {
        self.check(&r.cluster_id, &r.journal)?;
        let epoch = epoch("epoch", r.epoch).map_err(invalid)?;
        let holder = holder("holder", r.holder).map_err(invalid)?;
        let writes = self.copy.confirm_writer(epoch, holder).await;
        let writes = writes.map_err(proposal_refusal)?;
        writes.map_err(|r| admission_refusal(&r))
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
            let outcome = self.copy.propose_if(|_| Ok::<_, v1::Refusal>(command)).await;
            match outcome.map_err(proposal_refusal)?? {
                AdmissionOutcome::Done => Ok(()),
                other => Err(unexpected_outcome(&other)),
            }
        };
        result.await.err()
    }
}

fn decode_session(s: Option<&v1::Session>) -> Result<Command, InvalidField> {
    let s = required("session", s)?;
    check_length("session.server", &s.server, NAME_BYTES_MAX)?;
    redoubt_proto::session_from(s).map(Command::Session)
}

fn decode_lineage(step: Option<&v1::LineageStep>) -> Result<Command, InvalidField> {
    lineage_step_from(required("step", step)?).map(Command::Lineage)
}

/// Checks the size limits of a report, since the node keeps the report in memory.
fn check_report(r: &v1::ReportReplicasRequest) -> Result<(), InvalidField> {
    check_length("replay", &r.replay, NAME_BYTES_MAX)?;
    check_count("replicas", &r.replicas, REPLICAS_MAX)?;
    check_count("differing", &r.differing, DIFFERING_MAX)?;
    if r.warnings.len() > WARNINGS_MAX || r.warnings.iter().any(|text| text.len() > WARNING_BYTES_MAX) {
        return Err(InvalidField::new(
            "warnings",
            "has too many items, or an item that is too long",
        ));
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

/// Encodes an event. `None` ends the stream.
fn encode_event(event: TailEvent) -> Option<Event> {
    Some(match event {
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
    })
}

/// The methods of the service. The others are in `appends.rs`, `base.rs`, `lease.rs` and `watch_writer.rs`.
impl OpenCopy {
    pub(crate) async fn describe(
        &self,
        r: &v1::DescribeRequest,
        known: Option<v1::KnownSteps>,
    ) -> Result<v1::Description, v1::Refusal> {
        self.check(&r.cluster_id, &r.journal)?;
        let confirmed = r.confirm && self.copy.confirm().await.is_ok();
        let why = "this node has not applied the journal's first entry yet";
        describe(&self.copy, confirmed, known).ok_or_else(|| refusal(Reason::NotReady, why))
    }

    pub(crate) async fn renew_writer(&self, r: v1::RenewWriterRequest) -> v1::RenewWriterResponse {
        if r.only_confirm {
            let refused = self.confirm_writer(&r).await.err();
            return v1::RenewWriterResponse { refused };
        }
        let command = epoch("epoch", r.epoch).and_then(|epoch| {
            let holder = holder("holder", r.holder)?;
            let sent = WallTime::from_ms(r.sent_wall_ms);
            Ok(Command::Renew { epoch, holder, sent })
        });
        let refused = self.propose_or_refuse(&r.cluster_id, &r.journal, command).await;
        v1::RenewWriterResponse { refused }
    }

    pub(crate) async fn release_writer(&self, r: v1::ReleaseWriterRequest) -> v1::ReleaseWriterResponse {
        let command = epoch("epoch", r.epoch).and_then(|epoch| {
            let holder = holder("holder", r.holder)?;
            Ok(Command::Release { epoch, holder })
        });
        if let Ok(Command::Release { epoch, holder }) = &command
            && r.ended_wall_ms > 0
        {
            // Record when the writer stopped serving. Do so before the lease is released, so that the next writer receives this time
            // together with the lease.
            self.cells
                .record_end(*epoch, *holder, WallTime::from_ms(r.ended_wall_ms));
        }
        let refused = self.propose_or_refuse(&r.cluster_id, &r.journal, command).await;
        v1::ReleaseWriterResponse { refused }
    }

    pub(crate) async fn record_session(&self, r: v1::RecordSessionRequest) -> v1::RecordSessionResponse {
        let command = decode_session(r.session.as_ref());
        let refused = self.propose_or_refuse(&r.cluster_id, &r.journal, command).await;
        v1::RecordSessionResponse { refused }
    }

    pub(crate) async fn record_lineage(&self, r: v1::RecordLineageRequest) -> v1::RecordLineageResponse {
        let command = decode_lineage(r.step.as_ref());
        let refused = self.propose_or_refuse(&r.cluster_id, &r.journal, command).await;
        v1::RecordLineageResponse { refused }
    }

    pub(crate) async fn tail(
        &self,
        account: Arc<Account>,
        r: v1::TailRequest,
        known: Option<v1::KnownSteps>,
    ) -> ResponseStream<v1::TailResponse> {
        let response = |event| Ok(v1::TailResponse { event: Some(event) });
        let refuse = |refused| stream::iter([response(Event::Refused(refused))]).boxed();
        if let Err(refused) = self.check(&r.cluster_id, &r.journal) {
            return refuse(refused);
        }
        let from = Offset::new(r.start.unwrap_or(r.from));
        let (cursor, lineage, tail) = match Cursor::open(self.copy.clone(), from, r.follow).await {
            Ok(opened) => opened,
            Err(e) => return refuse(tail_refusal(e)),
        };
        let cluster = self.copy.consensus.public_cluster();
        let start = v1::TailStart {
            cluster_id: cluster.map(|cluster| cluster.to_string()).unwrap_or_default(),
            node_name: self.copy.identity().name.clone(),
            lineage: lineage_after(&lineage, known),
            tail: tail.get(),
        };
        let events = stream::unfold(Some(cursor.charged_to(account)), |cursor| async move {
            let mut cursor = cursor?;
            match cursor.next().await {
                Ok(event) => encode_event(event).map(|event| (event, Some(cursor))),
                Err(e) => Some((Event::Refused(tail_refusal(e)), None)),
            }
        });
        let events = stream::iter([Event::Start(start)]).chain(events);
        events.map(response).boxed()
    }

    pub(crate) async fn report_replicas(
        &self,
        r: v1::ReportReplicasRequest,
        warnings: Vec<Warning>,
        archive: Option<redoubt_types::ArchiveStatus>,
    ) -> v1::ReportReplicasResponse {
        let refused = self.check(&r.cluster_id, &r.journal);
        let refused = refused.and_then(|()| check_report(&r).map_err(invalid)).err();
        let (mut differing, mut upstreams) = (Vec::new(), Vec::new());
        if refused.is_none() {
            let (env, mut schedule) = (self.copy.env(), self.copy.compaction_schedule());
            schedule.hear_report(env.now());
            for replica in &r.differing {
                // Ignore the reported difference if another replay now feeds this replica.
                if !self.replica_reports.is_fed_by_another(env, &r.replay, replica) {
                    schedule.heard_differing(replica);
                }
            }
            let reported = r.replicas.iter().map(|replica| &replica.address);
            let reported = reported.filter(|a| schedule.differing().any(|d| d == *a));
            differing.extend(reported.cloned());
            if warnings.iter().any(|warning| warning.topic == Topic::BadBase) {
                self.copy.hold_trims();
            }
            self.replica_reports.put(env, r, warnings, archive);
            upstreams = crate::reports::replicas::upstreams(self.cells.all(env.now()));
        }
        v1::ReportReplicasResponse {
            refused,
            differing,
            upstreams,
        }
    }
}
