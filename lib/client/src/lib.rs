//! The journal's client library.
//!
//! The library decides which node to ask, and how to react to a broken stream or a refusal. The journal admits the bytes of an [`Appender`]
//! exactly once and in order. A [`Tailer`] returns only bytes that it has verified. This crate knows nothing about RESP, Redis or Raft. The
//! modules are listed in the order in which data passes through them.

mod address;
mod client;
mod nodes;
mod tls_probe;

mod appeal;
mod audit;
mod bootstrap;
mod catalog;
mod cells;
mod certificates;
mod clocks;
mod common_time;
mod leader;
mod member;
mod notes;
mod recovery;
mod region;
mod repairs;
mod replays;
mod settings;
mod shards;
mod status;
mod survey;
mod watch;
mod writer;

mod append;
mod base;
mod catch_up;
mod confirm;
mod read_ahead;
mod tail;

mod convert;
mod error;
mod fault;
mod health;
mod lineages;
mod printable;
mod reason;
mod refusal;
mod types;

pub use appeal::CutOff;

pub use address::{parse_address, parse_listed_address, refuse_url};
pub use append::{AppendStart, Appended, Appender};
pub use audit::{AdminAction, AuditBatch, AuditReader};
pub use base::upload::NoMajority;
pub use base::{BaseReader, Chunks, CompactionAnswer};
pub use catalog::{ClosedCopy, JournalCopy, JournalList, ListedJournal};
pub use catch_up::CatchUp;
pub use cells::{CellResponse, Successor};
pub use client::{Client, ClientConfig};
pub use confirm::{ConfirmedTail, TailConfirmer};
pub use error::{AppendError, ClientError, TailError, WriterError};
pub use leader::leader_among;
pub use member::{MemberChange, Replacing};
pub use notes::ReplayNotes;
pub use printable::{printable, printable_lines};
pub use reason::Reason;
pub use recovery::{OldQuorum, Recovery, RecoveryWatch, TwoClusters, was_recovered_from};
pub use redoubt_proto::settings::{
    FILE_BYTES_MAX as SETTINGS_FILE_BYTES_MAX, from_file as settings_from_file, to_file as settings_to_file,
};
pub use redoubt_proto::{ADOPTED, ADOPTING};
pub use redoubt_types::{Position, Session};
pub use region::{RegionAction, RegionReading};
pub use repairs::{Findings, RepairAnswer, RepairResult, RepairState, RepairTask};
pub use replays::{ReplayResponse, own_network};
pub use settings::SettingsState;
pub use shards::{Freshness, JournalSpace, LiveCell, LiveShard};
pub use status::Survey;
pub use survey::SurveyPace;
pub use tail::{TailEvent, TailedEntry, Tailer};
pub use types::{
    Cell, CheckFound, CompactionReport, CompactionStatus, Description, DiskStatus, EventKind, Follows, Grant,
    JournalEvent, Member, MemberStanding, NodeIdentity, NodeStatus, Renewed, ReplicaReport, Upstream, Writer,
};
pub use watch::WriterWatch;
