//! Keeps one node's knowledge of the other region, and derives the lag from it. This module is pure.
//!
//! Say that a node asks the source for its tail at time T, and the answer is 500. Once the mirror has reached 500, it has every write that
//! was acknowledged before T. The *lag* is the time since the latest such T. It needs no agreement of clocks, and it is never too low (R8).

use crate::admission::{Admission, RegionRecord, SourceWriter};
use redoubt_env::planted;
use redoubt_shards::SlotRecord;
use redoubt_types::warning::fit;
use redoubt_types::{
    Base, BootTime, Chain, ClusterId, Lineage, Offset, RegionCells, RegionRole, RegionState, RegionStatus,
    SettingsUpdate,
};
use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

/// How long a starting node of a source waits for the other region, which may have been promoted meanwhile (R4).
const FIRST_ANSWER_WAIT: Duration = Duration::from_secs(5);
/// How many unreached tails a node remembers. It then forgets every second one.
const TARGETS_MAX: usize = 256;
/// A node asks the other region once a second. It counts as cut off once the last answer is older than this.
pub(crate) const REACHES_WITHIN: Duration = Duration::from_secs(3);

/// Returns the rank at which the journal with this `state` leads its pair, if it does.
pub(crate) fn leading_rank(state: &RegionState) -> Option<u64> {
    (state.role.leads() && state.partner.is_some()).then_some(state.rank)
}

/// Identifies the bytes of one journal's stream at one moment.
#[derive(Debug)]
pub(crate) struct Stream {
    role: RegionRole,
    rank: u64,
    lineage: Lineage,
    tail: Offset,
    chain: Chain,
}

impl Stream {
    pub(crate) fn of(own: &Admission) -> Option<Stream> {
        Some(Stream {
            role: own.region().role,
            rank: own.region().rank,
            lineage: own.lineage()?.clone(),
            tail: own.position().tail,
            chain: own.position().tail_chain,
        })
    }

    /// Whether this is the stream of a source that lacks a part of the stream of its `mirror` (R12).
    ///
    /// `mirror` must be from an earlier moment. A mirror that has copied more since would seem to be ahead of its source.
    pub(crate) fn lacks(&self, mirror: &Stream) -> bool {
        // The source has lost the entries that gave it the rank which the other journal follows.
        if self.role.leads() && !mirror.role.leads() && mirror.rank > self.rank {
            return true;
        }
        let follows = self.role.leads() && mirror.role == RegionRole::Mirror && mirror.rank == self.rank;
        let is_prefix = self.lineage.begins_with(&mirror.lineage)
            && mirror.lineage.shared_end(mirror.tail, (&self.lineage, self.tail)) == mirror.tail
            && (mirror.tail < self.tail || mirror.chain == self.chain);
        // An adoption gives an unused source another first replid.
        let is_used = mirror.tail > Offset::ZERO || mirror.lineage.len() > 1;
        follows && is_used && !is_prefix
    }
}

/// The other journal's state at one log entry, as its quorum has confirmed it.
#[derive(Clone, Debug)]
pub(crate) struct Reading {
    /// Has a partner only if that is this node's journal.
    pub(crate) state: RegionState,
    pub(crate) cluster: ClusterId,
    pub(crate) tail_chain: Chain,
    pub(crate) lineage: Lineage,
    pub(crate) beginning: Offset,
    pub(crate) base: Option<Base>,
    pub(crate) writer: Option<SourceWriter>,
    pub(crate) settings_revision: u64,
    pub(crate) settings: Option<SettingsUpdate>,
    pub(crate) slots: SlotRecord,
    pub(crate) leader: Option<String>,
    pub(crate) cells: RegionCells,
    /// Whether the source is known to lack a part of the mirror's stream. `mirror/poll.rs` adds this node's findings to the other leader's.
    pub(crate) has_diverged: bool,
}

impl Reading {
    /// Returns the rank at which the other journal leads this pair, if it does.
    pub(crate) fn leading_rank(&self) -> Option<u64> {
        leading_rank(&self.state)
    }

    pub(crate) fn stream(&self) -> Stream {
        Stream {
            role: self.state.role,
            rank: self.state.rank,
            lineage: self.lineage.clone(),
            tail: self.state.tail,
            chain: self.tail_chain,
        }
    }

