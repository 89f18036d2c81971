//! Describes datasets for `redoubt shards list`, `status`, `health` and the page. The JSON output is the serialized view.

use crate::connect::REQUEST_TIMEOUT;
use crate::failure::Failure;
use crate::output::{self, Output};
use redoubt_client::Client;
use redoubt_dataset::{Dataset, all_shards};
use redoubt_env::Env;
use redoubt_shards::{Shard, Slots};
use redoubt_types::{JournalName, RegionRole};
use redoubt_verdict::{DatasetFacts, Problem};
use serde::Serialize;

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub(crate) struct DatasetView {
    name: String,
    shards: Vec<ShardView>,
    /// The slots with two owners or none.
    problems: Vec<Problem>,
    /// The journals that may be shards, and whose records are missing or may be outdated.
    unavailable: Vec<String>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct ShardView {
    journal: String,
    slots: String,
    slot_count: usize,
    /// `serving`, `down`, `loading`, `retired`, or the role of a shard whose source is in another region.
    state: &'static str,
    /// The serving cell's address for clients.
    master: Option<String>,
    /// The replicas that clients are told. The slot record does not say which of them are read replicas, which never take over.
    standbys: Vec<String>,
    #[serde(rename = "move")]
    moving: Option<MoveView>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
struct MoveView {
    source: String,
    target: String,
    slots: String,
}

impl DatasetView {
    /// Returns the dataset of `journal`, or all datasets for `default`.
    pub(crate) fn of(datasets: &[DatasetFacts], journal: &JournalName) -> Vec<DatasetView> {
        let shown = datasets
            .iter()
            .filter(|dataset| journal.is_default() || dataset.map.record(journal).is_some());
        shown.map(DatasetView::new).collect()
    }

    fn new(dataset: &DatasetFacts) -> DatasetView {
        let shards = dataset.map.shards.iter();
        DatasetView {
            name: dataset.name.clone(),
            shards: shards.map(|shard| ShardView::new(shard, dataset)).collect(),
            problems: dataset.slot_problems(),
            unavailable: dataset.map.unavailable.iter().map(ToString::to_string).collect(),
        }
    }
}

impl ShardView {
    fn new(Shard { journal, record, .. }: &Shard, dataset: &DatasetFacts) -> ShardView {
        let master = record.master.as_ref().filter(|_| !dataset.down.contains(journal));
        let standbys = record.standbys.iter().filter(|_| master.is_some());
        let role = dataset
            .roles
            .get(journal)
            .filter(|role| **role != RegionRole::Source);
        let view = |source: &JournalName, target: &JournalName, slots: &Slots| MoveView {
            source: source.to_string(),
            target: target.to_string(),
            slots: slots.to_string(),
        };
        let moving = match (&record.outgoing, &record.incoming) {
            (Some(outgoing), _) => Some(view(journal, &outgoing.target, &outgoing.slots)),
            (None, Some(incoming)) => Some(view(&incoming.source, journal, &incoming.slots)),
            (None, None) => None,
        };
        ShardView {
            journal: journal.to_string(),
            slots: record.slots.to_string(),
            slot_count: record.slots.len(),
            state: match master {
                _ if record.is_retired => "retired",
                _ if record.is_loading => "loading",
                Some(_) => "serving",
                None => role.map_or("down", |role| role.name()),
            },
            master: master.map(|master| master.cell.address.clone()),
            standbys: standbys.map(|cell| cell.address.clone()).collect(),
            moving,
        }
    }

    fn row(&self) -> [String; 7] {
        let moving = self.moving.as_ref().map(|it| match it.source == self.journal {
            true => format!("{} to {}", it.slots, it.target),
            false => format!("{} from {}", it.slots, it.source),
        });
        let texts = [
            self.journal.clone(),
            self.state.to_owned(),
            self.master.clone().unwrap_or_default(),
            self.standbys.len().to_string(),
            self.slot_count.to_string(),
            self.slots.clone(),
            moving.unwrap_or_default(),
        ];
        texts.map(|text| if text.is_empty() { "-".to_owned() } else { text })
    }
}

/// Renders the shards of all `datasets`, and their slots with two owners or none.
pub(crate) fn render(datasets: &[DatasetView], columns: Option<u16>) -> String {
    let mut table = output::headed_table(["SHARD", "STATE", "MASTER", "STANDBYS", "SLOTS", "RANGES", "MOVE"]);
    for dataset in datasets {
        table.add_rows(dataset.shards.iter().map(ShardView::row));
    }
    let mut text = output::render_to_width(&table, columns);
    for problem in datasets.iter().flat_map(|dataset| &dataset.problems) {
        text.push_str(&format!("\n\n {}\n   {}", problem.message, problem.remedy));
    }
    text
}

pub(super) async fn run(
    env: &Env,
    nodes: &Client,
    name: Option<&str>,
    output: Output,
) -> Result<(), Failure> {
    let shards = match name {
        None => all_shards(env, nodes, REQUEST_TIMEOUT).await?,
        Some(name) => {
            let dataset = Dataset::new(env, nodes, name).with_patience(REQUEST_TIMEOUT);
            dataset.known_shards().await?
        }
    };
    let failure = shards.unavailable.first().map(|journal| {
        Failure::unavailable(format!(
            "no quorum answers for journal {journal}, so the list may be outdated"
        ))
    });
    if let Some(name) = name.filter(|_| shards.shards.is_empty()) {
        return Err(failure.unwrap_or_else(|| super::unknown(name)));
    }
    let listed = crate::election::list_journals(env, nodes, REQUEST_TIMEOUT).await;
    let listed = listed.map_err(|e| Failure::from_client_error("can't list the journals", &e))?;
    let datasets = redoubt_dataset::examine(env, nodes, shards, &listed.journals).await;
    let views = DatasetView::of(&datasets, &JournalName::default());
    match output {
        Output::Json => output::print_json(&serde_json::json!({ "datasets": views }))?,
        Output::Table if views.is_empty() => {
            output::line("there is no sharded dataset: `redoubt shards create` makes one")
        }
        Output::Table => output::line(&render(&views, output::columns())),
    }
    failure.map_or(Ok(()), Err)
}
