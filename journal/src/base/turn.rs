//! Schedules compaction, in which a `redoubt-replay` process (a replay) makes a new base. Each replay sends periodic reports, called
//! offers. The leader assigns one compaction at a time to the least loaded replay, and backs off after a failure.
//!
//! The schedule only saves work. The log already makes concurrent compactions safe, because each base names the base that it was made from
//! ([`crate::append::NewBase`]). So only the leader keeps the schedule, in memory. A new leader trusts a replay that reports a running
//! compaction. This module is pure.

use redoubt_types::limits::FOLD_OFFER_EVERY;
use redoubt_types::{BootTime, HolderId};
use std::collections::BTreeMap;
use std::time::Duration;

/// A replay that has been silent this long counts as unavailable.
const FRESH: Duration = FOLD_OFFER_EVERY.saturating_mul(6);
/// How long a leader collects offers before it assigns the first compaction. Otherwise the first replay to report would win.
const LISTEN: Duration = FOLD_OFFER_EVERY.saturating_mul(3);
/// The pause after a first failure. It doubles with each further failure.
const PAUSE_MIN: Duration = Duration::from_secs(5);
/// Longest pause between two attempts.
const PAUSE_MAX: Duration = Duration::from_secs(600);
/// How long a divergent replica is remembered while no replay feeds it. The replica may be gone permanently. If it still exists, the next
/// compaction finds it again.
const UNFED_MAX: Duration = Duration::from_secs(3600);
/// After this many failures in a row, the schedule prefers other replays, regardless of their load.
const TRIES: u32 = 2;
/// The maximum number of replays that are remembered.
const OFFERS_MAX: usize = 256;

/// The thresholds for compaction. A compaction is due when either threshold is reached.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct FoldAfter {
    /// Bytes of the stream since the base.
    pub bytes: u64,
    /// Editlogs since the base.
    pub editlogs: u64,
}

impl Default for FoldAfter {
    /// 4 GiB, or 1,024 editlogs of any size. The count is limited because a start that reads the whole log must open every editlog.
    fn default() -> Self {
        FoldAfter {
            bytes: 4 * 1024 * 1024 * 1024,
            editlogs: 1024,
        }
    }
}

impl FoldAfter {
    /// Whether compaction is due, given the bytes and editlogs after the base.
    pub fn is_due(&self, bytes: u64, editlogs: u64) -> bool {
        bytes > 0 && (bytes >= self.bytes || editlogs >= self.editlogs)
    }
}

/// A replay's compaction state.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Folding {
    /// The replay is ready to compact.
    Idle,
    /// The replay is compacting. The text describes its progress.
    Folding(String),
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
    pub folding: Folding,
    /// The live replicas of other replays in which this replay found divergent data. Each replica is reported once.
    pub differing: Vec<String>,
}

impl Offer {
    /// A replay with this load gets a compaction only if no other replay has offered for a while.
    pub const LAST_RESORT: u32 = u32::MAX;
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Turn {
    holder: HolderId,
    given: BootTime,
    /// Whether the compaction was explicitly requested.
    wanted: bool,
}

/// The leader's schedule of compactions.
#[derive(Clone, Debug, Default)]
pub struct Turns {
    offers: BTreeMap<HolderId, (Offer, BootTime)>,
    listens_since: Option<BootTime>,
    wanted: bool,
    /// The time since which a due compaction has been waiting for a replay.
    open_since: Option<BootTime>,
    turn: Option<Turn>,
    failures: u32,
    /// The failures of each replay since the last new base. The key includes the name, because the process may die at each attempt.
    failures_of: BTreeMap<(String, HolderId), u32>,
    not_before: Option<BootTime>,
    /// The divergent live replicas whose own replays must still be notified, each with the time of its report.
    differing: BTreeMap<String, BootTime>,
    /// The replay of the current or last compaction, and its progress or result.
    last: (String, String),
}

impl Turns {
    /// Requests a compaction now, regardless of thresholds and backoff.
    pub fn want(&mut self) {
        self.wanted = true;
        self.not_before = None;
    }

    /// Drops the request, because the base already covers the whole stream.
    pub fn nothing_to_fold(&mut self) {
        self.wanted = false;
    }