    /// Whether the other journal is a mirror, and has a part of the stream that its source `own` lacks.
    pub(crate) fn is_beyond(&self, own: &Admission) -> bool {
        self.state.partner.is_some() && Stream::of(own).is_some_and(|own| own.lacks(&self.stream()))
    }

    /// Whether this reading has every lineage step that the mirror `own` has copied. An adoption gives an unused source another first replid.
    pub(crate) fn has_steps_of(&self, own: &Admission) -> bool {
        own.region().role != RegionRole::Mirror
            || own.is_untouched()
            || own.lineage().is_some_and(|steps| self.lineage.begins_with(steps))
    }

    /// Returns the source's writer, if `own` may copy it (R18). A reading that lacks a copied step or session is too old, or comes from a
    /// snapshot. An adopted server's session makes no step.
    pub(crate) fn writer_for(&self, own: &Admission) -> Option<&SourceWriter> {
        let needs_session = own.region().role == RegionRole::Mirror && own.session().is_some();
        self.writer.as_ref().filter(|writer| {
            (self.has_steps_of(own) && (writer.session.is_some() || !needs_session))
                || planted::on("r18_copies_an_earlier_session")
        })
    }

    /// Whether the other journal leads at `rank`, even if it has ended the pair.
    pub(crate) fn leads_at(&self, rank: u64) -> bool {
        self.state.role.leads() && self.state.rank == rank
    }

    /// Whether both streams have begun with the same replid.
    pub(crate) fn has_origin_of(&self, own: &Admission) -> bool {
        own.lineage().and_then(|lineage| lineage.steps().next()) == self.lineage.steps().next()
    }

    /// Returns the other journal's rank, if it leads at a higher one than `own`. That stays so if its administrator has ended the pair since.
    pub(crate) fn rank_over(&self, own: &Admission) -> Option<u64> {
        let is_related = self.state.partner.is_some() || self.has_origin_of(own);
        Some(self.state.rank)
            .filter(|rank| is_related && self.state.role.leads() && *rank > own.region().rank)
    }

    /// Whether the other journal was promoted over the source `own`.
    pub(crate) fn has_replaced(&self, own: &Admission) -> bool {
        own.region().role == RegionRole::Source && self.rank_over(own).is_some()
    }

    /// Returns the offset up to which `own` has the same stream. The fork of a promotion shows in the lineages, because Force adds a replid.
    pub(crate) fn shared_end(&self, own: &Admission) -> Option<Offset> {
        Some(
            own.lineage()?
                .shared_end(own.position().tail, (&self.lineage, self.state.tail)),
        )
    }
}

/// A state of the source that the mirror has not reached yet.
#[derive(Clone, Copy, Debug)]
struct Target {
    asked_at: BootTime,
    rank: u64,
    tail: Offset,
    settings_revision: u64,
    slots_revision: u64,
}

/// A journal that took writes at the time `at`, while this journal was a source at `revision` (R15).
#[derive(Clone, Debug)]
pub(crate) struct Rival {
    pub(crate) cluster: ClusterId,
    pub(crate) state: RegionState,
    pub(crate) revision: u64,
    pub(crate) at: BootTime,
}

/// One node's knowledge of the other journal.
#[derive(Debug, Default)]
pub(crate) struct Link {
    /// When this node opened its copy.
    opened_at: Option<BootTime>,
    /// When it learnt of the partner.
    began_at: BootTime,
    pub(crate) endpoints: String,
    pub(super) last: Option<Arc<Reading>>,
    answered_at: BootTime,
    error: Option<String>,
    targets: VecDeque<Target>,
    /// The stream that begins at this log index has every write from before this time.
    current_at: Option<(u64, BootTime)>,
    /// The revision at which a switch was requested, and when that request expires.
    pub(super) switch: Option<(u64, BootTime)>,
    /// The last answer of a related journal that is not the partner, and its time.
    pub(crate) relative: Option<(Arc<Reading>, BootTime)>,
    /// The other journal, if its last answer has shown two writers.
    pub(crate) found_rival: Option<Rival>,
    /// The other journal, if it has reported two writers. That is the only sign if the link works in one direction.
    pub(crate) reported_rival: Option<Rival>,
    /// The revision at which the copier has met other bytes at the source (R12).
    pub(crate) other_bytes_at: Option<u64>,
    /// A fork that the chains have confirmed, and the revision at that time.
    pub(crate) checked_fork: Option<(u64, Offset)>,
    /// Whether the other region has the data of this unused journal. `None` until the first request has ended.
    pub(crate) has_twin: Option<bool>,
}

