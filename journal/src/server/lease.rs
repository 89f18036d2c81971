//! Handles, on the leader, the requests for the writer's lease. The leader proposes a request as a log entry. The final decision on whether
//! the lease is free is made when the entries are applied, in log order.

use super::request::{ADDRESS_BYTES_MAX, NAME_BYTES_MAX, check_count, check_leader, check_length};
use super::responses::{invalid, invalid_field, proposal_refusal, refusal, unexpected_outcome};
use crate::admission::{Acquire, AdmissionOutcome, Command, LeaseDecision, WriterState};
use crate::election::appeals::Appellant;
use crate::open_copy::OpenCopy;
use crate::raft::JournalState;
use crate::reports::cells::ADOPTED_RETURN_MAX;
use redoubt_env::blocking::lock;
use redoubt_proto::{InvalidField, holder, lineage_after, reports, v1};
use redoubt_types::warning::Topic;
use redoubt_types::{HolderId, Offset, WallTime, Zone};
use std::time::Duration;
use v1::Reason;

/// The longest lease that is granted. A dead writer blocks all other cells for a whole lease.
const LEASE_MAX: Duration = Duration::from_secs(600);
/// The shortest lease that is granted. No writer could renew a shorter lease in time over a network.
const LEASE_MIN: Duration = Duration::from_millis(100);
/// In a handover, the cell that takes over may ask for the lease before the lease is free. Its request then waits for at most this time,
/// which is shorter than the request's deadline.
const HAND_OVER_WAIT: Duration = Duration::from_secs(1);
/// How often a node checks that it is still the leader, while a request for the lease waits for a handover.
const LEADER_CHECK_INTERVAL: Duration = Duration::from_millis(100);
/// The maximum length of one message in a cell's report.
const MESSAGE_BYTES_MAX: usize = 1024;
/// The maximum number of settings, or of warnings, in a cell's report.
const SETTINGS_MAX: usize = 32;

/// Whether `writer` is a cell that has served an adopted server. Only a cell has an address.
fn has_adopted_server(state: &JournalState, writer: &WriterState) -> bool {
    let admission = &state.admission;
    let has_served = admission
        .session()
        .is_some_and(|it| it.epoch == writer.epoch && it.at > Offset::ZERO);
    has_served
        && writer.address().is_some()
        && admission
            .lineage()
            .is_some_and(|it| it.is_adopted(it.last().replid))
}

impl OpenCopy {
    pub(crate) async fn acquire(
        &self,
        r: &v1::AcquireWriterRequest,
        known: Option<v1::KnownSteps>,
    ) -> Result<v1::Grant, v1::Refusal> {
        self.check(&r.cluster_id, &r.journal)?;
        let requester = holder("holder", r.holder).map_err(invalid)?;
        let lease = Duration::from_millis(r.lease_ms);
        if !(LEASE_MIN..=LEASE_MAX).contains(&lease) {
            let why = format!("must be {LEASE_MIN:?} to {LEASE_MAX:?}, not {lease:?}");
            return Err(invalid_field("lease_ms", why));
        }
        check_length("holder_name", &r.holder_name, NAME_BYTES_MAX).map_err(invalid)?;
        // The name, a tab and the address are stored as one string, and that whole string must fit in the log entry.
        check_length("holder_address", &r.holder_address, NAME_BYTES_MAX - 1).map_err(invalid)?;
        self.wait_for_handover(requester).await;
        let claim = |state: &JournalState| self.claim(state, requester, r, lease);
        let grant = match self.copy.propose_if(claim).await.map_err(proposal_refusal)?? {
            AdmissionOutcome::Granted(grant) => grant,
            other => return Err(unexpected_outcome(&other)),
        };
        let (previous, env) = (grant.previous.as_ref(), self.copy.env());
        Ok(v1::Grant {
            epoch: grant.epoch.get(),
            position: Some(redoubt_proto::position(&grant.position)),
            lineage: lineage_after(&grant.lineage, known),
            session: grant.session.as_ref().map(redoubt_proto::session),
            previous_wall_ms: previous.map_or(0, |w| self.cells.time_to_pass(w, env.now()).ms()),
            previous_lease_ms: previous.map_or(0, |w| self.cells.served_after_renewal(w).as_millis() as u64),
        })
    }

