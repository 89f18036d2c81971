//! The arguments of `redoubt recover`.

use crate::output::Output;
use redoubt_client::parse_address;
use std::path::PathBuf;

/// The surviving directories, and what to do with them.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Recover {
    /// The data directory of a surviving node, followed by those of any other survivors to compare it with. No node may be running on them.
    #[arg(value_name = "DIRECTORY", required = true)]
    pub(crate) dirs: Vec<PathBuf>,
    /// Make the first directory's node a new cluster of one node. It lacks the writes that the lost nodes acknowledged without it.
    #[arg(long)]
    pub(crate) force_new_cluster: bool,
    /// The address that this node will listen on [default: where it listened before].
    #[arg(long, value_name = "HOST:PORT", requires = "force_new_cluster", value_parser = parse_address)]
    pub(crate) address: Option<String>,
    /// Continue even if more data would be lost than necessary. Without this flag the command refuses, and says what would be lost.
    #[arg(long, requires = "force_new_cluster")]
    pub(crate) accept_loss: bool,
    /// The output format.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}
