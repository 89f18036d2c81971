//! Defines the failures of a compaction.

use super::live_replica::LiveError;
use crate::scratch::{RefusedKey, ScratchError, ServerProgram};
use crate::source::HistoryError;
use redoubt_client::{ClientError, Description, NoMajority, WriterError};
use redoubt_types::{Offset, ReplId};

const MIB: u64 = 1024 * 1024;

/// Why a compaction failed. The old base and all editlogs are unchanged.
#[derive(Debug, thiserror::Error)]
pub(super) enum CompactionError {
    #[error("can't get the journal's tail from its nodes: {0}")]
    Journal(#[from] ClientError),
    #[error("the scratch server failed: {0}")]
    Scratch(#[from] ScratchError),
    #[error("the scratch server is unsuitable for compaction: {0}; see --redis-server")]
    Unfit(String),
    #[error("the scratch server writes RDB version {version}, which the master's {master} can't load")]
    OneWay { version: u32, master: String },
    #[error(
        "the scratch server has the module {0}, which the master lacks or has in an older version, so the master may be unable to load its base"
    )]
    NewerModule(String),
    #[error("the journal keeps its base, because {0}")]
    Unloadable(RefusedKey),
    #[error("{0}")]
    KnownFailure(String),
    #[error("a scratch server needs {} MiB of memory, but only {} MiB are free", .0.needed.div_ceil(MIB), .0.free / MIB)]
    NoRoomForCopy(Shortage),
    #[error("the scratch server was ended, because the host's memory ran out")]
    MemoryRanOut,
    #[error("the master has changed meanwhile: check `redoubt status`, and try again")]
    MasterChanged,
    #[error("the journal has got another base meanwhile")]
    BaseReplaced,
    #[error(
        "the master {0} still runs, and has the results of the failed commands: start its proxy, and run `redoubt compact --from-master`"
    )]
    MasterLives(String),
    #[error("the master's RDB can't be a base: {0}")]
    MasterRdb(String),
    #[error("the journal does not commit the master's last writes")]
    Uncommitted,
    #[error("the journal has no command after its base, so none fails")]
    NoFailure,
    #[error("can't use TLS to connect to replicas: {0}")]
    Tls(std::io::Error),
    #[error(
        "can't check a new base, because this replay reaches no live replica or master: start a replica, or start the \
         serving cell's replay with --compact on"
    )]
    NoReplica,
    #[error("this replay reaches no live server to compare a base with: {0}")]
    Unreachable(String),
    #[error("can't compare the new base with {server}: {source}")]
    Live { server: String, source: LiveError },
    #[error(
        "{0} requires a password, but the replay logs in only to a replica that has itself sent that password: set that \
         server's masterauth"
    )]
    Untrusted(String),
    #[error("{0} requires TLS: set the replay's --tls-client-ca")]
    NeedsTls(String),
    #[error(
        "can't compare the new base with {server}: its data (offset {at} of replid {replid}) is not committed in this journal"
    )]
    Lineage {
        server: String,
        at: Offset,
        replid: ReplId,
    },
    #[error("{server} is at offset {at}, which the current base already covers: nothing to compact")]
    NothingNew { server: String, at: Offset },
    #[error("{server} differs from the journal at offset {at}: {detail}; {}", outcome(*.is_reloaded))]
    Differs {
        server: String,
        at: Offset,
        detail: String,
        is_reloaded: bool,
    },
    #[error(
        "{server} differs from the journal at offset {at}: {detail}; the dataset has an unknown type, so that finding is less \
         certain: the replay does not reload that server, which can still take over"
    )]
    DigestsDiffer {
        server: String,
        at: Offset,
        detail: String,
    },
    #[error(
        "{server} ({theirs}) differs from the scratch server ({ours}) at {at}: {detail}; their products or versions differ, so the \
         replay can't tell which one is wrong"
    )]
    DifferentServers {
        server: String,
        at: Offset,
        detail: String,
        ours: String,
        theirs: String,
    },
    #[error(
        "a scratch server needs {} MiB of memory, but only {} MiB are free, and {instead}",
        .needed.div_ceil(MIB),
        .free / MIB
    )]
    Memory { needed: u64, free: u64, instead: String },
    #[error(
        "the scratch server was killed, because it used up the memory of its host or container, and {instead}"
    )]
    Killed { instead: String },
    #[error("a scratch server would not fit, and only another replay has a standby")]
    Declined,
    #[error("can't find the standby's offset in the journal: {0}")]
    Position(#[from] HistoryError),
    #[error(transparent)]
    NoMajority(#[from] NoMajority),
    #[error("can't commit the new base to the journal: {0}")]
    Commit(WriterError),
}

/// The memory that a scratch server needs, and the smaller amount that is free.
#[derive(Clone, Copy, Debug)]
pub(super) struct Shortage {
    pub(super) needed: u64,
    pub(super) free: u64,
}

impl CompactionError {
    /// Returns the refusal of a base from `program`, if the last master's server may be unable to load it (H24).
    pub(super) fn one_way(program: &ServerProgram, journal: &Description) -> Option<Self> {
        let version = program.rdb_version;
        let by_format = program
            .outdates(journal)
            .map(|master| CompactionError::OneWay { version, master });
        by_format.or_else(|| program.newer_module(journal).map(CompactionError::NewerModule))
    }
}

fn outcome(is_reloaded: bool) -> &'static str {
    match is_reloaded {
        true => "the replay disconnects that server and gives it a full sync",
        false => "that server keeps its data, and the journal keeps its base",
    }
}
