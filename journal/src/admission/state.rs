//! Implements the journal's state machine, which is a pure function of the log.
//!
//! A leader may check an append before proposing it to Raft, but that check is not final. Two things can happen before the entry is
//! applied: Raft may drop an earlier proposal, or an earlier entry may give the lease to another writer and so raise the epoch (H1). The
//! final decision is made here, in log order. A refused entry stays in the log and has no effect.

mod invariants;
mod region;

use super::outcome::{AdmissionOutcome, AdmissionState, Frame, Granted, Refused, WriterState};
use super::{Acquire, Adopt, AppendEntry, Command, EventKind, Events, Genesis, NewBase, RegionRecord};
use redoubt_env::planted;
use redoubt_resp::stream::StreamScanner;
use redoubt_types::limits::RETRY_BOUNDARIES;
use redoubt_types::{
    Base, BaseName, Chain, ClusterId, Epoch, HolderId, Lineage, LineageStep, Offset, Position, ReplId,
    Session, Txid, WallTime, payload_crc,
};
use std::collections::VecDeque;

impl From<AdmissionState> for Admission {
    fn from(s: AdmissionState) -> Self {
        Admission {
            cluster: Some(s.cluster),
            lineage: Some(s.lineage),
            position: Position {
                tail: s.tail,
                tail_chain: s.tail_chain,
                pending_end: s.tail,
                pending_chain: s.tail_chain,
                groups: s.groups,
                db: s.db,
            },
            scanner: StreamScanner::with_db(s.db),
            writer: s.writer,
            session: s.session,
            renewals: s.renewals,
            boundaries: s.boundaries.into(),
            base: s.base,
            begins: s.begins,
            events: s.events,
            region: RegionRecord::default(),
        }
    }
}

/// The state machine that admits or refuses each entry of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Admission {
    cluster: Option<ClusterId>,
    lineage: Option<Lineage>,
    position: Position,
    scanner: StreamScanner,
    writer: Option<WriterState>,
    session: Option<Session>,
    renewals: u64,
    /// The offset and the chain (the running checksum of the stream) at the start of the current epoch, and at the end of each of the
    /// epoch's latest entries. The oldest pair comes first. `check_retry` uses these pairs to recognize a retried append.
    boundaries: VecDeque<(Offset, Chain)>,
    base: Option<Base>,
    /// The stream's first offset and the chain there. The offset is zero, unless the journal began with an adopted base.
    begins: (Offset, Chain),
    /// The history that `redoubt events` shows.
    events: Events,
    region: RegionRecord,
}

impl Admission {
    /// Returns the state before the log's first entry.
    pub fn new() -> Self {
        Admission::default()
    }

    /// Returns the whole state. Returns `None` inside a transaction, and before the journal has begun.
    pub fn snapshot(&self) -> Option<AdmissionState> {
        let is_between_transactions = self.scanner.at_boundary()
            && self.position.pending_end == self.position.tail
            || planted::on("h03_checkpoint_inside_a_group");
        Some(AdmissionState {
            cluster: self.cluster.filter(|_| is_between_transactions)?,
            lineage: self.lineage.clone()?,
            tail: self.position.tail,
            tail_chain: self.position.tail_chain,
            groups: self.position.groups,
            db: self.position.db,
            writer: self.writer.clone(),
            session: self.session.clone(),
            renewals: self.renewals,
            boundaries: self.boundaries.iter().copied().collect(),
            base: self.base.clone(),
            begins: self.begins,
            events: self.events.clone(),
        })
    }

    /// Applies the next command of the log.
    pub fn apply(&mut self, command: &Command) -> AdmissionOutcome {
        let before = self.watched();
        let result = match command {
            Command::Genesis(g) => self.genesis(g),
            _ if self.lineage.is_none() => Err(Refused::NotBootstrapped),
            Command::Append(a) => self.append(a),
            Command::Acquire(a) => self.acquire(a),
            Command::Renew { epoch, holder, sent } => self.renew(*epoch, *holder, *sent),
            Command::Release { epoch, holder } => self.release(*epoch, *holder),
            Command::Session(s) => self.record_session(s),
            Command::Lineage(l) => self.record_lineage(l),
            Command::Base(b) => self.new_base(b),
            Command::Adopt(a) => self.adopt(a),
            Command::Catalog(_) => Ok(AdmissionOutcome::Blank),
        };
        let outcome = result.unwrap_or_else(AdmissionOutcome::Refused);
        self.assert_invariants(before, command, &outcome);
        outcome
    }

