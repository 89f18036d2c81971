//! `redoubt status`: shows the verdict, nodes, leader, tail, writer, session and replicas.

mod archive;
mod region;
mod table;
mod view;
mod zones;

use crate::args::Journal;
use crate::connect::NodeResponse;
use crate::declared::DeclaredReader;
use crate::election::{ElectionWait, lacks_confirmation, lacks_leader};
use crate::failure::{self, Failure};
use crate::journal::list::Summary;
use crate::journal_name;
use crate::output::{self, Output};
use crate::shards::list::DatasetView;
use redoubt_client::{Client, ClientError, JournalList, Reason, Survey};
use redoubt_dataset::Listing;
use redoubt_env::Env;
use redoubt_types::limits::RPC_DEADLINE;
use redoubt_types::{ClusterId, Unavailable};
use redoubt_verdict::STANDBYS_MIN;

pub(crate) use view::View;

/// The warning that follows each suggestion to bootstrap, because a node that has lost its data looks like a new node.
const WIPED_NODE_WARNING: &str = "Do not bootstrap a member that has lost its data: that makes a second cluster. List the other nodes in \
    --endpoints, and run `redoubt member replace`";

/// Prints the cluster's state, as far as its nodes answer.
///
/// # Errors
/// When no node answers, no quorum confirms the tail, or a node belongs to another cluster. The known state is printed first.
pub(crate) async fn run(env: &Env, journal: Journal, output: Output) -> Result<(), Failure> {
    let endpoints = journal.endpoints.list.join(",");
    let (wanted, name) = (journal.cluster, journal.journal.clone());
    let client = crate::connect::client(env, journal);
    let wait = ElectionWait::new(env);
    let (mut nodes, mut reader) = (client.clone(), DeclaredReader::default());
    let (judged, listing, existence_check) = loop {
        let (survey, listing, existence_check) = tokio::join!(
            client.survey(&name),
            Listing::read(env, &mut nodes, wanted),
            refuse_unknown(&client)
        );
        let needs = reader
            .read(env, &nodes, &listing)
            .await
            .needs(&name, STANDBYS_MIN);
        let judged = redoubt_dataset::judge(&name, survey, &listing, needs);
        let is_electing = lacks_confirmation(&judged.survey.responses)
            || judged.awaits_cells
            || listing.journals().iter().any(lacks_leader);
        // Ask again if host names were still being looked up, so that a slow name server does not make the nodes look unreachable.
        if !(env.net().finish_look_ups().await || (is_electing && wait.pause().await)) {
            break (judged, listing, existence_check);
        }
    };
    let (list, survey) = (listing.list.as_ref(), judged.survey);
    if let Some(list) = list.filter(|_| !name.is_default()) {
        journal_name::check(list, &name)?;
    }
    existence_check?;
    let lacks_journal = |list: &JournalList| list.confirmed && list.get(&name).is_none();
    if name.is_default() && list.is_some_and(lacks_journal) {
        return Err(Failure::failed(
            "this certificate may not read the journal `default`, only named journals: choose one with --journal",
        ));
    }
    let view = View {
        verdict: judged.verdict,
        journal: output::name_of(&name),
        journals: list.and_then(Summary::from_list),
        datasets: DatasetView::of(&listing.datasets, &name),
        ..View::of(&survey, env.wall())
    };
    match output {
        Output::Table => output::line(&table::render(&view, output::columns())),
        Output::Json => output::line(&serde_json::to_string(&view).unwrap_or_default()),
    }
    if !view.verdict.problems.is_empty() {
        crate::kubernetes::note_commands(&endpoints);
    }
    if let Some(foreign_nodes) = judged.foreign_nodes {
        return Err(Failure::failed(foreign_nodes));
    }
    note_wiped(&survey.responses);
    if let Some(note) = zones::majority_note(&survey) {
        output::note(&note);
    }
    check_confirmed(&survey, &view, wanted, &endpoints)
}

/// Prints what to do if an empty node has the name of a member. Such a node has lost its data.
fn note_wiped(responses: &[NodeResponse]) {
    let statuses = || {
        responses
            .iter()
            .filter_map(|(at, s)| Some((at, s.as_ref().ok()?)))
    };
    for (endpoint, empty) in statuses().filter(|(_, status)| status.identity.cluster.is_none()) {
        let mut members = statuses().flat_map(|(_, status)| &status.members);
        let empty = &empty.identity;
        if let Some(old) = members.find(|member| member.name == empty.name && member.node != empty.node) {
            let name = &old.name;
            output::note(&format!(
                "warning: {name} has lost its data: run `redoubt member replace {name} {endpoint}`, and do not bootstrap it"
            ));
        }
    }
}

/// Fails if the named journal does not exist. This check needs a separate request, because a node answers a status request even if the node
/// does not have that journal.
async fn refuse_unknown(client: &Client) -> Result<(), Failure> {
    if client.journal().is_default() {
        return Ok(());
    }
    match client.describe(RPC_DEADLINE).await {
        Err(ClientError::Refused {
            reason: Reason::UnknownJournal | Reason::Forbidden,
            message,
        }) => Err(Failure::failed(message)),
        _ => Ok(()),
    }
}

fn check_confirmed(
    survey: &Survey,
    view: &View,
    wanted: Option<ClusterId>,
    endpoints: &str,
) -> Result<(), Failure> {
    let responses = &survey.responses;
    let answered = responses.iter().filter(|(_, status)| status.is_ok()).count();
    let why = if view.confirmed {
        return Ok(());
    } else if answered == 0 {
        let lacks_address = survey
            .unavailable
            .values()
            .any(|code| *code == Unavailable::NoAddress);
        let has_cause = |at: &String| {
            survey
                .unavailable
                .get(at)
                .is_some_and(|code| *code != Unavailable::Other)
        };
        let mut failed = responses.iter().filter(|(at, _)| has_cause(at));
        match failed.find_map(|(_, status)| status.as_ref().err()) {
            _ if lacks_address => {
                "no journal node answers, and a host name can't be looked up: check --endpoints and the name servers".to_owned()
            }
            Some(error) => format!("no journal node answers: {}", failure::cause_of(error)),
            None => "no journal node answers: check --endpoints, and that the nodes run".to_owned(),
        }
    } else if view.cluster.is_some() {
        "no quorum confirms the tail: a majority of the journal nodes must run and reach each other"
            .to_owned()
    } else if let Some(name) = &view.journal {
        format!("none of the nodes that answer serves journal {name}: see `redoubt journal list`")
    } else if let Some(wanted) = wanted {
        // Don't suggest a bootstrap: it would create a different cluster.
        format!(
            "none of the nodes that answer belongs to cluster {wanted}: check whether they have lost their disks"
        )
    } else if answered == responses.len() {
        format!(
            "the nodes form no cluster yet: if they are all new, run redoubt bootstrap --endpoints {endpoints}\n{WIPED_NODE_WARNING}"
        )
    } else {
        format!(
            "none of the nodes that answer belongs to a cluster: if all are new, start the others, then run redoubt bootstrap \
             --endpoints {endpoints}\n{WIPED_NODE_WARNING}"
        )
    };
    Err(Failure::unavailable(why))
}
