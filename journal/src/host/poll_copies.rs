//! Runs *surveys*. In a survey, the leader of the journal `default` asks each of its voters for the state of that voter's journal copies.
//! This module also gives new journals their first voters.

use super::Host;
use super::survey::{Plan, Survey, Voter};
use crate::admission::Command;
use crate::catalog::{CatalogChange, DEFAULT_NUMBER};
use crate::copy::JournalCopy;
use crate::host::listing;
use crate::storage::{ClusterMembershipSeed, SeedMember};
use futures_util::future::join_all;
use redoubt_proto::v1::catalog_client::CatalogClient;
use redoubt_proto::v1::{ListJournalsRequest, ListJournalsResponse};
use redoubt_types::limits::{GRPC_MESSAGE_BYTES_MAX, HEARTBEAT_INTERVAL};
use redoubt_types::{BootTime, ClusterId, ReplId};
use std::collections::BTreeMap;
use std::convert::Infallible;
use std::sync::Arc;
use std::time::Duration;
use tonic::Status;

/// The pause between two surveys while no journal needs a change.
const SURVEY_EVERY: Duration = Duration::from_secs(5);
/// How long a survey waits for a voter's response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Once a majority of the voters has a copy of a new journal, the leader waits this long for the other voters to create their copies. Then
/// it proposes the journal's first voters anyway.
const MISSING_COPY_TIMEOUT: Duration = Duration::from_secs(5);

impl Host {
    /// Lists the journals of the node at `address`.
    pub(crate) async fn list_journals_at(&self, address: &str) -> Result<ListJournalsResponse, Status> {
        let mut peer =
            CatalogClient::new(self.peers.channel(address)).max_decoding_message_size(GRPC_MESSAGE_BYTES_MAX);
        let mut request = tonic::Request::new(ListJournalsRequest::default());
        request.metadata_mut().insert(listing::FOR_NODE, 1.into());
        let call = peer.list_journals(request);
        let response = self.env.timeout(RESPONSE_TIMEOUT, call).await;
        let response = response.map_err(|e| Status::unavailable(e.to_string()))??;
        Ok(response.into_inner())
    }

    /// Makes a survey. Returns `None` if no quorum confirms that this node leads `default`, or if the set of voters is changing.
    pub(crate) async fn survey(&self) -> Option<Arc<Survey>> {
        let _guard = self.surveys.survey_lock.lock().await;
        let survey = async {
            let copy = self.default.open_copy().ok()?.copy.clone();
            copy.leads().ok()?;
            copy.confirm().await.ok()?;
            let catalog = copy.state().catalog.clone();
            let members = copy.consensus.settled_voters()?.into_iter();
            let voters = join_all(members.map(|member| self.poll_voter(&copy, member))).await;
            Some(Arc::new(Survey { catalog, voters }))
        };
        let survey = survey.await;
        self.surveys.latest.send_replace(survey.clone());
        survey
    }

    async fn poll_voter(&self, copy: &JournalCopy, member: SeedMember) -> Voter {
        let is_this_node = copy.identity().node == member.node;
        let response = match is_this_node {
            true => Some(listing::list_journals(self, copy, true).await.0),
            false => self.list_journals_at(&member.address).await.ok(),
        };
        // Ignore a response with another node id, because another node may listen at that address by now (H6).
        let response = response.filter(|a| a.node.as_ref().is_some_and(|n| n.node_id == member.node.get()));
        // A recovered node keeps its node id, but belongs to a new cluster. Its journals must not get this cluster's voters (H26).
        let cluster = copy.consensus.raft_status().cluster_id;
        let response = response.filter(|a| cluster_of(a).is_none_or(|id| Some(id) == cluster.as_ref()));
        let journals = response.map(|a| a.journals.into_iter().map(|j| (j.number, j)).collect());
        let own = copy.consensus.cluster();
        Voter {
            placeholder: own.map_or(member.node, |cluster| {
                super::placeholder::id_for(cluster, member.node)
            }),
            member,
            journals,
        }
    }

    /// Returns the latest survey, if this node still leads `default` and the voters have not changed since that survey.
    pub(crate) fn latest_survey(&self) -> Option<Arc<Survey>> {
        let survey = self.surveys.latest.borrow().clone()?;
        let open = self.default.open_copy().ok()?;
        open.copy.leads().ok()?;
        let voters = open.copy.consensus.settled_voters()?;
        voters
            .iter()
            .eq(survey.voters.iter().map(|voter| &voter.member))
            .then_some(survey)
    }

    /// Describes the progress of a journal's membership change. Returns `None` when the change is done.
    pub(crate) fn members_note(&self, survey: &Survey, number: u64) -> Option<String> {
        match survey.plan(number) {
            Plan::Done => None,
            Plan::Wait(why) => Some(why),
            Plan::Align(_) => {
                let note = self.surveys.notes.borrow().get(&number).cloned();
                Some(note.unwrap_or_else(|| {
                    "this journal's change of members waits its turn behind those of other journals"
                        .to_owned()
                }))
            }
        }
    }
}

/// Returns the cluster of the answering node's copy of `default`, if that copy is open and a member.
fn cluster_of(response: &ListJournalsResponse) -> Option<&String> {
    let default = response.journals.iter().find(|it| it.number == DEFAULT_NUMBER)?;
    default.copy.as_ref()?.cluster_id.as_ref()
}

/// Makes surveys while there are named journals: often while some journal's voters must change, and otherwise rarely.
pub(crate) async fn run(host: &Host) -> Infallible {
    let mut catalogs = host.catalog.subscribe();
    let mut unseeded = BTreeMap::new();
    loop {
        drop(catalogs.wait_for(|catalog| !catalog.journals().is_empty()).await);
        let mut due = host.env.now();
        if let Some(survey) = host.survey().await {
            seed(host, &survey, &mut unseeded).await;
            if survey.unfinished().next().is_none() {
                due = due.plus(SURVEY_EVERY);
            }
        }
        loop {
            host.env.sleep(HEARTBEAT_INTERVAL).await;
            if host.env.now() >= due
                || catalogs.has_changed().unwrap_or(true)
                || host.latest_survey().is_none()
            {
                break;
            }
        }
    }
}

/// Proposes first voters for each journal that has no voters yet. For each such journal, `majority_since` records when a survey first found
/// a copy on a majority of the nodes.
async fn seed(host: &Host, survey: &Survey, majority_since: &mut BTreeMap<u64, BootTime>) {
    let (env, now) = (&host.env, host.env.now());
    let Ok(default) = host.default.open_copy() else {
        return;
    };
    let earlier = std::mem::take(majority_since);
    let mut proposals = Vec::new();
    let journals = survey.catalog.journals().iter();
    for (number, _) in journals.filter(|(_, entry)| entry.seed.is_none()) {
        let Some(members) = survey.first_voters(*number) else {
            continue;
        };
        let began = earlier.get(number).copied().unwrap_or(now);
        majority_since.insert(*number, began);
        if (survey.is_complete() && survey.missing_copy_reason(*number).is_none())
            || now.since(began) >= MISSING_COPY_TIMEOUT
        {
            let seed = ClusterMembershipSeed {
                cluster: ClusterId::new(env.random_bytes()),
                replid: ReplId::from_random(env.random_bytes()),
                members,
            };
            let command = Command::Catalog(CatalogChange::Seed(*number, seed));
            proposals.push(default.copy.propose_if(|_| Ok::<_, Infallible>(command)));
        }
    }
    // Ignore the results, because the next survey shows which proposals failed.
    join_all(proposals).await;
}
