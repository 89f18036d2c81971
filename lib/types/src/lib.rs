//! Redoubt's basic types. Each concept has its own type, so that no two can be mixed up.
//!
//! The crate does no I/O, reads no clock and depends on no async runtime. It follows these conventions:
//! - The field of a newtype is private.
//! - A missing value is `None`, never zero.
//! - Ranges are half-open, and a name that ends in `_end` denotes an exclusive bound.

mod archive;
mod base;
mod chain;
mod clock;
mod clock_vote;
mod codes;
mod histogram;
mod host_port;
mod ids;
pub mod limits;
mod lineage;
mod position;
mod progress;
mod quota;
mod recent_peak;
mod recovery;
mod region;
mod repair;
mod settings;
pub mod version;
mod vitals;
pub mod warning;
mod zone;

pub use archive::{ArchiveCheck, ArchiveStatus};
pub use base::{Base, BaseChecksum, BaseName};
pub use chain::{Chain, payload_crc};
pub use clock::BootTime;
pub use clock_vote::ClockVote;
pub use codes::{CellDetails, ServerCondition, Unavailable};
pub use histogram::Histogram;
pub use host_port::HostPort;
pub use ids::{ClusterId, HolderId, JournalName, NodeId, ParseIdError, ReplId, RunId};
pub use lineage::{Lineage, LineageError, LineageStep};
pub use position::{Db, Epoch, Offset, Txid, WallTime};
pub use progress::{Position, Session};
pub use quota::Quota;
pub use recent_peak::RecentPeak;
pub use region::{
    RegionCell, RegionCells, RegionMaster, RegionRole, RegionSentinel, RegionState, RegionStatus,
};
pub use repair::{Repair, RepairKind};
pub use settings::{Setting, SettingName, Settings, SettingsEdit, SettingsTable, SettingsUpdate};
pub use vitals::Vitals;
pub use zone::Zone;
