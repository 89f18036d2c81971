//! Defines the actions and events that pass between the takeover's state machine and its driver. The driver performs each action, and
//! reports the result as an event.

use crate::cell::server_state::{LastWriter, Promotion, ServerState};
use crate::session::EndReason;
use redoubt_client::{Grant, Session as SessionRecord, WriterError};
use redoubt_types::{BootTime, Epoch, LineageStep, Offset, ReplId, RunId, WallTime};
use std::fmt;
use std::time::Duration;

/// The next thing for the driver to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Action {
    /// Inspect the server.
    Look,
    /// Ask the journal for its state, confirmed by a quorum.
    Describe,
    /// Set the server's replication backlog (H13), but only if the server still has this run_id and is a replica.
    Prepare(RunId),
    /// Acquire the next epoch. Start renewing its lease as soon as the epoch is granted.
    Acquire,
    /// Commit the session record.
    RecordSession(SessionRecord),
    /// Inspect the server again and, if [`ServerState::promotable`] still holds, send REPLICAOF NO ONE on the same connection.
    /// The server's writes are paused from then on (H13).
    Promote(Promotion),
    /// Attach to the master as its replica, and then end the pause of its promotion.
    Capture(CaptureStart),
    /// Commit the lineage record.
    RecordLineage(LineageStep),
    /// Serve clients until the session ends.
    Serve(Box<SessionStart>),
    /// Make the server a replica of the replay (the process that feeds replicas from the journal). Do so only if the server still has this
    /// run_id and does not yet replicate from the replay.
    Demote(RunId),
    /// Release the epoch's lease.
    Release(Epoch),
    /// Do nothing for a while.
    Wait {
        /// How long.
        pause: Duration,
        /// The reason, for people to read.
        why: String,
        /// Whether an administrator must act.
        refused: bool,
    },
}

impl fmt::Display for Action {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Action::Look => f.write_str("inspect the server"),
            Action::Describe => f.write_str("read the journal's tail and last writer"),
            Action::Prepare(_) => f.write_str("set the server's replication backlog"),
            Action::Acquire => f.write_str("acquire the next epoch"),
            Action::RecordSession(s) => {
                write!(
                    f,
                    "record the session in the journal: epoch {}, run_id {} ({}) at offset {}",
                    s.epoch, s.run_id, s.server, s.at
                )
            }
            Action::Promote(p) => write!(f, "promote the server at offset {} of replid {}", p.at, p.replid),
            Action::Capture(a) => write!(
                f,
                "read the replication stream from offset {} of replid {} (up to {} bytes are compared with the journal)",
                a.at, a.under, a.overlap
            ),
            Action::RecordLineage(l) => {
                write!(f, "record that replid {} begins at offset {}", l.replid, l.from)
            }
            Action::Serve(s) => write!(
                f,
                "serve clients in epoch {} with replid {}",
                s.grant.epoch, s.replid
            ),
            Action::Demote(run_id) => write!(f, "make the server {run_id} a replica of the replay"),
            Action::Release(epoch) => write!(f, "release the lease of epoch {epoch}"),
            Action::Wait { pause, why, .. } => write!(f, "wait {pause:?}: {why}"),
        }
    }
}

/// Where and how the proxy attaches to the master to capture its replication stream.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CaptureStart {
    /// The process that must answer.
    pub run_id: RunId,
    /// The replid to send in PSYNC. It is the last replid in the journal's lineage.
    pub under: ReplId,
    /// The journal's tail, from which capture continues.
    pub at: Offset,
    /// The size of the overlap, which is the last part of the stream before the tail. The proxy requests these bytes from the master too,
    /// and compares them with the journal's bytes.
    pub overlap: u64,
}

impl CaptureStart {
    /// Whether a master that writes under `replid` may still be paused for its promotion, by this proxy or by one that has died. A proxy
    /// ends that pause before it records the new replid. So the pause of any other master, such as an adopted one, is not a promotion's.
    pub(super) fn ends_pause_of(&self, replid: ReplId) -> bool {
        replid != self.under
    }
}

/// The values that a session begins with.
#[derive(Clone, Debug, PartialEq)]
pub struct SessionStart {
    /// The grant of the epoch.
    pub grant: Grant,
    /// The server's process.
    pub run_id: RunId,
    /// The replid that the server writes under.
    pub replid: ReplId,
}

/// The result of an action.
#[derive(Clone, Debug, PartialEq)]
pub enum Event {
    /// The program has begun.
    Started,
    /// [`Action::Look`] was answered.
    Looked(Box<ServerState>),
    /// [`Action::Describe`] was answered.
    Described(Box<LastWriter>),
    /// [`Action::Acquire`] was granted.
    Granted(Box<Grant>),
    /// [`Action::Acquire`] was refused: another holder's lease has not ended.
    LeaseHeld(Duration, String),
    /// Prepare, RecordSession, RecordLineage, Demote, Release or Wait is done.
    Done,
    /// [`Action::Promote`] is done, and this is the server's new state.
    Promoted(Box<ServerState>),
    /// The check before REPLICAOF NO ONE failed, and nothing was done.
    NotPromoted(String),
    /// The server replied +CONTINUE under this replid, and the overlap matches the journal's bytes.
    Captured(ReplId),
    /// The server did not reply +CONTINUE.
    CaptureRefused(String),
    /// The overlap differs from the journal's bytes.
    CaptureDiffers(String),
    /// The action failed, and a retry may succeed. It may or may not have taken effect.
    Failed(String),
    /// The journal refused the action, and would refuse it again.
    Refused(String),
    /// The named journal does not exist, or is not the one that this process knew. Or the cell does not suit the journal's shard.
    JournalGone(String),
    /// The session ended.
    Ended {
        /// Why it ended.
        reason: EndReason,
        /// How long it had served.
        served: Duration,
    },
    /// An epoch exists that is newer than the epoch that this proxy holds.
    Fenced(String),
}

/// The current time, as the state machine receives it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Moment {
    /// The boot-time clock.
    pub now: BootTime,
    /// The wall clock.
    pub wall: WallTime,
}

/// Whether a demotion depends on saving the master's data.
#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Save {
    /// The journal knows the master's history, so the demotion proceeds after a few failed attempts.
    IfPossible,
    /// The journal does not know the master's history, so the master may hold the only copy of its data.
    Required,
}

pub(crate) fn journal_error_event(error: WriterError) -> Event {
    match error {
        WriterError::Fenced(why) => Event::Fenced(why),
        WriterError::LeaseHeld { retry_after, message } => Event::LeaseHeld(retry_after, message),
        WriterError::LeaseRenewed => Event::LeaseHeld(Duration::ZERO, error.to_string()),
        WriterError::Refused { .. } => Event::Refused(error.to_string()),
        WriterError::Unavailable(_) => Event::Failed(error.to_string()),
    }
}
