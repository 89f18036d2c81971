//! Observes the journal nodes, and changes the members of the journal `default`. The nodes apply each change to the named journals.

use crate::observed::{Health, Member, MemberResponse, Peer, Roster, ServiceReport, Targets};
use crate::step::Change;
use redoubt_client::{
    Client, ClientConfig, ClientError, Follows, JournalList, MemberChange, MemberStanding, NodeStatus,
    Reason, Replacing, WriterError,
};
use redoubt_env::Env;
use redoubt_executor::{Command, Executor, Failure, Weight};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, JournalName, NodeId, Unavailable};
use std::collections::BTreeMap;
use std::time::Duration;

/// The executor treats all nodes as one target with this name. One target is enough, because the client asks the nodes concurrently and has
/// its own deadline for each node.
const TARGET: &str = "journal nodes";
/// How long a request may take. The client or the leader may first wait for a node that hangs.
const DEADLINE: Duration = RPC_DEADLINE.saturating_mul(2);

type Listing = Result<JournalList, ClientError>;

pub(crate) struct JournalAdapter {
    env: Env,
    executor: Executor,
    nodes: CachedClient,
    leader: CachedClient,
}

/// Keeps a client's connections for as long as its configuration stays the same.
#[derive(Default)]
struct CachedClient(Option<(Vec<String>, Option<ClusterId>, Client)>);

impl CachedClient {
    fn get(&mut self, env: &Env, endpoints: Vec<String>, cluster: Option<ClusterId>) -> Client {
        self.0
            .take_if(|(old, pinned, _)| *old != endpoints || *pinned != cluster);
        let (.., client) = self
            .0
            .get_or_insert_with(|| (endpoints.clone(), cluster, connect(env, endpoints, cluster)));
        client.clone()
    }
}

impl JournalAdapter {
    pub(crate) fn new(env: &Env, executor: &Executor) -> Self {
        JournalAdapter {
            env: env.clone(),
            executor: executor.clone(),
            nodes: CachedClient::default(),
            leader: CachedClient::default(),
        }
    }

    /// Asks the nodes for their status. If several clusters respond, the report prefers the roster (the list of members) of the `followed`
    /// cluster.
    pub(crate) async fn observe(
        &mut self,
        targets: &Targets,
        followed: Option<&Roster>,
    ) -> Result<ServiceReport, Failure> {
        let addresses = targets.iter().map(|(address, _)| address.clone()).collect();
        let nodes = self.nodes.get(&self.env, addresses, None);
        let attempt = || async { Ok(nodes.survey(&JournalName::default()).await) };
        let (mut report, mut leaders) = (ServiceReport::default(), Vec::new());
        let command = command(Weight::Low, "ask the nodes for their status");
        let survey = self.executor.run(command, attempt).await?;
        let failures = survey.unavailable.into_iter();
        let reverted = failures.filter(|(_, code)| *code == Unavailable::CopyReverted);
        report.reverted = reverted.map(|(address, _)| address).collect();
        for (address, status) in survey.responses {
            match status {
                Ok(status) => {
                    report.responses.insert(address, to_response(&status));
                    if let Some(description) = status.confirmed() {
                        report.quorums.insert(description.cluster.to_string());
                        leaders
                            .extend((!status.standings.is_empty()).then_some((description.cluster, status)));
                    }
                }
                Err(ClientError::Unavailable(why)) => drop(report.errors.insert(address, why)),
                Err(error) => drop(report.errors.insert(address, error.to_string())),
            }
        }
        let is_followed =
            |cluster: &ClusterId| followed.is_some_and(|roster| roster.cluster == cluster.to_string());
        let leader = leaders
            .into_iter()
            .max_by_key(|(cluster, _)| is_followed(cluster));
        if let Some((cluster, status)) = leader {
            report.roster = Some(self.roster(cluster, status).await?);
        }
        Ok(report)
    }

