//! Problems of the shards.

use crate::deployment::{Problem, SOON, problems};
use redoubt_tests::sharded::{CellOptions, Sharded};
use redoubt_tests::{NodeSet, ensure, eventually, succeeded, words_of};

async fn problems_of(dataset: &Sharded) -> Vec<Problem> {
    problems(&["--endpoints", &dataset.nodes.endpoints(), "--standbys=0"]).await
}

async fn wait_for(dataset: &Sharded, kind: &str) -> Problem {
    eventually(kind, SOON, || async {
        let problems = problems_of(dataset).await;
        let found = problems.iter().find(|problem| problem.kind == kind);
        found.cloned().ok_or(format!("{problems:#?}"))
    })
    .await
}

async fn wait_until_well(dataset: &Sharded) {
    eventually("the verdict `well`", SOON, || async {
        let problems = problems_of(dataset).await;
        ensure(problems.is_empty(), format!("{problems:#?}"))
    })
    .await;
}

#[tokio::test]
async fn slots_with_two_owners_or_none_are_assigned() {
    let mut dataset = Sharded::start_on(NodeSet::start("").await, 0, 0, CellOptions::default()).await;
    for (shard, slots) in [(1, "0-99"), (2, "90-16000")] {
        dataset.create_shard(shard, slots.parse().unwrap()).await;
        dataset.add_cell(shard).start().await;
    }
    for (kind, choice) in [
        ("slots_contested", "data-1 or data-2"),
        ("slots_unowned", "any shard"),
    ] {
        let problem = wait_for(&dataset, kind).await;
        problem.advises(choice);
        let command = problem
            .quoted("redoubt shards assign")
            .replace("SHARD", "data-1 --yes");
        succeeded(dataset.admin(&words_of(&command)[1..]).await);
    }
    wait_until_well(&dataset).await;
}

#[tokio::test]
#[ignore = "waits for a lease to lapse, and for a move"]
async fn a_shard_that_is_down_is_started_and_its_move_ends() {
    let mut dataset = Sharded::start_on(NodeSet::start("").await, 2, 1, CellOptions::default()).await;
    dataset.cell(1, 1).kill().await;
    dataset.open_move(1, 2, "0-9").await;
    for kind in ["shard_down", "move_stuck"] {
        let problem = wait_for(&dataset, kind).await;
        problem.advises("Start the redis-server, redoubt-replay and redoubt-proxy of a cell of data-1");
    }
    dataset.cell(1, 1).start().await;
    wait_until_well(&dataset).await;
}
