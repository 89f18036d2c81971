//! Makes a standby fit again that has skipped a command before a repair.
//!
//! A server without `propagation-error-behavior panic-on-replicas` counts such commands, and its proxy never promotes it while that count is
//! not 0 (H17). A full sync does not reset the count. But if the count is the same before and after a full sync, the server has skipped
//! nothing of its present data. The replay then resets the count.

use crate::compact::candidates::Candidate;
use crate::compact::compactor::Compactor;
use crate::compact::error::CompactionError;
use crate::compact::inspect::{Inspection, Inspector, inspect};
use crate::config::{CATCH_UP_POLL_EVERY, LIVE_REPLICA_WAIT, RELOAD_DEADLINE};
use redoubt_env::simulation;

/// Gives `standby` a full sync, and resets its count unless it has skipped another command.
pub(super) async fn clear(compactor: &Compactor, standby: &Candidate) -> Result<(), CompactionError> {
    let Compactor { shared, config, .. } = compactor;
    let (env, link) = (&shared.env, standby.own_links.first().unwrap_or(&standby.address));
    let skips = |state: Inspection| (state.identity.run_id, state.identity.unexpected_error_replies);
    let _turn = compactor.turn.lock().await;
    let before @ (_, count) = skips(inspect(shared, config, standby).await?);
    if count == Some(0) {
        return Ok(());
    }
    tracing::info!("{standby} gets a full sync, because it has skipped a command before a repair");
    shared.reload(link);
    let (until, mut linked_at) = (env.now().plus(RELOAD_DEADLINE), env.now());
    while !shared.registry().is_reloaded(link) {
        if shared.registry().has_link(link) {
            linked_at = env.now();
        }
        if env.now() > until || env.now().since(linked_at) > LIVE_REPLICA_WAIT {
            return Err(CompactionError::Unreachable(format!(
                "{standby} has not finished its full sync"
            )));
        }
        env.sleep(CATCH_UP_POLL_EVERY).await;
    }
    let mut server = Inspector::connect(shared, config, standby).await?;
    if skips(server.inspect().await?) == before {
        simulation::reached("a standby's skipped commands are cleared");
        // The reset hides a command that the server has skipped since that inspection.
        if server.reset_skipped_commands().await? != count {
            shared.reload(link);
        }
    }
    Ok(())
}
