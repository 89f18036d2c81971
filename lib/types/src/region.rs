//! Describes a journal's part in a pair of regions: a *source*, and a *mirror* that copies it on other nodes.

use crate::{ClusterId, Epoch, Offset, RunId, WallTime};
use std::fmt;
use std::time::Duration;

/// A journal's role in its pair. A journal without a mirror is a source too.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum RegionRole {
    /// The journal takes writes.
    #[default]
    Source,
    /// The journal has ended its stream in a switch. The mirror becomes the source once it has that whole stream.
    Yielded,
    /// The journal gets the source's base, and then becomes its mirror.
    Joining,
    /// The journal copies the source.
    Mirror,
    /// The other journal was promoted by force. This journal may have writes that the other one lacks.
    Fenced,
}

impl RegionRole {
    /// All roles. A role's index is its code on disk and on the wire.
    pub const ALL: &[RegionRole] = &[
        Self::Source,
        Self::Yielded,
        Self::Joining,
        Self::Mirror,
        Self::Fenced,
    ];

    /// Whether the journal's stream is its own, and not a copy.
    pub const fn leads(self) -> bool {
        matches!(self, RegionRole::Source | RegionRole::Yielded)
    }

    /// Returns the name in statuses and metrics.
    pub const fn name(self) -> &'static str {
        match self {
            RegionRole::Source => "source",
            RegionRole::Yielded => "yielded",
            RegionRole::Joining => "joining",
            RegionRole::Mirror => "mirror",
            RegionRole::Fenced => "fenced",
        }
    }

    /// Returns why a journal in this role takes no write, or `None` for a source.
    pub const fn why_read_only(self) -> Option<&'static str> {
        match self {
            RegionRole::Source => None,
            RegionRole::Fenced => Some("this journal is fenced, because the other region has replaced it"),
            _ => Some("this journal is a mirror, and the other region takes the writes"),
        }
    }
}

impl fmt::Display for RegionRole {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(self.name())
    }
}

/// The cell that serves a source's clients.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionMaster {
    /// The cell's epoch.
    pub epoch: Epoch,
    /// Its server process.
    pub run_id: RunId,
    /// Where clients reach it, or an empty string.
    pub address: String,
    /// The same for clients with TLS.
    pub tls_address: String,
}

impl RegionMaster {
    /// Describes a cell.
    pub const fn new(epoch: Epoch, run_id: RunId, address: String, tls_address: String) -> Self {
        RegionMaster {
            epoch,
            run_id,
            address,
            tls_address,
        }
    }
}

/// The Sentinel of a running cell.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RegionSentinel {
    /// The cell's client address.
    pub cell: String,
    /// The Sentinel's address, or an empty string.
    pub address: String,
    /// The same for clients with TLS.
    pub tls_address: String,
}

impl RegionSentinel {
    /// Describes a Sentinel.
    pub const fn new(cell: String, address: String, tls_address: String) -> Self {
        RegionSentinel {
            cell,
            address,
            tls_address,
        }
    }
}

/// The facts about a cell that the other region compares with its own cells.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionCell {
    /// Its name.
    pub name: String,
    /// Its server's product, version and capabilities. Empty if that server does not answer.
    pub server: String,
    /// Whether it could take over.
    pub is_fit: bool,
    /// The last settings that it has reported, each as `name=value`. Empty if the leader knows none.
    pub settings: Vec<String>,
    /// Whether it has just reported those settings. A cell reports none for a moment after each change of a user or parameter.
    pub is_current: bool,
}

/// A journal's cells, as its leader knows them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionCells {
    /// The cell that serves, or that has served last.
    pub master: Option<RegionCell>,
    /// The running cells, except read replicas.
    pub running: Vec<RegionCell>,
}

/// The state of one journal of a pair, as one of its nodes knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionState {
    /// Its role.
    pub role: RegionRole,
    /// Of two journals, the one with the higher rank leads. A journal that does not lead has the rank that it follows.
    pub rank: u64,
    /// How often its role, rank or partner has changed, or its stream was reset.
    pub revision: u64,
    /// The other journal. Compare it with [`ClusterId::is_same_journal`].
    pub partner: Option<ClusterId>,
    /// How often it has rejoined.
    pub rejoins: u32,
    /// Its tail.
    pub tail: Offset,
    /// The number of transactions before the tail.
    pub transactions: u64,
    /// The journal has every write that the pair had acknowledged this long ago. `None` if the node knows no such moment.
    pub lag: Option<Duration>,
    /// The source's revision of the slot record that a shard's mirror has, or else 0.
    pub copied_slots: u64,
    /// How many of its cells could take over. Only its leader knows them.
    pub fit_cells: u32,
    /// The server of such a cell, if the last master's server could not take over from it.
    pub newer_server: Option<String>,
    /// The cell that serves. Only the leader knows it.
    pub master: Option<RegionMaster>,
    /// A few of its Sentinels, beginning with the master's. Only the leader knows them.
    pub sentinels: Vec<RegionSentinel>,
    /// The checksum of each name that one of its Sentinels gives the master. Only the leader knows them.
    pub master_name_crcs: Vec<u32>,
    /// If a forced promotion has made it the source: how many transactions it kept, and the time of the last one.
    pub forced_at: Option<(u64, WallTime)>,
    /// A journal that may take writes without this journal's knowledge, because of a removal or a promotion.
    pub former_partner: Option<ClusterId>,
    /// The source's tail when this mirror's stream was last reset. Version 0.1.1 does not record it.
    pub catch_up_to: Option<Offset>,
    /// In the other journal's state: whether its partner is a third journal, or this one before a recovery.
    pub has_other_partner: bool,
    /// Whether some cells may not have reported to the leader yet.
    pub is_new_leader: bool,
}

