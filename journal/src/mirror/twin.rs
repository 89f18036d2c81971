//! Keeps a region that is built again from serving an empty dataset beside the surviving one (R11).
//!
//! An unused journal has a *twin* if the other region's journal of that name has data, and was ever paired. Its cells then see it as joining.

use super::remote::Remote;
use crate::admission::Admission;
use crate::copy::JournalCopy;
use redoubt_client::{Client, WriterError};
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_types::{Offset, RegionStatus};
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_secs(1);

/// Asks the other region until the journal is used, or has no twin for certain. A silent region changes no earlier answer.
pub(super) async fn watch(copy: &JournalCopy, remote: &Remote) {
    let (env, link) = (copy.env(), &copy.consensus.link);
    let is_unused = |own: &Admission| own.lineage().is_none() || own.can_become_mirror();
    while !remote.endpoints.is_empty()
        && is_unused(&copy.state().admission)
        && !planted::on("r11_rebuilt_region_serves")
    {
        match is_twin(&remote.client_of(copy, None)).await {
            Some(true) => lock(link).has_twin = Some(true),
            Some(false) => break,
            None => _ = lock(link).has_twin.get_or_insert(false),
        }
        env.sleep(ASK_EVERY).await;
    }
    lock(link).has_twin = Some(false);
}

/// Only a quorum can rule a twin out, but one node is enough to show it.
async fn is_twin(other: &Client) -> Option<bool> {
    let has_data = |status: &RegionStatus| status.own.revision > 0 && status.own.tail > Offset::ZERO;
    match other.region(RegionStatus::SILENCE_MAX).await {
        Ok(reading) => Some(has_data(&reading.status)),
        Err(WriterError::Refused { .. }) => Some(false),
        Err(_) => {
            let mut statuses = other.status().await.into_iter().flat_map(|(_, status)| status);
            statuses
                .any(|it| it.vitals.region.as_ref().is_some_and(has_data))
                .then_some(true)
        }
    }
}
