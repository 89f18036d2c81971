//! The arguments of `redoubt restore` and `redoubt export`.

use super::common::{Scratch, Source, offset, server};
use super::login::Login;
use super::repair::Skipping;
use super::shard_data::ShardArchives;
use crate::timestamp;
use clap::ArgGroup;
use redoubt_replay::Moment;
use redoubt_replay::client_mode::{Endpoint, EndpointError};
use redoubt_types::{JournalName, Offset, Txid, WallTime};
use std::ffi::OsString;
use std::path::PathBuf;

/// The flags of `redoubt restore`.
#[derive(Debug, clap::Args)]
#[command(
    override_usage = "redoubt restore [OPTIONS] <--to-offset <OFFSET>|--to-txid <TXID>|--to-time <TIME>|--latest>\n       \
                            redoubt restore [OPTIONS] --saved <FILE> --into <URL>"
)]
#[command(group(
    ArgGroup::new("what").required(true).multiple(true).args(["to_offset", "to_txid", "to_time", "latest", "saved"])
))]
pub(crate) struct Restore {
    #[command(flatten)]
    pub(crate) source: Source,
    #[command(flatten)]
    pub(crate) to: To,
    /// Bring back the writes that the journal lacks, from the RDB file of a saved server, or from the data directory of a stopped node of
    /// the other cluster after a recovery. Keys that have changed since are kept and listed, unless you pass --replace. Name a moment only
    /// if the command asks for the point where the histories part.
    #[arg(long, value_name = "FILE", conflicts_with_all = ["rdb", "latest", "dataset", "keep", "with_settings"])]
    pub(crate) saved: Option<PathBuf>,
    /// Read all shards of this sharded dataset, each slot from its owner. It needs a URL in --into, and --to-time or --latest.
    #[arg(long, value_name = "NAME", value_parser = JournalName::parse, conflicts_with_all = ["journal", "rdb", "to_offset", "to_txid"])]
    pub(crate) dataset: Option<JournalName>,
    #[command(flatten)]
    pub(crate) archives: ShardArchives,
    /// The server to restore into. HOST:PORT names an empty, unused server that needs no password. It becomes equal to the journal at
    /// that moment. redis://[[user]:password@]HOST[:PORT] (or rediss:// for TLS) names a server that is in use, such as a proxy of the
    /// running cluster, or any node of a sharded dataset. The command writes to it as an ordinary client. It must hold no keys, unless you
    /// pass --keep, --replace or --only-key.
    #[arg(long, value_name = "HOST:PORT|URL", value_parser = destination, required_unless_present = "rdb", conflicts_with = "rdb")]
    pub(crate) into: Option<Destination>,
    /// The file, which must not exist.
    #[arg(long, value_name = "FILE")]
    pub(crate) rdb: Option<PathBuf>,
    #[command(flatten)]
    pub(crate) merge: Merge,
    #[command(flatten)]
    pub(crate) scratch: Scratch,
    #[command(flatten)]
    pub(crate) skipping: Skipping,
    #[command(flatten)]
    pub(crate) old_data: OldData,
}

/// The flags of `redoubt export`.
#[derive(Debug, clap::Args)]
pub(crate) struct Export {
    #[command(flatten)]
    pub(crate) source: Source,
    /// The format of the export.
    #[arg(long, value_enum, default_value = "rdb")]
    pub(crate) to: ExportFormat,
    /// The file or directory, which must not exist.
    #[arg(value_name = "PATH")]
    pub(crate) path: PathBuf,
    #[command(flatten)]
    pub(crate) scratch: Scratch,
    #[command(flatten)]
    pub(crate) skipping: Skipping,
    #[command(flatten)]
    pub(crate) old_data: OldData,
}

/// The consent of a command that builds a dataset from a source that may end too early.
#[derive(Clone, Copy, Debug, clap::Args)]
pub(crate) struct OldData {
    /// Also read a source that may lack writes up to the wanted moment: a mirror that lags, a fenced region, or a source that ends before
    /// --to-time.
    #[arg(long)]
    pub(crate) accept_old_data: bool,
}

