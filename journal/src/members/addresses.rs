//! Tracks the members' addresses. A member is known by its identity, so it stays the same member when its address changes.
//!
//! Suppose journal-2 restarts with another `--listen`. Its peers would keep calling the old address, and journal-2 would wait for ever for
//! their calls. So journal-2 calls each peer (`Meet`) with its identity and its new address:
//!
//! 1. The peer calls back at the new address, and accepts that address only if the same process answers there.
//! 2. The peer also calls the old address. If another process answers there under the same identity, the data directory was copied. Two
//!    processes with one identity could vote twice, and so elect two leaders (H5, H6). The peer reports the duplicate, and the caller
//!    exits. A node makes its first call before its first election, so the caller exits before it becomes a candidate.
//! 3. From then on the peer uses the new address. Every request except `Meet` must name the id of the node that should receive it. So a
//!    wrong address costs time but never produces a vote.
//! 4. The leader writes the new address into the membership, so that nodes that got no call learn it too. The moved member stops calling
//!    once its own log has that entry.
//!
//! A node's directory may also be copied while the node is paused. When the original node resumes, its address has not changed, but it must
//! still learn of the copy. The peers report the copy when the original node calls them. If the original node is a follower, it makes that
//! call because it no longer hears from a leader. If the original node is a leader, it makes that call periodically anyway.
//!
//! A member that finds no leader also calls `Meet`, to ask the others for all addresses. If all members moved at once, none can find
//! another, so `--peers` must supply a first address.

use crate::config::NodeConfig;
use crate::proposal::Proposer;
use crate::raft::address_table::LOST_AFTER;
use crate::raft::consensus::{Consensus, Raft};
use crate::raft::transport::connections::Peers;
use crate::raft::transport::envelope::{call_within, envelope};
use crate::raft::types::{Peer, StoredMembership};
use futures_util::future::join_all;
use openraft::ChangeMembers;
use openraft::async_runtime::WatchReceiver;
use redoubt_env::Env;
use redoubt_proto::v1;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, ClusterId, NodeId};
use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;
use tokio::sync::watch;

/// How often a leader asks the others whether another process has its identity.
const DUPLICATE_CHECK_EVERY: Duration = Duration::from_secs(5);
/// A leader finishes a half-done membership change once this many successive checks have seen it. The leader then assumes that the change
/// was abandoned.
const FINISH_CHANGE_AFTER_CHECKS: u32 = 10;
/// The deadline of the call that verifies an address.
const CALL_BACK_DEADLINE: Duration = Duration::from_millis(1000);
/// If a call to an address gets no response for this long, the address counts as *silent*: a paused process may be there. A refused
/// connection does not count as silence.
const SILENT_AFTER: Duration = Duration::from_millis(900);
/// The deadline of `Meet`. The other side calls two addresses before it responds.
const MEET_DEADLINE: Duration = RPC_DEADLINE.saturating_add(CALL_BACK_DEADLINE);
/// The identity that this process presents in its calls.
#[derive(Clone)]
pub(crate) struct Caller {
    pub(crate) env: Env,
    pub(crate) cluster: ClusterId,
    pub(crate) me: NodeId,
    pub(crate) name: String,
    pub(crate) address: String,
    /// A random number that identifies this process. Two processes that claim the same node identity have different numbers.
    pub(crate) process_nonce: u64,
}

/// A response to `Meet`: the responder and the members that it knows.
pub(crate) struct MeetResponse {
    pub(crate) from: v1::Member,
    process_nonce: u64,
    pub(crate) members: Vec<v1::Member>,
    /// Whether the responder's membership lacks the caller.
    caller_is_unknown: bool,
    /// The reason why the caller's address was refused.
    refused: Option<String>,
    /// Whether another running process has the caller's identity.
    is_duplicate: bool,
}

/// The reason why a caller's address is refused.
struct AddressRefusal {
    why: String,
    /// Another process has the same identity.
    is_duplicate: bool,
}

