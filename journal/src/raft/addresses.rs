//! Where the members are. Identity, not address, decides who a node is: one that listens elsewhere is the member that it was.
//!
//! Say journal-2 is started again with another `--listen`. Its peers would go on calling the old address, and it would wait for them
//! for ever. So it calls them (`Meet`), and says who it is and where it listens:
//!
//! 1. Who is called calls back at the new address, and takes it only if the very process that said so answers there.
//! 2. It calls the old address too. If another process answers there under the same identity, the data directory was copied: two nodes
//!    that share one vote can elect two leaders (H5, H6). The caller is told so, and ends: before it ever stands for election, since an
//!    election begins later than the first call.
//! 3. From then on it reaches the member at the new address. Every other request names the incarnation that it is for, so a
//!    wrong address costs time, never a vote.
//! 4. Who listens where it always did is not asked for, and may have been copied while it was paused. A follower then hears no leader,
//!    and calls; a leader calls every now and then.
//! 5. The leader writes the new address into the membership, for all who were not called. The member sees that in its own log, and is
//!    content.
//!
//! Members that can't find a leader ask the others in the same way where everybody is. If all of them moved at once, none is where
//! another looks for it: `--peers` says where to begin.

mod book;

pub(super) use book::Addresses;

use super::config::ProposeError;
use super::network::{envelope, said};
use super::node::{Node, Raft};
use super::peers::Peers;
use super::types::{Peer, StoredMembership, TypeConfig};
use futures_util::future::join_all;
use openraft::async_runtime::WatchReceiver;
use openraft::{ChangeMembers, Precondition};
use redoubt_env::Env;
use redoubt_proto::v1;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{BootTime, ClusterId, NodeId};
use std::collections::BTreeSet;
use std::sync::Weak;
use std::time::Duration;

/// How often a node looks whether it is known where it listens.
const LOOK_EVERY: Duration = Duration::from_millis(500);
/// How long a node hears no leader before it asks the others where everybody is: longer than an election.
const LOST_AFTER: Duration = Duration::from_secs(5);
/// How often a leader asks others whether it is the only one that has its identity.
const ASK_EVERY: Duration = Duration::from_secs(5);
/// Pause between two different lines in the log about members that are not found.
const TELL_EVERY: Duration = Duration::from_secs(10);
/// How many looks in a row a leader sees the same half of a change of members before it finishes that: whoever began it is gone.
const CUT_AFTER: u32 = 10;
/// How long a process may take that is called back.
const CALL_BACK_DEADLINE: Duration = Duration::from_millis(1000);
/// After which time without any answer, a refused connection among them, somebody may be there and be paused.
const SILENT_AFTER: Duration = Duration::from_millis(900);
/// How long a meeting may take: the other side calls two addresses before it answers.
const MEET_DEADLINE: Duration = RPC_DEADLINE.saturating_add(CALL_BACK_DEADLINE);
/// Who calls, and for which process.
#[derive(Clone)]
pub(super) struct Caller {
    pub(super) env: Env,
    pub(super) cluster: ClusterId,
    pub(super) me: NodeId,
    pub(super) name: String,
    pub(super) address: String,
    /// A random number of this process: two processes that share an identity differ in it.
    pub(super) life: u64,
}

/// Who answered, and whom it knows.
pub(super) struct Met {
    pub(super) from: v1::Member,
    life: u64,
    pub(super) members: Vec<v1::Member>,
    /// The caller is no member, as the one who answered knows.
    stranger: bool,
    /// Why the caller's address is not taken.
    refused: Option<String>,
    /// Another process that runs elsewhere has the caller's identity.
    twin: bool,
}

/// Why a caller is not taken to be where it says.
struct NotThere {
    why: String,
    /// Another process has the same identity.
    twin: bool,
}

impl NotThere {
    fn because(why: String) -> Self {
        NotThere { why, twin: false }
    }
}

