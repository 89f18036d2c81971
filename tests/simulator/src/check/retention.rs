//! Checks that a change of members takes no restorable moment away.

use crate::cluster::{Cluster, Node};
use crate::faults::CLOCK_JUMPS;
use crate::machine;
use crate::simulation::fail;
use futures_util::future::join_all;
use redoubt_types::{Base, Offset};
use std::time::Duration;

pub(crate) const COMPARED: &str = "a new member's history is compared";
/// The nodes' clocks differ a little, and they don't trim at the same moment.
const SLACK: Duration = Duration::from_secs(1);

/// Compares the `new` voter with the other members. It must restore every moment of the retention that all of them can restore.
pub(crate) async fn check_new_member(cluster: &Cluster, new: Node) {
    let (env, journal, retention) = (&cluster.env, cluster.journal(0), cluster.setup.retention);
    let others = journal.members.get().into_iter().filter(|node| *node != new);
    let list = |node| async move { journal.client_at(env, node).bases().await.ok() };
    let lists: Option<Vec<_>> = join_all([new].into_iter().chain(others).map(list))
        .await
        .into_iter()
        .collect();
    let is_excused = cluster.had_short_disk.get() || machine::counts().contains_key(CLOCK_JUMPS);
    let Some([own, others @ ..]) = lists.as_deref().filter(|_| !is_excused) else {
        return;
    };
    let start = |(bases, beginning): &(Vec<Base>, Offset)| match *beginning {
        Offset::ZERO => Some(Offset::ZERO),
        _ => bases.first().map(Base::at),
    };
    let (Some(oldest), Some(shortest)) = (
        own.0.first(),
        others
            .iter()
            .max_by_key(|list| start(list).unwrap_or(Offset::new(u64::MAX))),
    ) else {
        return;
    };
    let Some(shared) = start(shortest) else { return };
    let bytes = journal.record.lock().end().saturating_sub(shared.get())
        + shortest.0.iter().map(|base| base.bytes).sum::<u64>();
    if env.wall().since(oldest.captured) + SLACK < retention.age && 2 * bytes < retention.bytes {
        machine::count(COMPARED);
        if start(own) > Some(shared) {
            fail(&format!(
                "a change of members loses history: {} restores from offset {}, and the others from {shared}",
                new.name,
                oldest.at()
            ));
        }
    }
}
