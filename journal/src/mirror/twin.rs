//! Keeps a region that is built again from serving an empty dataset beside the surviving one (R11).
//!
//! An unused journal has a *twin* if the other region's journal of that name has data, and was ever paired.

use super::remote::Remote;
use crate::admission::Admission;
use crate::host::warnings::failing_loop;
use crate::raft::JournalCopy;
use redoubt_client::WriterError;
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_types::{Offset, RegionStatus};
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_secs(1);
pub(crate) const CAUSE: &str =
    "this journal is empty and takes no writer, because the other region has its data";
const REMEDY: &str = "In that region, run `redoubt mirror promote` if it is the mirror, then `redoubt mirror remove` and `redoubt mirror add`. \
                      An independent journal needs another name, or nodes without `--remote-endpoints`.";

/// Asks the other region until the journal is used, or has no twin for certain. A silent region changes no earlier answer.
pub(super) async fn watch(copy: &JournalCopy, remote: &Remote) {
    let (env, link) = (copy.env(), &copy.consensus.link);
    let is_unused = |own: &Admission| own.lineage().is_none() || own.can_become_mirror();
    let mut retry = env.retry();
    while !remote.endpoints.is_empty()
        && is_unused(&copy.state().admission)
        && !planted::on("r11_rebuilt_region_serves")
    {
        match remote
            .client_of(copy, None)
            .region(RegionStatus::SILENCE_MAX)
            .await
        {
            Ok(it) if it.status.own.revision > 0 && it.status.own.tail > Offset::ZERO => {
                lock(link).has_twin = Some(true);
                retry.failed(env.now(), failing_loop(copy.journal(), CAUSE, REMEDY));
            }
            Ok(_) | Err(WriterError::Refused { .. }) => break,
            Err(_) => _ = lock(link).has_twin.get_or_insert(false),
        }
        env.sleep(ASK_EVERY).await;
    }
    lock(link).has_twin = Some(false);
}
