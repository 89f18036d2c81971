//! Asks the leader which standbys could take over.

use crate::session::context::CellContext;
use redoubt_client::Cell;
use std::time::Duration;

/// If a cell's last report is older than this limit, the cell may be dead. The same holds for the last observation of a server.
pub(crate) const REPORT_AGE_MAX: Duration = Duration::from_millis(2500);

/// Returns the leader's report of this cell, and its reports of the other cells that could take over now.
pub(crate) async fn fit_standbys(context: &CellContext) -> Option<(Cell, Vec<Cell>)> {
    let (client, holder) = (&context.client, context.holder);
    let statuses = client.status().await.into_iter().flat_map(|(_, status)| status);
    // Only this journal's leader has the report of this proxy.
    statuses.rev().find_map(|status| {
        let (own, _) = status.cells.iter().find(|(cell, _)| cell.holder == holder)?;
        let is_fit = |(cell, age): &&(Cell, Duration)| {
            cell.holder != holder && cell.unfit.is_empty() && *age < REPORT_AGE_MAX
        };
        let standbys = status.cells.iter().filter(is_fit);
        Some((own.clone(), standbys.map(|(cell, _)| cell.clone()).collect()))
    })
}
