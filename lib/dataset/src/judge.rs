//! Reaches the verdict on a journal. The command line, the page, the operator and the simulator all get theirs from [`judge`].

use crate::survey::survey;
use futures_util::future::join;
use futures_util::stream::{self, StreamExt};
use redoubt_client::{
    Client, ClientError, JournalList, ListedJournal, NodeStatus, Reason, Recovery, Survey, SurveyPace,
    TwoClusters,
};
use redoubt_env::Env;
use redoubt_types::{ClusterId, JournalName, Offset};
use redoubt_verdict::{DatasetFacts, Facts, QUERIES_MAX, Verdict, archived_end, awaits_cells};
use std::collections::BTreeMap;
use std::time::Duration;

/// The facts that all journals of a set of nodes share. The default knows nothing.
#[derive(Clone, Debug, Default)]
pub struct Listing {
    /// The list of journals, unless no node gave one.
    pub list: Option<JournalList>,
    /// The sharded datasets.
    pub datasets: Vec<DatasetFacts>,
    /// The recovery of the journal `default`, while its old cluster still runs. The other fields describe the recovered cluster.
    pub recovery: Option<Recovery>,
    /// The cluster that the user has named. Then only its nodes count.
    pub cluster: Option<ClusterId>,
    /// The recovery, if `cluster` has chosen in its place.
    overruled: Option<Recovery>,
}

impl Listing {
    /// Asks the nodes once. Unless the user has named a `cluster`, it leaves out the nodes from before a recovery (H26).
    ///
    /// A client stays bound to the first cluster that it has seen, and that cluster may be gone. So a failure replaces `nodes`.
    pub async fn read(env: &Env, nodes: &mut Client, cluster: Option<ClusterId>) -> Listing {
        let default = JournalName::default();
        let (mut list, found) = join(nodes.journals(Duration::ZERO), nodes.find_recovery(&default)).await;
        let (recovery, overruled) = match cluster {
            Some(_) => (None, found),
            None => (found, None),
        };
        if list.is_err() && cluster.is_none() && nodes.cluster().is_some() {
            *nodes = nodes.of_journal(nodes.journal());
        }
        let recovered = recovery
            .as_ref()
            .map(|recovery| nodes.without_old_nodes(recovery));
        if let Some(recovered) = &recovered {
            list = recovered.journals(Duration::ZERO).await;
        }
        Listing {
            recovery,
            cluster,
            overruled,
            ..Listing::from_list(env, recovered.as_ref().unwrap_or(nodes), list.ok()).await
        }
    }

    /// Adds the datasets to a list from `Client::journals`. It does not look for a recovery.
    pub async fn from_list(env: &Env, nodes: &Client, list: Option<JournalList>) -> Listing {
        let mut listing = Listing::default();
        if let Some(list) = list {
            listing.datasets = survey(env, nodes, &list.journals).await;
            listing.list = Some(list);
        }
        listing
    }

    /// Returns the listed journals, whether or not a quorum confirms the list.
    pub fn journals(&self) -> &[ListedJournal] {
        self.list.as_ref().map_or(&[], |list| &list.journals)
    }
}

/// The cells and the archive that a journal needs to be well.
#[derive(Clone, Copy, Debug)]
pub enum Needs<'a> {
    /// The journal needs this number of fit standbys.
    Standbys(usize),
    /// The operator runs the journal with this number of cells, and gives their replays these settings.
    Declared(usize, &'a BTreeMap<String, String>),
}

/// The verdict on one journal, with the answers on which it rests.
#[derive(Clone, Debug)]
pub struct Judged {
    /// The journal's name.
    pub journal: JournalName,
    /// The nodes' answers. An error replaces each answer from another cluster.
    pub survey: Survey,
    /// The verdict.
    pub verdict: Verdict,
    /// A sentence for the user, if any endpoint belongs to another cluster.
    pub foreign_nodes: Option<String>,
    /// Whether the verdict may be too good, because a new leader has not heard all cells yet.
    pub awaits_cells: bool,
    /// The offset up to which the archive can restore the journal, if a replay reports an archive.
    pub archived_end: Option<Offset>,
}

