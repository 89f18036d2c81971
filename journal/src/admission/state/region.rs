//! Admits the entries of a paired journal. docs/internals/regions.md has the rules, and `tests/model` checks them.
//!
//! ```text
//!            Yield            Follow            Promote
//!   Source ───────▶ Yielded ─────────▶ Mirror ──────────▶ Source
//!     │ Fence                            ▲ Reset
//!     ▼         Rejoin                   │           Pair
//!   Fenced ─────────────────────────▶ Joining ◀────────────── an unused journal
//! ```
//!
//! Fence and GiveUp apply in every role, and Force makes a journal of any other role the source. Only a source has a writer that is not released. So
//! the usual checks of the epoch refuse every write in the other roles (R1).

use super::Admission;
use crate::admission::region::{RegionChange, RegionEntry, RegionRecord, SourceWriter};
use crate::admission::{AdmissionOutcome, AppendEntry, WriterState};
use redoubt_env::planted;
use redoubt_types::RegionRole::{self, Fenced, Joining, Mirror, Source, Yielded};
use redoubt_types::{Base, ClusterId, Epoch, HolderId, Lineage, LineageStep, ReplId, WallTime};
use std::time::Duration;

/// The name of the writer of each epoch that this journal has not granted.
const REMOTE_WRITER: &str = "the other region";

impl Admission {
    pub(crate) const fn region(&self) -> &RegionRecord {
        &self.region
    }

    /// Restores the record from a checkpoint.
    pub(crate) fn with_region(self, region: RegionRecord) -> Self {
        Admission { region, ..self }
    }

    /// Whether the journal can become a mirror without a loss.
    pub(crate) fn can_become_mirror(&self) -> bool {
        self.is_untouched() && self.session.is_none() && self.writer().is_none_or(|writer| writer.released)
    }

    /// Whether the journal is a new mirror that has no dataset yet.
    pub(crate) fn awaits_first_base(&self) -> bool {
        self.region.role == Joining && self.is_untouched()
    }

    /// Whether this journal has granted the last epoch itself.
    pub(crate) fn has_own_writer(&self) -> bool {
        self.writer().is_some_and(|writer| writer.name != REMOTE_WRITER)
    }

    /// Applies an append of the source, which the copier has proposed at `revision`.
    pub(crate) fn apply_mirrored(&mut self, revision: u64, append: &AppendEntry) -> AdmissionOutcome {
        if (self.region.role, self.region.revision) != (Mirror, revision) {
            return AdmissionOutcome::Blank;
        }
        self.raise_epoch(append.epoch);
        self.extend_stream(append)
            .unwrap_or_else(AdmissionOutcome::Refused)
    }

    /// Applies the entry at `log_index`. The outcome is `Blank` if the entry has no effect, and `Adopted` after a reset.
    pub(crate) fn apply_region(&mut self, entry: &RegionEntry, log_index: u64) -> AdmissionOutcome {
        let is_current = entry.revision == self.region.revision && self.lineage.is_some();
        if !is_current || !self.admits(&entry.change) {
            return AdmissionOutcome::Blank;
        }
        let rank = self.region.rank;
        match &entry.change {
            RegionChange::Pair { partner, source_rank } => self.pair(Some(*partner), *source_rank),
            RegionChange::Unpair => self.pair(None, None),
            RegionChange::Yield { ended, .. } => {
                self.change_role(Yielded, rank + 1);
                if let Some(writer) = &mut self.writer {
                    (writer.renewed_wall, writer.lease) = (*ended, Duration::ZERO);
                }
            }
            RegionChange::Follow(rank) if self.region.role == Joining => self.change_role(Joining, *rank),
            RegionChange::Follow(rank) => self.change_role(Mirror, *rank),
            RegionChange::Fence(rank) => self.change_role(Fenced, *rank),
            RegionChange::Promote(..) => self.change_role(Source, rank + 1),
            RegionChange::Force(replid) => self.force(*replid),
            RegionChange::Rejoin => self.change_role(Joining, rank),
            RegionChange::Writer(writer) => self.copy_writer(writer),
            RegionChange::Settings { update, .. } => self.region.copied_settings = Some(update.revision),
            RegionChange::Slots(record) => self.region.copied_slots = record.revision,
            RegionChange::Step { step, .. } => return self.push_step(*step),
            RegionChange::WantBase(base) => self.region.wanted_base = Some(base.clone()),
            RegionChange::Reset { lineage, base } => return self.reset(lineage, base.as_ref(), log_index),
            RegionChange::GiveUp { partner, rank } => self.give_up(*partner, *rank),
            RegionChange::Remember(_) if planted::on("r15_forgets_the_former_partner") => {}
            RegionChange::Remember(former) => self.region.former_partner = *former,
            RegionChange::CatchUpTo(_) if planted::on("r17_restart_forgets_the_catch_up") => {}
            RegionChange::CatchUpTo(tail) => self.region.catch_up_to = Some(*tail),
        }
        AdmissionOutcome::Done
    }

