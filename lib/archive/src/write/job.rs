//! Defines what the tasks that write one archive share.

use super::batch::GatherError;
use crate::limits::{INSPECT_INTERVALS, INSPECT_PAUSE_MAX};
use crate::span::Span;
use crate::store::{ArchiveError, JournalArchive};
use redoubt_client::{Client, ClientError, TailError, WriterError};
use redoubt_env::Env;
use redoubt_types::{ArchiveCheck, ClusterId, JournalName, Offset, WallTime};
use std::time::Duration;
use tokio::sync::watch;

/// How an archive is written.
#[derive(Clone, Debug)]
pub struct ArchiveConfig {
    /// The journal's nodes as `host:port`, the same as the client's endpoints.
    pub endpoints: Vec<String>,
    /// The journal.
    pub journal: JournalName,
    /// The name that `redoubt status` shows for this writer.
    pub name: String,
    /// An object is written once it has this many bytes of the stream.
    pub bytes_max: usize,
    /// A smaller object is written once its first entry has waited this long.
    pub age_max: Duration,
    /// How far back restores must be possible. `None` keeps everything.
    pub keep: Option<Duration>,
    /// How often the whole archive is verified. `None` means never.
    pub verify_every: Option<Duration>,
}

/// The source and the target of all tasks that write one archive.
#[derive(Clone)]
pub(super) struct Job {
    pub(super) env: Env,
    pub(super) client: Client,
    pub(super) cluster: ClusterId,
    pub(super) archive: JournalArchive,
    pub(super) url: String,
    pub(super) config: ArchiveConfig,
    pub(super) progress: watch::Sender<WriterProgress>,
    pub(super) condition: watch::Sender<Condition>,
}

impl Job {
    /// Returns the time between two looks at the store.
    pub(super) fn inspection_pause(&self) -> Duration {
        self.config
            .age_max
            .saturating_mul(INSPECT_INTERVALS)
            .min(INSPECT_PAUSE_MAX)
    }
}

/// The progress of the task that writes the stream.
#[derive(Clone, Debug, Default)]
pub(super) struct WriterProgress {
    /// The newest object's header.
    pub(super) last: Option<Span>,
    /// Whether archiving is failing. The log has the reason.
    pub(super) failing: bool,
    /// Whether this writer waits because another replay may be writing the archive.
    pub(super) standby: bool,
    /// Whether the store has no conditional writes. Other replays then stand by only while this writer reports itself.
    pub(super) needs_single_writer: bool,
}

/// The state of the archive, as the other tasks have found it.
#[derive(Clone, Debug, Default)]
pub(super) struct Condition {
    /// Present if the last inspection could not reach the archive's end.
    pub(super) shortfall: Option<Shortfall>,
    /// The offset of the newest base at the last inspection.
    pub(super) base: Option<Offset>,
    /// The number of inspections so far.
    pub(super) inspections: u64,
    /// The revision of the users and parameters that the archive should have. `None` until the first attempt to archive them has ended.
    pub(super) settings_revision: Option<u64>,
    pub(super) verification: Option<ArchiveCheck>,
    pub(super) drill: Option<ArchiveCheck>,
}

impl Condition {
    /// Returns the end of the stream that the last drill or verification has found faulty.
    pub(super) fn failed_at(&self) -> Option<Offset> {
        let checks = self.drill.iter().chain(&self.verification);
        checks
            .filter(|check| check.failure.is_some())
            .map(|check| check.end)
            .max()
    }

    /// Returns the offset and the time of the newest moment that is known to restore. `newest` is the newest archived moment.
    pub(super) fn restorable(&self, newest: Option<(Offset, WallTime)>) -> Option<(Offset, WallTime)> {
        // A restore would start from the same base as the failed drill.
        let would_fail = |drill: &ArchiveCheck| drill.failure.is_some() && self.base < Some(drill.end);
        let inspected = self
            .shortfall
            .as_ref()
            .map_or(newest, |shortfall| shortfall.restorable);
        inspected.filter(|_| !self.drill.as_ref().is_some_and(would_fail))
    }
}

#[derive(Clone, Debug)]
pub(super) struct Shortfall {
    /// The offset and the time of the newest moment that can be restored.
    pub(super) restorable: Option<(Offset, WallTime)>,
    /// The cause. It is `None` while a new archive gets its first base.
    pub(super) obstacle: Option<String>,
}

/// Why archiving is interrupted.
#[derive(Debug, thiserror::Error)]
pub(super) enum WriteError {
    #[error(transparent)]
    Archive(#[from] ArchiveError),
    #[error("can't query the journal: {0}")]
    Journal(#[from] ClientError),
    #[error("can't read the journal's stream: {0}")]
    Tail(#[from] TailError),
    #[error("can't read from the journal which hash slots this shard owns: {0}")]
    SlotRecord(#[from] WriterError),
    #[error(transparent)]
    Gather(#[from] GatherError),
    #[error(
        "archiving can't continue: the journal begins at offset {0}, after the archive's end, and no node holds a base to continue from"
    )]
    NoBase(Offset),
    #[error(
        "the reachable nodes have trimmed writes that are not archived yet; waiting for the other nodes, which may still have them"
    )]
    Trimmed,
}