impl Link {
    /// Forgets the former partner.
    pub(super) fn begin(&mut self, endpoints: String, now: BootTime) {
        *self = Link {
            opened_at: self.opened_at.or(Some(now)),
            began_at: now,
            answered_at: now,
            endpoints,
            ..Link::default()
        };
    }

    pub(super) fn record_answer(
        &mut self,
        own: &Admission,
        reading: Arc<Reading>,
        asked_at: BootTime,
        now: BootTime,
    ) {
        let record = own.region();
        match reading.leading_rank() {
            // The mirror's offsets say nothing about the source's writes.
            _ if reading.has_diverged => (self.targets, self.current_at) = (VecDeque::new(), None),
            Some(rank) => self.targets.push_back(Target {
                asked_at,
                rank,
                tail: reading.state.tail,
                settings_revision: reading.settings_revision,
                slots_revision: reading.slots.revision,
            }),
            None if record.role.leads() && reading.state.rank <= record.rank => {
                self.current_at = Some((record.stream_index, asked_at));
            }
            None => {}
        }
        self.pass_targets(own);
        if self.targets.len() > TARGETS_MAX {
            self.targets = self.targets.iter().copied().step_by(2).collect();
        }
        (self.last, self.answered_at, self.error) = (Some(reading), now, None);
    }

    /// Returns whether the request before this one had succeeded.
    pub(super) fn record_failure(&mut self, why: &str) -> bool {
        self.error.replace(fit(why)).is_none()
    }

    fn pass_targets(&mut self, own: &Admission) {
        let (record, tail) = (own.region(), own.position().tail);
        let is_reached = |target: &Target| {
            let has_data = target.tail <= tail || planted::on("r08_lag_ignores_the_tail");
            (record.role, record.rank) == (RegionRole::Mirror, target.rank)
                && has_data
                && record.copied_settings >= Some(target.settings_revision)
                && record.copied_slots >= target.slots_revision
        };
        if let Some(last) = self.targets.iter().rposition(is_reached) {
            self.current_at = Some((record.stream_index, self.targets[last].asked_at));
            self.targets.drain(..=last);
        }
    }

