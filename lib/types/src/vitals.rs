//! Defines the measurements that a node reports beside its status.

use crate::{CellDetails, HolderId, RegionStatus};
use std::collections::BTreeMap;
use std::time::Duration;

/// A node's measurements, for the verdict and the web page.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct Vitals {
    /// Whether the disk lacks the space for another editlog. The node may still have editlogs that it allocated earlier.
    pub is_disk_full: bool,
    /// The time until the disk is full, if it fills steadily and that time is short.
    pub disk_full_in: Option<Duration>,
    /// One warning for each certificate file that expires soon.
    pub certificate_warnings: Vec<String>,
    /// The number of appends to this journal that the node has committed as the leader.
    pub commits: u64,
    /// The sum of the durations of those commits.
    pub commit_time: Duration,
    /// The node's other [warnings](crate::warning).
    pub warnings: Vec<String>,
    /// Whether the node has begun to lead this journal so recently that some cells may not have reported to it yet.
    pub is_new_leader: bool,
    /// The details of the cells that report to this node, by the holder id of their proxy. A proxy of version 0.1.0 sends none.
    pub cells: BTreeMap<HolderId, CellDetails>,
    /// The journal's pair, if it has a mirror or is one.
    pub region: Option<RegionStatus>,
}