    /// Makes the successor of a handover wait briefly for the lease, so that it gets the lease as soon as the writer releases it.
    async fn wait_for_handover(&self, requester: HolderId) {
        let env = self.copy.env();
        let until = env.now().plus(HAND_OVER_WAIT);
        let mut progress = self.copy.progress();
        loop {
            progress.mark_unchanged();
            let now = env.now();
            let remaining = {
                let state = self.copy.state();
                let writer = state.admission.writer();
                let is_successor = writer.is_some_and(|w| self.cells.is_successor(requester, w.epoch, now));
                match state.lease.decide(writer, requester, now) {
                    LeaseDecision::Held { remaining } if is_successor => remaining,
                    // Either `requester` is not the successor, or the lease is free: released, or expired because its holder died.
                    _ => return,
                }
            };
            if now >= until || self.copy.leads().is_err() {
                return;
            }
            // An isolated leader makes no progress, so wake up periodically to check the leadership.
            let wait = until.since(now).min(LEADER_CHECK_INTERVAL).min(remaining);
            if let Ok(Err(_)) = env.timeout(wait, progress.changed()).await {
                return;
            }
        }
    }

    fn claim(
        &self,
        state: &JournalState,
        requester: HolderId,
        r: &v1::AcquireWriterRequest,
        lease: Duration,
    ) -> Result<Command, v1::Refusal> {
        let (writer, now) = (state.admission.writer(), self.copy.env().now());
        let lease_held = |message: String, remaining: Duration| v1::Refusal {
            retry_after_ms: Some(remaining.as_millis() as u64 + 1),
            ..refusal(Reason::LeaseHeld, message)
        };
        // A cell of any release keeps asking after this refusal, so it takes over once the journal is the source.
        if let Some(why) = state.admission.region().role.why_read_only() {
            return Err(lease_held(why.to_owned(), LEASE_MIN));
        }
        if state.admission.region().partner.is_none() && state.admission.can_become_mirror() {
            match lock(&self.copy.consensus.link).has_twin {
                None => {
                    return Err(refusal(
                        Reason::NotReady,
                        "this node asks whether the other region has the journal's data",
                    ));
                }
                Some(true) => {
                    return Err(lease_held(
                        "the other region has the data of this empty journal".to_owned(),
                        LEASE_MIN,
                    ));
                }
                Some(false) => {}
            }
        }
        if state.shard.is_loading
            && state.admission.region().forced_at.is_some()
            && !redoubt_env::planted::on("r10_shard_serves_at_once")
        {
            let why = "the dataset's promotion has not finished: run `redoubt mirror promote` again";
            return Err(lease_held(why.to_owned(), LEASE_MIN));
        }
        let decision = state.lease.decide(writer, requester, now);
        let former = writer.filter(|_| matches!(decision, LeaseDecision::Free { .. }));
        if let Some(adopted) =
            former.filter(|w| !w.is_cell(&r.holder_name, &r.holder_address) && has_adopted_server(state, w))
            && let Some(remaining) = self.cells.must_wait_for_adopted(adopted, now)
        {
            let why = format!(
                "{:?} has the adopted server, which may still have direct clients: other cells wait up to {} s for its proxy",
                adopted.called(),
                ADOPTED_RETURN_MAX.as_secs()
            );
            return Err(lease_held(why, remaining));
        }
        if let Some(remaining) = former.and_then(|w| self.cells.must_wait_for(requester, w, now)) {
            return Err(lease_held(
                "the lease is reserved for a moment: another cell is the successor, has more data, or has an older server".into(),
                remaining,
            ));
        }
        match decision {
            LeaseDecision::Free { seen_renewals } => Ok(Command::Acquire(Acquire {
                holder: requester,
                name: match &*r.holder_address {
                    "" => r.holder_name.clone(),
                    address => format!("{}\t{address}", r.holder_name),
                },
                lease,
                seen_renewals,
                sent: WallTime::from_ms(r.sent_wall_ms),
            })),
            LeaseDecision::Held { remaining } => {
                let name = writer.map(|w| w.called()).unwrap_or_default();
                Err(lease_held(format!("{name:?} holds the lease"), remaining))
            }
        }
    }