    /// The cluster, once the journal has begun.
    pub fn cluster(&self) -> Option<ClusterId> {
        self.cluster
    }

    /// The journal's position.
    pub fn position(&self) -> Position {
        self.position
    }

    /// The lineage, once the journal has begun.
    pub fn lineage(&self) -> Option<&Lineage> {
        self.lineage.as_ref()
    }

    /// The newest writer.
    pub fn writer(&self) -> Option<&WriterState> {
        self.writer.as_ref()
    }

    /// The newest session record.
    pub fn session(&self) -> Option<&Session> {
        self.session.as_ref()
    }

    /// The journal's base; `None` before the first.
    pub fn base(&self) -> Option<&Base> {
        self.base.as_ref()
    }

    /// The first offset that the journal ever held, and the chain there.
    pub fn begins(&self) -> (Offset, Chain) {
        self.begins
    }

    /// The history of writers and bases.
    pub fn events(&self) -> &Events {
        &self.events
    }

    /// Records an event at the current tail.
    fn record_event(&mut self, kind: EventKind) {
        let writer = self.writer.as_ref();
        let at = writer.map_or(WallTime::default(), |w| w.renewed_wall);
        let epoch = writer.map(|w| w.epoch);
        self.events.push(at, epoch, self.position.tail, kind);
    }

    /// The writer's name.
    fn writer_name(&self) -> String {
        self.writer().map_or("", WriterState::called).to_owned()
    }

    /// Whether nothing was ever written and no server was promoted. Only such a journal can adopt a server that already holds data.
    pub fn is_untouched(&self) -> bool {
        let has_one_replid = self.lineage.as_ref().is_some_and(|l| l.len() == 1);
        has_one_replid && self.base.is_none() && self.position == Position::default()
    }

    /// Returns how many renewals were applied. Grants count as renewals too, and so do appends that were not retries.
    pub fn renewals(&self) -> u64 {
        self.renewals
    }

    fn genesis(&mut self, g: &Genesis) -> Result<AdmissionOutcome, Refused> {
        // Two successive leaders may both propose a genesis before either is applied. The first one wins.
        match self.cluster {
            Some(c) if c != g.cluster => Err(Refused::OtherCluster(c)),
            Some(_) => Ok(AdmissionOutcome::Done),
            None => {
                self.cluster = Some(g.cluster);
                self.lineage = Some(Lineage::new(g.replid));
                Ok(AdmissionOutcome::Done)
            }
        }
    }

    /// Returns the writer if `epoch` is the current epoch and has not been released.
    pub(super) fn current_writer(&self, epoch: Epoch) -> Result<&WriterState, Refused> {
        let writer = self.writer.as_ref().ok_or(Refused::NeverGranted(epoch))?;
        if epoch > writer.epoch {
            return Err(Refused::NeverGranted(epoch));
        }
        if epoch < writer.epoch || writer.released {
            return Err(Refused::Fenced {
                asked: epoch,
                current: writer.epoch,
                released: writer.released,
            });
        }
        Ok(writer)
    }

