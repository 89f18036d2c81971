//! Reads the other journal's state again and again.

use super::remote::{Remote, read};
use crate::copy::JournalCopy;
use crate::region_link::{Reading, Stream};
use redoubt_client::Client;
use redoubt_env::blocking::lock;
use redoubt_types::{ClusterId, RegionRole};
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

const EVERY: Duration = Duration::from_secs(1);
/// The interval of a mirror's leader. It adds to the lag, and to the pause of a switch.
const MIRROR_EVERY: Duration = Duration::from_millis(100);

pub(super) async fn run(
    copy: &JournalCopy,
    remote: &Remote,
    partner: ClusterId,
    readings: watch::Sender<Option<Arc<Reading>>>,
) -> Infallible {
    let (env, link, mut client) = (copy.env(), &copy.consensus.link, remote.client(copy, partner));
    let mut revisions = copy.consensus.machine.region_revision.subscribe();
    loop {
        let asked_at = env.now();
        let is_urgent = match read_and_compare(copy, &client).await.map(Arc::new) {
            Ok(reading) => {
                lock(link).record_answer(&copy.state().admission, reading.clone(), asked_at, env.now());
                let leader = reading.leader.clone();
                let is_new = readings
                    .send_replace(Some(reading))
                    .is_none_or(|last| last.leader != leader);
                // The verdict must not call a region silent that the other clients reach.
                if is_new && leader.is_some_and(|leader| !remote.endpoints.contains(&leader)) {
                    client = remote.client(copy, partner);
                }
                let role = copy.state().admission.region().role;
                !matches!(role, RegionRole::Source | RegionRole::Fenced) && copy.consensus.is_leader()
            }
            Err(why) => {
                // The verdict shows this failure as `remote_silent`.
                if lock(link).record_failure(&why) {
                    tracing::warn!("the other region does not answer: {why}");
                }
                false
            }
        };
        let next = asked_at.plus(if is_urgent { MIRROR_EVERY } else { EVERY });
        let _either = env.timeout(next.since(env.now()), revisions.changed()).await;
    }
}

/// Reads the other journal, and compares the mirror's stream with a later state of the source's.
async fn read_and_compare(copy: &JournalCopy, client: &Client) -> Result<Reading, String> {
    let before = Stream::of(&copy.state().admission);
    let mut reading = read(client, copy.consensus.cluster(), None).await?;
    let is_ahead_of_source =
        reading.leading_rank().is_some() && before.is_some_and(|own| reading.stream().lacks(&own));
    let is_behind_mirror = || reading.is_beyond(&copy.state().admission);
    // The mirror may have read from a node that has applied more than this one.
    reading.has_diverged = is_ahead_of_source
        || (copy.consensus.is_leader()
            && is_behind_mirror()
            && copy.confirm().await.is_ok()
            && is_behind_mirror());
    Ok(reading)
}