impl Caller {
    /// Calls the node `to` at `address`, or whichever node of the cluster is there. `tells` has it know where this node listens.
    ///
    /// # Errors
    /// A sentence, when nobody of the cluster answers there.
    pub(super) async fn call(
        &self,
        peers: &Peers,
        to: Option<u64>,
        address: &str,
        tells: bool,
    ) -> Result<Met, String> {
        let request = v1::RaftMeetRequest {
            envelope: Some(envelope(self.cluster, self.me, to.unwrap_or(0))),
            caller: tells.then(|| v1::Member {
                node_id: self.me.get(),
                name: self.name.clone(),
                address: self.address.clone(),
            }),
            life: self.life,
        };
        let deadline = if tells { MEET_DEADLINE } else { CALL_BACK_DEADLINE };
        let answer = self.env.timeout(deadline, peers.at(address).meet(request)).await;
        let answer = answer.map_err(|e| e.to_string())?;
        let answer = answer.map_err(|status| said(&status))?.into_inner();
        let from = answer.from.filter(|from| to.is_none_or(|to| from.node_id == to));
        match (from, answer.refused) {
            (Some(from), refused) => Ok(Met {
                from,
                life: answer.life,
                members: answer.members,
                stranger: answer.stranger,
                refused,
                twin: answer.twin,
            }),
            (None, refused) => Err(refused.unwrap_or_else(|| "another node answers there".to_owned())),
        }
    }

    /// What this node answers to a call; `members` are those that it knows, where it finds them.
    pub(super) fn answer(&self, members: Vec<v1::Member>, stranger: bool) -> v1::RaftMeetResponse {
        v1::RaftMeetResponse {
            from: Some(v1::Member {
                node_id: self.me.get(),
                name: self.name.clone(),
                address: self.address.clone(),
            }),
            life: self.life,
            members,
            stranger,
            ..Default::default()
        }
    }

    /// Whether the process that says it is the member `who`, so far known to be at `before`, is to be called where it says. Returns whether
    /// somebody may still be at `before`, and only not answer.
    ///
    /// # Errors
    /// Why not.
    async fn verify(
        &self,
        peers: &Peers,
        who: &v1::Member,
        life: u64,
        before: &str,
    ) -> Result<bool, NotThere> {
        let (name, address) = (&who.name, &who.address);
        let there = self.call(peers, Some(who.node_id), address, false);
        let here = async {
            let call = self.call(peers, Some(who.node_id), before, false);
            match before == address {
                true => Ok(None),
                false => self.env.timeout(SILENT_AFTER, call).await.map(Result::ok),
            }
        };
        let (there, here) = tokio::join!(there, here);
        let (is_silent, here) = (here.is_err(), here.ok().flatten());
        let is_other = |met: &&Met| met.life != life;
        let other = there.as_ref().ok().filter(is_other).map(|_| address.as_str());
        let other = other.or_else(|| here.as_ref().filter(is_other).map(|_| before));
        if let Some(at) = other
            && !redoubt_env::planted::on("h06_copied_directory")
        {
            let why = format!(
                "{name} runs at {at} too: one of the two has a copy of the other's data directory, and one must end"
            );
            return Err(NotThere { why, twin: true });
        }
        match there {
            Ok(_) => Ok(is_silent),
            Err(why) => Err(NotThere::because(format!(
                "{name} can't be reached at {address}: {why}"
            ))),
        }
    }
}

/// What a node has seen while it looked around.
struct Looks {
    /// When it began.
    since: BootTime,
    /// When it last asked, as the leader, whether it is the only one with its identity.
    asked: Option<BootTime>,
    /// How many times in a row it saw the same half of a change of members.
    cut: u32,
    /// What the log was told last, and when.
    told: Option<(String, BootTime)>,
}

