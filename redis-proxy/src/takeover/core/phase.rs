//! The takeover's pending step, and the state that passes from step to step.

use crate::takeover::look::{Look, Past, Promotion};
use crate::takeover::words::Attach;
use redoubt_client::Grant;
use redoubt_types::{BootTime, Offset, ReplId, RunId};

/// An epoch that is held and does not serve yet.
#[derive(Clone, Debug)]
pub(super) struct Path {
    pub(super) grant: Grant,
    /// The journal's state from the grant's response. It decides whether to resume.
    pub(super) past: Past,
}

impl Path {
    pub(super) fn promotion(&self, run_id: RunId) -> Promotion {
        Promotion {
            run_id,
            replid: self.past.lineage.last().replid,
            at: self.past.tail,
        }
    }

    pub(super) fn attach(&self, look: &Look) -> Attach {
        Attach {
            run_id: look.server.run_id,
            under: self.past.lineage.last().replid,
            at: self.past.tail,
            overlap: look.overlap(self.past.tail),
        }
    }
}

/// The server's last known position (link state, offset and replid), and when that position last changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Progress {
    pub(super) at: Option<(bool, Offset, ReplId)>,
    pub(super) since: BootTime,
}

/// The pending step.
#[derive(Clone, Debug)]
pub(super) enum Phase {
    Idle,
    Looking,
    Describing(Box<Look>),
    Demoting,
    Acquiring(Option<Past>),
    Beginning(Path),
    Preparing(Path, Box<Look>),
    Feeding(Path, RunId, Progress),
    RecordingSession(Path, Box<Look>),
    Promoting(Path, Promotion),
    /// Contains the server's state, and a flag that is true if a live master is being resumed.
    Capturing(Path, Box<Look>, bool),
    RecordingLineage(Path, RunId, ReplId),
    AwaitingWall(Path, RunId, ReplId),
    Serving(RunId),
    Releasing(String, bool),
}

impl Phase {
    /// Whether the cell holds an epoch that serves or is about to.
    pub(super) fn holds_epoch(&self) -> bool {
        let without = matches!(
            self,
            Phase::Idle | Phase::Looking | Phase::Describing(_) | Phase::Demoting | Phase::Acquiring(_)
        );
        !without && !matches!(self, Phase::Releasing(..))
    }
}
