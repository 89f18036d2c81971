//! The flags of `redoubt health`.

use super::common::{Endpoints, Journal};
use redoubt_types::JournalName;

/// The journals to judge, and their needs.
#[derive(Clone, Debug, clap::Args)]
#[group(skip)]
pub(crate) struct Health {
    #[command(flatten)]
    pub(crate) endpoints: Endpoints,
    /// Only this journal [default: all journals].
    #[arg(long, value_parser = JournalName::parse)]
    pub(crate) journal: Option<JournalName>,
    /// The number of standbys that each journal needs. Use 0 if you run a single cell on purpose. An instance of the operator needs its declared number instead.
    #[arg(long, value_name = "N", default_value_t = redoubt_verdict::STANDBYS_MIN)]
    pub(crate) standbys: usize,
}

impl Health {
    /// Selects the nodes, whatever their cluster.
    pub(crate) fn nodes(&self) -> Journal {
        Journal::default_at(self.endpoints.clone(), None)
    }
}