    /// Records a replay's offer, and returns whether the compaction is assigned to that replay. `due` says whether a threshold is reached.
    pub fn hear(&mut self, offer: Offer, due: bool, now: BootTime) -> bool {
        let holder = offer.holder;
        let since = *self.listens_since.get_or_insert(now);
        self.offers.retain(|_, (_, at)| now.since(*at) < FRESH);
        if self.offers.len() < OFFERS_MAX || self.offers.contains_key(&holder) {
            self.offers.insert(holder, (offer.clone(), now));
        }
        self.differing.retain(|_, at| now.since(*at) < UNFED_MAX);
        for replica in &offer.differing {
            if self.differing.len() < OFFERS_MAX {
                self.differing.insert(replica.clone(), now);
            }
        }
        self.settle(&offer, now);
        let is_open = (self.wanted || due) && self.turn.is_none();
        self.open_since = is_open.then(|| self.open_since.unwrap_or(now));
        let has_waited = |open_since| offer.load != Offer::LAST_RESORT || now.since(open_since) >= FRESH;
        let may_begin = self.open_since.is_some_and(has_waited)
            && offer.folding == Folding::Idle
            && now.since(since) >= LISTEN
            && self.not_before.is_none_or(|at| now >= at);
        if may_begin && self.least_loaded() == Some(holder) {
            // Reset the request. A later request needs another compaction, which covers the writes from now on.
            self.turn = Some(Turn {
                holder,
                given: now,
                wanted: std::mem::take(&mut self.wanted),
            });
            self.last = (offer.replay, "begins".to_owned());
        }
        self.turn.is_some_and(|turn| turn.holder == holder)
    }

    /// Updates the current assignment from `offer`.
    fn settle(&mut self, offer: &Offer, now: BootTime) {
        if let Some(turn) = self.turn
            && turn.holder != offer.holder
            && !self.offers.contains_key(&turn.holder)
        {
            let silent = format!("{} was not heard of for {FRESH:?}", self.last.0);
            self.failed(silent, now);
        }
        let mine = self.turn.filter(|turn| turn.holder == offer.holder);
        match (&offer.folding, mine) {
            (Folding::Folding(how_far), _) if mine.is_some() || self.turn.is_none() => {
                let begins = Turn {
                    holder: offer.holder,
                    given: now,
                    wanted: false,
                };
                self.turn = Some(mine.unwrap_or(begins));
                self.last = (offer.replay.clone(), how_far.clone());
            }
            (Folding::Done, Some(_)) => {
                self.turn = None;
                self.failures = 0;
                self.failures_of.clear();
                self.not_before = None;
                self.last.1 = "done".to_owned();
            }
            (Folding::Failed(why), Some(_)) => self.failed(why.clone(), now),
            (Folding::Idle, Some(turn)) if now.since(turn.given) >= FRESH => {
                self.failed(format!("{} did not begin", offer.replay), now);
            }
            _ => {}
        }
    }

    fn failed(&mut self, why: String, now: BootTime) {
        if let Some(turn) = self.turn.take() {
            self.wanted |= turn.wanted;
            if self.failures_of.len() >= OFFERS_MAX {
                self.failures_of.clear();
            }
            *self
                .failures_of
                .entry((self.last.0.clone(), turn.holder))
                .or_default() += 1;
        }
        let pause = PAUSE_MIN
            .saturating_mul(1 << self.failures.min(16))
            .min(PAUSE_MAX);
        self.failures += 1;
        self.not_before = Some(now.plus(pause));
        self.last.1 = why;
    }

    fn least_loaded(&self) -> Option<HolderId> {
        let idle = self.offers.values().filter(|(o, _)| o.folding == Folding::Idle);
        // A replay keeps its name across a restart. The holder id distinguishes two replays that have the same name.
        let rounds = |offer: &Offer| {
            let of_name = self
                .failures_of
                .iter()
                .filter(|((name, _), _)| *name == offer.replay);
            let of_holder = self.failures_of.get(&(offer.replay.clone(), offer.holder));
            (
                of_name.map(|(_, failures)| failures).sum::<u32>() / TRIES,
                of_holder.map_or(0, |failures| failures / TRIES),
            )
        };
        idle.map(|(o, _)| (rounds(o), o.load, o.holder))
            .min()
            .map(|(_, _, holder)| holder)
    }

    /// Returns one replay's name and reason, if all known replays report a failure.
    fn nobody_can(&self) -> Option<(&str, &str)> {
        let mut whys = self.offers.values().map(|(offer, _)| match &offer.folding {
            Folding::Failed(why) => Some((&*offer.replay, &**why)),
            _ => None,
        });
        whys.next().flatten().filter(|_| whys.all(|why| why.is_some()))
    }