/// Surveys and judges `journals`, at a pace that the nodes can bear. The results have the same order.
pub async fn judge_all(
    env: &Env,
    nodes: &Client,
    listing: &Listing,
    journals: &[(JournalName, Needs<'_>)],
) -> Vec<Judged> {
    let pace = &SurveyPace::new(env);
    let queries = Vec::from_iter(journals.iter().map(|(journal, needs)| async move {
        judge(journal, pace.run(nodes.survey(journal)).await, listing, *needs)
    }));
    stream::iter(queries).buffered(QUERIES_MAX).collect().await
}

/// Judges a journal from the answers in `survey`. It judges a recovered cluster, however many nodes the old one has. This function
/// is pure.
pub fn judge(journal: &JournalName, mut survey: Survey, listing: &Listing, needs: Needs<'_>) -> Judged {
    let of_default = listing.recovery.as_ref().or(listing.overruled.as_ref());
    let recovery = Recovery::in_survey(&survey).or_else(|| of_default?.of_named_journal(&survey));
    // Either cluster may lack a named journal.
    let of_nodes = recovery.as_ref().or(of_default);
    let old_quorum = of_nodes.and_then(|recovery| recovery.old_quorum(&survey));
    let two_clusters = TwoClusters::in_survey(&survey);
    let recovered = recovery.as_ref().map(|recovery| recovery.cluster);
    let foreign_nodes = exclude_foreign_nodes(&mut survey, listing.cluster.or(recovered));
    let mut facts = Facts::of(journal, &survey, listing.journals());
    (facts.recovery, facts.old_quorum) = (of_nodes, old_quorum.as_ref());
    facts.two_clusters = two_clusters.as_ref();
    facts.datasets = &listing.datasets;
    match needs {
        Needs::Standbys(count) => facts.standbys_min = count,
        Needs::Declared(cells, replay_settings) => facts.declare(cells, replay_settings),
    }
    let split = recovery.as_ref().map(Recovery::to_string);
    let split = split.or(two_clusters.as_ref().map(TwoClusters::to_string));
    Judged {
        journal: journal.clone(),
        verdict: Verdict::of(&facts),
        foreign_nodes: split.or(foreign_nodes),
        awaits_cells: awaits_cells(&facts),
        archived_end: archived_end(&facts),
        survey,
    }
}

/// Replaces each response that comes from another cluster with an error. The expected cluster is `wanted`. If `wanted` is `None`, it is the
/// cluster with the most responses. If any response was replaced, returns a sentence for the user.
fn exclude_foreign_nodes(survey: &mut Survey, wanted: Option<ClusterId>) -> Option<String> {
    let cluster_of = |status: &Result<NodeStatus, ClientError>| status.as_ref().ok()?.identity.cluster;
    let clusters = Vec::from_iter(
        survey
            .responses
            .iter()
            .filter_map(|(_, status)| cluster_of(status)),
    );
    let nodes_of = |cluster: &ClusterId| clusters.iter().filter(|other| *other == cluster).count();
    // On a tie, choose the cluster whose endpoint is listed first.
    let expected = wanted.or_else(|| clusters.iter().rev().copied().max_by_key(nodes_of))?;
    let mut names = Vec::new();
    for (endpoint, status) in &mut survey.responses {
        if let Some(other) = cluster_of(status).filter(|other| *other != expected) {
            names.push(endpoint.as_str());
            *status = Err(ClientError::Refused {
                reason: Reason::WrongCluster,
                message: format!("it belongs to cluster {other}, not to {expected}"),
            });
        }
    }
    let other = clusters.iter().find(|other| **other != expected)?;
    Some(match nodes_of(other) == clusters.len() {
        true => format!("the endpoints belong to cluster {other}, not to {expected}"),
        false => format!(
            "not all endpoints belong to cluster {expected}: leave out {}",
            names.join(", ")
        ),
    })
}
