//! Polls the status of one journal, often enough to show a failover within a second.
//!
//! A request to a silent node takes 2 s to fail. Each node therefore has its own client, and no round waits for an earlier round. The
//! requests' deadline limits how many rounds overlap.

use super::answers::{self, Answer, Response};
use super::poller::Results;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_client::{Client, VitalsByNode};
use redoubt_env::Env;
use redoubt_types::{BootTime, JournalName};
use std::time::Duration;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// The nodes' latest responses, the time at which the leader was asked, and the nodes' latest vitals.
pub(super) type Status = (Vec<Response>, Option<BootTime>, VitalsByNode);

/// Polls for ever. `nodes` has one client for each of `endpoints`.
pub(super) async fn poll(
    env: Env,
    endpoints: Vec<String>,
    nodes: Vec<Client>,
    journal: JournalName,
    results: Results<Status>,
) {
    let mut latest = Vec::from_iter(nodes.iter().map(|_| None::<Answer>));
    let mut latest_vitals = VitalsByNode::new();
    let started = env.now();
    let (mut pending, mut next_round) = (FuturesUnordered::new(), started);
    loop {
        tokio::select! {
            biased;
            Some((index, answer, vitals)) = pending.next() => {
                let (known, answer): (&mut Option<Answer>, Answer) = (&mut latest[index], answer);
                if known.as_ref().is_none_or(|known| known.asked_at < answer.asked_at) {
                    *known = Some(answer);
                    latest_vitals.extend::<VitalsByNode>(vitals);
                    // In the first round, a node that answers a moment later than the leader must not look silent.
                    if latest.iter().all(Option::is_some) || env.now().since(started) >= ROUND_INTERVAL {
                        let combined = answers::combine(&endpoints, &latest, answers::leads);
                        results.send_replace(combined.map(|(responses, at)| (responses, at, latest_vitals.clone())));
                    }
                }
            }
            () = env.sleep_until(next_round) => {
                let asked_at = env.now();
                next_round = asked_at.plus(ROUND_INTERVAL);
                for (index, node) in nodes.iter().enumerate() {
                    pending.push(ask(index, node, &journal, asked_at));
                }
            }
        }
    }
}

async fn ask(
    index: usize,
    node: &Client,
    journal: &JournalName,
    asked_at: BootTime,
) -> (usize, Answer, VitalsByNode) {
    let (responses, vitals) = node.status_with_vitals(journal).await;
    (index, Answer { asked_at, responses }, vitals)
}
