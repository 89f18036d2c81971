//! Tracks the condition of each node's disk. The conditions decide whether data is admitted and which node should lead (H4).
//!
//! A node reports its condition in every response to the leader. The leader admits data only while a majority of the nodes has space for
//! the data. The leader may be part of that majority. So admitted data can always be committed, and a node that is low on space keeps its
//! reserve for control entries such as elections and leases.
//!
//! Control entries take days to use up that reserve. Once a majority of the nodes is full, the leader stops accepting control entries too.
//! The remaining space is kept for the entries that free space. Such an entry either deletes a journal, or records the next base (an RDB
//! file of the whole dataset) so that older editlogs can be deleted. As long as a full node can write at all, it accepts such an entry and
//! any earlier entries that it lacks.

use crate::raft::types::has_joint_majority;
use redoubt_env::blocking::lock;
use redoubt_proto::v1;
use redoubt_types::BootTime;
use redoubt_types::limits::HEARTBEAT_INTERVAL;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

/// A node that has been silent this long counts as unavailable.
const SILENCE_MAX: Duration = HEARTBEAT_INTERVAL.saturating_mul(10);

/// The condition of a node's disk.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Condition {
    /// The disk is healthy.
    Well,
    /// The disk is slow, so the node should not lead.
    Slow,
    /// The disk has no space for data, so the node should not lead.
    Low,
    /// The disk has almost no space. The node accepts entries only while they fit in its emergency space, which is meant for the entries
    /// that free space.
    Full,
}

impl Condition {
    /// The condition's name.
    pub fn name(self) -> &'static str {
        match self {
            Condition::Well => "well",
            Condition::Slow => "slow",
            Condition::Low => "low",
            Condition::Full => "full",
        }
    }

    fn has_space(self) -> bool {
        self < Condition::Low
    }

    pub(crate) fn to_wire(self) -> v1::RaftCondition {
        match self {
            Condition::Well => v1::RaftCondition::Well,
            Condition::Slow => v1::RaftCondition::Slow,
            Condition::Low => v1::RaftCondition::Low,
            Condition::Full => v1::RaftCondition::Full,
        }
    }

    /// Converts from protobuf. An unknown value counts as `Full`, to be safe.
    pub(crate) fn from_wire(wire: i32) -> Condition {
        match v1::RaftCondition::try_from(wire) {
            Ok(v1::RaftCondition::Well) => Condition::Well,
            Ok(v1::RaftCondition::Slow) => Condition::Slow,
            Ok(v1::RaftCondition::Low) => Condition::Low,
            Ok(v1::RaftCondition::Full) | Err(_) => Condition::Full,
        }
    }
}

/// The conditions that followers have reported.
#[derive(Clone, Debug, Default)]
pub(crate) struct Conditions(Arc<Mutex<FollowerDisks>>);

impl Conditions {
    pub(crate) fn disks(&self) -> MutexGuard<'_, FollowerDisks> {
        lock(&self.0)
    }
}

/// The latest report of each follower. This type does no I/O and reads no clock.
#[derive(Debug, Default)]
pub(crate) struct FollowerDisks {
    last_report: BTreeMap<u64, (Condition, BootTime)>,
    /// The term in which this node leads, and the time at which it began to lead.
    leading_since: Option<(u64, BootTime)>,
}

impl FollowerDisks {
    /// Records a follower's response.
    pub(crate) fn record_report(&mut self, node: u64, condition: Condition, now: BootTime) {
        self.last_report.insert(node, (condition, now));
    }

    /// How long ago a follower last answered.
    pub(crate) fn last_report(&self, node: u64, now: BootTime) -> Option<Duration> {
        self.last_report.get(&node).map(|(_, at)| now.since(*at))
    }

    /// Whether `me`, the leader of `term`, may admit data. A majority of each of `configs` must have space. Early in a term, a follower
    /// without a recent report is assumed to have space.
    pub(crate) fn has_space(
        &mut self,
        (me, own_condition): (u64, Condition),
        term: u64,
        configs: &[BTreeSet<u64>],
        now: BootTime,
    ) -> bool {
        let in_this_term = self.leading_since.filter(|(led, _)| *led == term);
        let since = in_this_term.map_or(now, |(_, since)| since);
        self.leading_since = Some((term, since));
        let is_early_in_term = now.since(since) < SILENCE_MAX;
        has_joint_majority(configs, |id| {
            if id == me {
                return own_condition.has_space();
            }
            match self.last_report.get(&id) {
                Some((condition, at)) if now.since(*at) < SILENCE_MAX => condition.has_space(),
                _ => is_early_in_term,
            }
        })
    }

