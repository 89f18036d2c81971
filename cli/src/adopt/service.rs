//! Checks that a cell serves clients after an adoption. The journal's session record does not show that, because a proxy may die after it.

use crate::failure::Failure;
use crate::leader::{Leader, LeaderView};
use redoubt_client::Client;
use redoubt_env::Env;
use std::time::Duration;

/// A takeover may wait 30 s for its clock.
const TAKEOVER_TIMEOUT: Duration = Duration::from_secs(40);
/// How long the journal may have no writer, as during an election or a failover.
const NO_WRITER_MAX: Duration = Duration::from_secs(5);
const CHECK_EVERY: Duration = Duration::from_millis(100);

/// Waits until the journal's writer reports that it serves clients, and returns its name.
pub(super) async fn wait_for_serving_cell(env: &Env, client: &Client) -> Result<String, Failure> {
    let leader = Leader::with_clients(env, vec![client.clone()]);
    let (began, mut writer_seen) = (env.now(), env.now());
    let mut cause = "no cell holds the lease".to_owned();
    while env.now().since(began) < TAKEOVER_TIMEOUT && env.now().since(writer_seen) < NO_WRITER_MAX {
        if let Some(view) = leader.ask().await.filter(LeaderView::has_lease)
            && let Some(cell) = view.report_of(view.writer.holder)
        {
            match view.check_service(cell) {
                Ok(()) => return Ok(cell.name.clone()),
                Err(why) => {
                    (writer_seen, cause) = (env.now(), format!("{} took the lease, but {why}", cell.name))
                }
            }
        }
        env.sleep(CHECK_EVERY).await;
    }
    Err(Failure::unavailable(format!(
        "the server is adopted, but no cell serves clients: {cause}. Keep the journal, because it may hold acknowledged writes, and \
         follow the advice of `redoubt health --journal {}`",
        client.journal()
    )))
}