    /// Builds the roster from the leader's status and the list of journals. The list shows whether each named journal has applied the
    /// latest change of members. The list must be fetched after the status, because the members could change between the two requests. If
    /// the list came first, the roster could show the new members, but wrongly report that every journal has applied the change.
    async fn roster(&mut self, cluster: ClusterId, status: NodeStatus) -> Result<Roster, Failure> {
        let addresses = vec![status.identity.address];
        let leader = self.leader.get(&self.env, addresses, Some(cluster));
        let list = self.list(&leader).await?;
        let mut unfinished = unfinished(&list);
        let mut members: Vec<_> = status.standings.into_iter().map(member).collect();
        let names: Vec<_> = members.iter().map(|member| member.peer.name.clone()).collect();
        let is_healthy_voter = |member: &&mut Member| member.is_voter && member.health == Health::Healthy;
        for voter in members.iter_mut().filter(is_healthy_voter) {
            // While a member moves, two nodes have its name: one at the old address and one at the new address. A list of journals shows
            // only one node for each name. So in that case, get the list from the voter itself.
            let shares_name = names.iter().filter(|name| **name == voter.peer.name).count() > 1;
            let closed = if shares_name && !unfinished.is_empty() {
                let node = connect(&self.env, vec![voter.peer.address.clone()], Some(cluster));
                closed_copies(&self.list(&node).await?, &voter.peer)
            } else {
                closed_copies(&list, &voter.peer)
            };
            for (journal, why, code) in closed {
                let reason = format!("the copy of journal {journal} is closed on {}: {why}", voter.peer);
                unfinished.insert(journal.clone(), reason);
                if !code.is_opening_by_itself() {
                    voter.failed_copies.insert(journal, why);
                }
            }
        }
        Ok(Roster {
            cluster: cluster.to_string(),
            members,
            lagging_journals: unfinished,
        })
    }

    async fn list(&self, node: &Client) -> Result<Listing, Failure> {
        let attempt = || async { Ok(node.journals(Duration::ZERO).await) };
        let command = command(Weight::Low, "list the journals");
        self.executor.run(command, attempt).await
    }

    /// Bootstraps the journal on these nodes. It is safe to interrupt this call, and two operators may make it at the same time. The
    /// journal client guarantees both.
    pub(crate) async fn bootstrap(
        &self,
        addresses: &[String],
        cluster: Option<&str>,
    ) -> Result<String, Failure> {
        let cluster = cluster.map(cluster_id).transpose()?;
        let nodes = connect(&self.env, addresses.to_vec(), cluster);
        let attempt = || async { nodes.bootstrap(DEADLINE).await.map_err(to_failure) };
        let command = command(Weight::High, "bootstrap the journal");
        let cluster = self.executor.run(command, attempt).await?;
        Ok(format!("the cluster id is {cluster}"))
    }

    /// Requests a change once, and returns the leader's message. Only a later roster shows whether the change took effect.
    pub(crate) async fn request(&self, roster: &Roster, change: &Change) -> Result<String, Failure> {
        let healthy_voters = roster.voters().filter(|voter| voter.health == Health::Healthy);
        let addresses = healthy_voters.map(|voter| voter.peer.address.clone()).collect();
        let nodes = connect(&self.env, addresses, Some(cluster_id(&roster.cluster)?));
        let attempt = || self.send(&nodes, roster, change);
        let command = command(Weight::High, "change the members");
        self.executor.run(command, attempt).await
    }

    async fn send(&self, nodes: &Client, roster: &Roster, change: &Change) -> Result<String, Failure> {
        let response = match change {
            Change::Add { address, id, .. } => {
                let joined = self.join(nodes, address, node_id(*id)?).await;
                let new = joined.map_err(to_failure)?;
                // `Add` refuses a name that is in use. For such a name, use the first step of a replacement, which also adds a learner.
                let mut members = roster.members.iter();
                match members.find(|old| old.peer.name.as_ref() == Some(&new.name)) {
                    Some(old) => {
                        let old = node_id(Some(old.peer.id))?.to_string();
                        nodes.replace_member(&old, &new, DEADLINE).await
                    }
                    None => nodes.change_member(&MemberChange::Add(new), DEADLINE).await,
                }
            }
            Change::Promote(peer) => {
                let learner = redoubt_client::Member {
                    node: node_id(Some(peer.id))?,
                    name: peer.to_string(),
                    address: peer.address.clone(),
                };
                nodes.change_member(&MemberChange::Add(learner), DEADLINE).await
            }
            Change::Remove(peer) => {
                let removal = MemberChange::Remove(node_id(Some(peer.id))?.to_string());
                nodes.change_member(&removal, DEADLINE).await
            }
        };
        match response {
            Ok(Replacing::Done) => Ok("the leader has accepted the change".to_owned()),
            Ok(Replacing::GoesOn(remark)) => Ok(remark),
            Err(WriterError::Refused {
                reason: Reason::Invalid | Reason::WrongCluster | Reason::Forbidden,
                message,
                ..
            }) => Err(Failure::Refused(message)),
            Err(error) => Ok(error.to_string()),
        }
    }

