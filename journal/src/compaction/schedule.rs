//! Schedules compaction, in which a `redoubt-replay` process (a replay) makes a new base. Each replay sends periodic reports, called
//! offers. The leader assigns one compaction at a time to the least loaded replay, and backs off after a failure.
//!
//! The schedule only prevents duplicate work, and safety does not depend on it. Concurrent compactions are safe, because each new base
//! names the base that it was made from ([`crate::admission::NewBase`]). So only the leader keeps the schedule, and only in memory. If a
//! replay reports a running compaction to a new leader, that leader accepts it as the current assignment. This module does no I/O.

use redoubt_env::backoff;
use redoubt_types::limits::COMPACTION_OFFER_EVERY;
use redoubt_types::warning::Warning;
use redoubt_types::{BootTime, HolderId, Offset};
use std::collections::BTreeMap;
use std::time::Duration;

/// A replay that has been silent this long counts as unavailable.
const SILENCE_MAX: Duration = COMPACTION_OFFER_EVERY.saturating_mul(6);
/// How long a leader collects offers before it assigns the first compaction. Otherwise the first replay to report would win.
const COLLECT_OFFERS_FOR: Duration = COMPACTION_OFFER_EVERY.saturating_mul(3);
/// The pause after a first failure. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long the schedule remembers a divergent replica that no replay feeds. The time is limited because the replica may be gone
/// permanently. If the replica still exists, the next compaction finds it again.
const DIVERGENT_REPLICA_TTL: Duration = Duration::from_secs(3600);
/// After a replay has failed this many times in a row, the schedule prefers other replays, regardless of their load.
const ATTEMPTS_PER_REPLAY: u32 = 2;
/// The maximum number of replays that are remembered.
const OFFERS_MAX: usize = 256;

/// The thresholds for compaction. A compaction is due when either threshold is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CompactionThresholds {
    /// Bytes of the stream since the base.
    pub bytes: u64,
    /// Editlogs since the base.
    pub editlogs: u64,
}

impl Default for CompactionThresholds {
    /// The defaults are 4 GiB, or 1,024 editlogs of any size. The program `redoubt-journal` compacts by cost instead.
    fn default() -> Self {
        CompactionThresholds {
            bytes: 4 * 1024 * 1024 * 1024,
            editlogs: 1024,
        }
    }
}

impl CompactionThresholds {
    /// Whether compaction is due, given the bytes and editlogs after the base.
    pub fn is_due(&self, bytes: u64, editlogs: u64) -> bool {
        bytes > 0 && (bytes >= self.bytes || editlogs >= self.editlogs)
    }
}

/// A replay's compaction state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CompactionState {
    /// The replay is ready to compact.
    Idle,
    /// The replay is compacting. The text describes its progress.
    Running(String),
    /// The replay has finished, and its result is now the journal's base.
    Done,
    /// The replay failed or can't compact, for this reason.
    Failed(String),
}

/// A replay's periodic report.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Offer {
    /// The replay's name.
    pub replay: String,
    /// The id of the replay's process.
    pub holder: HolderId,
    /// The number of replicas that the replay feeds, or [`Offer::LAST_RESORT`].
    pub load: u32,
    /// Its compaction state.
    pub state: CompactionState,
    /// The live replicas in which this replay found divergent data, and which other replays feed. Each replica is reported once.
    pub differing: Vec<String>,
}

impl Offer {
    /// A replay with this load gets a compaction only if no other replay has offered for a while.
    pub(crate) const LAST_RESORT: u32 = u32::MAX;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Assignment {
    holder: HolderId,
    assigned_at: BootTime,
    /// The replay's load at that time.
    load: u32,
    /// Whether the compaction was explicitly requested.
    wanted: bool,
}

/// The leader's schedule of compactions.
#[derive(Clone, Debug, Default)]
pub struct CompactionSchedule {
    offers: BTreeMap<HolderId, (Offer, BootTime)>,
    /// The warning that came with each offer of a replay that can't compact.
    obstacles: BTreeMap<HolderId, Warning>,
    collecting_since: Option<BootTime>,
    wanted: bool,
    /// The time since which a due compaction has been waiting for a replay.
    unassigned_since: Option<BootTime>,
    assignment: Option<Assignment>,
    failures: u32,
    /// How often each replay has failed since the last new base. The key includes the replay's name, because the process may die at each
    /// attempt and restart with a new holder id. Counted by holder id alone, the failures of such a replay would never add up.
    failures_by_replay: BTreeMap<(String, HolderId), u32>,
    not_before: Option<BootTime>,
    /// The live replicas that were reported as divergent, each with the time of the report. The replay that feeds each replica must still
    /// be notified.
    differing: BTreeMap<String, BootTime>,
    /// The replay of the current or last compaction, and its progress or result.
    last: (String, String),
    /// The Raft term to which the offers, the assignment and the failures belong.
    term: Option<u64>,
    /// The offset of the journal's base.
    base_at: Option<Offset>,
    /// The first and the last of the reports that replays have sent, without a pause, since the last offer.
    reports_without_offer: Option<(BootTime, BootTime)>,
}

impl CompactionSchedule {
    /// Forgets what a new term or a new base has outdated. The replays may have reported to another leader meanwhile. And a replay reports
    /// its success up to a second after its base is committed.
    pub(crate) fn observe(&mut self, term: Option<u64>, base_at: Option<Offset>) {
        if term > self.term {
            *self = CompactionSchedule {
                term,
                wanted: self.wanted,
                differing: std::mem::take(&mut self.differing),
                ..CompactionSchedule::default()
            };
        }
        if base_at > self.base_at {
            self.base_at = base_at;
            self.forget_failures();
        }
    }

