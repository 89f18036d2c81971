//! Reads the slot records from all nodes. One node's copy of another shard's journal can be outdated for any length of time, for example
//! while that node is cut off from the journal's leader.

use super::live::{LiveShard, most_current};
use super::{Freshness, map_from};
use crate::client::Client;
use futures_util::stream::{FuturesUnordered, StreamExt};
use redoubt_env::planted;
use redoubt_proto::v1;
use redoubt_shards::SlotMap;
use redoubt_types::JournalName;
use redoubt_types::limits::{ROUND_PAUSE_MAX, RPC_DEADLINE};
use std::collections::BTreeMap;
use std::time::Duration;

/// A node waits a second for a shard's quorum, so an answer may take that long.
const LEADER_IS_LATE_AFTER: Duration = Duration::from_millis(1200);

/// The records of one node.
struct Copies {
    map: SlotMap,
    /// The journals that the node leads.
    led: Vec<String>,
    live: Vec<LiveShard>,
    /// The addresses of the other journals' leaders.
    other_leaders: Vec<String>,
}

impl Copies {
    fn leads(&self, journal: &JournalName) -> bool {
        self.led.iter().any(|name| name == journal.as_str())
    }
}

/// Returns the newest records, or `None` if no node leads `own`. Only leaders show which shards exist, because an outdated node may still
/// have a deleted shard.
fn newest<'a>(own: &JournalName, nodes: impl Iterator<Item = &'a Copies> + Clone) -> Option<SlotMap> {
    let mut map = nodes.clone().find(|node| node.leads(own))?.map.clone();
    if planted::on("routes_follow_one_node") {
        return Some(map);
    }
    let shards = || {
        let nodes = nodes.clone();
        nodes.flat_map(|node| node.map.shards.iter().map(move |shard| (node, shard)))
    };
    for (_, shard) in shards().filter(|(node, shard)| node.leads(&shard.journal)) {
        map.insert(shard.clone());
    }
    for (_, shard) in shards() {
        let known = map.shards.iter().find(|known| known.journal == shard.journal);
        if known.map_or(map.unavailable.contains(&shard.journal), |known| {
            known.cluster == shard.cluster
        }) {
            map.insert(shard.clone());
        }
    }
    Some(map)
}

impl Client {
    /// Follows the dataset's slot map for ever, with the present state of each shard whose journal has a leader. The map is `None` while
    /// this shard's journal has no leader. `on_answer` is called whenever a node answers or fails to, so about once a second for each node.
    pub async fn follow_shards(&self, mut on_answer: impl FnMut(Option<SlotMap>, Vec<LiveShard>)) {
        let poll = |node, known: Option<u64>| async move {
            let freshness = known.map_or(Freshness::Any, Freshness::ChangedFrom);
            let copies = self.list_copies(node, freshness).await;
            if copies.is_none() {
                self.inner.env.sleep(ROUND_PAUSE_MAX).await;
            }
            (node, copies)
        };
        let (mut polls, mut nodes) = (FuturesUnordered::new(), BTreeMap::new());
        loop {
            for node in polls.len()..self.inner.nodes.known_count() {
                polls.push(poll(node, None));
            }
            let Some((node, copies)) = polls.next().await else {
                return;
            };
            polls.push(poll(node, copies.as_ref().map(|it: &Copies| it.map.revisions())));
            nodes.insert(node, copies);
            let live = most_current(nodes.values().flatten().flat_map(|copies| &copies.live));
            if nodes.len() == polls.len()
                && let Some(Some(copies)) = nodes.get(&node)
            {
                self.learn_leaders(copies, &live);
            }
            on_answer(newest(self.journal(), nodes.values().flatten()), live);
        }
    }

    /// Adds the leaders that `copies` names to the known nodes, if no known node leads one of its shards. That shard's leader may have joined
    /// after this client has started.
    fn learn_leaders(&self, copies: &Copies, live: &[LiveShard]) {
        let mut shards = copies.map.shards.iter();
        if shards.any(|shard| live.iter().all(|led| led.journal != shard.journal)) {
            for address in &copies.other_leaders {
                self.inner.nodes.find_or_learn(address);
            }
        }
    }