/// A moment of the past.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(multiple = false)]
pub(crate) struct To {
    /// Up to this offset.
    #[arg(long, value_name = "OFFSET", value_parser = offset)]
    to_offset: Option<Offset>,
    /// Up to this transaction, as `redoubt tail` numbers them.
    #[arg(long, value_name = "TXID", value_parser = txid)]
    to_txid: Option<Txid>,
    /// Up to this time in UTC, such as 2026-11-23T09:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    pub(crate) to_time: Option<WallTime>,
    /// The newest state. Of several clusters in an archive, this takes the last one, but not the target's own.
    #[arg(long)]
    pub(crate) latest: bool,
}

impl To {
    /// Returns the moment that the flags name.
    pub(crate) fn moment(self) -> Moment {
        match (self.to_offset, self.to_txid, self.to_time) {
            (Some(offset), ..) => Moment::Offset(offset),
            (_, Some(txid), _) => Moment::Txid(txid),
            (.., Some(time)) => Moment::Time(time),
            (None, None, None) => Moment::Tail,
        }
    }
}

/// A server that a dataset is restored into.
#[derive(Clone, Debug)]
pub(crate) enum Destination {
    /// The `host:port` of an empty server. The restore gives it exactly the dataset that the journal had at the chosen moment.
    Empty(String),
    /// A server that is in use.
    InUse(Endpoint),
}

/// How a dataset of the past is restored into a server that is in use.
#[derive(Clone, Debug, Default, PartialEq, clap::Args)]
#[command(next_help_heading = "Into a server that is in use (--into redis://…)")]
pub(crate) struct Merge {
    /// Keep the server's existing keys, and restore only the keys that it lacks. Kept keys that differ are listed, and give exit code 1.
    #[arg(long, requires = "into", conflicts_with = "replace")]
    pub(crate) keep: bool,
    /// Overwrite existing keys that have the name of a restored key. All other keys stay.
    #[arg(long, requires = "into")]
    pub(crate) replace: bool,
    /// Restore only the keys of this database (can be repeated).
    #[arg(long, value_name = "N", requires = "into")]
    pub(crate) only_db: Vec<u32>,
    /// Restore only keys whose names begin with this prefix (can be repeated).
    #[arg(long, value_name = "PREFIX", requires = "into", value_parser = redoubt_replay::client_mode::parse_prefix)]
    pub(crate) only_prefix: Vec<String>,
    /// Restore only the key with exactly this name (can be repeated).
    #[arg(long, value_name = "KEY", conflicts_with = "rdb")]
    pub(crate) only_key: Vec<OsString>,
    /// Also restore the newest users and parameters that the journal keeps. With --keep, only users that the server lacks.
    #[arg(long, conflicts_with = "rdb")]
    pub(crate) with_settings: bool,
    /// Change nothing, and list each key that would be created, replaced or kept.
    #[arg(long, conflicts_with = "rdb")]
    pub(crate) dry_run: bool,
    #[command(flatten)]
    pub(crate) login: Login,
    /// The directory where the dataset is built before it is sent. It needs space for the RDB [default: the current directory].
    #[arg(long, value_name = "DIRECTORY", requires = "into")]
    pub(crate) dir: Option<PathBuf>,
}

/// The formats that a plain Redis loads.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub(crate) enum ExportFormat {
    /// One file.
    Rdb,
    /// A directory to use as the server's `appenddirname`.
    Aof,
}

fn txid(text: &str) -> Result<Txid, String> {
    let number = text.parse().ok().and_then(Txid::new);
    number.ok_or_else(|| format!("{text:?} is not a transaction number: write 1 or more"))
}

fn destination(text: &str) -> Result<Destination, String> {
    if text.contains("://") {
        text.parse()
            .map(Destination::InUse)
            .map_err(|e: EndpointError| e.to_string())
    } else {
        server(text).map(Destination::Empty)
    }
}