impl Caller {
    fn as_member(&self) -> v1::Member {
        Peer::new(&self.name, &self.address).to_wire(self.me.get())
    }

    /// Calls the node `to` at `address`. If `to` is `None`, any node of the cluster may respond. With `announces_address`, the call also
    /// announces this node's address.
    ///
    /// # Errors
    /// When the wanted node does not respond there.
    pub(crate) async fn call(
        &self,
        peers: &Peers,
        to: Option<u64>,
        address: &str,
        announces_address: bool,
    ) -> Result<MeetResponse, String> {
        let request = v1::RaftMeetRequest {
            envelope: Some(envelope(self.cluster, self.me, to.unwrap_or(0))),
            caller: announces_address.then(|| self.as_member()),
            life: self.process_nonce,
        };
        let deadline = if announces_address {
            MEET_DEADLINE
        } else {
            CALL_BACK_DEADLINE
        };
        let mut client = peers.shared_client(address);
        let response = call_within(&self.env, deadline, client.meet(request)).await?;
        let response = response.into_inner();
        let from = response
            .from
            .filter(|from| to.is_none_or(|to| from.node_id == to));
        match (from, response.refused) {
            (Some(from), refused) => Ok(MeetResponse {
                from,
                process_nonce: response.life,
                members: response.members,
                caller_is_unknown: response.stranger,
                refused,
                is_duplicate: response.twin,
            }),
            (None, refused) => {
                Err(refused.unwrap_or_else(|| "a different node answers at that address".to_owned()))
            }
        }
    }

    /// Builds this node's response to a call. `members` are the members that it knows, with their current addresses.
    pub(crate) fn build_response(
        &self,
        members: Vec<v1::Member>,
        caller_is_unknown: bool,
    ) -> v1::RaftMeetResponse {
        v1::RaftMeetResponse {
            from: Some(self.as_member()),
            life: self.process_nonce,
            members,
            stranger: caller_is_unknown,
            ..Default::default()
        }
    }

    /// Verifies the new address of member `member`, whose known address is `old_address`. Returns whether `old_address` was silent, which
    /// means that a paused process may still be there.
    ///
    /// # Errors
    /// When the new address is unreachable, or another process has the same identity.
    async fn verify(
        &self,
        peers: &Peers,
        member: &v1::Member,
        process_nonce: u64,
        old_address: &str,
    ) -> Result<bool, AddressRefusal> {
        let (name, address) = (&member.name, &member.address);
        let at_new_address = self.call(peers, Some(member.node_id), address, false);
        let at_old_address = async {
            let call = self.call(peers, Some(member.node_id), old_address, false);
            match old_address == address {
                true => Ok(None),
                false => self.env.timeout(SILENT_AFTER, call).await.map(Result::ok),
            }
        };
        let (at_new_address, at_old_address) = tokio::join!(at_new_address, at_old_address);
        let (is_silent, at_old_address) = (at_old_address.is_err(), at_old_address.ok().flatten());
        let is_other = |met: &&MeetResponse| met.process_nonce != process_nonce;
        let other = at_new_address.iter().find(is_other).map(|_| address.as_str());
        let other = other.or_else(|| at_old_address.as_ref().filter(is_other).map(|_| old_address));
        if let Some(at) = other
            && !redoubt_env::planted::on("h06_copied_directory")
        {
            let why = format!(
                "a second node runs as {name}, at {at}: one of the two has a copy of the other's data directory. Stop \
                     the copy, and start it on an empty directory"
            );
            return Err(AddressRefusal {
                why,
                is_duplicate: true,
            });
        }
        at_new_address.map(|_| is_silent).map_err(|why| AddressRefusal {
            why: format!("{name} can't be reached at {address}: {why}"),
            is_duplicate: false,
        })
    }
}

/// The state that a node keeps between its periodic address checks.
#[derive(Default)]
pub(crate) struct ProbeHistory {
    /// When the checks began.
    since: BootTime,
    /// When the node, as leader, last asked whether another process has its identity.
    last_duplicate_check: Option<BootTime>,
    /// The number of successive checks that saw a half-done membership change.
    unfinished_change_checks: u32,
    /// The last logged message.
    last_logged: Option<String>,
}