    /// Asks all nodes for a confirmed map, once this journal's leader is late. A node that is cut off from the leader of `default` can't
    /// confirm which shards exist, but it can still lead this journal. Returns `None` at once if the request needs no such confirmation.
    pub(super) async fn confirmed_by_any_node(&self, freshness: Freshness<'_>) -> Option<SlotMap> {
        if !matches!(freshness, Freshness::AllConfirmed) || planted::on("one_node_confirms_the_slots") {
            return None;
        }
        self.inner.env.sleep(LEADER_IS_LATE_AFTER).await;
        // A node of another cluster would accept a request without the cluster's id.
        self.cluster()?;
        let nodes = 0..self.inner.nodes.known_count();
        let answers = FuturesUnordered::from_iter(nodes.map(|node| self.list_copies(node, freshness)));
        let copies = answers.filter_map(std::future::ready).next().await?;
        Some(copies.map)
    }

    /// Lets other nodes confirm the records that the first node could not confirm.
    pub(super) async fn confirm_elsewhere(&self, map: &mut SlotMap, freshness: Freshness<'_>) {
        let mut missing = match freshness {
            _ if planted::on("one_node_confirms_the_slots") => return,
            Freshness::Confirmed(journal) if map.record(journal).is_none() => vec![journal.clone()],
            Freshness::AllConfirmed => map.unavailable.clone(),
            _ => return,
        };
        let nodes = 0..self.inner.nodes.known_count();
        let mut answers = FuturesUnordered::from_iter(nodes.map(|node| self.list_copies(node, freshness)));
        while !missing.is_empty()
            && let Some(answer) = answers.next().await
        {
            for shard in answer.into_iter().flat_map(|copies| copies.map.shards) {
                if missing.contains(&shard.journal) {
                    missing.retain(|journal| *journal != shard.journal);
                    map.unavailable.retain(|journal| *journal != shard.journal);
                    map.insert(shard);
                }
            }
        }
    }

    async fn list_copies(&self, node: usize, freshness: Freshness<'_>) -> Option<Copies> {
        let nodes = &self.inner.nodes;
        let request = self.list_request(self.inner.cluster_id(), freshness);
        let mut service = nodes.shard_masters(node).ok()?;
        let response = nodes
            .call(RPC_DEADLINE, service.list_copies(request))
            .await
            .ok()?;
        let state_of = |name: &String| {
            let journal = JournalName::parse(name).ok()?;
            Some(match response.live.iter().find(|live| live.journal == *name) {
                Some(live) => LiveShard::from_wire(journal, live),
                None => LiveShard::unknown(journal),
            })
        };
        let live = response.led.iter().filter_map(state_of).collect();
        Some(Copies {
            map: accepted_map(response.listed?)?,
            led: response.led,
            live,
            other_leaders: response.other_leaders,
        })
    }
}

/// Returns `None` if the node has refused.
fn accepted_map(listed: v1::ListShardsResponse) -> Option<SlotMap> {
    map_from(Some(listed).filter(|listed| listed.refused.is_none())?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use redoubt_shards::{Shard, SlotRecord, shard_name};
    use redoubt_types::{ClusterId, Offset};

    /// Each shard is its number, its cluster and its revision.
    fn node(led: &[&str], shards: &[(u32, u8, u64)]) -> Copies {
        let shard = |&(number, cluster, revision): &(u32, u8, u64)| {
            let record = SlotRecord {
                revision,
                ..Default::default()
            };
            Shard {
                journal: shard_name("d", number).unwrap(),
                cluster: ClusterId::new([cluster; 16]),
                record,
                tail: Offset::ZERO,
            }
        };
        Copies {
            map: SlotMap {
                shards: shards.iter().map(shard).collect(),
                unavailable: Vec::new(),
            },
            led: led.iter().map(ToString::to_string).collect(),
            live: Vec::new(),
            other_leaders: Vec::new(),
        }
    }

    #[test]
    fn any_node_supplies_a_newer_record_and_only_a_leader_another_shard() {
        let own = shard_name("d", 1).unwrap();
        let nodes = [
            node(&[], &[(1, 1, 4), (2, 1, 9), (3, 1, 8), (5, 1, 7)]),
            node(&["d-1"], &[(1, 1, 5), (2, 1, 3), (3, 1, 6)]),
            node(&["d-3", "d-4"], &[(3, 2, 1), (4, 1, 2)]),
        ];
        let expected = node(&[], &[(1, 1, 5), (2, 1, 9), (3, 2, 1), (4, 1, 2)]);
        assert_eq!(newest(&own, nodes.iter()), Some(expected.map));
        assert_eq!(newest(&own, nodes[..1].iter()), None);
    }
}
