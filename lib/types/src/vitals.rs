//! Defines the measurements that a node reports beside its status.

use crate::warning::Warning;
use crate::{ArchiveStatus, NodeId, RegionStatus};
use std::collections::BTreeSet;
use std::time::Duration;

/// A node's measurements, for the verdict and the web page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vitals {
    /// Whether the disk lacks the space for another editlog. The node may still have editlogs that it allocated earlier.
    pub is_disk_full: bool,
    /// The time until the disk is full, if it fills steadily and that time is short.
    pub disk_full_in: Option<Duration>,
    /// The number of appends to this journal that the node has committed as the leader.
    pub commits: u64,
    /// The sum of the durations of those commits.
    pub commit_time: Duration,
    /// Whether the node has begun to lead this journal so recently that some cells may not have reported to it yet.
    pub is_new_leader: bool,
    /// The journal's pair, if it has a mirror or is one.
    pub region: Option<RegionStatus>,
    /// Replaces `region` for a source without a mirror, while its former partner takes writes too.
    pub unpaired_region: Option<RegionStatus>,
    /// The node's own warnings.
    pub warnings: Vec<Warning>,
    /// The recent warnings of replays, each with its replay's name.
    pub replay_warnings: Vec<(String, Warning)>,
    /// The leader's reason why no replay can compact.
    pub compaction_obstacle: Option<Warning>,
    /// The state of the journal's archive, if a replay reports one.
    pub archive: Option<ArchiveStatus>,
    /// How long the node's recent syncs take. A sync in progress counts with its duration so far.
    pub sync_time: Duration,
    /// The members that answer heartbeats, but have taken none of the entries that they lack for at least 3 s. Only the leader sets them.
    pub stalled_members: BTreeSet<NodeId>,
    /// The node's wall clock.
    pub wall: Option<crate::WallTime>,
    /// The certificates of fronts, operators and agents that expire soon: the program, and a clause about the file.
    pub other_certificates: Vec<(String, String)>,
    /// The node's zone.
    pub zone: Option<crate::Zone>,
    /// The longest sync of the last few seconds, including one in progress.
    pub longest_sync: Option<Duration>,
    /// The longest time of the last few seconds from reading an append to its response.
    pub longest_commit: Option<Duration>,
}
