//! The arguments of `redoubt archive`.

use super::Scratch;
use crate::output::Output;
use clap::Subcommand;
use redoubt_types::{ClusterId, JournalName};
use std::path::PathBuf;

/// Archives.
#[derive(Debug, Subcommand)]
pub(crate) enum ArchiveCommand {
    /// Show which moments can be restored from an archive.
    ///
    /// If the flags select no single archive, it shows each cluster and journal with its dates. With --output json, that is an object
    /// with one field, archives. Each item has journal, cluster, since, to, txid and time.
    List(Archived),
    /// Check a whole archive: each object's checksum, that the stream is continuous across objects and bases, and that each base's RDB
    /// matches its manifest.
    ///
    /// The newest moment must have its base, users and parameters. No command is replayed: `redoubt archive drill` does that. If the
    /// archive is intact, this ends the verdict's report of damage that a replay's daily check has found.
    ///
    /// Exit codes: 0 intact; 1 damaged or empty; 2 some data could not be checked.
    Verify(Archived),
    /// Restore the newest archived moment in a scratch server, to prove that a restore works.
    ///
    /// The drill needs memory for a copy of the dataset, and stops before less than a tenth of the host's memory or its cgroup's limit is
    /// free. It stores its result in the archive, where the replays read it for the verdict.
    ///
    /// Exit codes: 0 every command was replayed, and the users are there; 1 the archive does not restore; 2 the drill could not run.
    Drill(Drill),
}

/// The arguments of `redoubt archive drill`.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Drill {
    #[command(flatten)]
    pub(crate) archived: Archived,
    /// The directory in which the scratch server writes a temporary RDB file.
    #[arg(long, value_name = "DIR", default_value = ".")]
    pub(crate) dir: PathBuf,
    #[command(flatten)]
    pub(crate) scratch: Scratch,
}

/// The arguments that select an archive.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Archived {
    /// The archive's location: a directory, s3://bucket/path, gs://bucket/path or az://container/path.
    #[arg(value_name = "URL")]
    pub(crate) url: String,
    /// The journal.
    #[arg(long, default_value = "default", value_parser = JournalName::parse)]
    pub(crate) journal: JournalName,
    /// The cluster, if the location holds archives of several clusters.
    #[arg(long, value_name = "CLUSTER-ID")]
    pub(crate) cluster: Option<ClusterId>,
    /// The output format.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}
