//! The arguments of `redoubt recover`.

use crate::output::Output;
use redoubt_client::parse_address;
use std::path::PathBuf;

/// What is left, and what becomes of it.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct Recover {
    /// The data directory of a node that is left, and those of others that are, to compare them. No node may run on them.
    #[arg(value_name = "DIRECTORY", required = true)]
    pub(crate) dirs: Vec<PathBuf>,
    /// Make the node of the first directory a new cluster of its own. What the lost nodes acknowledged without it is lost.
    #[arg(long)]
    pub(crate) force_new_cluster: bool,
    /// Where that node will listen [default: where it did].
    #[arg(long, value_name = "HOST:PORT", requires = "force_new_cluster", value_parser = parse_address)]
    pub(crate) address: Option<String>,
    /// Do it although more would be lost than has to be; without this, the command refuses, and says what.
    #[arg(long, requires = "force_new_cluster")]
    pub(crate) accept_loss: bool,
    /// How to print it.
    #[arg(long, value_enum, default_value = "table")]
    pub(crate) output: Output,
}