    /// Tells an empty node which cluster it belongs to.
    async fn join(
        &self,
        nodes: &Client,
        address: &str,
        node: NodeId,
    ) -> Result<redoubt_client::Member, ClientError> {
        let description = nodes.describe_for_join(RPC_DEADLINE).await?;
        let first = description.lineage.steps().next().map(|step| step.replid);
        let why = "a new node needs the journal's first replication id, and the members report none yet";
        let first = first.ok_or_else(|| ClientError::Unavailable(why.to_owned()))?;
        let newcomer = connect(&self.env, vec![address.to_owned()], None);
        let identity = newcomer.identify(address).await?;
        newcomer.join(address, description.cluster, first, node).await?;
        Ok(redoubt_client::Member {
            node,
            name: identity.name,
            address: identity.address,
        })
    }
}

fn unfinished(list: &Listing) -> BTreeMap<String, String> {
    let unknown = |why| BTreeMap::from([(JournalName::DEFAULT.to_owned(), why)]);
    let list = match list {
        Ok(list) if list.confirmed => list,
        Ok(_) => return unknown("no quorum confirms the list of journals".to_owned()),
        Err(error) => return unknown(format!("can't list the journals: {error}")),
    };
    let named = list.journals.iter().filter(|journal| !journal.name.is_default());
    let lagging = named.filter(|journal| journal.members_done != Some(true));
    let reasons = lagging.map(|journal| {
        let name = &journal.name;
        let note = match journal.members_note.as_str() {
            "" => "the leader is still checking this journal's members",
            note => note,
        };
        let reason = format!("journal {name} has not applied the change of members yet: {note}");
        (name.to_string(), reason)
    });
    reasons.collect()
}

/// Returns each named journal whose copy on `node` is closed, with the reason and its code.
fn closed_copies(list: &Listing, node: &Peer) -> Vec<(String, String, Unavailable)> {
    let (Ok(list), Some(node)) = (list, &node.name) else {
        return Vec::new();
    };
    let named = list.journals.iter().filter(|journal| !journal.name.is_default());
    let closed = named.filter_map(|journal| {
        let copy = journal.closed.iter().find(|copy| copy.node == *node)?;
        Some((journal.name.to_string(), copy.why.clone(), copy.code))
    });
    closed.collect()
}

fn to_response(status: &NodeStatus) -> MemberResponse {
    MemberResponse {
        id: status.identity.node.get(),
        address: status.identity.address.clone(),
        cluster: status.identity.cluster.map(|cluster| cluster.to_string()),
        known_members: status.members.iter().map(|member| member.node.get()).collect(),
    }
}

fn member(member_status: MemberStanding) -> Member {
    Member {
        health: match member_status.follows() {
            Follows::Level => Health::Healthy,
            Follows::Lags => Health::Uncertain,
            Follows::Missing => Health::Down,
        },
        failed_copies: BTreeMap::new(),
        is_voter: member_status.votes,
        client: Some(member_status.member.address.clone()),
        peer: Peer {
            id: member_status.member.node.get(),
            name: Some(member_status.member.name),
            address: member_status.member.address,
        },
    }
}

fn connect(env: &Env, endpoints: Vec<String>, cluster: Option<ClusterId>) -> Client {
    let journal = JournalName::default();
    let config = ClientConfig {
        endpoints,
        journal,
        cluster,
    };
    Client::new(env.clone(), config)
}

/// Returns a command that the executor tries only once, because the operator must make a new plan before it retries.
fn command(weight: Weight, action: &str) -> Command {
    Command::new(weight, TARGET, action).lasting(DEADLINE).once()
}

fn node_id(id: Option<u64>) -> Result<NodeId, Failure> {
    id.and_then(NodeId::new)
        .ok_or_else(|| Failure::refused("can't change the members: the node's id is unknown"))
}

fn cluster_id(text: &str) -> Result<ClusterId, Failure> {
    text.parse::<ClusterId>().map_err(Failure::refused)
}

fn to_failure(error: ClientError) -> Failure {
    match error {
        ClientError::Refused { message, .. } => Failure::Refused(message),
        error => Failure::transient(error),
    }
}
