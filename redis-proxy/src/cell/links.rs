//! Tests that this cell reaches every working voter. It sends its requests only to the leader, so another broken link would show only after
//! the leader's loss.

use redoubt_client::{CellResponse, Client};
use redoubt_env::Env;
use redoubt_types::HolderId;
use redoubt_types::limits::LINK_CHECK_EVERY;
use redoubt_types::warning::broken_link;
use std::time::Duration;
use tokio::sync::watch;

const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// Runs for ever. `leader` has the leader's last response.
pub(crate) async fn run(env: Env, client: Client, holder: HolderId, leader: watch::Receiver<CellResponse>) {
    let (mut retry, mut pause) = (env.retry(), LINK_CHECK_EVERY);
    loop {
        env.sleep(pause).await;
        let voters = leader.borrow().voters.clone();
        let unreached = client.unreached_voters(holder, &voters).await;
        // The verdict names a voter that has stopped meanwhile by itself.
        match unreached
            .iter()
            .find(|voter| leader.borrow().voters.contains(voter))
        {
            Some(voter) => {
                retry.failed(env.now(), broken_link("this cell", &voter.name, &voter.address));
                pause = RECHECK_AFTER;
            }
            None => {
                retry.succeeded();
                pause = LINK_CHECK_EVERY;
            }
        }
    }
}
