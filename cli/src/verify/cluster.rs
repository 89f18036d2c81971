//! `redoubt verify --endpoints`: checks that all nodes of a running cluster hold the same, undamaged journal.

use crate::connect::REQUEST_TIMEOUT;
use crate::failure::{Failure, cause_of};
use crate::output::{self, Output, progress_bar, set_progress};
use futures_util::future::join_all;
use indicatif::MultiProgress;
use redoubt_client::{CheckFound, Client};
use redoubt_types::{Chain, Offset};
use serde::Serialize;

/// The command's output. Offsets and sizes are in bytes.
#[derive(Debug, Serialize)]
struct ClusterCheckView {
    /// The journal's name. It is absent for `default`.
    #[serde(skip_serializing_if = "Option::is_none")]
    journal: Option<String>,
    whole: bool,
    /// The tail that a quorum confirmed. `chain` is the journal's checksum up to this offset. Every node's disk must match both values.
    offset: u64,
    chain: String,
    nodes: Vec<NodeCheckView>,
}

#[derive(Debug, Default, Serialize)]
struct NodeCheckView {
    endpoint: String,
    whole: bool,
    /// The number of bytes that the node read.
    bytes: u64,
    /// The chain that the node computed from its disk, or null if the disk can't be read up to the tail.
    chain: Option<String>,
    /// A sentence for each damaged part.
    damage: Vec<String>,
    /// A sentence for each part that could not be checked.
    unchecked: Vec<String>,
}

/// Asks every node of the cluster to check its data.
///
/// # Errors
/// When a node finds damage, or can't check everything.
pub(crate) async fn run(client: &Client, endpoints: &[String], output: Output) -> Result<(), Failure> {
    let confirmed = client.describe(REQUEST_TIMEOUT).await;
    let confirmed = confirmed.map_err(|e| cause_of(&e));
    let confirmed = confirmed
        .map_err(|why| Failure::unchecked(format!("can't verify: no quorum confirms the tail: {why}")))?;
    let (until, chain) = (confirmed.position.tail, confirmed.position.tail_chain);
    let bars = MultiProgress::new();
    let nodes = join_all(endpoints.iter().map(|e| check(client, e, until, chain, &bars))).await;
    let view = ClusterCheckView {
        journal: output::name_of(client.journal()),
        whole: nodes.iter().all(|n| n.whole),
        offset: until.get(),
        chain: chain.to_string(),
        nodes,
    };
    match output {
        Output::Json => output::print_json(&view)?,
        Output::Table => print(&view),
    }
    let nodes_with = |findings: fn(&NodeCheckView) -> &[String]| {
        let nodes = view.nodes.iter().filter(|node| !findings(node).is_empty());
        let names: Vec<_> = nodes.map(|node| node.endpoint.as_str()).collect();
        (!names.is_empty()).then(|| names.join(", "))
    };
    if let Some(names) = nodes_with(|node| &node.damage) {
        return Err(Failure::failed(format!("damage was found at {names}")));
    }
    if let Some(names) = nodes_with(|node| &node.unchecked) {
        return Err(Failure::unchecked(format!(
            "some data could not be checked at {names}"
        )));
    }
    Ok(())
}

async fn check(
    client: &Client,
    endpoint: &str,
    until: Offset,
    chain: Chain,
    bars: &MultiProgress,
) -> NodeCheckView {
    let bar = bars.add(progress_bar(endpoint));
    let mut node = NodeCheckView {
        endpoint: endpoint.to_owned(),
        ..NodeCheckView::default()
    };
    let record_finding = |found| match found {
        CheckFound::Read { bytes, of } => {
            node.bytes = bytes;
            set_progress(&bar, bytes, of);
        }
        CheckFound::Damage(problem) => node.damage.push(problem),
        CheckFound::Unchecked(why) => node.unchecked.push(why),
        CheckFound::Chain(counted) => {
            if counted != chain {
                node.damage.push(format!(
                    "its chain (the stream's checksum) at offset {until} is {counted}, but the quorum's is {chain}"
                ));
            }
            node.chain = Some(counted.to_string());
        }
    };
    if let Err(e) = client.check(endpoint, until, record_finding).await {
        node.unchecked.push(cause_of(&e));
    } else if node.chain.is_none() && node.damage.is_empty() && node.unchecked.is_empty() {
        node.unchecked
            .push("the node did not report its chain (the stream's checksum)".to_owned());
    }
    bar.finish_and_clear();
    node.whole = node.damage.is_empty() && node.unchecked.is_empty();
    node
}

fn print(view: &ClusterCheckView) {
    let name = view
        .journal
        .as_ref()
        .map_or_else(String::new, |name| format!(" {name}"));
    output::line(&format!(
        "result for the journal{name} up to offset {}, which a quorum confirmed (chain {}):",
        view.offset, view.chain
    ));
    for node in &view.nodes {
        let summary = match (&node.chain, node.whole) {
            (_, true) => "the journal is whole, and its chain (running checksum) matches the majority's",
            (Some(_), false) => "the journal could be read, but the check reports:",
            (None, false) => "the journal could not be read:",
        };
        output::line(&format!("  {}: {summary}", node.endpoint));
        for problem in &node.damage {
            output::line(&format!("    damage: {problem}"));
        }
        for why in &node.unchecked {
            output::line(&format!("    not checked: {why}"));
        }
    }
}