    fn forget_failures(&mut self) {
        self.failures = 0;
        self.failures_by_replay.clear();
        self.not_before = None;
    }

    /// Records that a replay has reported its replicas. Every replay does that, even one that never offers to compact.
    pub(crate) fn hear_report(&mut self, now: BootTime) {
        let running = self
            .reports_without_offer
            .filter(|(_, last)| now.since(*last) < COLLECT_OFFERS_FOR);
        self.reports_without_offer = Some((running.map_or(now, |(first, _)| first), now));
    }

    /// Whether replays run, but none offers to compact.
    pub(crate) fn lacks_offers(&self, now: BootTime) -> bool {
        let lasts = |(first, last): (BootTime, BootTime)| {
            last.since(first) >= SILENCE_MAX && now.since(last) < COLLECT_OFFERS_FOR
        };
        self.reports_without_offer.is_some_and(lasts)
    }

    /// Records whether a replay's next offer comes with an obstacle.
    pub(crate) fn hear_obstacle(&mut self, holder: HolderId, obstacle: Option<Warning>) {
        self.obstacles
            .retain(|other, _| *other != holder && self.offers.contains_key(other));
        self.obstacles.extend(Some(holder).zip(obstacle));
    }

    /// Returns the obstacle of the replay that [`CompactionSchedule::last`] names, if no replay can compact.
    pub(crate) fn obstacle(&self) -> Option<&Warning> {
        let first = self.obstacles.get(self.offers.keys().next()?);
        first.filter(|_| self.assignment.is_none() && self.reason_none_can_compact().is_some())
    }

    /// Requests a compaction now, regardless of thresholds and backoff.
    pub fn want(&mut self) {
        self.wanted = true;
        self.not_before = None;
    }

    /// Drops the request, because the base already covers the whole stream.
    pub(crate) fn cancel_request(&mut self) {
        self.wanted = false;
    }

    /// Records a replay's offer, and returns whether the compaction is assigned to that replay. `due` says whether a threshold is reached.
    pub(crate) fn hear(&mut self, offer: Offer, due: bool, now: BootTime) -> bool {
        let holder = offer.holder;
        self.reports_without_offer = None;
        let since = *self.collecting_since.get_or_insert(now);
        self.offers.retain(|_, (_, at)| now.since(*at) < SILENCE_MAX);
        if self.offers.len() < OFFERS_MAX || self.offers.contains_key(&holder) {
            self.offers.insert(holder, (offer.clone(), now));
        }
        self.differing
            .retain(|_, at| now.since(*at) < DIVERGENT_REPLICA_TTL);
        for replica in &offer.differing {
            if self.differing.len() < OFFERS_MAX {
                self.differing.insert(replica.clone(), now);
            }
        }
        self.update_assignment(&offer, now);
        let is_open = (self.wanted || due) && self.assignment.is_none();
        if !is_open && self.assignment.is_none() && self.not_before.is_some_and(|at| now >= at) {
            // No compaction is needed any more, so no success would ever end the failures.
            self.forget_failures();
        }
        self.unassigned_since = is_open.then(|| self.unassigned_since.unwrap_or(now));
        let has_waited =
            |unassigned_since| offer.load != Offer::LAST_RESORT || now.since(unassigned_since) >= SILENCE_MAX;
        let may_begin = self.unassigned_since.is_some_and(has_waited)
            && offer.state == CompactionState::Idle
            && now.since(since) >= COLLECT_OFFERS_FOR
            && self.not_before.is_none_or(|at| now >= at);
        if may_begin && self.least_loaded() == Some(holder) {
            // This compaction serves the pending request, so clear `wanted`. A later request needs another compaction, which also covers
            // the writes made from now on.
            self.assignment = Some(Assignment {
                holder,
                assigned_at: now,
                load: offer.load,
                wanted: std::mem::take(&mut self.wanted),
            });
            self.last = (offer.replay, "begins".to_owned());
        }
        self.assignment
            .is_some_and(|assignment| assignment.holder == holder)
    }

