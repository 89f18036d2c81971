//! The adapter for the journal. It changes the members of the journal `default`, and the nodes apply each change to the named journals.

use crate::step::Change;
use crate::world::{Answer, Health, Member, Peer, Report, Roster, Targets};
use redoubt_client::{
    Client, ClientConfig, ClientError, Follows, JournalList, MemberChange, MemberStanding, NodeStatus,
    Reason, Replacing, WriterError,
};
use redoubt_env::Env;
use redoubt_executor::{Command, Executor, Failure, Weight};
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, JournalName, NodeId};
use std::collections::BTreeMap;
use std::time::Duration;

/// The executor's single target name for all nodes. The client asks the nodes concurrently, and has its own deadline for each.
const TARGET: &str = "journal nodes";
/// How long a request may take. The client or the leader may first wait for a node that hangs.
const DEADLINE: Duration = RPC_DEADLINE.saturating_mul(2);
/// The problems of a node's copy of a journal that go away without a restart. They are matched as text, because a node reports only text.
const PASSING_TROUBLES: [&str; 4] = [
    "it has no copy yet",
    "this node is opening its log",
    "this node is repairing its log",
    "this node waits for room on its disk",
];

type Listing = Result<JournalList, ClientError>;

pub(crate) struct Journal {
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

impl Journal {
    pub(crate) fn new(env: &Env, executor: &Executor) -> Self {
        Journal {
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
    ) -> Result<Report, Failure> {
        let addresses = targets.iter().map(|(address, _)| address.clone()).collect();
        let nodes = self.nodes.get(&self.env, addresses, None);
        let ask = || async { Ok(nodes.status().await) };
        let (mut report, mut leaders) = (Report::default(), Vec::new());
        for (address, status) in self
            .executor
            .run(command(Weight::Low, "ask for the members"), ask)
            .await?
        {
            match status {
                Ok(status) => {
                    report.answers.insert(address, answer(&status));
                    if let Some(description) = status.description.as_ref().filter(|d| d.confirmed) {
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
        if let Some((cluster, status)) = leaders
            .into_iter()
            .max_by_key(|(cluster, _)| is_followed(cluster))
        {
            report.roster = Some(self.roster(cluster, status).await?);
        }
        Ok(report)
    }

    /// Builds the roster from the leader's status and the list of journals. The list must be fetched after the status. An older list could
    /// report the previous change as complete, while the status already shows the members after the next change.
    async fn roster(&mut self, cluster: ClusterId, status: NodeStatus) -> Result<Roster, Failure> {
        let leader = self
            .leader
            .get(&self.env, vec![status.identity.address], Some(cluster));
        let list = self.list(&leader).await?;
        let mut unfinished = unfinished(&list);
        let mut members: Vec<_> = status.standings.into_iter().map(member).collect();
        let names: Vec<_> = members.iter().map(|member| member.peer.name.clone()).collect();
        for voter in members.iter_mut().filter(|m| m.votes && m.health == Health::Well) {
            // A member that moves has the same name at its old and its new address, and a list shows only one node for each name. So ask
            // the node itself.
            let has_namesake = names.iter().filter(|name| **name == voter.peer.name).count() > 1;
            voter.closed = if has_namesake && !unfinished.is_empty() {
                let node = connect(&self.env, vec![voter.peer.address.clone()], Some(cluster));
                closed_copies(&self.list(&node).await?, &voter.peer)
            } else {
                closed_copies(&list, &voter.peer)
            };
            for (journal, why) in &voter.closed {
                unfinished.insert(
                    journal.clone(),
                    format!("journal {journal} is closed on {}: {why}", voter.peer),
                );
            }
            voter
                .closed
                .retain(|_, why| !PASSING_TROUBLES.contains(&why.as_str()));
        }
        Ok(Roster {
            cluster: cluster.to_string(),
            members,
            unfinished,
        })
    }

    async fn list(&self, node: &Client) -> Result<Listing, Failure> {
        let ask = || async { Ok(node.journals(Duration::ZERO).await) };
        self.executor
            .run(command(Weight::Low, "list the journals"), ask)
            .await
    }

    /// Bootstraps the journal on these nodes. The client makes this safe to interrupt, and safe for two operators at once.
    pub(crate) async fn bootstrap(
        &self,
        addresses: &[String],
        cluster: Option<&str>,
    ) -> Result<String, Failure> {
        let nodes = connect(
            &self.env,
            addresses.to_vec(),
            cluster.map(cluster_id).transpose()?,
        );
        let attempt = || async { nodes.bootstrap(DEADLINE).await.map_err(failure) };
        let cluster = self
            .executor
            .run(command(Weight::High, "bootstrap the journal"), attempt)
            .await?;
        Ok(format!("the cluster is {cluster}"))
    }

    /// Requests a change once, and returns the leader's message. Only a later roster shows whether the change took effect.
    pub(crate) async fn request(&self, roster: &Roster, change: &Change) -> Result<String, Failure> {
        let well = roster.voters().filter(|voter| voter.health == Health::Well);
        let nodes = connect(
            &self.env,
            well.map(|voter| voter.peer.address.clone()).collect(),
            Some(cluster_id(&roster.cluster)?),
        );
        let attempt = || self.send(&nodes, roster, change);
        self.executor
            .run(command(Weight::High, "change the members"), attempt)
            .await
    }

    async fn send(&self, nodes: &Client, roster: &Roster, change: &Change) -> Result<String, Failure> {
        let answer = match change {
            Change::Add { address, id, .. } => {
                let new = self.join(nodes, address, node_id(*id)?).await.map_err(failure)?;
                // `Add` refuses a name that is in use. For such a name, use the first step of a replacement, which also adds a learner.
                match roster
                    .members
                    .iter()
                    .find(|old| old.peer.name.as_ref() == Some(&new.name))
                {
                    Some(old) => {
                        nodes
                            .replace_member(&node_id(Some(old.peer.id))?.to_string(), &new, DEADLINE)
                            .await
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
                nodes
                    .change_member(
                        &MemberChange::Remove(node_id(Some(peer.id))?.to_string()),
                        DEADLINE,
                    )
                    .await
            }
        };
        match answer {
            Ok(Replacing::Done) => Ok("the leader has accepted it".to_owned()),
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
        let described = nodes.describe(RPC_DEADLINE).await?;
        let first = described.lineage.steps().next().map(|step| step.replid);
        let first = first.ok_or_else(|| ClientError::Unavailable("it has no replid yet".to_owned()))?;
        let newcomer = connect(&self.env, vec![address.to_owned()], None);
        let identity = newcomer.identify(address).await?;
        newcomer.join(address, described.cluster, first, node).await?;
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
    let behind = named.filter(|journal| journal.members_done != Some(true));
    let reasons = behind.map(|journal| {
        let note = Some(journal.members_note.as_str()).filter(|note| !note.is_empty());
        let (name, note) = (&journal.name, note.unwrap_or("the leader is checking it"));
        (
            name.to_string(),
            format!("journal {name} has yet to follow the members: {note}"),
        )
    });
    reasons.collect()
}

fn closed_copies(list: &Listing, node: &Peer) -> BTreeMap<String, String> {
    let journals = list.iter().flat_map(|list| &list.journals);
    let closed = journals
        .filter(|journal| !journal.name.is_default())
        .filter_map(|journal| {
            let mut troubles = journal.troubles.iter();
            let (_, why) = troubles.find(|(name, _)| Some(name) == node.name.as_ref())?;
            Some((journal.name.to_string(), why.clone()))
        });
    closed.collect()
}

fn answer(status: &NodeStatus) -> Answer {
    Answer {
        id: status.identity.node.get(),
        address: status.identity.address.clone(),
        cluster: status.identity.cluster.map(|cluster| cluster.to_string()),
        knows: status.members.iter().map(|member| member.node.get()).collect(),
    }
}

fn member(standing: MemberStanding) -> Member {
    Member {
        health: match standing.follows() {
            Follows::Level => Health::Well,
            Follows::Lags => Health::Doubtful,
            Follows::Missing => Health::Down,
        },
        closed: BTreeMap::new(),
        votes: standing.votes,
        client: Some(standing.member.address.clone()),
        peer: Peer {
            id: standing.member.node.get(),
            name: Some(standing.member.name),
            address: standing.member.address,
        },
    }
}

fn connect(env: &Env, endpoints: Vec<String>, cluster: Option<ClusterId>) -> Client {
    let journal = JournalName::default();
    Client::new(
        env.clone(),
        ClientConfig {
            endpoints,
            journal,
            cluster,
        },
    )
}

/// Returns a command with a single try, because a retry needs a new plan.
fn command(weight: Weight, what: &str) -> Command {
    Command::new(weight, TARGET, what).lasting(DEADLINE).once()
}

fn node_id(id: Option<u64>) -> Result<NodeId, Failure> {
    id.and_then(NodeId::new)
        .ok_or_else(|| Failure::Refused("the step has no node id".to_owned()))
}

fn cluster_id(text: &str) -> Result<ClusterId, Failure> {
    text.parse::<ClusterId>()
        .map_err(|error| Failure::Refused(error.to_string()))
}

fn failure(error: ClientError) -> Failure {
    match error {
        ClientError::Refused { message, .. } => Failure::Refused(message),
        error => Failure::Transient(error.to_string()),
    }
}
