//! Decides whether a journal is well, degraded or down, from the nodes' answers to one status request. This crate is pure.

mod cells;
mod checks;
mod clocks;
mod data;
mod failures;
mod lines;
mod metrics;
mod nodes;
mod quorum;
mod recovery;
mod regions;
mod repairs;
mod shards;
mod slow_disks;
#[cfg(test)]
mod tests;
mod upgrade;

pub use cells::{awaits_cells, hand_over_refusal, has_promoted, is_silent};
pub use clocks::has_common_clock;
pub use data::archived_end;
pub use lines::ADD_LINES;
pub use metrics::add_metrics;
pub use shards::DatasetFacts;
pub use upgrade::product_and_version;

use redoubt_client::{ClientError, ListedJournal, NodeStatus, OldQuorum, Recovery, Survey, TwoClusters};
use redoubt_types::warning::{RENEW_CERTIFICATE, Topic, Warning};
use redoubt_types::{JournalName, Unavailable};
use serde::Serialize;
use std::collections::BTreeMap;
use std::fmt;
use std::time::Duration;

/// The number of fit standbys that a journal needs by default.
pub const STANDBYS_MIN: usize = 1;
/// How many journals a caller should query at once. A silent node delays each query by 2 s.
pub const QUERIES_MAX: usize = 100;

/// Returns the pause between two surveys of all journals. It limits the load on the nodes to 100 journals a second.
pub fn survey_pause(journals: usize) -> Duration {
    Duration::from_secs(1) + Duration::from_millis(10) * journals as u32
}

/// The state of a journal. A greater level is worse.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Level {
    /// The journal has no problem.
    #[default]
    Well,
    /// Writes are acknowledged, but an administrator should act.
    Degraded,
    /// No write is acknowledged, or two writers acknowledge writes.
    Down,
}

impl fmt::Display for Level {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Level::Well => "well",
            Level::Degraded => "degraded",
            Level::Down => "down",
        })
    }
}

/// The kind of a problem. Scripts rely on the serialized names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Kind {
    /// No quorum confirms the journal's tail.
    NoQuorum,
    /// No writer holds the lease.
    NoWriter,
    /// Writes wait for disk space or for the disk quota.
    NoSpace,
    /// A member is silent or has lost its data.
    MemberMissing,
    /// A member lacks many entries, or takes none.
    MemberLags,
    /// The journal has too few voters to survive the loss of a node.
    FewMembers,
    /// A node's disk is slow or short of space.
    Disk,
    /// A cell has stopped reporting.
    CellSilent,
    /// A cell can't take over, or a read replica can't serve reads.
    CellUnfit,
    /// Too few standbys can take over.
    FewStandbys,
    /// The last compaction failed.
    CompactionFails,
    /// A replica's data differs from the journal.
    ReplicaDiffers,
    /// A setting is unsafe, or would change at a failover.
    Setting,
    /// An upgrade of the servers is unfinished.
    VersionsDiffer,
    /// The journal has almost reached its disk quota.
    NearQuota,
    /// The archive is not written.
    ArchiveFails,
    /// The archive lacks old writes, although no upload has failed.
    ArchiveLate,
    /// A node's disk will soon be full.
    DiskFilling,
    /// A certificate of a node expires soon.
    NodeCertificate,
    /// A certificate of another program expires soon.
    Certificate,
    /// No shard of the dataset owns some slots.
    SlotsUnowned,
    /// Two shards own the same slots, and neither serves them.
    SlotsContested,
    /// No cell serves another shard of the dataset.
    ShardDown,
    /// The shard's move does not end.
    MoveStuck,
    /// The serving cell's probe finds that no client is served.
    NotServed,
    /// The serving cell's probe finds that reads work, but writes don't.
    WritesFail,
    /// The serving server refuses some commands because of its own state.
    CommandsRefused,
    /// A cell's replay does not run.
    ReplayDown,
    /// A task of a program keeps failing.
    TaskFails,
    /// After a recovery, nodes run a second cluster.
    OldCluster,
    /// The mirror lacks older writes, or copies nothing.
    MirrorLags,
    /// The other region does not answer.
    RemoteSilent,
    /// The other region was promoted, and this journal awaits its rejoin.
    Fenced,
    /// No journal of the pair is known to take writes.
    NoSource,
    /// Both regions take writes.
    TwoWriters,
    /// The archive can't restore some moments that it has stored.
    ArchiveDamaged,
    /// The archive's last drill has failed, or a scheduled one can't run.
    DrillFails,
    /// A command of the journal fails on the servers that replay it.
    FailedCommand,
    /// The master's data differs from the journal.
    MasterDiffers,
    /// A follower proves that the leader has a quorum, but the leader does not answer the caller.
    LeaderSilent,
    /// The wall clock of a node or a cell differs from that of most hosts.
    Clock,
    /// A saved file may hold acknowledged writes that the journal lacks.
    SavedFile,
}

