//! Announces a lapse (an expiry) of the lease to clients that only wait for messages (H30).
//!
//! After a lapse, the proxy holds back replies, but that protects only clients that send commands. A caching client, a subscriber and a
//! blocked client send no commands, so they would not notice that another cell acknowledges writes.
//!
//! The lease also lapses at each Raft election, and the proxy then renews the lease without a takeover. Clients must drop their caches even
//! in that case. Subscribers and blocked clients stay connected as long as a majority of the nodes reports that this session's epoch is the
//! current one. If another cell had taken over, those nodes would report the takeover.

use super::lease::Lease;
use crate::session::Session;
use crate::session::context::CellContext;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_types::Epoch;
use std::sync::Arc;
use tokio::sync::watch;

/// Announces each lapse of `lease` to the session's clients, for ever.
pub(crate) async fn run(context: Arc<CellContext>, session: Arc<Session>, lease: watch::Receiver<Lease>) {
    // The nodes may take one period to respond, and a lapse is announced again in each period.
    let (env, period) = (&context.env, context.config.lease_renew_every());
    let until = || lease.borrow().until();
    let mut confirmed_at = None;
    loop {
        let left = until().since(env.now());
        if left > period {
            env.sleep(left - period).await;
            continue;
        }
        // Ask the nodes before the lease lapses, so that an unresponsive node can't delay the announcement of the lapse.
        let wait = if left.is_zero() { period } else { left };
        let confirmation = env.timeout(wait, majority_confirms_epoch(&context, session.epoch));
        let (is_confirmed, ()) = tokio::join!(confirmation, env.sleep(wait));
        let now = env.now();
        if matches!(is_confirmed, Ok(true)) {
            confirmed_at = Some(now);
        }
        // If the lease was renewed shortly before its end, the nodes may have had too little time to respond. In that case their
        // previous confirmation still counts.
        let is_cut_off = confirmed_at.is_none_or(|at| now.since(at) >= period);
        if now >= until() {
            session.lapse.send_modify(|lapse| {
                lapse.at = Some(now);
                if is_cut_off {
                    lapse.cut_off_at = Some(now);
                }
            });
        }
    }
}

async fn majority_confirms_epoch(context: &CellContext, epoch: Epoch) -> bool {
    let endpoints = &context.config.endpoints;
    let ask = |node| context.client.describe_node(node, false);
    let mut responses: FuturesUnordered<_> = endpoints.iter().map(String::as_str).map(ask).collect();
    let mut confirmations = 0;
    while let Some(response) = responses.next().await {
        confirmations += usize::from(response.is_ok_and(|journal| journal.writer.epoch == Some(epoch)));
        if confirmations > endpoints.len() / 2 {
            return true;
        }
    }
    false
}