    fn acquire(&mut self, a: &Acquire) -> Result<AdmissionOutcome, Refused> {
        if self.region.role.why_read_only().is_some() {
            return Err(Refused::LeaseRenewed);
        }
        // The leader found the lease expired, but it knew only the renewals that it had applied by then. Since then the log may have gained
        // an append of the old holder, or another claim. Either entry gives its sender a valid lease, so this claim must fail (H1; model:
        // `acquire_no_renewal_check`, `grant_not_renewal`).
        if a.seen_renewals != self.renewals && !planted::on("h01_acquire_ignores_renewals") {
            return Err(Refused::LeaseRenewed);
        }
        let lineage = self.lineage.clone().ok_or(Refused::NotBootstrapped)?;
        let epoch = self.writer.as_ref().map_or(Epoch::FIRST, |w| w.epoch.next());
        let previous = self.writer.replace(WriterState {
            epoch,
            holder: a.holder,
            name: a.name.clone(),
            since: a.sent,
            lease: a.lease,
            released: false,
            // Before a new writer serves clients, it waits for its wall clock to pass the previous writer's `renewed_wall`, so that expired
            // keys do not reappear (H10). Keep the later of the two writers' times here. Otherwise this could happen: writer A serves
            // clients. Writer B, whose clock is behind, takes over, lowers `renewed_wall`, and dies while it waits. Writer C then waits
            // only for B's time, and may serve clients before its clock has passed A's time.
            renewed_wall: self.writer().map_or(a.sent, |w| w.renewed_wall.max(a.sent)),
        });
        self.renewals += 1;
        if self.position.pending_end != self.position.tail {
            redoubt_env::simulation::reached("a failover drops a fragment");
        }
        // Nobody can finish a dead writer's unfinished transaction, so the new writer begins at the tail (H3).
        self.drop_fragments();
        self.record_event(EventKind::Acquired {
            cell: self.writer_name(),
            from: previous.as_ref().map(|w| w.called().to_owned()),
            given_back: previous.as_ref().is_some_and(|w| w.released),
        });
        Ok(AdmissionOutcome::Granted(Box::new(Granted {
            epoch,
            position: self.position,
            lineage,
            session: self.session.clone(),
            previous,
        })))
    }

    fn drop_fragments(&mut self) {
        self.position.pending_end = self.position.tail;
        self.position.pending_chain = self.position.tail_chain;
        self.scanner = StreamScanner::with_db(self.position.db);
        self.boundaries = VecDeque::from([(self.position.tail, self.position.tail_chain)]);
    }

    fn renew(&mut self, epoch: Epoch, holder: HolderId, sent: WallTime) -> Result<AdmissionOutcome, Refused> {
        self.writes(epoch, holder)?;
        self.count_renewal(sent);
        Ok(AdmissionOutcome::Done)
    }

    /// Checks that `holder` is the writer of `epoch`, and that this epoch is current.
    ///
    /// # Errors
    /// When the epoch is fenced, was never granted, or has another holder.
    pub fn writes(&self, epoch: Epoch, holder: HolderId) -> Result<(), Refused> {
        let writer = self.current_writer(epoch)?;
        if writer.holder == holder {
            Ok(())
        } else {
            Err(Refused::Fenced {
                asked: epoch,
                current: epoch,
                released: false,
            })
        }
    }

    fn count_renewal(&mut self, sent: WallTime) {
        self.renewals += 1;
        if let Some(writer) = &mut self.writer {
            writer.renewed_wall = writer.renewed_wall.max(sent);
        }
    }

    fn release(&mut self, epoch: Epoch, holder: HolderId) -> Result<AdmissionOutcome, Refused> {
        self.writes(epoch, holder)?;
        if let Some(writer) = &mut self.writer {
            writer.released = true;
        }
        self.record_event(EventKind::Released {
            cell: self.writer_name(),
        });
        Ok(AdmissionOutcome::Done)
    }

    fn record_session(&mut self, s: &Session) -> Result<AdmissionOutcome, Refused> {
        self.current_writer(s.epoch)?;
        if s.at != self.position.tail {
            return Err(Refused::SessionNotAtTail {
                at: s.at,
                tail: self.position.tail,
            });
        }
        let before = self.session.replace(s.clone());
        // The same record arrives twice if the first response was lost.
        if before.as_ref() != Some(s) {
            self.record_event(EventKind::Serves {
                cell: self.writer_name(),
                server: s.server.clone(),
                goes_on: before.is_some_and(|before| before.run_id == s.run_id),
            });
        }
        Ok(AdmissionOutcome::Done)
    }

    fn record_lineage(&mut self, step: &LineageStep) -> Result<AdmissionOutcome, Refused> {
        let epoch = step.epoch.ok_or_else(|| {
            Refused::Lineage("the request to record a new replid lacks the writer's epoch (a bug)".into())
        })?;
        self.current_writer(epoch)?;
        let tail = self.position.tail;
        let lineage = self.lineage.as_mut().ok_or(Refused::NotBootstrapped)?;
        if lineage.last() == step {
            return Ok(AdmissionOutcome::Done);
        }
        lineage
            .push(*step, tail)
            .map_err(|e| Refused::Lineage(e.to_string()))?;
        Ok(AdmissionOutcome::Done)
    }

