//! Asks a journal's leader for the writer and the cells' reports, without waiting for a silent node.

use crate::args::Journal;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_client::{Cell, Client, Writer};
use redoubt_env::Env;
use redoubt_types::HolderId;
use redoubt_verdict::is_silent;

/// One answer of the leader, confirmed by a quorum.
pub(super) struct LeaderView {
    pub(super) address: Option<String>,
    pub(super) writer: Writer,
    /// The reports of the cells that are not silent.
    pub(super) cells: Vec<Cell>,
}

impl LeaderView {
    pub(super) fn report_of(&self, holder: Option<HolderId>) -> Option<&Cell> {
        self.cells.iter().find(|cell| Some(cell.holder) == holder)
    }
}

/// One client for each endpoint.
pub(super) struct Leader(Vec<Client>);

impl Leader {
    pub(super) fn new(env: &Env, journal: &Journal) -> Leader {
        let client = |endpoints: &[String]| {
            let mut journal = journal.clone();
            journal.endpoints = endpoints.to_vec().into();
            crate::connect::client(env, journal)
        };
        Leader(journal.endpoints.list.chunks(1).map(client).collect())
    }

    /// Returns `None` if no leader has a quorum.
    pub(super) async fn ask(&self) -> Option<LeaderView> {
        let mut pending = FuturesUnordered::from_iter(self.0.iter().map(Client::status));
        while let Some(responses) = pending.next().await {
            for status in responses.into_iter().flat_map(|(_, status)| status) {
                if let Some(journal) = status.description
                    && journal.confirmed
                    && status.role == "leader"
                {
                    let cells = status.cells.into_iter().filter(|(_, age)| !is_silent(*age));
                    return Some(LeaderView {
                        address: journal.leader,
                        writer: journal.writer,
                        cells: cells.map(|(cell, _)| cell).collect(),
                    });
                }
            }
        }
        None
    }
}