impl Looks {
    /// Tells the log: once per text, and not each time that a timeout takes the place of a refused connection.
    fn tell(&mut self, text: String, now: BootTime) {
        let is_news = |(told, at): &(String, BootTime)| *told != text && now.since(*at) >= TELL_EVERY;
        if self.told.as_ref().is_none_or(is_news) {
            tracing::warn!("{text}");
            self.told = Some((text, now));
        }
    }
}

impl Node {
    /// This node, as one that calls others; `None` before bootstrap.
    pub(super) fn caller(&self) -> Option<Caller> {
        let identity = self.identity();
        Some(Caller {
            env: self.env().clone(),
            cluster: identity.cluster.as_ref()?.cluster,
            me: identity.node,
            name: identity.name.clone(),
            address: self.config().address.clone(),
            life: self.life,
        })
    }

    /// Where a member is reached by now.
    pub(super) fn address_of(&self, id: u64, peer: &Peer) -> String {
        self.addresses.book().of(id, &peer.address)
    }

    /// Sees to it that the members find each other, for as long as the node lives.
    pub(super) async fn keep_acquainted(node: Weak<Node>) {
        let mut looks = None;
        while let Some(node) = node.upgrade() {
            let looks = looks.get_or_insert_with(|| Looks {
                since: node.env().now(),
                asked: None,
                cut: 0,
                told: None,
            });
            node.look_around(looks).await;
            // A copied directory has to be told before its node could stand for election.
            let pause = if node.raft().is_ok() {
                LOOK_EVERY
            } else {
                LOOK_EVERY / 10
            };
            node.rest(pause).await;
        }
    }

    async fn look_around(&self, looks: &mut Looks) {
        let (Ok(raft), Some(caller)) = (self.raft(), self.caller()) else {
            return;
        };
        let me = caller.me.get();
        let (stored, committed, leader) = {
            let metrics = raft.metrics();
            let metrics = metrics.borrow_watched();
            let committed =
                metrics.committed_membership_config.log_id() == metrics.membership_config.log_id();
            (
                metrics.membership_config.clone(),
                committed,
                metrics.current_leader,
            )
        };
        let membership = stored.membership();
        let now = self.env().now();
        // openraft names the leader that was voted for last, whether it still reaches this node or not.
        let heard = {
            let mut book = self.addresses.book();
            book.follow(membership);
            book.led.map_or(looks.since, |(at, _)| at)
        };
        let is_lost = now.since(heard) >= LOST_AFTER;
        let listed = membership.get_node(&me);
        let moved = listed.is_some_and(|peer| peer.address != caller.address);
        if leader == Some(me) {
            if moved {
                self.addresses.book().meet(me, &caller.address);
            }
            let is_due = looks.asked.is_none_or(|at| now.since(at) >= ASK_EVERY);
            let ask = async {
                if is_due {
                    self.is_found(&caller).await;
                }
            };
            if is_due {
                looks.asked = Some(now);
            }
            let (led, ()) = tokio::join!(self.lead_members(&raft, &stored, committed, looks), ask);
            if let Err(why) = led {
                looks.tell(
                    format!("the membership is not brought up to date yet: {why}"),
                    now,
                );
            }
        } else if moved || is_lost {
            self.call_all(&caller, moved, looks).await;
        } else {
            looks.told = None;
        }
    }