    /// Makes `new.base` the journal's base (H19). The new base must be made from the current base and be newer than it, and its offset must
    /// belong to this journal's history. The state machine can't check the base's chain. Each node checks that chain against its own log
    /// before it trims the log.
    fn new_base(&mut self, new: &NewBase) -> Result<AdmissionOutcome, Refused> {
        let NewBase { base, previous } = new;
        let current = self.base.as_ref().map(|b| b.name);
        if current == Some(base.name) {
            return Ok(AdmissionOutcome::Done);
        }
        let refused = |why: String| Err(Refused::Base(format!("{}: {why}", base.name)));
        let named = |name: Option<BaseName>| name.map_or("none".to_owned(), |name| name.to_string());
        if current != *previous && !planted::on("h19_any_base") {
            return refused(format!(
                "it was made from base {}, but the journal's base is now {}",
                named(*previous),
                named(current)
            ));
        }
        if current.is_some_and(|current| base.at() <= current.at) || base.at() == Offset::ZERO {
            return refused(format!(
                "it is not newer than the journal's base ({})",
                named(current)
            ));
        }
        let tail = self.position.tail;
        let end = self.lineage.as_ref().and_then(|l| l.end_of(&base.replid, tail));
        match end {
            _ if planted::on("h19_any_base") => {}
            None => {
                return refused(format!(
                    "its replid {} does not occur in this journal's history",
                    base.replid
                ));
            }
            Some(end) if base.at() > end => {
                return refused(format!(
                    "it is ahead of the journal, which holds the data of replid {} only up to offset {end}; the journal's tail is {tail}",
                    base.replid
                ));
            }
            Some(_) => {}
        }
        self.base = Some(base.clone());
        self.record_event(EventKind::Base { bytes: base.bytes });
        Ok(AdmissionOutcome::Done)
    }

    /// Starts the journal from a server that already holds data. The stream continues from the base's offset, under the server's replid.
    /// The journal's earlier replid is dropped, since no bytes were written under it.
    ///
    /// The journal must be untouched, because an adoption replaces the journal's history and would lose any acknowledged write. Only the
    /// current writer may adopt. This ensures that no other process has written to the journal since that writer claimed the lease
    /// (`h22_…`).
    fn adopt(&mut self, a: &Adopt) -> Result<AdmissionOutcome, Refused> {
        let Adopt { epoch, base } = a;
        self.current_writer(*epoch)?;
        let origin = (base.at(), base.chain);
        if self.begins == origin && self.base.as_ref() == Some(base) {
            return Ok(AdmissionOutcome::Adopted(base.at()));
        }
        let refused = |why: String| Err(Refused::Base(format!("{}: {why}", base.name)));
        if !self.is_untouched() && !planted::on("h22_adopts_over_what_is_there") {
            return refused("only a new, empty journal can adopt a running server's dataset".to_owned());
        }
        if base.at() == Offset::ZERO
            || base.groups != 0
            || origin.1 != Chain::behind_adopted(base.name.checksum)
        {
            return refused(
                "its offset, transaction count or checksum is invalid for an adoption".to_owned(),
            );
        }
        self.begin_at(Lineage::new(base.replid), Some(base));
        self.record_event(EventKind::Adopted);
        Ok(AdmissionOutcome::Adopted(base.at()))
    }

    /// Makes the stream begin at `base`, or at offset 0.
    fn begin_at(&mut self, lineage: Lineage, base: Option<&Base>) {
        self.position = base.map_or_else(Position::default, |base| Position {
            tail: base.at(),
            tail_chain: base.chain,
            groups: base.groups,
            db: base.db,
            ..Position::default()
        });
        self.drop_fragments();
        self.begins = (self.position.tail, self.position.tail_chain);
        (self.lineage, self.base) = (Some(lineage), base.cloned());
    }

    fn append(&mut self, a: &AppendEntry) -> Result<AdmissionOutcome, Refused> {
        if planted::on("h02_retry_by_offset") && a.end() <= self.position.pending_end {
            return Ok(AdmissionOutcome::Duplicate {
                end: a.end(),
                tail: self.position.tail,
            });
        }
        // Check the epoch before the offsets. This append may come from a replaced writer, and the next writer may have written different
        // bytes at the same offsets (H2).
        self.current_writer(a.epoch)?;
        self.extend_stream(a)
    }