    /// Records a cell's report. If the cell is the writer and must hand over now, returns the cell's epoch.
    pub(crate) fn record_cell_report(&self, r: v1::ReportRequest) -> Result<Option<u64>, v1::Refusal> {
        self.check(&r.cluster_id, &r.journal)?;
        let term = self
            .copy
            .consensus
            .leading_with_quorum()
            .map_err(proposal_refusal)?;
        let cell = r.cell.ok_or_else(|| invalid_field("cell", "is missing"))?;
        check_cell(&cell).map_err(invalid)?;
        if let Some(details) = &r.details {
            check_texts("details.unsettled_settings", &details.unsettled_settings).map_err(invalid)?;
        }
        let holder = holder("cell.holder", cell.holder).map_err(invalid)?;
        let now = self.copy.env().now();
        self.cells.lead(term, now);
        let rejoins = self.copy.state().admission.region().rejoins;
        self.cells.forget_before_rejoin(rejoins);
        let details = reports::details_from(r.details.unwrap_or_default());
        // Only the master has the result of a command that fails on replicas (H36).
        let gives_way = details.gives_way
            && !self
                .replica_reports
                .has_warning(self.copy.env(), Topic::FailedCommand)
            && !redoubt_env::planted::on("faulty_cell_keeps_serving");
        let serving_wall = details.serving_wall;
        if cell.unfit.is_empty() || serving_wall.is_some() {
            // A report is small, so it does not show that the writer's appends get through.
            self.copy
                .heartbeats
                .heartbeat_state()
                .appeals
                .record_arrival(Appellant::Standby);
        }
        self.cells.record_own_clock(self.copy.env().wall());
        self.cells.record_report(holder, cell, details, now);
        let state = self.copy.state();
        self.cells
            .record_last_server(state.admission.session().map_or("", |it| &it.server));
        let writer = state.admission.writer().filter(|w| !w.released);
        let Some(writer) = writer.filter(|w| w.holder == holder) else {
            return Ok(None);
        };
        self.cells
            .record_writer_zone(writer.epoch, Zone::parse(&r.zone).ok());
        if let Some(wall) = serving_wall {
            self.cells.record_writer_clock(writer, wall, now);
        }
        let from = (writer.epoch, writer.holder, state.admission.position().tail);
        if gives_way && let Some(to) = self.cells.give_way(from, now) {
            tracing::warn!(
                "cell {} can't serve, so it hands over to {}",
                writer.called(),
                to.name
            );
        }
        let must_hand_over = self.cells.must_hand_over(writer.epoch, now);
        Ok(must_hand_over.then_some(writer.epoch.get()))
    }

    /// Records the subscribers that an epoch has released, and returns their known number.
    pub(crate) fn exchange_subscribers(
        &self,
        r: &v1::ReportRequest,
        released: &v1::ReleasedSubscribers,
    ) -> Result<u32, v1::Refusal> {
        check_leader(&self.copy, &r.cluster_id, &r.journal)?;
        Ok(self.cells.exchange_subscribers(released.epoch, released.count))
    }

    /// Whether this node has begun to lead so recently that the cells of a served journal may not have reported to it yet.
    pub(crate) fn is_new_leader(&self) -> bool {
        let is_new = match self.copy.consensus.leading() {
            Ok((_, term)) => self.cells.lead(term, self.copy.env().now()),
            Err(_) => self.copy.consensus.is_leader(),
        };
        is_new && self.copy.state().admission.session().is_some()
    }

