//! Checks that a cell serves clients after an adoption. The journal's session record does not show that, because a proxy may die after it.

use crate::failover::has_lease;
use crate::failure::Failure;
use redoubt_client::{Cell, Client, NodeStatus};
use redoubt_env::Env;
use redoubt_types::warning::Topic;
use std::time::Duration;

/// A takeover may wait 30 s for its clock.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(40);
/// How long the journal may have no writer, as during an election or a failover.
const NO_WRITER_MAX: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Waits until the journal's writer reports that it serves clients, and returns its name.
pub(super) async fn wait_for_serving_cell(env: &Env, client: &Client) -> Result<String, Failure> {
    let (began, mut writer_seen) = (env.now(), env.now());
    while env.now().since(began) < TAKEOVER_TIMEOUT && env.now().since(writer_seen) < NO_WRITER_MAX {
        let responses = client.status().await;
        match responses
            .iter()
            .flat_map(|(_, status)| status)
            .find_map(writers_report)
        {
            Some(cell) if serves(cell) => return Ok(cell.name.clone()),
            Some(_) => writer_seen = env.now(),
            None => {}
        }
        env.sleep(CHECK_EVERY).await;
    }
    Err(Failure::unavailable(format!(
        "the server is adopted, but no cell serves clients. Keep the journal, because it may hold acknowledged writes, and follow the \
         advice of `redoubt health --journal {}`",
        client.journal()
    )))
}

/// Returns the report of the cell that holds the lease. Only the leader has that report.
fn writers_report(status: &NodeStatus) -> Option<&Cell> {
    let journal = status
        .description
        .as_ref()
        .filter(|it| it.confirmed && has_lease(&it.writer))?;
    let mut cells = status.cells.iter().map(|(cell, _)| cell);
    cells.find(|cell| Some(cell.holder) == journal.writer.holder)
}

fn serves(cell: &Cell) -> bool {
    // An earlier release reports no `upstream`.
    let is_master = cell
        .upstream
        .as_ref()
        .map_or(cell.unfit.is_empty(), |server| server.is_master);
    is_master && cell.warning(Topic::Outage).is_none()
}