impl ProbeHistory {
    pub(crate) fn new(since: BootTime) -> Self {
        ProbeHistory {
            since,
            ..ProbeHistory::default()
        }
    }

    /// Logs `text` unless it repeats the last message.
    fn log_warning(&mut self, text: String) {
        if self.last_logged.as_ref() != Some(&text) {
            tracing::warn!("{text}");
            self.last_logged = Some(text);
        }
    }
}

/// Announces this node's address, verifies the addresses of the others, and writes changes into the membership.
pub(crate) struct AddressKeeper {
    pub(crate) env: Env,
    pub(crate) config: Arc<NodeConfig>,
    pub(crate) consensus: Arc<Consensus>,
    pub(crate) proposer: Arc<Proposer>,
    /// The reason why this process must stop acting as the node.
    pub(crate) ends: watch::Sender<Option<String>>,
}

impl AddressKeeper {
    /// Returns this node's identity for calls, or `None` before bootstrap.
    fn caller(&self) -> Option<Caller> {
        let identity = self.consensus.identity();
        Some(Caller {
            env: self.env.clone(),
            cluster: identity.cluster.as_ref()?.cluster,
            me: identity.node,
            name: identity.name.clone(),
            address: self.config.address.clone(),
            process_nonce: self.consensus.process_nonce,
        })
    }

