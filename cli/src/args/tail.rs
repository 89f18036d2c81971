//! The arguments of `redoubt tail`.

use super::common::{Source, offset};
use crate::output::Output;
use crate::timestamp;
use redoubt_types::{JournalName, Offset, WallTime};
use std::ffi::OsString;

/// The flags of `redoubt tail`.
#[derive(Debug, clap::Args)]
pub(crate) struct Tail {
    #[command(flatten)]
    pub(crate) source: Source,
    /// Print only the commands that name exactly this key, and FLUSHALL, FLUSHDB and SWAPDB (can be repeated). A large command is
    /// shortened. A slot move's copies and deletions are left out. In JSON, each line also has keys, and a shard's line has shard.
    #[arg(long = "key", value_name = "KEY")]
    pub(crate) keys: Vec<OsString>,
    /// Follow the keys through all shards of this dataset, in time order. Only an archive has the history of removed shards.
    #[arg(long, value_name = "NAME", value_parser = JournalName::parse, requires = "keys", conflicts_with_all = ["journal", "from"])]
    pub(crate) dataset: Option<JournalName>,
    #[command(flatten)]
    pub(crate) window: Window,
    /// The output format.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}

/// The part of a journal that the user asks for.
#[derive(Clone, Copy, Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Window {
    /// Print from this offset on [default: the journal's beginning; with --follow its tail].
    #[arg(long, value_name = "OFFSET", value_parser = offset, conflicts_with = "since")]
    pub(crate) from: Option<Offset>,
    /// Print only commands captured at or after this time in UTC, such as 2026-11-23T09:00:00Z.
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse)]
    pub(crate) since: Option<WallTime>,
    /// Print only commands captured at or before this time, then exit.
    #[arg(long, value_name = "TIME", value_parser = timestamp::parse, conflicts_with = "follow")]
    pub(crate) until: Option<WallTime>,
    /// Keep printing new commands as they are written.
    #[arg(long)]
    pub(crate) follow: bool,
}