    /// Returns the leader's response to a cell's report. `hand_over` is the epoch that the cell must end.
    pub(crate) fn service(&self, hand_over: Option<u64>) -> v1::ReportResponse {
        let state = self.copy.state();
        let writer = state.admission.writer().filter(|w| !w.released);
        let outage = writer.and_then(|writer| self.cells.outage_of(writer.holder));
        let wall = writer.map(|writer| self.cells.time_to_pass(writer, self.copy.env().now()));
        let role =
            lock(&self.copy.consensus.link).role_for_cells(state.admission.region(), self.copy.env().now());
        let mut service = v1::ReportResponse {
            hand_over,
            tail: Some(state.admission.position().tail.get()),
            outage: outage.as_ref().map(reports::warning_to),
            writer_wall_ms: wall.map(WallTime::ms),
            region_role: redoubt_proto::region::role_to(role),
            is_paired: state.admission.region().partner.is_some(),
            ..Default::default()
        };
        let voters = self.copy.consensus.working_voters().into_iter();
        service.voters = Vec::from_iter(voters.map(|(id, peer)| peer.to_wire(id)));
        service
    }

    pub(crate) fn plan_hand_over(&self, r: &v1::HandOverRequest) -> Result<v1::Cell, v1::Refusal> {
        check_leader(&self.copy, &r.cluster_id, &r.journal)?;
        let state = self.copy.state();
        let writer = state.admission.writer().filter(|w| !w.released);
        if let Some(why) = state.admission.region().role.why_read_only() {
            return Err(refusal(
                Reason::Invalid,
                format!("{why}: see `redoubt mirror --help`"),
            ));
        }
        let writer = writer.ok_or_else(|| {
            refusal(
                Reason::NotReady,
                "no cell holds the writer's lease, so there is nothing to hand over",
            )
        })?;
        if r.to.as_deref() == Some(writer.called()) {
            let why = format!("{} serves already", writer.called());
            return Err(invalid_field("to", why));
        }
        let planned = self.cells.plan(
            (writer.epoch, writer.holder, state.admission.position().tail),
            r.to.as_deref(),
            r.accept_eviction,
            self.copy.env().now(),
        );
        planned.map_err(|why| refusal(Reason::Invalid, why))
    }
}

/// Checks the size limits of a cell's report. The limits are needed because the node keeps the report in memory.
fn check_cell(cell: &v1::Cell) -> Result<(), InvalidField> {
    check_length("cell.name", &cell.name, NAME_BYTES_MAX)?;
    check_length("cell.address", &cell.address, ADDRESS_BYTES_MAX)?;
    check_length("cell.sentinel", &cell.sentinel, ADDRESS_BYTES_MAX)?;
    let upstream = cell.upstream.iter();
    for text in upstream.flat_map(|u| [&u.address, &u.network, &u.cell_host]) {
        check_length("cell.upstream", text, ADDRESS_BYTES_MAX)?;
    }
    check_length("cell.server", &cell.server, NAME_BYTES_MAX)?;
    check_length("cell.unfit", &cell.unfit, MESSAGE_BYTES_MAX)?;
    check_length("cell.stale_reads", &cell.stale_reads, ADDRESS_BYTES_MAX)?;
    check_length("cell.tls_address", &cell.tls_address, ADDRESS_BYTES_MAX)?;
    check_length("cell.tls_sentinel", &cell.tls_sentinel, ADDRESS_BYTES_MAX)?;
    check_length("cell.tls_stale_reads", &cell.tls_stale_reads, ADDRESS_BYTES_MAX)?;
    check_texts("cell.settings", &cell.settings)?;
    check_texts("cell.warnings", &cell.warnings)
}

fn check_texts(field: &'static str, list: &[String]) -> Result<(), InvalidField> {
    check_count(field, list, SETTINGS_MAX)?;
    list.iter()
        .try_for_each(|s| check_length(field, s, MESSAGE_BYTES_MAX))
}
