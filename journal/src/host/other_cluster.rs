//! Finds a second cluster with a quorum beside this node's cluster, so that the verdict on either side shows it (H26).
//!
//! A recovered node keeps its node id. So the old cluster's leader lists it as a silent member, and calls it with `Meet` every few seconds.
//! Each side thus knows an address of the other, and asks there. A node sends nothing while all members answer and no such call arrives.

use super::Host;
use crate::copy::JournalCopy;
use crate::limits::MEMBERS_MAX;
use futures_util::future::join_all;
use redoubt_client::{Client, ClientConfig, TwoClusters};
use redoubt_env::blocking::lock;
use redoubt_env::planted;
use redoubt_proto::v1;
use redoubt_types::warning::Warning;
use redoubt_types::{BootTime, JournalName};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Mutex;
use std::time::Duration;

const LOOK_EVERY: Duration = Duration::from_secs(2);
/// The leader asks a member for its cluster after this silence.
const SILENT_AFTER: Duration = Duration::from_secs(2);
/// How long a node asks a caller for its cluster. This outlasts two pauses between a leader's calls.
const CALLER_KEPT_FOR: Duration = Duration::from_secs(12);

/// This node's knowledge of another cluster.
#[derive(Default)]
pub(crate) struct OtherCluster {
    /// The address and the last call of each node that called from another cluster, by its node id.
    callers: Mutex<BTreeMap<u64, (String, BootTime)>>,
    warning: Mutex<Option<Warning>>,
}

impl OtherCluster {
    /// Returns the warning for the status of every journal.
    pub(crate) fn warning(&self) -> Option<Warning> {
        lock(&self.warning).clone()
    }
}

impl Host {
    /// Remembers the caller of `Meet`, if another cluster lists this node as its member. `default` must be the copy that got the call.
    pub(crate) fn note_caller(&self, default: &JournalCopy, request: &v1::RaftMeetRequest) {
        let identity = default.identity();
        let (Some(envelope), Some(caller), Some(seed)) =
            (&request.envelope, &request.caller, &identity.cluster)
        else {
            return;
        };
        let mut callers = lock(&self.other_cluster.callers);
        let is_foreign =
            envelope.to_node == identity.node.get() && envelope.cluster_id != seed.cluster.to_string();
        if is_foreign && (callers.len() < MEMBERS_MAX || callers.contains_key(&caller.node_id)) {
            callers.insert(caller.node_id, (caller.address.clone(), self.env.now()));
        }
    }

    /// Returns the warning, if a silent member or a recent caller runs another cluster that has a quorum.
    async fn find_other_cluster(&self) -> Option<Warning> {
        let (own, mut suspects) = {
            let copy = &self.default.open_copy().ok()?.copy;
            let silent = copy.standings().into_iter();
            let silent = silent.filter(|member| member.heard.is_none_or(|ago| ago > SILENT_AFTER));
            let silent = BTreeMap::from_iter(silent.map(|member| (member.node.get(), member.peer.address)));
            (copy.consensus.public_cluster()?, silent)
        };
        {
            let mut callers = lock(&self.other_cluster.callers);
            callers.retain(|_, (_, at)| self.env.now().since(*at) < CALLER_KEPT_FOR);
            suspects.extend(
                callers
                    .iter()
                    .map(|(node, (address, _))| (*node, address.clone())),
            );
        }
        let ask = |(node, address): (u64, String)| async move {
            let config = ClientConfig {
                endpoints: vec![address.clone()],
                journal: JournalName::default(),
                cluster: None,
            };
            let found = Client::new(self.env.clone(), config)
                .describe_node(&address, true)
                .await
                .ok()?;
            // Another node id shows a stranger at that address.
            let is_other = found.confirmed && found.node.get() == node && !found.cluster.is_same_journal(own);
            is_other.then(|| {
                TwoClusters::warning(format!(
                    "this node belongs to cluster {own}. After a recovery, the node at {address} runs cluster {}, which has a quorum",
                    found.cluster
                ))
            })
        };
        join_all(suspects.into_iter().map(ask))
            .await
            .into_iter()
            .flatten()
            .next()
    }
}

/// Keeps the warning up to date.
pub(crate) async fn run(host: &Host) -> Infallible {
    loop {
        host.env.sleep(LOOK_EVERY).await;
        let found = host.find_other_cluster().await;
        let found = found.filter(|_| !planted::on("h26_nodes_ignore_a_second_cluster"));
        let mut warning = lock(&host.other_cluster.warning);
        if let Some(new) = found.as_ref().filter(|_| warning.is_none()) {
            tracing::warn!("{new}");
        }
        *warning = found;
    }
}