    pub(crate) async fn check_addresses(&self, history: &mut ProbeHistory) {
        let (Ok(raft), Some(caller)) = (self.consensus.raft(), self.caller()) else {
            return;
        };
        let me = caller.me.get();
        let (stored, committed, leader) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let committed =
                metrics.committed_membership_config.log_id() == metrics.membership_config.log_id();
            let stored = metrics.membership_config.clone();
            (stored, committed, metrics.current_leader)
        };
        let membership = stored.membership();
        let now = self.env.now();
        // The leader in openraft's metrics is the last one that this node voted for, even if that leader no longer reaches this node. So
        // use the time of the last contact instead.
        let last_leader_contact = {
            let mut table = self.consensus.addresses();
            table.apply_membership(membership);
            table.leader_contact_at().unwrap_or(history.since)
        };
        let is_lost = now.since(last_leader_contact) >= LOST_AFTER;
        let listed = membership.get_node(&me);
        let moved = listed.is_some_and(|peer| peer.address != caller.address);
        if leader == Some(me) {
            if moved {
                self.consensus.addresses().record_address(me, &caller.address);
            }
            let is_due = history
                .last_duplicate_check
                .is_none_or(|at| now.since(at) >= DUPLICATE_CHECK_EVERY);
            let ask = async {
                if is_due {
                    self.is_reachable_by_peer(&caller).await;
                }
            };
            if is_due {
                history.last_duplicate_check = Some(now);
            }
            let (led, ()) = tokio::join!(self.update_membership(&raft, &stored, committed, history), ask);
            if let Err(why) = led {
                let text = format!("can't update the cluster's list of members yet: {why}");
                history.log_warning(text);
            }
        } else if moved || is_lost {
            self.announce_address(&caller, moved, history).await;
        } else {
            history.last_logged = None;
        }
    }

    /// Writes changed addresses into the membership, and finishes an interrupted membership change. Only the leader calls this.
    async fn update_membership(
        &self,
        raft: &Raft,
        stored: &StoredMembership,
        committed: bool,
        history: &mut ProbeHistory,
    ) -> Result<(), String> {
        let configs = stored.membership().get_joint_config();
        if configs.len() > 1 {
            history.unfinished_change_checks += 1;
            if !committed || history.unfinished_change_checks < FINISH_CHANGE_AFTER_CHECKS {
                return Ok(());
            }
            history.unfinished_change_checks = 0;
            tracing::info!("finishing an interrupted change of members");
            let voters = configs.last().cloned().unwrap_or_default();
            let written = self.proposer.write_members(raft, stored, voters, false).await;
            return written.map_err(|e| e.to_string());
        }
        history.unfinished_change_checks = 0;
        let mut moved = self.consensus.addresses().moved_members();
        if !committed || moved.is_empty() {
            return Ok(());
        }
        // An address learned from others may be outdated, so write it only if the member responds there.
        let caller = self.caller().ok_or("this node belongs to no cluster")?;
        let me = caller.me.get();
        let (caller, peers) = (&caller, &self.consensus.peers);
        let checks = moved.iter().map(|(id, peer)| async move {
            let is_reachable = match *id == me {
                true => self.is_reachable_by_peer(caller).await,
                false => caller.call(peers, Some(*id), &peer.address, false).await.is_ok(),
            };
            is_reachable.then_some(*id)
        });
        let reachable: BTreeSet<u64> = join_all(checks).await.into_iter().flatten().collect();
        moved.retain(|id, _| reachable.contains(id));
        if moved.is_empty() {
            return Ok(());
        }
        let descriptions = Vec::from_iter(moved.values().map(|p| format!("{} is at {}", p.name, p.address)));
        let change = ChangeMembers::SetNodes(moved);
        let written = self.proposer.write_members(raft, stored, change, true).await;
        written.map_err(|e| e.to_string())?;
        tracing::info!("recorded the members' new addresses: {}", descriptions.join(", "));
        Ok(())
    }

    /// Whether another member can reach this node at its announced address. A leader can't check that alone. If no other member can reach
    /// the address, a later leader won't be able to contact this node.
    async fn is_reachable_by_peer(&self, caller: &Caller) -> bool {
        let others = self.consensus.other_members();
        let called = others.map(|(id, peer)| async move {
            let met = self.announce_to(caller, Some(id.get()), &peer.address).await;
            met.is_ok_and(|met| met.refused.is_none())
        });
        let found = join_all(called).await;
        found.is_empty() || found.contains(&true)
    }

    /// Announces this node's address to one node. Ends this process if the response says that another running process has its identity.
    async fn announce_to(
        &self,
        caller: &Caller,
        to: Option<u64>,
        address: &str,
    ) -> Result<MeetResponse, String> {
        let met = caller.call(&self.consensus.peers, to, address, true).await?;
        // Exit at once, because the other responses may take long and this node may soon start an election.
        if let Some(refused) = met.refused.as_ref().filter(|_| met.is_duplicate) {
            self.ends.send_replace(Some(refused.clone()));
        }
        Ok(met)
    }

    /// Announces this node's address to all other members and to `--peers`, and learns their addresses.
    async fn announce_address(&self, caller: &Caller, moved: bool, history: &mut ProbeHistory) {
        let members = self.consensus.other_members();
        let members = members.map(|(id, peer)| (Some(id.get()), peer.name, peer.address));
        let named = self.config.peers.iter().filter(|at| **at != caller.address);
        let named = named.map(|at| (None, at.clone(), at.clone()));
        let called = members.chain(named).map(|(id, name, address)| async move {
            let met = self.announce_to(caller, id, &address).await;
            (name, address, met)
        });
        let responses = join_all(called).await;
        let answered = responses.iter().filter_map(|(_, _, met)| met.as_ref().ok());
        let found: BTreeSet<u64> = answered.map(|met| met.from.node_id).collect();
        let is_lost = |id: u64| id != caller.me.get() && !found.contains(&id);
        let mut why = Vec::new();
        for (name, address, met) in responses {
            match met {
                Ok(met) => {
                    let mut table = self.consensus.addresses();
                    table.record_address(met.from.node_id, &address);
                    for other in met.members.iter().filter(|m| is_lost(m.node_id)) {
                        table.record_address(other.node_id, &other.address);
                    }
                    if met.caller_is_unknown {
                        why.push(format!("{name} says that this node is no longer a member"));
                    }
                    if let Some(refused) = met.refused {
                        why.push(format!("{name}: {refused}"));
                    }
                }
                Err(e) => why.push(format!("{name} ({address}): {e}")),
            }
        }
        let problem = if moved {
            "does not know yet that this node listens at"
        } else {
            "has members that are unreachable or refuse this node. This node listens at"
        };
        if why.is_empty() {
            history.last_logged = None;
        } else {
            let text = format!("the cluster {problem} {}: {}", caller.address, why.join("; "));
            history.log_warning(text);
        }
    }

    /// Whether member `id` is the leader and has contacted this node recently. A contact from the process with the nonce `process_nonce`
    /// does not count.
    fn is_led_by(&self, id: u64, process_nonce: u64) -> bool {
        let Ok(raft) = self.consensus.raft() else {
            return false;
        };
        let leader = raft.metrics().borrow_watched().current_leader;
        let (table, now) = (self.consensus.addresses(), self.env.now());
        leader == Some(id)
            && table.has_recent_leader_contact(now)
            && table
                .last_leader_contact
                .is_some_and(|(_, led)| led != process_nonce)
    }

    /// Handles `Meet`: verifies and records the caller's address, and returns the members.
    ///
    /// # Errors
    /// When the call is not for this node.
    pub(crate) async fn handle_meet(
        &self,
        request: v1::RaftMeetRequest,
    ) -> Result<v1::RaftMeetResponse, String> {
        let caller = self.caller().ok_or("this node belongs to no cluster yet")?;
        let envelope = request
            .envelope
            .ok_or("a Raft request names no cluster (a bug)")?;
        let cluster = caller.cluster.to_string();
        if envelope.cluster_id != cluster {
            let mut why = format!(
                "{} belongs to cluster {cluster}, not to cluster {}",
                caller.name, envelope.cluster_id
            );
            // If the request names this node's id, the caller's cluster still lists this node as a member. The caller may belong to this
            // node's old cluster: `redoubt recover` gives a node a new cluster id, but keeps the node's id (`recover.rs`).
            if envelope.to_node == caller.me.get() {
                why += ". If `redoubt recover` replaced that cluster, stop every node that still runs with its old data";
            }
            return Err(why);
        }
        if envelope.to_node != 0 && envelope.to_node != caller.me.get() {
            return Err(format!(
                "this address belongs to a different node, {} ({})",
                caller.name, caller.me
            ));
        }
        let members = self.consensus.members();
        let known = members.iter().find(|(id, _)| id.get() == envelope.from_node);
        let wire = members.iter().map(|(id, peer)| peer.to_wire(id.get()));
        let caller_is_unknown = known.is_none() && !members.is_empty();
        let mut response = caller.build_response(wire.collect(), caller_is_unknown);
        let announced = request
            .caller
            .filter(|member| member.node_id == envelope.from_node);
        if let (Some(member), Some((id, peer))) = (announced, known) {
            let verified = caller.verify(&self.consensus.peers, &member, request.life, &peer.address);
            match verified.await {
                // The process that sent this request claims to be the node that leads. But a different process recently contacted this node
                // as that leader, and the leader's old address is now silent. The leader may only be paused, and the sender may be a copy
                // of the leader, so refuse the new address. A node that really moved will call again.
                Ok(true) if self.is_led_by(id.get(), request.life) => {
                    let (name, at) = (&peer.name, &peer.address);
                    response.refused = Some(format!(
                        "another process was the leader under the name {name} at {at} a moment ago, so the new address is not accepted yet"
                    ));
                }
                Ok(_) => self
                    .consensus
                    .addresses()
                    .record_address(id.get(), &member.address),
                Err(AddressRefusal { why, is_duplicate }) => {
                    tracing::warn!(
                        "refused to change the address of {} to {}: {why}",
                        member.name,
                        member.address
                    );
                    response.refused = Some(why);
                    response.twin = is_duplicate;
                }
            }
        }
        Ok(response)
    }
}
