//! Takes the cluster clients of seven libraries through a rolling restart and a rebalance, on Redoubt and on a stock cluster.
//!
//! `tests/clients/rolling/compare.py` runs the clients and the administrator's commands, and compares the results. This test owns the
//! processes. The program's argument lists each shard's nodes, with the port for clients, the server's port and the name. The program
//! prints `stop PORT` or `start PORT`, and waits for an answer.

use super::TIMEOUT;
use redoubt_tests::sharded::{CellOptions, DATASET, Sharded, StockCluster};
use redoubt_tests::{ClientProgram, binary};
use serde_json::{Value, json};

const SHARDS: usize = 3;
/// A restarted replica keeps its data. A server lists a replica only once the replica's offset has grown, which a ping causes.
const STOCK_FLAGS: &str = "--shutdown-on-sigterm save --repl-ping-replica-period 1";

fn describe(dataset: &Sharded, stock: &StockCluster) -> Value {
    let cells = (1..=SHARDS).map(|shard| {
        let cells = dataset.cells_of(shard);
        Value::from_iter(cells.map(|cell| json!([cell.port, cell.server_port, cell.name])))
    });
    let server = |index: usize| json!([stock.ports[index], stock.ports[index], stock.ids[index]]);
    let servers = (0..SHARDS).map(|shard| vec![server(shard), server(shard + SHARDS)]);
    json!({
        "redoubt": binary("redoubt"),
        "endpoints": dataset.nodes.endpoints(),
        "dataset": DATASET,
        "cells": Value::from_iter(cells),
        "servers": Value::from_iter(servers),
    })
}

#[tokio::test]
#[ignore = "takes four minutes, and needs the libraries that `make rolling-clients` installs"]
async fn no_library_does_worse_than_on_a_stock_cluster() {
    let stock_options = CellOptions::default().flags("server", STOCK_FLAGS);
    let (mut dataset, mut stock) = tokio::join!(
        Sharded::start(SHARDS, 2, CellOptions::default()),
        StockCluster::start(SHARDS, 1, &stock_options)
    );
    let mut program = ClientProgram::start("rolling/compare.py", &[&describe(&dataset, &stock).to_string()]);
    while let Some(line) = program.next_line(4 * TIMEOUT).await {
        let Some((verb @ ("stop" | "start"), port)) = line.split_once(' ') else {
            continue;
        };
        let port: u16 = port.parse().unwrap();
        if let Some(index) = stock.ports.iter().position(|other| *other == port) {
            if verb == "stop" {
                assert!(stock.servers[index].stop().await.success());
            } else {
                stock.servers[index].start();
            }
        } else {
            let cell = dataset.cells.iter_mut().find(|cell| cell.port == port).unwrap();
            if verb == "stop" {
                for process in [&mut cell.proxy, &mut cell.replay, &mut cell.server] {
                    assert!(process.stop().await.success());
                }
            } else {
                cell.start().await;
            }
        }
        program.input("done").await;
    }
    program.wait_for_exit(TIMEOUT).await;
}
