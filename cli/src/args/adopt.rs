//! The arguments of `redoubt adopt`.

use super::common::{Journal, Running, Scratch};
use std::num::NonZeroU64;
use std::path::PathBuf;

/// The flags of `redoubt adopt`.
#[derive(Debug, clap::Args)]
pub(crate) struct Adopt {
    #[command(flatten)]
    pub(crate) journal: Journal,
    #[command(flatten)]
    pub(crate) server: Running,
    #[command(flatten)]
    pub(crate) scratch: Scratch,
    /// The server's configuration file. It is needed only for the new names of renamed commands.
    #[arg(long, value_name = "FILE")]
    pub(crate) server_config: Option<PathBuf>,
    /// The directory that buffers the server's data until the journal has it. It needs space for the RDB and for the writes made
    /// meanwhile.
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// The maximum rate at which the RDB is uploaded to the journal nodes, in bytes per second.
    #[arg(long, value_name = "N")]
    pub(crate) bytes_per_second: Option<NonZeroU64>,
    /// Adopt without asking, even if the server lacks the memory for it and may evict keys or refuse writes.
    #[arg(long)]
    pub(crate) yes: bool,
    /// Change nothing. Say whether Sentinels can fail over, who still uses the server directly, and which step is next. Exit with 0 only
    /// if it is safe to hand over to another cell, and with 2 if that is unknown. Run this as root on the host of the server's proxy.
    #[arg(long, conflicts_with_all = ["dir", "bytes_per_second", "yes"])]
    pub(crate) check: bool,
}
