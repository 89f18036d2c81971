//! Defines the codes that travel beside a message, so that no program decides by the message's words.

use crate::WallTime;
use crate::warning::{Topic, Warning};
use std::time::Duration;

/// Why a node gave no usable response.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unavailable {
    /// The node is opening its copy of the journal.
    CopyOpening,
    /// The node's copy waits for space on the disk.
    CopyWaitsForSpace,
    /// The node is repairing its copy.
    CopyRepairing,
    /// The node has not created its copy yet.
    CopyMissing,
    /// The node's copy has failed, and stays closed until the node restarts.
    CopyFailed,
    /// The TLS handshake fails for another reason than a certificate's dates, or only one side uses TLS.
    Tls,
    /// The caller's certificate does not permit the request. Every other node would refuse it too.
    Forbidden,
    /// Any other reason, such as a node that is down.
    Other,
    /// The node's disk was reverted to an earlier state, so the node has lost acknowledged entries. Its copies never open again.
    CopyReverted,
    /// By the caller's clock, the node's certificate has expired or is not valid yet.
    PeerCertificateExpired,
    /// By the node's clock, the caller's certificate has expired or is not valid yet.
    OwnCertificateExpired,
    /// The caller's host finds no address for the node's host name. Only a survey has this code.
    NoAddress,
    /// The caller's host has no free local port for the connection.
    OutOfPorts,
    /// The caller has reached its limit of open files.
    OutOfFiles,
}

impl Unavailable {
    /// Whether the node runs, but its copy of the journal is closed.
    #[must_use]
    pub fn is_closed_copy(self) -> bool {
        self.is_opening_by_itself() || matches!(self, Unavailable::CopyFailed | Unavailable::CopyReverted)
    }

    /// Whether TLS fails, for any reason.
    #[must_use]
    pub fn is_tls(self) -> bool {
        use Unavailable::{OwnCertificateExpired, PeerCertificateExpired, Tls};
        matches!(self, Tls | PeerCertificateExpired | OwnCertificateExpired)
    }

    /// Whether the node's copy is closed, and will open without a restart.
    #[must_use]
    pub fn is_opening_by_itself(self) -> bool {
        use Unavailable::{CopyMissing, CopyOpening, CopyRepairing, CopyWaitsForSpace};
        matches!(
            self,
            CopyOpening | CopyWaitsForSpace | CopyRepairing | CopyMissing
        )
    }
}

/// The state of a cell's server at the proxy's last inspection.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ServerCondition {
    /// The server answers.
    #[default]
    Answers,
    /// The server is loading its data.
    Loading,
    /// The server answers that it runs a long script.
    Busy,
    /// The server does not answer.
    Silent,
}

/// The codes, clocks and warnings of a cell's report.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct CellDetails {
    /// The proxy's version and commit.
    pub version: Option<String>,
    /// The state of the cell's server.
    pub server: ServerCondition,
    /// Whether the serving cell asks for a handover to a fit standby.
    pub gives_way: bool,
    /// The cell's wall clock, if the cell serves.
    pub serving_wall: Option<WallTime>,
    /// Whether the cell never takes over. Such a cell always reports a reason in `unfit`, so no program chooses it.
    pub is_read_replica: bool,
    /// Whether the cell is a read replica whose server is in order. Its `unfit` then only names its role.
    pub is_well_read_replica: bool,
    /// The checksum of its master's name, if the cell has a Sentinel.
    pub master_name_crc: Option<u32>,
    /// The cell's warnings.
    pub warnings: Vec<Warning>,
    /// The cell's last known settings, while a change spreads and the report has none. The leader does not return them.
    pub unsettled_settings: Vec<String>,
    /// The time since the proxy began its last inspection of the server, if the server has answered it.
    pub inspection_age: Option<Duration>,
    /// The cell's wall clock when it sent the report.
    pub wall: Option<WallTime>,
    /// Whether the server's data needs more memory than its `maxmemory`. As a master, it would evict keys or refuse writes.
    pub exceeds_memory_limit: bool,
}

impl CellDetails {
    /// Returns the cell's wall clock now, if the report has the age `age`.
    #[must_use]
    pub fn wall_after(&self, age: Duration) -> Option<WallTime> {
        Some(self.wall?.plus(age))
    }

    /// Returns the cell's first warning about `topic`.
    #[must_use]
    pub fn warning(&self, topic: Topic) -> Option<&Warning> {
        self.warnings.iter().find(|warning| warning.topic == topic)
    }

    /// Returns the cell's reason `unfit`, unless that is empty or only says that the cell is a read replica.
    #[must_use]
    pub fn fault<'a>(&self, unfit: &'a str) -> Option<&'a str> {
        (!unfit.is_empty() && !self.is_well_read_replica).then_some(unfit)
    }
}