    /// As the leader: writes down where members are by now, and finishes what was cut between its two steps.
    async fn lead_members(
        &self,
        raft: &Raft,
        stored: &StoredMembership,
        committed: bool,
        looks: &mut Looks,
    ) -> Result<(), String> {
        let configs = stored.membership().get_joint_config();
        if configs.len() > 1 {
            looks.cut += 1;
            if !committed || looks.cut < CUT_AFTER {
                return Ok(());
            }
            looks.cut = 0;
            tracing::info!("finishes a change of members that was cut short");
            let voters = configs.last().cloned().unwrap_or_default();
            return self
                .write_members(raft, stored, voters, false)
                .await
                .map_err(|e| e.to_string());
        }
        looks.cut = 0;
        let mut moved = self.addresses.book().moved();
        if !committed || moved.is_empty() {
            return Ok(());
        }
        // What others told may be old: written is only where somebody answers.
        let caller = self.caller().ok_or("this node belongs to no cluster")?;
        let me = caller.me.get();
        let caller = &caller;
        let asked = moved.iter().map(|(id, peer)| async move {
            let is_there = match *id == me {
                true => self.is_found(caller).await,
                false => {
                    let met = caller.call(self.peers(), Some(*id), &peer.address, false).await;
                    met.is_ok()
                }
            };
            is_there.then_some(*id)
        });
        let there: BTreeSet<u64> = join_all(asked).await.into_iter().flatten().collect();
        moved.retain(|id, _| there.contains(id));
        if moved.is_empty() {
            return Ok(());
        }
        let whom: Vec<String> = moved
            .values()
            .map(|p| format!("{} is at {}", p.name, p.address))
            .collect();
        let written = self
            .write_members(raft, stored, ChangeMembers::SetNodes(moved), true)
            .await;
        written.map_err(|e| e.to_string())?;
        tracing::info!("the membership says so by now: {}", whom.join(", "));
        Ok(())
    }

    /// Whether another member finds this node where it says that it listens. A leader is no better judge of that than others: an address that
    /// only it can reach would have it lost to them from the next leader on.
    async fn is_found(&self, caller: &Caller) -> bool {
        let others = self.members().into_iter().filter(|(id, _)| *id != caller.me);
        let called = others.map(|(id, peer)| async move {
            let address = self.address_of(id.get(), &peer);
            let met = caller.call(self.peers(), Some(id.get()), &address, true).await;
            if let Ok(met) = &met {
                self.end_if_twin(met);
            }
            met.is_ok_and(|met| met.refused.is_none())
        });
        let found = join_all(called).await;
        found.is_empty() || found.contains(&true)
    }

    /// Ends this process if another one that runs elsewhere has its identity.
    fn end_if_twin(&self, met: &Met) {
        if let Some(refused) = met.refused.as_ref().filter(|_| met.twin) {
            self.must_end(refused.clone());
        }
    }

    /// Changes the membership, if it still is `seen`. `retain`: voters that go stay as learners.
    pub(super) async fn write_members(
        &self,
        raft: &Raft,
        seen: &StoredMembership,
        change: impl Into<ChangeMembers<u64, Peer>>,
        retain: bool,
    ) -> Result<(), ProposeError> {
        self.wake().await;
        self.leading()?;
        let if_seen: [Precondition<TypeConfig>; 1] = [Precondition::LastMembershipLogId {
            last_membership_log_id: *seen.log_id(),
        }];
        let changed = raft.change_membership_if(change, retain, if_seen);
        let changed = self.env().timeout(RPC_DEADLINE, changed).await;
        let changed = changed.map_err(|e| ProposeError::NotReady(e.to_string()))?;
        changed
            .map(drop)
            .map_err(|e| ProposeError::NotReady(e.to_string()))
    }

