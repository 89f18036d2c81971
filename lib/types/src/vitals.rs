//! Defines the measurements that a node reports beside its status.

use crate::warning::Warning;
use crate::{ArchiveStatus, CellDetails, HolderId, NodeId, RegionStatus};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

/// A node's measurements, for the verdict and the web page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Vitals {
    /// Whether the disk lacks the space for another editlog. The node may still have editlogs that it allocated earlier.
    pub is_disk_full: bool,
    /// The time until the disk is full, if it fills steadily and that time is short.
    pub disk_full_in: Option<Duration>,
    /// The texts of those `node_warnings` that are about a certificate.
    pub certificate_warnings: Vec<String>,
    /// The number of appends to this journal that the node has committed as the leader.
    pub commits: u64,
    /// The sum of the durations of those commits.
    pub commit_time: Duration,
    /// The texts of the other `node_warnings`.
    pub warnings: Vec<String>,
    /// Whether the node has begun to lead this journal so recently that some cells may not have reported to it yet.
    pub is_new_leader: bool,
    /// The details of the cells that report to this node, by the holder id of their proxy. An older node may list none.
    pub cells: BTreeMap<HolderId, CellDetails>,
    /// The journal's pair, if it has a mirror or is one.
    pub region: Option<RegionStatus>,
    /// Replaces `region` for a source without a mirror, while its former partner takes writes too.
    pub unpaired_region: Option<RegionStatus>,
    /// The node's own warnings.
    pub node_warnings: Vec<Warning>,
    /// The recent warnings of replays, each with its replay's name. A node of version 0.1.1 sends only their texts, in its status.
    pub replay_warnings: Vec<(String, Warning)>,
    /// The leader's reason why no replay can compact. A node of version 0.1.1 sends only its text, in its status.
    pub compaction_obstacle: Option<Warning>,
    /// The state of the journal's archive, if a replay reports one.
    pub archive: Option<ArchiveStatus>,
    /// How long the node's recent syncs take. A sync in progress counts with its duration so far. An older node reports zero.
    pub sync_time: Duration,
    /// The members that answer heartbeats, but have taken none of the entries that they lack for at least 3 s. Only the leader sets them.
    pub stalled_members: BTreeSet<NodeId>,
    /// The node's wall clock.
    pub wall: Option<crate::WallTime>,
    /// The certificates of fronts, operators and agents that expire soon: the program, and a clause about the file.
    pub other_certificates: Vec<(String, String)>,
    /// The node's zone.
    pub zone: Option<crate::Zone>,
    /// The longest sync of the last few seconds, including one in progress. An older node reports none.
    pub longest_sync: Option<Duration>,
    /// The longest time of the last few seconds from reading an append to its response. An older node reports none.
    pub longest_commit: Option<Duration>,
}