    /// Returns `idle`, `wanted`, `folding` or `failed`.
    pub fn state(&self) -> &'static str {
        match self.turn {
            Some(_) => "folding",
            None if self.failures > 0 || self.nobody_can().is_some() => "failed",
            None if self.wanted => "wanted",
            None => "idle",
        }
    }

    /// Returns the replay of the current or last compaction, with its progress or result. If no replay can compact, returns the reason.
    pub fn last(&self) -> (&str, &str) {
        let last = (&*self.last.0, &*self.last.1);
        self.nobody_can().filter(|_| self.turn.is_none()).unwrap_or(last)
    }

    /// The number of consecutive failed compactions.
    pub fn failures(&self) -> u32 {
        self.failures
    }

    /// Forgets `replica`. Call this when the replay that feeds it reports it as divergent, which shows that the replay is handling it.
    /// Forgetting it earlier is unsafe, since the response that notifies the replay may be lost.
    pub fn heard_differing(&mut self, replica: &str) {
        self.differing.remove(replica);
    }

    /// The divergent replicas whose own replays have not confirmed the report.
    pub fn differing(&self) -> impl Iterator<Item = &String> {
        self.differing.keys()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> BootTime {
        BootTime::new(Duration::from_secs(seconds))
    }

    fn offer(n: u64, load: u32, folding: Folding) -> Offer {
        Offer {
            replay: format!("replay-{n}"),
            holder: HolderId::new(n).unwrap(),
            load,
            folding,
            differing: Vec::new(),
        }
    }

    fn idle(n: u64, load: u32) -> Offer {
        offer(n, load, Folding::Idle)
    }

    fn folding(n: u64) -> Offer {
        offer(n, 0, Folding::Folding("10 %".into()))
    }

    #[test]
    fn the_last_resort_waits_for_another_replay_but_not_for_ever() {
        let mut turns = Turns::default();
        assert!(!turns.hear(idle(1, Offer::LAST_RESORT), false, at(0)));
        assert!(!turns.hear(idle(1, Offer::LAST_RESORT), true, at(10)));
        assert!(!turns.hear(idle(1, Offer::LAST_RESORT), true, at(15)));
        assert!(turns.clone().hear(idle(2, 1), true, at(15)));
        assert!(turns.hear(idle(1, Offer::LAST_RESORT), true, at(16)));
    }

    #[test]
    fn it_is_told_when_nobody_can_fold() {
        let mut turns = Turns::default();
        let unable = |n| offer(n, 0, Folding::Failed("too old".into()));
        assert!(!turns.hear(unable(1), true, at(0)) && !turns.hear(unable(1), true, at(5)));
        assert_eq!((turns.state(), turns.last()), ("failed", ("replay-1", "too old")));
        // Another replay can compact, so it gets the assignment.
        turns.hear(idle(2, 9), false, at(5));
        assert_eq!((turns.state(), turns.failures()), ("idle", 0));
        assert!(turns.hear(idle(2, 9), true, at(6)) && !turns.hear(unable(1), true, at(6)));
        assert_eq!((turns.state(), turns.last().0), ("folding", "replay-2"));
    }

    #[test]
    fn who_feeds_a_replica_hears_that_it_differs_until_they_say_so() {
        let mut turns = Turns::default();
        let found = Offer {
            differing: vec!["h:1".into(), "h:2".into()],
            ..idle(1, 0)
        };
        turns.hear(found, false, at(0));
        assert!(turns.differing().eq(["h:1", "h:2"]));
        turns.heard_differing("h:1");
        turns.heard_differing("h:3");
        assert!(turns.differing().eq(["h:2"]));
        turns.hear(idle(1, 0), false, at(0).plus(UNFED_MAX));
        assert!(turns.differing().eq([""; 0]), "nobody feeds it");
    }

    #[test]
    fn the_least_loaded_one_gets_the_turn_and_nobody_else() {
        let mut turns = Turns::default();
        for second in 0..3 {
            assert!(!turns.hear(idle(1, 2), true, at(second)), "it listens first");
            assert!(!turns.hear(idle(2, 1), true, at(second)));
        }
        assert!(!turns.hear(idle(1, 2), true, at(3)));
        assert!(turns.hear(idle(2, 1), true, at(3)));
        assert!(turns.hear(folding(2), true, at(4)));
        assert!(!turns.hear(idle(1, 0), true, at(4)), "one at a time");
        assert_eq!((turns.state(), turns.last()), ("folding", ("replay-2", "10 %")));
        assert!(!turns.hear(offer(2, 0, Folding::Done), false, at(5)));
        assert_eq!(turns.state(), "idle");
        assert!(!turns.hear(idle(2, 1), false, at(6)), "nothing is due");
    }

    #[test]
    fn who_wants_a_fold_while_one_runs_gets_another() {
        let mut turns = Turns::default();
        turns.hear(idle(1, 0), false, at(0));
        turns.want();
        assert!(turns.hear(idle(1, 0), false, at(5)));
        assert!(turns.hear(folding(1), false, at(6)));
        turns.want();
        assert!(!turns.hear(offer(1, 0, Folding::Done), false, at(7)));
        assert!(
            turns.hear(idle(1, 0), false, at(8)),
            "of what was written meanwhile"
        );
        assert!(!turns.hear(offer(1, 0, Folding::Failed("x".into())), false, at(9)));
        turns.want();
        assert!(
            turns.hear(idle(1, 0), false, at(10)),
            "the one that failed was wanted"
        );
        assert!(!turns.hear(offer(1, 0, Folding::Done), false, at(11)));
        assert!(!turns.hear(idle(1, 0), false, at(12)));
        turns.want();
        turns.nothing_to_fold();
        assert!(!turns.hear(idle(1, 0), false, at(13)));
    }

    #[test]
    fn a_failure_is_told_and_tried_again_after_ever_longer_pauses() {
        let mut turns = Turns::default();
        turns.hear(idle(1, 0), false, at(0));
        let mut now = 10;
        for pause in [5, 10, 20] {
            assert!(turns.hear(idle(1, 0), true, at(now)));
            assert!(!turns.hear(offer(1, 0, Folding::Failed("no disk".into())), true, at(now + 1)));
            assert_eq!((turns.state(), turns.last().1), ("failed", "no disk"));
            for second in 2..=pause {
                assert!(
                    !turns.hear(idle(1, 0), true, at(now + second)),
                    "{second} of {pause}"
                );
            }
            now += pause + 1;
        }
        assert_eq!(turns.failures(), 3);
        turns.want();
        assert!(
            turns.hear(idle(1, 0), false, at(now + 1)),
            "who asks for it need not wait"
        );
    }

    #[test]
    fn a_silent_one_loses_its_turn_and_one_that_folds_keeps_it_under_a_new_leader() {
        let mut turns = Turns::default();
        turns.hear(idle(1, 0), false, at(0));
        assert!(turns.hear(idle(1, 0), true, at(4)));
        for second in 5..9 {
            assert!(!turns.hear(idle(2, 5), true, at(second)));
        }
        for second in 9..14 {
            assert!(
                !turns.hear(idle(2, 5), true, at(second)),
                "the first is waited for, then a pause"
            );
        }
        assert_eq!((turns.state(), turns.failures()), ("failed", 1));
        assert!((14..20).any(|second| turns.hear(idle(2, 5), true, at(second))));
        let mut next = Turns::default();
        assert!(next.hear(folding(2), false, at(20)), "taken at its word");
        assert!(!next.hear(folding(1), false, at(20)));
    }

    #[test]
    fn what_was_asked_for_is_done_once() {
        let mut turns = Turns::default();
        turns.hear(idle(1, 0), false, at(0));
        turns.want();
        assert_eq!(turns.state(), "wanted");
        assert!(turns.hear(idle(1, 0), false, at(4)));
        assert!(!turns.hear(offer(1, 0, Folding::Done), false, at(5)));
        assert!(!turns.hear(idle(1, 0), false, at(6)));
    }

    #[test]
    fn a_replay_that_keeps_failing_leaves_the_turn_to_the_last_resort() {
        for name in ["replay-1", "replay-2"] {
            let (mut turns, mut attempts) = (Turns::default(), 0);
            let last_resort = Offer {
                replay: name.to_owned(),
                ..idle(2, Offer::LAST_RESORT)
            };
            let last_resort_begins = (0..60).map(at).any(|now| {
                if turns.hear(idle(1, 1), true, now) {
                    attempts += 1;
                    turns.hear(offer(1, 1, Folding::Failed("no server".to_owned())), true, now);
                }
                turns.hear(last_resort.clone(), true, now)
            });
            assert_eq!((last_resort_begins, attempts), (true, TRIES), "{name}");
        }
    }
}
