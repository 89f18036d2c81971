//! Reads the other journal's state again and again.

use super::remote::{Remote, read};
use super::{fork, split};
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
        let revision = copy.state().admission.region().revision;
        let is_urgent = match read_and_compare(copy, remote, &client).await.map(Arc::new) {
            Ok(reading) => {
                lock(link).record_answer(&copy.state().admission, reading.clone(), asked_at, env.now());
                let leader = reading.leader.clone();
                let is_new = readings
                    .send_replace(Some(reading.clone()))
                    .is_none_or(|last| last.leader != leader);
                // The verdict must not call a region silent that the other clients reach.
                if is_new && leader.is_some_and(|leader| !remote.endpoints.contains(&leader)) {
                    client = remote.client(copy, partner);
                }
                split::look_for_rival(copy, &client, &reading, revision).await;
                let role = copy.state().admission.region().role;
                // The source's verdict must not advise a rejoin that has been done.
                let awaits_rejoin = role == RegionRole::Source && reading.state.role == RegionRole::Fenced;
                let follows = !matches!(role, RegionRole::Source | RegionRole::Fenced);
                (awaits_rejoin || follows) && !reading.has_diverged && copy.consensus.is_leader()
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
pub(super) async fn read_and_compare(
    copy: &JournalCopy,
    remote: &Remote,
    client: &Client,
) -> Result<Reading, String> {
    let before = Stream::of(&copy.state().admission);
    let mut reading = read(client, copy.consensus.cluster(), None).await?;
    if redoubt_env::planted::on("r12_offsets_alone") {
        return Ok(reading);
    }
    let is_ahead_of_source = before.is_some_and(|own| reading.stream().lacks(&own));
    let is_known_to_mirror = reading.has_diverged && reading.state.partner.is_some();
    let is_behind_mirror = || reading.is_beyond(&copy.state().admission);
    // The mirror may have read from a node that has applied more than this one.
    reading.has_diverged = is_ahead_of_source
        || is_known_to_mirror
        || (copy.consensus.is_leader()
            && is_behind_mirror()
            && copy.confirm().await.is_ok()
            && is_behind_mirror())
        || fork::has_other_bytes(copy, remote, &reading).await;
    Ok(reading)
}