/// One node's knowledge of both journals of a pair.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RegionStatus {
    /// The node's own journal.
    pub own: RegionState,
    /// The other journal's last answer. Its `partner` is `None` unless that is the node's own journal.
    pub remote: Option<RegionState>,
    /// The time since that answer, or else since the node first asked.
    pub silence: Duration,
    /// Why the last request to the other journal has failed.
    pub error: Option<String>,
    /// The node's `--remote-endpoints`.
    pub remote_endpoints: String,
    /// For a fenced journal, the offset up to which both journals have the same stream.
    pub fork: Option<Offset>,
    /// Whether the other journal's last answer shows that it was promoted over this source.
    pub is_replaced: bool,
    /// Whether the source lacks a part of the mirror's stream, for example because its disks came back from a snapshot.
    pub has_diverged: bool,
    /// Says how the settings of a mirror's cell differ from those of the source's master. Only the leader's vitals have it.
    pub setting_difference: Option<String>,
    /// A former partner or a recovered one, if it has just answered at the `remote_endpoints`.
    pub relative: Option<RegionState>,
    /// The other journal, if both journals take writes.
    pub rival: Option<RegionState>,
}

impl RegionStatus {
    /// A node asks once a second, and a request may wait for a silent node and for an election.
    pub const SILENCE_MAX: Duration = Duration::from_secs(5);
    /// The `error` if the other region's nodes answer with another cluster id.
    pub const OTHER_JOURNAL: &str =
        "another journal answers at `--remote-endpoints`, or a recovery has changed its cluster id";

    /// Returns the other journal's state, unless that journal is silent.
    pub fn answering_remote(&self) -> Option<&RegionState> {
        self.remote.as_ref().filter(|_| self.silence <= Self::SILENCE_MAX)
    }

    /// Returns the other journal's state if it answers as this pair's source. That needs no quorum in this region.
    pub fn remote_source(&self) -> Option<&RegionState> {
        self.answering_remote()
            .filter(|it| it.role == RegionRole::Source && it.partner.is_some() && it.rank >= self.own.rank)
    }

    /// Returns the mirror's lag, in whichever region the mirror is.
    pub fn lag(&self) -> Option<Duration> {
        if self.has_diverged {
            return None;
        } else if !self.own.role.leads() {
            return self.own.lag;
        }
        let lag = self.remote.as_ref().filter(|remote| !remote.role.leads())?.lag?;
        Some(lag + self.silence)
    }

    /// Returns how many bytes of the source's stream the mirror is not known to have.
    pub fn lag_bytes(&self) -> Option<u64> {
        let (own, remote) = (&self.own, self.remote.as_ref()?);
        let (source, mirror) = if own.role.leads() {
            (own, remote)
        } else {
            (remote, own)
        };
        (mirror.role == RegionRole::Mirror && !self.has_diverged)
            .then(|| source.tail.since(mirror.tail).unwrap_or(0))
    }
}

/// A rejoin puts other bytes at offsets that readers already know. So it counts up the first four bytes of the id that readers see (R5).
impl ClusterId {
    /// Returns the id after `count` more rejoins.
    #[must_use]
    pub const fn after_rejoins(self, count: u32) -> ClusterId {
        let id = u128::from_be_bytes(*self.as_bytes());
        ClusterId::new(id.wrapping_add((count as u128) << 96).to_be_bytes())
    }

    /// Whether both ids belong to one journal, before or after any rejoin.
    pub fn is_same_journal(self, other: ClusterId) -> bool {
        self.as_bytes()[4..] == other.as_bytes()[4..]
    }

    /// Whether a rejoin has replaced the id `earlier` by this one.
    pub fn is_rejoin_of(self, earlier: ClusterId) -> bool {
        let [later, before] = [self, earlier].map(|id| i128::from_be_bytes(*id.as_bytes()));
        self.is_same_journal(earlier) && later.wrapping_sub(before) > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_rejoin_gives_a_later_id_of_the_same_journal() {
        for id in [0x00, 0x7f, 0xff].map(|byte| ClusterId::new([byte; 16])) {
            let later = id.after_rejoins(2);
            assert!(later.is_rejoin_of(id) && later.is_rejoin_of(id.after_rejoins(1)));
            assert!(!id.is_rejoin_of(later) && !id.is_rejoin_of(id));
            assert_eq!(later.after_rejoins(2u32.wrapping_neg()), id);
            assert!(!later.is_same_journal(ClusterId::new([1; 16])));
        }
    }
}
