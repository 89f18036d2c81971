//! The arguments of `redoubt archive`.

use crate::output::Output;
use clap::Subcommand;
use redoubt_types::{ClusterId, JournalName};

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
    /// Exit codes: 0 intact; 1 damaged; 2 some data could not be checked.
    Verify(Archived),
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