    fn admits(&self, change: &RegionChange) -> bool {
        let (record, position) = (&self.region, self.position);
        let (role, is_paired) = (record.role, record.partner.is_some());
        let copies = matches!(role, Joining | Mirror);
        match change {
            RegionChange::Pair { source_rank, .. } => {
                !is_paired && (source_rank.is_none() || self.can_become_mirror())
            }
            RegionChange::GiveUp { .. } | RegionChange::Remember(_) | RegionChange::CatchUpTo(_) => true,
            _ if !is_paired => false,
            RegionChange::Unpair => role == Source || self.awaits_first_base(),
            // The leader has found the lease free, as for a new writer (R2).
            RegionChange::Yield { seen_renewals, .. } => role == Source && *seen_renewals == self.renewals,
            RegionChange::Follow(rank) => {
                (matches!(role, Yielded | Mirror) || self.awaits_first_base()) && *rank > record.rank
            }
            RegionChange::Fence(rank) => *rank > record.rank,
            RegionChange::Promote(tail, chain) => {
                let has_all = (position.tail, position.tail_chain) == (*tail, *chain);
                role == Mirror && record.rank % 2 == 1 && has_all
            }
            RegionChange::Force(_) => role != Source && !self.awaits_first_base(),
            RegionChange::Rejoin => role == Fenced,
            // A fenced journal gets the new session too, so that its proxies demote the former master.
            RegionChange::Writer(_) => !role.leads(),
            RegionChange::Settings { after, .. } => copies && *after == record.copied_settings,
            RegionChange::Step { index, .. } => {
                role == Mirror
                    && self
                        .lineage()
                        .is_some_and(|lineage| lineage.len() as u64 == *index)
            }
            RegionChange::Slots(slots) => {
                copies && (slots.revision == 0 || slots.revision > record.copied_slots)
            }
            RegionChange::WantBase(_) => copies,
            // Only a rejoin may discard bytes that the new base does not cover (R7).
            RegionChange::Reset { base, .. } => {
                role == Joining
                    || (role == Mirror && base.as_ref().is_some_and(|base| base.at() > position.tail))
            }
        }
    }

    fn pair(&mut self, partner: Option<ClusterId>, source_rank: Option<u64>) {
        self.region.partner = partner;
        if partner.is_some() {
            self.region.former_partner = None;
        }
        match source_rank {
            Some(rank) => self.change_role(Joining, rank),
            None if self.region.role == Source => self.region.revision += 1,
            // A new mirror becomes an unused journal again.
            None => {
                self.session = None;
                self.change_role(Source, 0);
            }
        }
    }

    fn give_up(&mut self, partner: ClusterId, rank: u64) {
        let record = &mut self.region;
        (record.partner, record.former_partner, record.has_given_up) = (Some(partner), None, true);
        // The new source may have earlier revisions than the one that this journal has copied.
        (record.copied_settings, record.copied_slots) = (None, 0);
        self.change_role(Fenced, rank);
    }

