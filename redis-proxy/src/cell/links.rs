//! Tests that this cell reaches every working voter. It sends its requests only to the leader, so another broken link would show only after
//! the leader's loss.

use redoubt_client::{CellResponse, Client, Member};
use redoubt_env::Env;
use redoubt_types::HolderId;
use redoubt_types::limits::LINK_CHECK_EVERY;
use redoubt_types::warning::broken_link;
use std::time::Duration;
use tokio::sync::watch;

const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// Runs for ever. `leader` has the leader's last response.
pub(crate) async fn run(
    env: Env,
    client: Client,
    holder: HolderId,
    mut leader: watch::Receiver<CellResponse>,
) {
    let (mut retry, mut pause) = (env.retry(), LINK_CHECK_EVERY);
    loop {
        env.sleep(pause).await;
        // The warning stays while the reports fail, because a link that drops large packets may still pass one of them.
        let answered = leader.wait_for(|response| response.tail.is_some()).await;
        let Ok(voters) = answered.map(|response| response.voters.clone()) else {
            return;
        };
        let unreached = client.unreached_voters(holder, &voters).await;
        // The verdict names a voter that has stopped meanwhile by itself.
        let may_work = |voter: &&Member| {
            let response = leader.borrow();
            response.tail.is_none() || response.voters.contains(voter)
        };
        match unreached.iter().find(may_work) {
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
