//! Defines the takeover's pending step, and the state that passes from step to step.

use crate::cell::server_state::{LastWriter, Promotion, ServerState};
use redoubt_client::Grant;
use redoubt_types::{BootTime, Offset, ReplId, RunId, WallTime};

/// An epoch that this cell has been granted, but in which the cell does not serve clients yet.
#[derive(Clone, Debug)]
pub(super) struct HeldEpoch {
    pub(super) grant: Grant,
    /// The journal's state, from the grant's response. The takeover uses it to decide whether to resume a live master.
    pub(super) last_writer: LastWriter,
}

impl HeldEpoch {
    pub(super) fn promotion(&self, run_id: RunId) -> Promotion {
        Promotion {
            run_id,
            replid: self.last_writer.lineage.last().replid,
            at: self.last_writer.tail,
        }
    }
}

/// A server that the replay feeds to the journal's tail.
#[derive(Clone, Debug)]
pub(super) struct Feed {
    pub(super) held: HeldEpoch,
    pub(super) run_id: RunId,
    /// The server's last known position: its link state, offset and replid.
    pub(super) at: Option<(bool, Offset, ReplId)>,
    /// When that position last changed, or else when the feeding began.
    pub(super) since: BootTime,
}

/// A promoted server that may not serve until this cell's clock has passed the previous writer's.
#[derive(Clone, Debug)]
pub(super) struct ClockWait {
    pub(super) held: HeldEpoch,
    pub(super) state: Box<ServerState>,
    /// The wait ends when the wall clock shows this time, or at `until`. NTP may set that clock meanwhile.
    pub(super) passed_at: WallTime,
    pub(super) until: BootTime,
    pub(super) why: String,
}

/// The pending step.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    Idle,
    Inspecting,
    Describing(Box<ServerState>),
    Demoting,
    /// A read replica waits here, where another cell would ask for an epoch.
    ServingReads,
    Acquiring(Option<LastWriter>),
    Beginning(HeldEpoch),
    Preparing(HeldEpoch, Box<ServerState>),
    Feeding(Feed),
    RecordingSession(HeldEpoch, Box<ServerState>),
    Promoting(HeldEpoch, Promotion),
    /// Contains the server's state, and a flag that is true if a live master is being resumed.
    Capturing(HeldEpoch, Box<ServerState>, bool),
    RecordingLineage(HeldEpoch, Box<ServerState>),
    /// Every part of the wait for the clock but the last one. The server is inspected after each part.
    WatchingServer(ClockWait),
    AwaitingWallClock(HeldEpoch, Box<ServerState>),
    Serving(RunId),
    Releasing(String, bool),
}

impl Phase {
    /// Whether the cell holds an epoch, and serves or is about to serve in that epoch.
    pub(super) fn holds_epoch(&self) -> bool {
        let is_before_grant = matches!(
            self,
            Phase::Idle
                | Phase::ServingReads
                | Phase::Inspecting
                | Phase::Describing(_)
                | Phase::Demoting
                | Phase::Acquiring(_)
        );
        !is_before_grant && !matches!(self, Phase::Releasing(..))
    }
}
