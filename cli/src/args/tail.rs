//! The arguments of `redoubt tail`.

use super::common::{Source, offset};
use crate::output::Output;
use crate::timestamp;
use redoubt_types::{Offset, WallTime};

/// The flags of `redoubt tail`.
#[derive(Debug, clap::Args)]
pub(crate) struct Tail {
    #[command(flatten)]
    pub(crate) source: Source,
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
    /// The output format.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}