    /// Updates the current assignment from `offer`.
    fn update_assignment(&mut self, offer: &Offer, now: BootTime) {
        if let Some(assignment) = self.assignment
            && assignment.holder != offer.holder
            && !self.offers.contains_key(&assignment.holder)
        {
            let silent = format!(
                "the compacting replay {} has not reported for {SILENCE_MAX:?}",
                self.last.0
            );
            self.record_failure(silent, now);
        }
        let own_assignment = self
            .assignment
            .filter(|assignment| assignment.holder == offer.holder);
        match (&offer.state, own_assignment) {
            (CompactionState::Running(progress), _)
                if own_assignment.is_some() || self.assignment.is_none() =>
            {
                let begins = Assignment {
                    holder: offer.holder,
                    assigned_at: now,
                    load: offer.load,
                    wanted: false,
                };
                self.assignment = Some(own_assignment.unwrap_or(begins));
                self.last = (offer.replay.clone(), progress.clone());
            }
            (CompactionState::Done, Some(_)) => {
                self.assignment = None;
                self.forget_failures();
                self.last.1 = "done".to_owned();
            }
            (CompactionState::Failed(why), Some(_)) => self.record_failure(why.clone(), now),
            // The replay declines, for example because its standby has just become the master.
            (CompactionState::Idle, Some(assignment)) if offer.load > assignment.load => {
                self.wanted |= assignment.wanted;
                self.assignment = None;
            }
            (CompactionState::Idle, Some(assignment)) if now.since(assignment.assigned_at) >= SILENCE_MAX => {
                self.record_failure(
                    format!(
                        "the replay {} did not start the compaction that it was assigned",
                        offer.replay
                    ),
                    now,
                );
            }
            _ => {}
        }
    }

    fn record_failure(&mut self, why: String, now: BootTime) {
        if let Some(assignment) = self.assignment.take() {
            self.wanted |= assignment.wanted;
            if self.failures_by_replay.len() >= OFFERS_MAX {
                self.failures_by_replay.clear();
            }
            let replay = (self.last.0.clone(), assignment.holder);
            *self.failures_by_replay.entry(replay).or_default() += 1;
        }
        let pause = backoff(PAUSE_MIN, PAUSE_MAX, self.failures);
        self.failures += 1;
        self.not_before = Some(now.plus(pause));
        self.last.1 = why;
    }

    fn least_loaded(&self) -> Option<HolderId> {
        let offers = self.offers.values().map(|(offer, _)| offer);
        let idle = offers.filter(|o| o.state == CompactionState::Idle);
        // Count failures by name first, because a replay keeps its name across a restart. Then count them by holder id, which distinguishes
        // two replays that have the same name.
        let rounds = |offer: &Offer| {
            let failures = self.failures_by_replay.iter();
            let of_name = failures.filter(|((name, _), _)| *name == offer.replay);
            let of_holder = self.failures_by_replay.get(&(offer.replay.clone(), offer.holder));
            (
                of_name.map(|(_, failures)| failures).sum::<u32>() / ATTEMPTS_PER_REPLAY,
                of_holder.map_or(0, |failures| failures / ATTEMPTS_PER_REPLAY),
            )
        };
        Some(idle.min_by_key(|o| (rounds(o), o.load, o.holder))?.holder)
    }

    /// Returns one replay's name and reason, if all known replays report a failure.
    fn reason_none_can_compact(&self) -> Option<(&str, &str)> {
        let mut reasons = self.offers.values().map(|(offer, _)| match &offer.state {
            CompactionState::Failed(why) => Some((&*offer.replay, &**why)),
            _ => None,
        });
        reasons.next()?.filter(|_| reasons.all(|why| why.is_some()))
    }

    /// Returns `idle`, `wanted`, `folding` or `failed`.
    pub fn state(&self) -> &'static str {
        match self.assignment {
            Some(_) => "folding",
            None if self.failures > 0 || self.reason_none_can_compact().is_some() => "failed",
            None if self.wanted => "wanted",
            None => "idle",
        }
    }

    /// Returns the replay of the current or last compaction, with its progress or result. If no replay can compact, returns the reason.
    pub fn last(&self) -> (&str, &str) {
        let last = (&*self.last.0, &*self.last.1);
        self.reason_none_can_compact()
            .filter(|_| self.assignment.is_none())
            .unwrap_or(last)
    }

    /// The number of consecutive failed compactions.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Removes `replica` from the divergent replicas. Call this when the replay that feeds the replica reports the divergence itself, which
    /// shows that this replay is handling the problem. An earlier removal is unsafe, because the response that notifies the replay may be
    /// lost.
    pub(crate) fn heard_differing(&mut self, replica: &str) {
        self.differing.remove(replica);
    }

    /// Returns the divergent replicas for which the feeding replay has not yet confirmed the divergence.
    pub fn differing(&self) -> impl Iterator<Item = &String> {
        self.differing.keys()
    }
}

#[cfg(test)]
mod tests;