    /// Checks that this node may propose a write, or extend a lease.
    pub(crate) fn check_write(&self, own: &Admission, now: BootTime) -> Result<(), &'static str> {
        let is_starting = self.opened_at.is_none_or(|at| now.since(at) < FIRST_ANSWER_WAIT);
        match &self.last {
            // Admission gives a final refusal.
            _ if own.region().role != RegionRole::Source || planted::on("r04_serves_before_it_asks") => {
                Ok(())
            }
            None if is_starting => {
                Err("this node has just started, and asks whether the other region was promoted")
            }
            Some(reading) if reading.has_replaced(own) => Err("the other region was promoted"),
            _ => Ok(()),
        }
    }

    /// Returns the offset after which the other journal may lack this journal's stream, if this journal has a mirror.
    pub(crate) fn mirror_tail(&self, own: &RegionRecord) -> Option<Offset> {
        let mirror = self.last.as_ref().map(|reading| &reading.state);
        let mirror = mirror.filter(|it| it.role == RegionRole::Mirror && it.rank <= own.rank);
        (own.partner.is_some() && own.role.leads()).then(|| mirror.map_or(Offset::ZERO, |mirror| mirror.tail))
    }

    pub(super) fn is_switching(&self, own: &RegionRecord, now: BootTime) -> bool {
        self.switch
            .is_some_and(|(revision, until)| revision == own.revision && now < until)
    }

    /// The cells learn of a switch before its writer stops, so that no client waits for a takeover in this region.
    pub(crate) fn role_for_cells(&self, own: &RegionRecord, now: BootTime) -> RegionRole {
        if self.is_switching(own, now) {
            RegionRole::Yielded
        } else {
            self.role_for_clients(own)
        }
    }

    /// A journal with a twin serves no client until it has become a mirror.
    pub(crate) fn role_for_clients(&self, own: &RegionRecord) -> RegionRole {
        match self.has_twin {
            Some(true) if own.partner.is_none() => RegionRole::Joining,
            _ => own.role,
        }
    }

    /// Whether the other journal has just answered this node.
    pub(crate) fn reaches(&self, now: BootTime) -> bool {
        self.last.is_some() && !self.is_cut_off(now)
    }

    /// Whether this node has asked the other journal in vain for a while.
    pub(crate) fn is_cut_off(&self, now: BootTime) -> bool {
        now.since(self.answered_at) > REACHES_WITHIN
    }

    /// Whether the partner has not answered the last request.
    pub(crate) const fn has_failed(&self) -> bool {
        self.error.is_some()
    }

    /// Returns for how long this node has watched the other journal.
    pub(crate) fn age(&self, now: BootTime) -> Duration {
        now.since(self.began_at)
    }

    fn recent_relative(&self, now: BootTime) -> Option<&Reading> {
        let (reading, at) = self.relative.as_ref()?;
        (now.since(*at) <= RegionStatus::SILENCE_MAX).then_some(reading)
    }

    /// Returns the other journal's state, if both journals have just taken writes. This node's own reading overrules a report.
    pub(crate) fn rival(&self, own: &RegionRecord, now: BootTime) -> Option<&RegionState> {
        let partner = self.last.as_deref().filter(|_| self.reaches(now));
        let read = partner.or(self.recent_relative(now));
        let reported = self.reported_rival.iter();
        let unread = reported.filter(|it| read.is_none_or(|read| !read.cluster.is_same_journal(it.cluster)));
        let mut rivals = self.found_rival.iter().chain(unread);
        let rival =
            rivals.find(|it| it.revision == own.revision && now.since(it.at) <= RegionStatus::SILENCE_MAX)?;
        (own.role == RegionRole::Source).then_some(&rival.state)
    }

    /// Describes the pair, without this journal's cells.
    pub(crate) fn status(&mut self, own: &Admission, now: BootTime) -> RegionStatus {
        self.pass_targets(own);
        let (record, position, mut status) = (own.region(), own.position(), RegionStatus::default());
        let state = &mut status.own;
        (state.role, state.rank, state.revision) = (record.role, record.rank, record.revision);
        (state.partner, state.rejoins, state.forced_at) = (record.partner, record.rejoins, record.forced_at);
        (state.tail, state.transactions, state.copied_slots) =
            (position.tail, position.groups, record.copied_slots);
        (state.former_partner, state.catch_up_to) = (record.former_partner, record.catch_up_to);
        state.lag = match (record.role, self.current_at) {
            (RegionRole::Source, _) => Some(Duration::ZERO),
            (RegionRole::Mirror | RegionRole::Yielded, Some((stream, at)))
                if stream == record.stream_index =>
            {
                Some(now.since(at))
            }
            _ => None,
        };
        status.remote = self.last.as_ref().map(|reading| reading.state.clone());
        (status.silence, status.error) = (now.since(self.answered_at), self.error.clone());
        status.is_replaced = self.last.as_ref().is_some_and(|it| it.has_replaced(own));
        status.has_diverged = self.last.as_ref().is_some_and(|it| it.has_diverged);
        status.remote_endpoints.clone_from(&self.endpoints);
        let leading = self
            .last
            .as_ref()
            .filter(|it| record.role == RegionRole::Fenced && it.leads_at(record.rank));
        let checked = self
            .checked_fork
            .filter(|(revision, _)| *revision == record.revision);
        let fork = leading.and_then(|reading| reading.shared_end(own));
        status.fork = fork.map(|fork| checked.map_or(fork, |(_, checked)| checked.min(fork)));
        status.relative = self.recent_relative(now).map(|it| it.state.clone());
        status.rival = self.rival(record, now).cloned();
        status
    }
}