impl Kind {
    /// Returns the serialized name.
    pub fn name(self) -> String {
        let name = serde_json::to_value(self).ok();
        name.as_ref()
            .and_then(|name| name.as_str())
            .unwrap_or_default()
            .to_owned()
    }

    /// Whether the problem lies with the nodes. Every journal on those nodes then has it.
    pub fn is_about_nodes(self) -> bool {
        matches!(
            self,
            Kind::NoQuorum
                | Kind::LeaderSilent
                | Kind::MemberMissing
                | Kind::MemberLags
                | Kind::FewMembers
                | Kind::Disk
                | Kind::DiskFilling
                | Kind::NodeCertificate
                | Kind::OldCluster
        )
    }
}

/// Stands in for a missing remedy.
const NO_REMEDY: &str = "Fix the cause that the message names.";

/// One problem of a journal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Problem {
    /// Its kind.
    pub kind: Kind,
    /// The level that it gives the journal.
    pub level: Level,
    /// A sentence that describes it.
    pub message: String,
    /// A sentence that says how to mend it. Commands are in backticks.
    pub remedy: String,
}

impl Problem {
    /// Creates a problem with the level that its kind has.
    pub fn new(kind: Kind, message: impl Into<String>, remedy: impl Into<String>) -> Self {
        let level = match kind {
            Kind::NoQuorum | Kind::NoWriter | Kind::NoSpace | Kind::NotServed | Kind::WritesFail => {
                Level::Down
            }
            Kind::Fenced | Kind::NoSource | Kind::TwoWriters => Level::Down,
            _ => Level::Degraded,
        };
        Problem {
            kind,
            level,
            message: message.into(),
            remedy: remedy.into(),
        }
    }

    /// Creates the problem for a program's warning. The message begins with `subject`.
    fn from_warning(facts: &Facts<'_>, subject: &str, warning: &Warning) -> Self {
        let kind = match warning.topic {
            Topic::Outage => Kind::NotServed,
            Topic::WritesFail => Kind::WritesFail,
            Topic::Refusals => Kind::CommandsRefused,
            Topic::Replay => Kind::ReplayDown,
            Topic::Retry | Topic::Nodes => Kind::TaskFails,
            Topic::Compaction | Topic::BadBase => Kind::CompactionFails,
            Topic::Archive => Kind::ArchiveFails,
            Topic::LateArchive => Kind::ArchiveLate,
            Topic::DamagedArchive => Kind::ArchiveDamaged,
            Topic::Drill => Kind::DrillFails,
            Topic::Upgrade => Kind::VersionsDiffer,
            Topic::Certificate => Kind::Certificate,
            Topic::TwoClusters => Kind::OldCluster,
            Topic::FailedCommand => Kind::FailedCommand,
            Topic::MasterDiffers => Kind::MasterDiffers,
            Topic::SavedFile => Kind::SavedFile,
            _ => Kind::Setting,
        };
        let remedy = match (&*warning.remedy, kind) {
            ("", Kind::Certificate) => RENEW_CERTIFICATE.to_owned(),
            ("", _) => NO_REMEDY.to_owned(),
            (remedy, _) => facts.name_journal(remedy),
        };
        let cause = cells::sentence_end(&warning.summary());
        Problem::new(kind, format!("{subject}{cause}"), remedy)
    }
}

