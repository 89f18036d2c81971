//! The arguments of the subcommands of `redoubt shards` that read or write a whole dataset's keys.

use super::common::{Journal, Running, Scratch};
use super::repair::Skipping;
use super::restore::OldData;
use crate::{duration, timestamp};
use clap::Subcommand;
use redoubt_client::parse_address;
use redoubt_types::limits::JOURNALS_MAX;
use redoubt_types::{ClusterId, JournalName, WallTime};
use std::num::NonZeroU64;
use std::path::PathBuf;
use std::time::Duration;

#[derive(Debug, Subcommand)]
pub(crate) enum DataCommand {
    /// Write the keys of all shards to one RDB file, each key once.
    Export {
        #[command(flatten)]
        source: DatasetSource,
        /// The file, which must not exist.
        #[arg(value_name = "FILE")]
        path: PathBuf,
        /// The dataset's nodes: HOST:PORT,HOST:PORT,…
        #[arg(long, env = "REDOUBT_ENDPOINTS", value_name = "HOST:PORT,…", value_delimiter = ',', required_unless_present = "archive", value_parser = parse_address)]
        endpoints: Vec<String>,
        /// Refuse any cluster of nodes except this one.
        #[arg(long, value_name = "CLUSTER-ID", conflicts_with = "archive")]
        cluster: Option<ClusterId>,
    },
    /// Create a new dataset with the keys, functions and users of another. Start its cells afterwards.
    ///
    /// If the command is interrupted, run it again with the same --to-time. If the new dataset's cells already serve, use `redoubt restore
    /// --dataset` instead.
    Restore {
        #[command(flatten)]
        source: DatasetSource,
        #[command(flatten)]
        target: NewDataset,
        #[command(flatten)]
        nodes: Journal,
    },
    /// Start a new dataset from a running Redis Cluster, which keeps serving. Each master becomes a shard.
    ///
    /// The command exits once a proxy serves each master. If it is interrupted, run it again to resume.
    Adopt {
        #[command(flatten)]
        adoption: ClusterAdoption,
        #[command(flatten)]
        nodes: Journal,
    },
}

/// The dataset and the moment to read.
#[derive(Debug, clap::Args)]
pub(crate) struct DatasetSource {
    /// The dataset to read.
    #[arg(value_name = "NAME", value_parser = JournalName::parse)]
    pub(crate) name: JournalName,
    /// Read each shard up to this time in UTC, such as 2026-11-23T09:00:00Z [default: up to its tail].
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    pub(crate) to_time: Option<WallTime>,
    /// Read this archive instead of the nodes: a directory, s3://bucket/path, gs://bucket/path or az://container/path.
    #[arg(long, value_name = "URL")]
    pub(crate) archive: Option<String>,
    #[command(flatten)]
    pub(crate) archives: ShardArchives,
    #[command(flatten)]
    pub(crate) scratch: Scratch,
    #[command(flatten)]
    pub(crate) skipping: Skipping,
    #[command(flatten)]
    pub(crate) old_data: OldData,
}

/// Which of the shards' archives are accepted.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ShardArchives {
    /// Ignore the archived journal with this cluster id (can be repeated).
    #[arg(long, value_name = "CLUSTER-ID", value_delimiter = ',', requires = "archive")]
    pub(crate) skip: Vec<ClusterId>,
    /// Refuse an archive in which some slots end this much earlier than the others. The default allows one upload interval.
    #[arg(long, value_name = "DURATION", default_value = "90s", value_parser = duration::parse)]
    pub(crate) lag_max: Duration,
}

/// The dataset that a restore creates.
#[derive(Debug, clap::Args)]
pub(crate) struct NewDataset {
    /// The new dataset's name.
    #[arg(long, value_name = "NAME", value_parser = JournalName::parse)]
    pub(crate) into: JournalName,
    /// Divide the slots evenly among this many shards [default: as they were divided at that moment].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=JOURNALS_MAX as i64))]
    pub(crate) shards: Option<u32>,
    /// The directory where the shards' RDB files are built.
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    pub(crate) dir: PathBuf,
}

/// The cluster to adopt.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterAdoption {
    /// The new dataset's name.
    #[arg(value_name = "NAME", value_parser = JournalName::parse)]
    pub(crate) name: JournalName,
    #[command(flatten)]
    pub(crate) server: Running,
    #[command(flatten)]
    pub(crate) scratch: Scratch,
    /// A master's configuration file. It is needed only for the new names of renamed commands.
    #[arg(long, value_name = "FILE")]
    pub(crate) server_config: Option<PathBuf>,
    /// Only check the cluster, and show which shard each master would become.
    #[arg(long)]
    pub(crate) dry_run: bool,
    /// Adopt without asking, even if a master lacks the memory for it and may evict keys or refuse writes.
    #[arg(long)]
    pub(crate) yes: bool,
    /// The directory that buffers the data of all masters until the journals have it.
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// The maximum rate at which each master's RDB is uploaded to the journal nodes, in bytes per second.
    #[arg(long, value_name = "N")]
    pub(crate) bytes_per_second: Option<NonZeroU64>,
}