    /// Whether a majority accepts control entries such as leases, according to the latest reports. If no majority does, the remaining space
    /// is kept for the entries that free space.
    pub(crate) fn accepts_control_entries(
        &self,
        (me, own_condition): (u64, Condition),
        configs: &[BTreeSet<u64>],
    ) -> bool {
        has_joint_majority(configs, |id| {
            let reported = self.last_report.get(&id).map(|(condition, _)| *condition);
            let condition = if id == me { Some(own_condition) } else { reported };
            condition.is_none_or(|condition| condition < Condition::Full)
        })
    }

    /// Whether any follower has recently reported that it has no space for data.
    pub(crate) fn is_any_low(&self, now: BootTime) -> bool {
        let mut reports = self.last_report.values();
        reports.any(|(condition, at)| !condition.has_space() && now.since(*at) < SILENCE_MAX)
    }

    /// Whether the follower has recently reported a disk that may keep it from taking entries.
    pub(crate) fn is_slow_or_full(&self, node: u64, now: BootTime) -> bool {
        self.last_report.get(&node).is_some_and(|(condition, at)| {
            matches!(condition, Condition::Slow | Condition::Full) && now.since(*at) < SILENCE_MAX
        })
    }

    /// Whether the follower has recently reported a healthy disk.
    pub(crate) fn is_well(&self, node: u64, now: BootTime) -> bool {
        self.last_report
            .get(&node)
            .is_some_and(|(condition, at)| *condition == Condition::Well && now.since(*at) < SILENCE_MAX)
    }
}

#[cfg(test)]
mod tests {
    use super::Condition::{Full, Low, Slow, Well};
    use super::*;

    fn at(s: u64) -> BootTime {
        BootTime::new(Duration::from_secs(s))
    }

    fn three() -> [BTreeSet<u64>; 1] {
        [BTreeSet::from([1, 2, 3])]
    }

    #[test]
    fn h04_data_is_admitted_only_while_a_majority_has_space() {
        let mut disks = FollowerDisks::default();
        for (own_condition, two, three_is, admitted) in [
            (Well, Well, Full, true),
            (Low, Well, Slow, true),
            (Well, Low, Low, false),
            (Low, Low, Well, false),
            (Slow, Slow, Slow, true),
        ] {
            disks.record_report(2, two, at(10));
            disks.record_report(3, three_is, at(10));
            let has_space = disks.has_space((1, own_condition), 7, &three(), at(11));
            assert_eq!(has_space, admitted, "{own_condition:?} {two:?} {three_is:?}");
        }
    }

    #[test]
    fn h04_a_full_majority_keeps_its_last_space_for_a_base() {
        let mut disks = FollowerDisks::default();
        assert!(
            disks.accepts_control_entries((1, Full), &three()),
            "nobody else said so"
        );
        disks.record_report(2, Full, at(1));
        assert!(!disks.accepts_control_entries((1, Full), &three()));
        assert!(disks.accepts_control_entries((1, Low), &three()), "two take it");
        disks.record_report(3, Full, at(1));
        assert!(!disks.accepts_control_entries((1, Low), &three()));
    }

    #[test]
    fn h04_a_silent_node_counts_as_having_no_space() {
        let mut disks = FollowerDisks::default();
        assert!(
            disks.has_space((1, Well), 7, &three(), at(0)),
            "nobody had time to say"
        );
        disks.record_report(2, Low, at(5));
        assert!(
            !disks.has_space((1, Well), 7, &three(), at(5)),
            "3 is gone, 2 is full"
        );
        disks.record_report(2, Well, at(6));
        assert!(disks.has_space((1, Well), 7, &three(), at(6)));
        assert!(!disks.has_space((1, Well), 7, &three(), at(60)), "both are gone");
        assert!(
            disks.has_space((1, Well), 8, &three(), at(60)),
            "a new term begins"
        );
    }

    #[test]
    fn each_half_of_a_change_needs_space() {
        let mut disks = FollowerDisks::default();
        let configs = [BTreeSet::from([1, 2, 3]), BTreeSet::from([3, 4, 5])];
        for (node, condition) in [(2, Well), (3, Well), (4, Low), (5, Low)] {
            disks.record_report(node, condition, at(10));
        }
        assert!(!disks.has_space((1, Well), 1, &configs, at(10)));
        disks.record_report(5, Well, at(10));
        assert!(disks.has_space((1, Well), 1, &configs, at(10)));
    }

    #[test]
    fn only_a_recent_healthy_report_qualifies_for_leadership() {
        let mut disks = FollowerDisks::default();
        disks.record_report(2, Slow, at(1));
        disks.record_report(3, Well, at(1));
        assert!(!disks.is_well(2, at(1)) && disks.is_well(3, at(1)));
        assert!(!disks.is_well(3, at(60)) && !disks.is_well(4, at(1)));
    }
}