/// The facts about one journal.
#[derive(Clone, Copy, Debug)]
pub struct Facts<'a> {
    /// The journal's name.
    pub journal: &'a JournalName,
    /// Each endpoint with its answer, from `Client::status`.
    pub responses: &'a [(String, Result<NodeStatus, ClientError>)],
    /// The list of all journals, or an empty slice if it is unknown.
    pub listed: &'a [ListedJournal],
    /// The number of fit standbys that the journal needs.
    pub standbys_min: usize,
    /// Whether the journal should have an archive.
    pub needs_archive: bool,
    /// The code of each endpoint that gave no status, from `Client::survey`.
    pub unavailable: &'a BTreeMap<String, Unavailable>,
    /// The sharded datasets on the nodes. Only the journal's own dataset counts.
    pub datasets: &'a [DatasetFacts],
    /// The recovery whose old cluster still runs. The caller replaces the old nodes' `responses` with errors.
    pub recovery: Option<&'a Recovery>,
    /// The state of that old cluster, if it has a quorum.
    pub old_quorum: Option<&'a OldQuorum>,
    /// Two clusters that have a quorum, even if no mark tells which is the old one.
    pub two_clusters: Option<&'a TwoClusters>,
}

impl<'a> Facts<'a> {
    /// Collects the facts about a journal that needs [`STANDBYS_MIN`] standbys.
    pub fn new(
        journal: &'a JournalName,
        responses: &'a [(String, Result<NodeStatus, ClientError>)],
        listed: &'a [ListedJournal],
    ) -> Self {
        static NO_CODES: BTreeMap<String, Unavailable> = BTreeMap::new();
        Facts {
            unavailable: &NO_CODES,
            journal,
            responses,
            listed,
            standbys_min: STANDBYS_MIN,
            needs_archive: false,
            datasets: &[],
            recovery: None,
            old_quorum: None,
            two_clusters: None,
        }
    }

    /// Like [`Facts::new`], with everything that a survey has found.
    pub fn of(journal: &'a JournalName, survey: &'a Survey, listed: &'a [ListedJournal]) -> Self {
        Facts {
            unavailable: &survey.unavailable,
            ..Facts::new(journal, &survey.responses, listed)
        }
    }

    /// Sets the needs of an instance that the operator runs, from its number of cells and the settings of its replays.
    pub fn declare(&mut self, cells: usize, replay_settings: &BTreeMap<String, String>) {
        self.standbys_min = cells.saturating_sub(1);
        self.needs_archive = replay_settings.contains_key("archive");
    }

    fn statuses(&self) -> impl Iterator<Item = &'a NodeStatus> + Clone + use<'a> {
        self.responses.iter().filter_map(|(_, s)| s.as_ref().ok())
    }

    /// Returns each node's view of the regions.
    fn regions(&self) -> impl Iterator<Item = &'a redoubt_types::RegionStatus> + use<'a> {
        self.statuses().filter_map(|node| node.vitals.region.as_ref())
    }

    /// Adds this journal's name to the commands and proxies in a program's remedy.
    fn name_journal(&self, remedy: &str) -> String {
        let commands = [
            "failover",
            "compact",
            "compact --from-master",
            "compact --skip-failed-commands",
            "repair-keys",
            "status",
            "events",
            "settings on",
            "settings off",
        ];
        let remedy = match self.journal.is_default() {
            true => remedy.to_owned(),
            false => remedy.replace("to a proxy", &format!("to a proxy of {}", self.journal)),
        };
        commands.iter().fold(remedy, |remedy, words| {
            remedy.replace(&format!("`redoubt {words}`"), &self.command(words))
        })
    }

    /// Returns a `redoubt` command for this journal, in backticks.
    fn command(&self, words: &str) -> String {
        match self.journal.is_default() {
            true => format!("`redoubt {words}`"),
            false => format!("`redoubt {words} --journal {}`", self.journal),
        }
    }
}

/// The state of a journal, with its causes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct Verdict {
    /// The level of the worst problem.
    pub level: Level,
    /// The problems, worst first.
    pub problems: Vec<Problem>,
}