    /// Calls all other members, and what `--peers` names, to be known where it listens, and to hear where they are.
    async fn call_all(&self, caller: &Caller, moved: bool, looks: &mut Looks) {
        let members = self.members().into_iter().filter(|(id, _)| *id != caller.me);
        let members = members.map(|(id, peer)| (Some(id.get()), peer.name, peer.address));
        let named = self.config().peers.iter().filter(|at| **at != caller.address);
        let named = named.map(|at| (None, at.clone(), at.clone()));
        let called = members.chain(named).map(|(id, name, address)| async move {
            let met = caller.call(self.peers(), id, &address, true).await;
            if let Ok(met) = &met {
                // At once: others may take long to answer, and an election is near.
                self.end_if_twin(met);
            }
            (name, address, met)
        });
        let answers = join_all(called).await;
        let answered = answers.iter().filter_map(|(_, _, met)| met.as_ref().ok());
        let found: BTreeSet<u64> = answered.map(|met| met.from.node_id).collect();
        let mut why = Vec::new();
        for (name, address, met) in answers {
            match met {
                Ok(met) => {
                    {
                        let mut book = self.addresses.book();
                        book.meet(met.from.node_id, &address);
                        let me = caller.me.get();
                        let lost = |id: u64| id != me && !found.contains(&id);
                        for other in met.members.iter().filter(|m| lost(m.node_id)) {
                            book.meet(other.node_id, &other.address);
                        }
                    }
                    if met.stranger {
                        why.push(format!("{name}: this node is no member any more"));
                    }
                    if let Some(refused) = met.refused {
                        why.push(format!("{name}: {refused}"));
                    }
                }
                Err(e) => why.push(format!("{name} ({address}): {e}")),
            }
        }
        let what = if moved {
            "does not know yet that this node listens at"
        } else {
            "was not found from"
        };
        if why.is_empty() {
            looks.told = None;
        } else {
            let text = format!("the cluster {what} {}: {}", caller.address, why.join("; "));
            looks.tell(text, self.env().now());
        }
    }

    /// Whether that member leads, as another process than `life`, and reached this node lately.
    fn is_led_by(&self, id: u64, life: u64) -> bool {
        let Ok(raft) = self.raft() else { return false };
        let leader = raft.metrics().borrow_watched().current_leader;
        let (book, now) = (self.addresses.book(), self.env().now());
        leader == Some(id) && book.is_led_since(now) && book.led.is_some_and(|(_, led)| led != life)
    }

    /// A node of the cluster calls: hears where it listens, and tells who the members are.
    ///
    /// # Errors
    /// When the call is not for this node.
    pub(super) async fn met(&self, request: v1::RaftMeetRequest) -> Result<v1::RaftMeetResponse, String> {
        let caller = self.caller().ok_or("this node belongs to no cluster yet")?;
        let envelope = request.envelope.ok_or("field `envelope` is missing")?;
        let cluster = caller.cluster.to_string();
        if envelope.cluster_id != cluster {
            let mut why = format!(
                "{} is of cluster {cluster}, not of {}",
                caller.name, envelope.cluster_id
            );
            // The caller has it as a member: so it was, perhaps, until it was made a new cluster (`survivor.rs`).
            if envelope.to_node == caller.me.get() {
                why += ". If that one was given up (redoubt recover), none of its nodes may run on its old directory";
            }
            return Err(why);
        }
        if envelope.to_node != 0 && envelope.to_node != caller.me.get() {
            return Err(format!("{} ({}) answers here", caller.name, caller.me));
        }
        let members = self.members();
        let known = members.iter().find(|(id, _)| id.get() == envelope.from_node);
        let wire = members.iter().map(|(id, peer)| v1::Member {
            node_id: id.get(),
            name: peer.name.clone(),
            address: peer.address.clone(),
        });
        let stranger = known.is_none() && !members.is_empty();
        let mut answer = caller.answer(wire.collect(), stranger);
        let says = request.caller.filter(|who| who.node_id == envelope.from_node);
        if let (Some(who), Some((id, peer))) = (says, known) {
            match caller
                .verify(self.peers(), &who, request.life, &peer.address)
                .await
            {
                // It may be paused: a copy of it would be believed. Who really moved calls again.
                Ok(true) if self.is_led_by(id.get(), request.life) => {
                    let (name, at) = (&peer.name, &peer.address);
                    answer.refused = Some(format!("{name} led from {at} a moment ago"));
                }
                Ok(_) => self.addresses.book().meet(id.get(), &who.address),
                Err(NotThere { why, twin }) => {
                    tracing::warn!("{} is not taken to be at {}: {why}", who.name, who.address);
                    answer.refused = Some(why);
                    answer.twin = twin;
                }
            }
        }
        Ok(answer)
    }
}
