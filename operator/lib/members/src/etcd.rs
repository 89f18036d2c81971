//! Observes an etcd cluster, and changes its members.

mod gateway;

use crate::file::TlsFiles;
use crate::observed::{Health, Member, MemberResponse, Peer, Roster, ServiceReport, Targets};
use crate::step::Change;
use futures_util::future::join_all;
use gateway::{Gateway, MemberList, Status};
use redoubt_env::Env;
use redoubt_executor::{Executor, Failure};
use serde_json::json;
use std::collections::BTreeMap;

/// A member counts as lagging if it has applied at least this many entries fewer than the leader.
const LAG_ENTRIES_MIN: u64 = 5000;

pub(crate) struct Etcd {
    gateway: Gateway,
    /// The id and client URL of the member that confirmed the latest roster (the list of members). This member is the leader, unless the
    /// leader did not answer.
    contact: Option<(u64, String)>,
}

impl Etcd {
    pub(crate) fn new(env: &Env, executor: &Executor) -> Self {
        Etcd {
            gateway: Gateway::new(env, executor),
            contact: None,
        }
    }

    pub(crate) async fn observe(
        &mut self,
        targets: &Targets,
        tls: Option<&TlsFiles>,
    ) -> Result<ServiceReport, Failure> {
        self.gateway.configure(tls).map_err(Failure::Refused)?;
        let requests = targets
            .iter()
            .map(|(_, url)| self.gateway.read::<Status>(url, "maintenance/status", json!({})));
        let (mut report, mut statuses) = (ServiceReport::default(), Vec::new());
        for ((address, url), status) in targets.iter().zip(join_all(requests).await) {
            match status {
                Ok(status) => statuses.push((address, url, status)),
                Err(failure) => drop(report.errors.insert(address.clone(), failure.to_string())),
            }
        }
        let voters = statuses
            .iter()
            .filter(|(.., status)| status.leader != 0 && !status.is_learner);
        let contact =
            voters.max_by_key(|(.., status)| (status.raft_term, status.leader == status.header.member_id));
        if let Some((address, url, contact)) = contact {
            let health = |id| match statuses.iter().find(|(.., status)| status.header.member_id == id) {
                Some((.., status)) => health(status, contact),
                None => Health::Down,
            };
            match self.confirmed_members(url).await {
                Ok(list) => report.roster = Some(roster(list, health)?),
                Err(failure) => drop(report.errors.insert((*address).clone(), failure.to_string())),
            }
            self.contact = Some((contact.header.member_id, (*url).clone()));
        }
        for (address, _, Status { header, .. }) in statuses {
            // The file that declares the members may pair this client URL with the wrong peer URL. So prefer the peer URL of the member
            // that actually answered.
            let mut members = report.roster.iter().flat_map(|roster| &roster.members);
            let member = members.find(|member| member.peer.id == header.member_id);
            let address = member.map_or(address, |member| &member.peer.address);
            let response = MemberResponse {
                id: header.member_id,
                address: address.clone(),
                cluster: Some(format!("{:x}", header.cluster_id)),
                known_members: Vec::new(),
            };
            // The report keeps only one response for each peer URL, but two responses can have the same peer URL. Suppose that the file
            // gives a member a new client URL, and that this URL leads to a process of another cluster. That foreign process answers at the
            // new client URL, while the real member still answers at the old client URL. The report must keep the foreign response, or the
            // conflict would go unnoticed.
            let roster = report.roster.as_ref();
            let is_foreign = roster.is_some_and(|roster| response.cluster.as_ref() != Some(&roster.cluster));
            match (is_foreign, member, &report.roster) {
                (true, ..) => drop(report.responses.insert(address.clone(), response)),
                // This member has just been removed, and is about to exit.
                (false, None, Some(_)) => {}
                _ => drop(report.responses.entry(address.clone()).or_insert(response)),
            }
        }
        Ok(report)
    }

    /// Returns the members, as confirmed by a quorum. etcd 3.4 lists members from its local state. So this function first makes a
    /// linearizable read, which proves that there is a quorum and brings the local state up to date.
    async fn confirmed_members(&self, url: &str) -> Result<MemberList, Failure> {
        let any_key = json!({"key": "AA==", "count_only": true});
        self.gateway
            .read::<serde_json::Value>(url, "kv/range", any_key)
            .await?;
        self.gateway.read(url, "cluster/member/list", json!({})).await
    }

    /// Requests a change once, and returns etcd's message. Only a later roster shows whether the change took effect.
    pub(crate) async fn request(&self, roster: &Roster, change: &Change) -> Result<String, Failure> {
        let no_voter = || Failure::transient("no voting member of etcd is available for the request");
        let (contact, url) = self.contact.as_ref().ok_or_else(no_voter)?;
        let (method, body) = match change {
            Change::Add { address, .. } => (
                "cluster/member/add",
                json!({"peerURLs": [address], "isLearner": true}),
            ),
            Change::Promote(peer) => ("cluster/member/promote", json!({"ID": peer.id.to_string()})),
            // Transfer the leadership before removing the leader, so that clients need not wait for an election. The next request removes
            // the member.
            Change::Remove(peer) if peer.id == *contact => {
                let successor = roster
                    .voters()
                    .find(|voter| voter.peer != *peer && voter.health == Health::Healthy);
                (
                    "maintenance/transfer-leadership",
                    json!({"targetID": successor.ok_or_else(no_voter)?.peer.id.to_string()}),
                )
            }
            Change::Remove(peer) => ("cluster/member/remove", json!({"ID": peer.id.to_string()})),
        };
        self.gateway.write(url, method, body).await
    }
}

fn health(status: &Status, leader: &Status) -> Health {
    let applied = status.raft_applied_index;
    let lag = leader.raft_applied_index.saturating_sub(applied);
    if status.leader == 0 {
        Health::Down
    } else if status.raft_term != leader.raft_term || lag >= LAG_ENTRIES_MIN {
        Health::Uncertain
    } else {
        Health::Healthy
    }
}

fn roster(list: MemberList, health: impl Fn(u64) -> Health) -> Result<Roster, Failure> {
    let members = list.members.into_iter().map(|member| {
        let Ok([address]) = <[String; 1]>::try_from(member.peer_urls) else {
            let why = format!("etcd's member {:x} must have exactly one peer URL", member.id);
            return Err(Failure::Refused(why));
        };
        Ok(Member {
            peer: Peer {
                id: member.id,
                name: Some(member.name).filter(|name| !name.is_empty()),
                address,
            },
            client: member.client_urls.into_iter().next(),
            is_voter: !member.is_learner,
            health: health(member.id),
            failed_copies: BTreeMap::new(),
        })
    });
    Ok(Roster {
        cluster: format!("{:x}", list.header.cluster_id),
        members: members.collect::<Result<_, _>>()?,
        lagging_journals: BTreeMap::new(),
    })
}
