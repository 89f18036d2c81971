//! The subcommands of `redoubt shards` that read or write a whole dataset's keys.

mod adopt;
mod restore;
mod stock_cluster;

use crate::args::{Journal, Running, Scratch};
use crate::failure::Failure;
use crate::{duration, timestamp};
use clap::Subcommand;
use redoubt_client::{Client, parse_address};
use redoubt_env::Env;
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
    /// If the command is interrupted, run it again with the same --to-time.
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
    name: JournalName,
    /// Read each shard up to this time in UTC, such as 2026-11-23T09:00:00Z [default: up to its tail].
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    to_time: Option<WallTime>,
    /// Read this archive instead of the nodes: a directory, s3://bucket/path, gs://bucket/path or az://container/path.
    #[arg(long, value_name = "URL")]
    archive: Option<String>,
    /// Ignore the archived journal with this cluster id (can be repeated).
    #[arg(long, value_name = "CLUSTER-ID", value_delimiter = ',', requires = "archive")]
    skip: Vec<ClusterId>,
    /// Refuse an archive in which some slots end this much earlier than the others.
    #[arg(long, value_name = "DURATION", default_value = "10m", value_parser = duration::parse)]
    lag_max: Duration,
    #[command(flatten)]
    scratch: Scratch,
}

/// The dataset that a restore creates.
#[derive(Debug, clap::Args)]
pub(crate) struct NewDataset {
    /// The new dataset's name.
    #[arg(long, value_name = "NAME", value_parser = JournalName::parse)]
    into: JournalName,
    /// Divide the slots evenly among this many shards [default: as they were divided at that moment].
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=JOURNALS_MAX as i64))]
    shards: Option<u32>,
    /// The directory where the shards' RDB files are built.
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    dir: PathBuf,
}

/// The cluster to adopt.
#[derive(Debug, clap::Args)]
pub(crate) struct ClusterAdoption {
    /// The new dataset's name.
    #[arg(value_name = "NAME", value_parser = JournalName::parse)]
    name: JournalName,
    #[command(flatten)]
    server: Running,
    /// Only check the cluster, and show which shard each master would become.
    #[arg(long)]
    dry_run: bool,
    /// The directory that buffers the data of all masters until the journals have it.
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    dir: PathBuf,
    /// The maximum rate at which each master's RDB is uploaded to the journal nodes, in bytes per second.
    #[arg(long, value_name = "N")]
    bytes_per_second: Option<NonZeroU64>,
}

pub(super) async fn run(env: &Env, command: DataCommand) -> Result<(), Failure> {
    let run = async {
        match command {
            DataCommand::Export {
                source,
                path,
                endpoints,
                cluster,
            } => {
                let nodes = crate::client(
                    env,
                    Journal {
                        endpoints,
                        journal: JournalName::default(),
                        cluster,
                    },
                );
                restore::export(env, &nodes, &source, &path).await
            }
            DataCommand::Restore {
                source,
                target,
                nodes,
            } => restore::into_new_dataset(env, &connect(env, nodes).await?, &source, &target).await,
            DataCommand::Adopt { adoption, nodes } => {
                adopt::run(env, &connect(env, nodes).await?, &adoption).await
            }
        }
    };
    tokio::select! {
        biased;
        // Dropping the other future removes a restore's temporary files.
        _ = tokio::signal::ctrl_c() => Err(Failure::killed("interrupted; run the same command again before you use its result")),
        result = Box::pin(run) => result,
    }
}

async fn connect(env: &Env, nodes: Journal) -> Result<Client, Failure> {
    Ok(crate::client(
        env,
        crate::journal::default_journal_of(env, nodes).await?,
    ))
}
