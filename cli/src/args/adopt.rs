//! The arguments of `redoubt adopt`.

use super::common::{Journal, Running};
use std::num::NonZeroU64;
use std::path::PathBuf;

/// The flags of `redoubt adopt`.
#[derive(Debug, clap::Args)]
pub(crate) struct Adopt {
    #[command(flatten)]
    pub(crate) journal: Journal,
    #[command(flatten)]
    pub(crate) server: Running,
    /// The directory that buffers the server's data until the journal has it. It needs space for the RDB and for the writes made
    /// meanwhile.
    #[arg(long, value_name = "DIRECTORY", default_value = ".")]
    pub(crate) dir: PathBuf,
    /// The maximum rate at which the RDB is uploaded to the journal nodes, in bytes per second.
    #[arg(long, value_name = "N")]
    pub(crate) bytes_per_second: Option<NonZeroU64>,
}