    /// Ends the epoch, and makes every entry void that was proposed in the former role.
    fn change_role(&mut self, role: RegionRole, rank: u64) {
        let record = &mut self.region;
        (record.revision, record.role, record.rank) = (record.revision + 1, role, rank);
        (record.wanted_base, record.forced_at) = (None, None);
        if !matches!(role, Mirror | Fenced) {
            record.catch_up_to = None;
        }
        if role == Source {
            (record.copied_settings, record.copied_slots) = (None, 0);
        }
        self.drop_fragments();
        if let Some(writer) = self
            .writer
            .as_mut()
            .filter(|_| !planted::on("r01_role_keeps_the_writer"))
        {
            writer.released = true;
        }
    }

    fn force(&mut self, replid: ReplId) {
        // A yielded rank is this journal's own. Every other rank belongs to the other journal.
        let distance = if self.region.role == Yielded { 4 } else { 2 };
        self.change_role(Source, self.region.rank / 2 * 2 + distance);
        self.region.forced_at = Some((self.position.groups, self.region.captured));
        let epoch = Some(self.writer().map_or(Epoch::FIRST, |writer| writer.epoch.next()));
        let from = self.position.tail;
        self.push_step(LineageStep { replid, from, epoch });
    }

    fn push_step(&mut self, step: LineageStep) -> AdmissionOutcome {
        let tail = self.position.tail;
        if self
            .lineage
            .as_mut()
            .is_none_or(|lineage| lineage.push(step, tail).is_err())
        {
            return AdmissionOutcome::Blank;
        }
        step.epoch.into_iter().for_each(|epoch| self.raise_epoch(epoch));
        AdmissionOutcome::Done
    }

    /// Makes sure that this journal never grants `epoch` or an earlier one.
    fn raise_epoch(&mut self, epoch: Epoch) {
        if self.writer().is_some_and(|writer| writer.epoch >= epoch) {
            return;
        }
        let clock = self.writer().map(|writer| (writer.renewed_wall, writer.lease));
        let (renewed_wall, lease) = clock.unwrap_or_default();
        self.writer = HolderId::new(u64::MAX).map(|holder| WriterState {
            epoch,
            holder,
            name: REMOTE_WRITER.to_owned(),
            since: WallTime::default(),
            lease,
            released: true,
            renewed_wall,
        });
    }

    fn copy_writer(&mut self, source: &SourceWriter) {
        self.raise_epoch(source.epoch);
        self.session.clone_from(&source.session);
        if let Some(writer) = &mut self.writer {
            // A source that has yielded names the final time. Any other reading may be older than the copied appends.
            let known = (!source.lease.is_zero()).then_some(writer.renewed_wall);
            (writer.renewed_wall, writer.lease) =
                (source.renewed_wall.max(known.unwrap_or_default()), source.lease);
        }
    }

    fn reset(&mut self, lineage: &Lineage, base: Option<&Base>, log_index: u64) -> AdmissionOutcome {
        if self.region.role == Joining
            && !self.is_untouched()
            && !planted::on("r05_rejoin_keeps_the_cluster_id")
        {
            self.region.rejoins += 1;
        }
        self.change_role(Mirror, self.region.rank);
        // A leader of version 0.1.1 writes no note, so the note may belong to an earlier reset.
        self.region
            .catch_up_to
            .take_if(|tail| base.is_some_and(|base| base.at() > *tail));
        self.region.stream_index = log_index + 1;
        self.region.captured = base.map(|base| base.captured).unwrap_or_default();
        lineage
            .steps()
            .filter_map(|step| step.epoch)
            .for_each(|epoch| self.raise_epoch(epoch));
        self.begin_at(lineage.clone(), base);
        AdmissionOutcome::Adopted(self.position.tail)
    }
}