    fn extend_stream(&mut self, a: &AppendEntry) -> Result<AdmissionOutcome, Refused> {
        let found = payload_crc(&a.payload);
        if found != a.payload_crc && !planted::on("admit_any_checksum") {
            return Err(Refused::Checksum {
                expected: a.payload_crc,
                found,
            });
        }
        self.check_replid(&a.replid)?;
        let chain_end = a.chain.extend(&a.payload);
        let is_at_pending_end =
            a.start == self.position.pending_end && a.chain == self.position.pending_chain;
        if !is_at_pending_end && !planted::on("h01_admit_at_proposal") {
            return self.check_retry(a, chain_end);
        }
        let (scanner, frame) = self.check_framing(&a.payload)?;
        self.scanner = scanner;
        self.position.pending_end = self.position.pending_end.advance(a.payload.len() as u64);
        self.position.pending_chain = chain_end;
        if frame.whole || planted::on("h03_serve_fragments") {
            self.position.tail = self.position.pending_end;
            self.position.tail_chain = chain_end;
            self.position.db = self.scanner.db();
            if self.region.is_used() {
                self.region.captured = a.captured;
            }
        }
        self.position.groups += u64::from(frame.groups);
        self.boundaries.push_back((self.position.pending_end, chain_end));
        if self.boundaries.len() > RETRY_BOUNDARIES {
            self.boundaries.pop_front();
        }
        self.count_renewal(a.captured);
        Ok(AdmissionOutcome::Admitted {
            end: self.position.pending_end,
            tail: self.position.tail,
            frame,
        })
    }

    fn check_replid(&self, replid: &ReplId) -> Result<(), Refused> {
        match &self.lineage {
            Some(lineage) if lineage.last().replid == *replid => Ok(()),
            Some(lineage) => Err(Refused::Lineage(format!(
                "the append has the replid {replid}, but the journal's current replid is {}",
                lineage.last().replid
            ))),
            None => Err(Refused::NotBootstrapped),
        }
    }

    /// Accepts an append of the current epoch as a retry if both its start and its end are in `boundaries`. The offset and the chain must
    /// both match. Such a match proves that the journal already has the same bytes, even if they were split into entries differently.
    fn check_retry(&self, a: &AppendEntry, chain_end: Chain) -> Result<AdmissionOutcome, Refused> {
        let is_boundary = |end| self.boundaries.contains(&end);
        if !a.payload.is_empty() && is_boundary((a.start, a.chain)) && is_boundary((a.end(), chain_end)) {
            return Ok(AdmissionOutcome::Duplicate {
                end: a.end(),
                tail: self.position.tail,
            });
        }
        Err(Refused::Mismatch {
            start: a.start,
            chain: a.chain,
            at: Box::new(self.position),
        })
    }

    /// Checks that `payload` holds either whole transactions, or a fragment of a single transaction. This rule ensures that the tail is
    /// always at the end of an entry.
    fn check_framing(&self, payload: &[u8]) -> Result<(StreamScanner, Frame), Refused> {
        if payload.is_empty() {
            return Err(Refused::Framing("the append is empty".into()));
        }
        let mut scanner = self.scanner.clone();
        let at_boundary = scanner.at_boundary();
        let (mut transactions, mut last_end) = (0u32, 0);
        let scanned = scanner.scan(payload, |transaction| {
            transactions += 1;
            last_end = transaction.end;
        });
        scanned.map_err(|e| Refused::Framing(e.to_string()))?;
        let whole = scanner.at_boundary();
        let fits = if at_boundary {
            whole || transactions == 0
        } else {
            (whole && transactions == 1) || (!whole && transactions == 0)
        };
        if !fits || (whole && last_end != payload.len()) {
            return Err(Refused::Framing(format!(
                "it must be whole transactions or a part of one, but {transactions} transactions end within its {} bytes (the last at byte {last_end}), and it begins {}",
                payload.len(),
                if at_boundary {
                    "between two transactions"
                } else {
                    "inside a transaction"
                }
            )));
        }
        let frame = Frame {
            groups: transactions,
            first_txid: Txid::FIRST.advance(self.position.groups),
            db: self.position.db,
            at_group_start: at_boundary,
            whole,
        };
        Ok((scanner, frame))
    }
}
