//! Sends the cluster clients of a mirror to the source's masters. Most libraries forget their seeds, and ask only the nodes that they know.

use super::ShardCell;
use super::topology::{array, endpoint, integer, port_of};
use crate::protocol::port_kind::PortKind;
use crate::protocol::reply::{Reply, bulk};
use futures_util::future::join_all;
use redoubt_client::Client;
use redoubt_env::net::host_of;
use redoubt_resp::request::RequestHead;
use redoubt_shards::{Slots, slot_of};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, ClusterId, RegionMaster};
use std::collections::BTreeMap;
use std::time::Duration;

const ASK_EVERY: Duration = Duration::from_millis(100);
/// How long a client waits until every shard has a master. A switch takes less time.
const WAIT_MAX: Duration = Duration::from_millis(1500);

/// The last answers of this region's leaders. All clients share them.
#[derive(Default)]
pub(super) struct Masters {
    journals: BTreeMap<ClusterId, Client>,
    valid_until: BootTime,
    shards: Vec<(Slots, Option<RegionMaster>)>,
}

impl ShardCell {
    /// Answers `CLUSTER SLOTS`, and redirects a command by its first argument. If that is not its key, the master redirects it again.
    pub(crate) async fn redirect_to_source(&self, head: &RequestHead, port: PortKind) -> Option<Reply> {
        let wants_slots = head.is(0, "CLUSTER") && head.is(1, "SLOTS");
        if head.arg_count == 1 || (head.is(0, "CLUSTER") && !wants_slots) {
            return None;
        }
        let (until, mut shards) = (self.env.now().plus(WAIT_MAX), self.masters().await);
        while shards.iter().any(|(_, master)| master.is_none()) && self.env.now() < until {
            self.env.sleep(ASK_EVERY).await;
            shards = self.masters().await;
        }
        let mut served = shards.iter().filter_map(|(slots, master)| {
            let master = master.as_ref()?;
            let has_tls = port == PortKind::Tls && !master.tls_address.is_empty();
            Some((
                slots,
                if has_tls {
                    &master.tls_address
                } else {
                    &master.address
                },
                master.run_id,
            ))
        });
        if !wants_slots {
            let slot = slot_of(head.arg(1));
            let (_, address, _) = served.find(|(slots, ..)| slots.contains(slot))?;
            return Some(Reply::Error(format!("MOVED {slot} {}", endpoint(address))));
        }
        let ranges = Vec::from_iter(served.flat_map(|(slots, address, id)| {
            let node = array([bulk(host_of(address)), integer(port_of(address)), bulk(id)]);
            slots
                .ranges()
                .map(move |range| array([integer(range.start), integer(range.end - 1), node.clone()]))
        }));
        (!ranges.is_empty()).then(|| array(ranges))
    }

    /// Returns each shard's slots, and its master in the other region. During a switch, this region's masters are about to stop.
    async fn masters(&self) -> Vec<(Slots, Option<RegionMaster>)> {
        let mut known = self.other_region.lock().await;
        if self.env.now() >= known.valid_until {
            let (map, mut requests) = (self.routes.borrow().map().clone(), Vec::new());
            for shard in map.shards.iter().filter(|shard| !shard.record.slots.is_empty()) {
                let connect = || self.client.of_journal(&shard.journal);
                let client = known.journals.entry(shard.cluster).or_insert_with(connect);
                let (client, slots) = (client.clone(), map.served_by(&shard.journal));
                requests.push(async move {
                    let master = client
                        .region(RPC_DEADLINE)
                        .await
                        .ok()
                        .and_then(|it| it.status.remote_source()?.master.clone());
                    (slots, master)
                });
            }
            known.shards = join_all(requests).await;
            known.valid_until = self.env.now().plus(ASK_EVERY);
        }
        known.shards.clone()
    }
}
