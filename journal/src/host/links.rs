//! Tests the links between the voters. No entry passes between two followers, so a fault there would show only after the leader's loss.
//!
//! All journals have the same voters, so only the leader of `default` asks.

use super::Host;
use crate::raft::consensus::Consensus;
use futures_util::future::join_all;
use redoubt_env::blocking::lock;
use redoubt_types::limits::LINK_CHECK_EVERY;
use redoubt_types::warning::{Warning, broken_link};
use std::convert::Infallible;
use std::time::Duration;

/// The pause while a link fails. A link counts as broken after two failures in a row.
const RECHECK_AFTER: Duration = Duration::from_secs(1);

/// Keeps [`Host::broken_link`] up to date.
pub(crate) async fn run(host: &Host) -> Infallible {
    let mut last = None;
    loop {
        host.env
            .sleep(if last.is_some() {
                RECHECK_AFTER
            } else {
                LINK_CHECK_EVERY
            })
            .await;
        let found = match host.default.open_copy().map(|open| open.copy.consensus.clone()) {
            Ok(consensus) if consensus.leading_with_quorum().is_ok() => find_broken_link(&consensus).await,
            _ => None,
        };
        let confirmed = found.clone().filter(|_| last.is_some());
        let known = std::mem::replace(&mut *lock(&host.broken_link), confirmed.clone());
        if let Some(warning) = confirmed.filter(|_| known.is_none()) {
            tracing::warn!("{warning}");
        }
        last = found;
    }
}

async fn find_broken_link(consensus: &Consensus) -> Option<Warning> {
    let me = consensus.identity().node.get();
    let ask = |id: u64| async move {
        let unreached = match id == me {
            true => consensus.test_links(true).await.1,
            false => consensus.ask_can_lead(id, true).await?.unreached,
        };
        Some(unreached.into_iter().map(move |to| (id, to)))
    };
    let answers = join_all(consensus.working_voters().iter().map(|(id, _)| ask(*id))).await;
    // The verdict names a voter that does not work by itself.
    let working = consensus.working_voters();
    let peer = |id| working.iter().find(|(it, _)| *it == id).map(|(_, peer)| peer);
    let mut links = answers.into_iter().flatten().flatten();
    let (from, to) = links.find_map(|(from, to)| peer(from).zip(peer(to)))?;
    Some(broken_link(&format!("node {}", from.name), &to.name, &to.address))
}
