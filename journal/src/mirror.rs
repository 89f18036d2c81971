//! Runs a journal's part in a pair of regions. A journal without a partner runs `twin` before its first use, and `split` after a removal.
//!
//! Every node reads the other journal's state (`poll`), and remembers it (`region_link.rs`). The leader acts on those readings: it changes the role and
//! copies the writer and the settings (`steer`), copies the stream (`stream`), the bases (`bases`) and a shard's `slots`, and yields in a
//! switch (`switch`). If it is cut off, it asks its `peers`. `admin` checks an administrator's requests, `cells` compares both regions'
//! cells, `fork` compares their chains, `split` finds and ends two writers, and `status` reports the pair.
//!
//! No node writes across regions. A reading may be of any age, because each entry names the revision at which it was decided.

pub(crate) mod admin;
mod bases;
mod cells;
mod copier;
mod fork;
pub(crate) mod peers;
mod poll;
pub(crate) mod remote;
pub(crate) mod slots;
mod split;
pub(crate) mod status;
mod steer;
mod stream;
mod switch;
#[cfg(test)]
mod tests;
mod twin;

use crate::open_copy::OpenCopy;
use copier::{CHECK_EVERY, Copier, Readings};
use redoubt_env::blocking::lock;
use redoubt_types::RegionRole;
use remote::{Remote, on_heap};
use slots::OtherShards;
use std::convert::Infallible;
use std::future::pending;
use tokio::sync::watch;

/// Runs for as long as the copy is open.
pub(crate) async fn run(open: &OpenCopy, remote: &Remote, other_shards: OtherShards<'_>) -> Infallible {
    let copy = &open.copy;
    let mut revisions = copy.consensus.machine.region_revision.subscribe();
    let partner_now = || {
        let state = copy.state();
        let record = state.admission.region();
        (
            record.partner,
            record.partner.is_none().then_some(record.revision),
        )
    };
    let rank_now = || copy.state().admission.region().rank;
    loop {
        let partner = partner_now();
        lock(&copy.consensus.link).begin(remote.endpoints.join(","), copy.env().now());
        let paired = async {
            let (Some(partner), _) = partner else {
                tokio::join!(biased; on_heap(|| twin::watch(copy, remote)), on_heap(|| split::watch(copy, remote)));
                return pending().await;
            };
            let (sender, readings) = watch::channel(None);
            let (never, ..) = tokio::join!(
                on_heap(|| poll::run(copy, remote, partner, sender)),
                on_heap(|| act(open, remote, other_shards, readings)),
                on_heap(|| split::watch(copy, remote))
            );
            never
        };
        let changed = async {
            // GiveUp may lower the rank. An earlier reading with a higher rank must not undo that.
            let mut rank = rank_now();
            while partner_now() == partner && rank <= rank_now() {
                rank = rank_now();
                if revisions.changed().await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            biased;
            () = changed => {}
            never = paired => return never,
        }
    }
}

/// Runs the jobs of this node's role. They begin again whenever the record's revision or this node's leadership changes.
async fn act(
    open: &OpenCopy,
    remote: &Remote,
    other_shards: OtherShards<'_>,
    readings: Readings,
) -> Infallible {
    let copy = &*open.copy;
    let mut revisions = copy.consensus.machine.region_revision.subscribe();
    let term_now = || copy.consensus.leading().ok().map(|(_, term)| term);
    loop {
        revisions.mark_unchanged();
        let (term, record) = (term_now(), copy.state().admission.region().clone());
        let (role, readings) = (record.role, readings.clone());
        let copier = Copier {
            copy,
            remote,
            record,
            readings,
        };
        let jobs = async {
            if term.is_none() {
                bases::fetch_wanted(copy).await;
            }
            tracing::info!(%role, rank = copier.record.rank, "this node leads one journal of a pair of regions");
            tokio::select! {
                biased;
                never = steer::run(&copier) => never,
                never = peers::run(&copier) => never,
                never = switch::run(open, &copier), if role == RegionRole::Source => never,
                never = bases::run(&copier), if matches!(role, RegionRole::Joining | RegionRole::Mirror) => never,
                never = slots::run(&copier, other_shards), if role == RegionRole::Mirror => never,
                never = stream::run(&copier), if role == RegionRole::Mirror => never,
            }
        };
        let changed = async {
            while copy
                .env()
                .timeout(CHECK_EVERY, revisions.changed())
                .await
                .is_err()
                && term_now() == term
            {}
        };
        tokio::select! {
            biased;
            () = changed => {}
            never = jobs => return never,
        }
    }
}
