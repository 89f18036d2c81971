//! Polls the status of one journal, often enough to show a failover within a second.
//!
//! A request to a silent node takes 2 s to fail. Each node therefore has its own client, and no round waits for an earlier round. The
//! requests' deadline limits how many rounds overlap.

use super::answers::{self, Answer};
use super::poller::Results;
use futures_util::FutureExt;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_client::{Client, Survey};
use redoubt_env::Env;
use redoubt_types::{BootTime, JournalName};
use std::time::Duration;

const ROUND_INTERVAL: Duration = Duration::from_millis(250);

/// The nodes' latest answers, and the time at which the leader was asked.
pub(super) type Status = (Survey, Option<BootTime>);

/// Polls for ever. `nodes` has one client for each of `endpoints`.
pub(super) async fn poll(
    env: Env,
    endpoints: Vec<String>,
    nodes: Vec<Client>,
    journal: JournalName,
    results: Results<Status>,
) {
    let mut latest = Vec::from_iter(nodes.iter().map(|_| None::<Answer>));
    let mut merged = Survey::default();
    let started = env.now();
    let (mut pending, mut next_round) = (FuturesUnordered::new(), started);
    loop {
        tokio::select! {
            biased;
            Some((index, asked_at, survey)) = pending.next() => {
                let (known, survey): (&mut Option<Answer>, Survey) = (&mut latest[index], survey);
                if known.as_ref().is_none_or(|known| known.asked_at < asked_at) {
                    *known = Some(Answer { asked_at, responses: survey.responses });
                    merged.unavailable.remove(&endpoints[index]);
                    merged.unavailable.extend(survey.unavailable);
                    // In the first round, a node that answers a moment later than the leader must not look silent.
                    if latest.iter().all(Option::is_some) || env.now().since(started) >= ROUND_INTERVAL {
                        let combined = answers::combine(&endpoints, &latest, answers::leads);
                        results.send_replace(combined.map(|(responses, at)| {
                            merged.responses = responses;
                            (merged.clone(), at)
                        }));
                    }
                }
            }
            () = env.sleep_until(next_round) => {
                let asked_at = env.now();
                next_round = asked_at.plus(ROUND_INTERVAL);
                for (index, node) in nodes.iter().enumerate() {
                    pending.push(node.survey(&journal).map(move |survey| (index, asked_at, survey)));
                }
            }
        }
    }
}
